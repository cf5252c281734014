//! The window through which readers see a replica without the driver. It shows only durable data.
//!
//! The store shows a write before it is synced. So while a step is being written, readers get a
//! snapshot from before the step. Between two steps, each reader takes a snapshot of its own, under
//! the lock that the driver also takes to begin the next step. A read of a single row needs no snapshot. It checks afterwards
//! that no step has begun.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use duet_proto::{EpochId, Error, NamespaceName, Token};
use duet_store::{Snapshot, Store};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, futures::OwnedNotified};

use crate::{EventualReplicaInfo, Frontier, Replica, core::Reader};

/// The state and the view for one read.
pub(crate) struct ReadView {
    pub(crate) reader: Arc<Reader>,
    pub(crate) view: Arc<dyn Snapshot>,
}

/// The window of one replica.
pub(crate) struct Window {
    id: EpochId,
    name: NamespaceName,
    shown: Mutex<Shown>,
    news: Arc<Notify>,
    /// Whether the driver was already notified that a reader waits for the next step.
    hurried: AtomicBool,
    /// [`Replica::complete_ms`], or 0.
    pub(crate) complete_ms: AtomicU64,
}

struct Shown {
    /// The durable state, or the reason why the replica has failed.
    state: Result<Arc<Reader>, String>,
    /// The store before the step that is being written, or at the time of the freeze.
    before: Option<Arc<dyn Snapshot>>,
    /// Whether the epoch is over. Later changes of the records belong to the next epoch.
    frozen: bool,
}

impl Shown {
    /// Returns the durable state if the store has no later records.
    fn idle_reader(&self) -> Option<&Arc<Reader>> {
        self.state.as_ref().ok().filter(|_| self.before.is_none())
    }
}

impl Window {
    /// Creates the window of a replica, or of one that cannot be opened.
    pub(crate) fn new(id: EpochId, name: NamespaceName, state: Result<&Replica, String>) -> Window {
        let state = state.map(|replica| Arc::new(replica.reader()));
        let shown = Mutex::new(Shown { state, before: None, frozen: false });
        Window {
            id,
            name,
            shown,
            news: Arc::default(),
            hurried: AtomicBool::new(false),
            complete_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn id(&self) -> EpochId {
        self.id
    }

    pub(crate) fn name(&self) -> &NamespaceName {
        &self.name
    }

    /// Returns the state and view for a read, or the reason why the replica has failed.
    pub(crate) fn read_view(&self, store: &dyn Store) -> Result<ReadView, String> {
        let shown = self.lock();
        let reader = shown.state.clone()?;
        let view = shown.before.clone().unwrap_or_else(|| store.snapshot());
        Ok(ReadView { reader, view })
    }

    /// Runs a read of the store itself. Returns `None` if the read may have seen data of a step that the reader does not describe.
    /// Unlike a snapshot, this takes no lock that all namespaces share.
    pub(crate) fn between_steps<T>(&self, read: impl FnOnce(&Reader) -> T) -> Option<T> {
        let reader = self.lock().idle_reader()?.clone();
        let found = read(&reader);
        // The end of a step replaces a reader that is in use.
        Arc::ptr_eq(self.lock().idle_reader()?, &reader).then_some(found)
    }

    /// Returns the durable frontier, unless the replica has failed.
    pub(crate) fn frontier(&self) -> Option<Frontier> {
        Some(self.lock().state.as_ref().ok()?.frontier.clone())
    }

    /// Checks whether the durable data covers a token. Many readers may do so after each step, so
    /// this takes no snapshot.
    pub(crate) fn covers(&self, token: &Token) -> Result<(), Error> {
        let state = self.lock().state.clone();
        state.map_or(Ok(()), |reader| reader.check_token(token))
    }

    /// Returns whether the driver must be notified that a reader waits for the next step. That is
    /// not necessary if a notification is already on its way.
    pub(crate) fn hurry(&self) -> bool {
        !self.hurried.swap(true, Ordering::Relaxed)
    }

    /// Notes that the notification has reached the driver.
    pub(crate) fn clear_hurry(&self) {
        self.hurried.store(false, Ordering::Relaxed);
    }

    /// Returns a future that completes at the next change of the durable state.
    pub(crate) fn news(&self) -> OwnedNotified {
        self.news.clone().notified_owned()
    }

    pub(crate) fn info(&self) -> EventualReplicaInfo {
        let state = self.lock().state.clone();
        let reader = state.as_ref().ok();
        EventualReplicaInfo {
            id: self.id,
            name: self.name.clone(),
            version: reader.map_or(0, |r| r.version),
            moved: reader.map_or_else(Frontier::default, |r| r.moved.clone()),
            whole: reader.is_some_and(|r| r.whole),
            origin: reader.map(|r| r.origin),
            failed: state.err(),
        }
    }

    /// Shows the store from before a step that is about to be written.
    pub(crate) fn close(&self, before: Arc<dyn Snapshot>) {
        let mut shown = self.lock();
        if !shown.frozen {
            shown.before = Some(before);
        }
    }

    /// Freezes the records for readers, because the next epoch is about to change them in place.
    pub(crate) fn freeze(&self, store: &dyn Store) {
        let mut shown = self.lock();
        shown.frozen = true;
        shown.before.get_or_insert_with(|| store.snapshot());
    }

    /// Shows the state after a step that is now durable. `publish` runs at the same moment for all readers. A watcher that found the
    /// step in the feed, but not in the data, would miss it.
    pub(crate) fn open(&self, replica: &Replica, publish: impl FnOnce()) {
        self.show(|state| {
            publish();
            // The state is updated in place unless a reader is using it.
            match state.as_mut().ok().and_then(Arc::get_mut) {
                Some(reader) => replica.refresh(reader),
                None => *state = Ok(Arc::new(replica.reader())),
            }
        });
    }

    /// Makes all further reads fail.
    pub(crate) fn fail(&self, why: String) {
        self.show(|state| *state = Err(why));
    }

    fn show(&self, change: impl FnOnce(&mut Result<Arc<Reader>, String>)) {
        let mut shown = self.lock();
        change(&mut shown.state);
        if !shown.frozen {
            shown.before = None;
        }
        drop(shown);
        self.news.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Boot, Epoch, NamespaceId, NodeId};
    use duet_store::memory::MemoryStore;

    use super::*;
    use crate::{Config, Members, Start};

    /// Another thread may run the driver at any point of a read.
    #[test]
    fn a_read_without_a_snapshot_counts_only_if_no_step_overlaps_it() {
        let id = EpochId { namespace: NamespaceId(1), epoch: Epoch(1) };
        let store = MemoryStore::new();
        let config = Config::new(NodeId(1), Boot(1));
        let (replica, _) =
            Replica::create(config, id.namespace, id.epoch, Start::Founder, Members::default(), None).unwrap();
        let window = || Window::new(id, "a".parse().unwrap(), Ok(&replica));
        let counts =
            |window: Window, meanwhile: &dyn Fn(&Window)| window.between_steps(|_| meanwhile(&window)).is_some();
        let begin = |window: &Window| window.close(store.snapshot());
        let end = |window: &Window| window.open(&replica, || ());

        assert!(counts(window(), &|_| ()));
        assert!(!counts(window(), &begin));
        assert!(!counts(window(), &|window| {
            begin(window);
            end(window);
        }));
        assert!(!counts(window(), &|window| window.freeze(&*store)));
        assert!(!counts(window(), &|window| window.fail("removed".into())));
        let writing = window();
        begin(&writing);
        assert!(!counts(writing, &end));
    }
}
