//! A deferred write as a line and as JSON. Its conditions and changes use the words of `duet txn`.

use bytes::Bytes;
use duet_client::{DeferredWrite, Failed};
use duet_command::output::{moment, span};
use duet_proto::{Action, Check, Comparison, Condition, Element, Expect, Kind, Lifetime, Test, TypedAction};
use duet_report::text::{Text, shorten};
use serde_json::{Value, json};

/// The most characters of a key or a value in a line. JSON has all of them.
const WIDTH: usize = 40;

/// A condition or a change, in both forms.
struct Part {
    json: Value,
    text: String,
}

/// Returns the whole write.
pub(super) fn json(write: &DeferredWrite) -> Value {
    json!({
        "ticket": write.ticket.to_string(),
        "user": write.user,
        "deferred_ms": write.deferred_ms,
        "state": if write.refusal.is_some() { "refused" } else { "waiting" },
        "refusal": write.refusal,
        "compare": Vec::from_iter(write.intent.conditions.iter().map(|one| condition(one).json)),
        "then": Vec::from_iter(write.intent.changes.iter().map(|one| change(one).json)),
        "else": Vec::from_iter(write.intent.otherwise.iter().map(|one| change(one).json)),
        "else_ran": write.cause.otherwise_ran,
        "failed": failed(write).map(|part| part.json),
    })
}

/// Returns the ticket, the time, the user, the write and its state, with tabs between them.
pub(super) fn line(write: &DeferredWrite) -> String {
    let mut what = Vec::from_iter(write.intent.changes.iter().map(|one| change(one).text)).join(", ");
    let conditions = Vec::from_iter(write.intent.conditions.iter().map(|one| condition(one).text));
    if !conditions.is_empty() {
        what = format!("if {}: {what}", conditions.join(" and "));
    }
    if !write.intent.otherwise.is_empty() {
        what += &format!(
            "; else: {}",
            Vec::from_iter(write.intent.otherwise.iter().map(|one| change(one).text)).join(", ")
        );
    }
    let state = state(write);
    let user = write.user.as_deref().unwrap_or("–");
    format!("{}\t{}\t{user}\t{what}\t{state}\n", write.ticket, moment(write.deferred_ms))
}

/// Returns whether the write waits, or why it was refused.
pub(super) fn state(write: &DeferredWrite) -> String {
    let Some(refusal) = write.refusal else { return "waiting".into() };
    let part = failed(write).map(|part| format!(" ({})", part.text)).unwrap_or_default();
    format!("refused: {refusal}{part}{}", if write.cause.otherwise_ran { "; its else has run" } else { "" })
}

fn failed(write: &DeferredWrite) -> Option<Part> {
    match write.cause.failed? {
        Failed::Condition(at) => write.intent.conditions.get(at as usize).map(condition),
        Failed::Change(at) => write.intent.changes.get(at as usize).map(change),
        Failed::AsCopy => None,
    }
}

fn condition(Condition { range, test }: &Condition) -> Part {
    let key = Part::key("key", &range.start);
    match test {
        Test::State(Expect::Absent) => key.flag("absent"),
        Test::State(Expect::Present) => key.flag("present"),
        Test::State(Expect::Stamp(stamp)) => {
            key.with("version", json!(stamp.to_string()), &format!("has version {stamp}"))
        }
        Test::Value(comparison, value) => {
            let (field, sign) = match comparison {
                Comparison::Equal => ("equals", "="),
                Comparison::NotEqual => ("differs_from", "!="),
                Comparison::Greater => ("greater_than", ">"),
                Comparison::Less => ("less_than", "<"),
            };
            key.with(field, bytes(value), &format!("{sign} {}", quote(value)))
        }
        Test::Element(kind, name, check) => {
            let mut element = key.element(*kind, name);
            if *kind == Kind::Counter {
                element.json["counter"] = json!(true);
            }
            match check {
                Check::Absent => element.flag("absent"),
                Check::Present => element.flag("present"),
                Check::Is(value) => element.with("equals", bytes(value), &format!("= {}", quote(value))),
                Check::AtLeast(least) => element.with("at_least", json!(least), &format!(">= {least}")),
                Check::AtMost(most) => element.with("at_most", json!(most), &format!("<= {most}")),
                other => Part::unknown(other),
            }
        }
        other => Part::unknown(other),
    }
}

fn change(action: &Action) -> Part {
    match action {
        Action::Put { key, value, lifetime: Lifetime::Millis(ms) } => {
            Part::key("put", key).value(value).ttl("ttl_ms", *ms)
        }
        Action::Put { key, value, .. } => Part::key("put", key).value(value),
        Action::Delete { range, .. } => Part::key("delete", &range.start),
        Action::Typed(action) => typed_change(action),
        other => Part::unknown(other),
    }
}

fn typed_change(action: &TypedAction) -> Part {
    let of = |verb, element: &Element| Part::key(verb, &element.key).element(element.kind, &element.name);
    let add = |element, amount: i64| of("add", element).with("amount", json!(amount), &amount.to_string());
    match action {
        TypedAction::Add(element, amount) => add(element, *amount),
        TypedAction::AddOnce { element, amount, id, .. } => {
            add(element, *amount).with("id", bytes(id), &format!("with id {}", quote(id)))
        }
        TypedAction::Put(element, value) => match element.kind {
            Kind::Set => of("put", element),
            Kind::Counter => of("put", element).with("counter", json!(true), "(counter)").value(value),
            _ => of("put", element).value(value),
        },
        TypedAction::Remove(element) => of("delete", element),
        TypedAction::Expire { key, after_ms: None, .. } => {
            Part::key("expire", key).with("ttl_ms", Value::Null, "never")
        }
        TypedAction::Expire { key, after_ms: Some(ms), renew } => {
            Part::key("expire", key).ttl(if *renew { "ttl_ms" } else { "window_ms" }, *ms)
        }
        other => Part::unknown(other),
    }
}

impl Part {
    /// Begins with the field that names the key. In a change, that field is the verb.
    fn key(field: &str, key: &Bytes) -> Part {
        let name = shorten(key, WIDTH);
        Part {
            json: json!({ field: bytes(key) }),
            text: if field == "key" { name } else { format!("{field} {name}") },
        }
    }

    /// Describes a part that only a later release can defer.
    fn unknown(part: impl std::fmt::Debug) -> Part {
        let text = format!("{part:?}");
        Part { json: json!({ "unknown": text }), text }
    }

    fn with(mut self, field: &str, value: Value, words: &str) -> Part {
        self.json[field] = value;
        self.text.extend([" ", words]);
        self
    }

    fn element(self, kind: Kind, name: &Bytes) -> Part {
        let field = match kind {
            Kind::Counter => return self,
            Kind::Set => "member",
            _ => "field",
        };
        self.with(field, bytes(name), &format!("{field} {}", shorten(name, WIDTH)))
    }

    fn flag(self, field: &str) -> Part {
        self.with(field, json!(true), &format!("is {field}"))
    }

    fn value(self, value: &Bytes) -> Part {
        self.with("value", bytes(value), &quote(value))
    }

    fn ttl(self, field: &str, ms: u64) -> Part {
        self.with(field, json!(ms), &format!("with a TTL of {}", span(ms)))
    }
}

fn bytes(bytes: &Bytes) -> Value {
    json!(Text(bytes.clone()))
}

fn quote(value: &[u8]) -> String {
    format!("\"{}\"", shorten(value, WIDTH))
}

#[cfg(test)]
mod tests {
    use duet_client::{Intent, Refusal};

    use super::*;

    #[test]
    fn a_line_is_short_and_the_document_is_whole() {
        let tea = Element::counter("tea");
        let note = Bytes::from("x".repeat(1000));
        let intent = Intent {
            conditions: vec![Condition::on(tea.clone(), Check::AtLeast(2))],
            changes: vec![
                Action::Typed(TypedAction::Add(tea, -2)),
                Action::Put { key: "note".into(), value: note, lifetime: Lifetime::Millis(5000) },
            ],
            otherwise: Vec::new(),
        };
        let write = DeferredWrite::new("3-17".parse().unwrap(), None, 0, intent, Some(Refusal::Condition));

        let line = line(&write);
        assert!(line.starts_with("3-17\t1970-01-01 00:00:00\t–\tif tea >= 2: add tea -2, put note \"xxx"), "{line}");
        assert!(line.len() < 200 && line.ends_with("\trefused: its condition does not hold\n"), "{line}");

        let document = json(&write);
        assert_eq!(document["refusal"], "condition");
        assert_eq!(document["compare"], json!([{"key": "tea", "counter": true, "at_least": 2}]));
        assert_eq!(
            document["then"],
            json!([{"add": "tea", "amount": -2}, {"put": "note", "value": "x".repeat(1000), "ttl_ms": 5000}])
        );
    }
}
