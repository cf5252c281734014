//! The stopwatch of a request. Each part of the node adds its time, without passing anything through the calls between.
//!
//! ```text
//!   measure ─────────────────────────────────────────────
//!             enter(Gate) ───   enter(Log) ──────────────
//!                                  Reply: disk, replicas
//! ```
//!
//! A stage gets only the time that no stage within it has claimed. Outside of [`measure`], nothing is recorded.

use std::{cell::Cell, time::Duration};

use duet_proto::{Answer, Error, Stage, StageTimes};
use tokio::{
    sync::oneshot::{self, error::RecvError},
    time::Instant,
};

tokio::task_local! {
    static TIMES: Cell<StageTimes>;
}

/// Runs a request with a stopwatch of its own.
pub fn measure<F: Future>(request: F) -> impl Future<Output = F::Output> {
    TIMES.scope(Cell::default(), request)
}

/// Returns the times of the running request so far.
#[must_use]
pub fn times() -> StageTimes {
    TIMES.try_with(Cell::get).unwrap_or_default()
}

/// Adds times to the running request.
pub fn add(more: StageTimes) {
    TIMES.try_with(|times| times.set(times.get().plus(more))).ok();
}

/// Begins a stage.
pub fn enter(stage: Stage) -> OpenStage {
    enter_at(stage, Instant::now())
}

/// Begins a stage at a time that the caller has just read.
pub fn enter_at(stage: Stage, began: Instant) -> OpenStage {
    OpenStage { stage, began, claimed: times().total() }
}

/// A stage that ends when it is dropped, so also if the request times out in it.
#[derive(Debug)]
#[must_use]
pub struct OpenStage {
    stage: Stage,
    began: Instant,
    /// The time of all stages at the beginning.
    claimed: Duration,
}

impl OpenStage {
    /// Gives the time to another stage, because the outcome has shown the cause.
    pub fn turn_into(&mut self, stage: Stage) {
        self.stage = stage;
    }
}

impl Drop for OpenStage {
    fn drop(&mut self) {
        let within = times().total().saturating_sub(self.claimed);
        add(StageTimes::default().with(self.stage, self.began.elapsed().saturating_sub(within)));
    }
}

type TimedResult = (Result<Answer, Error>, StageTimes);

/// The way of an answer from an engine's driver to the task of its request.
#[derive(Debug)]
pub struct Reply(oneshot::Sender<TimedResult>);

/// The other end of a [`Reply`].
#[derive(Debug)]
pub struct PendingAnswer(oneshot::Receiver<TimedResult>);

impl Reply {
    /// Returns both ends.
    #[must_use]
    pub fn channel() -> (Reply, PendingAnswer) {
        let (sender, receiver) = oneshot::channel();
        (Reply(sender), PendingAnswer(receiver))
    }

    /// Returns a reply for which no request waits.
    #[must_use]
    pub fn unheard() -> Reply {
        Reply::channel().0
    }

    /// Answers a request that has waited for neither the disk nor the replicas.
    pub fn send(self, result: Result<Answer, Error>) {
        self.send_after(StageTimes::default(), result);
    }

    /// Answers a request, and tells it for what it has waited.
    pub fn send_after(self, waits: StageTimes, result: Result<Answer, Error>) {
        self.0.send((result, waits)).ok();
    }
}

impl PendingAnswer {
    /// Waits for the answer, and adds its waits to the running request.
    ///
    /// # Errors
    /// If the driver has ended without an answer.
    pub async fn wait(self) -> Result<Result<Answer, Error>, RecvError> {
        let (result, waits) = self.0.await?;
        add(waits);
        Ok(result)
    }

    /// Returns the answer if it has arrived.
    pub fn try_take(&mut self) -> Option<Result<Answer, Error>> {
        self.0.try_recv().ok().map(|(result, _)| result)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stage_gets_the_time_that_no_inner_stage_has_claimed_also_after_a_timeout() {
        let request = async {
            let _forwarder = enter(Stage::Forwarder);
            sleep(Duration::from_secs(1)).await;
            let _log = enter(Stage::Log);
            std::future::pending::<()>().await;
        };
        let times = measure(async {
            timeout(Duration::from_secs(5), request).await.unwrap_err();
            times()
        })
        .await;
        assert_eq!(Stage::ALL.map(|stage| times.of(stage).as_secs()), [0, 1, 4, 0, 0, 0]);
    }
}
