//! The rows of one element, and the value that they stand for.

use std::iter::Peekable;

use bytes::Bytes;
use duet_proto::{
    Element, Hlc, KeyRange, Record, Stamp, number,
    receipt::Reversal,
    row::{self, Count, Life, Part, Slot, Writer},
};

use crate::{Fault, RowIter, Rows};

/// A live row of an element.
#[derive(Clone, Debug)]
pub(crate) struct LivePart {
    pub(crate) key: Bytes,
    pub(crate) part: Part,
    pub(crate) record: Record,
}

impl LivePart {
    /// Returns whether the row is a contribution from before the end of its value.
    pub(crate) fn has_ended(&self, cut: Hlc) -> bool {
        matches!(self.part.slot, Slot::Value | Slot::Sum) && self.record.stamp.hlc < cut
    }
}

/// The live rows of one element.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    pub(crate) element: Element,
    /// The prefix of the rows.
    pub(crate) prefix: Bytes,
    pub(crate) live: Vec<LivePart>,
}

impl Parts {
    pub(crate) fn read(rows: &dyn Rows, element: &Element) -> Result<Parts, Fault> {
        let prefix = row::element_prefix(element);
        let mut parts = Parts { element: element.clone(), prefix: prefix.clone(), live: Vec::new() };
        for row in rows.range(&KeyRange::prefix(prefix))? {
            parts.add(row?);
        }
        Ok(parts)
    }

    /// Reads an element that will probably be read again, such as a counter.
    pub(crate) fn read_cached(rows: &dyn Rows, element: &Element) -> Result<Parts, Fault> {
        let prefix = row::element_prefix(element);
        let Some(keys) = rows.keys_of(&prefix)? else { return Parts::read(rows, element) };
        let mut parts = Parts { element: element.clone(), prefix, live: Vec::with_capacity(keys.len()) };
        for key in keys {
            if let Some(record) = rows.get(&key)? {
                parts.add((key, record));
            }
        }
        Ok(parts)
    }

    pub(crate) fn add(&mut self, (key, record): (Bytes, Record)) {
        let part = row::split_part(&key).filter(|(prefix, _)| *prefix == self.prefix).map(|(_, part)| part);
        self.live.extend(part.filter(|_| record.live().is_some()).map(|part| LivePart { key, part, record }));
    }

    pub(crate) fn find(&self, writer: Writer, slot: Slot) -> Option<&LivePart> {
        self.live.iter().find(|live| live.part == Part { writer, slot })
    }

    /// Returns the latest version of a writer's sum that a removal has seen.
    pub(crate) fn removed(&self, writer: Writer) -> Option<Count> {
        Count::of(&self.find(writer, Slot::Removed)?.record)
    }

    /// Returns the latest version of a writer's sum that was removed, or is known to have ended.
    pub(crate) fn gone(&self, writer: Writer, cut: Hlc) -> Option<Count> {
        let ended = self.find(writer, Slot::Ended).and_then(|note| Count::of(&note.record));
        ended
            .filter(|note| note.stamp.hlc < cut)
            .into_iter()
            .chain(self.removed(writer))
            .max_by_key(|note| note.stamp)
    }

    /// Returns a writer's sum, and the part of it that was removed. `None` if none of its additions counts.
    pub(crate) fn sum(&self, writer: Writer, cut: Hlc) -> Option<(Count, i128)> {
        let row = self.find(writer, Slot::Sum).filter(|row| !row.has_ended(cut))?;
        let count = Count::of(&row.record)?;
        match self.gone(writer, cut) {
            Some(removed) if removed.stamp >= row.record.stamp => None,
            Some(removed) if removed.stamp >= count.stamp => Some((count, removed.sum)),
            // The writer has begun another sum since.
            _ => Some((count, 0)),
        }
    }

    /// Returns whether an addition is in the part of its writer's sum that counts.
    pub(crate) fn contains(&self, Reversal { writer, stamp, .. }: Reversal, cut: Hlc) -> bool {
        self.sum(writer, cut).is_some_and(|(count, _)| count.stamp <= stamp)
            && self.find(writer, Slot::Sum).is_some_and(|sum| stamp <= sum.record.stamp)
            && self.gone(writer, cut).is_none_or(|removed| removed.stamp < stamp)
    }

    /// Returns the sum to which a row refers, if the row is a reversal whose addition has arrived.
    pub(crate) fn reversed_sum(&self, row: &LivePart) -> Option<&LivePart> {
        let reversal = (row.part.slot == Slot::Reversal).then(|| Reversal::of(&row.record))??;
        self.find(reversal.writer, Slot::Sum).filter(|sum| reversal.stamp <= sum.record.stamp)
    }

    /// Returns the version and the value of the element, if it exists.
    ///
    /// Of several values, the latest one counts. Sums are added to it. If it is no number, then the value and the sums
    /// were written at the same time, and the later of the two counts.
    pub(crate) fn fold(&self, cut: Hlc) -> Option<(Stamp, Bytes)> {
        let of = |slot| self.live.iter().filter(move |live| live.part.slot == slot && !live.has_ended(cut));
        let value = of(Slot::Value).filter_map(|live| Some((live.record.stamp, live.record.live()?.clone()))).max();
        let sums = of(Slot::Sum).filter_map(|live| {
            let (count, removed) = self.sum(live.part.writer, cut)?;
            Some((live.record.stamp, count.sum.saturating_sub(removed)))
        });
        let add = |one: (Stamp, i128), other: (Stamp, i128)| (one.0.max(other.0), one.1.saturating_add(other.1));
        let reversals =
            of(Slot::Reversal).filter_map(|live| Reversal::of(&live.record)).filter(|it| self.contains(*it, cut));
        let Some(sums) = sums.chain(reversals.map(|it| (it.stamp, -i128::from(it.amount)))).reduce(add) else {
            return value;
        };
        let (stamp, total) = match value {
            Some((stamp, value)) => match number(&value) {
                Some(base) => add(sums, (stamp, base)),
                None if stamp > sums.0 => return Some((stamp, value)),
                None => sums,
            },
            None => sums,
        };
        Some((stamp, total.to_string().into()))
    }
}

/// Returns the live record of a value's lifetime.
pub(crate) fn life_record(rows: &dyn Rows, key: &[u8]) -> Result<Option<Record>, Fault> {
    Ok(rows.get(&row::life_key(key))?.filter(|record| record.live().is_some()))
}

/// Returns the lifetime of a value.
pub(crate) fn life(rows: &dyn Rows, key: &[u8]) -> Result<Life, Fault> {
    Ok(life_of(life_record(rows, key)?.as_ref()))
}

pub(crate) fn life_of(record: Option<&Record>) -> Life {
    Life::of(record.map(|record| &record.body))
}

/// The rows that belong together.
#[derive(Debug)]
pub(crate) enum Group {
    /// The lifetime of the value with this key. The record may be a tombstone.
    Life(Bytes, Record),
    /// The rows of an element. It may have no live one.
    Element(Parts),
}

impl Group {
    /// Returns the key of the value.
    pub(crate) fn key(&self) -> &Bytes {
        match self {
            Group::Life(key, _) => key,
            Group::Element(parts) => &parts.element.key,
        }
    }

    /// Returns the position of the first row.
    pub(crate) fn position(&self) -> Bytes {
        match self {
            Group::Life(key, _) => row::life_key(key),
            Group::Element(parts) => parts.prefix.clone(),
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        match self {
            Group::Life(_, record) => record.live().is_some(),
            Group::Element(parts) => !parts.live.is_empty(),
        }
    }
}

/// The groups in a range of rows, in order.
pub(crate) struct Groups<'a>(Peekable<RowIter<'a>>);

impl<'a> Groups<'a> {
    pub(crate) fn new(rows: &'a dyn Rows, range: &KeyRange) -> Result<Groups<'a>, Fault> {
        Ok(Groups(rows.range(range)?.peekable()))
    }

    pub(crate) fn next(&mut self) -> Result<Option<Group>, Fault> {
        while let Some((key, record)) = self.0.next().transpose()? {
            let (element, prefix) = match (row::Row::parse(&key), row::split_part(&key)) {
                (Some(row::Row::Life(key)), _) => return Ok(Some(Group::Life(key, record))),
                (Some(row::Row::Part(element, _)), Some((prefix, _))) => (element, key.slice_ref(prefix)),
                _ => continue,
            };
            let mut parts = Parts { element, prefix, live: Vec::new() };
            parts.add((key, record));
            // A row that cannot be read may belong to this element.
            while let Some(row) =
                self.0.next_if(|row| row.as_ref().map_or(true, |row| row.0.starts_with(&parts.prefix)))
            {
                parts.add(row?);
            }
            return Ok(Some(Group::Element(parts)));
        }
        Ok(None)
    }

    /// Returns the next group that has a live row.
    pub(crate) fn next_live(&mut self) -> Result<Option<Group>, Fault> {
        loop {
            match self.next()? {
                Some(group) if !group.is_live() => {}
                found => return Ok(found),
            }
        }
    }
}
