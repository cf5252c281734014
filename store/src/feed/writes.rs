//! The latest writes of an eventual epoch, as stamps and keys.
//!
//! The index on the disk drops a write as soon as all members have it. A watcher that comes from another member may still lack
//! that write, and finds it here. The commits of the feed cannot serve for that, because they depend on the order of arrival:
//!
//! ```text
//!   member 1   put k ─► the watcher sees k ─► delete k
//!   member 2   gets only the tombstone, which changes no value there
//! ```

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};
use duet_proto::{Epoch, Stamp, Token};
use serde::{Deserialize, Serialize};

/// The largest size at which a block is closed.
const BLOCK_BYTES: usize = 16 << 10;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Writes {
    /// Writes up to these times may be missing.
    forgotten: Token,
    closed: VecDeque<Block<Bytes>>,
    closed_bytes: usize,
    open: Block<Vec<u8>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Block<B> {
    /// The time of the latest write of each origin.
    latest: Token,
    /// For each write: its stamp, the length of its key, and the key.
    writes: B,
}

impl Writes {
    /// Begins after the writes that a replica already has.
    pub(super) fn after(held: Token) -> Writes {
        Writes { forgotten: held, ..Writes::default() }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.forgotten.epoch
    }

    pub(super) fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.open.writes.is_empty()
    }

    /// Adds a write, and forgets the oldest ones beyond `room` bytes.
    pub(super) fn add(&mut self, stamp: Stamp, key: &[u8], room: usize) {
        self.open.latest.raise(stamp.node, stamp.hlc);
        self.open.writes.put_slice(&stamp.to_bytes());
        self.open.writes.put_u32(key.len() as u32);
        self.open.writes.put_slice(key);
        if self.open.writes.len() < BLOCK_BYTES.min(room / 8) {
            return;
        }

        let latest = std::mem::take(&mut self.open.latest);
        self.closed.push_back(Block { latest, writes: Bytes::copy_from_slice(&self.open.writes) });
        self.closed_bytes += self.open.writes.len();
        self.open.writes.clear();

        while self.closed_bytes > room
            && let Some(oldest) = self.closed.pop_front()
        {
            self.closed_bytes = self.closed_bytes.saturating_sub(oldest.writes.len());
            self.forgotten.join(&oldest.latest);
        }
    }

    /// Returns all writes since the first one beyond a frontier, unless some are missing. Reading them needs no lock.
    pub(super) fn since<'a>(&self, known: &'a Token) -> Option<impl Iterator<Item = (Stamp, Bytes)> + use<'a>> {
        if known.epoch != self.forgotten.epoch || !known.covers(&self.forgotten) {
            return None;
        }
        let unknown = self.closed.iter().skip_while(|block| known.covers(&block.latest));
        let mut blocks = Vec::from_iter(unknown.map(|block| block.writes.clone()));
        blocks.push(Bytes::copy_from_slice(&self.open.writes));

        let writes = blocks.into_iter().flat_map(|mut block| std::iter::from_fn(move || take_write(&mut block)));
        Some(writes.skip_while(|(stamp, _)| stamp.hlc <= known.time_of(stamp.node)))
    }
}

fn take_write(block: &mut Bytes) -> Option<(Stamp, Bytes)> {
    let mut stamp = [0; Stamp::LEN];
    block.try_copy_to_slice(&mut stamp).ok()?;
    let length = block.try_get_u32().ok()? as usize;
    (length <= block.len()).then(|| (Stamp::from_bytes(stamp), block.split_to(length)))
}

#[cfg(test)]
mod tests {
    use duet_proto::{Hlc, NodeId};
    use proptest::prelude::*;

    use super::*;

    fn frontier(first: u64, second: u64) -> Token {
        Token { epoch: Epoch(1), seen: vec![(NodeId(1), Hlc(first)), (NodeId(2), Hlc(second))] }
    }

    proptest! {
        #[test]
        fn it_returns_all_writes_since_the_first_unknown_one_or_none(
            times in prop::collection::vec((1..3_u32, 1..50_u64), 0..60),
            known in (0..60_u64, 0..60_u64),
            room in 0..3000_usize,
        ) {
            let write = |&(node, hlc): &(u32, u64)| {
                (Stamp { epoch: Epoch(1), hlc: Hlc(hlc), node: NodeId(node) }, Bytes::from(format!("{hlc:05}")))
            };
            let mut all = Vec::from_iter(times.iter().map(write));
            let mut writes = Writes::after(frontier(0, 0));
            all.iter().for_each(|(stamp, key)| writes.add(*stamp, key, room));
            prop_assert!(writes.closed_bytes <= room);

            let known = frontier(known.0, known.1);
            all.drain(..all.iter().take_while(|(stamp, _)| stamp.hlc <= known.time_of(stamp.node)).count());
            match writes.since(&known) {
                Some(found) => prop_assert_eq!(Vec::from_iter(found), all),
                None => prop_assert!(25 * times.len() > room && !all.is_empty()),
            }
        }
    }
}
