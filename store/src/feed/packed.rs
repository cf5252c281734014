//! The changes of a commit in one piece of memory.
//!
//! Most changes are never read, and leave the feed long after they have left the processor's cache. To
//! free their keys and values one by one then costs more than a copy does now.

use bytes::Bytes;

use super::Update;

/// The lengths before each change: that of its key, and that of the rest.
const LENGTHS: usize = 8;
/// The usual size of the rest without its values.
const USUAL_REST: usize = 64;

/// For each change: two lengths, the key, and the rest in postcard.
pub(super) struct Packed(Bytes);

/// One change of a [`Packed`].
pub(super) struct PackedUpdate<'a> {
    pub(super) key: &'a [u8],
    pub(super) rest: &'a [u8],
}

impl Packed {
    pub(super) fn new(updates: &[Update]) -> Packed {
        let mut bytes = Vec::with_capacity(updates.iter().map(|update| LENGTHS + USUAL_REST + update.size()).sum());
        for Update { key, stamp, old, new, expired } in updates {
            let start = bytes.len();
            bytes.extend_from_slice(&[0; LENGTHS]);
            bytes.extend_from_slice(key);
            postcard::to_io(&(stamp, old, new, expired), &mut bytes).expect("plain data serializes into memory");
            let rest = bytes.len() - start - LENGTHS - key.len();
            let lengths = [(key.len() as u32).to_ne_bytes(), (rest as u32).to_ne_bytes()];
            bytes[start..start + LENGTHS].copy_from_slice(lengths.as_flattened());
        }
        Packed(bytes.into())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PackedUpdate<'_>> {
        let mut bytes = &self.0[..];
        std::iter::from_fn(move || {
            let mut length = || Some(u32::from_ne_bytes(bytes.split_off(..LENGTHS / 2)?.try_into().ok()?) as usize);
            let (key, rest) = (length()?, length()?);
            Some(PackedUpdate { key: bytes.split_off(..key)?, rest: bytes.split_off(..rest)? })
        })
    }

    /// Returns a function that unpacks one change. It copies the values, so it should run without the
    /// feed's lock.
    pub(super) fn unpacker(&self, update: &PackedUpdate<'_>) -> impl FnOnce() -> Update + use<> {
        let (key, rest) = (Bytes::copy_from_slice(update.key), self.0.slice_ref(update.rest));
        move || {
            let (stamp, old, new, expired) = postcard::from_bytes(&rest).expect("this process has packed it");
            Update { key, stamp, old, new, expired }
        }
    }
}
