//! Nodes that are far apart. All times are simulated.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{Flow, NodeId};
use duet_transport::{
    Endpoint, Lane,
    sim::{Bottleneck, Link},
};
use tokio::time::{Instant, sleep};

use crate::common::{World, soon, until};

const PEER: NodeId = NodeId(2);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

async fn connect(seed: u64, link: Link) -> (World, Vec<Endpoint>) {
    let mut world = World::new(seed);
    world.net.set_default(link);
    let nodes = world.nodes(2);
    until("both are connected", || nodes.iter().all(|node| !node.peers().connected().is_empty())).await;
    sleep(ms(3000)).await;
    (world, nodes)
}

/// Sends pieces of 250 kB. Returns the bytes per second, and the share of lost packets.
async fn copy(nodes: &[Endpoint], pieces: u32) -> (f64, f64) {
    let (mut received, began) = (nodes[1].peers().take_incoming(Lane::Bulk).unwrap(), Instant::now());
    let peers = nodes[0].peers().clone();
    tokio::spawn(async move {
        for _ in 0..pieces {
            peers.send(PEER, Lane::Bulk, vec![0; 250_000].into()).await.unwrap();
        }
    });
    for _ in 0..pieces {
        soon("a piece", received.recv()).await.unwrap();
    }
    let path = &nodes[0].peers().status()[0];
    (f64::from(pieces) * 250_000.0 / began.elapsed().as_secs_f64(), path.lost as f64 / path.sent as f64)
}

#[tokio::test(start_paused = true)]
async fn peers_connect_over_a_satellite_and_know_their_distance() {
    let (_world, nodes) = connect(1, Link::distant(ms(700), 0.0, 10)).await;
    let measured = nodes[0].peers().round_trips().to(PEER);
    assert!((ms(700)..ms(800)).contains(&measured), "{measured:?}");
}

#[tokio::test(start_paused = true)]
async fn control_goes_first_then_namespaces_take_turns_and_copies_go_last() {
    let (_world, nodes) = connect(1, Link::distant(ms(100), 0.0, 10)).await;
    let mut received = nodes[1].peers().take_incoming(Lane::Sync).unwrap();
    let frames = [
        (Flow::Copy, 100_000),
        (Flow::Busy(0), 1_500_000),
        (Flow::Busy(4), 200_000),
        (Flow::Shared, 10_000),
        (Flow::Control, 20_000),
    ];
    for (flow, size) in frames {
        nodes[0].peers().try_send_in(PEER, Lane::Sync, flow, Bytes::from(vec![0; size])).unwrap();
    }
    for size in [20_000, 10_000, 200_000, 1_500_000, 100_000] {
        assert_eq!(soon("a frame", received.recv()).await.unwrap().1.len(), size);
    }
}

#[tokio::test(start_paused = true)]
async fn losses_by_chance_do_not_slow_a_copy_even_after_a_change_of_the_route() {
    let (world, nodes) = connect(1, Link::distant(ms(2), 0.0, 50)).await;
    world.net.set_default(Link::distant(ms(80), 0.01, 50));
    sleep(ms(20_000)).await;
    let (rate, _) = copy(&nodes, 60).await;
    assert!(rate > 2e6, "{rate}");
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_slows_the_sender_whether_it_is_deep_or_shallow() {
    for queue in [ms(15), ms(80)] {
        let bottleneck = Some(Bottleneck { bits_per_second: 10_000_000, queue });
        let (_world, nodes) = connect(1, Link { bottleneck, ..Link::distant(ms(80), 0.0, 10) }).await;
        let (rate, lost) = copy(&nodes, 60).await;
        assert!(rate > 0.8e6 && lost < 0.05, "{queue:?}: {rate} {lost}");
    }
}
