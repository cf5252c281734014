//! The second task of a driver. It applies the entries of busy groups.

use std::time::Duration;

use duet_store::Busy;
use tokio::{sync::mpsc, task::JoinSet};

use super::Done;
use crate::core::Job;

/// The driver's end of the task. A group has at most one open job, which limits the queues.
pub(super) struct Applying {
    jobs: mpsc::UnboundedSender<Job>,
    /// Ends the task with the driver.
    _task: JoinSet<()>,
}

impl Applying {
    /// Starts the task. Each job waits for `delay` first.
    pub(super) fn start(delay: Duration, mut busy: Busy, report: mpsc::UnboundedSender<Done>) -> Applying {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Some(job) = queue.recv().await {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                busy.begin();
                if let Some(id) = job.run() {
                    let _ = report.send(Done::Applied(id));
                }
                busy.end();
            }
        });
        Applying { jobs, _task: task }
    }

    /// Queues a job. If the task has ended, the group runs the job at its next tick.
    pub(super) fn add(&self, job: Job) {
        let _ = self.jobs.send(job);
    }
}
