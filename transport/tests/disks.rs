//! Disks that go back in time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::common::{World, address, introduce, ip, soon, until};
use duet_proto::{DiskId, NodeId};
use duet_transport::{Disk, Endpoint};

const DISK: DiskId = DiskId(7);
/// Longer than the time after which peers learn a position without a message.
const PAUSE: Duration = Duration::from_secs(1);

/// Starts node 3 with a disk that was opened at a position, and syncs `more`.
fn start(world: &mut World, opened: u64, more: u64) -> Endpoint {
    let synced = Arc::new(AtomicU64::new(opened));
    let position = synced.clone();
    let node = world.node_on(3, Disk::new(DISK, opened, move || position.load(Ordering::Relaxed)));
    introduce(&node, 3);
    synced.store(opened + more, Ordering::Relaxed);
    node
}

fn kill(world: &World, node: Endpoint) {
    drop(node);
    world.net.crash(ip(3));
}

fn refuses(node: &Endpoint) -> bool {
    node.peers().status().iter().any(|peer| peer.node == NodeId(3) && peer.refused.is_some())
}

#[tokio::test(start_paused = true)]
async fn a_node_is_refused_if_its_disk_lacks_what_it_had_synced() {
    let mut world = World::new(1);
    let others = [1, 2].map(|id| world.node(id));
    others.iter().for_each(|node| introduce(node, 3));
    let connected = |node: &Endpoint| node.peers().connected().len() == 2;

    let node = start(&mut world, 0, 100);
    until("all are connected", || others.iter().all(connected) && connected(&node)).await;
    tokio::time::sleep(PAUSE).await;
    kill(&world, node);

    let node = start(&mut world, 100, 50);
    until("a restarted node is connected", || others.iter().all(connected) && connected(&node)).await;
    tokio::time::sleep(PAUSE).await;
    assert!(!others.iter().any(refuses));
    kill(&world, node);

    let restored = start(&mut world, 149, 1000);
    soon("the restored node knows", restored.peers().behind()).await;
    until("the others refuse it", || others.iter().all(refuses)).await;
    kill(&world, restored);

    let repaired = start(&mut world, 150, 0);
    until("the right disk is welcome", || others.iter().all(connected) && connected(&repaired)).await;
    assert!(!others.iter().any(refuses));
}

#[tokio::test(start_paused = true)]
async fn peers_pass_on_what_they_know_of_disks() {
    let mut world = World::new(2);
    let (one, two) = (world.node(1), world.node(2));
    [&one, &two].into_iter().for_each(|node| introduce(node, 3));
    let node = start(&mut world, 0, 100);
    until("all are connected", || [&one, &two, &node].iter().all(|node| node.peers().connected().len() == 2)).await;
    tokio::time::sleep(PAUSE).await;
    kill(&world, node);
    // Each of the others restarts, one after the other. One that has just started knows nothing of
    // its own.
    drop(one);
    world.net.crash(ip(1));
    let one = world.node(1);
    introduce(&one, 3);
    until("node 1 is back", || one.peers().connected() == [NodeId(2)]).await;
    drop(two);
    world.net.crash(ip(2));
    let restored = start(&mut world, 99, 0);
    soon("the restored node knows", restored.peers().behind()).await;
    assert!(refuses(&one), "{} refuses it", address(1));
}

#[tokio::test(start_paused = true)]
async fn the_position_of_a_later_start_says_nothing_about_one_that_has_ended() {
    let mut world = World::new(3);
    let one = world.node(1);
    introduce(&one, 3);
    let node = start(&mut world, 0, 100);
    until("node 3 is connected", || one.peers().connected() == [NodeId(3)]).await;
    kill(&world, node);
    until("node 3 is gone", || one.peers().connected().is_empty()).await;

    // Node 3 runs again for a while, but only node 2 sees that.
    world.net.partition(&[ip(1)], &[ip(2), ip(3)]);
    let two = world.node(2);
    introduce(&two, 3);
    let node = start(&mut world, 100, 50);
    until("node 3 is back", || two.peers().connected() == [NodeId(3)]).await;
    tokio::time::sleep(PAUSE).await;
    kill(&world, node);

    world.net.heal();
    until("node 2 has told its positions", || one.peers().connected() == [NodeId(2)]).await;
    assert!(!refuses(&one));
}
