//! The changes of a commit in one piece of memory.
//!
//! Most changes are never read, and leave the feed long after they have left the processor's cache. To
//! free their keys and values one by one then costs more than a copy does now. For the same reason, the
//! small commits of a large feed share blocks.

use bytes::{BufMut, Bytes, BytesMut};
use duet_proto::Stamp;

use super::Update;

/// The lengths before each change: that of its key, and that of the rest.
const LENGTHS: usize = 8;
/// The usual size of the rest without its values.
const USUAL_REST: usize = 64;
/// The largest size of a block.
const BLOCK_BYTES: usize = 64 << 10;

/// For each change: two lengths, the key, and the rest in postcard.
#[derive(Clone, Debug)]
pub(super) struct Packed(Bytes);

/// One change of a [`Packed`].
pub(super) struct PackedUpdate<'a> {
    pub(super) key: &'a [u8],
    pub(super) rest: &'a [u8],
}

impl PackedUpdate<'_> {
    pub(super) fn stamp(&self) -> Stamp {
        postcard::from_bytes(self.rest).expect("this process has packed it")
    }
}

/// The unused rest of the latest block.
#[derive(Default)]
pub(super) struct Packer(BytesMut);

impl Packer {
    /// Packs changes for a feed of `feed_bytes`. Its first and last block are partly unused, and so is the
    /// end of each. Together that is at most a quarter of its size.
    pub(super) fn pack(&mut self, updates: &[Update], feed_bytes: usize) -> Packed {
        let size = updates.iter().map(|update| LENGTHS + USUAL_REST + update.size()).sum();
        let block = BLOCK_BYTES.min(feed_bytes / 16);
        if size > block / 8 {
            return Packed::write(updates, &mut BytesMut::with_capacity(size));
        }
        if size > self.0.capacity() {
            self.0 = BytesMut::with_capacity(block);
        }
        Packed::write(updates, &mut self.0)
    }
}

impl Packed {
    fn write(updates: &[Update], bytes: &mut BytesMut) -> Packed {
        for Update { key, stamp, old, new, expired } in updates {
            let start = bytes.len();
            bytes.extend_from_slice(&[0; LENGTHS]);
            bytes.extend_from_slice(key);
            postcard::to_io(&(stamp, old, new, expired), bytes.writer()).expect("plain data serializes into memory");
            let rest = bytes.len() - start - LENGTHS - key.len();
            let lengths = [(key.len() as u32).to_ne_bytes(), (rest as u32).to_ne_bytes()];
            bytes[start..start + LENGTHS].copy_from_slice(lengths.as_flattened());
        }
        Packed(bytes.split().freeze())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PackedUpdate<'_>> {
        let mut bytes = &self.0[..];
        std::iter::from_fn(move || {
            let mut length = || Some(u32::from_ne_bytes(bytes.split_off(..LENGTHS / 2)?.try_into().ok()?) as usize);
            let key = length()?;
            let rest = length()?;
            Some(PackedUpdate { key: bytes.split_off(..key)?, rest: bytes.split_off(..rest)? })
        })
    }

    /// Returns a function that unpacks one change. It copies the values, so it should run without the
    /// feed's lock.
    pub(super) fn unpacker(&self, update: &PackedUpdate<'_>) -> impl FnOnce() -> Update + use<> {
        let key = Bytes::copy_from_slice(update.key);
        let rest = self.0.slice_ref(update.rest);
        move || {
            let (stamp, old, new, expired) = postcard::from_bytes(&rest).expect("this process has packed it");
            Update { key, stamp, old, new, expired }
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Body;

    use super::*;

    fn update(number: usize, bytes: usize) -> Update {
        let key = number.to_string().into();
        let new = Some(Body::Value(vec![number as u8; bytes].into()));
        Update { key, stamp: Stamp::default(), old: None, new, expired: false }
    }

    #[test]
    fn commits_stay_whole_across_blocks() {
        let mut packer = Packer::default();
        let commit = |number| vec![update(number, number * 37 % 700); 1 + number % 3];
        let packed: Vec<Packed> = (0..500).map(|number| packer.pack(&commit(number), number << 10)).collect();
        for (number, packed) in packed.iter().enumerate() {
            assert_eq!(packed.iter().map(|update| packed.unpacker(&update)()).collect::<Vec<_>>(), commit(number));
        }
    }

    #[test]
    fn only_small_commits_of_a_large_feed_use_a_block() {
        let unused = |bytes, feed_bytes| {
            let mut packer = Packer::default();
            packer.pack(&[update(0, bytes)], feed_bytes);
            packer.0.capacity()
        };
        assert!((BLOCK_BYTES / 2..BLOCK_BYTES).contains(&unused(100, 64 << 20)));
        assert!((2 << 10..4 << 10).contains(&unused(100, 64 << 10)));
        assert_eq!((unused(100, 1 << 10), unused(BLOCK_BYTES / 8, 64 << 20)), (0, 0));
    }
}
