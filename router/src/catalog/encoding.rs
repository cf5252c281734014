//! The bytes of the catalog's entries: a version byte, the record in postcard, and the sections that later levels have added.
//!
//! A section begins with the number of its feature level. It is left out while it has its defaults, so that earlier builds
//! can read the entry. An entry that a node cannot read is missing from its [`View`](crate::View). While there is one, the
//! node deletes no replica, because it deletes those that the catalog does not contain.

use bytes::Bytes;
use duet_proto::{
    DefaultQuota, History, NamespacePolicy, NamespaceSettings, RightsTable, Safeguards,
    enrolment::{EnrolledKey, Invitation},
    frame,
    recovery::Generation,
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    BuildRecord, ClusterLevel, Counters, Extension, HeldLocks, LastRevision, NamespaceRecord, NodePlacement,
    NodeRecord, Predecessor, Reservation, Secret,
};

const VERSION: u8 = 2;
/// The section with the [`Extension`] of a namespace.
const EXTENSION: u8 = 4;
/// The section with the fields of feature level 5.
const LEVEL_5: u8 = 5;
/// The section with the nodes that get their replica back.
const DISPLACED: u8 = 6;
/// The section with the epochs whose late writes were not acknowledged.
const DRAINED: u8 = 7;

/// The reason why an entry cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The value has a later version, or is empty.
    #[error("the catalog entry has version {0:?}, which this release does not support")]
    Version(Option<u8>),
    /// The bytes do not match the version.
    #[error("the catalog entry is damaged: {0}")]
    Damaged(postcard::Error),
}

/// The value of a key in the catalog.
pub(crate) trait CatalogRecord: Serialize + DeserializeOwned {
    fn append_sections(&self, bytes: Vec<u8>) -> Vec<u8> {
        bytes
    }

    /// Reads the sections that this build knows, and returns the bytes after them.
    fn take_sections<'a>(&mut self, bytes: &'a [u8]) -> postcard::Result<&'a [u8]> {
        Ok(bytes)
    }
}

impl CatalogRecord for NamespaceRecord {
    fn append_sections(&self, bytes: Vec<u8>) -> Vec<u8> {
        if self.extension == Extension::default() {
            return bytes;
        }
        let mut bytes = frame::append(&(EXTENSION, &self.extension), bytes);
        if let Some(replaced_ms) = self.extension.restored.as_ref().and_then(|restored| restored.replaced_ms) {
            bytes = frame::append(&(LEVEL_5, replaced_ms), bytes);
        }
        if !self.extension.displaced.is_empty() {
            bytes = frame::append(&(DISPLACED, &self.extension.displaced), bytes);
        }
        if !self.extension.drained.is_empty() {
            bytes = frame::append(&(DRAINED, &self.extension.drained), bytes);
        }
        bytes
    }

    fn take_sections<'a>(&mut self, mut bytes: &'a [u8]) -> postcard::Result<&'a [u8]> {
        if let [EXTENSION, section @ ..] = bytes {
            (self.extension, bytes) = postcard::take_from_bytes(section)?;
        }
        if let ([LEVEL_5, section @ ..], Some(restored)) = (bytes, &mut self.extension.restored) {
            let (replaced_ms, rest) = postcard::take_from_bytes(section)?;
            restored.replaced_ms = Some(replaced_ms);
            bytes = rest;
        }
        if let [DISPLACED, section @ ..] = bytes {
            (self.extension.displaced, bytes) = postcard::take_from_bytes(section)?;
        }
        if let [DRAINED, section @ ..] = bytes {
            (self.extension.drained, bytes) = postcard::take_from_bytes(section)?;
        }
        Ok(bytes)
    }
}

impl CatalogRecord for Reservation {
    fn append_sections(&self, bytes: Vec<u8>) -> Vec<u8> {
        if self.bars_leases { frame::append(&(LEVEL_5, self.bars_leases), bytes) } else { bytes }
    }

    fn take_sections<'a>(&mut self, mut bytes: &'a [u8]) -> postcard::Result<&'a [u8]> {
        if let [LEVEL_5, section @ ..] = bytes {
            (self.bars_leases, bytes) = postcard::take_from_bytes(section)?;
        }
        Ok(bytes)
    }
}

impl CatalogRecord for () {}
impl CatalogRecord for u64 {}
impl CatalogRecord for String {}
impl CatalogRecord for BuildRecord {}
impl CatalogRecord for duet_proto::ClockSteps {}
impl CatalogRecord for ClusterLevel {}
impl CatalogRecord for Counters {}
impl CatalogRecord for EnrolledKey {}
impl CatalogRecord for Generation {}
impl CatalogRecord for HeldLocks {}
impl CatalogRecord for History {}
impl CatalogRecord for Invitation {}
impl CatalogRecord for LastRevision {}
impl CatalogRecord for NamespacePolicy {}
impl CatalogRecord for NamespaceSettings {}
impl CatalogRecord for NodePlacement {}
impl CatalogRecord for NodeRecord {}
impl CatalogRecord for Predecessor {}
impl CatalogRecord for RightsTable {}
impl CatalogRecord for Safeguards {}
impl CatalogRecord for Secret {}
impl CatalogRecord for Vec<DefaultQuota> {}

/// Returns the bytes of an entry.
pub(crate) fn encode(record: &impl CatalogRecord) -> Bytes {
    record.append_sections(frame::append(record, vec![VERSION])).into()
}

/// Reads the bytes of [`encode`]. Fails if the version is unknown, or the bytes are not exactly one entry.
pub(crate) fn decode<T: CatalogRecord>(bytes: &[u8]) -> Result<T, EntryError> {
    let [VERSION, body @ ..] = bytes else { return Err(EntryError::Version(bytes.first().copied())) };
    let (mut record, sections) = postcard::take_from_bytes::<T>(body).map_err(EntryError::Damaged)?;
    match record.take_sections(sections).map_err(EntryError::Damaged)? {
        [] => Ok(record),
        _ => Err(EntryError::Damaged(postcard::Error::SerdeDeCustom)),
    }
}

#[cfg(test)]
mod tests {
    use duet_engine_eventual::Frontier;
    use duet_proto::{Boot, DiskId, Epoch, Hlc, Mode, NamespaceId, NamespaceName, NodeId};
    use proptest::prelude::*;

    use super::*;
    use crate::catalog::{Electorate, Key, NamespaceState, NodeState, StepRecord, Switch};

    fn ids() -> impl Strategy<Value = Vec<NodeId>> {
        prop::collection::vec(any::<u32>().prop_map(NodeId), 0..5)
    }

    fn frontiers() -> impl Strategy<Value = Vec<(NodeId, Frontier)>> {
        let frontier = prop::collection::vec((any::<u32>(), any::<u64>()), 0..4)
            .prop_map(|times| times.into_iter().map(|(node, hlc)| (NodeId(node), Hlc(hlc))).collect());
        prop::collection::vec((any::<u32>().prop_map(NodeId), frontier), 0..3)
    }

    fn electorates() -> impl Strategy<Value = Vec<Electorate>> {
        prop::collection::vec((ids(), any::<u32>()).prop_map(|(nodes, copies)| Electorate { nodes, copies }), 0..3)
    }

    fn records() -> impl Strategy<Value = NamespaceRecord> {
        let state = prop_oneof![
            Just(NamespaceState::Stable),
            (ids(), ids()).prop_map(|(to, also)| NamespaceState::Moving { to, also }),
            ids().prop_map(|gone| NamespaceState::Deleting { gone }),
            (ids(), any::<u32>(), electorates(), ids())
                .prop_map(|(to, copies, before, filled)| NamespaceState::Filling { to, copies, before, filled }),
            (electorates(), frontiers(), frontiers()).prop_map(|(before, moved, held)| NamespaceState::Settling {
                before,
                moved,
                held
            }),
            (ids(), any::<u64>(), frontiers()).prop_map(|(without, attempts, sealed)| {
                let step = StepRecord::Sealing { expected: without.clone(), sealed };
                NamespaceState::Switching(Switch { step, without, attempts, asked_ms: attempts, sealed_ms: attempts })
            }),
        ];
        (any::<u64>(), any::<bool>(), any::<u32>(), ids(), ids(), ids(), state).prop_map(
            |(id, strong, n, members, initial, left, state)| NamespaceRecord {
                id: NamespaceId(id),
                mode: if strong { Mode::Strong } else { Mode::Eventual },
                epoch: Epoch(n),
                copies: n,
                version: id,
                members,
                initial,
                left,
                state,
                base: None,
                ended: Vec::new(),
                owed: vec![(NodeId(n), Epoch(n))],
                fence_generation: id,
                history: Vec::new(),
                extension: Extension::default(),
            },
        )
    }

    proptest! {
        #[test]
        fn entries_read_back(record in records()) {
            prop_assert_eq!(decode::<NamespaceRecord>(&encode(&record)), Ok(record));
        }

        #[test]
        fn returns_follow_the_bytes_of_earlier_releases(old in records(), node in any::<u32>()) {
            let mut new = old.clone();
            new.extension.returns.insert(NodeId(node), 2);
            for cut in encode(&old).len() + 1..encode(&new).len() {
                prop_assert!(decode::<NamespaceRecord>(&encode(&new)[..cut]).is_err());
            }
            prop_assert!(encode(&new).starts_with(&encode(&old)));
            prop_assert_eq!(decode::<NamespaceRecord>(&encode(&new)), Ok(new));
        }

        #[test]
        fn the_sections_of_level_5_read_back(
            mut record in records(),
            displaced in prop::option::of(any::<u32>()),
            drained in prop::collection::vec(any::<u32>(), 0..3),
        ) {
            record.extension.displaced.extend(displaced.map(|node| (NodeId(node), NodeId(1))));
            record.extension.drained.extend(drained.into_iter().map(Epoch));
            prop_assert_eq!(decode::<NamespaceRecord>(&encode(&record)), Ok(record));
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = decode::<NamespaceRecord>(&bytes);
            let _ = decode::<NodeRecord>(&bytes);
            let _ = Key::decode(&bytes);
        }

        #[test]
        fn keys_read_back(id in any::<u32>(), name in "[a-z0-9._-]{1,20}") {
            let name: NamespaceName = name.parse().unwrap();
            let by_name = [Key::Reached, Key::Namespace].map(|key| key(name.clone()));
            let by_node = [Key::Node, Key::Build].map(|key| key(NodeId(id)));
            let by_id = [Key::Settings, Key::Revision, Key::History, Key::Rights, Key::Policy];
            let by_id = by_id.map(|key| key(NamespaceId(id.into())));
            for key in [Key::Next, Key::Level].into_iter().chain(by_name).chain(by_node).chain(by_id) {
                prop_assert_eq!(Key::decode(&key.encode()), Some(key));
            }
        }

        #[test]
        fn a_cut_entry_is_refused(record in records(), at in any::<prop::sample::Index>()) {
            let bytes = encode(&record);
            prop_assert!(decode::<NamespaceRecord>(&bytes[..at.index(bytes.len())]).is_err());
        }
    }

    #[test]
    fn version_two_stays_as_it_is() {
        let node = NodeRecord { address: "a:1".into(), boot: Boot(3), disk: DiskId(9), state: NodeState::Active };
        assert_eq!(&encode(&node)[..], [2, 3, b'a', b':', b'1', 3, 9, 0]);
        assert_eq!(decode::<NodeRecord>(&[3, 0]), Err(EntryError::Version(Some(3))));
    }
}
