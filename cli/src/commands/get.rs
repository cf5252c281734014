//! `duet get`: reads a value of any type.

use bytes::Bytes;
use duet_client::{ActionResult, Client, ClientError, Element, Error, KeyRange, Kind, Namespace, Value};
use duet_command::{
    entries::Row,
    failure::Failure,
    output::{Printer, moment, span},
    reading::{aged, missing, tell_age},
};
use duet_report::text::{Text, escape};
use serde_json::json;

use super::{deferred::version, typed::list};
use crate::args::Get;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Get, printer: Printer) -> Result<(), Failure> {
    let namespace = args.with_deferred.open(&args.reading, client, &args.namespace).await?;
    let key = args.escapes.bytes(&args.key)?;
    if args.details {
        return details(&namespace, key, printer).await;
    }
    let found = namespace.get(key.clone()).await?;
    tell_age(&namespace, printer);
    let row = match found {
        Some(Value { value, stamp }) => Row::new(key, Some(value), version(stamp)),
        None if args.with_deferred.deferred => {
            let counter = Element::counter(key.clone());
            let found = match namespace.element(counter.clone()).await {
                // A waiting write deletes the plain value.
                Err(ClientError::Cluster(Error::WrongType { .. })) => None,
                found => found?,
            };
            let Some(Value { value, stamp }) = found else {
                let name = namespace.name();
                let message =
                    format!("the key {} has no plain value and no counter in namespace {name}", escape(&key));
                return Err(missing(&namespace, message));
            };
            Row::element(counter, Some(value), version(stamp))
        }
        None => {
            let mut items = namespace.items(KeyRange::key(key.clone()));
            match items.next().await.transpose()? {
                Some(item) if item.element.kind == Kind::Counter => Row::item(item),
                Some(item) => {
                    return list(&namespace, item.element.kind, key, Some(item), items, u64::MAX, printer).await;
                }
                None => return Err(absent(&namespace, &key)),
            }
        }
    };
    if printer.json() {
        return printer.answer(&aged(&namespace, &row), String::new);
    }
    let stamp = row.version.unwrap_or_default();
    let Text(value) = row.value.or(row.counter).unwrap_or_default();
    if args.version {
        printer.bytes(format!("{stamp}\t").as_bytes())?;
    }
    if args.raw { printer.raw(&value).map(drop) } else { printer.value(&value) }
}

/// Prints the facts about a key. A typed value has no single version.
async fn details(namespace: &Namespace, key: Bytes, printer: Printer) -> Result<(), Failure> {
    let read = namespace.batch().get(key.clone()).run().await?.results.pop();
    tell_age(namespace, printer);
    let (kind, version, attributes, expires_ms) = match read {
        Some(ActionResult::Read { entries, attributes, .. }) if !entries.is_empty() => {
            let known = attributes.first().map(|(_, known)| *known).unwrap_or_default();
            ("plain".into(), Some(entries[0].stamp), known, known.expiry.and_then(|expiry| expiry.deadline()))
        }
        _ => {
            let item = namespace
                .items(KeyRange::key(key.clone()))
                .page(1)
                .next()
                .await
                .transpose()?
                .ok_or_else(|| absent(namespace, &key))?;
            (item.element.kind.to_string(), None, Default::default(), item.deadline_ms)
        }
    };
    let version = version.map(|stamp| stamp.to_string());
    let revision = attributes.revisions.map(|revisions| revisions.changed);
    let lease = attributes.expiry.and_then(|expiry| expiry.lease()).map(|id| id.to_string());
    let document = json!({ "key": Text(key), "type": kind, "version": version, "revision": revision, "expires_ms": expires_ms, "lease": lease });
    let ttl = match expires_ms {
        Some(end) => {
            Some(format!("{}, until {} UTC", span(namespace.time_until(end).await?.as_millis() as u64), moment(end)))
        }
        None => None,
    };
    printer.answer(&aged(namespace, document), || {
        let facts = [
            ("type", Some(kind)),
            ("version", version),
            ("revision", revision.map(|number| number.to_string())),
            ("TTL", ttl),
            ("lease", lease),
        ];
        facts.map(|(name, fact)| format!("{name:10}{}\n", fact.as_deref().unwrap_or("–"))).concat()
    })
}

fn absent(namespace: &Namespace, key: &[u8]) -> Failure {
    missing(namespace, format!("the key {} does not exist in namespace {}", escape(key), namespace.name()))
}
