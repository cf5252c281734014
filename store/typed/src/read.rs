//! Reads of typed values.

use bytes::Bytes;
use duet_proto::{
    ActionResult, Attributes, Element, Entry, Error, Expiry, Hlc, Item, ItemPage, ItemScan, KeyRange, Kind, Resource,
    Rules, ScanLimit, TypedAction, limits,
    portion::{PAGE_BYTES, PAGE_PASSED},
    row::{self, Life},
};

use crate::{
    Fault, Rows,
    once::last_run,
    parts::{Group, Groups, Parts, life, life_of},
};

/// Without [`Rules::checks_types_fully`], the search for the type of a key gives up after this many elements that have ended.
const ENDED_ELEMENTS: usize = 256;

/// Returns an element, if it exists.
///
/// # Errors
/// If its rows cannot be read.
pub fn get(rows: &dyn Rows, element: &Element) -> Result<Option<Item>, Fault> {
    let parts = Parts::read(rows, element)?;
    if parts.live.is_empty() {
        return Ok(None);
    }
    Ok(item(parts, &life(rows, &element.key)?))
}

/// Runs an action that changes nothing.
///
/// # Errors
/// [`Fault`], also for a write.
pub fn read(rows: &dyn Rows, action: &TypedAction) -> Result<ActionResult, Fault> {
    read_at(rows, action, Rules::NEWEST)
}

/// Runs an action that changes nothing, by the rules of a feature level.
pub(crate) fn read_at(rows: &dyn Rows, action: &TypedAction, rules: Rules) -> Result<ActionResult, Fault> {
    let found = find(rows, action)?;
    if let TypedAction::Get(Element { key, kind, .. }) | TypedAction::List { from: Element { key, kind, .. }, .. } =
        action
        && rules.checks_types_fully()
        && matches!(&found, ActionResult::Read { entries, .. } if entries.is_empty())
    {
        check_kind(rows, key, *kind, life(rows, key)?.cut, rules)?;
    }
    Ok(found)
}

fn find(rows: &dyn Rows, action: &TypedAction) -> Result<ActionResult, Fault> {
    match action {
        TypedAction::Get(element) => Ok(result(get(rows, element)?, false)),
        TypedAction::Receipt(element, id) => {
            let item = |(stamp, amount): (_, i64)| Item::new(element.clone(), amount.to_string().into(), stamp, None);
            Ok(result(last_run(rows, element, id)?.map(item), false))
        }
        TypedAction::List { from, limit } => {
            let (entries, bytes) = match *limit {
                0 => (limits::SCAN_ENTRIES, limits::TXN_BYTES as u32),
                limit => (limit.min(limits::SCAN_ENTRIES), PAGE_BYTES.get() as u32),
            };
            let range =
                KeyRange { start: row::element_prefix(from), ..row::rows_of_kinds(&from.key, from.kind, from.kind) };
            let page = items(rows, range, ScanLimit { entries, bytes, keys_only: false }, usize::MAX)?;
            if *limit == 0 && page.next.is_some() {
                let what = Resource::TransactionOps;
                let limit = page.items.len() as u64;
                return Err(Error::TooLarge { what, size: limit + 1, limit }.into());
            }
            Ok(result(page.items, page.next.is_some()))
        }
        _ => Err(Error::InvalidRequest { why: "a write was sent as a read".into() }.into()),
    }
}

/// Returns a page of elements. It ends early after [`limits::SCAN_PASSED`] elements that were removed or have ended.
///
/// # Errors
/// If the rows cannot be read, or the key has only another type than the scan asks for.
pub fn page(rows: &dyn Rows, scan: &ItemScan) -> Result<ItemPage, Fault> {
    let range = match scan.kind.zip(scan.range.only_key()) {
        Some((kind, key)) => row::rows_of_kinds(key, kind, kind),
        None => row::rows_of(&scan.range),
    };
    let range = KeyRange { start: range.start.max(scan.from.clone()), end: range.end };
    let limit = ScanLimit { bytes: scan.limit.bytes.min(PAGE_BYTES.get() as u32), ..scan.limit };
    let page = items(rows, range, limit, PAGE_PASSED.get())?;
    if let Some((kind, key)) =
        scan.kind.zip(scan.range.only_key()).filter(|_| page == ItemPage::default() && scan.from.is_empty())
    {
        check_kind(rows, key, kind, life(rows, key)?.cut, Rules::NEWEST)?;
    }
    Ok(page)
}

/// Checks that a key may get a plain value at a time.
///
/// # Errors
/// [`Error::WrongType`] if it has a typed one.
pub fn check_plain(rows: &dyn Rows, key: &Bytes, time: Hlc, rules: Rules) -> Result<(), Fault> {
    if is_plain(rows, key)? {
        return Ok(());
    }
    match kind_among(rows, key, &Kind::ALL, life(rows, key)?.at(time).cut, rules)? {
        None => Ok(()),
        found => Err(Error::wrong_type(key, found).into()),
    }
}

pub(crate) fn is_plain(rows: &dyn Rows, key: &Bytes) -> Result<bool, Fault> {
    Ok(rows.get(key)?.is_some_and(|record| record.live().is_some()))
}

/// Refuses a second type for a key. If two sides of a partition have chosen differently, both values can be used.
pub(crate) fn check_kind(rows: &dyn Rows, key: &Bytes, kind: Kind, cut: Hlc, rules: Rules) -> Result<(), Fault> {
    let mut other = is_plain(rows, key)?.then_some(None);
    for kinds in Kind::ALL.split(|other| *other == kind) {
        if let Some((first, last)) = kinds.first().zip(kinds.last())
            && !rows.is_gap(&row::rows_of_kinds(key, *first, *last))?
        {
            other = other.or(kind_among(rows, key, kinds, cut, rules)?.map(Some));
        }
    }
    match other {
        Some(found) if kind_among(rows, key, &[kind], cut, rules)?.is_none() => {
            Err(Error::wrong_type(key, found).into())
        }
        _ => Ok(()),
    }
}

/// Returns the first of some adjacent types that a key has.
pub(crate) fn kind_among(
    rows: &dyn Rows,
    key: &[u8],
    kinds: &[Kind],
    cut: Hlc,
    rules: Rules,
) -> Result<Option<Kind>, Fault> {
    let Some((first, last)) = kinds.first().zip(kinds.last()) else { return Ok(None) };
    let most = if rules.checks_types_fully() { usize::MAX } else { ENDED_ELEMENTS };
    first_kind(rows, &row::rows_of_kinds(key, *first, *last), cut, most)
}

/// Returns whether a key has a typed value without a TTL.
///
/// # Errors
/// If the rows cannot be read.
pub fn is_permanent(rows: &dyn Rows, key: &[u8], time: Hlc) -> Result<bool, Fault> {
    let life = life(rows, key)?.at(time);
    Ok(life.deadline_ms.is_none() && kind_among(rows, key, &Kind::ALL, life.cut, Rules::NEWEST)?.is_some())
}

/// Returns whether the key of an element has another one.
pub(crate) fn has_other_element(rows: &dyn Rows, element: &Element, cut: Hlc) -> Result<bool, Fault> {
    let all = row::rows_of_kinds(&element.key, Kind::Counter, Kind::Set);
    let own = KeyRange::prefix(row::element_prefix(element));
    // Elements that are removed in their order leave their tombstones before this one.
    let after = KeyRange { start: own.end.unwrap_or_default(), end: all.end };
    let before = KeyRange { start: all.start, end: Some(own.start) };
    Ok(first_kind(rows, &after, cut, usize::MAX)?.is_some() || first_kind(rows, &before, cut, usize::MAX)?.is_some())
}

/// Returns the type of the first element in a range of rows. It looks at no more than `most` elements.
fn first_kind(rows: &dyn Rows, range: &KeyRange, cut: Hlc, most: usize) -> Result<Option<Kind>, Fault> {
    let mut groups = Groups::new(rows, range)?;
    for _ in 0..most {
        match groups.next_live()? {
            Some(Group::Element(parts)) if parts.fold(cut).is_some() => return Ok(Some(parts.element.kind)),
            Some(_) => {}
            None => break,
        }
    }
    Ok(None)
}

/// Returns the result of an action that has found these elements.
pub(crate) fn result(items: impl IntoIterator<Item = Item>, more: bool) -> ActionResult {
    let mut entries = Vec::new();
    let mut attributes = Vec::new();
    for Item { element, value, stamp, deadline_ms, .. } in items {
        let ends = deadline_ms.map(|at_ms| Attributes { expiry: Some(Expiry::At(at_ms)), revisions: None });
        attributes.extend(ends.map(|ends| (entries.len() as u32, ends)));
        entries.push(Entry { key: element.name, stamp, value });
    }
    ActionResult::Read { entries, attributes, more, total: None }
}

/// Returns the first element in a range of rows.
pub(crate) fn first_item(rows: &dyn Rows, range: KeyRange) -> Result<Option<Item>, Fault> {
    Ok(items(rows, range, ScanLimit { entries: 1, ..ScanLimit::default() }, PAGE_PASSED.get())?.items.pop())
}

/// Returns the first element of each type that a key has.
pub(crate) fn first_items(rows: &dyn Rows, key: &Bytes) -> Result<Vec<Item>, Fault> {
    let limit = ScanLimit { keys_only: true, bytes: u32::MAX, ..ScanLimit::default() };
    Ok(items(rows, row::rows_of(&KeyRange::key(key.clone())), limit, usize::MAX)?.items)
}

fn item(parts: Parts, life: &Life) -> Option<Item> {
    let (stamp, value) = parts.fold(life.cut)?;
    Some(Item::new(parts.element, value, stamp, life.deadline_ms))
}

/// Returns the first elements in a range of rows. It passes at most `passes` groups of rows without one.
fn items(rows: &dyn Rows, range: KeyRange, limit: ScanLimit, mut passes: usize) -> Result<ItemPage, Fault> {
    let mut groups = Groups::new(rows, &range)?;
    let mut page = ItemPage::default();
    let mut size = 0;
    let mut current: Option<(Bytes, Life)> = None;
    while let Some(group) = groups.next()? {
        let position = group.position();
        if passes == 0 {
            page.next = Some(position);
            break;
        }
        let found = match group {
            Group::Life(key, record) => {
                current = Some((key, life_of(Some(&record))));
                None
            }
            Group::Element(parts) => {
                let key = &parts.element.key;
                let known = match current.take() {
                    Some((of, life)) if of == key => life,
                    Some(_) => Default::default(),
                    // The range may begin after the lifetime of its first value.
                    None => life(rows, key)?,
                };
                let (_, life) = current.insert((key.clone(), known));
                item(parts, life)
            }
        };
        let Some(found) = found else {
            passes -= 1;
            continue;
        };
        let Element { key, kind, name } = &found.element;
        size += key.len() + name.len() + found.value.len();
        // One element always fits, so that the scan progresses.
        if !page.items.is_empty() && (page.items.len() >= limit.entries as usize || size > limit.bytes as usize) {
            page.next = Some(position);
            break;
        }
        if limit.keys_only && *kind != Kind::Counter {
            let start = row::rows_of_kinds(key, *kind, *kind).end.unwrap_or_default();
            groups = Groups::new(rows, &KeyRange { start, end: range.end.clone() })?;
        }
        page.items.push(found);
    }
    Ok(page)
}
