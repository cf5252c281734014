//! Counters, sets and maps. The path names the value, and a parameter names its member or field.

use axum::http::header::CONTENT_TYPE;
use bytes::Bytes;
use duet_client::{ActionResult, Attributes, Element, Expiry, KeyRange, Kind, ScanLimit};
use duet_proto::{Action, ItemScan, TypedAction, row};
use serde::Serialize;
use utoipa::ToSchema;

use super::lists::{self, Page};
use crate::{
    answer::{Answer, document, first, versioned, written},
    call::Call,
    problem::Problem,
    values::Ttl,
};

#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum Elements {
    Page(Page),
    Size { size: u64 },
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Inserted {
    new: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Removed {
    removed: bool,
}

/// Returns an element, the number of elements, or a page of them.
pub(crate) async fn get(call: &Call) -> Answer {
    let namespace = call.namespace()?;
    let key = call.key()?;
    let (kind, name) = kind(call);
    if call.flag("size")? {
        let size = if kind == Kind::Set { namespace.set(key).size().await } else { namespace.map(key).size().await };
        return document(Elements::Size { size: size? });
    }
    if kind != Kind::Counter && call.bytes(name).is_none() {
        return document(Elements::Page(lists::page_of_elements(call, KeyRange::key(key), Some(kind)).await?));
    }
    let element = element(call)?;
    let found = if namespace.options().revision.is_none() {
        let read = call.batch(vec![Action::Typed(TypedAction::Get(element))]).await?;
        first(read.results.first()).map(|(entry, known)| (entry.stamp, known.expiry, entry.value))
    } else {
        let from = row::element_prefix(&element);
        let limit = ScanLimit { entries: 1, ..ScanLimit::default() };
        let scan = ItemScan { kind: Some(kind), from, limit, ..ItemScan::new(KeyRange::key(key)) };
        let item = lists::items(call, scan).await?.items.pop().filter(|item| item.element == element);
        item.map(|item| (item.stamp, item.deadline_ms.map(Expiry::At), item.value))
    };
    let (stamp, expiry, value) = found.ok_or_else(|| Problem::not_found(name))?;
    let as_text = (kind == Kind::Counter).then_some([(CONTENT_TYPE, "text/plain")]);
    versioned(call.namespace()?, stamp, Attributes { expiry, revisions: None }, (as_text, value))
}

/// Sets a counter or a field, or adds a member.
pub(crate) async fn put(call: &Call) -> Answer {
    let element = element(call)?;
    let value = match element.kind {
        Kind::Counter => call.body.number()?.map(|number| number.to_string().into()).unwrap_or_default(),
        _ => call.body.bytes.clone(),
    };
    let done = call.batch(with_lifetime(call, [TypedAction::Put(element, value)])?).await?;
    written(call.namespace()?, done.stamp)
}

/// Adds to a number. The answer has the sum, and the end of the value.
pub(crate) async fn add(call: &Call) -> Answer {
    let mut actions = with_lifetime(
        call,
        [TypedAction::addition(element(call)?, call.body.number()?.unwrap_or(1), call.bytes("id"))],
    )?;
    if actions.len() > 1 {
        actions.push(Action::Typed(TypedAction::Get(element(call)?)));
    }
    let done = call.batch(actions).await?;
    let (sum, before) = first(done.results.first()).ok_or_else(Problem::unexpected)?;
    // An eventual batch takes time, so a window can end between the addition and the read.
    let ended = Attributes { expiry: Some(Expiry::At(call.namespace()?.written_ms(done.stamp))), ..before };
    let known = first(done.results.last()).map_or(ended, |(_, after)| after);
    versioned(call.namespace()?, sum.stamp, known, ([(CONTENT_TYPE, "text/plain")], sum.value))
}

/// Adds a member, and tells whether it is new.
pub(crate) async fn insert(call: &Call) -> Answer {
    let actions = [TypedAction::Get(element(call)?), TypedAction::Put(element(call)?, Bytes::new())];
    let done = call.batch(with_lifetime(call, actions)?).await?;
    document(Inserted { new: first(done.results.first()).is_none() })
}

pub(crate) async fn remove(call: &Call) -> Answer {
    let done = call.batch(vec![Action::Typed(TypedAction::Remove(element(call)?))]).await?;
    document(Removed { removed: matches!(done.results[..], [ActionResult::Deleted { keys: 1.., .. }]) })
}

/// Returns the type of the route, and the word for its elements.
fn kind(call: &Call) -> (Kind, &'static str) {
    match call.path()[1] {
        "sets" => (Kind::Set, "member"),
        "maps" => (Kind::Map, "field"),
        _ => (Kind::Counter, "counter"),
    }
}

fn element(call: &Call) -> Result<Element, Problem> {
    let (kind, word) = kind(call);
    let name = if kind == Kind::Counter { Some(Bytes::new()) } else { call.bytes(word) };
    Ok(Element {
        key: call.key()?,
        kind,
        name: name.ok_or_else(|| Problem::invalid(format!("the parameter {word} is missing")))?,
    })
}

/// Appends the lifetime that the request asks for.
fn with_lifetime(call: &Call, actions: impl IntoIterator<Item = TypedAction>) -> Result<Vec<Action>, Problem> {
    let key = call.key()?;
    let ttl = call.parsed::<Ttl>("ttl")?;
    let window = call.parsed("window")?;
    if ttl.and(window).is_some() {
        return Err(Problem::invalid("give either ttl or window, not both"));
    }
    let expire = ttl.or(window).map(|Ttl(after_ms)| TypedAction::Expire { key, after_ms, renew: ttl.is_some() });
    Ok(actions.into_iter().chain(expire).map(Action::Typed).collect())
}
