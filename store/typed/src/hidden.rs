//! The rows that wait for their sweep. Users can neither see nor delete them, so the quotas of keys and bytes leave them
//! out. So they do with the marks of outboxes and the copies of refusals. Receipts take space, but are no keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{Hidden, KeyRange, NamespaceId, Record, row};
use duet_store::{Family, View, layout, live_size};

use crate::{
    Fault, Rows, Stored,
    parts::{Group, Groups, life_of, life_record},
};

/// Counts the hidden rows of a namespace. It reads all values that have such a row.
///
/// # Errors
/// If the rows cannot be read.
pub fn hidden(view: &dyn View, namespace: NamespaceId) -> Result<Hidden, Fault> {
    let (from, to) = layout::prefix_range(layout::litter_prefix(namespace));
    let mut keys = BTreeSet::new();
    for listed in view.scan(Family::Namespace, &from, Some(&to))? {
        keys.insert(Bytes::copy_from_slice(&row::owner(&layout::split_litter_key(&listed?.0)?.1)));
    }
    let rows = Stored::new(view, namespace);
    let mut hidden = Hidden::default();
    keys.into_iter().try_for_each(|key| count_value(&rows, key, &mut hidden))?;
    for found in rows.range(&KeyRange::prefix(row::RECEIPTS))? {
        hidden.keys += u64::from(found?.1.live().is_some());
    }
    for found in rows.range(&KeyRange::prefix(row::OUTBOX_MARKS))? {
        let (key, record) = found?;
        hidden.keys += u64::from(record.live().is_some());
        hidden.bytes += live_size(&key, Some(&record));
    }
    Ok(hidden)
}

fn count_value(rows: &dyn Rows, key: Bytes, hidden: &mut Hidden) -> Result<(), Fault> {
    let mut count = |row: &Bytes, record: &Record| {
        hidden.keys += 1;
        hidden.bytes += (row.len() + record.live().map_or(0, Bytes::len)) as u64;
    };
    let life = life_record(rows, &key)?;
    let cut = life_of(life.as_ref()).cut;
    let mut is_empty = true;
    let mut groups = Groups::new(rows, &row::rows_of(&KeyRange::key(key.clone())))?;
    while let Some(group) = groups.next_live()? {
        let Group::Element(parts) = group else { continue };
        let exists = parts.fold(cut).is_some();
        is_empty &= !exists;
        for live in parts.live.iter().filter(|live| !exists || live.has_ended(cut) || live.part.slot.is_note()) {
            count(&live.key, &live.record);
        }
    }
    if let Some(life) = life.filter(|_| is_empty) {
        count(&row::life_key(&key), &life);
    }
    Ok(())
}
