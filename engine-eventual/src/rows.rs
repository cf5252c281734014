//! The rows in which a replica stores its state.
//!
//! | family | key | value |
//! | --- | --- | --- |
//! | `namespace` | namespace 8, `0x20`, epoch 4 | guarded postcard of [`Meta`] |
//! | `origin` | namespace 8, epoch 4, origin 4, hlc 8 | the key of the live record with that stamp, unless every member has it |

use bytes::Bytes;
use duet_proto::{Epoch, Hlc, NamespaceId, NodeId, Stamp, Summary};
use duet_store::{Batch, Family, Scan, StoreError, View, layout};
use serde::{Deserialize, Serialize};

use crate::{Frontier, Members};

const META: u8 = 0x20;

/// The state of a replica. It is one row, written in the same batch as the records that it
/// describes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meta {
    pub(crate) frontier: Frontier,
    /// The stamps of the tombstones that were forgotten here. Data of a replica that has not seen
    /// them is not merged.
    pub(crate) floor: Frontier,
    /// The frontier by which the index was trimmed, because every member has the data up to it. The
    /// index has no rows up to it.
    pub(crate) trimmed: Frontier,
    pub(crate) summary: Summary,
    /// Whether the summary may be wrong and must be computed again.
    pub(crate) miscounted: bool,
    pub(crate) copy_state: CopyState,
    pub(crate) members: Members,
    /// The durable frontier when this version of the members was adopted (rule 8).
    pub(crate) moved: Frontier,
    /// The highest stamp of earlier epochs in the base of this epoch.
    pub(crate) begin: Stamp,
    /// The attempt to end the epoch for which writes are refused.
    pub(crate) fence: Option<u64>,
    /// Whether the late writes were set aside.
    pub(crate) stashed: bool,
}

/// Whether a member has received its first copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CopyState {
    /// The member is receiving its first copy. It accepts no writes and answers no reads.
    Joining {
        /// The frontier that it will have at the end of the copy, known from the first part on.
        target: Option<Frontier>,
        /// The last key that it has received.
        after: Option<Bytes>,
    },
    /// The member has all its data.
    Whole,
}

impl Meta {
    pub(crate) fn new(copy_state: CopyState, members: Members) -> Meta {
        Meta {
            frontier: Frontier::default(),
            floor: Frontier::default(),
            trimmed: Frontier::default(),
            summary: Summary::EMPTY,
            miscounted: false,
            copy_state,
            members,
            moved: Frontier::default(),
            begin: Stamp::default(),
            fence: None,
            stashed: false,
        }
    }

    pub(crate) fn read(view: &dyn View, namespace: NamespaceId, epoch: Epoch) -> Result<Option<Meta>, StoreError> {
        let key = meta_key(namespace, epoch);
        let Some(bytes) = view.get(Family::Namespace, &key)? else { return Ok(None) };
        let payload = layout::unguard(&key, &bytes)?;
        let meta = postcard::from_bytes(&payload);
        meta.map(Some).map_err(|e| {
            StoreError::corrupt(format!("the state of eventual namespace {namespace} cannot be read: {e}"))
        })
    }

    pub(crate) fn write(&self, batch: &mut Batch, namespace: NamespaceId, epoch: Epoch) -> Result<(), StoreError> {
        let key = meta_key(namespace, epoch);
        let payload = postcard::to_extend(self, Vec::with_capacity(256));
        let payload =
            payload.map_err(|e| StoreError::Io { what: format!("cannot encode the state of a replica: {e}") })?;
        let value = layout::guard(&key, &payload);
        batch.put(Family::Namespace, key, value);
        Ok(())
    }
}

pub(crate) fn meta_key(namespace: NamespaceId, epoch: Epoch) -> Bytes {
    layout::namespace_key(namespace, META, &epoch.0.to_be_bytes())
}

/// The rows of an epoch's index beyond a frontier, in order of origin and time.
///
/// The index is read in one range per origin, from the last row covered by the frontier to the next
/// origin. Most covered rows were deleted, because their records were superseded or forgotten. A
/// scan over them would have to pass the marker of each deleted row.
pub(crate) struct Beyond<'a> {
    view: &'a dyn View,
    id: (NamespaceId, Epoch),
    frontier: &'a Frontier,
    scan: Scan<'a>,
    /// The origin at which the next range begins.
    next: Option<NodeId>,
}

impl<'a> Beyond<'a> {
    /// Starts at a position, inclusive.
    pub(crate) fn new(
        view: &'a dyn View,
        id: (NamespaceId, Epoch),
        frontier: &'a Frontier,
        (origin, hlc): (NodeId, Hlc),
    ) -> Result<Beyond<'a>, StoreError> {
        let from = layout::origin_key(id.0, id.1, origin, hlc.max(frontier.get(origin).next()));
        let next = frontier.iter().map(|(known, _)| known).find(|known| *known > origin);
        let end = || layout::after_prefix(&layout::group_prefix(id.0, id.1));
        let to = next.map_or_else(end, |next| layout::origin_key(id.0, id.1, next, Hlc::ZERO));
        Ok(Beyond { view, id, frontier, scan: view.scan(Family::Origin, &from, Some(&to))?, next })
    }

    fn find(&mut self) -> Result<Option<(NodeId, Hlc, Bytes)>, StoreError> {
        loop {
            if let Some((row, key)) = self.scan.next().transpose()? {
                let (_, _, origin, hlc) = layout::split_origin_key(&row)?;
                return Ok(Some((origin, hlc, key)));
            }
            let Some(next) = self.next else { return Ok(None) };
            *self = Beyond::new(self.view, self.id, self.frontier, (next, Hlc::ZERO))?;
        }
    }
}

impl Iterator for Beyond<'_> {
    type Item = Result<(NodeId, Hlc, Bytes), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.find().transpose()
    }
}

/// Returns the first row of an epoch's index beyond a frontier, starting at a position, inclusive.
pub(crate) fn next_beyond(
    view: &dyn View,
    id: (NamespaceId, Epoch),
    frontier: &Frontier,
    at: (NodeId, Hlc),
) -> Result<Option<(NodeId, Hlc, Bytes)>, StoreError> {
    Beyond::new(view, id, frontier, at)?.next().transpose()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use duet_store::{Batch, Store, memory::MemoryStore};
    use proptest::prelude::*;

    use super::*;

    const ID: (NamespaceId, Epoch) = (NamespaceId(7), Epoch(2));

    /// A store that records the ranges of all scans.
    struct Watched<'a>(&'a MemoryStore, Mutex<Vec<(Bytes, Bytes)>>);

    impl View for Watched<'_> {
        fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.0.get(family, key)
        }

        fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
            let range = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to.unwrap()));
            self.1.lock().unwrap().push(range);
            self.0.scan(family, from, to)
        }

        fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
            self.0.scan_reverse(family, from, to)
        }
    }

    fn key(origin: u32, hlc: u64) -> Bytes {
        layout::origin_key(ID.0, ID.1, NodeId(origin), Hlc(hlc))
    }

    proptest! {
        #[test]
        fn rows_covered_by_the_frontier_are_not_read(
            rows in prop::collection::btree_set((1..6u32, 1..9u64), 0..30),
            covered in prop::collection::btree_map(1..6u32, 1..9u64, 0..5),
            at in (0..7u32, 0..10u64),
        ) {
            let store = MemoryStore::new();
            let mut batch = Batch::new();
            rows.iter().for_each(|(origin, hlc)| batch.put(Family::Origin, key(*origin, *hlc), "k"));
            store.write(batch).unwrap();
            let frontier: Frontier = covered.iter().map(|(origin, hlc)| (NodeId(*origin), Hlc(*hlc))).collect();
            let view = Watched(&store, Mutex::default());
            let beyond = Beyond::new(&view, ID, &frontier, (NodeId(at.0), Hlc(at.1))).unwrap();
            let found: Vec<_> = beyond.map(|row| row.unwrap()).map(|(origin, hlc, _)| (origin.0, hlc.0)).collect();
            let lacking = rows.into_iter().filter(|row| *row >= at && row.1 > covered.get(&row.0).copied().unwrap_or(0));
            prop_assert_eq!(found, lacking.collect::<Vec<_>>());
            for (from, to) in view.1.into_inner().unwrap() {
                for (origin, hlc) in &covered {
                    let apart = to <= key(*origin, 1) || key(*origin, *hlc) < from;
                    prop_assert!(apart, "{:?} to {:?} leads through {}", from, to, origin);
                }
            }
        }
    }
}
