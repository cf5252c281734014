//! This node's part in raising the cluster's feature level. `catalog/plan/level.rs` has the rules.

use std::{sync::Arc, time::Duration};

use duet_proto::{Epoch, Error, Level, NamespaceId, planted_bug};
use duet_store::{NodeIdentity, StoreError, level_batch};
use tokio::time::timeout;

use crate::{
    catalog::{
        BuildRecord, ClusterLevel, View,
        plan::{self, Registration},
    },
    cluster::system_group::refuse,
    replicas::reconcile::{LATER, SOON, execute},
    state::RouterState,
};

/// Pause before the level is compared again without a change of the catalog.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Reports this node's build, records a higher level on its disk, and raises the cluster's level.
/// Opens the barrier once the level suffices. Runs until the router ends.
pub(crate) async fn run(router: &RouterState) -> Error {
    let mut ready = router.config.start.level;
    loop {
        let changed = router.catalog.view.changed();
        tokio::pin!(changed);
        changed.as_mut().enable();
        let view = router.view();
        let ClusterLevel { level, raising, .. } = view.cluster_level();
        let wanted = raising.unwrap_or(level);
        // Refuse peers that do not support the level before this disk requires it.
        router.registration.require(wanted.max(ready));
        if ready < wanted && router.config.build.supports(wanted) {
            if let Err(error) = record_level(router, wanted).await {
                return router.fatal(&error.into());
            }
            tracing::info!(level = %wanted, "only builds that support this feature level can open the disk from now on");
            ready = wanted;
        }
        // The disk comes first. Otherwise an earlier release could open it after this one has written new formats.
        if level.is_served() && ready.is_served() && !router.barrier.is_open() {
            if let Err(error) = open_replicas(router).await {
                return router.fatal(&error.into());
            }
            router.barrier.open();
        }

        let me = router.config.me;
        let process = router.config.process;
        if let Some(why) = plan::level::refuse_copy(&view, me, process) {
            return refuse(router, why).await;
        }
        let record = BuildRecord { process, build: router.config.build.clone(), ready };
        let leads = || router.strong.group(NamespaceId::SYSTEM, Epoch::FIRST)?.leader;
        let step = match plan::level::report_build(&view, me, &record) {
            Some(plan) => Some(plan::nodes::with_site(plan, &view, me, &router.config.site)),
            // A process with a copy of this disk may have registered its address before it was
            // refused.
            None if has_other_address(router, &view) => {
                match plan::register(&view, me, &router.config.started(), &[]) {
                    Registration::Due(plan) => Some(plan),
                    _ => None,
                }
            }
            // The leader may run the last release, which would wait for every node. A stale view cannot commit the step.
            None if !level.is_served()
                && router.registration.is_registered()
                && router.config.build.newest.is_served() =>
            {
                let mut view = view.clone();
                planted_bug!(router, LiftsHeldLevel, view = without_hold(&view));
                plan::level::lift(&view, &router.config.secret)
            }
            None if leads() == Some(me) => plan::level::advance(&view),
            None => None,
        };
        let pause = match step {
            Some(plan) if execute(router, &plan).await => continue,
            Some(_) => LATER,
            None if !level.is_served() => SOON,
            None => CHECK_INTERVAL,
        };
        timeout(pause, changed).await.ok();
    }
}

/// Returns whether the catalog has another address for this start of the node.
fn has_other_address(router: &RouterState, view: &View) -> bool {
    let entry = view.nodes.get(&router.config.me).map(|entry| &entry.record);
    entry.is_some_and(|entry| entry.boot == router.config.start.boot && entry.address != router.config.address)
}

async fn open_replicas(router: &RouterState) -> Result<(), StoreError> {
    router.strong.open_groups().await?;
    router.eventual.open_replicas().await
}

async fn record_level(router: &RouterState, level: Level) -> Result<(), StoreError> {
    let identity = NodeIdentity { cluster: router.config.cluster.clone(), node: router.config.me };
    router.committer.submit(level_batch(&identity, level, &router.config.build)?).await
}

/// Serves only a planted bug.
fn without_hold(view: &View) -> Arc<View> {
    let mut view = view.clone();
    view.level.iter_mut().for_each(|entry| Arc::make_mut(&mut entry.record).held = false);
    Arc::new(view)
}
