//! The catalog's own replica: this node's part in the system group.

use std::collections::BTreeMap;

use duet_engine_strong::{GroupError, GroupSpec};
use duet_proto::{Epoch, Error, NamespaceId, NamespaceName, NodeId};
use duet_store::{Founders, refusal_batch};
use tokio::time::{Instant, sleep};

use super::{CAMPAIGNS, Cluster, PLAN_TIMEOUT, SOON, audit, identity};
use crate::{
    catalog::plan::{self, Plan, Registration},
    config::Config,
};

/// Creates the replica of the catalog. The founders on which the nodes have agreed become the first
/// voters, whatever the configuration says by now. Without founders, this node joins the group when
/// its leader adds it.
pub(crate) async fn create(cluster: &Cluster, founders: &Founders) -> Result<(), GroupError> {
    let spec = GroupSpec {
        namespace: NamespaceId::SYSTEM,
        epoch: Epoch::FIRST,
        name: NamespaceName::system(),
        voters: founders.keys().copied().collect(),
        learners: Default::default(),
        base: None,
        counts: false,
    };
    cluster.strong.create(spec).await
}

/// Updates the view whenever the local replica of the catalog changes. Tells `peers` each change of the other nodes.
pub(crate) async fn follow(cluster: &Cluster, mut peers: impl FnMut(&BTreeMap<NodeId, Vec<String>>)) -> Error {
    let mut known_peers = None;
    let mut changes = cluster.strong.subscribe(NamespaceId::SYSTEM);
    loop {
        if let Err(error) = cluster.catalog.catch_up(u64::MAX) {
            return error;
        }
        identity::publish(cluster);
        let current_peers = cluster.config.peers(&cluster.view());
        if known_peers.as_ref() != Some(&current_peers) {
            peers(known_peers.insert(current_peers));
        }
        if changes.changed().await.is_none() {
            return Error::Unavailable { node: cluster.config.me, why: "the engine has stopped".into() };
        }
    }
}

/// Registers this start of the node in the catalog. Each attempt uses a fresh view: if the disk is
/// an old copy, the catalog on it may contain this start.
pub(crate) async fn register(cluster: &Cluster, founders: &Founders) -> Error {
    let me = cluster.config.me;
    let start = cluster.config.started();
    let founders: Vec<_> = founders.keys().copied().collect();
    loop {
        let refreshed = cluster.catalog.refresh(Instant::now() + PLAN_TIMEOUT).await;
        let view = cluster.view();
        let done = match refreshed {
            Ok(()) if let Some(why) = plan::level::refuse_copy(&view, me, cluster.config.process) => {
                return refuse(cluster, why).await;
            }
            Ok(()) => match plan::register(&view, me, &start, &founders) {
                Registration::Done => break,
                Registration::Due(plan) => {
                    let plan = if view.next.is_none() { found(&cluster.config, plan) } else { plan };
                    audit::execute(cluster, &plan, Instant::now() + PLAN_TIMEOUT).await
                }
                Registration::Refused(why) => return refuse(cluster, why).await,
                Registration::Unknown => Ok(false),
            },
            Err(error) => Err(error),
        };
        match done {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "cannot register this start in the catalog yet"),
        }
        let group = cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST);
        if let Some(failed) = group.and_then(|group| group.failed) {
            let why = format!(
                "its replica of the catalog has failed: {failed}; the disk is damaged, or a copy that lacks what this node has \
                 stored since"
            );
            return Error::Unavailable { node: me, why };
        }
        sleep(SOON).await;
    }
    // Peers refuse a registered node whose greeting lacks them, so the transport must have this view first.
    identity::publish(cluster);
    cluster.registration.set_registered();
    tracing::info!(node = %me, boot = %start.boot, "registered this start in the catalog");
    std::future::pending().await
}

/// Completes the registration that creates the catalog. A new cluster needs no upgrade, so it offers all features even if a
/// founder fails at once.
fn found(config: &Config, registration: Plan) -> Plan {
    let plan = plan::level::found_at(registration, config.build.newest, &config.secret);
    if config.founds_open { plan } else { plan::teams::close_new_cluster(plan) }
}

/// Records on the disk that the cluster has refused this node, and returns the reason as an error.
/// Without the record, each further start would raise the boot counter, and an old copy of a disk
/// would look newer.
pub(crate) async fn refuse(cluster: &Cluster, why: String) -> Error {
    let noted = async { cluster.committer.submit(refusal_batch(&why)?).await };
    match noted.await {
        Ok(()) => Error::Unavailable { node: cluster.config.me, why },
        Err(error) => cluster.fatal(&error),
    }
}

/// Lets the first founder campaign if the group has no leader, so that a starting cluster need not
/// wait for an election timeout. An existing leader is not disturbed, because its followers refuse
/// the vote.
pub(crate) async fn campaign(cluster: &Cluster) -> Error {
    let is_first = cluster.config.founder_ids().first() == Some(&cluster.config.me);
    let is_vacant =
        || cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST).is_none_or(|group| group.leader.is_none());
    for _ in (0..CAMPAIGNS).take_while(|_| is_first && is_vacant()) {
        if let Err(error) = cluster.strong.campaign(NamespaceId::SYSTEM, Epoch::FIRST).await {
            tracing::debug!(%error, "cannot campaign for the catalog");
        }
        sleep(SOON).await;
    }
    std::future::pending().await
}
