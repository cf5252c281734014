//! A busy group offloads its state machine to another task, which applies entries while Raft continues.
//!
//! ```text
//!   driver    commit 1-9 ─ offload ─ append, send, commit 10-20 ──── take back, answer 1-9 ─ offload ─►
//!   applier                   └─► decode, apply, write, publish 1-9 ───┘                          └─►
//! ```
//!
//! The group can take the machine back at any time. If the job has not begun, the group runs it itself.
//! The result therefore does not depend on when the other task runs, or on whether it runs at all.

use std::sync::Arc;

use duet_proto::{EpochId, Level, Op};
use duet_store::{Batch, Feed, Store, lock_across_writes};
use parking_lot::Mutex;
use raft::eraftpb::Entry;

use super::{
    applier::{decode, publish},
    group::{Fault, StepContext},
    host::contain,
};
use crate::machine::{Applied, Machine, needed_leases};

/// The group's claim to its machine.
pub(super) struct OffloadedApply {
    stage: Arc<Mutex<Stage>>,
    /// Whether the machine had leases when it was offloaded.
    pub(super) has_leases: bool,
    may_inherit_leases: bool,
}

/// The other task's part of an [`OffloadedApply`].
pub(crate) struct Job {
    id: EpochId,
    stage: Arc<Mutex<Stage>>,
}

#[derive(Default)]
enum Stage {
    Waiting(Work),
    Done(Result<Returned, Fault>),
    #[default]
    Over,
}

struct Work {
    machine: Box<Machine>,
    entries: Vec<Entry>,
    store: Arc<dyn Store>,
    feed: Arc<Feed>,
    newest: Level,
}

/// A machine that has applied the entries, and has written all its changes.
pub(super) struct Returned {
    pub(super) machine: Box<Machine>,
    pub(super) applied: Vec<Applied>,
    /// Whether records have changed.
    pub(super) visible: bool,
}

impl OffloadedApply {
    /// Adds a job to the output of the step. The entries must contain only writes of clients.
    pub(super) fn new(
        id: EpochId,
        machine: Box<Machine>,
        entries: Vec<Entry>,
        feed: Arc<Feed>,
        cx: &mut StepContext<'_>,
    ) -> OffloadedApply {
        let has_leases = machine.has_leases();
        let may_inherit_leases = machine.may_inherit_leases();
        let work = Work { machine, entries, store: cx.store.clone(), feed, newest: cx.config.newest };
        let stage = Arc::new(Mutex::new(Stage::Waiting(work)));
        cx.jobs.push(Job { id, stage: stage.clone() });
        OffloadedApply { stage, has_leases, may_inherit_leases }
    }

    /// Returns whether [`OffloadedApply::end`] would return at once.
    pub(super) fn is_done(&self) -> bool {
        self.stage.try_lock().is_some_and(|stage| matches!(*stage, Stage::Done(_)))
    }

    /// Returns false if [`Machine::lacks_lease`] certainly does.
    pub(super) fn may_lack_lease(&self, op: &Op) -> bool {
        self.may_inherit_leases && needed_leases(op).next().is_some()
    }

    /// Takes the machine back. Waits for a job that is running.
    pub(super) fn end(&mut self) -> Result<Returned, Fault> {
        lock_across_writes(&self.stage).finish().unwrap_or_else(|| Err(Fault("the state machine is lost".into())))
    }
}

impl Drop for OffloadedApply {
    /// Cancels the job. After the end of a replica, its writes could bring deleted rows back.
    fn drop(&mut self) {
        *lock_across_writes(&self.stage) = Stage::Over;
    }
}

impl Job {
    /// Does the work, unless the group has taken its machine back. Returns the group that must be told.
    pub(crate) fn run(self) -> Option<EpochId> {
        let mut stage = lock_across_writes(&self.stage);
        *stage = Stage::Done(stage.finish()?);
        Some(self.id)
    }
}

impl Stage {
    fn finish(&mut self) -> Option<Result<Returned, Fault>> {
        match std::mem::take(self) {
            Stage::Waiting(work) => Some(contain(|| work.run())),
            Stage::Done(result) => Some(result),
            Stage::Over => None,
        }
    }
}

impl Work {
    fn run(self) -> Result<Returned, Fault> {
        let Work { mut machine, entries, store, feed, newest } = self;
        let entries = entries.iter().map(|entry| decode(entry, newest)).collect::<Result<Vec<_>, _>>()?;
        let applied = machine.apply(&*store, entries)?;
        let mut batch = Batch::new();
        let visible = machine.write(&mut batch);
        store.write(batch)?;
        publish(&mut machine, &feed);
        Ok(Returned { machine, applied, visible })
    }
}
