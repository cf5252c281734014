//! The settings of the engine as a whole.

use std::{sync::Arc, time::Duration};

use duet_proto::{Boot, NodeId};
use duet_store::{Copies, Feeds, throttle::Throttle};

use crate::{Config, GossipConfig};

/// The settings of one node's eventual engine.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The settings of each replica.
    pub replica: Config,
    /// Whether the stored replicas stay closed until [`Handle::open_replicas`](crate::Handle::open_replicas). Default false.
    pub opens_later: bool,
    /// The time between two ticks of a replica that has unfinished work. Default 100 ms; 10 ms to 1
    /// s.
    pub tick: Duration,
    /// The time between two ticks of a replica that has no unfinished work. Default 20 s; 1 s to 5
    /// min.
    pub idle_tick: Duration,
    /// How long a push may wait for other messages to share its frame, if no client waits for it.
    /// Default 2 ms; up to `tick`. Until then, a write that needs one copy exists on one node only.
    pub hold: Duration,
    /// How long the receiver may hold such a push, so that it shares a step and a sync with others.
    /// Default 3 ms; up to `tick`. For the sum of both times, a write that needs one copy is on one
    /// disk only, and reads on other nodes are that much older. If a frame brings messages for many
    /// replicas, each of them takes its own step, so this time is five times as long.
    pub gather: Duration,
    /// How long a read waits until the replica has the writes that its token names. Default 2 s.
    pub token_wait: Duration,
    /// The size of the writes that may wait for a step of one replica. Further writes get
    /// `Overloaded`. The messages of peers have the same limit for all replicas together. If a
    /// replica exceeds its share of that limit, or 1 MiB, it keeps one message and drops further
    /// ones, which the peers send again. Default 64 MiB.
    pub pending_bytes: usize,
    /// The size of the writes and peer messages that one step takes, in bytes. Default 1 MiB.
    pub step_bytes: usize,
    /// The settings of the gossip about liveness and the state of namespaces; `None` turns it off.
    /// Gossip uses a clock and randomness of its own, so the simulation runs without it.
    pub gossip: Option<GossipConfig>,
    /// The changes for watchers, which both engines of a node share.
    pub feeds: Arc<Feeds>,
    /// The progress of copies, which both engines of a node share.
    pub copies: Arc<Copies>,
    /// The limits for writers, which both engines of a node share.
    pub throttle: Arc<Throttle>,
}

impl EngineConfig {
    /// Returns the default settings for one start of a node, without gossip.
    #[must_use]
    pub fn new(node: NodeId, boot: Boot) -> EngineConfig {
        EngineConfig {
            replica: Config::new(node, boot),
            opens_later: false,
            tick: Duration::from_millis(100),
            idle_tick: Duration::from_secs(20),
            hold: Duration::from_millis(2),
            gather: Duration::from_millis(3),
            token_wait: Duration::from_secs(2),
            pending_bytes: 64 << 20,
            step_bytes: 1 << 20,
            gossip: None,
            copies: Arc::default(),
            throttle: Arc::default(),
            feeds: Arc::default(),
        }
    }
}
