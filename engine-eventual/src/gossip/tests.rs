//! Nodes that gossip over lanes in memory, on paused time. chitchat chooses its peers at random, so
//! these tests wait for the final state and check no intermediate one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use chitchat::{ChitchatId, Serializable};
use duet_proto::{Boot, Digest, Epoch, Mode, NamespaceId, NodeId};
use tokio::{sync::mpsc, task::JoinHandle};

use super::*;
use crate::handle::Board;

type Inlets = Arc<Mutex<BTreeMap<NodeId, mpsc::Sender<(NodeId, Bytes)>>>>;

struct Net {
    inlets: Inlets,
    nodes: BTreeSet<NodeId>,
}

struct Node {
    board: Arc<Board>,
    task: JoinHandle<()>,
    inlet: mpsc::Sender<(NodeId, Bytes)>,
}

fn state_of(namespace: u64, lag_ms: u64) -> ReplicaGossip {
    let epoch = Epoch(namespace as u32);
    let mode = Mode::Eventual;
    ReplicaGossip { epoch, mode, frontier: namespace, digest: Digest(7), lag_ms }
}

impl Net {
    fn new(nodes: u32) -> Net {
        Net { inlets: Inlets::default(), nodes: (1..=nodes).map(NodeId).collect() }
    }

    fn start(&self, id: u32, boot: u64) -> Node {
        let node = NodeId(id);
        let (out, mut sent) = mpsc::channel::<(NodeId, Bytes)>(64);
        let (inlet, inbox) = mpsc::channel(64);
        let inlets = self.inlets.clone();
        let board = Arc::new(Board::default());
        inlets.lock().unwrap().insert(node, inlet.clone());
        tokio::spawn(async move {
            while let Some((to, bytes)) = sent.recv().await {
                let inlet = inlets.lock().unwrap().get(&to).cloned();
                if let Some(inlet) = inlet {
                    let _ = inlet.try_send((node, bytes));
                }
            }
        });
        board.peers().extend(self.nodes.iter().filter(|other| **other != node));
        let config = GossipConfig { interval: Duration::from_millis(100), ..GossipConfig::new("test") };
        let task = tokio::spawn(run(config, (node, Boot(boot)), out, inbox, board.clone()));
        Node { board, task, inlet }
    }

    fn stop(&self, id: u32, node: &Node) {
        self.inlets.lock().unwrap().remove(&NodeId(id));
        node.task.abort();
    }
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..6000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("not in ten minutes: {what}");
}

fn has_heard(at: &Node, of: u32, expected: impl Fn(&NodeGossip) -> bool) -> bool {
    at.board.alive().get(&NodeId(of)).is_some_and(expected)
}

#[tokio::test(start_paused = true)]
async fn all_nodes_learn_about_each_other_and_about_failures() {
    let net = Net::new(4);
    let nodes: Vec<_> = (1..=4).map(|id| net.start(id, 1)).collect();
    nodes[0].board.own_state().insert(NamespaceId(5), state_of(5, 10));
    until("all alive", || nodes.iter().all(|n| n.board.alive().values().filter(|w| w.alive).count() == 3)).await;
    until("a word", || has_heard(&nodes[3], 1, |w| w.namespaces.get(&NamespaceId(5)) == Some(&state_of(5, 10))))
        .await;
    nodes[0].board.own_state().insert(NamespaceId(5), state_of(5, 99));
    nodes[0].board.own_state().insert(NamespaceId(6), state_of(6, 0));
    until("a change", || has_heard(&nodes[2], 1, |w| w.namespaces.get(&NamespaceId(5)) == Some(&state_of(5, 99))))
        .await;
    nodes[0].board.own_state().remove(&NamespaceId(5));
    until("an end", || has_heard(&nodes[1], 1, |w| w.namespaces.keys().eq([&NamespaceId(6)]))).await;
    for zone in ["paris".parse().ok(), None] {
        let machine = Some(super::MachineGossip { zone, free: 9, load: 7 });
        nodes[0].board.machine.lock().clone_from(&machine);
        until("zone, space and load", || has_heard(&nodes[1], 1, |w| w.machine == machine)).await;
    }
    net.stop(4, &nodes[3]);
    until("a death", || nodes[..3].iter().all(|n| has_heard(n, 4, |w| !w.alive))).await;
    let again = net.start(4, 2);
    again.board.own_state().insert(NamespaceId(8), state_of(8, 1));
    let back = |w: &NodeGossip| w.alive && w.boot == Boot(2) && w.namespaces.contains_key(&NamespaceId(8));
    until("a return", || nodes[..3].iter().all(|n| has_heard(n, 4, back))).await;
}

#[tokio::test(start_paused = true)]
async fn the_state_of_many_namespaces_is_limited() {
    let net = Net::new(2);
    let nodes: Vec<_> = (1..=2).map(|id| net.start(id, 1)).collect();
    nodes[0].board.own_state().extend((1..=5000).map(|id| (NamespaceId(id), state_of(id, id))));
    until("as many as are spoken of", || has_heard(&nodes[1], 1, |w| w.namespaces.len() == 2048)).await;
    assert_eq!(nodes[1].board.alive()[&NodeId(1)].namespaces[&NamespaceId(2000)], state_of(2000, 2000));
}

/// Builds an answer about the first start of `node`, in which the last version is lower than that
/// of a key.
fn poison(node: u32) -> Bytes {
    let mut ops = vec![0];
    let mut bytes = Vec::new();
    let id = ChitchatId::new(node.to_string(), super::task::RUNS_PER_BOOT, super::wire::address(NodeId(node)));
    id.serialize(&mut ops);
    [0u64, 0].iter().for_each(|version| version.serialize(&mut ops));
    ops.push(1);
    ["key", "value"].iter().for_each(|text| text.to_string().serialize(&mut ops));
    5u64.serialize(&mut ops);
    ops.extend([0, 2]);
    1u64.serialize(&mut ops);
    45_139u16.serialize(&mut bytes);
    bytes.extend([0, 2, 2]);
    (ops.len() as u16).serialize(&mut bytes);
    bytes.extend(ops);
    bytes.push(0);
    bytes.into()
}

#[tokio::test(start_paused = true)]
async fn gossip_restarts_after_a_failure() {
    let net = Net::new(3);
    let nodes: Vec<_> = (1..=3).map(|id| net.start(id, 1)).collect();
    until("all alive", || nodes.iter().all(|n| n.board.alive().values().filter(|w| w.alive).count() == 2)).await;
    for bytes in [&b""[..], b"nonsense", &[0xff; 70_000]] {
        nodes[0].inlet.send((NodeId(2), Bytes::copy_from_slice(bytes))).await.unwrap();
    }
    let counts = &nodes[0].board.counts;
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    until("refusals", || read(&counts.gossip_malformed) == 3).await;
    assert_eq!(read(&counts.gossip_restarts), 0);
    // A delta with contradictory versions fails an assertion in chitchat.
    nodes[0].inlet.send((NodeId(2), poison(2))).await.unwrap();
    until("a restart", || read(&counts.gossip_restarts) == 1).await;
    nodes[0].board.own_state().insert(NamespaceId(5), state_of(5, 10));
    until("it speaks again", || nodes[1..].iter().all(|n| has_heard(n, 1, |w| w.alive && w.namespaces.len() == 1)))
        .await;
}
