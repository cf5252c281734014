//! One page of a scan, as both engines answer it.

use bytes::Bytes;
use duet_proto::{
    Cursor, Entry, EpochId, KeyRange, Outcome, Record, ScanLimit, limits, next_key,
    portion::{PAGE_BYTES, PAGE_PASSED},
};

use crate::{Overlay, ReadError, View, plain_records};

/// Returns a page of the plain values of a range, after a cursor. `seen` gets each record that the page depends on,
/// including tombstones: the absence of a key is an observation, too.
///
/// # Errors
/// The key that cannot be read, with the reason. The key is empty if the store has failed.
pub fn scan_page(
    view: &dyn View,
    EpochId { namespace, epoch }: EpochId,
    (range, limit, cursor): (&KeyRange, ScanLimit, Option<&Cursor>),
    time_ms: u64,
    mut seen: impl FnMut(&Record),
) -> Result<Outcome, (Bytes, ReadError)> {
    let after = cursor.map_or_else(Bytes::new, |cursor| next_key(&cursor.last));
    let rest = KeyRange { start: after.max(range.start.clone()), end: range.end.clone() };
    let most = limit.entries.min(limits::SCAN_ENTRIES) as usize;
    let room = PAGE_BYTES.get().min(limit.bytes as usize);
    let mut entries = Vec::<Entry>::new();
    let mut size = 0;
    let mut passed = 0;
    for found in plain_records(view, namespace, &rest, Overlay::new()) {
        let (key, record) = found.map_err(|error| (Bytes::new(), error.into()))?;
        let record = record.map_err(|error| (key.clone(), error.into()))?.at(&key, time_ms);
        let Some(value) = record.live() else {
            seen(&record);
            passed += 1;
            if passed == PAGE_PASSED.get() {
                return Ok(Outcome::Page { entries, next: Some(Cursor { epoch, last: key }) });
            }
            continue;
        };
        let value = if limit.keys_only { Bytes::new() } else { value.clone() };
        size += key.len() + value.len();
        // A page contains at least one entry, so that the scan progresses.
        if let Some(last) = entries.last().filter(|_| entries.len() >= most || size > room) {
            let next = Some(Cursor { epoch, last: last.key.clone() });
            return Ok(Outcome::Page { entries, next });
        }
        seen(&record);
        entries.push(Entry { key, stamp: record.stamp, value });
    }
    Ok(Outcome::Page { entries, next: None })
}
