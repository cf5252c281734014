//! The stage of the run, and the requests that its workloads have made.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use duet_bench::Failure;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::insist;

/// The codes of failures that no fault of the run explains.
const DEFECTS: [&str; 5] = ["internal", "corrupt", "dataloss", "unexpected", "malformed"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Loading,
    /// The faults are over, and the workloads complete their last steps.
    Stopping,
    /// The replicas agree, so every read must show every acknowledged write.
    Settled,
}

/// The requests of all activities with the same name.
#[derive(Clone, Default, Serialize)]
pub(super) struct Counts {
    succeeded: u64,
    /// The failures by their codes.
    failed: BTreeMap<String, u64>,
    /// The number of these activities that may still write.
    #[serde(skip)]
    busy: usize,
}

pub(super) struct Progress {
    stage: watch::Sender<Stage>,
    counts: Mutex<BTreeMap<String, Counts>>,
    /// The latencies of puts since the last sample, in microseconds.
    latencies: Mutex<Histogram<u64>>,
}

impl Progress {
    pub(super) fn new() -> Result<Progress> {
        let latencies = Histogram::new_with_max(60_000_000, 2)?.into();
        Ok(Progress { stage: watch::Sender::new(Stage::Loading), counts: Mutex::default(), latencies })
    }

    /// Registers an activity, which must succeed again after each fault.
    pub(super) fn activity(self: &Arc<Self>, name: String) -> Activity {
        self.counts.lock().entry(name.clone()).or_default().busy += 1;
        Activity { progress: self.clone(), name, due: Instant::now() }
    }

    pub(super) fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    pub(super) fn is_loading(&self) -> bool {
        *self.stage.borrow() == Stage::Loading
    }

    /// Waits until each activity has a further success. A cluster that refuses all requests would pass every other check.
    pub(super) async fn wait_for_successes(&self) -> Result<()> {
        let before = self.counts();
        insist("all workloads make progress", || async {
            for (name, counts) in self.counts() {
                ensure!(counts.succeeded > before[&name].succeeded, "{name} has failed with {:?}", counts.failed);
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn wait_until_idle(&self) -> Result<()> {
        insist("all workloads stop", || async {
            for (name, counts) in self.counts() {
                ensure!(counts.busy == 0, "{name} is still busy");
            }
            Ok(())
        })
        .await
    }

    /// Returns the latencies since the last call.
    pub(super) fn take_latencies(&self) -> Histogram<u64> {
        let mut latencies = self.latencies.lock();
        let taken = latencies.clone();
        latencies.reset();
        taken
    }

    pub(super) fn counts(&self) -> BTreeMap<String, Counts> {
        self.counts.lock().clone()
    }

    pub(super) fn check_failures(&self) -> Result<()> {
        for (name, counts) in self.counts() {
            for code in DEFECTS {
                ensure!(
                    !counts.failed.contains_key(code),
                    "{name} has failed with {code}; see the logs of the nodes"
                );
            }
        }
        Ok(())
    }

    pub(super) fn print(&self) {
        println!("\n{:<36} {:>9}  failed", "workload", "succeeded");
        for (name, counts) in self.counts() {
            let failed: Vec<_> = counts.failed.iter().map(|(code, times)| format!("{times} × {code}")).collect();
            println!("{name:<36} {:>9}  {}", counts.succeeded, failed.join(", "));
        }
        println!();
    }
}

/// The handle with which one client paces and counts its requests.
pub(super) struct Activity {
    progress: Arc<Progress>,
    name: String,
    due: Instant,
}

impl Activity {
    /// Waits for the time of the next step, and returns whether the load continues. Missed steps are left out.
    pub(super) async fn next_step(&mut self, period: Duration) -> bool {
        self.due = (self.due + period).max(Instant::now());
        sleep_until(self.due).await;
        self.progress.is_loading()
    }

    /// Counts the outcome of a request, and passes it on.
    pub(super) fn count<T>(&self, outcome: Result<T, impl Into<Failure>>) -> Result<T, Failure> {
        let outcome = outcome.map_err(Into::into);
        let mut all = self.progress.counts.lock();
        let counts = all.entry(self.name.clone()).or_default();
        match &outcome {
            Ok(_) => counts.succeeded += 1,
            Err(failure) => *counts.failed.entry(failure.code.to_string()).or_default() += 1,
        }
        outcome
    }

    pub(super) fn record_latency(&self, latency: Duration) {
        self.progress.latencies.lock().saturating_record(latency.as_micros() as u64);
    }

    /// Declares that this client writes no more, and waits for [`Stage::Settled`].
    pub(super) async fn finish(&self) {
        self.progress.counts.lock().entry(self.name.clone()).or_default().busy -= 1;
        let _ = self.progress.stage.subscribe().wait_for(|stage| *stage == Stage::Settled).await;
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
