//! Clients that watch namespaces during a run. The knowledge of a watcher must be consistent after
//! each change, and complete at the end.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_client::{Changes, ClientError, Event, KeyChange, KeyRange, Namespace, Stamp};
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::members::{Leavers, explain_rewind};
use crate::sim::{text, until};

type Entries = BTreeMap<Bytes, (Stamp, Bytes)>;

/// A client that watches one namespace.
pub(super) struct Watcher {
    namespace: Namespace,
    known: Arc<Mutex<Known>>,
    task: JoinHandle<()>,
}

/// The knowledge of a watcher.
#[derive(Debug, Default)]
struct Known {
    entries: Entries,
    /// The versions of deleted keys.
    deleted: BTreeMap<Bytes, Stamp>,
    revision: u64,
    changes: usize,
    restarts: usize,
    /// A write that only one of these nodes has may never be acknowledged, and vanish with a restart.
    leavers: Leavers,
    /// The keys that were returned since the watch has restarted.
    again: Option<Entries>,
    events: Vec<Event>,
    wrong: Option<String>,
}

async fn follow(mut changes: Changes, known: Arc<Mutex<Known>>) {
    while let Some(event) = changes.next().await {
        let mut known = known.lock();
        let noted = event.map_err(|error| format!("the watch has ended: {error}")).and_then(|event| {
            known.events.push(event.clone());
            known.note(event)
        });
        if let Err(what) = noted {
            let events: Vec<String> = known.events.iter().map(|event| format!("\n  {event:?}")).collect();
            known.wrong = Some(format!("{what}; the events were:{}", events.concat()));
            return;
        }
    }
}

impl Known {
    fn note(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Restarted => {
                self.restarts += 1;
                let leavers = self.leavers.lock();
                self.entries.retain(|_, (stamp, _)| !leavers.contains(&duet_proto::origin::node(stamp.node)));
                self.deleted.retain(|_, stamp| !leavers.contains(&duet_proto::origin::node(stamp.node)));
                self.again = Some(Entries::new());
            }
            Event::Present(entry) => {
                self.check_order(&entry.key, entry.stamp)?;
                let entries = self.again.as_mut().unwrap_or(&mut self.entries);
                entries.insert(entry.key, (entry.stamp, entry.value));
            }
            Event::Complete => {
                if let Some(again) = self.again.take() {
                    self.entries = again;
                }
            }
            Event::Changed(change) => self.change(change)?,
            other => return Err(format!("an unexpected event: {other:?}")),
        }
        Ok(())
    }

    fn change(&mut self, change: KeyChange) -> Result<(), String> {
        let KeyChange { key, stamp, value, previous, revision, .. } = change;
        self.changes += 1;
        self.check_order(&key, stamp)?;
        let entries = self.again.as_mut().unwrap_or(&mut self.entries);
        if revision > 0 {
            if revision < self.revision {
                return Err(format!("revision {revision} of {key:?} came after revision {}", self.revision));
            }
            self.revision = revision;
            let before = entries.get(&key).map(|(_, value)| value.clone());
            if before != previous {
                return Err(format!(
                    "revision {revision} of {key:?} replaced {previous:?}, but {before:?} was known"
                ));
            }
        }
        match value {
            Some(value) => {
                entries.insert(key, (stamp, value));
            }
            None => {
                entries.remove(&key);
                self.deleted.insert(key, stamp);
            }
        }
        Ok(())
    }

    fn check_order(&self, key: &Bytes, stamp: Stamp) -> Result<(), String> {
        let known = self.entries.get(key).map(|(stamp, _)| *stamp).max(self.deleted.get(key).copied());
        match known.filter(|known| *known > stamp) {
            Some(known) => Err(format!("{key:?} went back from version {known} to {stamp}")),
            None => Ok(()),
        }
    }
}

impl Watcher {
    /// Starts a watcher of a namespace with about this many keys.
    pub(super) async fn start(namespace: Namespace, keys: u16, leavers: Leavers) -> Result<Watcher, String> {
        // The pages are small, so that the namespace changes between them.
        let bytes = 1 + u32::from(keys) * 4;
        let watch = namespace.watch(KeyRange::all()).with_present().with_previous().restarting().page(bytes);
        // Watches need a feature level that the cluster reaches after a moment.
        let changes = until(async || watch.clone().start().await.map_err(text)).await?;
        let known = Arc::new(Mutex::new(Known { leavers, ..Known::default() }));
        let task = tokio::spawn(follow(changes, known.clone()));
        Ok(Watcher { namespace, known, task })
    }

    /// Waits until the watcher knows all entries of the namespace. Returns the number of changes
    /// that it has received.
    pub(super) async fn finish(self, deadline: Instant) -> Result<usize, String> {
        let name = self.namespace.name();
        'compare: loop {
            let mut found = Entries::new();
            let mut scan = self.namespace.scan(KeyRange::all());
            while let Some(entry) = scan.next().await {
                if entry.as_ref().is_err_and(|error| self.tells_of_lost_write(error)) && Instant::now() < deadline {
                    continue 'compare;
                }
                let entry = entry.map_err(|error| format!("reading {name} after everything healed: {error}"))?;
                found.insert(entry.key, (entry.stamp, entry.value));
            }
            match self.compare(&found) {
                Ok(()) => {
                    self.task.abort();
                    return Ok(self.known.lock().changes);
                }
                Err(what) if Instant::now() >= deadline => return Err(format!("a watcher of {name}: {what}")),
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// The next read after such an error succeeds.
    fn tells_of_lost_write(&self, error: &ClientError) -> bool {
        let Some(duet_proto::Error::SessionRewound { kept }) = error.cluster() else { return false };
        explain_rewind(&self.known.lock().leavers, kept)
    }

    fn compare(&self, found: &Entries) -> Result<(), String> {
        let known = self.known.lock();
        match &known.wrong {
            Some(what) => Err(what.clone()),
            None if known.entries == *found && known.again.is_none() => Ok(()),
            None => Err(format!("it has {known:?}, but there is {found:?}")),
        }
    }
}
