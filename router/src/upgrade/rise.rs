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
    cluster::{Cluster, LATER, SOON, audit, system_group::refuse},
};

/// Pause before the level is compared again without a change of the catalog.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Reports this node's build, records a higher level on its disk, and raises the cluster's level.
/// Opens the barrier once the level suffices. Runs until the router ends.
pub(crate) async fn run(cluster: &Cluster) -> Error {
    let mut ready = cluster.config.start.level;
    loop {
        let changed = cluster.catalog.view.changed();
        tokio::pin!(changed);
        changed.as_mut().enable();
        let view = cluster.view();
        let ClusterLevel { level, raising, .. } = view.cluster_level();
        let wanted = raising.unwrap_or(level);
        // Refuse peers that do not support the level before this disk requires it.
        cluster.registration.require(wanted.max(ready));
        if ready < wanted && cluster.config.build.supports(wanted) {
            if let Err(error) = record_level(cluster, wanted).await {
                return cluster.fatal(&error);
            }
            tracing::info!(level = %wanted, "only builds that support this feature level can open the disk from now on");
            ready = wanted;
        }
        // The disk comes first. Otherwise an earlier release could open it after this one has written new formats.
        if level.is_served() && ready.is_served() && !cluster.barrier.is_open() {
            if let Err(error) = open_replicas(cluster).await {
                return cluster.fatal(&error);
            }
            cluster.barrier.open();
        }

        let me = cluster.config.me;
        let process = cluster.config.process;
        if let Some(why) = plan::level::refuse_copy(&view, me, process) {
            return refuse(cluster, why).await;
        }
        let record = BuildRecord { process, build: cluster.config.build.clone(), ready };
        let leads = || cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST)?.leader;
        let step = match plan::level::report_build(&view, me, &record) {
            Some(plan) => Some(plan::nodes::with_site(plan, &view, me, &cluster.config.site)),
            // A process with a copy of this disk may have registered its address before it was
            // refused.
            None if has_other_address(cluster, &view) => {
                match plan::register(&view, me, &cluster.config.started(), &[]) {
                    Registration::Due(plan) => Some(plan),
                    _ => None,
                }
            }
            // The leader may run the last release, which would wait for every node. A stale view cannot commit the step.
            None if !level.is_served()
                && cluster.registration.is_registered()
                && cluster.config.build.newest.is_served() =>
            {
                let mut view = view.clone();
                planted_bug!(cluster, LiftsHeldLevel, view = without_hold(&view));
                plan::level::lift(&view, &cluster.config.secret)
            }
            None if leads() == Some(me) => plan::level::advance(&view),
            None => None,
        };
        let pause = match step {
            Some(plan) if audit::try_once(cluster, &plan).await => continue,
            Some(_) => LATER,
            None if !level.is_served() => SOON,
            None => CHECK_INTERVAL,
        };
        timeout(pause, changed).await.ok();
    }
}

/// Returns whether the catalog has another address for this start of the node.
fn has_other_address(cluster: &Cluster, view: &View) -> bool {
    let entry = view.nodes.get(&cluster.config.me).map(|entry| &entry.record);
    entry.is_some_and(|entry| entry.boot == cluster.config.start.boot && entry.address != cluster.config.address)
}

async fn open_replicas(cluster: &Cluster) -> Result<(), StoreError> {
    cluster.strong.open_groups().await?;
    cluster.eventual.open_replicas().await
}

async fn record_level(cluster: &Cluster, level: Level) -> Result<(), StoreError> {
    let identity = NodeIdentity { cluster: cluster.config.cluster.clone(), node: cluster.config.me };
    cluster.committer.submit(level_batch(&identity, level, &cluster.config.build)?).await
}

/// Serves only a planted bug.
fn without_hold(view: &View) -> Arc<View> {
    let mut view = view.clone();
    view.level.iter_mut().for_each(|entry| Arc::make_mut(&mut entry.record).held = false);
    Arc::new(view)
}
