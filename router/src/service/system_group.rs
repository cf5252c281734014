//! The catalog's own replica: this node's part in the system group.

use duet_engine_strong::{GroupError, GroupSpec};
use duet_proto::{Epoch, Error, NamespaceId, NamespaceName};
use duet_store::{Founders, refusal_batch};
use tokio::time::{Instant, sleep};

use super::{
    RouterState, audit, identity,
    reconcile::{CAMPAIGNS, PLAN_TIMEOUT, SOON, Track},
};
use crate::catalog::plan::{self, Registration};

/// Creates the replica of the catalog. The founders on which the nodes have agreed become the first
/// voters, whatever the configuration says by now. Without founders, this node joins the group when
/// its leader adds it.
pub(super) async fn create(router: &RouterState, founders: &Founders) -> Result<(), GroupError> {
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

/// Updates the view whenever the local replica of the catalog changes.
pub(super) async fn follow(router: &RouterState) -> Error {
    let mut changes = router.strong.subscribe(NamespaceId::SYSTEM);
    loop {
        if let Err(error) = router.catalog.catch_up(u64::MAX) {
            return error;
        }
        identity::publish(router);
        if changes.changed().await.is_none() {
            return Error::Unavailable { node: router.config.me, why: "the engine has stopped".into() };
        }
    }
}

/// Registers this start of the node in the catalog. Each attempt uses a fresh view: if the disk is
/// an old copy, the catalog on it may contain this start.
pub(super) async fn register(router: &RouterState, founders: &Founders) -> Error {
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
                    let plan =
                        if router.config.founds_open { plan } else { plan::teams::close_new_cluster(plan, &view) };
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

/// Records on the disk that the cluster has refused this node, and returns the reason as an error.
/// Without the record, each further start would raise the boot counter, and an old copy of a disk
/// would look newer.
pub(super) async fn refuse(router: &RouterState, why: String) -> Error {
    let noted = async { router.committer.submit(refusal_batch(&why)?).await };
    match noted.await {
        Ok(()) => Error::Unavailable { node: router.config.me, why },
        Err(error) => router.fatal(&error.into()),
    }
}

/// Lets the first founder campaign if the group has no leader, so that a starting cluster need not
/// wait for an election timeout. An existing leader is not disturbed, because its followers refuse
/// the vote. Returns whether there is nothing more to do.
pub(super) async fn campaign_for_catalog(router: &RouterState, track: &mut Track) -> Result<bool, GroupError> {
    let group = router.strong.group(NamespaceId::SYSTEM, Epoch::FIRST);
    let vacant = group.is_none_or(|group| group.leader.is_none());
    if !vacant || router.config.founder_ids().first() != Some(&router.config.me) || track.campaigns() >= CAMPAIGNS {
        return Ok(true);
    }
    if !track.may_campaign() {
        return Ok(false);
    }
    router.strong.campaign(NamespaceId::SYSTEM, Epoch::FIRST).await?;
    Ok(false)
}
