//! The applier: turns committed entries into the state of a replica.

use std::sync::Arc;

use duet_proto::{EpochId, Level, NamespaceId, WatchPosition, portion::Portion};
use duet_store::{Batch, Feed};
use raft::{
    RawNode, StateRole,
    eraftpb::{ConfChangeV2, Entry, EntryType},
};

use super::{
    group::{Fault, StepContext},
    offload::{OffloadedApply, Returned},
    snapshot_install::Installation,
};
use crate::{
    log::{Log, LogPosition},
    machine::{Applied, Changeset, Command, Committed, Machine},
};

/// Committed entries that a follower gathers before it applies them, at most.
const GATHERED: usize = 8;
/// Entries that are applied before their changes are written, at most, and their bytes.
const UNWRITTEN: u64 = 32;
const UNWRITTEN_BYTES: usize = 64 << 10;
/// Bytes of entries that a group applies before the other groups have their turn.
const SHARE_BYTES: Portion = Portion::new("applied bytes", 64 << 10, 1);

/// The state of a replica's data.
pub(super) enum Phase {
    /// The replica has no data yet and waits for its first snapshot.
    Joining,
    /// A snapshot replaces the data. Until it is complete, the replica serves nothing and cannot be
    /// elected.
    Installing(Box<Installation>),
    /// The data is in place.
    Serving(Box<Machine>),
    /// The data is in place, but another task has the machine.
    Offloaded(OffloadedApply),
}

pub(super) struct Applier {
    phase: Phase,
    /// Committed entries that are not applied yet.
    committed: Vec<Entry>,
    /// Bytes of the applied entries whose changes are not written yet.
    unwritten: usize,
}

/// How a group's backlog stays bounded.
#[derive(Clone, Copy)]
pub(super) enum Inflow {
    /// Entries keep coming, so each turn applies at least an eighth of the backlog.
    Free,
    /// Further entries wait in the intake, so the turns can stay short.
    Held,
}

/// The result of applying entries.
#[derive(Default)]
pub(super) struct ApplyResult {
    pub(super) applied: Vec<Applied>,
    pub(super) members_changed: bool,
}

/// Returns whether an entry may wait for others. That holds for writes of clients: only those
/// clients notice when they are applied.
fn can_wait(entry: &Entry) -> bool {
    has_writes(entry) && entry.data.len() <= UNWRITTEN_BYTES
}

fn has_writes(entry: &Entry) -> bool {
    entry.entry_type() == EntryType::EntryNormal && Command::begins_with_write(&entry.data)
}

impl Applier {
    pub(super) fn new(machine: Option<Machine>) -> Applier {
        let phase = machine.map_or(Phase::Joining, |machine| Phase::Serving(Box::new(machine)));
        Applier { phase, committed: Vec::new(), unwritten: 0 }
    }

    /// Returns the state machine of a replica that serves, unless it is offloaded.
    pub(super) fn machine(&self) -> Option<&Machine> {
        if let Phase::Serving(machine) = &self.phase { Some(machine) } else { None }
    }

    fn machine_mut(&mut self) -> Option<&mut Machine> {
        if let Phase::Serving(machine) = &mut self.phase { Some(machine) } else { None }
    }

    pub(super) fn has_data(&self) -> bool {
        matches!(self.phase, Phase::Serving(_) | Phase::Offloaded(_))
    }

    pub(super) fn add(&mut self, committed: Vec<Entry>) {
        self.committed.extend(committed);
    }

    /// Returns whether gathered entries must be applied although no request here waits for them:
    /// there are enough, the log ends with them, or one of them is more than a client's write.
    pub(super) fn is_due(&self, last: u64) -> bool {
        self.committed.len() >= GATHERED
            || self.committed.last().is_some_and(|entry| entry.index == last)
            || !self.committed.iter().all(can_wait)
    }

    /// Returns whether no entry can be applied now.
    pub(super) fn is_idle(&self) -> bool {
        self.committed.is_empty() || self.offload().is_some()
    }

    /// Removes the entries for one turn.
    fn take_share(&mut self, inflow: Inflow) -> Vec<Entry> {
        let sizes = || self.committed.iter().map(|entry| entry.data.len());
        let share = match inflow {
            Inflow::Free => SHARE_BYTES.get().max(sizes().sum::<usize>() / 8),
            Inflow::Held => SHARE_BYTES.get(),
        };
        let mut bytes = 0;
        let last = sizes().position(|size| {
            bytes += size;
            bytes >= share
        });
        let rest = last.map_or(Vec::new(), |last| self.committed.split_off(last + 1));
        std::mem::replace(&mut self.committed, rest)
    }

    /// Applies the group's share of the committed entries.
    ///
    /// Their changes may stay in memory and be written together with those of later entries. Rows
    /// that every entry changes, such as the applied position, are then written once. A crash loses
    /// nothing, because the entries are in the logs of a quorum, and in this one until their
    /// changes are written.
    pub(super) fn apply(
        &mut self,
        id: EpochId,
        inflow: Inflow,
        raw: &mut RawNode<Log>,
        cx: &mut StepContext<'_>,
    ) -> Result<ApplyResult, Fault> {
        let mut result = ApplyResult::default();
        let entries = self.take_share(inflow);
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(result) };
        let mut batch = Batch::new();
        let mut list = Vec::with_capacity(entries.len());
        let mut wait = id.namespace != NamespaceId::SYSTEM;
        for entry in entries {
            wait &= can_wait(&entry);
            self.unwritten += entry.data.len();
            if entry.entry_type() != EntryType::EntryNormal {
                change_members(raw, &entry.data, &mut batch)?;
                result.members_changed = true;
            }
            list.push(decode(&entry, cx.config.newest)?);
        }
        cx.metrics.applied += list.len() as u64;
        let machine = self
            .machine_mut()
            .ok_or_else(|| Fault("there are log entries to apply, but the replica has no state".into()))?;
        result.applied = machine.apply(&**cx.store, list)?;
        if !wait || self.unwritten >= UNWRITTEN_BYTES || last - raw.store().applied.index >= UNWRITTEN {
            self.write(id, batch, raw, cx)?;
        }
        raw.advance_apply_to(last);
        Ok(result)
    }

    pub(super) fn publish(&mut self, feed: &Feed) {
        if let Some(machine) = self.machine_mut() {
            publish(machine, feed);
        }
    }

    /// Writes the changes of applied entries and the applied position, together with `batch`. They
    /// go directly to the store, without a sync: the store's log is ordered, so they never become
    /// durable before their entries.
    pub(super) fn write(
        &mut self,
        id: EpochId,
        mut batch: Batch,
        raw: &mut RawNode<Log>,
        cx: &mut StepContext<'_>,
    ) -> Result<(), Fault> {
        let written = raw.store().applied.index;
        let Some(machine) = self.machine_mut().filter(|machine| machine.applied() > written) else { return Ok(()) };
        let of_catalog =
            (id.namespace == NamespaceId::SYSTEM).then(|| machine.unwritten_before(duet_proto::audit::PREFIX));
        let visible = machine.write(&mut batch);
        cx.store.write(batch)?;
        if let Some(changes) = of_catalog {
            cx.config.journal.add(written..machine.applied(), changes);
        }
        self.note_written(id, visible, raw, cx);
        Ok(())
    }

    /// Notes that the store has all changes of the machine. `visible`: records have changed.
    fn note_written(&mut self, id: EpochId, visible: bool, raw: &mut RawNode<Log>, cx: &mut StepContext<'_>) {
        let Some(machine) = self.machine() else { return };
        raw.mut_store().applied = LogPosition { index: machine.applied(), term: machine.state().term };
        self.unwritten = 0;
        if visible {
            cx.changed.push(id);
        }
    }

    /// Continues to measure the size of the records, if it is unknown. All changes must be written.
    pub(super) fn measure(&mut self, feed: &Feed, cx: &StepContext<'_>) -> Result<(), Fault> {
        let Some(machine) = self.machine_mut().filter(|machine| machine.is_measuring()) else { return Ok(()) };
        let mut batch = Batch::new();
        machine.measure(&**cx.store, &mut batch)?;
        machine.publish_amount(feed);
        if !batch.is_empty() {
            cx.store.write(batch)?;
        }
        Ok(())
    }

    // --- loans

    pub(super) fn offload(&self) -> Option<&OffloadedApply> {
        if let Phase::Offloaded(offload) = &self.phase { Some(offload) } else { None }
    }

    /// Lets another task apply the committed entries, if they are many writes of clients and nothing else.
    pub(super) fn offload_apply(&mut self, id: EpochId, inflow: Inflow, feed: &Arc<Feed>, cx: &mut StepContext<'_>) {
        let Some(offload) = cx.config.offload.filter(|_| !self.is_idle() && id.namespace != NamespaceId::SYSTEM)
        else {
            return;
        };
        let bytes: usize = self.committed.iter().map(|entry| entry.data.len()).sum();
        if bytes < offload.bytes || !self.committed.iter().all(has_writes) {
            return;
        }
        self.phase = match std::mem::replace(&mut self.phase, Phase::Joining) {
            Phase::Serving(machine) => {
                let entries = match inflow {
                    Inflow::Free => std::mem::take(&mut self.committed),
                    // The next tick waits for the job.
                    Inflow::Held => self.take_share(inflow),
                };
                cx.metrics.applied += entries.len() as u64;
                Phase::Offloaded(OffloadedApply::new(id, machine, entries, feed.clone(), cx))
            }
            other => other,
        };
    }

    /// Takes the machine back. Returns the results of the entries, or `None` if it was not offloaded.
    pub(super) fn take_back(
        &mut self,
        id: EpochId,
        raw: &mut RawNode<Log>,
        cx: &mut StepContext<'_>,
    ) -> Result<Option<Vec<Applied>>, Fault> {
        let Phase::Offloaded(offload) = &mut self.phase else { return Ok(None) };
        let Returned { machine, applied, visible } = offload.end()?;
        raw.advance_apply_to(machine.applied());
        self.phase = Phase::Serving(machine);
        self.note_written(id, visible, raw, cx);
        Ok(Some(applied))
    }

    // --- snapshots

    /// Drops the current data in favour of a snapshot that has arrived. Committed entries that were
    /// gathered are in the snapshot.
    pub(super) fn install(&mut self, installation: Installation) {
        self.phase = Phase::Installing(Box::new(installation));
        self.committed.clear();
    }

    pub(super) fn installation(&mut self) -> Option<&mut Installation> {
        if let Phase::Installing(installation) = &mut self.phase { Some(installation) } else { None }
    }

    /// Returns whether the log of a snapshot is replacing the previous one. Until that is durable,
    /// Raft's applied position is outside the log. An election would look at the entries after it,
    /// so none may begin.
    pub(super) fn is_installing(&self) -> bool {
        matches!(self.phase, Phase::Installing(_))
    }

    /// Returns whether rows are being moved. Raft must not run meanwhile.
    pub(super) fn is_moving_rows(&self) -> bool {
        matches!(&self.phase, Phase::Installing(installation) if installation.is_moving_rows())
    }

    pub(super) fn is_move_due(&self) -> bool {
        matches!(&self.phase, Phase::Installing(installation) if installation.is_due())
    }

    /// Starts to serve the snapshot that was installed.
    pub(super) fn serve(&mut self, machine: Machine) {
        self.phase = Phase::Serving(Box::new(machine));
    }
}

/// Applies a change of members. All of them are proposed as V2; an empty one leaves a joint
/// configuration.
fn change_members(raw: &mut RawNode<Log>, data: &[u8], batch: &mut Batch) -> Result<(), Fault> {
    let change = <ConfChangeV2 as prost::Message>::decode(data)
        .map_err(|_| Fault("a change of members in the log cannot be read".into()))?;
    let conf = super::members::apply(raw, change)?;
    let raft = &mut raw.raft;
    if raft.state == StateRole::Leader && !raft.promotable() {
        // This replica was elected before it learned that it is no longer a voter. raft-rs assumes
        // that a leader is one.
        let term = raft.term;
        raft.become_follower(term, 0);
    }
    raw.mut_store().set_conf(conf, batch);
    Ok(())
}

/// Shows the changes of applied entries to watchers. A majority has them, so none can be undone.
pub(super) fn publish(machine: &mut Machine, feed: &Feed) {
    let epoch = machine.group().epoch;
    machine.publish_amount(feed);
    for Changeset { revision, updates } in machine.take_changesets() {
        if revision > 0 {
            feed.publish(WatchPosition::Revision { epoch, revision }, updates);
        }
    }
    if let Some(place) = machine.place() {
        feed.reach(place);
    }
}

/// Reads the commands of an entry.
pub(super) fn decode(entry: &Entry, newest: Level) -> Result<Committed, Fault> {
    Committed::decode(entry, newest).map_err(|error| Fault(error.to_string()))
}
