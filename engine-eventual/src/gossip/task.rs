//! The task that runs chitchat, publishes this node's state, and collects the state of the others.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use chitchat::{Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat};
use duet_proto::{Boot, NodeId};
use tokio::{
    sync::{Mutex, mpsc},
    time::Instant,
};

use super::{
    GossipConfig, MachineGossip, NodeGossip,
    state::{Published, parse_state},
    wire::{Lane, address, any_peer},
};
use crate::handle::{Board, count};

/// The pause before gossip is restarted. It doubles with each further failure.
const BACKOFF: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// After this much time without a failure, the pause is short again.
const STABLE_AFTER: Duration = Duration::from_secs(120);
/// The number of generations for each start of the node. Each run of the task is a generation, with
/// versions of its own.
pub(super) const RUNS_PER_BOOT: u64 = 1 << 16;

/// Runs gossip until the future is dropped. If chitchat fails, it is restarted. Its results are
/// only in [`Board`].
pub(crate) async fn run(
    config: GossipConfig,
    (node, boot): (NodeId, Boot),
    out: mpsc::Sender<(NodeId, Bytes)>,
    inbox: mpsc::Receiver<(NodeId, Bytes)>,
    board: Arc<Board>,
) {
    let lane = Lane { out, inbox: Arc::new(Mutex::new(inbox)), board: board.clone() };
    let mut backoff = BACKOFF;
    for life in (0..RUNS_PER_BOOT).cycle() {
        let began = Instant::now();
        let generation = boot.0.wrapping_mul(RUNS_PER_BOOT).wrapping_add(life);
        let id = ChitchatId::new(node.to_string(), generation, address(node));
        match spawn_chitchat(settings(&config, id), Vec::new(), &lane).await {
            Ok(gossip) => run_until_failure(&gossip, &config, &board).await,
            Err(error) => tracing::warn!(%error, "cannot start gossip"),
        }
        count(&board.counts.gossip_restarts);
        tracing::warn!(life, "gossip has stopped; starting it again");
        if began.elapsed() >= STABLE_AFTER {
            backoff = BACKOFF;
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

fn settings(config: &GossipConfig, chitchat_id: ChitchatId) -> ChitchatConfig {
    ChitchatConfig {
        listen_addr: chitchat_id.gossip_advertise_addr,
        chitchat_id,
        cluster_id: config.cluster.clone(),
        gossip_interval: config.interval,
        seed_nodes: vec![any_peer().to_string()],
        failure_detector_config: FailureDetectorConfig {
            initial_interval: config.interval * 4,
            max_interval: config.interval * 10,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: Duration::from_secs(3600),
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// Runs chitchat's task until it ends.
async fn run_until_failure(gossip: &ChitchatHandle, config: &GossipConfig, board: &Board) {
    let mut ended = std::pin::pin!(gossip.termination_watcher());
    let mut published = Published::default();
    let mut known = Known::default();
    loop {
        tokio::select! {
            biased;
            _ = &mut ended => return,
            () = tokio::time::sleep(config.interval) => {}
        }
        let replicas = board.own_state().clone();
        let machine = board.machine.lock().clone();
        let nodes = gossip.with_chitchat(|chitchat| {
            published.publish(chitchat.self_node_state(), &replicas);
            machine.iter().for_each(|machine| machine.publish(chitchat.self_node_state()));
            known.refresh(chitchat)
        });
        *board.alive() = nodes.await;
    }
}

/// The state that other nodes have reported. It is parsed again only after a change.
#[derive(Default)]
struct Known(BTreeMap<NodeId, (u64, u64, NodeGossip)>);

impl Known {
    fn refresh(&mut self, chitchat: &Chitchat) -> BTreeMap<NodeId, NodeGossip> {
        let mut seen = BTreeMap::new();
        for (id, state) in chitchat.node_states() {
            let Ok(node) = id.node_id.parse().map(NodeId) else { continue };
            if id == chitchat.self_chitchat_id() || id.gossip_advertise_addr != address(node) {
                continue;
            }
            // The states are in order of generation, so the latest start of a node replaces earlier
            // ones.
            seen.insert(node, (id, state));
        }
        seen.remove(&NodeId(chitchat.self_chitchat_id().node_id.parse().unwrap_or(0)));
        self.0.retain(|node, _| seen.contains_key(node));
        for (node, (id, state)) in seen {
            let generation = id.generation_id;
            let version = state.max_version();
            let known = self.0.entry(node).or_default();
            if (known.0, known.1) != (generation, version) {
                let node_state = NodeGossip {
                    alive: false,
                    boot: Boot(generation / RUNS_PER_BOOT),
                    namespaces: parse_state(state),
                    machine: MachineGossip::parse(state),
                };
                *known = (generation, version, node_state);
            }
            known.2.alive = chitchat.live_nodes().any(|live| live == id);
        }
        self.0.iter().map(|(node, (_, _, node_state))| (*node, node_state.clone())).collect()
    }
}
