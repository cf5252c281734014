//! The reports that members send to each other in a short attempt to switch (`catalog/plan/switch.rs`).
//!
//! A report is as good as one in the catalog: it describes durable state behind the fence of one generation, and the
//! transaction that uses it fails if that attempt has ended. Members repeat their reports, so none needs to be stored.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_proto::{NamespaceId, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::Instant};

use crate::{
    catalog::{Held, NamespaceRecord},
    cluster::admission,
};

/// A member repeats its report after this time.
const REPEAT_AFTER: Duration = Duration::from_millis(200);
/// The reports of a namespace are forgotten after this time without one.
const KEPT: Duration = Duration::from_secs(10);

/// The state of a member that has set its fence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectReport {
    pub(crate) namespace: NamespaceId,
    pub(crate) generation: u64,
    /// Its data, once it has converged.
    pub(crate) held: Option<Held>,
}

/// The latest report of each member, including this one.
pub(crate) struct DirectReports {
    me: NodeId,
    out: mpsc::WeakSender<(Option<NodeId>, Bytes)>,
    latest: Mutex<BTreeMap<(NamespaceId, NodeId), (DirectReport, Instant)>>,
}

impl DirectReports {
    pub(crate) fn new(me: NodeId, out: &mpsc::Sender<(Option<NodeId>, Bytes)>) -> DirectReports {
        DirectReports { me, out: out.downgrade(), latest: Mutex::default() }
    }

    /// Notes the report of a member.
    pub(crate) fn note(&self, from: NodeId, report: DirectReport) {
        let mut latest = self.latest.lock();
        let now = Instant::now();
        if latest.insert((report.namespace, from), (report, now)).is_none() {
            latest.retain(|_, (_, at)| now - *at < KEPT);
        }
    }

    /// Sends this member's report to the base set, unless it has just done so.
    pub(crate) fn send(&self, base: &[NodeId], report: DirectReport) {
        let is_recent = |(sent, at): &(DirectReport, Instant)| *sent == report && at.elapsed() < REPEAT_AFTER;
        if self.latest.lock().get(&(report.namespace, self.me)).is_some_and(is_recent) {
            return;
        }
        let (Some(out), message) = (self.out.upgrade(), admission::encode_report(report.clone())) else { return };
        for node in base.iter().filter(|node| **node != self.me) {
            let _ = out.try_send((Some(*node), message.clone()));
        }
        self.note(self.me, report);
    }

    /// Returns whether all members of the base set have set the fence of this attempt.
    pub(super) fn are_fenced(&self, record: &NamespaceRecord, base: &[NodeId]) -> bool {
        base.iter().all(|node| self.of(record, *node).is_some())
    }

    /// Returns the data of the base set, if all its members have converged in this attempt.
    pub(super) fn converged(&self, record: &NamespaceRecord, base: &[NodeId]) -> Option<Vec<(NodeId, Held)>> {
        base.iter().map(|node| Some((*node, self.of(record, *node)?.held?))).collect()
    }

    fn of(&self, record: &NamespaceRecord, node: NodeId) -> Option<DirectReport> {
        let report = self.latest.lock().get(&(record.id, node))?.0.clone();
        (report.generation == record.fence_generation).then_some(report)
    }
}
