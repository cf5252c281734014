//! The list of all replicas on a disk.
//!
//! | family | key | value |
//! | --- | --- | --- |
//! | `namespace` | namespace 8, `0x22`, epoch 4 | guarded: the namespace's name |

use bytes::Bytes;
use duet_proto::{Epoch, EpochId, NamespaceId, NamespaceName};
use duet_store::{Batch, Family, StoreError, Table, View, layout};

use crate::rows::meta_key;

const REPLICA: u8 = 0x22;

fn replica_key(id: EpochId) -> Bytes {
    layout::namespace_key(id.namespace, REPLICA, &id.epoch.0.to_be_bytes())
}

/// Adds a replica to the list.
pub(crate) fn put(batch: &mut Batch, id: EpochId, name: &NamespaceName) {
    let key = replica_key(id);
    let value = layout::guard(&key, name.as_str().as_bytes());
    batch.put(Family::Namespace, key, value);
}

/// A replica in the list, with its name or the reason why the name cannot be read.
pub(super) type Listed = (EpochId, Result<NamespaceName, StoreError>);

/// Returns all replicas in the list. This takes a few seeks per namespace, no matter how many other
/// rows there are.
pub(crate) fn list(view: &dyn View) -> Result<Vec<Listed>, StoreError> {
    let mut replicas = Vec::new();
    let mut at = Bytes::new();
    while let Some(row) = view.scan(Family::Namespace, &at, None)?.next() {
        let (key, _) = row?;
        let (namespace, _) = layout::split_data_key(&key)?;
        let (from, to) = layout::prefix_range(layout::namespace_key(namespace, REPLICA, &[]));
        for row in view.scan(Family::Namespace, &from, Some(&to))? {
            let (key, value) = row?;
            let epoch = key.get(9..).and_then(|epoch| Some(Epoch(u32::from_be_bytes(epoch.try_into().ok()?))));
            let epoch = epoch
                .ok_or_else(|| StoreError::corrupt(format!("the row {} has an invalid key", key.escape_ascii())))?;
            replicas.push((EpochId { namespace, epoch }, name(&key, &value)));
        }
        let Some(next) = namespace.0.checked_add(1) else { break };
        at = layout::namespace_prefix(NamespaceId(next));
    }
    Ok(replicas)
}

fn name(key: &[u8], value: &Bytes) -> Result<NamespaceName, StoreError> {
    let name = layout::unguard(key, value)?;
    let name = std::str::from_utf8(&name).ok().and_then(|name| NamespaceName::new(name).ok());
    name.ok_or_else(|| StoreError::corrupt("a replica has no valid name"))
}

/// Removes a replica with all its data. The batch has a few ranges for any amount of data, so it is
/// atomic.
pub(crate) fn destroy(batch: &mut Batch, id: EpochId) {
    Table::clear(id.namespace, batch);
    retire(batch, id);
}

/// Removes a replica, but leaves its records and the lists of them to the next epoch.
pub(crate) fn retire(batch: &mut Batch, id: EpochId) {
    let (from, to) = layout::prefix_range(layout::group_prefix(id.namespace, id.epoch));
    batch.delete_range(Family::Origin, from, to);
    batch.delete(Family::Namespace, meta_key(id.namespace, id.epoch));
    batch.delete(Family::Namespace, replica_key(id));
}

#[cfg(test)]
mod tests {
    use duet_store::{Store, memory::MemoryStore};

    use super::*;

    #[test]
    fn listed_replicas_are_found_among_other_rows() {
        let store = MemoryStore::new();
        let mut batch = Batch::new();
        let id = |namespace, epoch| EpochId { namespace: NamespaceId(namespace), epoch: Epoch(epoch) };
        let name = NamespaceName::new("orders").unwrap();
        let replicas = [id(1, 1), id(7, 3), id(u64::MAX, 1)];
        replicas.iter().for_each(|id| put(&mut batch, *id, &name));
        for namespace in [1, 2, 7] {
            for what in [0x10, 0x20, 0x21, 0x23, 0xff] {
                batch.put(Family::Namespace, layout::namespace_key(NamespaceId(namespace), what, b"more"), "x");
            }
        }
        store.write(batch).unwrap();
        let expected: Vec<_> = replicas.into_iter().map(|id| (id, Ok(name.clone()))).collect();
        assert_eq!(list(&*store), Ok(expected));
        let mut batch = Batch::new();
        destroy(&mut batch, id(7, 3));
        store.write(batch).unwrap();
        assert_eq!(list(&*store).unwrap().len(), 2);
        assert!(store.damage(Family::Namespace, &replica_key(id(1, 1))));
        assert!(list(&*store).unwrap()[0].1.is_err());
    }
}
