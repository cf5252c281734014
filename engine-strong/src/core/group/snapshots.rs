//! Snapshots from the leader to this replica, and back.

use duet_proto::NodeId;
use duet_store::Batch;
use raft::{
    SnapshotStatus,
    eraftpb::{MessageType, Snapshot},
};

use super::{Fault, Group, StepContext, raft_message};
use crate::{
    core::{snapshot_install::Download, wire::Bulk},
    log::LogPosition,
    machine::Machine,
    snapshot::SnapshotId,
};

impl Group {
    /// A snapshot that this node sent to a follower has ended.
    pub(crate) fn snapshot_sent(&mut self, to: NodeId, done: bool) {
        let status = if done { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(u64::from(to.0), status);
        self.copies.end_transfer(self.node, to);
    }

    /// Another node offers a snapshot.
    pub(crate) fn snapshot_offered(&mut self, from: NodeId, id: SnapshotId, cx: &mut StepContext<'_>) {
        if id.index <= self.raw.raft.raft_log.committed {
            cx.bulk.push((from, Bulk::Done { id }));
            return;
        }
        if self.is_sealed() {
            cx.bulk.push((from, Bulk::Stop { id }));
            return;
        }
        if self.applier.is_installing() || self.download.as_ref().is_some_and(Download::is_complete) {
            return;
        }
        match &mut self.download {
            Some(download) if download.id == id && download.has_just_asked(from, cx.now) => return,
            Some(download) if download.id == id => download.continue_from(from, cx),
            download => *download = Some(Download::new(id, from, cx)),
        }
        cx.bulk.extend(self.download.as_mut().map(|download| (from, download.request(cx.now))));
    }

    pub(crate) fn snapshot_chunk(
        &mut self,
        from: NodeId,
        id: SnapshotId,
        chunk: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Result<(), Fault> {
        if self.applier.installation().is_some_and(|current| current.id == id && current.from == from) {
            return Ok(());
        }
        if let Some(paused) = self.download.as_mut().filter(|current| current.id == id && current.is_paused(cx.now)) {
            paused.continue_from(from, cx);
        }
        let group = self.machine_group();
        let Some(download) = self.download.as_mut().filter(|current| current.id == id && current.from == from) else {
            cx.bulk.push((from, Bulk::Stop { id }));
            return Ok(());
        };
        if !download.is_complete() && !download.accept(&group, chunk, cx)? {
            cx.bulk.push((from, Bulk::Stop { id }));
            self.abandon_download(cx)?;
        }
        Ok(())
    }

    /// The sender of a snapshot cannot continue.
    pub(crate) fn snapshot_stopped(&mut self, id: SnapshotId, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        let arriving = self.download.as_ref().is_some_and(|current| current.id == id && !current.is_complete());
        if arriving { self.abandon_download(cx) } else { Ok(()) }
    }

    /// Asks for late chunks again. Ends the download if its sender is gone, or the log has brought the same entries.
    pub(super) fn tick_download(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        let leader = self.leader().filter(|leader| *leader != self.node);
        let Some(download) = &mut self.download else { return Ok(()) };
        let is_outdated = download.is_paused(cx.now) && download.id.index <= self.raw.raft.raft_log.committed;
        if let Some(leader) = leader.filter(|_| download.lacks_sender()) {
            // The leader would notice the restart only after a long silence.
            download.continue_from(leader, cx);
        }
        if is_outdated || !download.tick(cx) { self.abandon_download(cx) } else { Ok(()) }
    }

    pub(super) fn abandon_download(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        self.download.take().map_or(Ok(()), |download| download.abandon(&**cx.store))
    }

    /// Returns whether this replica has applied the end of its epoch. The next epoch may then change the records at any time,
    /// and a snapshot would undo that.
    fn is_sealed(&self) -> bool {
        self.applier.machine().is_some_and(|machine| machine.state().sealed.is_some())
    }

    /// Replaces the data by a snapshot that has arrived completely, a few rows in each step.
    pub(super) fn install_snapshot(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        if let Some(download) = self.download.as_ref().filter(|download| download.is_complete()) {
            let Download { id, from, .. } = *download;
            let raft = &self.raw.raft;
            let stale = id.index <= raft.raft_log.committed || raft.raft_log.match_term(id.index, id.term);
            if stale || self.is_leader() {
                cx.bulk.push((from, Bulk::Done { id }));
                return self.abandon_download(cx);
            }
            if self.leader().is_none() || !self.unsynced.is_empty() {
                return Ok(());
            }
            self.take_back(cx)?;
            if self.is_sealed() {
                cx.bulk.push((from, Bulk::Stop { id }));
                return self.abandon_download(cx);
            }
            if let Some(installation) = self.download.take().and_then(Download::into_installation) {
                self.applier.install(installation);
            }
            // These get the refusal of any read during an installation, so their clients turn to another replica.
            for read in self.reads.take_postponed_if(|_| true) {
                self.serve(cx, read)?;
            }
        }
        let Some(installation) = self.applier.installation() else { return Ok(()) };
        let Some(snapshot) = installation.advance(cx)? else { return Ok(()) };
        // The entries of the snapshot are committed, whichever node sent it. So Raft gets it in the
        // name of the current leader.
        let mut message = raft_message(MessageType::MsgSnapshot);
        message.from = self.raw.raft.leader_id;
        message.to = self.raw.raft.id;
        message.term = self.raw.raft.term;
        message.snapshot = Some(snapshot);
        self.raw.step(message)?;
        if self.raw.snap().is_none() {
            return Err(Fault("Raft refused a snapshot that was already installed".into()));
        }
        Ok(())
    }

    /// Raft's `Ready` contains the snapshot: writes its last rows and the log that begins after it.
    pub(super) fn complete_installation(
        &mut self,
        snapshot: &Snapshot,
        ticket: u64,
        batch: &mut Batch,
    ) -> Result<(), Fault> {
        let end = LogPosition { index: snapshot.get_metadata().index, term: snapshot.get_metadata().term };
        let Some(installation) = self.applier.installation() else {
            return Err(Fault("a snapshot was installed that was never received".into()));
        };
        installation.complete(end, self.raw.mut_store(), ticket, batch)?;
        self.info_changed = true;
        Ok(())
    }

    /// If the snapshot is durable with the write `ticket`, starts to serve it.
    pub(super) fn finish_installation(&mut self, ticket: u64, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        let installation = self.applier.installation().filter(|installation| installation.is_durable(ticket));
        let Some((id, from)) = installation.map(|installation| (installation.id, installation.from)) else {
            return Ok(());
        };
        let machine = Machine::open(&**cx.store, self.machine_group())?
            .ok_or_else(|| Fault("the installed snapshot has no state".into()))?;
        self.raw.advance_apply_to(machine.applied());
        if let Some(place) = machine.place() {
            self.feed.restart(place);
        }
        machine.publish_amount(&self.feed);
        self.applier.serve(machine);
        self.check_all = true;
        cx.metrics.snapshots_installed += 1;
        if self.id.namespace == duet_proto::NamespaceId::SYSTEM {
            cx.config.journal.clear();
        }
        cx.changed.push(self.id);
        cx.bulk.push((from, Bulk::Done { id }));
        Ok(())
    }
}
