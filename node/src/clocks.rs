//! Compares this node's clock with those of the other nodes.
//!
//! ```text
//!   node 1                                   node 2
//!     |── Ask{sent at 5000 ms} ───────────────►|
//!     |◄─ Tell{sent at 5000 ms, its clocks} ───|
//!     5004 ms: the clocks are those of 5000 to 5004 ms
//! ```
//!
//! Signals pass all queues, so a busy connection does not make the answers late.
//! [`NodeClock`] decides what follows from them.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use duet_proto::{Boot, NodeId, Present, Problem, ProblemKind, SMALLEST_STEP_MS, frame, readable::span};
use duet_router::View;
use duet_store::{NodeClock, Reading, Standing};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::gauge::ConstGauge,
    registry::Unit,
};
use tokio::time::{Instant, sleep_until};

use crate::{Node, config::Resolved, signals::Signal};

/// The pause between two questions.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause while this node does not know the time of the cluster.
const SHORT_PAUSE: Duration = Duration::from_millis(50);
/// A greater change of the time is a jump. Corrections move it by a twentieth of a pause at most.
const JUMP_MS: u64 = 250;

/// Asks the peers for their clocks, and answers them. Never ends.
pub(crate) async fn compare(node: Node) -> String {
    let peers = node.endpoint().peers().clone();
    let clock = node.clock().clone();
    let Some(mut signals) = peers.take_signals() else { return std::future::pending().await };
    let mut next = Instant::now();
    let mut logged = (Standing::Confirmed, false);
    let mut ahead_ms = ahead_of_steady_ms(&clock);
    let mut steps = clock.steps();
    loop {
        // Clients learn the time and its dates when they connect, and limit the stamps of their writes by that time.
        let before_ms = std::mem::replace(&mut ahead_ms, ahead_of_steady_ms(&clock));
        let steps_before = std::mem::replace(&mut steps, clock.steps());
        if ahead_ms.abs_diff(before_ms) > JUMP_MS || steps != steps_before {
            node.endpoint().announce_time();
        }

        tokio::select! {
            biased;
            Some((from, signal)) = signals.recv() => match frame::decode(&signal) {
                Ok(Signal::Ask { sent_ms }) => {
                    node.downtime().judge(&clock);
                    let answer = match clock.reading() {
                        reading @ Reading { lag_ms: Some(0), .. } => Signal::Tell { sent_ms, reading },
                        reading => Signal::TellLag { sent_ms, reading, lag_ms: reading.lag_ms },
                    };
                    // If the answer is lost, the peer asks again.
                    let _ = peers.signal(from, frame::encode(&answer));
                }
                Ok(Signal::Tell { sent_ms, reading }) => note(&node, from, sent_ms, Reading { lag_ms: Some(0), ..reading }),
                Ok(Signal::TellLag { sent_ms, reading, lag_ms }) => note(&node, from, sent_ms, Reading { lag_ms, ..reading }),
                Ok(Signal::SlowDisk { latency_ms }) => node.disks().note(from, Duration::from_millis(latency_ms)),
                // A later build may know other signals.
                Err(_) => {}
            },
            () = sleep_until(next) => {
                clock.set_peers(&others(node.config(), &node.router().view()));
                node.downtime().judge(&clock);
                clock.compare();
                for peer in peers.connected() {
                    let question = Signal::Ask { sent_ms: clock.steady_ms() };
                    // A lost question is repeated after the pause.
                    let _ = peers.signal(peer, frame::encode(&question));
                }
                // A site has no peers, and its wall clock does not matter.
                if !clock.has_centre() {
                    log_change(&clock, &mut logged);
                }
                let is_settled = clock.standing() == Standing::Confirmed || clock.has_centre();
                let pause = if is_settled { PAUSE } else { SHORT_PAUSE };
                next = Instant::now() + pause;
            }
        }
    }
}

/// Notes the answer of a peer. A node that does not know the time decides at once, because its clients wait.
fn note(node: &Node, peer: NodeId, sent_ms: u64, reading: Reading) {
    let clock = node.clock();
    clock.note(peer, sent_ms, reading);
    if clock.standing() != Standing::Confirmed {
        node.downtime().judge(clock);
        clock.compare();
    }
}

/// Returns the problem of a node whose wall clock differs from the time of the cluster.
pub(crate) fn problem(clock: &NodeClock) -> Option<Problem> {
    if clock.standing() != Standing::Confirmed || clock.has_centre() {
        return None;
    }
    if !Present::is_set(clock.date_ms()) {
        let message = "the clocks of the cluster have never been set; check chrony or systemd-timesyncd";
        return Some(Problem::new(ProblemKind::Clock, message));
    }
    let offset_ms = offset_ms(clock);
    if offset_ms.unsigned_abs() <= SMALLEST_STEP_MS {
        return None;
    }

    let side = if offset_ms > 0 { "ahead of" } else { "behind" };
    let own_lag_ms = clock.wall_ms().wrapping_sub(clock.now_ms()).cast_signed();
    let is_with_most = clock.due_step().is_some_and(|step| step.offset_ms.abs_diff(own_lag_ms) <= SMALLEST_STEP_MS);
    let advice = match is_with_most {
        true => ", like most clocks. If they are wrong, set them right; otherwise the dates follow them in a moment",
        false => "; check chrony or systemd-timesyncd there",
    };
    let message = format!("its clock is {} {side} the time of the cluster{advice}", span(offset_ms.unsigned_abs()));
    Some(Problem::new(ProblemKind::Clock, message))
}

/// Logs when the wall clock becomes wrong or right, and when the time of the cluster is lost or found.
fn log_change(clock: &NodeClock, logged: &mut (Standing, bool)) {
    let standing = clock.standing();
    let offset_ms = offset_ms(clock);
    let wrong = standing == Standing::Confirmed && offset_ms.unsigned_abs() > clock.drift_ms();
    if wrong != logged.1 {
        if wrong {
            tracing::warn!(
                offset_ms,
                "the clock of this machine differs from the time of the cluster; check chrony or \
                 systemd-timesyncd on all nodes"
            );
        } else {
            tracing::info!("the clock of this machine agrees with the time of the cluster");
        }
    }
    if standing != logged.0 {
        match standing {
            Standing::Confirmed => tracing::info!("the nodes agree on a time"),
            Standing::Comparing => {}
            Standing::Silent => {
                tracing::warn!(
                    "most nodes are silent, or no time service has confirmed their clocks since the boot; this node \
                     continues from the last time on its disk"
                )
            }
            Standing::Disputed(fault) => tracing::warn!(
                differs_ms = fault.ahead_ms,
                "the clocks of the nodes differ, and no majority agrees; values with a TTL stay, and writes that need the \
                 time are refused"
            ),
        }
    }
    *logged = (standing, wrong);
}

/// Returns how far the time of the cluster is ahead of the steady clock. This changes slowly, unless the time jumps.
fn ahead_of_steady_ms(clock: &NodeClock) -> u64 {
    clock.now_ms().saturating_sub(clock.steady_ms())
}

/// Returns how far the wall clock is ahead of the date of the cluster.
fn offset_ms(clock: &NodeClock) -> i64 {
    clock.wall_ms().wrapping_sub(clock.date_ms()).cast_signed()
}

/// The metrics of the clock.
pub(crate) struct ClockMetrics(pub(crate) Arc<NodeClock>);

impl fmt::Debug for ClockMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClockMetrics")
    }
}

impl Collector for ClockMetrics {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let offset = ConstGauge::new(offset_ms(&self.0) as f64 / 1e3);
        let help = "Time by which the wall clock is ahead of the time of the cluster";
        offset.encode(out.encode_descriptor("clock_offset", help, Some(&Unit::Seconds), offset.metric_type())?)?;
        let known = ConstGauge::new(i64::from(self.0.standing() == Standing::Confirmed));
        let help = "1 if the node knows the time of the cluster";
        known.encode(out.encode_descriptor("clock_known", help, None, known.metric_type())?)
    }
}

/// Returns the other nodes whose clocks count. A node that was added, but has never started, must not
/// stand in the way of a majority.
pub(crate) fn others(config: &Resolved, view: &View) -> BTreeSet<NodeId> {
    let counts = |node: &NodeId| match view.nodes.get(node) {
        _ if *node == config.node => false,
        Some(entry) => view.is_active(*node) && (entry.record.boot > Boot(0) || config.founders.contains_key(node)),
        // Before the cluster has a catalog, there are only founders.
        None => true,
    };
    config.founders.keys().chain(view.nodes.keys()).copied().filter(counts).collect()
}
