//! The JSON records of counters, members and fields.

use bytes::Bytes;
use duet_proto::{Element, number};
use duet_report::text::Cell;

use super::{Name, Record};

/// The largest whole number that a JSON parser reads exactly.
const EXACT: f64 = (1u64 << 53) as f64;

const ONE_OF: &str = ": expected one of \"value\", \"counter\", \"member\", or \"field\" with \"field_value\"";

/// The fields of an object that make it an element, if it has no `value`.
#[derive(Default)]
pub(super) struct TypedFields {
    counter: Option<Cell>,
    member: Option<Cell>,
    field: Option<Cell>,
    field_value: Option<Cell>,
}

impl TypedFields {
    /// Takes a field of the object, unless it has another name.
    pub(super) fn take(&mut self, name: &str, cell: Cell) {
        match name {
            "counter" => self.counter = Some(cell),
            "member" => self.member = Some(cell),
            "field" => self.field = Some(cell),
            "field_value" => self.field_value = Some(cell),
            _ => {}
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        [&self.counter, &self.member, &self.field, &self.field_value].iter().all(|cell| cell.is_none())
    }

    /// Refuses a record with a `value` whose other fields say that it is an element. An error is the text that follows the key.
    pub(super) fn check_plain(&self, kind: Option<&str>) -> Result<(), String> {
        match kind.map(str::to_ascii_lowercase).as_deref() {
            Some("counter") => Err(" is a counter, whose number belongs in \"counter\" instead of \"value\"".into()),
            Some("set") => Err(" is a set, whose member belongs in \"member\" instead of \"value\"".into()),
            Some("map") => Err(" is a map, whose value belongs in \"field_value\" instead of \"value\"".into()),
            _ if !self.is_empty() => Err(ONE_OF.into()),
            None | Some("string") => Ok(()),
            Some(_) => Err(": Duet has no place for the field \"type\" of a plain value; remove it".into()),
        }
    }

    /// Returns the record. `kind` is the field `type`. An error is the text that follows the key in a message.
    pub(super) fn record(self, key: Bytes, kind: Option<&str>) -> Result<Record, String> {
        match (self.counter, self.member, self.field, self.field_value) {
            (Some(counter), None, None, None) => match text("counter", counter)? {
                sum if number(&sum).is_some() => Ok(element(Element::counter(key), sum)),
                _ => Err(": the counter is not a whole number".into()),
            },
            (None, Some(member), None, None) => {
                Ok(element(Element::member(key, text("member", member)?), Bytes::new()))
            }
            (None, None, Some(field), Some(value)) => {
                Ok(element(Element::field(key, text("field", field)?), text("field_value", value)?))
            }
            (None, None, None, None) => Err(match kind {
                Some(kind @ ("set" | "map")) => {
                    format!(" is a {kind} without its elements; write them with duet export")
                }
                _ => " has no value".into(),
            }),
            _ => Err(ONE_OF.into()),
        }
    }
}

/// Returns the record of an element without an end.
pub(super) fn element(element: Element, value: Bytes) -> Record {
    Record::new(Name::Element(element), value)
}

/// Returns a string, or a whole number as decimal text.
fn text(name: &str, cell: Cell) -> Result<Bytes, String> {
    match cell {
        Cell::Text(text) => Ok(text),
        Cell::Number(number) if number.fract() == 0.0 && number.abs() < EXACT => {
            Ok((number as i64).to_string().into())
        }
        Cell::Number(_) => {
            Err(format!(": \"{name}\" has a fraction or too many digits to be exact; put it in quotes"))
        }
        other => Err(format!(": \"{name}\" is {}; expected a string", other.kind())),
    }
}
