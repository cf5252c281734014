//! Rows of the node that help its next start, but that it can do without.

use duet_proto::frame;
use duet_store::{Batch, Family, StoreError, View, layout};
use serde::{Serialize, de::DeserializeOwned};

/// Returns a note, unless it is missing or damaged.
pub(crate) fn read<T: DeserializeOwned>(store: &dyn View, key: &[u8]) -> Result<Option<T>, StoreError> {
    let row = store.get(Family::Node, key)?;
    Ok(row.and_then(|row| frame::decode(&layout::unguard(key, &row).ok()?).ok()))
}

pub(crate) fn put(batch: &mut Batch, key: &'static [u8], note: &impl Serialize) {
    batch.put(Family::Node, key, layout::guard(key, &frame::encode(note)));
}
