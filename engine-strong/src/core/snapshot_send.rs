//! Snapshots to other nodes. The receiver requests chunks, which are read from a store snapshot
//! while the group continues.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duet_proto::{EpochId, MemberProgress, NodeId};
use duet_store::{Snapshot, Store, read_ahead};
use tokio::time::Instant;

use super::wire::Bulk;
use crate::{
    log::{Row, stored_conf},
    snapshot::{CHUNK_BYTES, Capture, Part, Point, Sent, SnapshotError, SnapshotId},
};

/// Snapshots that are sent at the same time. Each one keeps a store snapshot open.
const MAX_SENDS: usize = 4;
/// If the other side is silent for this long, the link counts as broken. On a slow link, chunks take a while to arrive.
pub(super) const PAUSED_AFTER: Duration = Duration::from_secs(20);
/// Both sides keep a paused transfer for this long, and the sender repeats its offer.
pub(super) const GIVE_UP: Duration = Duration::from_secs(600);
/// An offer without an answer for this long counts as lost and is repeated.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);
/// If a receiver has come no further for this long, `status` reports it. A link of 35 kB/s delivers the chunks of one
/// request in this time.
const STALLED_AFTER: Duration = Duration::from_secs(60);

struct Sending {
    capture: Capture,
    /// When the snapshot was offered, until the receiver has answered.
    offered: Option<Instant>,
    /// The number of chunks in the receiver's last request.
    requested: u32,
    /// Those of them that are not sent yet.
    due: u32,
    heard: Instant,
}

impl Sending {
    fn is_paused(&self, now: Instant) -> bool {
        now - self.heard > PAUSED_AFTER
    }

    fn state(&self) -> SendState {
        SendState { index: self.capture.header().id.index, sent: self.capture.sent(), heard: self.heard }
    }
}

/// How far a receiver has come. It outlasts a transfer, so that transfers that fail again and again are no progress.
struct Progress {
    furthest: Part,
    /// When the receiver last passed `furthest`.
    advanced: Instant,
    /// When a transfer last began or was running.
    tried: Instant,
}

/// The state of a transfer, for its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendState {
    /// The index of the snapshot.
    pub(crate) index: u64,
    pub(crate) sent: Sent,
    /// When the receiver was last heard.
    pub(crate) heard: Instant,
}

/// The end of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) group: EpochId,
    pub(crate) to: NodeId,
    pub(crate) done: bool,
}

fn capture(snapshot: Arc<dyn Snapshot>, group: EpochId) -> Result<Capture, SnapshotError> {
    if Row::is_handed_over(&*snapshot, group)? {
        return Err(SnapshotError::Nothing);
    }
    let conf = stored_conf(&*snapshot, group)?;
    Capture::new(snapshot, group.namespace, group.epoch, conf)
}

/// All snapshots that this node is sending.
#[derive(Default)]
pub(crate) struct Sends {
    active: BTreeMap<(EpochId, NodeId), Sending>,
    progress: BTreeMap<(EpochId, NodeId), Progress>,
}

impl Sends {
    /// Captures the group's state and offers it to a node.
    pub(crate) fn offer(
        &mut self,
        store: &Arc<dyn Store>,
        group: EpochId,
        to: NodeId,
        now: Instant,
    ) -> Result<Bulk, Ended> {
        let failed = Ended { group, to, done: false };
        self.active.remove(&(group, to));
        if self.active.len() >= MAX_SENDS {
            return Err(failed);
        }
        let new = Progress { furthest: Part::Header, advanced: now, tried: now };
        self.progress.entry((group, to)).or_insert(new).tried = now;
        match capture(store.snapshot(), group) {
            Ok(mut capture) => {
                capture.expect_history(&**store);
                let id = capture.header().id;
                let sending = Sending { capture, offered: Some(now), requested: 0, due: 0, heard: now };
                self.active.insert((group, to), sending);
                Ok(Bulk::Offer { id })
            }
            Err(error) => {
                tracing::warn!(%group, %to, %error, "cannot send a snapshot");
                Err(failed)
            }
        }
    }

    /// Ends a paused transfer if it would keep another one from beginning.
    pub(crate) fn make_room(&mut self, now: Instant) -> Option<Ended> {
        if self.active.len() < MAX_SENDS {
            return None;
        }
        let ((group, to), _) = self.active.extract_if(.., |_, sending| sending.is_paused(now)).next()?;
        Some(Ended { group, to, done: false })
    }

    /// Returns the progress of a group's snapshots, by receiver.
    pub(crate) fn states(&self, group: EpochId) -> BTreeMap<NodeId, SendState> {
        let of_group = self.active.iter().filter(|((of, _), _)| *of == group);
        of_group.map(|((_, to), sending)| (*to, sending.state())).collect()
    }

    /// Handles a request for chunks.
    pub(crate) fn wanted(
        &mut self,
        from: NodeId,
        id: SnapshotId,
        point: Point,
        chunks: u32,
        now: Instant,
    ) -> Option<Bulk> {
        let group = id.group();
        let sending = self.active.get_mut(&(group, from));
        match sending.filter(|s| s.capture.header().id == id) {
            Some(sending) => {
                if let Some(progress) = self.progress.get_mut(&(group, from)) {
                    if point.part.is_after(&progress.furthest) {
                        progress.furthest = point.part.clone();
                        progress.advanced = now;
                    } else if chunks == 0 {
                        // The receiver has all chunks, and installs them.
                        progress.advanced = now;
                    }
                }
                let _ = sending.capture.seek(id, point);
                sending.requested = chunks.min(64);
                sending.due = sending.requested;
                sending.heard = now;
                sending.offered = None;
                None
            }
            None => Some(Bulk::Stop { id }),
        }
    }

    /// The receiver has finished or refused the snapshot.
    pub(crate) fn ended(&mut self, from: NodeId, id: SnapshotId, done: bool) -> Option<Ended> {
        let group = id.group();
        self.active.get(&(group, from)).filter(|s| s.capture.header().id == id)?;
        self.active.remove(&(group, from));
        if done {
            self.progress.remove(&(group, from));
        }
        Some(Ended { group, to: from, done })
    }

    pub(crate) fn forget(&mut self, group: EpochId) {
        self.active.retain(|(of, _), _| *of != group);
        self.progress.retain(|(of, _), _| *of != group);
    }

    /// Corrects the status of a follower whose transfer is paused, or has come no further for a long time.
    pub(crate) fn describe(&self, group: EpochId, member: &mut MemberProgress, now: Instant) {
        let transfer = (group, member.node);
        if self.active.get(&transfer).is_some_and(|sending| now - sending.heard > PAUSED_AFTER + 2 * OFFER_TIMEOUT) {
            // The follower is away, like any other one that does not answer.
            member.snapshot = false;
            member.active = false;
        } else if self.progress.get(&transfer).is_some_and(|progress| now - progress.advanced > STALLED_AFTER) {
            member.snapshot = true;
            member.active = false;
        }
    }

    /// Repeats offers without an answer, for example to nodes that were still starting.
    pub(crate) fn repeat_offers(&mut self, now: Instant) -> Vec<(NodeId, Bulk)> {
        let mut offers = Vec::new();
        for ((_, to), sending) in &mut self.active {
            if sending.is_paused(now) {
                sending.offered.get_or_insert(sending.heard);
            }
            if let Some(offered) = sending.offered.as_mut().filter(|offered| now - **offered > OFFER_TIMEOUT) {
                *offered = now;
                offers.push((*to, Bulk::Offer { id: sending.capture.header().id }));
            }
        }
        offers
    }

    /// Ends transfers whose receivers are gone. A transfer that has begun stays as long as its group `is_awaiting` it.
    pub(crate) fn tick(&mut self, now: Instant, is_awaiting: impl Fn(NodeId, SnapshotId) -> bool) -> Vec<Ended> {
        let can_continue = |to, sending: &Sending| {
            now - sending.heard <= GIVE_UP
                && sending.capture.sent().bytes > 0
                && is_awaiting(to, sending.capture.header().id)
        };
        self.progress.retain(|transfer, progress| {
            if let Some(sending) = self.active.get(transfer) {
                progress.tried = now;
                if sending.is_paused(now) {
                    // A receiver that has restarted may begin again, and that is progress.
                    progress.furthest = Part::Header;
                }
            }
            now - progress.tried <= PAUSED_AFTER
        });
        let gone =
            self.active.extract_if(.., |(_, to), sending| sending.is_paused(now) && !can_continue(*to, sending));
        gone.map(|((group, to), _)| Ended { group, to, done: false }).collect()
    }

    /// Returns whether a receiver waits for a chunk.
    pub(crate) fn is_due(&self) -> bool {
        self.active.values().any(|s| s.due > 0)
    }

    /// Returns one chunk for each receiver that waits, at most `room`, and the transfers that have
    /// failed.
    pub(crate) fn chunks(&mut self, store: &Arc<dyn Store>, mut room: usize) -> (Vec<(NodeId, Bulk)>, Vec<Ended>) {
        let mut chunks = Vec::new();
        let mut broken = Vec::new();
        for ((group, to), sending) in self.active.iter_mut().filter(|(_, s)| s.due > 0) {
            if room == 0 {
                break;
            }
            room -= 1;
            let id = sending.capture.header().id;
            match sending.capture.next_chunk() {
                Ok(Some((_, chunk))) => {
                    sending.due -= 1;
                    chunks.push((*to, Bulk::Chunk { id, chunk }));
                    if sending.due == 0
                        && let Some(rows) = sending.capture.upcoming_rows()
                    {
                        // The chunks of the next request load while the receiver stores these.
                        read_ahead(store, rows, sending.requested as usize * CHUNK_BYTES.get());
                    }
                }
                Ok(None) => sending.due = 0,
                Err(error) => {
                    tracing::error!(%group, %to, %error, "cannot read the data for a snapshot");
                    chunks.push((*to, Bulk::Stop { id }));
                    broken.push(Ended { group: *group, to: *to, done: false });
                }
            }
        }
        for ended in &broken {
            self.active.remove(&(ended.group, ended.to));
        }
        (chunks, broken)
    }
}
