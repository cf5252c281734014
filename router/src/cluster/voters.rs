//! The members of the catalog's group, and the last steps of a node's removal. `specs/model/src/voters.rs` checks these rules.

use std::{collections::BTreeSet, time::Duration};

use duet_engine_strong::{GroupInfo, MembersChange, Membership};
use duet_proto::{Boot, Epoch, Error, NamespaceId, NamespaceName, NodeId, NodePhase, Zone, planted_bug};
use tokio::time::{Instant, sleep};

use super::{Cluster, LATER, PLAN_TIMEOUT, SOON, audit, monitor};
use crate::{
    catalog::{NamespaceRecord, View, plan},
    placement::{Anchor, Nodes, choose_voters, majority_zone},
};

/// The time from the loss of a node's vote until its removal is committed, roughly.
const REMOVAL_TIME: Duration = Duration::from_millis(300);

/// Takes the steps that are due whenever this node leads the catalog. Runs until the router ends.
pub(crate) async fn run(cluster: &Cluster) -> Error {
    loop {
        let view = cluster.view();
        let step = step(cluster)
            .await
            .inspect_err(|error| tracing::debug!(%error, "cannot change the members of the catalog's group yet"));
        // During a removal, this node may be about to take over.
        let pause = if step == Ok(MembersChange::Done) && leaving(&view).is_none() { LATER } else { SOON };
        cluster
            .catalog
            .view
            .until(Instant::now() + pause, |now| now.nodes != view.nodes || now.placements != view.placements)
            .await;
    }
}

/// Returns the catalog's group, if this node leads it.
pub(crate) fn led_group(cluster: &Cluster) -> Option<GroupInfo> {
    cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST).filter(|group| group.leader == Some(cluster.config.me))
}

async fn step(cluster: &Cluster) -> Result<MembersChange, Error> {
    let Some(group) = led_group(cluster).filter(|_| cluster.view().next.is_some()) else {
        return Ok(MembersChange::Done);
    };
    retire_replaced(cluster).await?;
    let wanted = membership(cluster, &cluster.view(), &group);
    if (&wanted.voters, &wanted.learners) == (&group.voters, &group.learners) && leaving(&cluster.view()).is_none() {
        return Ok(MembersChange::Done);
    }
    // An earlier leader may have proposed to remove a node that an older view would give a vote.
    cluster.catalog.refresh(Instant::now() + PLAN_TIMEOUT).await?;
    let view = cluster.view();
    let change = cluster.strong.set_membership(group.id, membership(cluster, &view, &group)).await;
    let change = change.map_err(|error| Error::Changing { namespace: group.name, why: error.to_string() })?;
    if let Some(node) = leaving(&view).filter(|_| change == MembersChange::Done) {
        let event = audit::own_event(cluster, None, "complete removal", node.to_string());
        audit::execute_as(cluster, &plan::nodes::remove(&view, node)?, event).await?;
    }
    Ok(change)
}

/// Returns the members that the group should have. Nodes that have never started are left out, because the others would wait.
fn membership(cluster: &Cluster, view: &View, group: &GroupInfo) -> Membership {
    let all = view.namespace(&NamespaceName::system()).into_iter().flat_map(|entry| entry.record.members.clone());
    // Founders without an entry are about to register themselves.
    let started =
        BTreeSet::from_iter(all.filter(|node| view.nodes.get(node).is_none_or(|entry| entry.record.boot > Boot(0))));
    let nodes = monitor::nodes(cluster, view);
    let mut home = home_zone(view, &nodes, &group.voters);
    planted_bug!(cluster, NewZonesTakeVotes, home = None);
    let mut voters = choose_voters(&nodes, &group.voters, cluster.config.me, &monitor::away(cluster, view), home);

    // They keep their votes. Otherwise the first founder would be the only voter for a moment, and its failure would stop the
    // cluster. A removal cannot count on them: its check of the majority knows only nodes with an entry.
    if leaving(view).is_none() {
        voters.extend(view.starting_founders().filter(|node| group.voters.contains(node)));
    }
    Membership { learners: &started - &voters, voters, term: Some(group.term) }
}

/// Returns the zone that has the majority of the voters, if a namespace keeps its own majority there. Its programs then expect
/// that zone to work alone.
fn home_zone<'a>(view: &View, nodes: &'a Nodes, voters: &BTreeSet<NodeId>) -> Option<&'a Zone> {
    let site = |id: &NodeId| nodes.get(id).map(|node| &node.site);
    let home = majority_zone(voters.iter().filter_map(site))?;
    let is_anchored = |record: &NamespaceRecord| {
        Anchor::of(view.settings_of(record.id)) != Anchor::Nothing
            && majority_zone(record.target().iter().filter_map(site)) == Some(home)
    };
    let mut namespaces = view.namespaces.iter().filter(|(name, _)| !name.is_system());
    let has_tie_breaker = nodes.values().any(|node| node.site.tie_breaker);
    (!has_tie_breaker && namespaces.any(|(_, entry)| is_anchored(&entry.record))).then_some(home)
}

fn leaving(view: &View) -> Option<NodeId> {
    view.started().find(|node| view.placement_of(*node).phase == NodePhase::Leaving)
}

/// Begins to remove the replaced nodes that no namespace needs any more.
async fn retire_replaced(cluster: &Cluster) -> Result<(), Error> {
    let view = cluster.view();
    for (node, successor) in
        Vec::from_iter(view.placements.keys().filter_map(|node| Some((*node, view.successor(*node)?))))
    {
        if let Ok(plan) = plan::nodes::request_removal(&view, node, &monitor::away(cluster, &view)) {
            audit::execute_as(
                cluster,
                &plan,
                audit::own_event(cluster, None, "remove node", format!("{node}: node {successor} has replaced it")),
            )
            .await?;
        }
    }
    Ok(())
}

/// Waits until a node that is leaving has been removed.
pub(super) async fn await_removal(cluster: &Cluster, node: NodeId, deadline: Instant) -> Result<(), Error> {
    while cluster
        .catalog
        .view
        .until(deadline.min(Instant::now() + SOON), |view| !view.is_active(node))
        .await
        .is_none()
    {
        // The others may disconnect this node before it learns of its own removal.
        if node == cluster.config.me
            && cluster
                .strong
                .group(NamespaceId::SYSTEM, Epoch::FIRST)
                .is_some_and(|group| !group.voters.contains(&node))
        {
            sleep(REMOVAL_TIME).await;
            break;
        }
        if Instant::now() >= deadline {
            return Err(Error::OutcomeUnknown {
                why: format!("node {node} will be removed as soon as a majority of the other nodes answers"),
            });
        }
    }
    Ok(())
}
