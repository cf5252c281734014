//! Clients that continue a watch after a revision, as etcd's clients do. After some answers, such a client must know the
//! complete data again, or the cluster must tell it to read everything.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{ActionResult, ClientError, KeyRange, Namespace};
use duet_proto::{
    KeyChange, Op, Outcome, Watch, WatchCursor as Cursor, WatchEvent, WatchPage, WatchPosition, WatchStart, limits,
};
use duet_routing::Routed;
use futures::TryStreamExt;
use rand::RngExt;
use tokio::time::sleep;

use super::Task;

const PREFIX: &str = "resumed/";
/// The number of answers after which a client gives up.
const PAGES: usize = 100;

pub(super) type Entries = BTreeMap<Bytes, Bytes>;

/// Changes the keys that are watched. The outcomes do not matter.
pub(super) async fn write(namespace: Namespace, mut task: Task) -> Result<usize, String> {
    while task.pause(120).await {
        let key = format!("{PREFIX}{}", task.rng.random_range(0..6));
        if task.rng.random_ratio(1, 4) {
            drop(namespace.delete(key).await);
        } else {
            drop(namespace.put(key, task.new_key("value")).await);
        }
    }
    Ok(0)
}

/// Continues after a revision again and again. Returns the number of watches that got all changes, and counts the
/// others in `read_again`.
pub(super) async fn resume(
    namespace: Namespace,
    mut task: Task,
    read_again: Arc<AtomicUsize>,
) -> Result<usize, String> {
    let (mut known, mut complete) = (None::<(u64, Entries)>, 0);
    loop {
        // After a long absence, the epoch has usually ended. After a short one, the watch can continue.
        let is_long = known.is_some() && task.rng.random_ratio(1, 3);
        if !task.pause(if is_long { 1500 } else { 100 }).await {
            return Ok(complete);
        }
        let Some((revision, mut entries)) = known.take() else {
            known = read(&namespace).await;
            continue;
        };
        let Some(reached) = continue_after(&namespace, revision, &mut entries).await else {
            read_again.fetch_add(1, Ordering::Relaxed);
            continue;
        };
        let Ok(found) = entries_of(&namespace.at(reached)).await else { continue };
        if found != entries {
            let first = revision + 1;
            return Err(format!(
                "a watch from revision {first} on missed changes up to {reached}: {entries:?} is known, but there was {found:?}"
            ));
        }
        (known, complete) = (Some((reached, entries)), complete + 1);
    }
}

pub(super) async fn entries_of(namespace: &Namespace) -> Result<Entries, ClientError> {
    namespace.scan(KeyRange::prefix(PREFIX)).map_ok(|entry| (entry.key, entry.value)).try_collect().await
}

/// Returns the entries, and their revision if the namespace is strong and has a history.
async fn read(namespace: &Namespace) -> Option<(u64, Entries)> {
    let read = namespace.batch().read(KeyRange::prefix(PREFIX), 0).run().await.ok()?;
    let [ActionResult::Read { entries, attributes, .. }] = &read.results[..] else { return None };
    let revisions = attributes.iter().filter(|(_, known)| known.revisions.is_some()).count();
    let strong = read.revision > 0 && revisions == entries.len();
    strong.then(|| (read.revision, entries.iter().map(|entry| (entry.key.clone(), entry.value.clone())).collect()))
}

/// Applies the changes after a revision. Returns the revision that it has reached, or `None` if the client must read again.
async fn continue_after(namespace: &Namespace, revision: u64, entries: &mut Entries) -> Option<u64> {
    let now = ask(namespace, WatchStart::Now).await.ok()?.next;
    let WatchPosition::Revision { epoch, revision: present } = now.place else { return None };
    // A member that is behind does not have the revision yet.
    let (start, goal) = (revision.min(present), revision.max(present));
    let mut cursor = Cursor { place: WatchPosition::Revision { epoch, revision: start }, local: None, ..now };
    for _ in 0..PAGES {
        let page = ask(namespace, WatchStart::After(cursor)).await.ok()?;
        for event in page.events {
            let WatchEvent::Changed(KeyChange { key, value, revision: changed, .. }) = event else { continue };
            if changed <= revision {
                continue;
            }
            match value {
                Some(value) => drop(entries.insert(key, value)),
                None => drop(entries.remove(&key)),
            }
        }
        match page.next.place {
            WatchPosition::Revision { epoch: now, revision } if now == epoch && revision >= goal => {
                return Some(revision);
            }
            WatchPosition::Revision { epoch: now, .. } if now == epoch => cursor = page.next,
            // Revisions of another epoch cannot be compared.
            _ => return None,
        }
        sleep(Duration::from_millis(50)).await;
    }
    None
}

async fn ask(namespace: &Namespace, start: WatchStart) -> Result<WatchPage, ClientError> {
    let watch =
        Watch { range: KeyRange::prefix(PREFIX), start, previous: false, bytes: limits::SCAN_BYTES, hold_ms: 0 };
    match namespace.routing().run(Op::Watch(Box::new(watch))).await?.outcome {
        Outcome::Watched(page) => Ok(*page),
        other => Err(ClientError::Unexpected { from: "a member".into(), what: format!("{other:?}") }),
    }
}
