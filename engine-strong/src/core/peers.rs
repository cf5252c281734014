//! Which nodes are alive, and whose disks are full. One beat per node replaces the heartbeats of
//! all groups that sleep.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duet_proto::{NodeId, RoundTrips};
use duet_store::DiskFull;
use parking_lot::{Mutex, MutexGuard};
use raft::eraftpb::ConfState;
use tokio::time::Instant;

/// A node that has been silent for this long counts as gone. A restart takes less.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// A timeout grants a distant node so many round trips more. A message that is lost twice needs them.
const MARGIN_ROUND_TRIPS: u32 = 4;

/// What the drivers of an engine know of the other nodes together.
#[derive(Debug, Default)]
pub(crate) struct Neighbours(Mutex<Known>);

#[derive(Clone, Debug, Default)]
struct Known {
    /// When each node was last heard.
    heard: BTreeMap<NodeId, Instant>,
    /// Nodes whose disks have reached their reserve, including this one, and when they last
    /// reported it.
    full: BTreeMap<NodeId, (Instant, DiskFull)>,
    /// The nodes that share a group with this one, of each driver.
    members: BTreeMap<usize, Members>,
}

#[derive(Clone, Debug, Default)]
struct Members {
    nodes: BTreeSet<NodeId>,
    /// Whether a replica does not know its members yet.
    joining: bool,
}

impl Neighbours {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    /// A frame of this node has arrived.
    pub(crate) fn hear(&self, node: NodeId, now: Instant) {
        self.known().heard.insert(node, now);
    }
}

/// The other nodes, as one driver sees them during a turn.
#[derive(Debug)]
pub(crate) struct Peers {
    node: NodeId,
    driver: usize,
    neighbours: Arc<Neighbours>,
    heard: BTreeMap<NodeId, Instant>,
    full: BTreeMap<NodeId, (Instant, DiskFull)>,
    /// The members of all groups of this driver, without this node.
    known: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    /// The time by which timeouts are longer, for each distant node.
    margins: BTreeMap<NodeId, Duration>,
}

impl Peers {
    pub(crate) fn new(node: NodeId, driver: usize, neighbours: Arc<Neighbours>) -> Peers {
        Peers {
            node,
            driver,
            neighbours,
            heard: BTreeMap::new(),
            full: BTreeMap::new(),
            known: BTreeSet::new(),
            silent: BTreeSet::new(),
            margins: BTreeMap::new(),
        }
    }

    /// Learns what the other drivers and the transport know.
    pub(crate) fn look(&mut self) {
        let known = self.neighbours.known();
        // No node is ever removed, and a copy of the map would need new memory in each turn.
        self.heard.extend(&known.heard);
        self.full.clone_from(&known.full);
    }

    /// A frame of this node has arrived.
    pub(crate) fn hear(&mut self, node: NodeId, now: Instant) {
        self.heard.insert(node, now);
        self.neighbours.hear(node, now);
    }

    pub(crate) fn set_known(&mut self, mut nodes: BTreeSet<NodeId>, joining: bool) {
        nodes.remove(&self.node);
        self.known.clone_from(&nodes);
        self.neighbours.known().members.insert(self.driver, Members { nodes, joining });
    }

    /// Learns the present round trips.
    pub(crate) fn measure(&mut self, round_trips: &RoundTrips) {
        let margins = self.heard.keys().map(|node| (*node, round_trips.to(*node) * MARGIN_ROUND_TRIPS));
        self.margins = margins.filter(|(_, margin)| !margin.is_zero()).collect();
    }

    /// Returns the time by which a timeout that waits for a node is longer. It is zero unless the node is distant.
    pub(crate) fn margin(&self, node: NodeId) -> Duration {
        self.margins.get(&node).copied().unwrap_or_default()
    }

    /// Returns the margin of a group's most distant voter.
    pub(crate) fn group_margin(&self, conf: &ConfState) -> Duration {
        let voters = conf.voters.iter().chain(&conf.voters_outgoing);
        voters.map(|voter| self.margin(NodeId(*voter as u32))).max().unwrap_or_default()
    }

    /// Returns whether a node was heard within a time and its margin.
    pub(crate) fn was_heard(&self, node: NodeId, now: Instant, within: Duration) -> bool {
        self.heard(node, now).is_some_and(|heard| now - heard <= within + self.margin(node))
    }

    /// Returns the nodes that need a beat: those that share a group with this one. While a replica
    /// waits to join its group, all nodes that were heard recently get one. The group's leader may
    /// be asleep and must learn that this node is alive. The first driver sends the beats of all.
    pub(crate) fn beat_targets(&self, now: Instant, recently: Duration) -> BTreeSet<NodeId> {
        if self.driver > 0 {
            return BTreeSet::new();
        }
        let known = self.neighbours.known();
        let mut nodes: BTreeSet<_> = known.members.values().flat_map(|members| &members.nodes).copied().collect();
        if known.members.values().any(|members| members.joining) {
            nodes.extend(known.heard.iter().filter(|(_, heard)| now - **heard <= recently).map(|(node, _)| *node));
        }
        nodes
    }

    /// Returns the nodes that have become silent or active since the last call.
    pub(crate) fn take_changes(&mut self, now: Instant, silent_after: Duration) -> Vec<NodeId> {
        let silent = |node: &NodeId| !self.was_heard(*node, now, silent_after);
        let silent: BTreeSet<NodeId> = self.known.iter().copied().filter(silent).collect();
        let changed = silent.symmetric_difference(&self.silent).copied().collect();
        self.silent = silent;
        changed
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains(&node)
    }

    /// Returns when `node` was last heard. For this node that is always now.
    pub(crate) fn heard(&self, node: NodeId, now: Instant) -> Option<Instant> {
        if node == self.node { Some(now) } else { self.heard.get(&node).copied() }
    }

    /// Returns the latest time since which a majority of the voters was heard, during a change of
    /// members a majority of both sets.
    pub(crate) fn majority(&self, conf: &ConfState, now: Instant) -> Option<Instant> {
        let of = |voters: &[u64]| {
            let mut heard: Vec<_> = voters.iter().map(|voter| self.heard(NodeId(*voter as u32), now)).collect();
            heard.sort_unstable_by(|a, b| b.cmp(a));
            heard.get(heard.len() / 2).copied().flatten()
        };
        let heard = of(&conf.voters);
        if conf.voters_outgoing.is_empty() { heard } else { heard.min(of(&conf.voters_outgoing)) }
    }

    /// A node reports that its disk has reached its reserve.
    pub(crate) fn set_full(&mut self, node: NodeId, full: DiskFull, now: Instant) {
        self.full.insert(node, (now, full));
        self.neighbours.known().full.insert(node, (now, full));
    }

    /// Removes the nodes that have not repeated their report recently, because their disks have
    /// room again.
    pub(crate) fn forget_full_disks(&mut self, now: Instant, recently: Duration) {
        let margin = |node: &NodeId| self.margins.get(node).copied().unwrap_or_default();
        let recent =
            |node: &NodeId, (reported, _): &mut (Instant, DiskFull)| now - *reported <= recently + margin(node);
        self.full.retain(recent);
        self.neighbours.known().full.retain(recent);
    }

    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.full.contains_key(&node)
    }

    /// Returns a full disk if no majority of the voters is alive and has room. Each write would
    /// then need that disk. Once it is completely full, the group loses its quorum.
    pub(crate) fn full_disk(&self, conf: &ConfState, now: Instant) -> Option<(NodeId, DiskFull)> {
        if self.full.is_empty() {
            return None;
        }
        let alive = |node: &NodeId| self.heard(*node, now).is_some_and(|heard| now - heard <= GONE_AFTER);
        let of = |voters: &[u64]| {
            let nodes = || voters.iter().map(|voter| NodeId(*voter as u32));
            let roomy = nodes().filter(|node| alive(node) && !self.is_full(*node)).count();
            let full = nodes().find_map(|node| Some((node, self.full.get(&node)?.1)));
            full.filter(|_| roomy <= voters.len() / 2)
        };
        of(&conf.voters).or_else(|| of(&conf.voters_outgoing))
    }
}
