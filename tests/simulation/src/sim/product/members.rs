//! Operators who change the members of namespaces, and replace a node that has lost its disk.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duet_client::Admin;
use duet_proto::{Mode, NodeId, Phase, Token};
use parking_lot::Mutex;
use rand::{RngExt, seq::IteratorRandom};
use tokio::time::sleep;

use super::{Task, plain::SwitchedSpace};
use crate::sim::{World, text, until, world::address};

/// The nodes that may have left a namespace at some time.
pub(super) type Leavers = Arc<Mutex<BTreeSet<NodeId>>>;

/// Returns whether the nodes that have left explain a session's rewind to a token.
pub(super) fn explain_rewind(leavers: &Leavers, kept: &Token) -> bool {
    let leavers = leavers.lock();
    kept.seen.iter().all(|(origin, _)| leavers.contains(&duet_proto::origin::node(*origin)))
}

/// Replaces one member after another, also while the last change is under way. Returns the number of accepted changes.
pub(super) async fn change(
    admin: Admin,
    space: Arc<SwitchedSpace>,
    nodes: u32,
    mut task: Task,
) -> Result<usize, String> {
    let mut changes = 0;
    while task.pause(3000).await {
        let Ok(info) = admin.namespace(&space.name).await else { continue };
        let mut members = (1..=nodes).map(NodeId).sample(&mut task.rng, 3);
        members.sort_unstable();
        space.leavers.lock().extend((1..=nodes).map(NodeId).filter(|node| !members.contains(node)));
        // The catalog refuses it during a switch.
        changes += usize::from(members != info.members && admin.set_members(&space.name, members).await.is_ok());
    }
    Ok(changes)
}

/// Keeps the placement driver busy: drains one node after another, and changes the rules of the namespaces.
pub(super) async fn direct_driver(
    admin: Admin,
    spaces: Vec<Arc<SwitchedSpace>>,
    nodes: u32,
    mut task: Task,
) -> Result<usize, String> {
    spaces.iter().for_each(|space| space.leavers.lock().extend((1..=nodes).map(NodeId)));
    while task.pause(500).await {
        let (space, node) =
            (&spaces[task.rng.random_range(0..spaces.len())], NodeId(task.rng.random_range(1..=nodes)));
        // Faults make some of these fail, and any outcome will do.
        drop(admin.set_automatic(&space.name, true).await);
        drop(admin.set_leader_zone(&space.name, ["", "a", "b"][task.rng.random_range(0..3)].parse().ok()).await);
        drop(admin.drain_node(node, true).await);
        task.pause(4000).await;
        drop(admin.drain_node(node, false).await);
    }
    Ok(0)
}

/// Waits until the placement driver has nothing left to do, and holds it. Returns the moves that the running nodes have begun.
pub(super) async fn let_driver_finish(world: &World, admin: &Admin) -> Result<usize, String> {
    for node in world.machines.keys() {
        until(async || admin.drain_node(NodeId(*node), false).await.map_err(text)).await?;
    }
    crate::sim::placement::at_rest(admin, |_| true).await?;
    until(async || admin.hold_balance(true).await.map_err(text)).await?;
    let counters = world.machines.values().filter_map(|machine| Some(machine.node.as_ref()?.router().metrics()));
    Ok(counters.map(|of| (of.replica_moves + of.leader_moves) as usize).sum())
}

/// Destroys a member of the first namespace, and gives its replicas to a new node. The new node crashes during its copy.
pub(super) async fn replace_disk(
    world: &mut World,
    admin: &Admin,
    spaces: &[Arc<SwitchedSpace>],
    rng: &mut impl RngExt,
) -> Result<(), String> {
    let lost = spaces[0].members().into_iter().choose(rng).ok_or("the namespace has no members")?;
    world.remove(lost.0);
    let machine = world.machines.keys().max().map_or(0, |last| lost.0.max(*last)) + 1;
    let new = until(async || admin.add_node(address(machine).to_string()).await.map_err(text)).await?.id;
    world.add(machine, new).await?;
    let all = until(async || admin.namespaces().await.map_err(text)).await?;
    for info in all.iter().filter(|info| info.members.contains(&lost) && !info.name.is_system()) {
        let members = Vec::from_iter(info.members.iter().map(|member| if *member == lost { new } else { *member }));
        until(async || admin.set_members(info.name.as_str(), members.clone()).await.map_err(text)).await?;
    }
    sleep(Duration::from_millis(rng.random_range(0..600))).await;
    world.crash(machine);
    world.boot(machine).await?;
    until(async || {
        let all = admin.namespaces().await.map_err(text)?;
        for info in all.iter().filter(|info| info.mode == Mode::Eventual && info.phase != Phase::Stable) {
            // It waits for the last writes of the lost node. The other members have all of them.
            drop(admin.forget(info.name.as_str(), lost).await);
        }
        match all
            .iter()
            .filter(|info| !info.name.is_system())
            .find(|info| info.phase != Phase::Stable || info.members.contains(&lost))
        {
            Some(info) => Err(format!("the new node {new} does not get its copy: {info:?}")),
            None => Ok(()),
        }
    })
    .await?;
    until(async || admin.remove_node(lost).await.map_err(text)).await
}
