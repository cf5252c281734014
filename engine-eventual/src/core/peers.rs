//! Reports: the state of each peer, and the state that this replica tells its peers.

use duet_proto::{NodeId, Summary};
use duet_store::StoreError;

use super::{Step, chunk_size::ChunkRequests};
use crate::{
    Config, Frontier,
    message::{Message, Report},
    rows::Meta,
};

/// The state of a peer according to its messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// The version of the members in which the peer reported `frontier`.
    pub(super) version: u64,
    /// The durable frontier that it reported in that version.
    pub(super) frontier: Frontier,
    /// Its latest report since the start of this node.
    pub(super) report: Option<Report>,
    /// The state of its data at the end of the last session with it.
    pub(super) pulled: Option<(Frontier, Summary)>,
    /// Until this time, no session is begun only for the records beyond its frontier.
    pub(super) extras_paused_until_ms: u64,
    /// Until this time, no session is begun, because the last one was refused by either side.
    pub(super) paused_until_ms: u64,
    /// How often a response was late although the peer was reachable. Each time doubles the
    /// timeout.
    pub(super) slow: u32,
    pub(super) chunk_requests: ChunkRequests,
    /// When this replica last sent the peer to another member for its first copy.
    pub(super) declined_copy_ms: Option<u64>,
    /// The time of its last message.
    pub(super) heard_ms: u64,
    /// The time of its latest report.
    pub(super) reported_ms: u64,
    /// This replica has all writes that the peer had acknowledged by this time of the cluster.
    pub(super) complete_ms: Option<u64>,
    /// Since when this replica lacks data that the peer has reported, and the frontier in that
    /// report.
    pub(super) lacking: Option<(u64, Frontier)>,
}

impl Peer {
    /// Returns the peer's latest report, unless a reachable peer that differs would have sent a newer one.
    pub(super) fn recent_report(&self, config: &Config, now_ms: u64) -> Option<&Report> {
        self.report.as_ref().filter(|_| now_ms <= self.reported_ms + 2 * config.apart_report_ms)
    }

    /// Returns whether the peer has lately reported records but no frontier, as during its first copy.
    pub(super) fn is_copying(&self, config: &Config, now_ms: u64) -> bool {
        self.recent_report(config, now_ms)
            .is_some_and(|report| !report.clean && report.frontier == Frontier::default())
    }

    /// Notes a durable frontier. It only rises within a version of the members. Frontiers of older
    /// versions are ignored.
    pub(super) fn note_frontier(&mut self, version: u64, frontier: &Frontier) {
        if version > self.version {
            self.version = version;
            self.frontier = frontier.clone();
        } else if version == self.version {
            self.frontier.join(frontier);
        }
    }
}

/// The reports of this replica.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The time and the content of the last one.
    reported: Option<(u64, Meta)>,
}

impl Reports {
    /// Returns whether the last report describes this state.
    pub(super) fn describe(&self, synced: &Meta) -> bool {
        self.reported.as_ref().is_some_and(|(_, reported)| reported == synced)
    }

    /// Makes a report due.
    pub(super) fn send_soon(&mut self) {
        self.reported = None;
    }

    /// Reports the durable state when it has changed, and otherwise at longer intervals.
    pub(super) fn send_if_due(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        let wait = match &self.reported {
            None => 0,
            Some((_, last)) if last.members.version != step.state.synced.members.version => 0,
            Some((_, last)) if *last != step.state.synced => step.state.config.report_ms,
            Some(_) if step.state.is_apart() => step.state.config.apart_report_ms,
            Some(_) => step.state.config.idle_report_ms,
        };
        if self.reported.as_ref().is_some_and(|(at, _)| step.cx.now_ms < at + wait) {
            return Ok(());
        }
        // A step that adopts another version reports it only when the change is durable, in the
        // next step.
        if step.state.meta.members.version != step.state.synced.members.version {
            return Ok(());
        }
        // During a recount, the digest must not be compared with those of other members.
        let clean = step.is_clean()? && !step.state.synced.miscounted && !step.ended_late;
        let report = Report {
            frontier: step.state.synced.frontier.clone(),
            clean,
            summary: step.state.synced.summary,
            ahead: Vec::new(),
        };
        self.reported = Some((step.cx.now_ms, step.state.synced.clone()));
        let others = step.others();
        if !others.is_empty() {
            step.send(others, Message::Report(report));
        }
        Ok(())
    }
}

/// The consequence of a peer's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The peer has data that this replica lacks.
    News,
    /// The peer has the same frontier, but other data.
    Mismatch,
}

/// Notes the report of a peer, and compares it with the durable state.
pub(super) fn reported(
    step: &mut Step<'_>,
    from: NodeId,
    version: u64,
    time_ms: u64,
    report: Report,
) -> Result<Option<Finding>, StoreError> {
    let mine = &step.state.synced;
    let equal = report.frontier == mine.frontier;
    let differ = (report.summary.digest, report.summary.keys) != (mine.summary.digest, mine.summary.keys);
    let peer = step.state.peers.entry(from).or_default();
    peer.note_frontier(version, &report.frontier);
    if version == mine.members.version && step.state.meta.frontier.get(from) >= report.frontier.get(from) {
        peer.complete_ms = peer.complete_ms.max(Some(time_ms));
    }
    // An unclean peer has records beyond its frontier. One session for them is enough until the
    // peer's data changes. If it changes often, such sessions are also limited in time: a
    // member that died halfway through its pushes can leave many such records for long.
    let pulled = peer.pulled.as_ref().is_some_and(|(f, s)| *f == report.frontier && *s == report.summary);
    let pulled = pulled || step.cx.now_ms < peer.extras_paused_until_ms;
    let news = !mine.frontier.covers(&report.frontier) || !report.clean && !pulled;
    let clean = report.clean;
    if peer.lacking.as_ref().is_none_or(|(_, lacking)| mine.frontier.covers(lacking)) {
        let lacks = !mine.frontier.covers(&report.frontier);
        peer.lacking = lacks.then(|| (step.cx.now_ms, report.frontier.clone()));
    }
    peer.heard_ms = step.cx.now_ms;
    peer.reported_ms = step.cx.now_ms;
    peer.report = Some(report);
    if step.is_fenced() {
        return Ok(None);
    }
    if news {
        return Ok(Some(Finding::News));
    }
    if equal && differ && clean && !step.state.meta.miscounted && !step.ended_late && step.is_clean()? {
        step.state.counters.digest_mismatches += 1;
        return Ok(Some(Finding::Mismatch));
    }
    Ok(None)
}
