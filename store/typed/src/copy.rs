//! The entries that a site holds, and their comparison with those of its centre.
//!
//! An *entry* is a plain value, a folded element, or the TTL of a typed value. Its *place* is the key under which a feed names it.
//! The records of a copy fold to the entries from which they were made, so both sides use the same functions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{
    Attributes, Body, Expiry, KeyRange, Record, Stamp, next_key,
    row::{self, Life, Part, Slot, Writer},
    sites::{Changes, Copied, Probe, Span, Verdict},
};

use crate::{
    Fault, Rows,
    parts::{Group, Groups, life, life_of},
};

/// Entries in the order of their places.
pub type Entries<'a> = Box<dyn Iterator<Item = Result<Copied, Fault>> + 'a>;

/// Returns the places of some keys. Each range has either plain or typed entries.
pub fn places_of(keys: &[KeyRange]) -> impl Iterator<Item = KeyRange> {
    keys.iter().flat_map(|keys| row::plain_parts(keys).chain([row::rows_of(keys)]))
}

/// Returns the entries in a part of one range of [`places_of`].
///
/// # Errors
/// If the store cannot be read.
pub fn entries<'a>(rows: &'a dyn Rows, places: &KeyRange) -> Result<Entries<'a>, Fault> {
    if !row::is_reserved(&places.start) {
        let live = rows.range(places)?.filter_map(|row| row.map(|(key, record)| plain(key, &record)).transpose());
        return Ok(Box::new(live));
    }

    let mut groups = Groups::new(rows, places)?;
    let mut current: Option<(Bytes, Life)> = None;
    let mut next = move || {
        while let Some(group) = groups.next_live()? {
            let found = match group {
                Group::Life(key, record) => lifetime(&key, &life_of(Some(&record))),
                Group::Element(parts) => {
                    let key = &parts.element.key;
                    let known = current.take().filter(|(of, _)| of == key);
                    let known = known.map_or_else(|| life(rows, key).map(|life| (key.clone(), life)), Ok)?;
                    let folded = parts.fold(current.insert(known).1.cut);
                    folded.map(|(stamp, value)| Copied { place: parts.prefix, stamp, value, deadline_ms: None })
                }
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    };
    Ok(Box::new(std::iter::from_fn(move || next().transpose())))
}

fn plain(place: Bytes, record: &Record) -> Option<Copied> {
    // The end of a lease moves without a change in the feed.
    let deadline_ms = record.deadline().filter(|_| matches!(record.body.attributes().expiry, Some(Expiry::At(_))));
    Some(Copied { place, stamp: record.stamp, value: record.live()?.clone(), deadline_ms })
}

fn lifetime(key: &[u8], life: &Life) -> Option<Copied> {
    let deadline_ms = Some(life.deadline_ms.filter(|_| !life.is_provisional)?);
    Some(Copied { place: row::life_key(key), stamp: Stamp::default(), value: Bytes::new(), deadline_ms })
}

/// Returns the key of the record that holds a place in a copy.
#[must_use]
pub fn key_of(place: &Bytes) -> Bytes {
    let part = Part { writer: Writer::default(), slot: Slot::Value };
    row::element_of(place).map_or_else(|| place.clone(), |element| row::part_key(&element, part))
}

/// Returns the record that holds an entry in a copy.
#[must_use]
pub fn record_of(Copied { place, stamp, value, deadline_ms }: Copied) -> Record {
    let body = match row::is_life(&place) {
        true => Life { deadline_ms, ..Life::default() }.body(),
        false => Body::new(value, Attributes { expiry: deadline_ms.map(Expiry::At), revisions: None }),
    };
    Record { stamp, body }
}

/// Returns the present state of the keys that a feed has named, or `None` if it has more than `room` bytes.
///
/// # Errors
/// If the store cannot be read.
pub fn changes(rows: &dyn Rows, named: &BTreeSet<Bytes>, mut room: usize) -> Result<Option<Changes>, Fault> {
    let mut changes = Changes::default();
    for key in named {
        let owner = || Bytes::from(row::owner(key).into_owned());
        let (place, found): (_, Entries<'_>) = if !row::is_reserved(key) {
            (Some(key.clone()), Box::new(rows.get(key)?.and_then(|it| plain(key.clone(), &it)).map(Ok).into_iter()))
        } else if row::is_life(key) {
            changes.cleared.push(owner());
            (None, entries(rows, &row::rows_of(&KeyRange::key(owner())))?)
        } else if row::is_renewal(key) {
            let found = lifetime(&owner(), &life(rows, &owner())?);
            (Some(row::life_key(&owner())), Box::new(found.map(Ok).into_iter()))
        } else {
            (Some(key.clone()), entries(rows, &KeyRange::prefix(key.clone()))?)
        };

        let before = changes.entries.len();
        for entry in found {
            let entry = entry?;
            let Some(left) = room.checked_sub(entry.size()) else { return Ok(None) };
            room = left;
            changes.entries.push(entry);
        }
        changes.gone.extend(place.filter(|_| changes.entries.len() == before));
    }
    Ok(Some(changes))
}

/// The work that is left for one page.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The bytes that it may read.
    pub read: usize,
    /// The bytes that it may return.
    pub returned: usize,
}

impl Budget {
    /// Returns whether the page is full.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.read == 0 || self.returned == 0
    }
}

/// Divides some places into spans with `size` entries each, and returns up to `most` of them. The last result is the rest.
/// With a size of 1, a single span has the hashes of up to `most` entries.
///
/// # Errors
/// If the store cannot be read.
pub fn describe(
    rows: &dyn Rows,
    places: &KeyRange,
    size: usize,
    most: usize,
) -> Result<(Vec<Span>, Option<KeyRange>), Fault> {
    let mut spans = Vec::new();
    let mut start = places.start.clone();
    let mut hashes = Vec::new();
    let probe = |hashes: Vec<[u8; 8]>| match size == 1 || hashes.is_empty() {
        true => Probe::Hashes(hashes),
        false => Probe::Digest(hashes.len() as u32, hashes.into_iter().fold([0; 8], add)),
    };

    for entry in entries(rows, places)? {
        let entry = entry?;
        if hashes.len() == if size == 1 { most } else { size } {
            let begun = std::mem::replace(&mut start, entry.place.clone());
            let places = KeyRange { start: begun, end: Some(start.clone()) };
            spans.push(Span { places, probe: probe(std::mem::take(&mut hashes)) });
            if size == 1 || spans.len() == most {
                break;
            }
        }
        hashes.push(entry.hash());
    }

    let rest = KeyRange { start, end: places.end.clone() };
    if hashes.is_empty() && !spans.is_empty() {
        return Ok((spans, Some(rest)));
    }
    spans.push(Span { places: rest, probe: probe(hashes) });
    Ok((spans, None))
}

/// Compares a span of a site with these rows.
///
/// # Errors
/// If the store cannot be read.
pub fn compare(rows: &dyn Rows, Span { places, probe }: &Span, budget: &mut Budget) -> Result<Verdict, Fault> {
    // Even an empty span costs a seek.
    budget.read = budget.read.saturating_sub(SEEK_BYTES);
    let mut entries = entries(rows, places)?;
    match probe {
        Probe::Digest(count, digest) => {
            let mut found = (0, [0; 8]);
            for entry in entries.take(DIGESTED.min(*count as usize) + 1) {
                let entry = entry?;
                budget.read = budget.read.saturating_sub(entry.size());
                found = (found.0 + 1, add(found.1, entry.hash()));
            }
            Ok(if found == (*count, *digest) { Verdict::Same } else { Verdict::Differs })
        }
        Probe::Hashes(hashes) => {
            let mut unknown = BTreeMap::from_iter(hashes.iter().zip(0..));
            let mut new = Vec::new();
            let mut rest = None;
            while let Some(entry) = entries.next().transpose()? {
                budget.read = budget.read.saturating_sub(entry.size());
                let after = place_after(&entry.place);
                if unknown.remove(&entry.hash()).is_none() {
                    budget.returned = budget.returned.saturating_sub(entry.size());
                    new.push(entry);
                }
                if budget.is_spent() {
                    rest = Some(after);
                    break;
                }
            }
            Ok(Verdict::Patch { new, unknown: unknown.into_values().collect(), rest })
        }
    }
}

/// The most entries in one digest.
pub const DIGESTED: usize = 1024;
const SEEK_BYTES: usize = 1 << 10;

/// Returns the first place after one. All rows of an element begin with its place.
fn place_after(place: &Bytes) -> Bytes {
    let after_rows = || KeyRange::prefix(place.clone()).end;
    row::is_reserved(place).then(after_rows).flatten().unwrap_or_else(|| next_key(place))
}

fn add(one: [u8; 8], other: [u8; 8]) -> [u8; 8] {
    u64::from_le_bytes(one).wrapping_add(u64::from_le_bytes(other)).to_le_bytes()
}
