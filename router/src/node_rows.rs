//! The encoding of the node's own rows: a frame with a checksum.

use bytes::Bytes;
use duet_proto::frame;
use duet_store::{Batch, Family, StoreError, View, layout};
use serde::{Serialize, de::DeserializeOwned};

pub(crate) fn put(batch: &mut Batch, key: Bytes, value: &impl Serialize) {
    let value = layout::guard(&key, &frame::encode(value));
    batch.put(Family::Node, key, value);
}

/// Reads the rows of one owner, which its errors name.
pub(crate) struct Reader {
    pub(crate) owner: &'static str,
}

impl Reader {
    pub(crate) fn get<T: DeserializeOwned>(&self, store: &dyn View, key: &[u8]) -> Result<Option<T>, StoreError> {
        store.get(Family::Node, key)?.map(|value| self.decode(key, &value)).transpose()
    }

    pub(crate) fn decode<T: DeserializeOwned>(&self, key: &[u8], value: &Bytes) -> Result<T, StoreError> {
        frame::decode(&layout::unguard(key, value)?).map_err(|error| self.unreadable(&error))
    }

    pub(crate) fn unreadable(&self, error: &duet_proto::Error) -> StoreError {
        StoreError::corrupt(format!("a row of {} cannot be read: {error}", self.owner))
    }
}
