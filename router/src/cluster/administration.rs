//! A change of the catalog for an administrator: planned, committed with its entry in the audit log, and answered.

use std::time::Duration;

use duet_gate::Policy;
use duet_proto::{Admin, Error, NamespaceId, Phase, Requester, Response, planted_bug};
use tokio::time::{Instant, timeout_at};

use super::{Cluster, audit, monitor, voters};
use crate::catalog::{
    View, namespace_info, phase,
    plan::{self, Goal},
};

/// The time in which a new cluster gets its first signer.
const FIRST_SIGNER: Duration = Duration::from_secs(6);

/// Plans a change and executes it. If the view was behind, plans again. `id` is the only namespace that it may change.
pub(crate) async fn change(
    cluster: &Cluster,
    requester: &Requester,
    admin: &Admin,
    mut id: Option<NamespaceId>,
    deadline: Instant,
) -> Result<Goal, Error> {
    planted_bug!(cluster, ChangesByName, id = None);
    await_own_work(cluster, admin, deadline).await;
    let turn = cluster.catalog.turn_of(requester);
    let _turn = timeout_at(deadline, turn).await.map_err(|_| Error::Overloaded {
        why: "too many changes of the catalog are waiting; try again later".into(),
    })?;
    // A refusal, or a plan without changes, counts only if the view is at least as new as the
    // request.
    let mut fresh = false;
    loop {
        let view = cluster.view();
        let mut planned = match admin.namespace() {
            Some(name) if id.is_some() && view.id(name) != id => Err(Error::NamespaceNotFound { name: name.clone() }),
            _ => plan::plan(&view, admin, cluster.clock.now_ms(), &monitor::away(cluster, &view)),
        };
        if let Admin::Enrolment(request) = admin {
            planned = planned.map(|plan| plan::enrolment::with_inviter(plan, &view, request, &requester.who));
        }
        if let Admin::RemoveNode { node } = admin {
            planted_bug!(cluster, RemovedWithVote, planned = plan::nodes::remove(&view, *node));
        }
        match planned {
            Ok(plan) => {
                let done = match audit::transaction(cluster, &plan, Some((requester, admin))) {
                    Some(op) => cluster.catalog.commit(op, deadline).await?,
                    None => fresh,
                };
                if done && plan.goal != Goal::Again {
                    return Ok(plan.goal);
                }
            }
            Err(error) if fresh => return Err(error),
            Err(_) => {}
        }
        cluster.catalog.refresh(deadline).await?;
        fresh = true;
    }
}

/// Lets a request wait for work that the cluster does by itself, for at most half of its time.
async fn await_own_work(cluster: &Cluster, admin: &Admin, deadline: Instant) {
    let now = Instant::now();
    let half = deadline.saturating_duration_since(now) / 2;
    match admin {
        // The first node of a new cluster is about to report that it signs.
        Admin::Enrolment(_) => {
            let has_signer = |view: &View| !plan::enrolment::signers(view).is_empty();
            cluster.catalog.view.until(now + half.min(FIRST_SIGNER), has_signer).await;
        }
        Admin::SwitchMode { name, .. } => {
            let is_moved = |view: &View| {
                let Some(entry) = view.namespace(name) else { return false };
                view.settings_of(entry.record.id).automatic && phase(&entry.record) == Phase::Moving
            };
            cluster.catalog.view.until(now + half, |view| !is_moved(view)).await;
        }
        _ => {}
    }
}

/// Waits for the goal of a change and returns the answer.
pub(crate) async fn await_goal(cluster: &Cluster, goal: Goal, deadline: Instant) -> Result<Response, Error> {
    let view = cluster.view();
    match goal {
        Goal::Done | Goal::Again => Ok(Response::Done),
        Goal::Level => Ok(Response::Upgrade(Box::new(plan::level::info(&view)))),
        Goal::History(id) => Ok(Response::History(view.settings_of(id).retention)),
        Goal::Policy(id) => Ok(Response::Policy(Box::new(view.namespace_policy(id)))),
        Goal::Settings(name) => {
            let Some(id) = view.id(&name) else { return Err(Error::NamespaceNotFound { name }) };
            Ok(Response::Settings(view.settings_of(id).clone().into(), view.safeguards_of(&name)))
        }
        Goal::DefaultQuotas => Ok(Response::DefaultQuotas(view.defaults().to_vec())),
        Goal::Safeguards(name) => Ok(Response::Safeguards(view.safeguards_of(&name))),
        Goal::Placement(name) => view
            .namespace(&name)
            .map(|entry| Response::Placement(view.settings_of(entry.record.id).placement()))
            .ok_or(Error::NamespaceNotFound { name }),
        Goal::Removed(node) => voters::await_removal(cluster, node, deadline).await.map(|()| Response::Done),
        Goal::Node(node) => {
            let found = view.node_infos().into_iter().find(|info| info.id == node);
            found.map(Response::Node).ok_or(Error::NodeNotFound { node })
        }
        Goal::Namespace(name) => match view.namespace(&name) {
            Some(entry) => {
                let group = cluster.strong.leader(entry.record.id, entry.record.epoch);
                let leader = group.and_then(|(leader, _)| leader);
                Ok(Response::Namespace(namespace_info(&name, &entry.record, leader)))
            }
            None => Err(Error::NamespaceNotFound { name }),
        },
        Goal::Gone(name, id) => {
            let gone = cluster.catalog.view.until(deadline, |view| !view.by_id.contains_key(&id)).await;
            gone.map(|()| Response::Done).ok_or_else(|| Error::OutcomeUnknown {
                why: format!(
                    "{name} is being deleted and cannot be restored, but some members have not confirmed it yet"
                ),
            })
        }
    }
}
