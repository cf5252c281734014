//! The configuration of the engine.

use std::{
    ops::Range,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use duet_proto::{Boot, Level, NodeId, RoundTrips};
use duet_store::{Copies, DiskLatencies, Feeds, throttle::Throttle};

/// The settings of one node's strong engine.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// The boot of this node.
    pub boot: Boot,
    /// The highest feature level that this build supports. A replica stops at a log command that it
    /// cannot read.
    pub newest: Level,
    /// The feature level of the cluster, as far as this node knows. It selects the rules for new entries.
    pub level: Arc<AtomicU32>,
    /// Whether only the catalog's group is opened before [`Handle::open_groups`](crate::Handle::open_groups). Default false.
    pub opens_later: bool,
    /// The tick of Raft's clock, 5 ms to 1 s. Default 50 ms.
    pub tick: Duration,
    /// The range of the election timeout in ticks. Each group draws a new value every time. Must
    /// begin with at least three heartbeats. Default 12..20.
    pub election: Range<u32>,
    /// Ticks between heartbeats. Default 2.
    pub heartbeat: u32,
    /// If a replica has not heard a quorum for this long, it holds new writes instead of proposing
    /// them. It can then still refuse them with certainty. At least two heartbeats. Default 300 ms.
    pub doubt_after: Duration,
    /// If a replica has not heard a quorum for this long, held writes and waiting reads get
    /// `NoQuorum`. Default 1.5 s.
    pub no_quorum_after: Duration,
    /// After this time without traffic a group sleeps: it has neither ticks nor heartbeats. Default
    /// 3 s.
    pub quiet_after: Duration,
    /// If no entries follow for this long, the leader tells its followers what is committed, after
    /// at most twice this time. If the last commit was longer ago, it tells them at once. At most a
    /// heartbeat. Default 5 ms.
    pub announce_after: Duration,
    /// The log is cut in pieces of this size. Default 256 KiB.
    pub piece_bytes: u64,
    /// Applied log entries that are kept for absent followers. Beyond that they need a snapshot,
    /// unless the log is small beside the data. Default 50,000.
    pub keep_entries: u64,
    /// The same limit in bytes. Default 64 MiB.
    pub keep_bytes: u64,
    /// Bytes of each group's log that are kept in memory. Default 4 MiB, less with many groups.
    pub tail_bytes: usize,
    /// The same for all groups together, without entries that are not durable yet. Default 64 MiB.
    /// As many bytes of appends may wait for a store that is behind.
    pub tails_bytes: usize,
    /// Bytes of writes that may wait in one group. Further ones get `Overloaded`. Default 64 MiB.
    pub pending_bytes: usize,
    /// When another task applies the entries of a group. Default `None`: never, which is best on one thread.
    pub offload: Option<Offload>,
    /// The changes for watchers, which both engines of a node share.
    pub feeds: Arc<Feeds>,
    /// The progress of copies, which both engines of a node share.
    pub copies: Arc<Copies>,
    /// The limits for namespaces whose new replica cannot keep up.
    pub throttle: Arc<Throttle>,
    /// The changes of the catalog, for the router.
    pub journal: Arc<crate::Journal>,
    /// The round trips to distant nodes. Each timeout that waits for such a node is four of them longer.
    pub round_trips: RoundTrips,
    /// The slow disks of all nodes.
    pub disks: Arc<DiskLatencies>,
    /// The seed of the election timeouts.
    pub seed: u64,
    /// The bug that the simulation has planted.
    pub planted: Option<crate::Planted>,
}

/// The conditions under which another task applies the entries of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offload {
    /// The least size of the committed entries, in bytes. For less, waking the task costs more than the work.
    /// Default 8 KiB.
    pub bytes: usize,
    /// The time by which the task is late. Only simulations, in which work takes no time, set it.
    pub delay: Duration,
}

impl Default for Offload {
    fn default() -> Offload {
        Offload { bytes: 8 << 10, delay: Duration::ZERO }
    }
}

impl Config {
    /// Returns the feature level of the cluster.
    pub(crate) fn level(&self) -> Level {
        Level(self.level.load(std::sync::atomic::Ordering::Relaxed))
    }

    /// Returns the default configuration for a node.
    #[must_use]
    pub fn new(node: NodeId, boot: Boot) -> Config {
        Config {
            node,
            boot,
            newest: Level::NEWEST,
            level: Arc::new(Level::NEWEST.0.into()),
            opens_later: false,
            tick: Duration::from_millis(50),
            election: 12..20,
            heartbeat: 2,
            doubt_after: Duration::from_millis(300),
            no_quorum_after: Duration::from_millis(1500),
            quiet_after: Duration::from_secs(3),
            announce_after: Duration::from_millis(5),
            piece_bytes: 256 << 10,
            keep_entries: 50_000,
            keep_bytes: 64 << 20,
            tail_bytes: 4 << 20,
            tails_bytes: 64 << 20,
            pending_bytes: 64 << 20,
            offload: None,
            feeds: Arc::default(),
            copies: Arc::default(),
            throttle: Arc::default(),
            journal: Arc::default(),
            round_trips: RoundTrips::default(),
            disks: Arc::default(),
            seed: u64::from(node.0) << 32 ^ boot.0,
            planted: None,
        }
    }
}
