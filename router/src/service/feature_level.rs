//! This node's part in raising the cluster's feature level. `catalog/plan/level.rs` has the rules.

use std::time::Duration;

use duet_proto::{Epoch, Error, Level, NamespaceId};
use duet_store::{NodeIdentity, StoreError, level_batch};
use tokio::time::timeout;

use super::{
    RouterState,
    reconcile::{LATER, execute},
    system_group::refuse,
};
use crate::catalog::{
    BuildRecord, ClusterLevel, View,
    plan::{self, Registration},
};

/// Pause before the level is compared again without a change of the catalog.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Reports this node's build, records a higher level on its disk, and raises the cluster's level if
/// this node leads the system group. Runs until the router ends.
pub(super) async fn run(inner: &RouterState) -> Error {
    if inner.config.build.newest == Level::FIRST {
        // Builds of the first release know no levels. Simulations contain such nodes.
        return std::future::pending().await;
    }
    let mut ready = inner.config.start.level;
    loop {
        let changed = inner.catalog.view.changed();
        tokio::pin!(changed);
        changed.as_mut().enable();
        let view = inner.view();
        let ClusterLevel { level, raising, .. } = view.cluster_level();
        let wanted = raising.unwrap_or(level);
        // Refuse peers that do not support the level before this disk requires it.
        inner.registration.require(wanted.max(ready));
        if ready < wanted && inner.config.build.supports(wanted) {
            if let Err(error) = record_level(inner, wanted).await {
                return inner.fatal(&error.into());
            }
            tracing::info!(level = %wanted, "only builds that support this feature level can open the disk from now on");
            ready = wanted;
        }
        let me = inner.config.me;
        let process = inner.config.process;
        if let Some(why) = plan::level::refuse_copy(&view, me, process) {
            return refuse(inner, why).await;
        }
        let record = BuildRecord { process, build: inner.config.build.clone(), ready };
        let leads = || inner.strong.group(NamespaceId::SYSTEM, Epoch::FIRST)?.leader;
        let step = match plan::level::report_build(&view, me, &record) {
            Some(plan) => Some(plan::nodes::with_site(plan, &view, me, &inner.config.site)),
            // A process with a copy of this disk may have registered its address before it was
            // refused.
            None if has_other_address(inner, &view) => {
                match plan::register(&view, me, &inner.config.started(), &[]) {
                    Registration::Due(plan) => Some(plan),
                    _ => None,
                }
            }
            None if leads() == Some(me) => plan::level::advance(&view, &inner.config.secret),
            None => None,
        };
        let pause = match step {
            Some(plan) if execute(inner, &plan).await => continue,
            Some(_) => LATER,
            None => CHECK_INTERVAL,
        };
        timeout(pause, changed).await.ok();
    }
}

/// Returns whether the catalog has another address for this start of the node.
fn has_other_address(inner: &RouterState, view: &View) -> bool {
    let entry = view.nodes.get(&inner.config.me).map(|entry| &entry.record);
    entry.is_some_and(|entry| entry.boot == inner.config.start.boot && entry.address != inner.config.address)
}

async fn record_level(inner: &RouterState, level: Level) -> Result<(), StoreError> {
    let identity = NodeIdentity { cluster: inner.config.cluster.clone(), node: inner.config.me };
    inner.committer.submit(level_batch(&identity, level, &inner.config.build)?).await
}
