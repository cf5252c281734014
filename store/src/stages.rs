//! The stopwatch of a request. Each part of the node adds its time, without passing anything through the calls between.
//!
//! ```text
//!   measure ─────────────────────────────────────────────
//!             enter(Gate) ───   enter(Log) ──────────────
//!                                  Reply: disk, replicas
//! ```
//!
//! A stage gets only the time that no stage within it has claimed. Outside of [`measure`], nothing is recorded.

use std::{cell::Cell, future::poll_fn, pin::Pin, time::Duration};

use duet_proto::{Answer, Error, Stage, StageTimes};
use tokio::{
    sync::oneshot::{self, error::RecvError},
    time::Instant,
};

thread_local! {
    /// The times of the request that this thread is polling. Tokio's task-local values would copy each result several times.
    static TIMES: Cell<Option<StageTimes>> = const { Cell::new(None) };
}

/// Runs a request, and adds the times of its stages to `times`.
pub fn measure<F: Future>(times: &mut StageTimes, mut request: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let _polling = Polling { outer: TIMES.replace(Some(*times)), times };
        request.as_mut().poll(cx)
    })
}

/// One poll of a measured request.
struct Polling<'a> {
    outer: Option<StageTimes>,
    times: &'a mut StageTimes,
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        *self.times = TIMES.replace(self.outer).unwrap_or_default();
    }
}

fn times() -> StageTimes {
    TIMES.get().unwrap_or_default()
}

/// Adds times to the running request.
pub fn add(more: StageTimes) {
    TIMES.set(TIMES.get().map(|times| times.plus(more)));
}

/// Runs a step that rarely waits. Only if it waits, a stage gets the time since `began`. Most requests so save a read of the clock.
pub fn if_waiting<F: Future>(stage: Stage, began: Instant, mut step: Pin<&mut F>) -> impl Future<Output = F::Output> {
    let mut open = None;
    poll_fn(move |cx| {
        let polled = step.as_mut().poll(cx);
        if polled.is_pending() {
            open.get_or_insert_with(|| enter_at(stage, began));
        }
        polled
    })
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
    use std::pin::pin;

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
        let limited = async { timeout(Duration::from_secs(5), request).await.unwrap_err() };
        assert_eq!(seconds_of(limited).await, [0, 1, 4, 0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_of_one_task_have_their_own_times_and_only_a_wait_opens_a_stage() {
        let request = async |wait: Option<Duration>| {
            let began = Instant::now();
            sleep(Duration::from_secs(1)).await;
            if_waiting(
                Stage::Gate,
                began,
                pin!(async {
                    if let Some(wait) = wait {
                        sleep(wait).await
                    }
                }),
            )
            .await;
            sleep(Duration::from_secs(5)).await;
        };
        let times = tokio::join!(seconds_of(request(Some(Duration::from_secs(2)))), seconds_of(request(None)));
        assert_eq!(times, ([3, 0, 0, 0, 0, 0], [0; 6]));
    }

    async fn seconds_of(request: impl Future) -> [u64; 6] {
        let mut times = StageTimes::default();
        measure(&mut times, pin!(request)).await;
        Stage::ALL.map(|stage| times.of(stage).as_secs())
    }
}
