//! The duties of a tie-breaker. It needs no placement driver for them, so it also does them during an outage.

use duet_proto::{Error, GroupRole, NodeId};
use tokio::time::{Instant, sleep};

use super::{Reason, survey};
use crate::{
    catalog::NamespaceState,
    cluster::{Cluster, LATER, audit},
};

/// Hands away each leadership that this node wins. It must stand for election, because it may have the longest log.
pub(crate) async fn run(cluster: &Cluster) -> Error {
    if !cluster.config.site.tie_breaker {
        return std::future::pending().await;
    }
    loop {
        sleep(LATER).await;
        if cluster.strong.metrics().leading == 0 {
            continue;
        }
        let view = cluster.view();
        let me = cluster.config.me;
        let mut events = Vec::new();
        for group in cluster.strong.statuses().await.into_iter().filter(|group| group.role == GroupRole::Leader) {
            // A member that is leaving would hand the leadership back, and each change restarts the copy of the new replica.
            let stays = |node: &NodeId| match view.by_id(group.id).map(|(_, record)| &record.state) {
                Some(NamespaceState::Moving { to, .. }) => to.contains(node),
                _ => true,
            };
            let others = Vec::from_iter(
                survey::caught_up(&group)
                    .filter(|node| *node != me && stays(node) && !view.placement_of(*node).site.tie_breaker),
            );
            let Some(&to) = others.get(group.id.0 as usize % others.len().max(1)) else { continue };
            if cluster.strong.transfer(group.id, group.epoch, to).await.is_ok() {
                events.push(audit::own_event(
                    cluster,
                    Some(&group.name),
                    "move leader",
                    format!("from node {me} to node {to}: {}", Reason::TieBreaker),
                ));
            }
        }
        // Without the catalog's quorum, the transfers matter more than their entries.
        for events in events.chunks(audit::ENTRIES_AT_ONCE) {
            if cluster
                .catalog
                .commit(audit::entries(events), Instant::now() + LATER + cluster.catalog.margin())
                .await
                .is_err()
            {
                break;
            }
        }
    }
}
