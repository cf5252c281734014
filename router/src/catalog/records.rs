//! The entries of the catalog. `keys.rs` has their keys, and `encoding.rs` their bytes.

use std::collections::{BTreeMap, BTreeSet};

use duet_engine_eventual::{Frontier, Members};
use duet_engine_strong::Answers;
use duet_proto::{
    BaseInfo, Boot, Build, DiskId, Epoch, History, Level, Mode, NamespaceId, NodeId, NodePhase, Placement, Process,
    Site, Stamp, SwitchPast, Token,
    deferred::Era,
    origin,
    recovery::Recovered,
    snapshot::{Coverage, Replication, SavedTimeline},
};
use serde::{Deserialize, Serialize};

/// The ids that the catalog gives out next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The id of the next node.
    pub node: NodeId,
    /// The id of the next namespace.
    pub namespace: NamespaceId,
}

/// A node. The entry stays when the node is removed, so that its id is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The address for peers and clients: a host name or IP address, and a port.
    pub address: String,
    /// The latest boot that the node has registered; 0 before the first one.
    pub boot: Boot,
    /// The disk of its first start. With another disk, the node has lost its promises and needs a
    /// new id.
    pub disk: DiskId,
    /// Whether the node belongs to the cluster.
    pub state: NodeState,
}

impl NodeRecord {
    /// Returns a node that has never started.
    #[must_use]
    pub fn new(address: String) -> NodeRecord {
        NodeRecord { address, boot: Boot(0), disk: DiskId(0), state: NodeState::Active }
    }
}

/// Whether a node belongs to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node belongs to the cluster.
    Active,
    /// The node was removed.
    Removed,
}

/// The place and the phase of a node. A node with the defaults needs no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePlacement {
    /// The place, as the node has reported it.
    pub site: Site,
    /// The phase, as an operator has set it.
    pub phase: NodePhase,
}

/// The feature level of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLevel {
    /// The current level. Every node supports it.
    pub level: Level,
    /// The level that the cluster is being raised to. Every node first records it on its disk.
    pub raising: Option<Level>,
    /// Whether an operator keeps the cluster at its level.
    pub held: bool,
}

impl Default for ClusterLevel {
    fn default() -> ClusterLevel {
        ClusterLevel { level: Level::FIRST, raising: None, held: false }
    }
}

/// The revision with which the last strong epoch of a namespace ended. The next one continues there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRevision {
    /// The revision.
    pub revision: u64,
}

/// The secret of the cluster, with which nodes sign tokens. No backup contains it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub [u8; 32]);

/// Keeps the secret out of logs.
impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The build that a node runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildRecord {
    /// The process that reported the build. A report of an earlier boot does not count, because the
    /// node may have returned to an older build.
    pub process: Process,
    /// The build.
    pub build: Build,
    /// The level that the node has recorded on its disk. Builds without that level cannot open it.
    pub ready: Level,
}

/// A namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRecord {
    /// Its id, which is never reused.
    pub id: NamespaceId,
    /// How its replicas are kept consistent.
    pub mode: Mode,
    /// The epoch, which rises with each change of the mode.
    pub epoch: Epoch,
    /// The nodes that serve the namespace, sorted.
    pub members: Vec<NodeId>,
    /// In eventual mode, how many members must sync a write before it is acknowledged. While the
    /// namespace is being deleted, in either mode, how many replicas could still acknowledge a
    /// write.
    pub copies: u32,
    /// Rises with each change of the replicas or of `copies`, and with each step of such a change.
    /// It never falls: the members of an eventual namespace follow the highest version that they
    /// have seen.
    pub version: u64,
    /// The members with which this epoch began. They do not change with `members`, because all
    /// members that start from there must agree on them. In strong mode they are the first voters
    /// of the group.
    pub initial: Vec<NodeId>,
    /// The members that have left in this epoch.
    ///
    /// In strong mode only those of `initial`. A member that returns has deleted its log and its
    /// votes, so it joins without data.
    ///
    /// In eventual mode all of them, until they return under a new origin.
    pub left: Vec<NodeId>,
    /// The change that is in progress, if any.
    pub state: NamespaceState,
    /// The data with which the epoch began. The first epoch has none.
    pub base: Option<Base>,
    /// For each of the latest eventual epochs that have ended, the frontier up to which the next
    /// epoch contains all writes. Late writes raise it when they are delivered.
    pub ended: Vec<(Epoch, Frontier)>,
    /// The members without which an eventual epoch ended, with that epoch. They may still deliver
    /// late writes. Until they have, the namespace keeps all tombstones.
    pub owed: Vec<(NodeId, Epoch)>,
    /// The number of times that writes were stopped for a switch. Each fence names its generation.
    /// Never falls.
    pub fence_generation: u64,
    /// The latest switches, in order.
    pub history: Vec<SwitchPast>,
    /// The fields of feature level 4. They are stored in a section of their own.
    #[serde(skip)]
    pub extension: Extension,
}

/// The fields that a namespace has from feature level 4 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// How often each node has returned in this eventual epoch, which gives its [`origin`].
    pub returns: BTreeMap<NodeId, u32>,
    /// The place of two settings below feature level 5. Read them from [`View::settings_of`](super::View::settings_of).
    pub(super) placement: Placement,
    /// The redundancy that the placement driver gives it, while it has another number of members.
    pub wanted: Option<Replication>,
    /// Its beginning, if it comes from a snapshot.
    pub restored: Option<Restored>,
    /// Its latest recoveries, in order.
    pub recoveries: Vec<Recovered>,
    /// The dead nodes that have lost their replica, each with the member in its place. It has a section of its own.
    #[serde(skip)]
    pub displaced: BTreeMap<NodeId, NodeId>,
    /// The epochs in `owed` whose successor began with every acknowledged write. It has a section of its own.
    #[serde(skip)]
    pub drained: BTreeSet<Epoch>,
}

/// A strong namespace that a restore has replaced. No namespace with its name serves while it could still have a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Its id.
    pub id: NamespaceId,
    /// The nodes that have not reported the removal of their replica.
    pub members: Vec<NodeId>,
    /// The least number of them that could acknowledge a write.
    pub quorum: u32,
}

/// A running restore. Each renewal writes the entry again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The number of reserved ids.
    pub ids: u32,
    /// The time of its beginning, in milliseconds since 1970.
    pub began_ms: u64,
    /// Whether the saved leases cannot be renewed. It is stored in that section.
    #[serde(skip)]
    pub bars_leases: bool,
}

/// The beginning of a namespace that comes from a snapshot. Each member that has loaded all blocks derives the same state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// Its first epoch.
    pub epoch: Epoch,
    /// The number of blocks.
    pub blocks: u64,
    /// Its saved revisions.
    pub timeline: SavedTimeline,
    /// Its saved setting of the history.
    pub history: Option<History>,
    /// The revision at which it continues.
    pub revision: u64,
    /// The time at which it has replaced an eventual namespace, in milliseconds since 1970. It is stored in the section of level 5.
    #[serde(skip)]
    pub replaced_ms: Option<u64>,
}

/// The data with which an epoch began. Every member of the base set had it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// Its summary.
    pub data: BaseInfo,
    /// Whether the epoch continues the exactly-once table. It does not if the members' tables
    /// differed.
    pub answers: bool,
    /// Whether some member may have late writes. A strong epoch then keeps tombstones until an
    /// entry in its log ends that.
    pub keep_tombstones: bool,
}

/// The data of one member of the base set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The summary of its data.
    pub data: BaseInfo,
    /// The frontier up to which it has all writes.
    pub frontier: Frontier,
    /// Its exactly-once table, if it has one.
    pub answers: Option<Answers>,
}

/// The change of a namespace that is in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceState {
    /// No change.
    Stable,
    /// Strong mode: the group gets other members. The old and the new ones have replicas until that
    /// is complete.
    Moving {
        /// The new members.
        to: Vec<NodeId>,
        /// Members of earlier targets. They may belong to the group already, so they keep their
        /// replicas.
        also: Vec<NodeId>,
    },
    /// The namespace is being deleted. Each member deletes its replica and reports that here. When
    /// fewer than `copies` replicas are left, the entry is deleted.
    Deleting {
        /// The members without a replica.
        gone: Vec<NodeId>,
    },
    /// Eventual mode: new members receive their first copy. They accept no writes and no rule
    /// counts them yet, so the target can be changed freely.
    Filling {
        /// The new members.
        to: Vec<NodeId>,
        /// The new value of `copies`.
        copies: u32,
        /// Earlier sets of members, as in `Settling`.
        before: Vec<Electorate>,
        /// The nodes of `to` that have reported their first copy at this version.
        filled: Vec<NodeId>,
    },
    /// Eventual mode: `members` and `copies` have their new values and apply wherever they are
    /// known. The earlier members keep their replicas until enough of them follow this version and
    /// every member has their writes.
    Settling {
        /// Earlier sets of members. They may have acknowledged writes that some member lacks.
        before: Vec<Electorate>,
        /// The frontier of each earlier member when it began to follow this version.
        moved: Vec<(NodeId, Frontier)>,
        /// The durable frontier of each member at this version.
        held: Vec<(NodeId, Frontier)>,
    },
    /// The namespace is being switched to the other mode.
    Switching(Switch),
}

/// A switch in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// The current step.
    pub step: StepRecord,
    /// Members for which the switch does not wait, by an operator's choice.
    pub without: Vec<NodeId>,
    /// How often writes were stopped for this switch.
    pub attempts: u64,
    /// When the switch was requested, in milliseconds since 1970. 0 before the first report.
    pub asked_ms: u64,
    /// When the latest attempt stopped writes, in milliseconds since 1970.
    pub sealed_ms: u64,
}

/// A step of a switch, with the reports that it has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepRecord {
    /// Eventual to strong: writes continue. Each member reports when it lacks no write that it
    /// knows of.
    Gathering {
        /// The members that have reported.
        near: Vec<NodeId>,
    },
    /// Each member sets a fence, which stops writes durably, and reports its frontier.
    Sealing {
        /// The members that had reported before.
        expected: Vec<NodeId>,
        /// The members with a fence, and their frontiers.
        sealed: Vec<(NodeId, Frontier)>,
    },
    /// The base set is fixed. Its members exchange the writes that some of them lack, only among
    /// each other.
    Converging {
        /// The base set.
        base: Vec<NodeId>,
        /// The frontier that every member of the base set must reach: all their frontiers joined.
        target: Frontier,
        /// The members that have the writes of all others, and their data.
        held: Vec<(NodeId, Held)>,
    },
    /// Strong to eventual: the group's log gets a seal, which cannot be undone.
    Ending {
        /// Whether the switch was aborted. It completes first, and then the switch back begins.
        back: bool,
        /// The members that have durably applied the seal. They have all data of the epoch.
        sealed: Vec<NodeId>,
    },
}

/// Members, and how many of them must sync a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Electorate {
    /// The members.
    pub nodes: Vec<NodeId>,
    /// How many of them must sync a write before it is acknowledged.
    pub copies: u32,
}

impl NamespaceRecord {
    /// Returns the part of its history in which no mark of an outbox goes back.
    #[must_use]
    pub fn era(&self) -> Era {
        Era {
            epoch: self.epoch,
            generation: self.extension.recoveries.last().map_or(0, |last| last.generation.number),
        }
    }

    /// Returns a new, empty namespace.
    #[must_use]
    pub fn new(id: NamespaceId, mode: Mode, members: Vec<NodeId>, copies: u32) -> NamespaceRecord {
        NamespaceRecord {
            id,
            mode,
            epoch: Epoch::FIRST,
            initial: members.clone(),
            members,
            copies,
            version: 1,
            left: Vec::new(),
            state: NamespaceState::Stable,
            base: None,
            ended: Vec::new(),
            owed: Vec::new(),
            fence_generation: 0,
            history: Vec::new(),
            extension: Extension::default(),
        }
    }

    /// Returns whether `node` should have a replica.
    #[must_use]
    pub fn holds(&self, node: NodeId) -> bool {
        // Each request asks this, and usually of a member.
        let is_involved = || self.members.contains(&node) || self.involved().contains(&node);
        !matches!(self.state, NamespaceState::Deleting { .. }) && is_involved()
    }

    /// Returns all nodes that may have a replica. None of them may be removed from the cluster.
    #[must_use]
    pub fn involved(&self) -> BTreeSet<NodeId> {
        let (to, also): (&[_], &[_]) = match &self.state {
            NamespaceState::Moving { to, also } => (to, also),
            NamespaceState::Filling { to, .. } => (to, &[]),
            NamespaceState::Deleting { gone } => {
                return self.members.iter().copied().filter(|node| !gone.contains(node)).collect();
            }
            NamespaceState::Stable | NamespaceState::Settling { .. } | NamespaceState::Switching(_) => (&[], &[]),
        };
        let before = self.before().iter().flat_map(|electorate| &electorate.nodes);
        self.members.iter().chain(to).chain(also).chain(before).copied().collect()
    }

    /// Returns the least number of [involved](Self::involved) nodes that could form a quorum.
    #[must_use]
    pub fn least_quorum(&self) -> u32 {
        match self.state {
            NamespaceState::Deleting { .. } => self.copies,
            // While a group changes its members, any one of them could be its only voter.
            NamespaceState::Moving { .. } => 1,
            _ => self.involved().len() as u32 / 2 + 1,
        }
    }

    /// Returns the members that the current change leads to, or the current ones.
    #[must_use]
    pub fn target(&self) -> &[NodeId] {
        match &self.state {
            NamespaceState::Moving { to, .. } | NamespaceState::Filling { to, .. } => to,
            _ => &self.members,
        }
    }

    /// Returns the earlier sets of members whose writes some current member may lack.
    #[must_use]
    pub fn before(&self) -> &[Electorate] {
        match &self.state {
            NamespaceState::Filling { before, .. } | NamespaceState::Settling { before, .. } => before,
            NamespaceState::Stable
            | NamespaceState::Moving { .. }
            | NamespaceState::Deleting { .. }
            | NamespaceState::Switching(_) => &[],
        }
    }

    /// Returns the generation of the fence that the members of an eventual namespace should have
    /// now.
    #[must_use]
    pub fn fence(&self) -> Option<u64> {
        let NamespaceState::Switching(switch) = &self.state else { return None };
        matches!(switch.step, StepRecord::Sealing { .. } | StepRecord::Converging { .. })
            .then_some(self.fence_generation)
    }

    /// Returns whether a member has reported that it has all data of the strong epoch that is
    /// ending.
    #[must_use]
    pub fn has_ended_at(&self, node: NodeId) -> bool {
        let NamespaceState::Switching(switch) = &self.state else { return false };
        matches!(&switch.step, StepRecord::Ending { sealed, .. } if sealed.contains(&node))
    }

    /// Returns the frontier up to which the current data contains all writes of an eventual epoch
    /// that has ended.
    #[must_use]
    pub fn end_of(&self, epoch: Epoch) -> Option<&Frontier> {
        self.ended.iter().find(|(ended, _)| *ended == epoch).map(|(_, frontier)| frontier)
    }

    /// Returns the redundancy that the namespace should have.
    #[must_use]
    pub fn replication(&self) -> Replication {
        self.extension.wanted.unwrap_or(Replication { members: self.target().len() as u32, copies: self.copies })
    }

    /// Returns the number of members that it should have. Fixed members only make up for a recovery or a restore.
    #[must_use]
    pub fn wanted_members(&self, is_automatic: bool) -> usize {
        let wanted = self.replication().members as usize;
        let may_grow = is_automatic || self.extension.restored.is_some() || !self.extension.recoveries.is_empty();
        if may_grow { wanted } else { wanted.min(self.target().len()) }
    }

    /// Returns whether a node may still deliver late writes.
    #[must_use]
    pub fn is_owed(&self, node: NodeId) -> bool {
        self.owed.iter().any(|(owed, _)| *owed == node)
    }

    /// Returns the nodes whose late writes may have been acknowledged, and be on no other replica. The present `copies` cannot
    /// tell that, because an operator may have raised them since the switch.
    #[must_use]
    pub fn late_holders(&self) -> BTreeSet<NodeId> {
        self.owed.iter().filter(|(_, epoch)| !self.extension.drained.contains(epoch)).map(|(node, _)| *node).collect()
    }

    /// Returns the nodes that may have late writes, and have lost their place to a repair.
    #[must_use]
    pub fn owed_outside(&self) -> BTreeSet<NodeId> {
        self.owed.iter().map(|(node, _)| *node).filter(|node| !self.members.contains(node)).collect()
    }

    /// Returns the writes up to `last`, as far as the epochs that have ended contain them. An eventual replica adds its frontier.
    #[must_use]
    pub fn coverage(&self, last: Stamp, frontier: Option<&Frontier>) -> Coverage {
        let ended =
            self.ended.iter().map(|(epoch, frontier)| (*epoch, frontier)).filter(|(epoch, _)| *epoch < last.epoch);
        let all = ended.chain(frontier.map(|frontier| (last.epoch, frontier)));
        Coverage {
            last,
            frontiers: all.map(|(epoch, frontier)| Token { epoch, seen: frontier.iter().collect() }).collect(),
        }
    }

    /// Returns the current members and copies.
    #[must_use]
    pub fn electorate(&self) -> Electorate {
        Electorate { nodes: self.members.clone(), copies: self.copies }
    }

    /// Returns the members as the eventual engine needs them. Nodes that receive their first copy,
    /// or are leaving, exchange data but accept no writes.
    #[must_use]
    pub fn engine_members(&self) -> Members {
        let nodes = self.origins(&self.members);
        let leaving = self.origins(&self.involved()).difference(&nodes).copied().collect();
        Members { version: self.version, nodes, copies: self.copies, leaving, keep_tombstones: !self.owed.is_empty() }
    }

    /// Returns the id under which a node stamps its writes in this eventual epoch.
    #[must_use]
    pub fn origin(&self, node: NodeId) -> NodeId {
        origin::of(node, self.extension.returns.get(&node).copied().unwrap_or(0))
    }

    /// Returns the origins of these nodes.
    pub fn origins<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<NodeId> {
        nodes.into_iter().map(|node| self.origin(*node)).collect()
    }

    /// Returns whether an origin has left in this epoch, and the change is complete. All members then have its writes, except
    /// for those that were given up.
    #[must_use]
    pub fn has_departed(&self, origin: NodeId) -> bool {
        let node = origin::node(origin);
        let current = self.origin(node);
        // Lost nodes may have begun an epoch with the same number.
        let is_lost = || self.extension.recoveries.last().is_some_and(|last| last.generation.is_lost(node));
        origin < current
            || is_lost()
            || origin == current && self.left.contains(&node) && !self.involved().contains(&node)
    }

    /// Returns whether `node` begins the epoch with its data, rather than with an empty replica.
    #[must_use]
    pub fn starts(&self, node: NodeId) -> bool {
        self.initial.contains(&node) && !self.left.contains(&node) && !self.extension.returns.contains_key(&node)
    }

    /// Returns the member that campaigns first, so that the leaders of many namespaces are spread
    /// over the nodes. Members that begin without data are not considered.
    #[must_use]
    pub fn first_leader(&self) -> Option<NodeId> {
        let able: Vec<_> = self.members.iter().filter(|node| !self.left.contains(node)).collect();
        let at = self.id.0.checked_rem(able.len() as u64)?;
        able.get(at as usize).map(|node| **node)
    }
}
