//! A client that reads a namespace, and later reads it again as of that revision.

use duet_client::{ActionResult, ClientError, Entry, Error, KeyRange, Namespace};
use futures::TryStreamExt;

use super::Task;

/// Returns how often the history had the data. Revisions must not fall, whatever happens between two reads.
pub(super) async fn read(namespace: Namespace, kept: u64, mut task: Task) -> Result<usize, String> {
    let (mut compared, mut latest) = (0, 0);
    while task.pause(300).await {
        let read = namespace.batch().read(KeyRange::all(), 0).run().await;
        let Some(read) = task.refusals.judge("a read", read)? else { continue };
        // An eventual namespace has no revisions.
        let (revision @ 1.., [ActionResult::Read { entries, .. }]) = (read.revision, &read.results[..]) else {
            continue;
        };
        if revision < latest {
            return Err(format!("the revision has fallen from {latest} to {revision}"));
        }
        latest = revision;
        task.pause(300).await;
        let past = namespace.at(revision).scan(KeyRange::all()).try_collect::<Vec<Entry>>().await;
        if let Err(ClientError::Cluster(error @ Error::Compacted { .. })) = &past {
            // The history may have begun after the read. A switch lets the revision jump.
            let is_kept = read.compacted <= revision && read.compacted > 0;
            if is_kept && namespace.revision().await.is_ok_and(|now| (revision..revision + kept).contains(&now)) {
                return Err(format!("the history of {kept} revisions lacks {revision}: {error}"));
            }
            continue;
        }
        let Some(past) = task.refusals.judge("a read of the past", past)? else { continue };
        if past != *entries {
            return Err(format!("revision {revision} was {entries:?}, but the history has {past:?}"));
        }
        compared += 1;
    }
    Ok(compared)
}
