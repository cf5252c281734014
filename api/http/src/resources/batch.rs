//! Batches and transactions, as JSON.

use std::{fmt, marker::PhantomData};

use duet_client::{ActionResult, Check, Element, Expect, KeyRange, Kind, limits};
use duet_proto::{Action, Comparison, Condition, Test, TypedAction};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, SeqAccess, Visitor},
};
use utoipa::ToSchema;

use crate::{
    answer::{Answer, document, expires_ms, first},
    call::Call,
    problem::Problem,
    values::{LeaseName, Number, Text, Ttl, lifetime},
};

/// Steps that run together. Conditions need a strong namespace, and only there is a batch atomic.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Batch {
    #[serde(default, rename = "if", deserialize_with = "bounded")]
    conditions: Vec<Predicate>,
    #[serde(default, deserialize_with = "bounded")]
    then: Vec<Step>,
    #[serde(default, rename = "else", deserialize_with = "bounded")]
    otherwise: Vec<Step>,
}

/// Further conditions of a write.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Conditions {
    #[serde(default, rename = "if", deserialize_with = "bounded")]
    conditions: Vec<Predicate>,
}

impl Conditions {
    pub(super) fn of(call: &Call) -> Result<Vec<Condition>, Problem> {
        call.body.json::<Conditions>()?.conditions.into_iter().map(condition).collect()
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Predicate {
    Exists { key: Text },
    Absent { key: Text },
    Version { key: Text, is: String },
    Value { key: Text, is: Text },
    HasMember { key: Text, member: Text },
    LacksMember { key: Text, member: Text },
    Field { key: Text, field: Text, is: Text },
    LacksField { key: Text, field: Text },
    AtLeast { key: Text, field: Option<Text>, number: Number },
    AtMost { key: Text, field: Option<Text>, number: Number },
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Step {
    Get { key: Text },
    Put { key: Text, value: Text, ttl: Option<Ttl>, lease: Option<LeaseName> },
    Delete { key: Text },
    DeletePrefix { prefix: Text },
    Add { key: Text, field: Option<Text>, amount: Number, id: Option<Text> },
    GetCounter { key: Text },
    SetCounter { key: Text, number: Number },
    AddMember { key: Text, member: Text },
    RemoveMember { key: Text, member: Text },
    GetField { key: Text, field: Text },
    SetField { key: Text, field: Text, value: Text },
    RemoveField { key: Text, field: Text },
    Expire { key: Text, ttl: Ttl },
}

#[derive(Serialize, ToSchema)]
pub(crate) struct BatchResult {
    /// Whether all conditions held.
    held: bool,
    version: String,
    /// The result of each step that ran.
    results: Vec<StepResult>,
}

/// A value that was read or a sum, or the number of deleted keys. It is empty for an absent value and for other steps.
#[derive(Default, Serialize, ToSchema)]
struct StepResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// With a history, the revision of the last write, in decimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<String>,
    /// With a history, the number of writes since the key was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    writes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    written_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u32>,
    /// Whether the delete must be repeated, because the range is large.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
}

pub(crate) async fn run(call: &Call) -> Answer {
    let Batch { conditions, then, otherwise } = call.body.json()?;
    let conditions = conditions.into_iter().map(condition).collect::<Result<Vec<_>, _>>()?;
    let branch = (!conditions.is_empty() || !otherwise.is_empty()).then_some(Action::If {
        conditions,
        at_start: false,
        then: then.len() as u32,
        otherwise: otherwise.len() as u32,
    });
    let actions = branch.into_iter().map(Ok).chain(then.into_iter().chain(otherwise).map(action));
    let done = call.batch(actions.collect::<Result<_, _>>()?).await?;
    let (held, results) = match &done.results[..] {
        [ActionResult::If { held }, results @ ..] => (*held, results),
        results => (true, results),
    };
    let version = done.stamp.to_string();
    let namespace = call.namespace()?;
    let results = Vec::from_iter(results.iter().map(|step| result(namespace, step)));
    document(BatchResult { held, version, results })
}

fn condition(predicate: Predicate) -> Result<Condition, Problem> {
    let plain = |key: Text, test| Condition { range: KeyRange::key(key.0), test };
    Ok(match predicate {
        Predicate::Exists { key } => plain(key, Test::State(Expect::Present)),
        Predicate::Absent { key } => plain(key, Test::State(Expect::Absent)),
        Predicate::Version { key, is } => {
            plain(key, Test::State(Expect::Stamp(is.trim_matches('"').parse().map_err(Problem::invalid)?)))
        }
        Predicate::Value { key, is } => plain(key, Test::Value(Comparison::Equal, is.0)),
        Predicate::HasMember { key, member } => Condition::on(Element::member(key.0, member.0), Check::Present),
        Predicate::LacksMember { key, member } => Condition::on(Element::member(key.0, member.0), Check::Absent),
        Predicate::Field { key, field, is } => Condition::on(Element::field(key.0, field.0), Check::Is(is.0)),
        Predicate::LacksField { key, field } => Condition::on(Element::field(key.0, field.0), Check::Absent),
        Predicate::AtLeast { key, field, number } => Condition::on(numeric(key, field), Check::AtLeast(number.0)),
        Predicate::AtMost { key, field, number } => Condition::on(numeric(key, field), Check::AtMost(number.0)),
    })
}

fn action(step: Step) -> Result<Action, Problem> {
    Ok(Action::Typed(match step {
        Step::Get { key } => return Ok(Action::get(key.0)),
        Step::Put { key, value, ttl, lease } => {
            return Ok(Action::Put { key: key.0, value: value.0, lifetime: lifetime(ttl, lease)? });
        }
        Step::Delete { key } => return Ok(Action::Delete { range: KeyRange::key(key.0), limit: 0 }),
        Step::DeletePrefix { prefix } => {
            return Ok(Action::Delete { range: KeyRange::prefix(prefix.0), limit: u32::MAX });
        }
        Step::Add { key, field, amount, id } => {
            TypedAction::addition(numeric(key, field), amount.0, id.map(|id| id.0))
        }
        Step::GetCounter { key } => TypedAction::Get(Element::counter(key.0)),
        Step::SetCounter { key, number } => TypedAction::Put(Element::counter(key.0), number.0.to_string().into()),
        Step::AddMember { key, member } => TypedAction::Put(Element::member(key.0, member.0), Default::default()),
        Step::RemoveMember { key, member } => TypedAction::Remove(Element::member(key.0, member.0)),
        Step::GetField { key, field } => TypedAction::Get(Element::field(key.0, field.0)),
        Step::SetField { key, field, value } => TypedAction::Put(Element::field(key.0, field.0), value.0),
        Step::RemoveField { key, field } => TypedAction::Remove(Element::field(key.0, field.0)),
        Step::Expire { key, ttl } => TypedAction::Expire { key: key.0, after_ms: ttl.0, renew: true },
    }))
}

/// Returns a field of a map, or without one a counter.
fn numeric(key: Text, field: Option<Text>) -> Element {
    Element {
        key: key.0,
        kind: if field.is_some() { Kind::Map } else { Kind::Counter },
        name: field.unwrap_or_default().0,
    }
}

fn result(namespace: &duet_client::Namespace, result: &ActionResult) -> StepResult {
    match (result, first(Some(result))) {
        (_, Some((entry, known))) => StepResult {
            value: Some(Text(entry.value)),
            version: Some(entry.stamp.to_string()),
            revision: known.revisions.map(|revisions| revisions.changed.to_string()),
            writes: known.revisions.map(|revisions| revisions.writes),
            lease: known.expiry.and_then(|expiry| expiry.lease()).map(|lease| lease.to_string()),
            written_ms: Some(namespace.written_ms(entry.stamp)),
            expires_ms: expires_ms(known),
            ..StepResult::default()
        },
        (&ActionResult::Deleted { keys, more }, _) => {
            StepResult { deleted: Some(keys), more: Some(more), ..StepResult::default() }
        }
        _ => StepResult::default(),
    }
}

/// Reads a list, and stops as soon as it is longer than a transaction.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct List<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of at most {} items", limits::TXN_OPS)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
            let list: Vec<T> = std::iter::from_fn(|| items.next_element().transpose())
                .take(limits::TXN_OPS + 1)
                .collect::<Result<_, _>>()?;
            if list.len() > limits::TXN_OPS { Err(de::Error::invalid_length(list.len(), &self)) } else { Ok(list) }
        }
    }
    deserializer.deserialize_seq(List(PhantomData))
}
