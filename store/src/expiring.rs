//! The keys in a namespace's two lists of values with a TTL.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::NamespaceId;

use crate::{Family, StoreError, View, layout};

/// Returns each key that has a value with a deadline, final or provisional, and some that had one.
///
/// # Errors
/// If the store cannot be read.
pub fn expiring_keys(
    view: &dyn View,
    namespace: NamespaceId,
) -> Result<impl Iterator<Item = Result<Bytes, StoreError>>, StoreError> {
    let mut provisional = provisional_keys(view, namespace)?.collect::<Result<BTreeSet<_>, _>>()?;
    let (from, to) = layout::prefix_range(layout::expiry_prefix(namespace));
    let mut rows = view.scan(Family::Namespace, &from, Some(&to))?.fuse();

    Ok(std::iter::from_fn(move || {
        let Some(row) = rows.next() else { return provisional.pop_first().map(Ok) };
        Some(row.and_then(|(row, _)| {
            let (_, key) = layout::split_expiry_key(&row)?;
            provisional.remove(&key);
            Ok(key)
        }))
    }))
}

/// Returns each key that has a provisional value, and some that had one. A key may be repeated.
///
/// # Errors
/// If the store cannot be read.
pub fn provisional_keys(
    view: &dyn View,
    namespace: NamespaceId,
) -> Result<impl Iterator<Item = Result<Bytes, StoreError>>, StoreError> {
    let (from, to) = layout::prefix_range(layout::provisional_prefix(namespace));
    let rows = view.scan(Family::Namespace, &from, Some(&to))?;
    Ok(rows.map(|row| Ok(layout::ProvisionalRow::decode(&row?.0)?.key)))
}
