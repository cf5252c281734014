//! The catalog's own replica: this node's part in the system group.

use std::collections::BTreeMap;

use duet_engine_strong::{GroupError, GroupSpec};
use duet_proto::{Epoch, Error, NamespaceId, NamespaceName, NodeId};
use duet_store::{Founders, refusal_batch};
use tokio::time::{Instant, sleep};

use super::{audit, identity};
use crate::{
    catalog::plan::{self, Plan, Registration},
    config::Config,
    replicas::reconcile::{CAMPAIGNS, PLAN_TIMEOUT, SOON},
    state::RouterState,
};

/// Creates the replica of the catalog. The founders on which the nodes have agreed become the first
/// voters, whatever the configuration says by now. Without founders, this node joins the group when
/// its leader adds it.
pub(crate) async fn create(router: &RouterState, founders: &Founders) -> Result<(), GroupError> {
    let spec = GroupSpec {
        namespace: NamespaceId::SYSTEM,
        epoch: Epoch::FIRST,
        name: NamespaceName::system(),
        voters: founders.keys().copied().collect(),
        learners: Default::default(),
        base: None,
        counts: false,
    };
    router.strong.create(spec).await
}

/// Updates the view whenever the local replica of the catalog changes. Tells `peers` each change of the other nodes.
pub(crate) async fn follow(router: &RouterState, mut peers: impl FnMut(&BTreeMap<NodeId, Vec<String>>)) -> Error {
    let mut known_peers = None;
    let mut changes = router.strong.subscribe(NamespaceId::SYSTEM);
    loop {
        if let Err(error) = router.catalog.catch_up(u64::MAX) {
            return error;
        }
        identity::publish(router);
        let current_peers = router.config.peers(&router.view());
        if known_peers.as_ref() != Some(&current_peers) {
            peers(known_peers.insert(current_peers));
        }
        if changes.changed().await.is_none() {
            return Error::Unavailable { node: router.config.me, why: "the engine has stopped".into() };
        }
    }
}

/// Registers this start of the node in the catalog. Each attempt uses a fresh view: if the disk is
/// an old copy, the catalog on it may contain this start.
pub(crate) async fn register(router: &RouterState, founders: &Founders) -> Error {
    let me = router.config.me;
    let start = router.config.started();
    let founders: Vec<_> = founders.keys().copied().collect();
    loop {
        let refreshed = router.catalog.refresh(Instant::now() + PLAN_TIMEOUT).await;
        let view = router.view();
        let done = match refreshed {
            Ok(()) if let Some(why) = plan::level::refuse_copy(&view, me, router.config.process) => {
                return refuse(router, why).await;
            }
            Ok(()) => match plan::register(&view, me, &start, &founders) {
                Registration::Done => break,
                Registration::Due(plan) => {
                    let plan = if view.next.is_none() { found(&router.config, plan) } else { plan };
                    audit::execute(router, &plan, Instant::now() + PLAN_TIMEOUT).await
                }
                Registration::Refused(why) => return refuse(router, why).await,
                Registration::Unknown => Ok(false),
            },
            Err(error) => Err(error),
        };
        match done {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "cannot register this start in the catalog yet"),
        }
        let group = router.strong.group(NamespaceId::SYSTEM, Epoch::FIRST);
        if let Some(failed) = group.and_then(|group| group.failed) {
            let why = format!(
                "its replica of the catalog has failed: {failed}; the disk is damaged, or a copy that lacks what this node has \
                 stored since"
            );
            return Error::Unavailable { node: me, why };
        }
        sleep(SOON).await;
    }
    router.registration.set_registered();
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
pub(crate) async fn refuse(router: &RouterState, why: String) -> Error {
    let noted = async { router.committer.submit(refusal_batch(&why)?).await };
    match noted.await {
        Ok(()) => Error::Unavailable { node: router.config.me, why },
        Err(error) => router.fatal(&error.into()),
    }
}

/// Lets the first founder campaign if the group has no leader, so that a starting cluster need not
/// wait for an election timeout. An existing leader is not disturbed, because its followers refuse
/// the vote.
pub(crate) async fn campaign(router: &RouterState) -> Error {
    let is_first = router.config.founder_ids().first() == Some(&router.config.me);
    let is_vacant =
        || router.strong.group(NamespaceId::SYSTEM, Epoch::FIRST).is_none_or(|group| group.leader.is_none());
    for _ in (0..CAMPAIGNS).take_while(|_| is_first && is_vacant()) {
        if let Err(error) = router.strong.campaign(NamespaceId::SYSTEM, Epoch::FIRST).await {
            tracing::debug!(%error, "cannot campaign for the catalog");
        }
        sleep(SOON).await;
    }
    std::future::pending().await
}
