//! The identity of a data directory: its node, its disk and the number of starts.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use duet_proto::{Boot, Build, ClusterName, DiskId, Level, NodeId, founding::Founding, recovery::Generation};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Batch, Family, Store, StoreError, View, layout};

/// The identity of a node in a cluster, to which its data directory is bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// The cluster.
    pub cluster: ClusterName,
    /// The node in it.
    pub node: NodeId,
}

impl fmt::Display for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {}", self.node, self.cluster)
    }
}

/// The nodes that founded a cluster, with their disks.
pub type Founders = BTreeMap<NodeId, DiskId>;

/// The result of a node's start, as recorded on its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The number of the start.
    pub boot: Boot,
    /// The id of the disk.
    pub disk: DiskId,
    /// The founders of the cluster, if the node has founded it from this disk.
    pub founders: Option<Founders>,
    /// The founding of the cluster, unless a release up to 0.3.0 has admitted this disk or used it first.
    pub founding: Option<Founding>,
    /// The highest feature level that the cluster may have, as far as the disk knows. Builds that
    /// do not support it must not open the disk.
    pub level: Level,
    /// The generation of the cluster, if this node has survived a recovery.
    pub generation: Generation,
}

/// The identity record of a node whose cluster has been raised above the first feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IdentityRecord {
    identity: NodeIdentity,
    level: Level,
    /// The version of the build that wrote the record.
    by: String,
}

/// Binds an empty store to a node, or checks that the store belongs to it, and counts this start.
/// The result is durable, so this start cannot be confused with an earlier one. An empty store gets
/// the disk id `fresh`, which must be unique.
///
/// # Errors
/// - [`StoreError::Foreign`] if the store belongs to another node
/// - [`StoreError::Refused`] if the cluster has refused the directory
/// - [`StoreError::Layout`] or [`StoreError::Outdated`] if `build` is too old for it
/// - [`StoreError::Corrupt`] if it has data but no identity
/// - Errors of reading and writing
pub fn open_node(
    store: &dyn Store,
    expected: &NodeIdentity,
    fresh: DiskId,
    build: &Build,
) -> Result<Start, StoreError> {
    let mut batch = Batch::new();
    let found = read_record(store)?;
    let level = found.as_ref().map_or(Level::FIRST, |found| found.level);
    let disk = match found {
        Some(found) if found.identity != *expected => {
            return Err(StoreError::Foreign { found: found.identity, expected: expected.clone() });
        }
        Some(found) if !build.supports(level) => {
            return Err(StoreError::Outdated { level, by: found.by, ours: build.clone() });
        }
        Some(_) => DiskId(
            read_u64(store, layout::DISK)?
                .ok_or_else(|| StoreError::corrupt("the id of the data directory is missing"))?,
        ),
        None => {
            for family in Family::ALL {
                if store.scan(family, &[], None)?.next().transpose()?.is_some() {
                    let what = format!("{} contains data, but the node's identity is missing", family.name());
                    return Err(StoreError::Corrupt { what });
                }
            }
            put(&mut batch, layout::IDENTITY, vec![layout::VERSION], expected)?;
            put_u64(&mut batch, layout::DISK, fresh.0);
            fresh
        }
    };
    check_refusal(store)?;
    let founders = row(store, layout::FOUNDERS)?.map(|row| parse(layout::FOUNDERS, &row)).transpose()?;
    let founding = row(store, layout::FOUNDING)?.map(|row| parse(layout::FOUNDING, &row)).transpose()?;
    let boot = Boot(read_u64(store, layout::BOOT)?.unwrap_or(0) + 1);
    put_u64(&mut batch, layout::BOOT, boot.0);
    store.write(batch)?;
    store.sync()?;
    Ok(Start { boot, disk, founders, founding, level, generation: read_generation(store)? })
}

/// Checks that the cluster has not refused the disk.
///
/// # Errors
/// [`StoreError::Refused`] with the reason, if it has. Errors of reading.
pub fn check_refusal(view: &dyn View) -> Result<(), StoreError> {
    match row(view, layout::REFUSED)? {
        Some(row) => Err(StoreError::Refused { why: parse(layout::REFUSED, &row)? }),
        None => Ok(()),
    }
}

/// Returns the generation of the cluster, as far as the disk knows it.
fn read_generation(view: &dyn View) -> Result<Generation, StoreError> {
    row(view, layout::GENERATION)?.map_or(Ok(Generation::default()), |row| parse(layout::GENERATION, &row))
}

/// Returns a batch that records the generation of the cluster.
///
/// # Errors
/// If it cannot be encoded.
pub fn generation_batch(generation: &Generation) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    put(&mut batch, layout::GENERATION, Vec::new(), generation)?;
    Ok(batch)
}

/// Returns a batch that records the founders of the cluster on the disk.
///
/// # Errors
/// If they cannot be encoded.
pub fn founders_batch(founders: &Founders) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    put(&mut batch, layout::FOUNDERS, Vec::new(), founders)?;
    Ok(batch)
}

/// Returns a batch that binds the disk to a cluster.
///
/// # Errors
/// If the founding cannot be encoded.
pub fn founding_batch(founding: &Founding) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    put(&mut batch, layout::FOUNDING, Vec::new(), founding)?;
    Ok(batch)
}

/// Returns a batch that records that the cluster has refused the disk, so that the node does not
/// start from it again.
///
/// # Errors
/// If the reason cannot be encoded.
pub fn refusal_batch(why: &str) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    put(&mut batch, layout::REFUSED, Vec::new(), &why)?;
    Ok(batch)
}

/// Returns a batch after which only builds that support this feature level can open the disk.
///
/// # Errors
/// If the record cannot be encoded.
pub fn level_batch(identity: &NodeIdentity, level: Level, build: &Build) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    let record = IdentityRecord { identity: identity.clone(), level, by: build.version.clone() };
    put(&mut batch, layout::IDENTITY, vec![layout::VERSION_WITH_LEVEL], &record)?;
    Ok(batch)
}

/// Returns the node that owns a store, or `None` if no node has opened it yet.
///
/// # Errors
/// The same as those of [`open_node`].
pub fn read_identity(view: &dyn View) -> Result<Option<NodeIdentity>, StoreError> {
    Ok(read_record(view)?.map(|found| found.identity))
}

fn read_record(view: &dyn View) -> Result<Option<IdentityRecord>, StoreError> {
    let Some(payload) = row(view, layout::IDENTITY)? else { return Ok(None) };
    match payload.split_first() {
        Some((&layout::VERSION, rest)) => {
            let identity = parse(layout::IDENTITY, rest)?;
            Ok(Some(IdentityRecord { identity, level: Level::FIRST, by: String::new() }))
        }
        Some((&layout::VERSION_WITH_LEVEL, rest)) => parse(layout::IDENTITY, rest).map(Some),
        Some((&found, _)) => Err(StoreError::Layout { found, ours: layout::VERSION_WITH_LEVEL }),
        None => Err(StoreError::corrupt("the identity record is empty")),
    }
}

/// Writes a row of the `node` family: `head`, followed by the value.
fn put(batch: &mut Batch, key: &'static [u8], head: Vec<u8>, value: &impl Serialize) -> Result<(), StoreError> {
    let payload = postcard::to_extend(value, head)
        .map_err(|e| StoreError::Io { what: format!("cannot encode the row {}: {e}", key.escape_ascii()) })?;
    batch.put(Family::Node, key, layout::guard(key, &payload));
    Ok(())
}

/// Reads a row of the `node` family and removes its checksum.
fn row(view: &dyn View, key: &'static [u8]) -> Result<Option<Bytes>, StoreError> {
    view.get(Family::Node, key)?.map(|row| layout::unguard(key, &row)).transpose()
}

fn parse<T: DeserializeOwned>(key: &'static [u8], payload: &[u8]) -> Result<T, StoreError> {
    postcard::from_bytes(payload)
        .map_err(|e| StoreError::corrupt(format!("the row {} cannot be read: {e}", key.escape_ascii())))
}

/// Reads a number of the `node` family.
pub(crate) fn read_u64(view: &dyn View, key: &'static [u8]) -> Result<Option<u64>, StoreError> {
    let Some(payload) = row(view, key)? else { return Ok(None) };
    let bytes = payload.as_ref().try_into().map_err(|_| {
        StoreError::corrupt(format!("the row {} has {} bytes, not 8", key.escape_ascii(), payload.len()))
    })?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

/// Writes a number of the `node` family.
pub(crate) fn put_u64(batch: &mut Batch, key: &'static [u8], value: u64) {
    batch.put(Family::Node, key, layout::guard(key, &value.to_be_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryStore;

    fn identity(cluster: &str, node: u32) -> NodeIdentity {
        NodeIdentity { cluster: ClusterName::new(cluster).unwrap(), node: NodeId(node) }
    }

    fn open(store: &MemoryStore, identity: &NodeIdentity) -> Result<Start, StoreError> {
        open_node(store, identity, DiskId(7), &Build::new("2"))
    }

    #[test]
    fn starts_are_counted_durably() {
        let mut store = MemoryStore::new();
        for boot in 1..4 {
            let start = Start {
                boot: Boot(boot),
                disk: DiskId(7),
                founders: None,
                founding: None,
                level: Level::FIRST,
                generation: Generation::default(),
            };
            assert_eq!(open(&store, &identity("c", 1)), Ok(start));
            store = store.crash(boot);
        }
        assert_eq!(read_identity(&*store), Ok(Some(identity("c", 1))));
    }

    #[test]
    fn a_disk_keeps_its_id_and_the_founders() {
        let store = MemoryStore::new();
        open(&store, &identity("c", 1)).unwrap();
        let founders = Founders::from([(NodeId(1), DiskId(7)), (NodeId(2), DiskId(u64::MAX))]);
        store.write(founders_batch(&founders).unwrap()).unwrap();
        let start = open_node(&*store, &identity("c", 1), DiskId(8), &Build::new("2")).unwrap();
        assert_eq!((start.disk, start.founders), (DiskId(7), Some(founders)));
    }

    #[test]
    fn another_nodes_directory_is_refused() {
        let store = MemoryStore::new();
        open(&store, &identity("c", 1)).unwrap();
        for other in [identity("c", 2), identity("d", 1)] {
            let refused = open(&store, &other).unwrap_err();
            assert_eq!(refused, StoreError::Foreign { found: identity("c", 1), expected: other });
        }
    }

    #[test]
    fn data_without_an_identity_and_damage_are_refused() {
        let store = MemoryStore::new();
        let mut batch = Batch::new();
        batch.put(Family::Data, "k", "v");
        store.write(batch).unwrap();
        assert!(matches!(open(&store, &identity("c", 1)), Err(StoreError::Corrupt { .. })));

        for key in [layout::IDENTITY, layout::DISK, layout::BOOT] {
            let store = MemoryStore::new();
            open(&store, &identity("c", 1)).unwrap();
            assert!(store.damage(Family::Node, key));
            assert!(matches!(open(&store, &identity("c", 1)), Err(StoreError::Corrupt { .. })));
        }
    }

    #[test]
    fn another_layout_is_refused() {
        let store = MemoryStore::new();
        let mut batch = Batch::new();
        batch.put(Family::Node, layout::IDENTITY, layout::guard(layout::IDENTITY, &[9, 1, 2]));
        store.write(batch).unwrap();
        assert_eq!(
            open(&store, &identity("c", 1)),
            Err(StoreError::Layout { found: 9, ours: layout::VERSION_WITH_LEVEL })
        );
    }

    #[test]
    fn a_build_that_is_too_old_is_refused_and_changes_nothing() {
        let store = MemoryStore::new();
        let me = identity("c", 1);
        let new = Build::new("2");
        let old = Build { newest: Level::FIRST, ..Build::new("1") };
        open_node(&*store, &me, DiskId(7), &old).unwrap();
        store.write(level_batch(&me, Level(2), &new).unwrap()).unwrap();
        let refused = open_node(&*store, &me, DiskId(7), &old).unwrap_err();
        assert_eq!(refused, StoreError::Outdated { level: Level(2), by: "2".into(), ours: old });
        let start = open_node(&*store, &me, DiskId(7), &new).unwrap();
        assert_eq!((start.boot, start.level), (Boot(2), Level(2)), "the refused start does not count");
        // The first release does not know feature levels, but the version of the layout stops it.
        let row = store.get(Family::Node, layout::IDENTITY).unwrap().unwrap();
        assert_eq!(layout::unguard(layout::IDENTITY, &row).unwrap()[0], 7);
    }
}
