//! The pause of a simulated process, like SIGSTOP: time passes, but its tasks do not run.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
};

use parking_lot::Mutex;

tokio::task_local! {
    static CURRENT: Pause;
}

/// The switch of one process. During a pause, it has the tasks that want to run. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Pause(Arc<Mutex<Option<Vec<Waker>>>>);

impl Pause {
    /// Stops the tasks of the process.
    pub fn begin(&self) {
        self.0.lock().get_or_insert_default();
    }

    /// Lets them continue.
    pub fn end(&self) {
        let waiting = self.0.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Returns whether they are stopped.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Runs a future as a part of the process.
    pub fn run<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        under(Some(self.clone()), task)
    }
}

/// Makes a new task a part of the caller's simulated process, if there is one.
pub fn pausable<F: Future>(task: F) -> impl Future<Output = F::Output> {
    under(CURRENT.try_with(Pause::clone).ok(), task)
}

fn under<F: Future>(pause: Option<Pause>, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    poll_fn(move |cx| {
        let Some(pause) = &pause else { return task.as_mut().poll(cx) };
        if let Some(waiting) = &mut *pause.0.lock() {
            waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        CURRENT.sync_scope(pause.clone(), || task.as_mut().poll(cx))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_pauses_with_its_parent() {
        let pause = Pause::default();
        let mut child = None;
        pause.run(async { child = Some(tokio::spawn(pausable(sleep(Duration::from_secs(1))))) }).await;
        let child = child.unwrap();

        pause.begin();
        sleep(Duration::from_secs(2)).await;
        assert!(!child.is_finished());

        pause.end();
        child.await.unwrap();
    }
}
