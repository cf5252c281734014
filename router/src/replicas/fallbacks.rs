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
    fallback::{self, Fallback},
    reconcile::{EngineError, LATER},
    staging,
};
use crate::{
    catalog::{NamespaceRecord, View},
    placement::survey,
    rescue::export::{Cursor, Export},
    serve::storage,
    state::RouterState,
};

/// Makes it safe to delete the replica `outdated`. `record` is the present entry of its name.
pub(crate) async fn keep(
    router: &RouterState,
    name: &NamespaceName,
    record: &NamespaceRecord,
    outdated: EpochId,
) -> Result<(), EngineError> {
    planted_bug!(router, DeletesBeforeCopy, return Ok(()));
    let store = router.strong.store().snapshot();
    match Export::stored(&store, outdated, name, router.config.me) {
        Ok(Some(export)) => keep_records(router, name, record, export).await,
        // The replica was never complete, so an earlier fallback copy stays.
        Ok(None) => Ok(()),
        Err(MachineError::Store(error @ StoreError::Io { .. })) => Err(error.into()),
        // An earlier copy is deleted once the replica is complete, so this replica has only a part of the records.
        Err(_) if Fallback::find(&*store, name, record)?.is_some() => Ok(()),
        Err(error) => {
            tracing::warn!(namespace = %name, %error, "an outdated replica is damaged; keeping its readable records");
            keep_records(router, name, record, Export::salvaged(&store, outdated)).await
        }
    }
}

/// Makes it safe to delete the replica of a namespace that has left the catalog, if a restore has replaced it.
pub(crate) async fn keep_replaced(router: &RouterState, view: &View, id: NamespaceId) -> Result<(), EngineError> {
    let strong = router.strong.groups_of(id).into_iter().map(|group| (group.id, group.name));
    let eventual = router.eventual.replicas_of(id).into_iter().map(|replica| (replica.id, replica.name));
    let Some((outdated, name)) = strong.chain(eventual).max() else { return Ok(()) };
    match awaited(router, view, &name, id)? {
        Some(record) => keep(router, &name, record, outdated).await,
        None => Ok(()),
    }
}

/// Makes it safe to delete the records of an export.
pub(crate) async fn keep_records(
    router: &RouterState,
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
    let stored = match check_space(router, size) {
        Ok(()) => store(router, copy, export.into()).await,
        refused => refused,
    };
    let Err(error) = stored else {
        tracing::info!(namespace = %name, %id, "keeping a fallback copy until the new replica is complete");
        return Ok(());
    };
    if others_suffice(router, record).await {
        tracing::info!(namespace = %name, %id, %error, "keeping no fallback copy; the other members have the data");
        return Ok(());
    }
    sleep(LATER).await;
    Err(EngineError::LastCopy(error))
}

/// Deletes the fallback copy of a namespace once it is not needed. Returns whether none is left.
pub(crate) async fn release(router: &RouterState, id: NamespaceId) -> Result<bool, EngineError> {
    let Some(copy) = Fallback::read(&**router.strong.store(), id)? else { return Ok(true) };
    let view = router.view();
    let is_needed = match awaited(router, &view, &copy.name, id)? {
        _ if copy.blocks.is_none() => false,
        // On a full disk, the copy would keep the new replica from becoming complete.
        Some(record) => check_space(router, 0).is_ok() || !others_suffice(router, record).await,
        None => !view.by_id.contains_key(&id) && !view.is_deleted(id),
    };
    if !is_needed {
        router.committer.submit(fallback::deletion(id)).await?;
        tracing::info!(namespace = %copy.name, id = %copy.id, "deleted a fallback copy");
    }
    Ok(!is_needed)
}

/// Returns the entry that continues the namespace `id`, if this node is a member and still waits for its data.
fn awaited<'a>(
    router: &RouterState,
    view: &'a View,
    name: &NamespaceName,
    id: NamespaceId,
) -> Result<Option<&'a NamespaceRecord>, StoreError> {
    let Some(record) = view.namespace(name).map(|entry| &*entry.record) else { return Ok(None) };
    let is_replacement = record.id != id;
    if !record.holds(router.config.me) || is_replacement && record.extension.restored.is_none() {
        return Ok(None);
    }
    // Loaded data becomes a replica before it ceases to count as loaded, so the order of these checks matters.
    let has_data = is_replacement && staging::is_loaded(router, record)? || is_complete(router, record)?;
    Ok((!has_data).then_some(record))
}

/// Returns whether the replica of the present epoch has received its first copy.
pub(crate) fn is_complete(router: &RouterState, record: &NamespaceRecord) -> Result<bool, StoreError> {
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    match router.eventual.replica(id) {
        Some(replica) => Ok(replica.whole && replica.origin >= Some(record.origin(router.config.me))),
        None => Ok(intact_state(router, id)?.is_some()),
    }
}

/// Returns the state of a strong replica, unless it is damaged. Damage makes that replica fail, but not its node.
pub(crate) fn intact_state(router: &RouterState, id: EpochId) -> Result<Option<State>, StoreError> {
    match router.strong.state(id.namespace, id.epoch) {
        Err(StoreError::Corrupt { .. }) => Ok(None),
        result => result,
    }
}

/// Stores a copy durably, in the place of an earlier one.
async fn store(router: &RouterState, mut copy: Fallback, export: Arc<Export>) -> Result<(), Error> {
    let namespace = copy.id.namespace;
    let mut batch = fallback::deletion(namespace);
    let mut next = Some(Cursor::START);
    let mut blocks = 0;
    while let Some(cursor) = next {
        // The namespaces take turns, so the node has only one block in memory.
        let _turn = router.replicas.block_turn.lock().await;
        let export = export.clone();
        let (block, after) = storage::off_thread(router, move |_| export.block(&cursor, None)).await?;
        check_space(router, block.len() as u64)?;

        fallback::put_block(&mut batch, namespace, blocks, &block);
        blocks += 1;
        copy.blocks = after.is_none().then_some(blocks);
        copy.put(&mut batch);
        router.committer.submit(batch).await.map_err(|error| error.at(router.config.me))?;
        batch = Batch::new();
        next = after;
    }
    Ok(())
}

fn check_space(router: &RouterState, bytes: u64) -> Result<(), Error> {
    if router.monitor.sensors.get().is_some_and(|sensors| sensors.free() <= bytes) {
        let why = format!("its disk has no space for {bytes} more bytes");
        return Err(Error::Unavailable { node: router.config.me, why });
    }
    Ok(())
}

/// Returns whether a majority of the members, or all other ones, show a current replica now.
async fn others_suffice(router: &RouterState, record: &NamespaceRecord) -> bool {
    let members = record.members.len();
    let needed = if members <= 2 { 1 } else { members / 2 + 1 };
    let facts = survey::facts(router, &router.view()).await;
    let namespace = facts.namespaces.iter().find(|namespace| namespace.record.id == record.id);
    namespace
        .is_some_and(|namespace| namespace.current.iter().filter(|node| **node != router.config.me).count() >= needed)
}
