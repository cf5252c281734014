//! The rule for outdated replicas: a member deletes no copy before it has a newer one, or knows that enough others do.
//!
//! ```text
//!   outdated replica ─► fallback copy ─► replica deleted ─► new replica complete ─► fallback copy deleted
//!          └─ no space for the copy ─► wait until a majority shows the new data ─► replica deleted
//! ```

use std::sync::Arc;

use duet_engine_strong::machine::{MachineError, State};
use duet_proto::{EpochId, Error, NamespaceId, NamespaceName, planted_bug};
use duet_store::{Batch, StoreError, stored_size};
use tokio::time::sleep;

use super::{
    Replicas,
    fallback::{self, Fallback},
    reconcile::EngineError,
    staging,
};
use crate::{
    catalog::{NamespaceRecord, View},
    cluster::{Cluster, LATER, engines},
    placement::{Placer, survey},
    rescue::export::{Cursor, Export},
};

/// Makes it safe to delete the replica `outdated`. `record` is the present entry of its name.
pub(super) async fn keep(
    replicas: &Replicas,
    name: &NamespaceName,
    record: &NamespaceRecord,
    outdated: EpochId,
) -> Result<(), EngineError> {
    let cluster = &*replicas.cluster;
    planted_bug!(cluster, DeletesBeforeCopy, return Ok(()));
    let store = cluster.strong.store().snapshot();
    match Export::stored(&store, outdated, name, cluster.config.me) {
        Ok(Some(export)) => keep_records(replicas, name, record, export).await,
        // The replica was never complete, so an earlier fallback copy stays.
        Ok(None) => Ok(()),
        Err(MachineError::Store(error @ StoreError::Io { .. })) => Err(error.into()),
        // An earlier copy is deleted once the replica is complete, so this replica has only a part of the records.
        Err(_) if Fallback::find(&*store, name, record)?.is_some() => Ok(()),
        Err(error) => {
            tracing::warn!(namespace = %name, %error, "an outdated replica is damaged; keeping its readable records");
            keep_records(replicas, name, record, Export::salvaged(&store, outdated)).await
        }
    }
}

/// Makes it safe to delete the replica of a namespace that has left the catalog, if a restore has replaced it.
pub(super) async fn keep_replaced(replicas: &Replicas, view: &View, id: NamespaceId) -> Result<(), EngineError> {
    let cluster = &*replicas.cluster;
    let strong = cluster.strong.groups_of(id).into_iter().map(|group| (group.id, group.name));
    let eventual = cluster.eventual.replicas_of(id).into_iter().map(|replica| (replica.id, replica.name));
    let Some((outdated, name)) = strong.chain(eventual).max() else { return Ok(()) };
    match awaited(cluster, view, &name, id)? {
        Some(record) => keep(replicas, &name, record, outdated).await,
        None => Ok(()),
    }
}

/// Makes it safe to delete the records of an export.
pub(super) async fn keep_records(
    replicas: &Replicas,
    name: &NamespaceName,
    record: &NamespaceRecord,
    export: Export,
) -> Result<(), EngineError> {
    let (copy, export) = export.for_fallback(name);
    let id = copy.id;
    let present = Fallback::read(&*export.store, id.namespace)?;
    // A group can outlast the next epoch, which has taken its records over.
    if present.is_some_and(|present| present.id.epoch > id.epoch) {
        return Ok(());
    }
    let size = stored_size(&*export.store, id.namespace).ok().flatten().unwrap_or(0);
    let stored = match check_space(&replicas.cluster, size) {
        Ok(()) => store(replicas, copy, export.into()).await,
        refused => refused,
    };
    let Err(error) = stored else {
        tracing::info!(namespace = %name, %id, "keeping a fallback copy until the new replica is complete");
        return Ok(());
    };
    if others_suffice(&replicas.placer, record).await {
        tracing::info!(namespace = %name, %id, %error, "keeping no fallback copy; the other members have the data");
        return Ok(());
    }
    sleep(LATER).await;
    Err(EngineError::LastCopy(error))
}

/// Deletes the fallback copy of a namespace once it is not needed. Returns whether none is left.
pub(super) async fn release(placer: &Placer, id: NamespaceId) -> Result<bool, EngineError> {
    let cluster = &*placer.cluster;
    let Some(copy) = Fallback::read(&**cluster.strong.store(), id)? else { return Ok(true) };
    let view = cluster.view();
    let is_needed = match awaited(cluster, &view, &copy.name, id)? {
        _ if copy.blocks.is_none() => false,
        // On a full disk, the copy would keep the new replica from becoming complete.
        Some(record) => check_space(cluster, 0).is_ok() || !others_suffice(placer, record).await,
        None => !view.by_id.contains_key(&id) && !view.is_deleted(id),
    };
    if !is_needed {
        cluster.committer.submit(fallback::deletion(id)).await?;
        tracing::info!(namespace = %copy.name, id = %copy.id, "deleted a fallback copy");
    }
    Ok(!is_needed)
}

/// Returns the entry that continues the namespace `id`, if this node is a member and still waits for its data.
fn awaited<'a>(
    cluster: &Cluster,
    view: &'a View,
    name: &NamespaceName,
    id: NamespaceId,
) -> Result<Option<&'a NamespaceRecord>, StoreError> {
    let Some(record) = view.namespace(name).map(|entry| &*entry.record) else { return Ok(None) };
    let is_replacement = record.id != id;
    if !record.holds(cluster.config.me) || is_replacement && record.extension.restored.is_none() {
        return Ok(None);
    }
    // Loaded data becomes a replica before it ceases to count as loaded, so the order of these checks matters.
    let has_data = is_replacement && staging::is_loaded(cluster, record)? || is_complete(cluster, record)?;
    Ok((!has_data).then_some(record))
}

/// Returns whether the replica of the present epoch has received its first copy.
pub(crate) fn is_complete(cluster: &Cluster, record: &NamespaceRecord) -> Result<bool, StoreError> {
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    match cluster.eventual.replica(id) {
        Some(replica) => Ok(replica.whole && replica.origin >= Some(record.origin(cluster.config.me))),
        None => Ok(intact_state(cluster, id)?.is_some()),
    }
}

/// Returns the state of a strong replica, unless it is damaged. Damage makes that replica fail, but not its node.
pub(super) fn intact_state(cluster: &Cluster, id: EpochId) -> Result<Option<State>, StoreError> {
    match cluster.strong.state(id.namespace, id.epoch) {
        Err(StoreError::Corrupt { .. }) => Ok(None),
        result => result,
    }
}

/// Stores a copy durably, in the place of an earlier one.
async fn store(replicas: &Replicas, mut copy: Fallback, export: Arc<Export>) -> Result<(), Error> {
    let cluster = &*replicas.cluster;
    let namespace = copy.id.namespace;
    let mut batch = fallback::deletion(namespace);
    let mut next = Some(Cursor::START);
    let mut blocks = 0;
    while let Some(cursor) = next {
        // The namespaces take turns, so the node has only one block in memory.
        let _turn = replicas.block_turn.lock().await;
        let export = export.clone();
        let (block, after) = engines::off_thread(cluster, move |_| export.block(&cursor, None)).await?;
        check_space(cluster, block.len() as u64)?;

        fallback::put_block(&mut batch, namespace, blocks, &block);
        blocks += 1;
        copy.blocks = after.is_none().then_some(blocks);
        copy.put(&mut batch);
        cluster.committer.submit(batch).await.map_err(|error| error.at(cluster.config.me))?;
        batch = Batch::new();
        next = after;
    }
    Ok(())
}

fn check_space(cluster: &Cluster, bytes: u64) -> Result<(), Error> {
    if cluster.monitor.sensors.get().is_some_and(|sensors| sensors.free() <= bytes) {
        let why = format!("its disk has no space for {bytes} more bytes");
        return Err(Error::Unavailable { node: cluster.config.me, why });
    }
    Ok(())
}

/// Returns whether a majority of the members, or all other ones, show a current replica now.
async fn others_suffice(placer: &Placer, record: &NamespaceRecord) -> bool {
    let members = record.members.len();
    let needed = if members <= 2 { 1 } else { members / 2 + 1 };
    let facts = survey::facts(placer, &placer.cluster.view()).await;
    let namespace = facts.namespaces.iter().find(|namespace| namespace.record.id == record.id);
    namespace.is_some_and(|namespace| {
        namespace.current.iter().filter(|node| **node != placer.cluster.config.me).count() >= needed
    })
}
