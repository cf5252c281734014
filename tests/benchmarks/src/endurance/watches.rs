//! Watches of the keys of one writer.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duet_client::{Event, KeyRange, Namespace, Stamp};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{insist, progress::Activity, values, way::Way};

const PERIOD: Duration = Duration::from_millis(500);
/// This writer uses HTTP, so its puts reach all nodes in turn.
const WRITER: usize = 1;

type Versions = BTreeMap<Bytes, Stamp>;

/// Opens and abandons watches. If a node kept them, its memory or its open files would grow.
pub(super) async fn come_and_go(mut way: Way, mut activity: Activity) -> Result<()> {
    let folder = values::folder(WRITER);
    while activity.next_step(PERIOD).await {
        let _ = activity.count(way.await_change(&folder).await);
    }
    activity.finish().await;
    Ok(())
}

/// Follows the keys for the whole run. No version may fall, and the watcher must know all versions in the end.
pub(super) async fn follow(namespace: Namespace, activity: Activity) -> Result<()> {
    let seen = Mutex::default();
    let caught_up = async {
        activity.finish().await;
        insist("a watcher catches up", || async {
            let stored = stored(&namespace).await?;
            ensure!(*seen.lock() == stored, "{activity} differs from a scan");
            Ok(())
        })
        .await
    };
    tokio::select! {
        outcome = caught_up => outcome,
        outcome = apply_events(&namespace, &activity, &seen) => outcome,
    }
}

/// Keeps `seen` current. Returns only after a violation.
async fn apply_events(namespace: &Namespace, activity: &Activity, seen: &Mutex<Versions>) -> Result<()> {
    loop {
        let mut changes = insist("a watch begins", || namespace.watch(range()).with_present().start()).await?;
        seen.lock().clear();

        while let Ok(event) = activity.count(changes.next().await.context("a watch has ended without an error")?) {
            match event {
                Event::Present(entry) => {
                    seen.lock().insert(entry.key, entry.stamp);
                }
                Event::Changed(change) => {
                    let before = match change.value {
                        Some(_) => seen.lock().insert(change.key.clone(), change.stamp),
                        None => seen.lock().remove(&change.key),
                    };
                    ensure!(before <= Some(change.stamp), "{activity}: the version of {:?} has fallen", change.key);
                }
                _ => {}
            }
        }
        sleep(PERIOD).await;
    }
}

async fn stored(namespace: &Namespace) -> Result<Versions> {
    let mut versions = Versions::new();
    let mut scan = namespace.scan(range());
    while let Some(entry) = scan.next().await.transpose()? {
        versions.insert(entry.key, entry.stamp);
    }
    Ok(versions)
}

fn range() -> KeyRange {
    KeyRange::prefix(values::folder(WRITER) + "/")
}
