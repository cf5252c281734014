//! All keys with a prefix: their number before a delete, and their plain values for a download.

use duet_client::{ActionResult, Client};
use duet_proto::{Action, KeyRange, NamespaceName, Op, Outcome, limits, next_key};
use duet_report::text::Text;
use duet_routing::Routed;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{failure::Failure, session::Escaped};

/// The keys of one answer.
const PAGE: u32 = limits::SCAN_ENTRIES / 5;

#[derive(Deserialize)]
pub(crate) struct FolderQuery {
    namespace: NamespaceName,
    prefix: Escaped,
    /// The `next` of an earlier answer.
    from: Option<Escaped>,
}

impl FolderQuery {
    fn range(&self) -> KeyRange {
        let all = KeyRange::prefix(self.prefix.0.clone());
        KeyRange { start: all.start.max(self.from.clone().unwrap_or_default().0), end: all.end }
    }
}

/// Counts the keys. A counter, a set or a map is one key.
pub(crate) async fn count(client: &Client, asked: FolderQuery) -> Result<Value, Failure> {
    let namespace = client.namespace(asked.namespace.as_str())?;
    Ok(json!({ "keys": namespace.list(asked.range()).with_types().total().await? }))
}

/// Returns a page of plain values with their expiry, which the lists of the HTTP API lack.
pub(crate) async fn values(client: &Client, asked: FolderQuery) -> Result<Value, Failure> {
    let actions = vec![Action::Read { range: asked.range(), limit: PAGE, keys_only: false }];
    let result = match client.namespace(asked.namespace.as_str())?.routing().run(Op::Batch { actions }).await?.outcome
    {
        Outcome::Batch(mut done) => done.results.pop(),
        _ => None,
    };
    let Some(ActionResult::Read { entries, attributes, more, .. }) = result else {
        return Err(Failure::invalid("the cluster has not answered the read with values"));
    };
    let next = entries.last().filter(|_| more).map(|entry| Escaped(next_key(&entry.key)));
    let mut values =
        Vec::from_iter(entries.into_iter().map(|it| json!({ "key": Text(it.key), "value": Text(it.value) })));
    for (at, known) in attributes {
        if let (Some(value), Some(expiry)) = (values.get_mut(at as usize), known.expiry) {
            match expiry.deadline() {
                Some(at_ms) => value["expires_ms"] = at_ms.into(),
                None => value["leased"] = true.into(),
            }
        }
    }
    Ok(json!({ "values": values, "next": next }))
}
