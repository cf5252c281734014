//! The rows of typed values. They are ordinary records under reserved keys, so replication, snapshots and switches
//! need not know them. `specs/types.md` has the rules.
//!
//! ```text
//!   RESERVED · key · 0                               the lifetime of the whole value
//!   RESERVED · key · type · name · writer · slot     one writer's part of an element
//!   RESERVED · "" · 4 · …                            the receipt of an addition with an id
//!   RESERVED · "" · 5 · …                            the marker of a late write or a settled value
//!   RESERVED · "" · 6 · …                            the tombstone of a range
//!   RESERVED · "" · 7 · …                            the mark of an outbox
//! ```
//!
//! Keys and names are [escaped](crate::escape), so rows sort as these do.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::{
    Attributes, Body, Element, Epoch, Expiry, Hlc, KeyRange, Kind, NodeId, Record, Stamp, escape, frame,
    receipt::is_receipt, unescape,
};

/// The prefix of all rows. No user's key may begin with it.
pub const RESERVED: &[u8] = b"\xff\xff\x00duet\x00";
/// The first key after all rows.
const AFTER_RESERVED: &[u8] = b"\xff\xff\x00duet\x01";
/// The prefix of receipts. They belong to the empty key, which no user can write.
pub const RECEIPTS: &[u8] = b"\xff\xff\x00duet\x00\x00\x00\x04";
/// The prefix of the markers of late writes and settled values.
pub const MARKERS: &[u8] = b"\xff\xff\x00duet\x00\x00\x00\x05";
/// The prefix of the tombstones of ranges.
pub const RANGE_TOMBSTONES: &[u8] = b"\xff\xff\x00duet\x00\x00\x00\x06";
/// The prefix of the [marks](crate::deferred::Mark) of outboxes.
pub const OUTBOX_MARKS: &[u8] = b"\xff\xff\x00duet\x00\x00\x00\x07";
/// The first key after those of the empty key.
const FIRST_VALUE: &[u8] = b"\xff\xff\x00duet\x00\x00\x01";
const LIFE: u8 = 0;
/// The size of a writer and a slot.
const SUFFIX: usize = 9;

/// The meaning of a row's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// The lifetime of the value with this key.
    Life(Bytes),
    /// A part of an element.
    Part(Element, Part),
}

/// A row of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    /// The writer whose contribution the row describes.
    pub writer: Writer,
    /// The content of the row.
    pub slot: Slot,
}

/// A source of additions. Only this source adds to its rows, while every member may remove them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Writer {
    /// The node, or 0 for the log of a strong epoch.
    pub node: NodeId,
    /// 0, unless late writes are owed. These may still replace the rows of earlier epochs.
    pub epoch: Epoch,
}

/// The content of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The presence of a member, the value of a field, or a number as decimal text.
    Value,
    /// A [`Count`]: the sum of the writer's additions since a stamp.
    Sum,
    /// A [`Count`]: the version of the writer's sum that was removed, and that sum.
    Removed,
    /// A [`Reversal`](crate::receipt::Reversal).
    Reversal,
    /// The same as [`Slot::Removed`], but it counts only while the lifetime hides that version. From feature level 6 on.
    Ended,
}

impl Slot {
    const ALL: [Slot; 5] = [Slot::Value, Slot::Sum, Slot::Removed, Slot::Reversal, Slot::Ended];

    /// Returns whether the row notes a part of a sum that no longer counts.
    #[must_use]
    pub fn is_note(self) -> bool {
        matches!(self, Slot::Removed | Slot::Ended)
    }
}

/// The value of a sum, and of a [note](Slot::is_note).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The stamp that the slot describes.
    pub stamp: Stamp,
    /// The sum.
    pub sum: i128,
}

/// The lifetime of a typed value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    /// Rows with an earlier time have ended.
    pub cut: Hlc,
    /// When the rows end next, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
    /// In a strong epoch, no ended row is left before this one.
    pub swept: Bytes,
    /// The version of this setting, if elements were removed after it. The lifetime then lasts only while an element is
    /// left. From feature level 4 on, it follows the other fields if it is present.
    #[serde(skip)]
    pub removed: Option<Stamp>,
    /// The time of the first setting that this one has continued without an end in between. Only writers that may not have seen all
    /// settings store it. It follows `removed`, for which the lowest version then means none.
    #[serde(skip)]
    pub born: Option<Hlc>,
    /// Whether the deadline is [provisional](Body::Provisional), so that no time reaches it.
    #[serde(skip)]
    pub is_provisional: bool,
}

/// The order in which records of one key replace each other: the greater one wins.
pub type Rank = (Stamp, bool, Stamp);

/// Returns whether a key is that of a row.
#[must_use]
pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED)
}

/// Returns whether a key is reserved for a record that belongs to no typed value.
#[must_use]
pub fn is_bookkeeping(key: &[u8]) -> bool {
    [MARKERS, RANGE_TOMBSTONES, OUTBOX_MARKS].iter().any(|prefix| key.starts_with(prefix))
}

/// Returns whether a plain value can have this key.
#[must_use]
pub fn is_plain(key: &[u8]) -> bool {
    !key.is_empty() && !is_reserved(key)
}

/// Returns the user's key to which a record belongs.
#[must_use]
pub fn owner(key: &[u8]) -> Cow<'_, [u8]> {
    key.strip_prefix(RESERVED).and_then(unescape).map_or(Cow::Borrowed(key), |(owner, _)| owner)
}

/// Returns the parts of a range that are not reserved, in order.
pub fn plain_parts(range: &KeyRange) -> impl Iterator<Item = KeyRange> + use<> {
    let first = Bytes::from_static(RESERVED);
    let after = Bytes::from_static(AFTER_RESERVED);
    let below = range.end.clone().map_or(first.clone(), |end| end.min(first));
    let below = KeyRange { start: range.start.clone(), end: Some(below) };
    let above = KeyRange { start: range.start.clone().max(after), end: range.end.clone() };
    [below, above].into_iter().filter(|part| part.end.as_ref().is_none_or(|end| part.start < *end))
}

/// Returns the rows of the typed values in a range of keys.
#[must_use]
pub fn rows_of(range: &KeyRange) -> KeyRange {
    let end = range.end.as_ref().map_or(Bytes::from_static(AFTER_RESERVED), |end| value_prefix(end, 0).into());
    let first = Bytes::from_static(FIRST_VALUE);
    KeyRange { start: first.clone().max(value_prefix(&range.start, 0).into()), end: Some(end.max(first)) }
}

/// Returns the key of the lifetime of a value. It is the first row of the value.
#[must_use]
pub fn life_key(key: &[u8]) -> Bytes {
    tagged(key, LIFE, 0).into()
}

/// Returns the key under which a feed names a new deadline of a lifetime. No record has it, and no watcher hears of it.
#[must_use]
pub fn renewal_key(life_key: &[u8]) -> Bytes {
    [life_key, &[u8::MAX]].concat().into()
}

/// Returns whether a key of a feed is a [`renewal_key`].
#[must_use]
pub fn is_renewal(key: &[u8]) -> bool {
    key.strip_suffix(&[u8::MAX]).is_some_and(is_life)
}

/// Returns the key of the record that makes a namespace the copy of a site, and says what it holds.
#[must_use]
pub fn copy_state_key() -> Bytes {
    [OUTBOX_MARKS, &[u8::MAX]].concat().into()
}

/// Returns the rows of the elements of a key, for the types from `first` to `last`.
#[must_use]
pub fn rows_of_kinds(key: &[u8], first: Kind, last: Kind) -> KeyRange {
    KeyRange { start: tagged(key, tag(first), 0).into(), end: Some(tagged(key, tag(last) + 1, 0).into()) }
}

/// Returns the prefix of the rows of an element.
#[must_use]
pub fn element_prefix(element: &Element) -> Bytes {
    element_start(element).into()
}

/// Returns the key of a part of an element.
#[must_use]
pub fn part_key(element: &Element, Part { writer, slot }: Part) -> Bytes {
    let mut key = element_start(element);
    key.put_u32(writer.node.0);
    key.put_u32(writer.epoch.0);
    key.put_u8(slot as u8);
    key.into()
}

/// Returns the element whose rows begin with a prefix.
#[must_use]
pub fn element_of(prefix: &Bytes) -> Option<Element> {
    let (key, rest) = unescape(prefix.strip_prefix(RESERVED)?)?;
    let (kind, rest) = rest.split_first()?;
    let kind = Kind::ALL.into_iter().find(|other| tag(*other) == *kind)?;
    let (name, []) = unescape(rest)? else { return None };
    Some(Element { key: shared(prefix, key), kind, name: shared(prefix, name) })
}

/// Splits the key of a part into the prefix of its element and the part. The prefix is not checked.
#[must_use]
pub fn split_part(key: &[u8]) -> Option<(&[u8], Part)> {
    let (prefix, &[n0, n1, n2, n3, e0, e1, e2, e3, slot]) = key.split_last_chunk::<SUFFIX>()?;
    let slot = *Slot::ALL.get(usize::from(slot))?;
    let node = NodeId(u32::from_be_bytes([n0, n1, n2, n3]));
    let epoch = Epoch(u32::from_be_bytes([e0, e1, e2, e3]));
    Some((prefix, Part { writer: Writer { node, epoch }, slot }))
}

/// Returns whether a key is that of a lifetime.
#[must_use]
pub fn is_life(key: &[u8]) -> bool {
    key.strip_prefix(RESERVED).and_then(unescape).is_some_and(|(_, rest)| rest == [LIFE])
}

impl Row {
    /// Reads the key of a row. Returns `None` for every other key.
    #[must_use]
    pub fn parse(key: &Bytes) -> Option<Row> {
        if let (owner, [LIFE]) = unescape(key.strip_prefix(RESERVED)?)? {
            return Some(Row::Life(shared(key, owner)));
        }
        let (prefix, part) = split_part(key)?;
        Some(Row::Part(element_of(&key.slice_ref(prefix))?, part))
    }
}

impl Count {
    /// Reads the value of a record.
    #[must_use]
    pub fn of(record: &Record) -> Option<Count> {
        frame::decode(record.live()?).ok()
    }

    /// Returns the content of its record.
    #[must_use]
    pub fn body(&self) -> Body {
        Body::Value(frame::encode(self))
    }
}

impl Life {
    /// Reads the content of a record. A record that has lost its expiry has reached its deadline.
    #[must_use]
    pub fn of(body: Option<&Body>) -> Life {
        let life: Life = body.and_then(Life::stored).unwrap_or_default();
        match body.filter(|body| body.attributes().expiry.is_some()) {
            Some(body) => Life { is_provisional: body.is_provisional(), ..life },
            None => life.at(Hlc::MAX),
        }
    }

    /// Returns the lifetime as it was written, also after its deadline.
    fn stored(body: &Body) -> Option<Life> {
        let (life, rest): (Life, _) = postcard::take_from_bytes(body.value()?).ok()?;
        if rest.is_empty() {
            return Some(life);
        }
        let (removed, rest) = postcard::take_from_bytes(rest).ok()?;
        let born = if rest.is_empty() { None } else { Some(frame::decode(rest).ok()?) };
        Some(Life {
            removed: Some(removed).filter(|removed| born.is_none() || *removed != Stamp::default()),
            born,
            ..life
        })
    }

    /// Returns the lifetime as it is at a time.
    #[must_use]
    pub fn at(self, time: Hlc) -> Life {
        match self.deadline_ms.map(Hlc::from_millis) {
            Some(end) if end <= time && !self.is_provisional => Life { cut: self.cut.max(end), ..Life::default() },
            _ => self,
        }
    }

    /// Returns the content of its record.
    #[must_use]
    pub fn body(&self) -> Body {
        let value = match (self.removed, self.born) {
            (None, None) => frame::encode(self),
            (Some(removed), None) => frame::encode(&(self, removed)),
            (removed, Some(born)) => frame::encode(&(self, removed.unwrap_or_default(), born)),
        };
        let body = Body::new(value, Attributes { expiry: self.deadline_ms.map(Expiry::At), revisions: None });
        if self.is_provisional { body.provisional() } else { body }
    }
}

impl Body {
    /// Returns the content of a key with another deadline, which is final.
    #[must_use]
    pub fn ending_at(self, key: &[u8], at_ms: u64) -> Body {
        if is_life(key) {
            return Life { deadline_ms: Some(at_ms), is_provisional: false, ..Life::of(Some(&self)) }.body();
        }
        let attributes = self.attributes();
        let expiry = match attributes.expiry {
            Some(Expiry::Renewable { lease, ttl_ms, .. }) => Expiry::Renewable { at_ms, lease, ttl_ms },
            _ => Expiry::At(at_ms),
        };
        self.with(Attributes { expiry: Some(expiry), ..attributes })
    }
}

impl Record {
    /// Returns the TTL with which the record of a key was written, if its deadline is provisional.
    #[must_use]
    pub fn provisional_ttl_ms(&self, key: &[u8]) -> Option<u64> {
        let deadline_ms = self.body.deadline().filter(|_| self.body.is_provisional())?;
        Some(deadline_ms.saturating_sub(self.ttl_stamp(key).hlc.millis()))
    }

    /// Returns the stamp of the write that has given the record of a key its TTL.
    #[must_use]
    pub fn ttl_stamp(&self, key: &[u8]) -> Stamp {
        if is_life(key) { self.rank(key).0 } else { self.stamp }
    }

    /// Returns the record of a key with a final deadline. If that was provisional, its whole TTL begins at `time_ms`.
    #[must_use]
    pub fn with_final_deadline(self, key: &[u8], time_ms: u64) -> Record {
        match self.provisional_ttl_ms(key) {
            Some(ttl_ms) => Record { body: self.body.ending_at(key, time_ms.saturating_add(ttl_ms)), ..self },
            None => self,
        }
    }

    /// Returns whether two records of a key are the same write with a TTL, whatever their deadlines are and whether they have ended.
    #[must_use]
    pub fn differs_only_in_end(&self, key: &[u8], other: &Record) -> bool {
        if self.stamp != other.stamp {
            return false;
        }
        if is_life(key) {
            let rest = |record: &Record| Some(Life { deadline_ms: None, ..Life::stored(&record.body)? });
            return rest(self).zip(rest(other)).is_none_or(|(one, other)| one == other);
        }
        let has_ttl = self.body.deadline().is_some() || other.body.deadline().is_some();
        has_ttl && self.live().zip(other.live()).is_none_or(|(one, other)| one == other)
    }

    /// Returns the rank of the record of a key. A plain record ranks by its stamp. A removal ranks right above the
    /// version that it removes, so a later addition wins even if its stamp is below that of the removal. A change of a TTL ranks
    /// in the same way.
    #[must_use]
    pub fn rank(&self, key: &[u8]) -> Rank {
        match self.body {
            Body::Removal { .. } | Body::Retimed(_) => (self.version(), true, self.stamp),
            _ if is_life(key) => match Life::stored(&self.body).and_then(|life| life.removed) {
                Some(version) => (version, true, self.stamp),
                None => (self.stamp, false, self.stamp),
            },
            _ => (self.removed_sum(key).map_or(self.stamp, |count| count.stamp), false, self.stamp),
        }
    }

    /// Returns the record of a key after its deadline: a tombstone, or the same lifetime or receipt without an
    /// expiry. It keeps its stamp and its rank.
    #[must_use]
    pub fn ended(&self, key: &[u8]) -> Record {
        if self.version() != self.stamp && is_plain(key) {
            return Record { stamp: self.stamp, body: Body::Removal { version: self.version(), swept: true } };
        }
        let life = self.live().filter(|_| is_life(key) || is_receipt(key));
        Record { stamp: self.stamp, body: life.map_or(Body::Tombstone, |life| Body::Value(life.clone())) }
    }

    /// Returns the record of a key as it is at a time: [ended](Record::ended), if its deadline has passed.
    #[must_use]
    pub fn at(self, key: &[u8], time_ms: u64) -> Record {
        if time_ms > 0 && self.deadline().is_some_and(|end_ms| end_ms <= time_ms) { self.ended(key) } else { self }
    }

    /// Returns a time if the record of a key has left rows to be swept: the end of a lifetime or a receipt, or a removal.
    #[must_use]
    pub fn litter(&self, key: &[u8]) -> Option<Hlc> {
        if is_receipt(key) {
            return matches!(self.body, Body::Value(_)).then_some(self.stamp.hlc);
        }
        if is_life(key) {
            let life = Life::of(Some(&self.body));
            let may_go = life.removed.is_some() || life.born.is_some() && life.deadline_ms.is_none();
            return Some(if may_go { self.stamp.hlc } else { life.cut }).filter(|time| *time > Hlc::ZERO);
        }
        self.removed_sum(key).map(|_| self.stamp.hlc)
    }

    fn removed_sum(&self, key: &[u8]) -> Option<Count> {
        let slot = key.last().filter(|_| is_reserved(key)).and_then(|slot| Slot::ALL.get(usize::from(*slot)));
        let removed = slot.is_some_and(|slot| slot.is_note()) && !is_bookkeeping(key);
        if removed { Count::of(self) } else { None }
    }
}

fn tag(kind: Kind) -> u8 {
    kind as u8 + 1
}

/// Returns the prefix of all rows of a key, with room for `more` bytes.
fn value_prefix(key: &[u8], more: usize) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(RESERVED.len() + key.len() + 2 + more);
    prefix.extend_from_slice(RESERVED);
    escape(key, &mut prefix);
    prefix
}

fn tagged(key: &[u8], tag: u8, more: usize) -> Vec<u8> {
    let mut prefix = value_prefix(key, 1 + more);
    prefix.push(tag);
    prefix
}

fn element_start(Element { key, kind, name }: &Element) -> Vec<u8> {
    let mut prefix = tagged(key, tag(*kind), name.len() + 2 + SUFFIX);
    escape(name, &mut prefix);
    prefix
}

/// Returns a part of some bytes, if possible without a copy.
fn shared(whole: &Bytes, part: Cow<'_, [u8]>) -> Bytes {
    match part {
        Cow::Borrowed(part) => whole.slice_ref(part),
        Cow::Owned(part) => part.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn two_lifetimes_with_one_stamp_may_differ_only_in_their_deadlines() {
        let key = life_key(b"set");
        let record = |life: Life| Record { stamp: Stamp::default(), body: life.body() };
        let written = Life { deadline_ms: Some(5000), born: Some(Hlc(7)), is_provisional: true, ..Life::default() };
        let provisional = record(written.clone());
        let settled = provisional.clone().with_final_deadline(&key, 9000);

        assert!(provisional.differs_only_in_end(&key, &settled));
        assert!(provisional.differs_only_in_end(&key, &settled.ended(&key)));
        assert!(!provisional.differs_only_in_end(&key, &record(Life { cut: Hlc(3), ..written })));
    }
    use crate::limits;

    fn texts() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(vec![0u8, 1, 2, b'a', 0xff]), 0..4).prop_map(Bytes::from)
    }

    fn parts() -> impl Strategy<Value = (Element, Part)> {
        let slots = prop::sample::select(Slot::ALL.to_vec());
        let kinds = prop::sample::select(Kind::ALL.to_vec());
        (texts(), kinds, texts(), 0u32..3, 0u32..3, slots).prop_map(|(key, kind, name, node, epoch, slot)| {
            (Element { key, kind, name }, Part { writer: Writer { node: NodeId(node), epoch: Epoch(epoch) }, slot })
        })
    }

    proptest! {
        #[test]
        fn rows_read_back_and_sort_by_their_meaning(one in parts(), other in parts()) {
            let key = part_key(&one.0, one.1);
            let life = life_key(&one.0.key);
            prop_assert_eq!(Row::parse(&key), Some(Row::Part(one.0.clone(), one.1)));
            prop_assert_eq!(Row::parse(&life), Some(Row::Life(one.0.key.clone())));
            prop_assert!(life < key && is_life(&life) && !is_life(&key));
            prop_assert_eq!(&owner(&key)[..], &one.0.key[..]);
            prop_assert_eq!(key.cmp(&part_key(&other.0, other.1)), one.cmp(&other));
            prop_assert_eq!(key.starts_with(&element_prefix(&other.0)), one.0 == other.0);
            let kind = rows_of_kinds(&other.0.key, other.0.kind, other.0.kind);
            prop_assert_eq!(kind.contains(&key), (&one.0.key, one.0.kind) == (&other.0.key, other.0.kind));
        }

        #[test]
        fn a_range_has_the_rows_of_its_keys(part in parts(), start in texts(), end in prop::option::of(texts())) {
            // The empty key has the receipts and markers.
            prop_assume!(!part.0.key.is_empty());
            let range = KeyRange { start, end };
            let key = part_key(&part.0, part.1);
            prop_assert_eq!(rows_of(&range).contains(&key), range.contains(&part.0.key));
            prop_assert_eq!(rows_of(&range).contains(&life_key(&part.0.key)), range.contains(&part.0.key));
            prop_assert!(!plain_parts(&range).any(|plain| plain.contains(&key)));
            prop_assert_eq!(plain_parts(&range).any(|plain| plain.contains(&part.0.key)), range.contains(&part.0.key));
        }

        #[test]
        fn no_row_panics(rest in prop::collection::vec(0u8..4, 0..24), value in prop::collection::vec(any::<u8>(), 0..40)) {
            let key = Bytes::from([RESERVED, &rest].concat());
            let record = Record::value(Stamp::default(), value.into());
            let _ = (Row::parse(&key), owner(&key), record.rank(&key), record.ended(&key), record.litter(&key));
        }
    }

    #[test]
    fn the_longest_row_is_a_valid_key() {
        let zeros = Bytes::from(vec![0; limits::TYPED_KEY_MAX]);
        let element = Element { key: zeros.clone(), kind: Kind::Map, name: zeros };
        assert!(part_key(&element, Part { writer: Writer::default(), slot: Slot::Sum }).len() <= limits::KEY_MAX);
    }

    #[test]
    fn the_bytes_of_a_row_stay() {
        let element = Element { key: "a\0".into(), kind: Kind::Map, name: "f".into() };
        let part = Part { writer: Writer { node: NodeId(3), epoch: Epoch(0) }, slot: Slot::Sum };
        assert_eq!(&part_key(&element, part)[..], b"\xff\xff\0duet\0a\0\xff\0\0\x02f\0\0\0\0\0\x03\0\0\0\0\x01");
        let stamp = Stamp { epoch: Epoch(1), hlc: Hlc(9), node: NodeId(3) };
        assert_eq!(Count { stamp, sum: -2 }.body(), Body::Value(Bytes::from_static(&[1, 9, 3, 3])));
        let life = Life { cut: Hlc(5), deadline_ms: Some(7), swept: "s".into(), ..Life::default() };
        assert_eq!(life.body().value().unwrap()[..], [5, 1, 7, 1, b's']);
        let life = Life { removed: Some(stamp), ..life };
        assert_eq!(life.body().value().unwrap()[..], [5, 1, 7, 1, b's', 1, 9, 3]);
        assert_eq!(Life::of(Some(&life.body())), life);

        for (removed, bytes) in [(Some(stamp), [1, 9, 3]), (None, [0, 0, 0])] {
            let life = Life { removed, born: Some(Hlc(4)), ..life.clone() };
            assert_eq!(life.body().value().unwrap()[..], [&[5, 1, 7, 1, b's'][..], &bytes, &[4]].concat());
            assert_eq!(Life::of(Some(&life.body())), life);
        }
    }
}
