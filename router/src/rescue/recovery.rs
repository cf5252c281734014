//! A survivor's part in `duet recover`. No node begins or continues a recovery by itself. But it checks each step that could lose
//! data against a survey of its own.

use std::collections::{BTreeMap, BTreeSet};

use duet_engine_eventual::image::Image;
use duet_engine_strong::{RecoveryStep, machine::image as strong};
use duet_proto::{
    Boot, EpochId, Error, Mode, NamespaceId, NamespaceName, NodeId, Requester, Response, Stamp,
    audit::AuditEvent,
    limits, planted_bug,
    recovery::{Generation, GroupTerm, Inventory, RecoveryRequest, Replica, SurveyedNamespace},
    revision,
};
use duet_recovery::Survey;
use duet_store::{StoreError, generation_batch};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    catalog::{NamespaceRecord, View, namespace_info, plan},
    cluster::{
        Cluster, audit,
        calls::{self, Question, Reply},
    },
    replicas::fallback::Fallback,
};

/// The data that a survivor has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remains {
    inventory: Inventory,
    /// The namespaces of which it has a fallback copy.
    fallbacks: BTreeSet<NamespaceId>,
}

pub(crate) async fn answer(
    cluster: &Cluster,
    requester: &Requester,
    request: &RecoveryRequest,
    deadline: Instant,
) -> Result<Response, Error> {
    let view = cluster.view();
    let generation = cluster.generations.latest();
    match &approve(cluster, &generation, request, deadline).await? {
        RecoveryRequest::Survey => {
            return Ok(Response::Inventory(
                inventory(cluster).await.map_err(|error| error.at(cluster.config.me))?.into(),
            ));
        }
        RecoveryRequest::Fence(next) => fence(cluster, requester, next).await?,
        _ if generation.number == 0 => return Err(Error::InvalidRequest { why: "no node was declared lost".into() }),
        RecoveryRequest::Suspend(groups) => {
            drop(join_all(groups.iter().map(|group| take_step(cluster, *group, RecoveryStep::Suspend))).await)
        }
        RecoveryRequest::Force(groups) => {
            let mut bars_renewals = true;
            planted_bug!(cluster, RestoredLeasesRenewed, bars_renewals = false);
            let steps = Vec::from_iter(groups.iter().map(|(group, learners)| {
                let last = view.by_id.get(&group.namespace).map_or(0, |name| view.last_revision(name));
                let mut revision = revision::above(last, cluster.clock.latest_ms());
                planted_bug!(cluster, RecoveriesKeepRevisions, revision = 0);
                take_step(
                    cluster,
                    *group,
                    RecoveryStep::Force { learners: learners.clone(), revision, bars_renewals },
                )
            }));
            join_all(steps).await;
        }
        RecoveryRequest::Repair(copies) => {
            let step = |view: &View| {
                let (plan, step) = plan::recovery::repair(view, &generation, copies, cluster.clock.latest_ms())?;
                let detail = Some(format!("generation {}, {step}", generation.number));
                Ok((plan, AuditEvent { detail, ..cluster.gate().event(requester, None, "recover") }))
            };
            audit::change_in_steps(cluster, deadline, step).await?;
        }
    }
    Ok(Response::Done)
}

/// Returns the part of a request that this node finds due itself.
async fn approve(
    cluster: &Cluster,
    generation: &Generation,
    request: &RecoveryRequest,
    deadline: Instant,
) -> Result<RecoveryRequest, Error> {
    let view = cluster.view();
    let can_lose_data = match request {
        RecoveryRequest::Force(_) => true,
        RecoveryRequest::Repair(copies) => !copies.is_empty(),
        _ => false,
    };
    let survivors = BTreeSet::from_iter(view.started().filter(|node| !generation.is_lost(*node)));
    if !can_lose_data || generation.number == 0 {
        return Ok(request.clone());
    }
    planted_bug!(cluster, SurvivorsTrustTheCommand, return Ok(request.clone()));

    // This node's catalog may lack a survivor, and a survivor may have been removed since.
    let declared =
        generation.survivors.iter().copied().filter(|node| !view.nodes.contains_key(node) || view.is_active(*node));
    let nodes = BTreeSet::from_iter(declared.chain(survivors).chain([cluster.config.me]));
    let (survey, fallbacks) = survey(cluster, &nodes, deadline).await?;
    let approved = survey.approve(generation, cluster.config.me, request);

    if let RecoveryRequest::Repair(all) = &approved
        && let Some(orphan) =
            all.iter().find(|copies| copies.whole.is_empty() && fallbacks.contains(&copies.namespace))
    {
        let name = &survey.newest().namespaces[&orphan.namespace].info.name;
        let version = &cluster.config.build.version;
        let why = format!(
            "this step would delete the fallback copy of {name}; recover with duet {version}, which restores it"
        );
        return Err(Error::InvalidRequest { why });
    }
    Ok(approved)
}

/// Asks the survivors for their replicas. Also returns the namespaces of which one has a fallback copy.
async fn survey(
    cluster: &Cluster,
    nodes: &BTreeSet<NodeId>,
    deadline: Instant,
) -> Result<(Survey, BTreeSet<NamespaceId>), Error> {
    let replies = join_all(nodes.iter().map(|node| calls::ask(cluster, *node, Question::Remains, deadline))).await;
    let mut inventories = BTreeMap::new();
    let mut fallbacks = BTreeSet::new();
    for (node, reply) in nodes.iter().zip(replies) {
        let Some(Reply::Remains(remains)) = reply else {
            let why = format!("it cannot check a step of the recovery, because node {node} does not answer it");
            return Err(Error::Unavailable { node: cluster.config.me, why });
        };
        inventories.insert(*node, remains.inventory);
        fallbacks.extend(remains.fallbacks);
    }
    Ok((Survey(inventories), fallbacks))
}

pub(crate) async fn remains(cluster: &Cluster) -> Result<Remains, StoreError> {
    // A fallback copy is stored before its replica is deleted, so this order misses none.
    let inventory = inventory(cluster).await?;
    let mut fallbacks = BTreeSet::new();
    for (name, entry) in &cluster.view().namespaces {
        if entry.record.holds(cluster.config.me)
            && Fallback::find(&**cluster.strong.store(), name, &entry.record)?.is_some()
        {
            fallbacks.insert(entry.record.id);
        }
    }
    Ok(Remains { inventory, fallbacks })
}

/// Records a generation on the disk, and then refuses its lost nodes.
async fn fence(cluster: &Cluster, requester: &Requester, next: &Generation) -> Result<(), Error> {
    let _turn = cluster.generations.turn().await;
    let me = cluster.config.me;
    let known = cluster.generations.latest();
    let refuse = |why: String| Err(Error::InvalidRequest { why });
    if known == *next {
        return Ok(());
    }
    if next.number <= known.number
        || !next.survivors.contains(&me)
        || next.survivors.len() > limits::NODES
        || next.survivors.iter().any(|node| known.is_lost(*node))
    {
        return refuse(format!("node {me} has taken part in another recovery, with other survivors"));
    }
    if let Some(node) = connected(cluster).into_iter().find(|node| next.is_lost(*node)) {
        return refuse(format!("node {node} is not lost: node {me} is connected to it"));
    }
    async { cluster.committer.submit(generation_batch(next)?).await }.await.map_err(|error| error.at(me))?;
    tracing::warn!(
        by = %requester,
        generation = next.number,
        survivors = ?next.survivors,
        "an administrator has declared the other nodes lost"
    );
    cluster.generations.advance(next);
    Ok(())
}

/// Takes a step for one replica. The next survey shows whether it has worked.
async fn take_step(cluster: &Cluster, GroupTerm { namespace, epoch, term }: GroupTerm, step: RecoveryStep) {
    if let Err(error) = cluster.strong.recover(EpochId { namespace, epoch }, term, step).await {
        tracing::info!(%namespace, %error, "a step of the recovery must be repeated");
    }
}

fn connected(cluster: &Cluster) -> Vec<NodeId> {
    cluster.monitor.sensors.get().map(|sensors| sensors.connected()).unwrap_or_default()
}

async fn inventory(cluster: &Cluster) -> Result<Inventory, StoreError> {
    let mut logs = cluster.strong.logs().await;
    let view = cluster.view();
    let mut namespaces = BTreeMap::new();
    let replaced = replaced_names(cluster, &view);
    for (name, entry) in &view.namespaces {
        let record = &entry.record;
        let id = EpochId { namespace: record.id, epoch: record.epoch };
        let log = logs.remove(&id);
        let replica = match replica(cluster, record, id, log.as_ref().map(|log| log.last))? {
            // The recovery must wait for the fallback copy.
            Replica::Empty if replaced.contains(name) => Replica::Missing,
            replica => replica,
        };
        namespaces.insert(
            record.id,
            SurveyedNamespace {
                info: namespace_info(name, record, None),
                version: record.version,
                involved: record.involved(),
                owed: record.owed.iter().map(|(node, _)| *node).collect(),
                repaired: record.extension.recoveries.last().map_or(0, |last| last.generation.number),
                replica,
                log,
            },
        );
    }
    Ok(Inventory {
        generation: cluster.generations.latest(),
        version: view.version,
        nodes: view.active().map(|(node, entry)| (node, entry.record.boot > Boot(0))).collect(),
        next_node: view.next.as_ref().map(|next| next.record.node).unwrap_or_default(),
        connected: connected(cluster),
        namespaces,
    })
}

/// Returns the names for which this node still has the replica of an earlier namespace.
fn replaced_names(cluster: &Cluster, view: &View) -> BTreeSet<NamespaceName> {
    let strong = cluster.strong.groups().into_iter().map(|group| (group.id, group.name));
    let eventual = cluster.eventual.replicas().into_iter().map(|replica| (replica.id, replica.name));
    strong.chain(eventual).filter(|(id, _)| view.is_deleted(id.namespace)).map(|(_, name)| name).collect()
}

/// Returns the state of the local replica. `last` is the end of its log.
fn replica(
    cluster: &Cluster,
    record: &NamespaceRecord,
    id: EpochId,
    last: Option<u64>,
) -> Result<Replica, StoreError> {
    let has_failed = cluster.strong.group(id.namespace, id.epoch).is_some_and(|group| group.failed.is_some())
        || cluster.eventual.replicas_of(id.namespace).iter().any(|replica| replica.failed.is_some());
    Ok(match (record.mode, last) {
        _ if has_failed => Replica::Failed,
        (Mode::Strong, Some(0)) => Replica::Empty,
        (Mode::Strong, Some(last)) if let Some(applied) = cluster.strong.state(id.namespace, id.epoch)? => {
            // Without a leader, the end of the log is not applied, but a recovery keeps it.
            let waiting = cluster
                .strong
                .group(id.namespace, id.epoch)
                .filter(|group| group.leader.is_none() && last > applied.applied.index);
            let replayed = waiting.and_then(|group| {
                strong::Image::replayed(&*cluster.strong.store().snapshot(), id, &group.name, cluster.config.me)
                    .ok()?
            });
            let state = replayed.map_or(applied, |image| image.state);
            Replica::Whole {
                keys: state.summary.keys,
                sealed: applied.sealed.is_some(),
                coverage: record.coverage(Stamp { epoch: id.epoch, ..state.last }, None),
            }
        }
        (Mode::Eventual, _) if cluster.eventual.replica(id).is_some() => Image::read(&**cluster.strong.store(), id)?
            .map_or(Replica::Empty, |image| Replica::Whole {
                keys: image.summary.unwrap_or_default().keys,
                sealed: false,
                coverage: record.coverage(image.last, Some(&image.frontier)),
            }),
        _ => Replica::Missing,
    })
}
