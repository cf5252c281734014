//! The number of elements in a set or a map. A strong replica counts a large value once, and then follows its changes.
//! Other readers have no table, and use the counts of the parts that have not changed.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{Hlc, ItemScan, KeyPage, KeyRange, Kind, Rules, WayInBug, portion::Portion, row};
use duet_store::{Count, Table, Tally, View};

use crate::{
    Fault, Rows, Stored,
    parts::{Group, Groups, Parts, life},
    read::check_kind,
};

/// The elements that one request counts. Other requests of the namespace wait meanwhile.
const COUNTED: Portion = Portion::new("counted elements", 16_384, 2);
/// A smaller value is counted for each request.
const LARGE: Portion = Portion::new("elements of a large value", 64, 1);

/// Counts the next elements of a value. The rest of the page begins with the position of the next request.
pub(crate) fn count(rows: &dyn Rows, key: &Bytes, kind: Kind, scan: &ItemScan) -> Result<KeyPage, Fault> {
    let all = row::rows_of_kinds(key, kind, kind);
    let cut = life(rows, key)?.cut;
    let page = |count, next: Option<Bytes>| KeyPage {
        count,
        rest: next.map(|start| KeyRange { start, end: None }),
        ..KeyPage::default()
    };

    let known = rows.table().and_then(|table| table.tallies().take(&all.start)).filter(|tally| tally.cut == cut);
    let mut tally = known.unwrap_or_else(|| Tally { cut, uncounted: Some(all.start.clone()), ..Tally::default() });
    settle(rows, &mut tally)?;
    tally.unread_changes = 0;

    let answer = if scan.from.is_empty() || tally.uncounted.as_ref() == Some(&scan.from) {
        // The client has the count up to its position.
        let told = if scan.from.is_empty() { 0 } else { tally.count };
        if let Some(start) = tally.uncounted.take() {
            let (count, next) = count_part(rows, &KeyRange { start, end: all.end }, cut)?;
            tally.count += count;
            tally.uncounted = next;
        }
        page(tally.count - told, tally.uncounted.clone())
    } else {
        let (count, next) =
            count_part(rows, &KeyRange { start: all.start.clone().max(scan.from.clone()), end: all.end }, cut)?;
        page(count, next)
    };

    if let Some(table) = rows.table().filter(|_| tally.count >= LARGE.get() as u64) {
        table.tallies().keep(all.start, tally);
    }
    if answer == KeyPage::default() && scan.from.is_empty() {
        check_kind(rows, key, kind, cut, Rules::NEWEST)?;
    }
    Ok(answer)
}

/// Adds the changed rows of a table to its tallies, if they are many. A tally whose rows cannot be read is dropped.
pub fn settle_tallies(view: &dyn View, table: &Table) {
    let due = table.tallies().take_due();
    for (prefix, mut tally) in due {
        if settle(&Stored::of(view, table), &mut tally).is_ok() {
            table.tallies().keep(prefix, tally);
        }
    }
}

/// Returns the number of elements at the beginning of a range of rows, and the position of the rest.
fn count_part(rows: &dyn Rows, range: &KeyRange, cut: Hlc) -> Result<(u64, Option<Bytes>), Fault> {
    let most = COUNTED.get() as u64;
    let count = match rows.counts(range).filter(|_| rows.table().is_none()) {
        Some((counts, namespace)) => {
            // A client chooses the start. A part that began among the rows of an element would count that element twice.
            let Some(first) = Groups::new(rows, range)?.next()? else { return Ok((0, None)) };
            let range = KeyRange { start: first.position(), end: range.end.clone() };
            counts.with_cut(cut).count(namespace, &range, most, |part, most| count_first(rows, part, cut, most))?
        }
        None => count_first(rows, range, cut, most)?,
    };
    Ok((count.found, count.next))
}

fn count_first(rows: &dyn Rows, range: &KeyRange, cut: Hlc, most: u64) -> Result<Count, Fault> {
    let mut groups = Groups::new(rows, range)?;
    let mut count = Count::default();
    while let Some(group) = groups.next()? {
        if count.passed == most {
            return Ok(Count { next: Some(group.position()), ..count });
        }
        count.passed += 1;
        count.found += u64::from(matches!(group, Group::Element(parts) if parts.fold(cut).is_some()));
    }
    Ok(count)
}

/// Compares each changed element with its earlier rows.
fn settle(rows: &dyn Rows, tally: &mut Tally) -> Result<(), Fault> {
    let replaced = std::mem::take(&mut tally.replaced);
    if WayInBug::SizesStand.is_planted() {
        return Ok(());
    }
    let prefixes =
        BTreeSet::from_iter(replaced.keys().filter_map(|key| Some(key.slice_ref(row::split_part(key)?.0))));
    for element in prefixes.iter().filter_map(row::element_of) {
        let mut parts = Parts::read(rows, &element)?;
        let exists = parts.fold(tally.cut).is_some();

        parts.live.retain(|live| !replaced.contains_key(&live.key));
        let prefix = parts.prefix.clone();
        for (key, old) in replaced.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)) {
            old.iter().for_each(|old| parts.add((key.clone(), old.clone())));
        }
        let existed = parts.fold(tally.cut).is_some();
        tally.count = (tally.count + u64::from(exists)).saturating_sub(existed.into());
    }
    Ok(())
}
