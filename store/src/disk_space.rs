//! The disk space of a namespace: its records and tombstones, its history and leases, and their indexes.
//!
//! The Raft log and the answers for retries are left out. Both have limits of their own, and no user can delete them.

use duet_proto::NamespaceId;

use crate::{Family, RowRange, Store, StoreError, layout};

/// The first kind of the rows in [`Family::Namespace`] that count. `specs/data-layout.md` lists the kinds.
const FIRST_KIND: u8 = 0x15;
/// Up to so many rows and bytes of a family are counted exactly. Beyond that, the store estimates the size.
const COUNTED_ROWS: usize = 50_000;
const COUNTED_BYTES: u64 = 16 << 20;

/// The disk space of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Its size.
    pub bytes: u64,
    /// Whether that is the size of table files. It includes replaced rows until a compaction removes them.
    pub is_estimate: bool,
}

/// Returns the rows that count.
#[must_use]
pub fn ranges(namespace: NamespaceId) -> [RowRange; 3] {
    let (from, to) = layout::prefix_range(layout::namespace_prefix(namespace));
    [
        (Family::Namespace, layout::namespace_key(namespace, FIRST_KIND, &[]), to.clone()),
        (Family::Origin, from.clone(), to.clone()),
        (Family::Data, from, to),
    ]
}

/// Measures a namespace. This takes up to some tens of milliseconds.
///
/// # Errors
/// If the store cannot be read.
pub fn measure(store: &dyn Store, namespace: NamespaceId) -> Result<DiskSpace, StoreError> {
    let mut space = DiskSpace::default();
    for range @ (family, from, to) in &ranges(namespace) {
        let mut bytes = 0;
        for (number, row) in store.scan(*family, from, Some(to))?.enumerate() {
            let (key, value) = row?;
            bytes += (key.len() + value.len()) as u64;
            if (number >= COUNTED_ROWS || bytes >= COUNTED_BYTES)
                && let Some(estimate) = store.table_bytes(range)
            {
                bytes = bytes.max(estimate);
                space.is_estimate = true;
                break;
            }
        }
        space.bytes += bytes;
    }
    Ok(space)
}
