//! The requests that took longer than `log.slow_ms`: lines in the log, and the slowest ones for `duet top`.

use std::time::Duration;

use duet_proto::{NamespaceName, SlowRequest, Stage};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::log::rate_limit::{MAX_LINES, WINDOW};

/// A request is listed for this time.
const LISTED_FOR: Duration = Duration::from_secs(60);
const LISTED: usize = 16;
/// The lines that one namespace may log in [`WINDOW`], with and without a trace. A busy one would otherwise take all lines.
const LINES: usize = 5;

#[derive(Debug, Default)]
pub(crate) struct SlowRequests(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The slowest first. One stall hits many requests, so each namespace has only one for each cause.
    listed: Vec<(Instant, SlowRequest)>,
    /// The number of all, by their longest stage.
    counts: [u64; Stage::ALL.len()],
    logged: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    at: Instant,
    namespace: NamespaceName,
    is_traced: bool,
}

impl State {
    /// Counts a line for a request, unless too many were logged.
    fn may_log(&mut self, request: &SlowRequest) -> bool {
        let now = Instant::now();
        let is_traced = request.traceparent.is_some();
        self.logged.retain(|line| now - line.at < WINDOW);
        let alike =
            self.logged.iter().filter(|line| line.namespace == request.namespace && line.is_traced == is_traced);
        if alike.count() >= LINES || self.logged.len() as u64 >= MAX_LINES {
            return false;
        }
        self.logged.push(Line { at: now, namespace: request.namespace.clone(), is_traced });
        true
    }
}

impl SlowRequests {
    pub(crate) fn add(&self, request: SlowRequest) {
        if self.0.lock().may_log(&request) {
            log(&request);
        }
        let cause = request.stages.longest();
        let total = request.stages.total();
        let mut state = self.0.lock();
        state.counts[cause as usize] += 1;

        let listed = &mut state.listed;
        let is_alike = |other: &SlowRequest| other.namespace == request.namespace && other.stages.longest() == cause;
        listed.retain(|(at, other)| at.elapsed() < LISTED_FOR && !(is_alike(other) && other.stages.total() <= total));
        if !listed.iter().any(|(_, other)| is_alike(other)) {
            let place = listed.partition_point(|(_, other)| other.stages.total() > total);
            listed.insert(place, (Instant::now(), request));
            listed.truncate(LISTED);
        }
    }

    pub(crate) fn list(&self) -> Vec<SlowRequest> {
        let state = self.0.lock();
        state.listed.iter().filter(|(at, _)| at.elapsed() < LISTED_FOR).map(|(_, request)| request.clone()).collect()
    }

    pub(crate) fn count(&self, cause: Stage) -> u64 {
        self.0.lock().counts[cause as usize]
    }
}

fn log(request: &SlowRequest) {
    let ms = |stage| request.stages.of(stage).as_millis() as u64;
    tracing::info!(
        namespace = %request.namespace,
        action = %request.action,
        outcome = %request.outcome,
        ms = request.stages.total().as_millis() as u64,
        gate_ms = ms(Stage::Gate),
        forwarder_ms = ms(Stage::Forwarder),
        log_ms = ms(Stage::Log),
        disk_ms = ms(Stage::Disk),
        replicas_ms = ms(Stage::Replicas),
        other_ms = ms(Stage::Other),
        traceparent = request.traceparent.map(tracing::field::display),
        "a request was slow"
    );
}

#[cfg(test)]
mod tests {
    use duet_proto::StageTimes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_namespace_leaves_lines_for_the_others() {
        let mut state = State::default();
        let mut lines = |name: &str| {
            let request = SlowRequest { namespace: name.parse().unwrap(), ..SlowRequest::default() };
            (0..100).filter(|_| state.may_log(&request)).count()
        };
        assert_eq!([lines("busy"), lines("quiet"), lines("busy")], [LINES, LINES, 0]);

        tokio::time::advance(WINDOW).await;
        assert_eq!(lines("busy"), LINES);
    }

    #[tokio::test(start_paused = true)]
    async fn the_slowest_request_of_each_cause_is_listed_for_a_minute() {
        let slow = SlowRequests::default();
        for (stage, seconds) in [(Stage::Disk, 2), (Stage::Disk, 3), (Stage::Gate, 4), (Stage::Disk, 1)] {
            let stages = StageTimes::default().with(stage, Duration::from_secs(seconds));
            slow.add(SlowRequest { stages, ..SlowRequest::default() });
        }
        assert_eq!(Vec::from_iter(slow.list().iter().map(|request| request.stages.total().as_secs())), [4, 3]);

        tokio::time::advance(LISTED_FOR).await;
        assert_eq!(slow.list(), []);
        assert_eq!(slow.count(Stage::Disk), 3);
    }
}
