//! The JSON document of a transaction.

use bytes::Bytes;
use duet_proto::{
    Action, Change, Check, Compare, Condition, Element, Expect, KeyRange, Kind, Lifetime, Mutation, Op, Stamp, Test,
    TypedAction,
};
use duet_report::text::Text;
use duet_transfer::records::Name;
use serde::Deserialize;

/// The comparisons, the changes if they hold, the changes if not, and the values to read.
#[derive(Debug)]
pub(super) struct Transaction {
    conditions: Vec<Condition>,
    then: Vec<Step>,
    otherwise: Vec<Step>,
    pub(super) reads: Vec<Name>,
}

#[derive(Clone, Debug)]
enum Step {
    Plain(Mutation),
    Typed(TypedAction),
}

impl Transaction {
    pub(super) fn parse(text: &[u8]) -> Result<Transaction, String> {
        // serde would also accept an array.
        if text.trim_ascii_start().first() != Some(&b'{') {
            return Err("expected a JSON object".into());
        }
        let document: TxnDocument = serde_json::from_slice(text).map_err(|e| e.to_string())?;
        let steps =
            |list: Vec<ChangeDocument>| list.into_iter().map(ChangeDocument::resolve).collect::<Result<_, _>>();
        Ok(Transaction {
            conditions: document.compare.into_iter().map(CompareDocument::resolve).collect::<Result<_, _>>()?,
            then: steps(document.then)?,
            otherwise: steps(document.otherwise)?,
            reads: document.read.into_iter().map(read).collect::<Result<_, _>>()?,
        })
    }

    /// Returns the operation. Without typed values, it is one that every release knows.
    pub(super) fn op(&self) -> Op {
        self.plain().unwrap_or_else(|| self.batch())
    }

    /// Returns the operation as a batch, which can be deferred.
    pub(super) fn batch(&self) -> Op {
        let then = self.then.len() as u32;
        let otherwise = self.otherwise.len() as u32;
        let branch = Action::If { conditions: self.conditions.clone(), at_start: false, then, otherwise };
        let steps = self.then.iter().chain(&self.otherwise).cloned().map(|step| match step {
            Step::Plain(Mutation { key, change: Change::Put(value) }) => {
                Action::Put { key, value, lifetime: Lifetime::Unlimited }
            }
            Step::Plain(Mutation { key, change: Change::Delete }) => {
                Action::Delete { range: KeyRange::key(key), limit: 0 }
            }
            Step::Typed(action) => Action::Typed(action),
        });
        let reads = self.reads.iter().cloned().map(|name| match name {
            Name::Key(key) => Action::get(key),
            Name::Element(element) => Action::Typed(TypedAction::Get(element)),
        });
        Op::Batch { actions: [branch].into_iter().chain(steps).chain(reads).collect() }
    }

    fn plain(&self) -> Option<Op> {
        let compare = |Condition { range, test }: &Condition| match test {
            Test::State(expect) => Some(Compare { key: range.start.clone(), expect: *expect }),
            _ => None,
        };
        let mutation = |step: &Step| if let Step::Plain(mutation) = step { Some(mutation.clone()) } else { None };
        let key = |name: &Name| if let Name::Key(key) = name { Some(key.clone()) } else { None };
        Some(Op::Transaction {
            compares: self.conditions.iter().map(compare).collect::<Option<_>>()?,
            then: self.then.iter().map(mutation).collect::<Option<_>>()?,
            otherwise: self.otherwise.iter().map(mutation).collect::<Option<_>>()?,
            reads: self.reads.iter().map(key).collect::<Option<_>>()?,
        })
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct TxnDocument {
    compare: Vec<CompareDocument>,
    then: Vec<ChangeDocument>,
    #[serde(rename = "else")]
    otherwise: Vec<ChangeDocument>,
    read: Vec<serde_json::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareDocument {
    key: Text,
    #[serde(default)]
    counter: bool,
    member: Option<Text>,
    field: Option<Text>,
    version: Option<String>,
    #[serde(default)]
    absent: bool,
    #[serde(default)]
    present: bool,
    at_least: Option<i64>,
    at_most: Option<i64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeDocument {
    put: Option<Text>,
    delete: Option<Text>,
    add: Option<Text>,
    member: Option<Text>,
    field: Option<Text>,
    value: Option<Text>,
    amount: Option<i64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadDocument {
    key: Text,
    #[serde(default)]
    counter: bool,
    member: Option<Text>,
    field: Option<Text>,
}

fn name(Text(key): Text, counter: bool, member: Option<Text>, field: Option<Text>) -> Result<Name, String> {
    Ok(match (counter, member, field) {
        (false, None, None) => Name::Key(key),
        (true, None, None) => Name::Element(Element::counter(key)),
        (false, Some(member), None) => Name::Element(Element::member(key, member.0)),
        (false, None, Some(field)) => Name::Element(Element::field(key, field.0)),
        _ => return Err("an entry may name only one of a counter, a \"member\" and a \"field\"".into()),
    })
}

fn read(entry: serde_json::Value) -> Result<Name, String> {
    if entry.get("key").is_none() {
        return Text::deserialize(entry).map(|key| Name::Key(key.0)).map_err(|error| error.to_string());
    }
    let ReadDocument { key, counter, member, field } =
        ReadDocument::deserialize(entry).map_err(|error| error.to_string())?;
    name(key, counter, member, field)
}

impl CompareDocument {
    fn resolve(self) -> Result<Condition, String> {
        let compares_number = self.at_least.or(self.at_most).is_some() && self.field.is_none();
        let name = name(self.key, self.counter || compares_number, self.member, self.field)?;
        let plain = |key, expect| Ok(Compare { key, expect }.into());
        match (name, self.version, self.absent, self.present, self.at_least, self.at_most) {
            (Name::Key(key), Some(version), false, false, None, None) => {
                plain(key, Expect::Stamp(version.parse::<Stamp>().map_err(|e| e.to_string())?))
            }
            (Name::Key(key), None, true, false, None, None) => plain(key, Expect::Absent),
            (Name::Key(key), None, false, true, None, None) => plain(key, Expect::Present),
            (Name::Element(element), None, true, false, None, None) => Ok(Condition::on(element, Check::Absent)),
            (Name::Element(element), None, false, true, None, None) => Ok(Condition::on(element, Check::Present)),
            (Name::Element(element), None, false, false, Some(least), None) => {
                Ok(Condition::on(element, Check::AtLeast(least)))
            }
            (Name::Element(element), None, false, false, None, Some(most)) => {
                Ok(Condition::on(element, Check::AtMost(most)))
            }
            _ => Err(
                "each entry of \"compare\" needs exactly one of \"version\", \"absent\" and \"present\"; counters, \
                      members and fields have \"at_least\" and \"at_most\" instead of \"version\""
                    .into(),
            ),
        }
    }
}

impl ChangeDocument {
    fn resolve(self) -> Result<Step, String> {
        let wrong = || {
            "each change must be {\"put\":KEY,\"value\":VALUE} or {\"delete\":KEY}, maybe with a \"member\" or a \"field\", or \
             {\"add\":KEY,\"amount\":NUMBER}, maybe with a \"field\""
                .to_owned()
        };
        let adds = self.add.is_some();
        let deletes = self.delete.is_some();
        let keys: Vec<Text> = [self.put, self.delete, self.add].into_iter().flatten().collect();
        let [key] = <[Text; 1]>::try_from(keys).map_err(|_| wrong())?;
        let name = name(key, adds && self.field.is_none(), self.member, self.field)?;
        Ok(match (name, self.value, self.amount) {
            (Name::Element(element), None, Some(amount)) if adds => Step::Typed(TypedAction::Add(element, amount)),
            (_, _, amount) if adds || amount.is_some() => return Err(wrong()),
            (Name::Key(key), None, _) if deletes => Step::Plain(Mutation::delete(key)),
            (Name::Element(element), None, _) if deletes => Step::Typed(TypedAction::Remove(element)),
            _ if deletes => return Err(wrong()),
            (Name::Key(key), Some(value), _) => Step::Plain(Mutation::put(key, value.0)),
            (Name::Element(member @ Element { kind: Kind::Set, .. }), None, _) => {
                Step::Typed(TypedAction::Put(member, Bytes::new()))
            }
            (Name::Element(field @ Element { kind: Kind::Map, .. }), Some(value), _) => {
                Step::Typed(TypedAction::Put(field, value.0))
            }
            _ => return Err(wrong()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_read() {
        let text = br#"{"compare":[{"key":"a","version":"1-5.0-1"},{"key":"b","absent":true}],
            "then":[{"put":"a","value":{"base64":"/w=="}},{"delete":"b"}],"read":["a"]}"#;
        let Op::Transaction { compares, then, otherwise, reads } = Transaction::parse(text).unwrap().op() else {
            panic!("it needs no batch")
        };
        assert_eq!(compares.len(), 2);
        assert_eq!(then, [Mutation::put("a", &b"\xff"[..]), Mutation::delete("b")]);
        assert!(otherwise.is_empty());
        assert_eq!(reads, ["a"]);
    }

    #[test]
    fn a_transaction_with_typed_values_is_a_batch() {
        let text = br#"{"compare":[{"key":"stock","field":"tea","at_least":2},{"key":"open","present":true}],
            "then":[{"add":"stock","field":"tea","amount":-2},{"put":"buyers","member":"ada"}],
            "else":[{"add":"misses","amount":1}],"read":[{"key":"misses","counter":true},"open"]}"#;
        let tea = Element::field("stock", "tea");
        let misses = Element::counter("misses");
        let open = Compare { key: "open".into(), expect: Expect::Present };
        let conditions = vec![Condition::on(tea.clone(), Check::AtLeast(2)), open.into()];
        let actions = vec![
            Action::If { conditions, at_start: false, then: 2, otherwise: 1 },
            Action::Typed(TypedAction::Add(tea, -2)),
            Action::Typed(TypedAction::Put(Element::member("buyers", "ada"), Bytes::new())),
            Action::Typed(TypedAction::Add(misses.clone(), 1)),
            Action::Typed(TypedAction::Get(misses)),
            Action::get("open".into()),
        ];
        assert_eq!(Transaction::parse(text).unwrap().op(), Op::Batch { actions });
    }

    #[test]
    fn what_is_not_a_transaction_is_refused() {
        for bad in [
            "",
            "[]",
            r#"{"when":[]}"#,
            r#"{"compare":[{"key":"a"}]}"#,
            r#"{"compare":[{"key":"a","absent":true,"present":true}]}"#,
            r#"{"compare":[{"key":"a","version":"new"}]}"#,
            r#"{"then":[{"put":"a"}]}"#,
            r#"{"then":[{"put":"a","value":"1","delete":"b"}]}"#,
            r#"{"compare":[{"key":"a","present":true}],"compare":[]}"#,
            r#"{"then":[{"delete":"a","delete":"b"}]}"#,
            r#"{"then":[{"add":"a"}]}"#,
            r#"{"then":[{"add":"a","amount":1,"member":"m"}]}"#,
            r#"{"then":[{"put":"a","member":"m","value":"1"}]}"#,
            r#"{"then":[{"delete":"a","member":"m","field":"f"}]}"#,
            r#"{"compare":[{"key":"a","at_least":1,"present":true}]}"#,
            r#"{"compare":[{"key":"a","member":"m","version":"1-5.0-1"}]}"#,
            r#"{"read":[{"key":"a","fields":"f"}]}"#,
        ] {
            assert!(Transaction::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
