//! A new process of a node: a restart is accepted, and a copy beside the original is refused.

use std::time::Duration;

use crate::common::{World, address, ip, soon, until};
use bytes::Bytes;
use duet_proto::NodeId;
use duet_transport::{Endpoint, Lane, sim::Link};
use tokio::time::{sleep, timeout};

/// Longer than the time in which two connections count as opened at once.
const SETTLED: Duration = Duration::from_secs(2);

/// Lets `caller` connect to node `id`, and waits until it has.
async fn connect(caller: &Endpoint, id: u8) {
    caller.peers().set(NodeId(id.into()), address(id).to_string());
    until("connected", || !caller.peers().connected().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn late_packets_of_an_ended_process_do_not_stop_the_next_one() {
    for delay in [0, 300, 600, 900, 3000].map(Duration::from_millis) {
        let mut world = World::new(1);
        let (one, two) = (world.node(1), world.node(2));
        connect(&two, 1).await;
        sleep(SETTLED).await;
        world.net.set_link(ip(2), ip(1), Some(Link { delay: Duration::ZERO..delay, ..Link::CALM }));
        for _ in 0..100 {
            two.peers().signal(NodeId(1), Bytes::from("late")).unwrap();
            sleep(Duration::from_millis(1)).await;
        }
        world.net.crash(ip(2));
        let moved = world.node_at(2, 9);
        connect(&moved, 1).await;
        assert!(timeout(SETTLED, moved.peers().copied()).await.is_err(), "delay {delay:?}");
        drop(one);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_refused_while_the_original_has_nothing_to_say() {
    let mut world = World::new(2);
    let (one, two) = (world.node(1), world.node(2));
    connect(&two, 1).await;
    sleep(SETTLED).await;
    let copy = world.node_at(2, 9);
    copy.peers().set(NodeId(1), address(1).to_string());
    soon("the copy is refused", copy.peers().copied()).await;
    assert!(timeout(SETTLED, two.peers().copied()).await.is_err());
    let mut lane = two.peers().take_incoming(Lane::Raft).unwrap();
    one.peers().try_send(NodeId(2), Lane::Raft, Bytes::from("still there")).unwrap();
    soon("the original receives", lane.recv()).await.unwrap();
}

/// Of two connections that were opened at once, the one of the lower id stays. This must not keep a
/// connection to a process that has ended.
#[tokio::test(start_paused = true)]
async fn a_restart_right_after_connecting_replaces_the_connection() {
    let mut world = World::new(3);
    let (one, two) = (world.node(1), world.node(2));
    connect(&one, 2).await;
    world.net.crash(ip(2));
    drop(two);
    let moved = world.node_at(2, 9);
    connect(&moved, 1).await;
    let mut lane = moved.peers().take_incoming(Lane::Raft).unwrap();
    one.peers().try_send(NodeId(2), Lane::Raft, Bytes::from("hello")).unwrap();
    soon("the new process receives", lane.recv()).await.unwrap();
}
