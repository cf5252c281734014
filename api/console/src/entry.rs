//! One key: its value, its earlier values, and changes that overwrite no other change.

use bytes::Bytes;
use duet_client::{Client, ClientError, Namespace};
use duet_proto::{
    Action, ActionResult, Attributes, BatchResult, Compare, Entry, Error, Expect, Expiry, Item, KeyRange, Lifetime,
    NamespaceName, Op, Outcome, ScanLimit, Stamp,
};
use duet_report::text::{escape, shorten, unescape};
use futures::{StreamExt, TryStreamExt};
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    failure::{Failure, if_supported},
    session::Escaped,
};

/// Longer values are cut, and cannot be edited. Earlier values are cut sooner.
const VALUE_BYTES: usize = 2 << 20;
const PAST_BYTES: usize = 64 << 10;
/// The earlier values of one answer, and the elements of a typed value that are shown.
const VERSIONS: usize = 20;
const ELEMENTS: usize = 200;

#[derive(Deserialize)]
pub(crate) struct Asked {
    namespace: NamespaceName,
    key: Escaped,
    /// For the past: the revision to begin with.
    revision: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Edit {
    namespace: NamespaceName,
    key: Escaped,
    /// The version that the user has seen, or `None` for a new key.
    version: Option<String>,
    /// `None` deletes the key.
    text: Option<String>,
    escaped: bool,
}

type Found = Option<(Entry, Attributes)>;

pub(crate) async fn show(client: &Client, Asked { namespace, key, .. }: Asked) -> Result<Value, Failure> {
    let namespace = client.namespace(namespace.as_str())?;
    if let Some(found) = read(&namespace, &key.0).await? {
        return Ok(version(&found, VALUE_BYTES));
    }
    let items = namespace.items(KeyRange::key(key.0)).page(ELEMENTS as u32 + 1).take(ELEMENTS + 1);
    let items: Vec<Item> = if_supported(items.try_collect().await)?;
    let Some(first) = items.first() else { return Ok(json!({ "kind": "absent" })) };
    let element = |item: &Item| [shorten(&item.element.name, 500), shorten(&item.value, 500)];
    Ok(json!({
        "kind": first.element.kind.name(),
        "elements": Vec::from_iter(items.iter().take(ELEMENTS).map(element)),
        "more": items.len() > ELEMENTS,
        "ends_ms": first.deadline_ms,
    }))
}

/// Returns the values of a key from a revision back, and why they end: at its creation, at the end of the history, or not yet.
pub(crate) async fn past(client: &Client, Asked { namespace, key, revision }: Asked) -> Result<Value, Failure> {
    let (namespace, mut versions) = (client.namespace(namespace.as_str())?, Vec::new());
    let mut revision: u64 = revision.unwrap_or_default().parse().map_err(Failure::invalid)?;
    let end = loop {
        if versions.len() == VERSIONS {
            break "more";
        }
        if revision == 0 {
            break "created";
        }
        let past =
            Op::Past { range: KeyRange::key(key.0.clone()), limit: ScanLimit::default(), revision, count: false };
        let found = match run(&namespace, past).await {
            Err(error) if matches!(error.cluster(), Some(Error::Compacted { .. } | Error::Unsupported { .. })) => {
                break "compacted";
            }
            result => first(result?),
        };
        let Some(found) = found else { break "created" };
        versions.push(version(&found, PAST_BYTES));
        revision = found.1.revisions.filter(|it| it.created < it.changed).map_or(0, |it| it.changed - 1);
    };
    Ok(json!({ "versions": versions, "end": end, "next": revision.to_string() }))
}

/// Changes a key if it still has the version that the user has seen. The key keeps its lifetime or its lease.
pub(crate) async fn save(client: &Client, edit: Edit) -> Result<Value, Failure> {
    let (namespace, key) = (client.namespace(edit.namespace.as_str())?, edit.key.0);
    let seen = edit.version.map(|version| version.parse::<Stamp>()).transpose().map_err(Failure::invalid)?;
    let value = edit.text.map(|text| if edit.escaped { unescape(text.as_bytes()) } else { Ok(text.into_bytes()) });
    let value = value.transpose().map_err(Failure::invalid)?.map(Bytes::from);
    let replace = |lifetime| match value.clone() {
        Some(value) => Action::Put { key: key.clone(), value, lifetime },
        None => Action::Delete { range: KeyRange::key(key.clone()), limit: 1 },
    };
    let change = match (&value, seen) {
        (Some(_), Some(_)) => Action::Update { key: key.clone(), value: value.clone(), lifetime: None },
        _ => replace(Lifetime::Unlimited),
    };
    let conditions = vec![Compare { key: key.clone(), expect: seen.map_or(Expect::Absent, Expect::Stamp) }.into()];
    let actions = vec![Action::If { conditions, at_start: false, then: 1, otherwise: 0 }, change];
    let held = match run(&namespace, Op::Batch { actions }).await {
        // An eventual namespace has no atomic comparison. This one notices all changes that the member knows.
        Err(error) if matches!(error.cluster(), Some(Error::Unsupported { .. })) => {
            let found = read(&namespace, &key).await?;
            let held = found.as_ref().map(|(entry, _)| entry.stamp) == seen;
            if held {
                let lifetime = rest(&namespace, found.and_then(|(_, attributes)| attributes.expiry)).await?;
                run(&namespace, Op::Batch { actions: vec![replace(lifetime)] }).await?;
            }
            held
        }
        result => result?.results.first() == Some(&ActionResult::If { held: true }),
    };
    let conflict =
        || Failure::new(StatusCode::CONFLICT, "compare_failed", "the key was changed meanwhile; nothing was saved");
    held.then(|| json!({})).ok_or_else(conflict)
}

/// Returns the lifetime with which a new value ends like the old one.
async fn rest(namespace: &Namespace, expiry: Option<Expiry>) -> Result<Lifetime, ClientError> {
    Ok(match expiry {
        None => Lifetime::Unlimited,
        Some(Expiry::At(at_ms)) => Lifetime::Millis((namespace.time_until(at_ms).await?.as_millis() as u64).max(1)),
        Some(Expiry::Lease(lease)) => Lifetime::Lease(lease),
        Some(Expiry::Renewable { lease, ttl_ms, .. }) => Lifetime::Renewable { lease, ttl_ms },
    })
}

async fn read(namespace: &Namespace, key: &Bytes) -> Result<Found, ClientError> {
    namespace.batch().get(key.clone()).run().await.map(first)
}

async fn run(namespace: &Namespace, op: Op) -> Result<BatchResult, ClientError> {
    match namespace.run(op).await?.outcome {
        Outcome::Batch(result) => Ok(result),
        _ => Err(Error::Malformed { why: "the answer to a batch is of another kind".into() }.into()),
    }
}

fn first(result: BatchResult) -> Found {
    let ActionResult::Read { entries, attributes, .. } = result.results.into_iter().next()? else { return None };
    Some((entries.into_iter().next()?, attributes.first().map(|(_, known)| *known).unwrap_or_default()))
}

/// Returns a value for the page. Revisions are text, because they can exceed the numbers of JavaScript.
fn version((Entry { stamp, value, .. }, attributes): &(Entry, Attributes), most: usize) -> Value {
    let (text, escaped) = editable(&value[..value.len().min(most)]);
    json!({
        "kind": "value", "text": text, "escaped": escaped, "bytes": value.len(), "cut": value.len() > most,
        "version": stamp.to_string(), "written_ms": stamp.hlc.millis(),
        "revision": attributes.revisions.map(|it| it.changed.to_string()),
        "writes": attributes.revisions.map(|it| it.writes),
        "ends_ms": attributes.expiry.and_then(|expiry| expiry.deadline()),
        "lease": attributes.expiry.and_then(|expiry| expiry.lease()).map(|lease| lease.to_string()),
    })
}

/// Returns a value as text, and whether that is escaped. A browser would change line ends and hide control characters.
fn editable(value: &[u8]) -> (String, bool) {
    let is_plain =
        |text: &&str| !text.contains(|c: char| c.is_control() && c != '\n' && c != '\t' || c == '\u{feff}');
    str::from_utf8(value).ok().filter(is_plain).map_or_else(|| (escape(value), true), |text| (text.into(), false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_a_browser_keeps_is_not_escaped() {
        assert_eq!(editable("a\\b\n\tü".as_bytes()), ("a\\b\n\tü".into(), false));
        assert_eq!(editable(b"a\r\n"), (r"a\r\n".into(), true));
        assert_eq!(editable(b"k8s\0\xff"), (r"k8s\x00\xff".into(), true));
    }
}
