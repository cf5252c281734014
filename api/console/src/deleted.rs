//! The deleted keys whose last values the history of a namespace still has.

use std::{cmp::Reverse, collections::BTreeMap};

use duet_client::Client;
use duet_proto::{KeyRange, NamespaceName, Op, Outcome, Watch, WatchEvent, WatchPosition, WatchStart, limits};
use duet_routing::Routed;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{failure::Failure, session::Escaped};

/// The keys of an answer.
const SHOWN: usize = 100;
/// The latest revisions that a search for many keys reads. A search for one key reads the whole history.
const REVISIONS: u64 = 100_000;

#[derive(Deserialize)]
pub(crate) struct DeletedQuery {
    namespace: NamespaceName,
    key: Escaped,
    /// Whether all keys that begin with `key` are meant.
    is_prefix: bool,
}

/// Returns the keys whose last change was a delete, the latest first. Each has the last revision with its value.
pub(crate) async fn list(client: &Client, asked: DeletedQuery) -> Result<Value, Failure> {
    let namespace = client.namespace(asked.namespace.as_str())?;
    let range = if asked.is_prefix { KeyRange::prefix(asked.key.0) } else { KeyRange::key(asked.key.0) };
    let page = async |start| {
        let watch = Watch { range: range.clone(), start, previous: false, bytes: limits::SCAN_BYTES, hold_ms: 0 };
        match namespace.routing().run(Op::Watch(watch.into())).await?.outcome {
            Outcome::Watched(page) => Ok(page),
            _ => Err(Failure::invalid("the cluster has not answered the search with changes")),
        }
    };

    let present = namespace.batch().run().await?;
    let mut cursor = page(WatchStart::Now).await?.next;
    let WatchPosition::Revision { revision, .. } = &mut cursor.place else {
        return Err(Failure::invalid("only a strong namespace with a history keeps deleted keys"));
    };
    let first = present.compacted.max(if asked.is_prefix { present.revision.saturating_sub(REVISIONS) } else { 0 });
    *revision = first;
    cursor.local = None;

    let mut deleted = BTreeMap::new();
    while matches!(cursor.place, WatchPosition::Revision { revision, .. } if revision < present.revision) {
        let page = page(WatchStart::After(cursor)).await?;
        for event in page.events {
            match event {
                WatchEvent::Changed(change) if change.value.is_none() => deleted.insert(change.key, change.revision),
                WatchEvent::Changed(change) => deleted.remove(&change.key),
                _ => None,
            };
        }
        cursor = page.next;
    }

    let mut deleted = Vec::from_iter(deleted);
    deleted.sort_by_key(|(_, revision)| Reverse(*revision));
    let is_part = deleted.len() > SHOWN || first > present.compacted;
    let line = |(key, revision): (_, u64)| json!({ "key": Escaped(key), "revision": (revision - 1).to_string() });
    Ok(json!({ "lines": Vec::from_iter(deleted.into_iter().take(SHOWN).map(line)), "is_part": is_part }))
}
