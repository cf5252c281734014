//! A client that reads a namespace, and later reads it again as of that revision.

use duet_client::{ActionResult, Entry, KeyRange, Namespace};
use futures::TryStreamExt;

use super::Task;

/// Returns how often the history had the data. Revisions must not fall, whatever happens between two reads.
pub(super) async fn read(namespace: Namespace, mut task: Task) -> Result<usize, String> {
    let (mut compared, mut latest) = (0, 0);
    while task.pause(300).await {
        let Ok(read) = namespace.batch().read(KeyRange::all(), 0).run().await else { continue };
        // An eventual namespace has no revisions.
        let (revision @ 1.., [ActionResult::Read { entries, .. }]) = (read.revision, &read.results[..]) else {
            continue;
        };
        if revision < latest {
            return Err(format!("the revision has fallen from {latest} to {revision}"));
        }
        latest = revision;
        task.pause(300).await;
        let Ok(past) = namespace.at(revision).scan(KeyRange::all()).try_collect::<Vec<Entry>>().await else {
            continue;
        };
        if past != *entries {
            return Err(format!("revision {revision} was {entries:?}, but the history has {past:?}"));
        }
        compared += 1;
    }
    Ok(compared)
}
