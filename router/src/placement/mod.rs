//! The placement of replicas and leaders.
//!
//! `driver` runs on the catalog's leader, and begins the moves. `survey` collects the [`Facts`] for it. `tie_breaker` gives a
//! leadership away without the driver.
//!
//! The planner between them is pure: facts go in, and moves come out.
//!
//! | module | decision |
//! | --- | --- |
//! | `facts` | whether an outage stops all moves |
//! | `anchor` | which zones and nodes a namespace keeps |
//! | `replicas` | which replica moves to which node |
//! | `leaders` | which leadership moves to which member |
//! | `voters` | which nodes vote in the catalog's group |
//!
//! The planner remembers nothing, so any node can take over. `specs/placement.md` explains why its moves come to an end.

mod anchor;
pub(crate) mod driver;
mod facts;
mod leaders;
mod replicas;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
pub(crate) mod tie_breaker;
mod voters;

use std::{collections::BTreeMap, fmt, sync::Arc};

use duet_proto::{BlockedMove, NamespaceId, NodeId};
use parking_lot::Mutex;

pub(crate) use self::{
    anchor::{Anchor, majority_zone},
    facts::{Facts, Health, Namespace, Node, Nodes, outage, same_zone},
    voters::{VOTERS, choose_voters},
};
use crate::cluster::Cluster;

/// The state of this room.
pub(crate) struct Placer {
    pub(crate) cluster: Arc<Cluster>,
    /// The last known size of each namespace. Otherwise one late answer could make a node look light.
    sizes: Mutex<BTreeMap<NamespaceId, u64>>,
}

impl Placer {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Arc<Placer> {
        Arc::new(Placer { cluster: cluster.clone(), sizes: Mutex::default() })
    }
}

/// The next move of each namespace that needs one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Moves {
    pub(crate) replicas: Vec<Step>,
    pub(crate) leaders: Vec<Step>,
    pub(crate) blocked: Vec<BlockedMove>,
}

/// The move of one replica or leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The index in [`Facts::namespaces`].
    pub(crate) namespace: usize,
    /// Node 0, which does not exist, if the namespace gains a member.
    pub(crate) from: NodeId,
    /// Node 0 if the namespace gains none.
    pub(crate) to: NodeId,
    pub(crate) reason: Reason,
}

/// The reason for a move, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Missing,
    StuckSwitch,
    Dead,
    CopyFailed,
    Replaced,
    Drained,
    LateWrites,
    Surplus,
    Returned,
    Zones,
    LeaderZone,
    TieBreaker,
    Weight,
    Leaders,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Missing => "the namespace has too few members",
            Reason::Dead => "the node is dead",
            Reason::CopyFailed => "the node cannot complete its copy",
            Reason::Replaced => "the node is being replaced",
            Reason::Drained => "the node is being drained",
            Reason::StuckSwitch => "the switch waits for a lost node, and keeps the namespace from its repair",
            Reason::LateWrites => "the node has returned, and may have late writes",
            Reason::Surplus => "the namespace has too many members",
            Reason::Returned => "the node has returned",
            Reason::Zones => "to spread the members over zones",
            Reason::LeaderZone => "the namespace prefers that zone for its leader",
            Reason::TieBreaker => "the node is a tie-breaker",
            Reason::Weight => "to even out bytes and load",
            Reason::Leaders => "to even out leaders",
        })
    }
}

/// The moves that a plan contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Horizon {
    /// Those that may begin now.
    Now,
    /// Also those that wait for their turn, or for a node that has just started.
    All,
}

/// Plans the next moves.
pub(crate) fn plan(facts: &Facts, horizon: Horizon) -> Moves {
    let (replicas, blocked) = replicas::plan(facts, horizon);
    if outage(&facts.nodes).is_some() {
        return Moves { blocked, ..Moves::default() };
    }
    Moves { leaders: leaders::plan(facts, &replicas, horizon), replicas, blocked }
}
