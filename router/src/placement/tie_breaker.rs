//! The duties of a tie-breaker. It needs no placement driver for them, so it also does them during an outage.

use duet_proto::{Consistency, DataRequest, Error, GroupRole, NodeId, Op};
use tokio::time::{Instant, sleep};

use super::{Reason, survey};
use crate::{
    catalog::NamespaceState,
    cluster::{audit, monitor},
    replicas::reconcile::LATER,
    state::RouterState,
};

/// Hands away each leadership that this node wins. It must stand for election, because it may have the longest log.
pub(crate) async fn run(router: &RouterState) -> Error {
    if !router.config.site.tie_breaker {
        return std::future::pending().await;
    }
    loop {
        sleep(LATER).await;
        if router.strong.metrics().leading == 0 {
            continue;
        }
        let view = router.view();
        let me = router.config.me;
        let mut events = Vec::new();
        for group in router.strong.statuses().await.into_iter().filter(|group| group.role == GroupRole::Leader) {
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
            if router.strong.transfer(group.id, group.epoch, to).await.is_ok() {
                events.push(audit::own_event(
                    router,
                    Some(&group.name),
                    "move leader",
                    format!("from node {me} to node {to}: {}", Reason::TieBreaker),
                ));
            }
        }
        // Without the catalog's quorum, the transfers matter more than their entries.
        for events in events.chunks(audit::ENTRIES_AT_ONCE) {
            if router
                .catalog
                .commit(audit::entries(events), Instant::now() + LATER + router.catalog.margin())
                .await
                .is_err()
            {
                break;
            }
        }
    }
}

/// Sends a client to the ordinary members, if one of them is connected. Requests for this very replica are served, and so are
/// health checks.
pub(crate) fn redirect(router: &RouterState, request: &DataRequest) -> Result<(), Error> {
    let is_check = request.consistency == Consistency::Local
        || matches!(&request.op, Op::Batch { actions } if actions.is_empty());
    let view = router.view();
    let Some(entry) = view.namespace(&request.namespace).filter(|_| !is_check && !request.namespace.is_system())
    else {
        return Ok(());
    };
    let mut members = view.members(&entry.record);
    let away = monitor::away(router, &view);
    members.retain(|(node, _)| *node != router.config.me && !view.placement_of(*node).site.tie_breaker);
    if members.iter().all(|(node, _)| away.contains(node)) { Ok(()) } else { Err(Error::NotHere { members }) }
}
