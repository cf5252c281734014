//! The deferred writes of a namespace that wait or were refused, and the setting that allows them.

use std::{collections::BTreeMap, iter, time::Duration};

use axum::http::StatusCode;
use bytes::Bytes;
use duet_client::{Check, Element, Expect, Failed, Fate, Kind, Refusal, SettingsChange, Ticket};
use duet_proto::{Action, Comparison, Condition, Lifetime, Test, TypedAction};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::{batch::Conditions, lists};
use crate::{
    answer::{Answer, document, done, written},
    call::Call,
    problem::Problem,
    values::Text,
};

/// The size of JSON after which a page ends, in bytes.
const PAGE_BYTES: usize = 4 << 20;
/// The shortest wait for a refusal.
const LEAST_WAIT: Duration = Duration::from_secs(3);
/// The greatest number that JavaScript does not round.
const EXACT: u64 = (1 << 53) - 1;

/// A write that one node has synced. It has not run yet, and may be refused.
#[derive(Serialize, ToSchema)]
pub(crate) struct Deferred {
    /// The ticket, such as `3-17`.
    pub(crate) deferred: String,
}

/// The setting of a namespace.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Deferring {
    /// Whether a node without a quorum accepts writes with the parameter `defer`.
    enabled: bool,
}

/// A part of the list, in the order of the tickets.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeferredWrites {
    writes: Vec<DeferredWrite>,
    /// The cursor of the next page, or null at the end.
    next: Option<String>,
    /// The nodes that have not answered. Their writes are missing from the list.
    silent: Vec<u32>,
}

/// A write that waits or was refused.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeferredWrite {
    ticket: String,
    /// The node that has stored it.
    node: u32,
    /// `waiting` or `refused`.
    state: &'static str,
    /// For a refused write: `changed`, `condition`, `wrong_type`, `invalid`, `denied`, `quota`, `switched`, `replaced` or `may_have_run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// The reason, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// The time at which it was deferred, in milliseconds since 1970.
    deferred_ms: u64,
    /// Its conditions, as in a batch. A condition that a batch cannot express is named `compare`.
    #[serde(rename = "if")]
    #[schema(value_type = Vec<Object>)]
    conditions: Vec<Value>,
    /// Its steps, as in a batch. `set_counter` and `window` stand for the requests that a batch cannot express.
    #[schema(value_type = Vec<Object>)]
    then: Vec<Value>,
    /// The steps that run instead if it is refused.
    #[serde(rename = "else", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>, required = false)]
    otherwise: Vec<Value>,
    /// For a refused write with `else`: whether those steps have run.
    #[serde(skip_serializing_if = "Option::is_none")]
    else_ran: Option<bool>,
    /// The condition that does not hold, or the step that would replace an unseen value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    failed: Option<Value>,
}

/// What has become of a ticket.
#[derive(Serialize, ToSchema)]
pub(crate) struct TicketFate {
    /// `waiting`, `booked`, `refused` or `dismissed`.
    state: &'static str,
    /// The write, if it waits or is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    write: Option<DeferredWrite>,
}

/// The next refused writes.
#[derive(Serialize, ToSchema)]
pub(crate) struct Refusals {
    writes: Vec<DeferredWrite>,
    /// The parameter `since` of the next request: the last ticket of each node.
    since: String,
}

impl From<duet_client::DeferredWrite> for DeferredWrite {
    fn from(write: duet_client::DeferredWrite) -> DeferredWrite {
        let intent = &write.intent;
        let failed = write.cause.failed.and_then(|failed| match failed {
            Failed::Condition(at) => intent.conditions.get(at as usize).map(condition),
            Failed::Change(at) => intent.changes.get(at as usize).map(step),
            Failed::AsCopy => None,
        });
        DeferredWrite {
            failed,
            else_ran: (write.refusal.is_some() && !intent.otherwise.is_empty()).then_some(write.cause.otherwise_ran),
            otherwise: intent.otherwise.iter().map(step).collect(),
            ticket: write.ticket.to_string(),
            node: write.ticket.node.0,
            state: if write.refusal.is_some() { "refused" } else { "waiting" },
            reason: write.refusal.map(Refusal::code),
            detail: write.refusal.map(|refusal| refusal.to_string()),
            user: write.user,
            deferred_ms: write.deferred_ms,
            conditions: write.intent.conditions.iter().map(condition).collect(),
            then: write.intent.changes.iter().map(step).collect(),
        }
    }
}

pub(crate) async fn setting(call: &Call) -> Answer {
    document(Deferring { enabled: call.admin()?.or_local().settings(call.name()).await?.deferred })
}

pub(crate) async fn set(call: &Call) -> Answer {
    let Deferring { enabled } = call.body.json()?;
    call.admin()?.change_settings(call.name(), SettingsChange::default().deferred(enabled)).await?;
    done()
}

pub(crate) async fn list(call: &Call) -> Answer {
    let limit = lists::limit(call, lists::ENTRIES)? as usize;
    let mut listed = call.namespace()?.deferred();
    if call.flag("refused")? {
        listed = listed.only_refused();
    }
    if call.bytes("cursor").is_some_and(|cursor| !cursor.is_empty()) {
        listed = listed.from(call.required("cursor")?);
    }

    let mut writes = Vec::new();
    let mut bytes = 0;
    let mut next = None;
    while let Some(write) = listed.next().await.transpose()? {
        if writes.len() == limit || bytes >= PAGE_BYTES {
            next = Some(write.ticket.to_string());
            break;
        }
        let write = DeferredWrite::from(write);
        bytes += serde_json::to_vec(&write).map_or(0, |text| text.len());
        writes.push(write);
    }
    document(DeferredWrites { writes, next, silent: listed.silent().keys().map(|node| node.0).collect() })
}

pub(crate) async fn show(call: &Call) -> Answer {
    document(DeferredWrite::from(find(call).await?))
}

pub(crate) async fn fate(call: &Call) -> Answer {
    let fate = call.namespace()?.await_fate(ticket(call)?, call.time("wait")?.unwrap_or_default()).await?;
    let fate = fate.ok_or_else(|| Problem::not_found("ticket"))?;
    document(TicketFate { state: fate.code(), write: fate.into_write().map(DeferredWrite::from) })
}

pub(crate) async fn refusals(call: &Call) -> Answer {
    let since = call.parsed::<String>("since")?.unwrap_or_default();
    let tickets = since.split(',').filter(|ticket| !ticket.is_empty()).map(str::parse::<Ticket>);
    let tickets = tickets.map(|ticket| ticket.map(|ticket| (ticket.node, ticket)));
    let mut last = tickets.collect::<Result<BTreeMap<_, _>, _>>().map_err(Problem::invalid)?;
    let mut refusals = last.values().copied().fold(call.namespace()?.refusals(), duet_client::Refusals::after);

    // A silent node delays each look at the lists.
    let wait = call.time("wait")?.unwrap_or_default().max(LEAST_WAIT);
    let first = timeout(wait, refusals.next()).await.ok().transpose()?;
    let writes = Vec::from_iter(first.into_iter().chain(iter::from_fn(|| refusals.try_next())));
    last.extend(writes.iter().map(|write| (write.ticket.node, write.ticket)));
    let since = Vec::from_iter(last.values().map(Ticket::to_string)).join(",");
    document(Refusals { writes: writes.into_iter().map(DeferredWrite::from).collect(), since })
}

pub(crate) async fn run_again(call: &Call) -> Answer {
    let conditions = Conditions::of(call)?;
    match call.namespace()?.run_again_if(&find(call).await?, conditions).await {
        Err(error @ duet_client::ClientError::Cluster(duet_client::Error::CompareFailed { .. })) => {
            let detail = "a condition of the write does not hold, so it stays listed as refused";
            Err(Problem::new(StatusCode::PRECONDITION_FAILED, error.code(), detail))
        }
        done => written(call.namespace()?, done?.stamp),
    }
}

pub(crate) async fn dismiss(call: &Call) -> Answer {
    call.namespace()?.dismiss_deferred(ticket(call)?).await?;
    done()
}

async fn find(call: &Call) -> Result<duet_client::DeferredWrite, Problem> {
    let fate = call.namespace()?.fate(ticket(call)?).await?;
    let state = fate.as_ref().map(Fate::code);
    fate.and_then(Fate::into_write).ok_or_else(|| Problem::not_found("deferred write in the list").with_state(state))
}

fn ticket(call: &Call) -> Result<Ticket, Problem> {
    call.path()[2].parse().map_err(Problem::invalid)
}

fn condition(Condition { range, test }: &Condition) -> Value {
    let key = &range.start;
    let (name, fields) = match test {
        Test::State(Expect::Present) => ("exists", json!({})),
        Test::State(Expect::Absent) => ("absent", json!({})),
        Test::State(Expect::Stamp(stamp)) => ("version", json!({ "is": stamp.to_string() })),
        Test::Value(Comparison::Equal, value) => ("value", json!({ "is": text(value) })),
        Test::Value(Comparison::NotEqual, value) => ("compare", json!({ "is_not": text(value) })),
        Test::Value(Comparison::Greater, value) => ("compare", json!({ "above": text(value) })),
        Test::Value(Comparison::Less, value) => ("compare", json!({ "below": text(value) })),
        Test::Element(kind, name, check) => {
            return element_condition(&Element { key: key.clone(), kind: *kind, name: name.clone() }, check);
        }
        // These cannot be deferred.
        Test::Created(..) | Test::Changed(..) | Test::Writes(..) | Test::Lease(..) => ("compare", json!({})),
    };
    on_key(name, key, fields)
}

fn element_condition(element: &Element, check: &Check) -> Value {
    let (name, fields) = match (element.kind, check) {
        (Kind::Set, Check::Present) => ("has_member", json!({})),
        (Kind::Set, Check::Absent) => ("lacks_member", json!({})),
        (Kind::Map, Check::Is(value)) => ("field", json!({ "is": text(value) })),
        (Kind::Map, Check::Absent) => ("lacks_field", json!({})),
        (_, Check::AtLeast(bound)) => ("at_least", json!({ "number": number(*bound) })),
        (_, Check::AtMost(bound)) => ("at_most", json!({ "number": number(*bound) })),
        (kind, Check::Present) => ("compare", json!({ "type": kind, "exists": true })),
        (kind, Check::Absent) => ("compare", json!({ "type": kind, "exists": false })),
        (kind, Check::Is(value)) => ("compare", json!({ "type": kind, "is": text(value) })),
        (kind, _) => ("compare", json!({ "type": kind })),
    };
    on_element(name, element, fields)
}

fn step(action: &Action) -> Value {
    match action {
        Action::Put { key, value, lifetime: Lifetime::Millis(ms) } => {
            on_key("put", key, json!({ "value": text(value), "ttl": ttl(Some(*ms)) }))
        }
        Action::Put { key, value, .. } => on_key("put", key, json!({ "value": text(value) })),
        Action::Delete { range, .. } => on_key("delete", &range.start, json!({})),
        Action::Typed(action) => typed_step(action),
        // These cannot be deferred.
        _ => json!({ "other": {} }),
    }
}

fn typed_step(action: &TypedAction) -> Value {
    match action {
        TypedAction::Add(element, amount) => on_element("add", element, json!({ "amount": number(*amount) })),
        TypedAction::AddOnce { element, amount, id, .. } => {
            on_element("add", element, json!({ "amount": number(*amount), "id": text(id) }))
        }
        TypedAction::Put(element, value) => match element.kind {
            Kind::Set => on_element("add_member", element, json!({})),
            Kind::Map => on_element("set_field", element, json!({ "value": text(value) })),
            _ => on_element("set_counter", element, json!({ "value": text(value) })),
        },
        TypedAction::Remove(element) => match element.kind {
            Kind::Set => on_element("remove_member", element, json!({})),
            Kind::Map => on_element("remove_field", element, json!({})),
            _ => on_element("delete", element, json!({})),
        },
        TypedAction::Expire { key, after_ms, renew } => {
            on_key(if *renew { "expire" } else { "window" }, key, json!({ "ttl": ttl(*after_ms) }))
        }
        other => on_key("other", other.key(), json!({})),
    }
}

/// Returns a step or a condition, such as `{"put": {"key": …, "value": …}}`.
fn on_key(name: &str, key: &Bytes, mut fields: Value) -> Value {
    fields["key"] = json!(text(key));
    json!({ name: fields })
}

fn on_element(name: &str, element: &Element, mut fields: Value) -> Value {
    match element.kind {
        Kind::Set => fields["member"] = json!(text(&element.name)),
        Kind::Map => fields["field"] = json!(text(&element.name)),
        _ => {}
    }
    on_key(name, &element.key, fields)
}

fn text(bytes: &Bytes) -> Text {
    Text(bytes.clone())
}

fn number(number: i64) -> Value {
    if number.unsigned_abs() <= EXACT { number.into() } else { number.to_string().into() }
}

fn ttl(ms: Option<u64>) -> String {
    ms.map_or_else(|| "never".into(), |ms| format!("{ms}ms"))
}
