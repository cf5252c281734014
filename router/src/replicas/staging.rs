//! The data of a restore on this node, from its first block until it becomes a replica or is deleted.
//!
//! The records are in their final place from the start, under an id that has no name yet. One row counts the blocks.

use bytes::Bytes;
use duet_engine_eventual::{Base, EventualReplicaSpec, Start};
use duet_engine_strong::{
    GroupSpec,
    machine::{Machine, image},
};
use duet_proto::{EpochId, Error, Mode, NamespaceId, NamespaceName, Stamp, Summary, frame, snapshot::Row};
use duet_store::{Batch, Family, StoreError, layout};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Replicas, fallbacks, reconcile::EngineError};
use crate::{
    catalog::{NamespaceRecord, Reservation, plan},
    cluster::{Cluster, engines},
    rescue::export::Export,
};

/// Each block becomes a table of its own. So many fill one of the usual size.
const MERGED_BLOCKS: u64 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    blocks: u64,
    summary: Summary,
}

/// Stores the next block of a namespace, durably.
pub(crate) async fn load(
    replicas: &Replicas,
    id: NamespaceId,
    number: u64,
    block: Bytes,
    deadline: Instant,
) -> Result<(), Error> {
    let cluster = &*replicas.cluster;
    if cluster.view().restore_of(id).is_none() {
        cluster.catalog.refresh(deadline).await?;
    }
    let _turn = replicas.block_turn.lock().await;
    let view = cluster.view();
    let node = cluster.config.me;
    // All members must store the same leases.
    let Reservation { began_ms, bars_leases, .. } = *plan::restore::running(&view, id)?.1.record;
    let bars_leases = bars_leases && !cluster.has_planted(crate::Planted::RestoredLeasesRenewed);
    let refuse = |why: &str| Error::InvalidRequest { why: format!("node {node} cannot load block {number}: {why}") };
    let mut progress = progress(cluster, id).map_err(|error| error.at(node))?.unwrap_or_default();
    if view.by_id(id).is_some() || number > progress.blocks {
        return Err(refuse("it is not the next one"));
    }
    let mut batch = Batch::new();
    if number == progress.blocks {
        if cluster.monitor.sensors.get().is_some_and(|sensors| sensors.free() == 0) {
            return Err(refuse("its disk is full"));
        }
        let loading = engines::off_thread(cluster, move |strong| {
            let rows = duet_snapshot::block::decode(&block)
                .map_err(|fault| StoreError::corrupt(format!("the snapshot is damaged: {fault}")))?;
            if rows.iter().any(Row::is_provisional) {
                return Err(StoreError::corrupt("a block has TTLs without an expiry time"));
            }
            let mut batch = image::load(&**strong.store(), id, &mut progress.summary, rows, began_ms, bars_leases)?;
            batch.put(
                Family::Node,
                key(id),
                layout::guard(&key(id), &frame::encode(&Progress { blocks: number + 1, ..progress })),
            );
            // The first block stays with its row, so that a crash leaves no records without one.
            Ok(if number == 0 { batch } else { strong.store().ingest(batch) })
        });
        batch = loading.await?;
    }
    cluster.committer.submit(batch).await.map_err(|error| error.at(node))
}

/// Returns the namespaces with loaded blocks.
pub(super) fn list(cluster: &Cluster) -> Result<Vec<NamespaceId>, StoreError> {
    let (from, to) = layout::prefix_range(layout::STAGED);
    cluster
        .strong
        .store()
        .scan(Family::Node, &from, Some(&to))?
        .map(|row| Ok(layout::split_data_key(&row?.0.slice(from.len()..))?.0))
        .collect()
}

/// Returns whether this node has all blocks of a restored namespace, and has not made a replica of them yet.
pub(super) fn is_loaded(cluster: &Cluster, record: &NamespaceRecord) -> Result<bool, StoreError> {
    let Some(restored) = &record.extension.restored else { return Ok(false) };
    Ok(progress(cluster, record.id)?.is_some_and(|progress| progress.blocks == restored.blocks))
}

/// Creates the replica of a restored namespace over its loaded data. If blocks are missing, or the namespace has moved on,
/// deletes that data, so that the node joins like any new member.
pub(super) async fn settle(
    replicas: &Replicas,
    id: NamespaceId,
    entry: Option<(&NamespaceName, &NamespaceRecord)>,
) -> Result<(), EngineError> {
    let cluster = &*replicas.cluster;
    let has_replica = || !cluster.strong.groups_of(id).is_empty() || !cluster.eventual.replicas_of(id).is_empty();
    if !has_replica() {
        // No block is accepted any more, but one may still be on its way to the store.
        drop(replicas.block_turn.lock().await);
        cluster.committer.submit(Batch::new()).await?;
    }
    let Some(progress) = progress(cluster, id)? else { return Ok(()) };
    if let Some((name, record)) = entry.filter(|_| !has_replica()) {
        found(replicas, name, record, progress).await?;
    }
    let mut batch = Batch::new();
    if !has_replica() {
        Machine::destroy(id, &mut batch);
    } else if progress.blocks >= MERGED_BLOCKS {
        let (from, to) = layout::prefix_range(layout::namespace_prefix(id));
        cluster.strong.store().merge_tables((Family::Data, from, to));
    }
    batch.delete(Family::Node, key(id));
    Ok(cluster.committer.submit(batch).await?)
}

/// Creates the replica, if this node has the data with which the present epoch begins. If the namespace has moved on
/// since its restore, the data becomes a fallback copy.
async fn found(
    replicas: &Replicas,
    name: &NamespaceName,
    record: &NamespaceRecord,
    Progress { blocks, summary }: Progress,
) -> Result<(), EngineError> {
    let cluster = &*replicas.cluster;
    let (Some(restored), Some(base), me) = (&record.extension.restored, &record.base, cluster.config.me) else {
        return Ok(());
    };
    if restored.blocks != blocks || !record.holds(me) {
        return Ok(());
    }
    if restored.epoch != record.epoch || base.data.digest != summary.digest || !record.starts(me) {
        let id = EpochId { namespace: record.id, epoch: restored.epoch };
        let last = Stamp { epoch: id.epoch, ..Stamp::default() };
        let export = Export::of_records(&cluster.strong.store().snapshot(), id, last);
        return fallbacks::keep_records(replicas, name, record, export).await;
    }
    let namespace = record.id;
    let epoch = record.epoch;
    let name = name.clone();
    let last = base.data.last;
    tracing::info!(namespace = %name, keys = summary.keys, "creating a replica from a snapshot");
    match record.mode {
        Mode::Strong => {
            let id = EpochId { namespace, epoch };
            let store = &**cluster.strong.store();
            let batch =
                image::prepare(store, id, last, summary, &restored.timeline, restored.history, restored.revision)?;
            cluster.committer.submit(batch).await?;
            let voters = record.initial.iter().copied().collect();
            cluster
                .strong
                .create(GroupSpec {
                    namespace,
                    epoch,
                    name,
                    voters,
                    learners: Default::default(),
                    base: None,
                    counts: true,
                })
                .await?;
        }
        Mode::Eventual => {
            let batch = image::prepare_eventual(&**cluster.strong.store(), EpochId { namespace, epoch })?;
            cluster.committer.submit(batch).await?;
            cluster
                .eventual
                .create(EventualReplicaSpec {
                    namespace,
                    epoch,
                    name,
                    start: Start::Founder,
                    members: record.engine_members(),
                    base: Some(Base { last, summary }),
                })
                .await?
        }
    }
    cluster.wakeups.announce_change();
    Ok(())
}

fn progress(cluster: &Cluster, id: NamespaceId) -> Result<Option<Progress>, StoreError> {
    let Some(row) = cluster.strong.store().get(Family::Node, &key(id))? else { return Ok(None) };
    frame::decode(&layout::unguard(&key(id), &row)?)
        .map(Some)
        .map_err(|_| StoreError::corrupt("the progress of a restore cannot be read"))
}

fn key(id: NamespaceId) -> Bytes {
    [layout::STAGED, &id.0.to_be_bytes()].concat().into()
}
