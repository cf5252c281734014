//! `duet add`, `duet set`, `duet map` and `duet expire`: counters, sets and maps.

use std::ffi::OsString;

use bytes::Bytes;
use duet_client::{ActionResult, Batch, Client, Element, Item, Items, Kind, Namespace, Submitted, limits};
use duet_command::{
    entries::Row,
    failure::Failure,
    output::{Printer, say},
    prompt,
    reading::{aged, missing, tell_age},
};
use duet_proto::TypedAction;
use duet_report::text::{Text, escape};
use futures::future::try_join_all;
use serde_json::json;

use super::deferred::{print_ticket, version};
use crate::args::{Add, Addition, Deferring, Ends, Expire, Map, Set, Target};

/// The elements that share a request. Their names together must fit a transaction.
const AT_ONCE: usize = limits::TXN_OPS / 4;

/// A typed value in a cluster.
struct Value<'a> {
    namespace: Namespace,
    key: Bytes,
    of: &'a Target,
    printer: Printer,
}

/// Runs `duet add`.
pub(super) async fn add(client: &Client, args: &Add, printer: Printer) -> Result<(), Failure> {
    let value = Value::new(args.writing.open(client, &args.of.namespace)?, &args.of, printer)?;
    value.add(Element::counter(value.key.clone()), &args.addition).await
}

/// Runs `duet expire`.
pub(super) async fn expire(client: &Client, args: &Expire, printer: Printer) -> Result<(), Failure> {
    let Value { namespace, key, .. } = Value::new(args.writing.open(client, &args.of.namespace)?, &args.of, printer)?;
    if !namespace.expire(key.clone(), args.time).await? {
        return Err(Failure::not_found(format!(
            "the key {} does not exist in namespace {}",
            escape(&key),
            args.of.namespace
        )));
    }
    printer.answer(&Row::new(key, None, None), String::new)
}

/// Runs `duet set`.
pub(super) async fn set(client: &Client, args: &Set, printer: Printer) -> Result<(), Failure> {
    let namespace = match args {
        Set::Has { of, reading, with_deferred, .. }
        | Set::Size { of, reading, with_deferred }
        | Set::List { of, reading, with_deferred, .. } => with_deferred.open(reading, client, &of.namespace).await?,
        Set::Add { of, writing, .. } | Set::Remove { of, writing, .. } => writing.open(client, &of.namespace)?,
    };
    let done = run_set(Value::new(namespace.clone(), args.target(), printer)?, args, printer).await;
    tell_age(&namespace, printer);
    done
}

async fn run_set(value: Value<'_>, args: &Set, printer: Printer) -> Result<(), Failure> {
    let set = value.namespace.set(value.key.clone());
    match args {
        Set::Add { members, ends, new, deferring, .. } => {
            fits_one_write(members, *deferring)?;
            let mut version = None;
            let mut absent = 0;
            for members in value.elements(Kind::Set, members)?.chunks(if *new { AT_ONCE / 2 } else { AT_ONCE }) {
                let actions = members.iter().flat_map(|member| {
                    new.then(|| TypedAction::Get(member.clone()))
                        .into_iter()
                        .chain([TypedAction::Put(member.clone(), Bytes::new())])
                });
                let done = match deferring.submit(value.batch(actions, Some(*ends))).await? {
                    Submitted::Committed(done) => done,
                    Submitted::Deferred(ticket) => return print_ticket(ticket, printer),
                };
                absent += done
                    .results
                    .iter()
                    .filter(|result| matches!(result, ActionResult::Read { entries, .. } if entries.is_empty()))
                    .count();
                version = Some(done.stamp);
            }
            let row = Row::new(value.key, None, version);
            match new {
                true => printer
                    .answer(&json!({ "key": row.key, "version": row.version, "new": absent }), || absent.to_string()),
                false => printer.answer(&row, String::new),
            }
        }
        Set::Size { .. } => value.print_size(set.size().await?),
        Set::Remove { members, deferring, .. } => value.remove(Kind::Set, members, *deferring).await,
        Set::Has { member, .. } => {
            let member = value.element(Kind::Set, member)?;
            if !set.contains(member.name.clone()).await? {
                return Err(value.lacks("member", &member.name));
            }
            printer.answer(&aged(&value.namespace, Row::element(member, None, None)), String::new)
        }
        Set::List { after, limit, .. } => {
            let mut members = set.members().page(limit.saturating_add(1).min(limits::SCAN_ENTRIES.into()) as u32);
            if let Some(after) = after {
                members = members.after(&value.element(Kind::Set, after)?);
            }
            list(&value.namespace, Kind::Set, value.key, None, members, *limit, printer).await
        }
    }
}

/// Runs `duet map`.
pub(super) async fn map(client: &Client, args: &Map, printer: Printer) -> Result<(), Failure> {
    let namespace = match args {
        Map::Get { of, reading, with_deferred, .. } | Map::Size { of, reading, with_deferred } => {
            with_deferred.open(reading, client, &of.namespace).await?
        }
        Map::Set { of, writing, .. } | Map::Add { of, writing, .. } | Map::Remove { of, writing, .. } => {
            writing.open(client, &of.namespace)?
        }
    };
    let done = run_map(Value::new(namespace.clone(), args.target(), printer)?, args, printer).await;
    tell_age(&namespace, printer);
    done
}

async fn run_map(value: Value<'_>, args: &Map, printer: Printer) -> Result<(), Failure> {
    let map = value.namespace.map(value.key.clone());
    match args {
        Map::Set { of, field, value: text, ends, deferring, .. } => {
            let field = value.element(Kind::Map, field)?;
            let text = prompt::value(text, of.escapes).await?;
            match deferring.submit(value.batch([TypedAction::Put(field.clone(), text)], Some(*ends))).await? {
                Submitted::Committed(done) => {
                    printer.answer(&Row::element(field, None, Some(done.stamp)), String::new)
                }
                Submitted::Deferred(ticket) => print_ticket(ticket, printer),
            }
        }
        Map::Add { field, addition, .. } => value.add(value.element(Kind::Map, field)?, addition).await,
        Map::Size { .. } => value.print_size(map.size().await?),
        Map::Remove { fields, deferring, .. } => value.remove(Kind::Map, fields, *deferring).await,
        Map::Get { fields, .. } if fields.is_empty() => {
            list(&value.namespace, Kind::Map, value.key, None, map.fields(), u64::MAX, printer).await
        }
        Map::Get { fields, with_deferred, .. } => {
            let fields = value.elements(Kind::Map, fields)?;
            let names = fields.iter().map(|field| field.name.clone());
            let found = if with_deferred.deferred {
                try_join_all(names.map(|name| map.get(name))).await?
            } else {
                map.get_many(names).await?
            };
            let mut rows = Vec::new();
            for (field, found) in fields.into_iter().zip(found) {
                let found = found.ok_or_else(|| value.lacks("field", &field.name))?;
                rows.push(Row::element(field, Some(found.value), version(found.stamp)));
            }
            match &rows[..] {
                [Row { field_value: Some(Text(text)), .. }] if !printer.json() => printer.value(text),
                _ => printer.answer(&aged(&value.namespace, listed(Kind::Map, value.key, &rows, false)), || {
                    rows.iter().map(line).collect()
                }),
            }
        }
    }
}

/// Prints up to `limit` elements of a set or a map. The first one may have been read already.
pub(super) async fn list(
    namespace: &Namespace,
    kind: Kind,
    key: Bytes,
    mut first: Option<Item>,
    mut rest: Items,
    limit: u64,
    printer: Printer,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut lines = String::new();
    let mut shown = 0;
    let mut more = false;
    while let Some(item) = if first.is_some() { first.take() } else { rest.next().await.transpose()? } {
        if item.element.kind != kind {
            say(format!(
                "the key also has a {}, because two replicas have written it at the same time",
                item.element.kind
            ));
            break;
        }
        more = shown == limit;
        if more {
            break;
        }
        shown += 1;
        if printer.json() {
            rows.push(Row::item(item))
        } else {
            lines += &line(&Row::item(item))
        }
        if lines.len() > 1 << 16 && !printer.more(std::mem::take(&mut lines).as_bytes())? {
            return Ok(());
        }
    }
    printer.answer(&aged(namespace, listed(kind, key, &rows, more)), || lines)?;
    if more && !printer.json() {
        say(format!("there are more members; only the first {limit} are shown (--limit, --after)"));
    }
    Ok(())
}

/// Checks that a command with `--defer` needs only one request, because its answer is one ticket.
fn fits_one_write(names: &[OsString], deferring: Deferring) -> Result<(), Failure> {
    if deferring.defer && names.len() > AT_ONCE {
        return Err(Failure::usage(format!("--defer works with up to {AT_ONCE} elements; split the command")));
    }
    Ok(())
}

fn listed(kind: Kind, key: Bytes, rows: &[Row], more: bool) -> serde_json::Value {
    json!({ "key": Text(key), "type": kind, "elements": rows, "more": more })
}

fn line(row: &Row) -> String {
    row.cells().collect::<Vec<_>>().join("\t") + "\n"
}

impl<'a> Value<'a> {
    fn new(namespace: Namespace, of: &'a Target, printer: Printer) -> Result<Value<'a>, Failure> {
        Ok(Value { namespace, key: of.escapes.bytes(&of.key)?, of, printer })
    }

    fn element(&self, kind: Kind, name: &OsString) -> Result<Element, Failure> {
        Ok(Element { key: self.key.clone(), kind, name: self.of.escapes.bytes(name)? })
    }

    fn elements(&self, kind: Kind, names: &[OsString]) -> Result<Vec<Element>, Failure> {
        names.iter().map(|name| self.element(kind, name)).collect()
    }

    fn print_size(&self, size: u64) -> Result<(), Failure> {
        self.printer.answer(&aged(&self.namespace, json!({ "key": Text(self.key.clone()), "size": size })), || {
            size.to_string()
        })
    }

    fn lacks(&self, what: &str, name: &[u8]) -> Failure {
        let key = escape(&self.key);
        let name = escape(name);
        let namespace = &self.of.namespace;
        missing(&self.namespace, format!("the key {key} has no {what} {name} in namespace {namespace}"))
    }

    /// Returns a batch that runs actions, and then sets the TTL.
    fn batch(&self, actions: impl IntoIterator<Item = TypedAction>, ends: Option<Ends>) -> Batch {
        let mut batch = self.namespace.batch();
        batch.extend(actions);
        match ends {
            Some(Ends { ttl: Some(ttl), .. }) => batch.expire(self.key.clone(), ttl),
            Some(Ends { window: Some(window), .. }) => batch.expire_once(self.key.clone(), window),
            _ => batch,
        }
    }

    async fn add(
        &self,
        element: Element,
        Addition { amount, id, ends, deferring }: &Addition,
    ) -> Result<(), Failure> {
        let mut batch =
            self.batch([TypedAction::addition(element.clone(), *amount, id.clone().map(Bytes::from))], Some(*ends));
        batch.extend([TypedAction::Get(element.clone())]);
        let done = match deferring.submit(batch).await? {
            Submitted::Committed(done) => done,
            Submitted::Deferred(ticket) => return print_ticket(ticket, self.printer),
        };
        let expires_ms = match done.results.last() {
            Some(ActionResult::Read { attributes, .. }) => {
                attributes.first().and_then(|(_, known)| known.expiry?.deadline())
            }
            _ => None,
        };
        let number = match done.results.into_iter().next() {
            Some(ActionResult::Read { mut entries, .. }) => entries.pop().map(|entry| entry.value),
            _ => None,
        };
        let text = escape(&number.clone().unwrap_or_default());
        self.printer.answer(&Row { expires_ms, ..Row::element(element, number, Some(done.stamp)) }, || text)
    }

    async fn remove(&self, kind: Kind, names: &[OsString], deferring: Deferring) -> Result<(), Failure> {
        fits_one_write(names, deferring)?;
        let mut removed = 0;
        for elements in self.elements(kind, names)?.chunks(AT_ONCE) {
            let batch = self.batch(elements.iter().cloned().map(TypedAction::Remove), None);
            let done = match deferring.submit(batch).await? {
                Submitted::Committed(done) => done,
                Submitted::Deferred(ticket) => return print_ticket(ticket, self.printer),
            };
            removed += done
                .results
                .iter()
                .filter(|result| matches!(result, ActionResult::Deleted { keys: 1.., .. }))
                .count();
        }
        self.printer.answer(&json!({ "key": Text(self.key.clone()), "removed": removed }), String::new)
    }
}
