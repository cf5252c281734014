//! The placement driver. On the catalog's leader, it surveys the nodes, asks the planner, and begins the moves.
//!
//! The move of a replica is an ordinary change of members, which the members complete by themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_proto::{
    Admin, Balance, BlockedMove, Error, Move, NamespaceId, NodeId, NodeShare, Phase, audit::AuditEvent, planted_bug,
    readable::size,
};
use tokio::time::{Instant, sleep};

use super::{Facts, Horizon, Moves, Namespace, Placer, Reason, Step, survey};
use crate::{
    catalog::{NamespaceState, View, phase, plan},
    cluster::{
        Cluster, PLAN_TIMEOUT, audit,
        calls::{self, Question},
        engines, monitor, voters,
    },
    placement,
};

/// The pause between two rounds while something moves. It grows with the namespaces, as the cost of a round does.
const PAUSE: Duration = Duration::from_millis(400);
const PAUSE_PER_NAMESPACE: Duration = Duration::from_micros(200);
/// While nothing moves, the pause is so many times as long.
const IDLE_FACTOR: u32 = 10;
/// A leadership that has not arrived, or has not stayed for this long, rests for this long.
const REST: Duration = Duration::from_secs(20);

/// Runs until the router ends.
pub(crate) async fn run(placer: &Placer) -> Error {
    let cluster = &*placer.cluster;
    let mut driver = Driver { placer, transfers: BTreeMap::new() };
    loop {
        let view = cluster.view();
        let is_due = voters::led_group(cluster).is_some() && view.unreadable.is_empty() && !view.balance_held;
        let round = if is_due {
            driver.round(&view).await
        } else {
            cluster.metrics.count(|metrics| metrics.blocked_moves = 0);
            Ok(false)
        };
        let is_busy = round
            .inspect_err(|error| tracing::debug!(%error, "the placement driver will try again"))
            .unwrap_or(false);
        let pause = PAUSE + PAUSE_PER_NAMESPACE * view.namespaces.len() as u32;
        sleep(pause).await;
        if !is_busy {
            let has_orders = |now: &View| now.balance_held != view.balance_held || now.placements != view.placements;
            cluster.catalog.view.until(Instant::now() + IDLE_FACTOR * pause, has_orders).await;
        }
    }
}

struct Driver<'a> {
    placer: &'a Placer,
    /// The recent transfers of leadership, with their targets.
    transfers: BTreeMap<NamespaceId, (NodeId, Instant)>,
}

impl Driver<'_> {
    /// Begins the moves that are due. Returns whether something moves.
    async fn round(&mut self, view: &View) -> Result<bool, Error> {
        let placer = self.placer;
        let mut facts = survey::facts(placer, view).await;
        self.transfers.retain(|_, (_, at)| at.elapsed() < REST);
        for namespace in &mut facts.namespaces {
            namespace.resting |=
                self.transfers.get(&namespace.record.id).is_some_and(|(to, _)| namespace.leader != Some(*to));
            planted_bug!(placer.cluster, FixedMembersMove, namespace.rules.automatic = true);
        }
        let (facts, mut moves) = plan_moves(&placer.cluster, facts, Horizon::Now).await?;
        for blocked in take_forgotten(&placer.cluster, view, &mut moves) {
            forget(&placer.cluster, &blocked).await?;
        }
        placer.cluster.metrics.count(|metrics| metrics.blocked_moves = moves.blocked.len() as u64);
        self.transfer(&facts, &moves.leaders).await?;
        for step in &moves.replicas {
            let name = &facts.namespaces[step.namespace].name;
            // Administrators take turns with the driver, whose transactions would otherwise make theirs fail.
            let _turn = placer.cluster.catalog.turn().await;
            let Some(plan) = plan::placement::move_replica(
                &placer.cluster.view(),
                view,
                name,
                step,
                placer.cluster.clock.now_ms(),
            ) else {
                continue;
            };
            if step.reason == Reason::StuckSwitch {
                if audit::execute_as(&placer.cluster, &plan, self.event(&facts, step, "abort switch")).await? {
                    tracing::warn!(namespace = %name, reason = %step.reason, "aborted a switch");
                }
            } else if audit::execute_as(&placer.cluster, &plan, self.event(&facts, step, "move replica")).await? {
                tracing::info!(namespace = %name, from = %step.from, to = %step.to, reason = %step.reason, "moving a replica");
                placer.cluster.metrics.count(|metrics| metrics.replica_moves += 1);
            }
        }
        let is_copying = facts.namespaces.iter().any(|namespace| namespace.newcomers().next().is_some());
        Ok(is_copying || !moves.replicas.is_empty() || !moves.leaders.is_empty())
    }

    /// Enters transfers into the audit log, and asks the leaders for them.
    async fn transfer(&mut self, facts: &Facts, steps: &[Step]) -> Result<(), Error> {
        if steps.is_empty() || self.placer.cluster.view().balance_held {
            return Ok(());
        }
        let events = Vec::from_iter(steps.iter().map(|step| self.event(facts, step, "move leader")));
        self.placer.cluster.catalog.commit(audit::entries(&events), Instant::now() + PLAN_TIMEOUT).await?;
        let mut by_leader: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for step in steps {
            let record = &facts.namespaces[step.namespace].record;
            by_leader.entry(step.from).or_default().push((record.id, record.epoch, step.to));
            self.transfers.insert(record.id, (step.to, Instant::now()));
        }
        for (leader, groups) in by_leader {
            calls::notify(&self.placer.cluster, leader, Question::Transfer(groups)).await;
        }
        self.placer.cluster.metrics.count(|metrics| metrics.leader_moves += steps.len() as u64);
        Ok(())
    }

    fn event(&self, facts: &Facts, Step { namespace, from, to, reason }: &Step, action: &str) -> AuditEvent {
        audit::own_event(
            &self.placer.cluster,
            Some(&facts.namespaces[*namespace].name),
            action,
            match (from.0, to.0) {
                (0, _) => format!("to node {to}: {reason}"),
                (_, 0) => format!("without node {from}: {reason}"),
                _ => format!("from node {from} to node {to}: {reason}"),
            },
        )
    }
}

/// Runs the planner, beside the threads that serve requests.
async fn plan_moves(cluster: &Cluster, facts: Facts, horizon: Horizon) -> Result<(Facts, Moves), Error> {
    engines::off_thread(cluster, move |_| {
        let moves = placement::plan(&facts, horizon);
        Ok((facts, moves))
    })
    .await
}

/// Removes and returns the moves that wait for writes which an administrator has given up in advance.
fn take_forgotten(cluster: &Cluster, view: &View, moves: &mut Moves) -> Vec<BlockedMove> {
    let mut forgotten = plan::enrolment::forgotten(view);
    planted_bug!(cluster, DeadMembersForgotten, forgotten.extend(view.started()));
    moves.blocked.extract_if(.., |blocked| blocked.awaits_writes && forgotten.contains(&blocked.node)).collect()
}

async fn forget(cluster: &Cluster, BlockedMove { namespace, node, .. }: &BlockedMove) -> Result<(), Error> {
    let forget = Admin::Forget { name: namespace.clone(), node: *node };
    let Ok(plan) = plan::plan(&cluster.view(), &forget, cluster.clock.now_ms(), &[]) else { return Ok(()) };
    let detail = format!("node {node}, as the invitation of its successor says");
    audit::execute_as(cluster, &plan, audit::own_event(cluster, Some(namespace), "forget", detail)).await.map(drop)
}

/// Returns the plan and the progress. Any node can compute them.
pub(crate) async fn show(placer: &Placer, deadline: Instant) -> Result<Balance, Error> {
    let cluster = &*placer.cluster;
    cluster.catalog.refresh(deadline).await?;
    let view = cluster.view();
    let inventories = survey::ask_all(cluster, &view).await;
    let answered = BTreeSet::from_iter(inventories.keys().copied());
    let (facts, mut moves) = plan_moves(cluster, survey::facts_of(placer, &view, inventories), Horizon::All).await?;
    take_forgotten(cluster, &view, &mut moves);

    let mut shares = BTreeMap::new();
    for mut node in monitor::describe(cluster, &facts.nodes) {
        // Gossip needs some seconds to notice a silence.
        if !answered.contains(&node.id) {
            node.silent_ms.get_or_insert(0);
        }
        shares.insert(node.id, NodeShare { node, ..NodeShare::default() });
    }
    for namespace in &facts.namespaces {
        for node in namespace.record.involved() {
            shares.entry(node).and_modify(|share| {
                share.replicas += 1;
                share.bytes += namespace.bytes;
                share.leaders += u64::from(namespace.leader == Some(node));
            });
        }
    }
    let planned = |step: &Step, leadership| Move {
        namespace: facts.namespaces[step.namespace].name.clone(),
        leadership,
        from: Vec::from_iter((step.from.0 > 0).then_some(step.from)),
        to: Vec::from_iter((step.to.0 > 0).then_some(step.to)),
        why: step.reason.to_string(),
    };
    let waiting = BTreeSet::from_iter(moves.blocked.iter().map(|blocked| &blocked.namespace));
    let advancing = facts
        .namespaces
        .iter()
        .filter(|namespace| phase(&namespace.record) == Phase::Moving && !waiting.contains(&namespace.name));
    Ok(Balance {
        held: view.balance_held,
        outage: placement::outage(&facts.nodes),
        nodes: shares.into_values().collect(),
        running: advancing.map(|namespace| progress(namespace, &facts)).collect(),
        planned: moves
            .replicas
            .iter()
            .map(|step| planned(step, false))
            .chain(moves.leaders.iter().map(|step| planned(step, true)))
            .collect(),
        fixed: facts.namespaces.iter().filter(|namespace| !namespace.rules.automatic).count() as u64,
        blocked: moves.blocked,
    })
}

/// Describes a running change of members.
fn progress(namespace: &Namespace, facts: &Facts) -> Move {
    let record = &namespace.record;
    let before = record.before().first().map_or(&record.members, |earlier| &earlier.nodes);
    let to = Vec::from_iter(record.target().iter().copied().filter(|node| !before.contains(node)));
    let silent = to
        .iter()
        .copied()
        .find(|node| facts.nodes.get(node).is_some_and(|node| node.health >= placement::Health::Silent));
    Move {
        namespace: namespace.name.clone(),
        leadership: false,
        from: record.involved().into_iter().filter(|node| !record.target().contains(node)).collect(),
        to,
        why: match record.state {
            _ if let Some(node) = silent => format!("waiting for node {node}, which is silent"),
            NamespaceState::Settling { .. } => "waiting until all members have the earlier writes".into(),
            _ => format!("copying {}", size(namespace.bytes)),
        },
    }
}
