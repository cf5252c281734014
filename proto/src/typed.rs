//! Typed values: counters, sets and maps.
//!
//! A typed value consists of *elements*, each with a name and a value. The members of a set are names without a
//! value. A counter has one element without a name. Numbers are decimal text, in counters and in the fields of maps.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Error, IntoBytes, KeyRange, Resource, ScanLimit, Stamp,
    batch::check_lifetime_ms,
    limits,
    op::{check, check_key},
};

/// The type of a typed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Kind {
    /// A number. All additions count.
    Counter,
    /// Fields with a value or a number each.
    Map,
    /// Members. A removal removes only the additions that it has seen.
    Set,
}

impl Kind {
    /// All types, in their order.
    pub const ALL: [Kind; 3] = [Kind::Counter, Kind::Map, Kind::Set];

    /// Returns the name of the type.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Map => "map",
            Kind::Set => "set",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A counter, a member of a set, or a field of a map.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Element {
    /// The key of the whole value.
    pub key: Bytes,
    /// The type of the whole value.
    pub kind: Kind,
    /// The member or the field. It is empty for a counter.
    pub name: Bytes,
}

/// An action of a batch on a typed value. Its result is the [`ActionResult`](crate::ActionResult) that each variant
/// names. The key of an entry in a result is the name of the element.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TypedAction {
    /// Reads an element: `Read`.
    Get(Element),
    /// Reads the elements of a value in the order of their names: `Read`.
    List {
        /// The first element that may be returned.
        from: Element,
        /// The greatest number of elements. With 0, the batch fails unless all fit.
        limit: u32,
    },
    /// Adds to the number of a counter or a field: `Read`, with the new number.
    Add(Element, i64),
    /// Adds a member, whose value must be empty, or sets a field: `Put`. It also sets a counter.
    Put(Element, Bytes),
    /// Removes an element: `Deleted`.
    Remove(Element),
    /// Deletes the typed value of a key: `Deleted`. A large value of an eventual namespace may need several requests.
    Clear {
        /// The key.
        key: Bytes,
    },
    /// Sets the lifetime of the typed value of a key: `Put`.
    Expire {
        /// The key.
        key: Bytes,
        /// The time from now on in milliseconds, or `None` for no end.
        after_ms: Option<u64>,
        /// Whether an existing lifetime is replaced.
        renew: bool,
    },
    /// Like `Put`, but the key may have another type, too. Two sides of a partition can leave a key so, and a restore
    /// must bring both values back.
    Restore(Element, Bytes),
    /// Like `Add`, unless the element has had an addition with this id.
    AddOnce {
        /// The counter or field.
        element: Element,
        /// The amount.
        amount: i64,
        /// The id that the caller has chosen.
        id: Bytes,
        /// The least time for which the id is known, up to [`limits::LONGEST_ADDITION_ID_MS`].
        keep_ms: u64,
    },
    /// Reads the amount of the element's addition with this id, if the id is known: `Read`.
    Receipt(Element, Bytes),
}

/// A condition on an element.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Check {
    /// The element exists.
    Present,
    /// The element does not exist.
    Absent,
    /// The element has this value.
    Is(Bytes),
    /// The element is a number of at least this. An absent element counts as 0.
    AtLeast(i64),
    /// The element is a number of at most this. An absent element counts as 0.
    AtMost(i64),
    /// The element has this version.
    Version(Stamp),
}

/// An element with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Item {
    /// The element.
    pub element: Element,
    /// Its value: a number as decimal text, the value of a field, or nothing for a member.
    pub value: Bytes,
    /// The version of its latest change.
    pub stamp: Stamp,
    /// When the whole value ends, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
}

/// A request for a page of elements, ordered by key, type and name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemScan {
    /// The keys.
    pub range: KeyRange,
    /// The only type to return. The range must then be a single key.
    pub kind: Option<Kind>,
    /// The position from which to continue: [`ItemPage::next`], or empty. It is valid in every epoch.
    pub from: Bytes,
    /// The limits of the page. With `keys_only`, the page has only the first element of each value.
    pub limit: ScanLimit,
    /// The revision as of which to read. For strong namespaces with a history.
    pub revision: Option<u64>,
    /// Whether the number of a value's elements suffices. It travels as an [option](crate::RequestOptions::counts_items).
    #[serde(skip)]
    pub count_only: bool,
}

/// A page of elements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemPage {
    /// The elements. There may be none although more follow.
    pub items: Vec<Item>,
    /// The position of the next page, if one follows.
    pub next: Option<Bytes>,
}

/// The change of an element.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ElementChange {
    /// The element.
    pub element: Element,
    /// Its value after the change, or `None` if it was removed.
    pub value: Option<Bytes>,
    /// The version that the change has created.
    pub stamp: Stamp,
    /// In a strong namespace, the revision of the change.
    pub revision: u64,
}

/// The end of all elements of a key at once. Elements that remain, or come back, follow as changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cleared {
    /// The key.
    pub key: Bytes,
    /// In a strong namespace, the revision of the change.
    pub revision: u64,
}

impl Element {
    /// Returns the element of a counter.
    #[must_use]
    pub fn counter(key: impl IntoBytes) -> Element {
        Element { key: key.into_bytes(), kind: Kind::Counter, name: Bytes::new() }
    }

    /// Returns a member of a set.
    #[must_use]
    pub fn member(key: impl IntoBytes, member: impl IntoBytes) -> Element {
        Element { key: key.into_bytes(), kind: Kind::Set, name: member.into_bytes() }
    }

    /// Returns a field of a map.
    #[must_use]
    pub fn field(key: impl IntoBytes, field: impl IntoBytes) -> Element {
        Element { key: key.into_bytes(), kind: Kind::Map, name: field.into_bytes() }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        check_typed_key(&self.key)?;
        if self.kind == Kind::Counter && !self.name.is_empty() {
            return invalid("a counter has no members or fields".into());
        }
        let size = self.name.len();
        let most = limits::TYPED_KEY_MAX;
        if size > most {
            return invalid(format!("a member or the name of a field has {size} bytes, but the limit is {most}"));
        }
        Ok(())
    }
}

impl TypedAction {
    /// Returns an addition. With an id, it counts once.
    #[must_use]
    pub fn addition(element: Element, amount: i64, id: Option<Bytes>) -> TypedAction {
        match id {
            Some(id) => TypedAction::AddOnce { element, amount, id, keep_ms: limits::ADDITION_ID_MS },
            None => TypedAction::Add(element, amount),
        }
    }

    /// Returns the key of the value.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            TypedAction::Get(element)
            | TypedAction::List { from: element, .. }
            | TypedAction::Add(element, _)
            | TypedAction::AddOnce { element, .. }
            | TypedAction::Receipt(element, _)
            | TypedAction::Put(element, _)
            | TypedAction::Restore(element, _)
            | TypedAction::Remove(element) => &element.key,
            TypedAction::Clear { key } | TypedAction::Expire { key, .. } => key,
        }
    }

    /// Returns whether the action can change something.
    #[must_use]
    pub fn is_write(&self) -> bool {
        !matches!(self, TypedAction::Get(_) | TypedAction::List { .. } | TypedAction::Receipt(..))
    }

    /// Returns whether the action only takes away.
    #[must_use]
    pub fn removes(&self) -> bool {
        matches!(self, TypedAction::Remove(_) | TypedAction::Clear { .. })
    }

    /// Checks the action against the limits, and returns its size in bytes without the key.
    pub(crate) fn validate(&self, value_max: usize) -> Result<usize, Error> {
        let (element, value) = match self {
            TypedAction::Clear { key } => return check_typed_key(key).map(|()| 0),
            TypedAction::Expire { key, after_ms, .. } => {
                after_ms.iter().copied().try_for_each(check_lifetime_ms)?;
                return check_typed_key(key).map(|()| 0);
            }
            TypedAction::AddOnce { id, .. } | TypedAction::Receipt(_, id)
                if !(1..=limits::ADDITION_ID).contains(&id.len()) =>
            {
                return invalid(format!("the id of an addition must have 1 to {} bytes", limits::ADDITION_ID));
            }
            TypedAction::AddOnce { keep_ms, .. } if !(1..=limits::LONGEST_ADDITION_ID_MS).contains(keep_ms) => {
                return invalid("the id of an addition can be kept from 1 millisecond to 30 days".into());
            }
            TypedAction::Add(Element { kind: Kind::Set, .. }, _)
            | TypedAction::AddOnce { element: Element { kind: Kind::Set, .. }, .. } => {
                return invalid("a set has no numbers".into());
            }
            TypedAction::Put(element, value) | TypedAction::Restore(element, value) => match element.kind {
                Kind::Counter if number(value).is_none() => {
                    return invalid("a counter must be a whole number".into());
                }
                Kind::Set if !value.is_empty() => return invalid("the members of a set have no values".into()),
                _ => (element, value.len()),
            },
            TypedAction::Get(element)
            | TypedAction::List { from: element, .. }
            | TypedAction::Add(element, _)
            | TypedAction::AddOnce { element, .. }
            | TypedAction::Receipt(element, _)
            | TypedAction::Remove(element) => (element, 0),
        };
        element.validate()?;
        check(Resource::Value, value, value_max)?;
        Ok(element.name.len() + value)
    }
}

impl Check {
    /// Returns whether the condition holds for an element with this value.
    #[must_use]
    pub fn holds(&self, value: Option<&Bytes>) -> bool {
        let amount = || value.map_or(Some(0), |value| number(value));
        match self {
            Check::Present => value.is_some(),
            Check::Absent => value.is_none(),
            Check::Is(expected) => value == Some(expected),
            Check::AtLeast(least) => amount().is_some_and(|amount| amount >= i128::from(*least)),
            Check::AtMost(most) => amount().is_some_and(|amount| amount <= i128::from(*most)),
            Check::Version(_) => false,
        }
    }

    /// Returns whether an element passes, if its version is known as well.
    #[must_use]
    pub fn holds_for(&self, value: Option<&Bytes>, version: Option<Stamp>) -> bool {
        if let Check::Version(expected) = self { version == Some(*expected) } else { self.holds(value) }
    }
}

impl Item {
    /// Returns an element with its value.
    #[must_use]
    pub fn new(element: Element, value: Bytes, stamp: Stamp, deadline_ms: Option<u64>) -> Item {
        Item { element, value, stamp, deadline_ms }
    }
}

impl ItemScan {
    /// Returns a request for the first page of a range.
    #[must_use]
    pub fn new(range: KeyRange) -> ItemScan {
        ItemScan {
            range,
            kind: None,
            from: Bytes::new(),
            limit: ScanLimit::default(),
            revision: None,
            count_only: false,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.range.validate()?;
        check(Resource::Key, self.from.len(), limits::KEY_MAX)?;
        if self.kind.is_some() && self.range.only_key().is_none() {
            return invalid("only the elements of a single key can be selected by their type".into());
        }
        self.limit.validate()
    }
}

impl ElementChange {
    /// Returns the change of an element.
    #[must_use]
    pub fn new(element: Element, value: Option<Bytes>, stamp: Stamp, revision: u64) -> ElementChange {
        ElementChange { element, value, stamp, revision }
    }
}

impl Cleared {
    /// Returns the end of all elements of a key.
    #[must_use]
    pub fn new(key: Bytes, revision: u64) -> Cleared {
        Cleared { key, revision }
    }
}

/// Returns the number in the value of an element. Additions on several members may together exceed 64 bits.
#[must_use]
pub fn number(value: &[u8]) -> Option<i128> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

fn check_typed_key(key: &Bytes) -> Result<(), Error> {
    check_key(key)?;
    check(Resource::Key, key.len(), limits::TYPED_KEY_MAX)
}

fn invalid<T>(why: String) -> Result<T, Error> {
    Err(Error::InvalidRequest { why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_takes_only_its_actions() {
        let element = |kind, name: &'static str| Element { key: "k".into(), kind, name: name.into() };
        let long = Bytes::from(vec![0; limits::TYPED_KEY_MAX + 1]);
        let valid = [
            TypedAction::Add(element(Kind::Counter, ""), i64::MIN),
            TypedAction::Add(element(Kind::Map, "f"), 1),
            TypedAction::Put(element(Kind::Map, ""), "value".into()),
            TypedAction::Put(Element { name: long.slice(1..), ..element(Kind::Set, "") }, Bytes::new()),
            TypedAction::Expire { key: long.slice(1..), after_ms: Some(1), renew: true },
        ];
        let wrong = [
            TypedAction::Add(element(Kind::Counter, "f"), 1),
            TypedAction::Add(element(Kind::Set, "m"), 1),
            TypedAction::Put(element(Kind::Counter, ""), "tea".into()),
            TypedAction::Restore(element(Kind::Set, "m"), "v".into()),
            TypedAction::Put(element(Kind::Set, "m"), "v".into()),
            TypedAction::Put(element(Kind::Map, "f"), "longer value".into()),
            TypedAction::Remove(Element { name: long.clone(), ..element(Kind::Set, "") }),
            TypedAction::Clear { key: long },
            TypedAction::Clear { key: Bytes::new() },
            TypedAction::Expire { key: "k".into(), after_ms: Some(0), renew: true },
        ];
        valid.iter().for_each(|action| assert!(action.validate(5).is_ok(), "{action:?}"));
        wrong.iter().for_each(|action| assert!(action.validate(5).is_err(), "{action:?}"));
    }

    #[test]
    fn an_absent_number_is_zero_and_a_text_is_none() {
        let holds = |check: Check, value: Option<&'static str>| check.holds(value.map(Bytes::from).as_ref());
        assert!(holds(Check::AtMost(0), None) && holds(Check::AtLeast(0), None) && !holds(Check::AtLeast(1), None));
        assert!(holds(Check::AtLeast(-3), Some("-3")) && !holds(Check::AtMost(-4), Some("-3")));
        assert!(!holds(Check::AtLeast(i64::MIN), Some("tea")) && !holds(Check::AtMost(i64::MAX), Some("tea")));
        assert!(holds(Check::Is("".into()), Some("")) && !holds(Check::Is("".into()), None));
    }
}
