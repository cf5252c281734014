//! Snapshots from other nodes.
//!
//! 1. A [`Download`] stages the chunks while the old data is served.
//! 2. An [`Installation`] moves the rows into place, a few in each step and no faster than the store
//!    can follow, so that other groups are not delayed. Raft does not run meanwhile, so its view of the group cannot change.
//! 3. Raft learns of the snapshot. One batch contains the last rows and the log that begins after
//!    them.

use std::time::Duration;

use duet_proto::{EpochId, NodeId, portion::Portion};
use duet_store::{Batch, Store, StoreError, intake::Allowance, throttle::time_for};
use raft::eraftpb::{ConfState, Snapshot};
use tokio::time::Instant;

use super::{
    group::{Fault, StepContext},
    snapshot_send::{GIVE_UP, PAUSED_AFTER},
    wire::Bulk,
};
use crate::{
    log::{Log, LogPosition, decode_conf},
    machine,
    snapshot::{Installer, Phase, Point, SnapshotError, SnapshotId},
};

/// The most chunks that are requested at once.
const WINDOW: Portion = Portion::new("snapshot window", 8, 1);
/// The time that the chunks of one request should take at most. On a slow link, fewer are requested.
const WINDOW_TIME: Duration = Duration::from_secs(4);
/// Chunks that have not arrived after this time are requested again. The time doubles with each
/// request, because copies would delay the chunks that are still on their way.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Returns the time until a request is first repeated, on a link with this margin.
fn first_retry(margin: Duration) -> Duration {
    RETRY_AFTER + 2 * margin
}

/// A snapshot whose chunks are arriving.
pub(super) struct Download {
    pub(super) id: SnapshotId,
    /// The sender. After a restart, it is unknown until a leader is heard.
    pub(super) from: NodeId,
    installer: Option<Installer>,
    /// Chunks that were requested and have not arrived.
    outstanding: u32,
    /// Chunks in the next request.
    window: u32,
    requested: Instant,
    heard: Instant,
    retry_after: Duration,
    /// The earliest time of the next request. A store that is behind needs a pause after each chunk.
    next_request: Instant,
}

impl Download {
    pub(super) fn new(id: SnapshotId, from: NodeId, cx: &StepContext<'_>) -> Download {
        let now = cx.now;
        let margin = cx.peers.margin(from);
        let window = if margin.is_zero() { WINDOW.get() } else { WINDOW.get().div_ceil(2) } as u32;
        let retry_after = first_retry(margin);
        Download {
            id,
            from,
            installer: None,
            outstanding: 0,
            window,
            requested: now,
            heard: now,
            retry_after,
            next_request: now,
        }
    }

    /// Returns a download that a restart has interrupted.
    fn interrupted(installer: Installer, now: Instant) -> Download {
        Download {
            id: installer.id(),
            from: NodeId::default(),
            installer: Some(installer),
            outstanding: 0,
            window: 1,
            requested: now,
            heard: now,
            retry_after: RETRY_AFTER,
            next_request: now,
        }
    }

    pub(super) fn lacks_sender(&self) -> bool {
        self.from == NodeId::default()
    }

    /// Returns whether the download waits until a sender speaks up.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        !self.is_complete() && (self.lacks_sender() || now - self.heard > PAUSED_AFTER)
    }

    /// Returns whether all chunks have arrived. The installation begins once the group has a
    /// leader.
    pub(super) fn is_complete(&self) -> bool {
        self.installer.as_ref().is_some_and(|installer| *installer.phase() == Phase::Staged)
    }

    /// Returns whether a sender has just been asked. On a slow link, its repeated offers arrive together.
    pub(super) fn has_just_asked(&self, sender: NodeId, now: Instant) -> bool {
        self.from == sender && now - self.requested < RETRY_AFTER
    }

    /// Continues with another sender. Snapshots with equal ids have equal content.
    pub(super) fn continue_from(&mut self, from: NodeId, cx: &StepContext<'_>) {
        if self.is_paused(cx.now) {
            self.retry_after = first_retry(cx.peers.margin(from));
        }
        self.from = from;
        self.heard = cx.now;
    }

    /// Requests the next chunks. A complete download requests none, which only tells the sender
    /// that the receiver is alive.
    pub(super) fn request(&mut self, now: Instant) -> Bulk {
        let chunks = if self.is_complete() { 0 } else { self.window };
        self.outstanding = chunks;
        self.requested = now;
        let point = match self.installer.as_ref().map(Installer::phase) {
            Some(Phase::Receiving(point)) => point.clone(),
            _ => Point::START,
        };
        Bulk::Want { id: self.id, point, chunks }
    }

    /// Stages a chunk. Returns false if the snapshot cannot be used.
    pub(super) fn accept(
        &mut self,
        group: &machine::MachineContext,
        chunk: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Result<bool, Fault> {
        self.heard = cx.now;
        let mut batch = Batch::new();
        let accepted = match &mut self.installer {
            None => Installer::begin(group, chunk, &mut batch).and_then(|mut installer| {
                installer.try_in_place(&**cx.store, &mut batch)?;
                self.installer = Some(installer);
                Ok(())
            }),
            Some(installer) => installer.accept(chunk, &mut batch).map(|_| ()),
        };
        match accepted {
            Ok(()) => {
                cx.store.write(batch)?;
                if let Some(rate) = cx.store.write_rate() {
                    self.next_request = self.next_request.max(cx.now) + time_for(chunk.len(), rate);
                }
                self.outstanding = self.outstanding.saturating_sub(1);
                if !self.is_complete() && self.outstanding == 0 {
                    let in_time =
                        (WINDOW_TIME * self.window).as_millis() / (cx.now - self.requested).as_millis().max(1);
                    // A late chunk of an earlier request would make the link seem fast.
                    self.window = in_time.clamp(1, WINDOW.get().min(2 * self.window as usize) as u128) as u32;
                    self.request_if_due(cx);
                }
                Ok(true)
            }
            // The chunk is a copy, or arrived too early. The missing one is requested again.
            Err(SnapshotError::OutOfOrder { .. } | SnapshotError::Damaged { .. }) => Ok(true),
            Err(SnapshotError::Store(error)) => Err(error.into()),
            Err(error) => {
                tracing::warn!(group = %self.id.group(), from = %self.from, %error, "refused a snapshot");
                Ok(false)
            }
        }
    }

    /// Repeats the request if its chunks are late. Returns false if the sender is gone.
    pub(super) fn tick(&mut self, cx: &mut StepContext<'_>) -> bool {
        let complete = self.is_complete();
        if self.is_paused(cx.now) {
            return cx.now - self.heard <= GIVE_UP;
        }
        if !complete && self.outstanding == 0 {
            self.request_if_due(cx);
            return true;
        }
        let retry_after = if complete { RETRY_AFTER } else { self.retry_after };
        if cx.now - self.requested.max(self.heard) > retry_after {
            if !complete {
                self.retry_after *= 2;
                self.window = 1;
            }
            let request = self.request(cx.now);
            cx.bulk.push((self.from, request));
        }
        true
    }

    fn request_if_due(&mut self, cx: &mut StepContext<'_>) {
        if cx.now >= self.next_request {
            let request = self.request(cx.now);
            cx.bulk.push((self.from, request));
        }
    }

    /// Deletes the staged chunks.
    pub(super) fn abandon(self, store: &dyn Store) -> Result<(), Fault> {
        self.installer.map_or(Ok(()), |installer| abandon(installer, store))
    }

    /// Begins to move the rows. Returns `None` if chunks are missing.
    pub(super) fn into_installation(self) -> Option<Installation> {
        let stage = Stage::Moving(self.installer?);
        let reported = self.requested.max(self.heard);
        let allowance = Allowance::new(reported);
        Some(Installation { id: self.id, from: self.from, reported, stage, allowance, awaits_store: false })
    }
}

/// A snapshot that replaces the data of the replica.
pub(super) struct Installation {
    pub(super) id: SnapshotId,
    pub(super) from: NodeId,
    /// When the sender was last told that the receiver is alive.
    reported: Instant,
    stage: Stage,
    allowance: Allowance,
    /// Whether the move pauses until the next tick, because the store's compaction is behind.
    awaits_store: bool,
}

enum Stage {
    Moving(Installer),
    /// The rows are in place, except for the last ones. Raft has taken the snapshot; it is
    /// installed once the write with this ticket is durable.
    Moved {
        last_rows: Batch,
        conf: ConfState,
        ticket: Option<u64>,
    },
}

impl Installation {
    pub(super) fn is_moving_rows(&self) -> bool {
        matches!(self.stage, Stage::Moving(_))
    }

    /// Returns whether the next step can move rows.
    pub(super) fn is_due(&self) -> bool {
        self.is_moving_rows() && !self.awaits_store
    }

    /// Moves some rows. After the last ones, returns the snapshot as Raft is to see it.
    pub(super) fn advance(&mut self, cx: &StepContext<'_>) -> Result<Option<Snapshot>, Fault> {
        let Stage::Moving(installer) = &mut self.stage else { return Ok(None) };
        let rate = cx.store.write_rate();
        self.awaits_store = rate.is_some() && self.allowance.is_used_up(cx.now);
        if self.awaits_store {
            return Ok(None);
        }

        let mut batch = Batch::new();
        if !installer.advance(&**cx.store, &mut batch).map_err(fault)? {
            self.allowance.spend(batch.bytes(), rate, cx.now);
            cx.store.write(batch)?;
            return Ok(None);
        }

        let conf = decode_conf(&installer.header().host)?;
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.id.index;
        metadata.term = self.id.term;
        metadata.conf_state = Some(conf.clone());
        self.stage = Stage::Moved { last_rows: batch, conf, ticket: None };
        Ok(Some(snapshot))
    }

    /// Adds the last rows to the batch of this step, and the log that begins after the snapshot.
    pub(super) fn complete(
        &mut self,
        end: LogPosition,
        log: &mut Log,
        write: u64,
        batch: &mut Batch,
    ) -> Result<(), Fault> {
        let Stage::Moved { last_rows, conf, ticket } = &mut self.stage else {
            return Err(Fault("a snapshot was installed before all of its rows were in place".into()));
        };
        *ticket = Some(write);
        batch.append(std::mem::take(last_rows));
        log.reset(end, conf.clone(), batch);
        Ok(())
    }

    /// Returns whether the snapshot is in place durably, given the last durable write.
    pub(super) fn is_durable(&self, durable: u64) -> bool {
        matches!(self.stage, Stage::Moved { ticket: Some(ticket), .. } if ticket <= durable)
    }

    /// Tells the sender from time to time that the receiver is alive.
    pub(super) fn tick(&mut self, cx: &mut StepContext<'_>) {
        if cx.now - self.reported > RETRY_AFTER {
            self.reported = cx.now;
            cx.bulk.push((self.from, Bulk::Want { id: self.id, point: Point::START, chunks: 0 }));
        }
    }
}

/// Completes an installation that the end of the process interrupted. If its chunks had not all
/// arrived, returns their download.
pub(super) fn resume(store: &dyn Store, id: EpochId, log: &mut Log, now: Instant) -> Result<Option<Download>, Fault> {
    let Some(mut installer) = Installer::resume(store, id.namespace)? else { return Ok(None) };
    match installer.phase() {
        Phase::Receiving(_) if installer.id().group() == id => {
            return Ok(Some(Download::interrupted(installer, now)));
        }
        Phase::Receiving(_) | Phase::Staged => return abandon(installer, store).map(|()| None),
        Phase::Moving(_) => {}
    }
    loop {
        let mut batch = Batch::new();
        let done = installer.advance(store, &mut batch).map_err(fault)?;
        if done {
            let SnapshotId { index, term, .. } = installer.id();
            let conf = decode_conf(&installer.header().host)?;
            log.reset(LogPosition { index, term }, conf, &mut batch);
        }
        store.write(batch)?;
        if done {
            store.sync()?;
            return Ok(None);
        }
    }
}

fn abandon(installer: Installer, store: &dyn Store) -> Result<(), Fault> {
    let mut batch = Batch::new();
    installer.abandon(&mut batch).map_err(fault)?;
    Ok(store.write(batch)?)
}

fn fault(error: SnapshotError) -> Fault {
    match error {
        SnapshotError::Store(error) => StoreError::into(error),
        other => Fault(other.to_string()),
    }
}
