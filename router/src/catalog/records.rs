//! The entries of the catalog and their bytes.
//!
//! They are ordinary keys of the system namespace:
//!
//! | key | value |
//! | --- | --- |
//! | `i/next` | [`Counters`] |
//! | `n/` and the node's id, ten digits | [`NodeRecord`] |
//! | `s/` and the namespace's name | [`NamespaceRecord`] |
//! | `r/` and the namespace's id, twenty digits | [`LastRevision`] |
//! | `h/` and the namespace's id, twenty digits | [`History`] |
//! | `a/` and the namespace's id, twenty digits | [`RightsTable`](duet_proto::RightsTable); that of the cluster has the catalog's id |
//! | `q/` and the namespace's id, twenty digits | [`NamespacePolicy`](duet_proto::NamespacePolicy) |
//! | `g/` and the name of a namespace | [`Safeguards`](duet_proto::Safeguards) |
//! | `p/` and the node's id, ten digits | [`NodePlacement`] |
//! | `p/held` | nothing; the key exists while an operator holds the placement driver |
//! | `t/` and the first reserved id, twenty digits | [`Reservation`] |
//! | `c/snapshot` | the time of the last complete snapshot |
//! | `c/generation` | [`Generation`](duet_proto::recovery::Generation) |
//! | `k/secret` | [`Secret`] |
//! | `u/level` | [`ClusterLevel`] |
//! | `u/` and the node's id, ten digits | [`BuildRecord`] |
//!
//! Builds of the first release read only the first three and ignore keys that they do not know.
//!
//! A value is one version byte (2) and the record in postcard. A later version either appends
//! fields under a new version byte or adds a variant at the end of an enum. An entry that a node
//! cannot read is missing from its [`View`](crate::View). While there is one, the node deletes no
//! replica, because it deletes those that the catalog does not contain.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_engine_eventual::{Frontier, Members};
use duet_engine_strong::Answers;
use duet_proto::{
    BaseInfo, Boot, Build, DiskId, Epoch, History, Level, Mode, NamespaceId, NamespaceName, NodeId, NodePhase,
    Placement, Process, Site, Stamp, SwitchPast, Token, origin,
    recovery::Recovered,
    snapshot::{Coverage, Replication, SavedTimeline},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::trailing;

const VERSION: u8 = 2;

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
    /// The fields of feature level 4. If they have their defaults, the entry ends before them, and earlier builds can read it.
    #[serde(skip_serializing_if = "Extension::is_default", with = "trailing")]
    pub extension: Extension,
}

/// The fields that a namespace has from feature level 4 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// How often each node has returned in this eventual epoch, which gives its [`origin`].
    pub returns: BTreeMap<NodeId, u32>,
    /// The rules for its members and its leader.
    pub placement: Placement,
    /// The redundancy to which it returns as nodes are added, after a recovery or a restore on too few.
    pub wanted: Option<Replication>,
    /// Its beginning, if it comes from a snapshot.
    pub restored: Option<Restored>,
    /// Its latest recoveries, in order.
    pub recoveries: Vec<Recovered>,
}

/// A running restore. Each renewal writes the entry again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The number of reserved ids.
    pub ids: u32,
    /// The time of its beginning, in milliseconds since 1970.
    pub began_ms: u64,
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
}

impl Extension {
    fn is_default(&self) -> bool {
        *self == Extension::default()
    }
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

/// A key of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// `i/next`.
    Next,
    /// `n/…`.
    Node(NodeId),
    /// `s/…`.
    Namespace(NamespaceName),
    /// `r/…`.
    Revision(NamespaceId),
    /// `h/…`.
    History(NamespaceId),
    /// `d/…`.
    Reached(NamespaceName),
    /// `u/level`.
    Level,
    /// `u/…`.
    Build(NodeId),
    /// `a/…`.
    Rights(NamespaceId),
    /// `q/…`.
    Policy(NamespaceId),
    /// `g/…`.
    Safeguards(NamespaceName),
    /// `k/secret`.
    Secret,
    /// `b/…`.
    DiskQuota(NamespaceId),
    /// `q/defaults`.
    DefaultQuotas,
    /// `p/…`.
    Placement(NodeId),
    /// `p/held`.
    BalanceHeld,
    /// `t/…`.
    Restore(NamespaceId),
    /// `c/snapshot`.
    LastSnapshot,
    /// `c/generation`.
    Generation,
}

impl Key {
    /// Returns the bytes of the key.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Key::Next => Bytes::from_static(b"i/next"),
            Key::Node(node) => format!("n/{node:010}").into(),
            Key::Namespace(name) => format!("s/{name}").into(),
            Key::Revision(namespace) => format!("r/{:020}", namespace.0).into(),
            Key::History(namespace) => format!("h/{:020}", namespace.0).into(),
            Key::Reached(name) => format!("d/{name}").into(),
            Key::Rights(namespace) => format!("a/{:020}", namespace.0).into(),
            Key::Policy(namespace) => format!("q/{:020}", namespace.0).into(),
            Key::Safeguards(name) => format!("g/{name}").into(),
            Key::DiskQuota(namespace) => format!("b/{:020}", namespace.0).into(),
            Key::DefaultQuotas => Bytes::from_static(b"q/defaults"),
            Key::Placement(node) => format!("p/{node:010}").into(),
            Key::BalanceHeld => Bytes::from_static(b"p/held"),
            Key::Restore(first) => format!("t/{:020}", first.0).into(),
            Key::LastSnapshot => Bytes::from_static(b"c/snapshot"),
            Key::Generation => Bytes::from_static(b"c/generation"),
            Key::Secret => Bytes::from_static(b"k/secret"),
            Key::Level => Bytes::from_static(b"u/level"),
            Key::Build(node) => format!("u/{node:010}").into(),
        }
    }

    /// Reads the bytes of [`Key::encode`]. Returns `None` for keys of other kinds.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Key> {
        let text = std::str::from_utf8(bytes).ok()?;
        let key = match text.split_at_checked(2)? {
            ("i/", "next") => Key::Next,
            ("n/", id) => Key::Node(id.parse().ok()?),
            ("s/", name) => Key::Namespace(name.parse().ok()?),
            ("r/", id) => Key::Revision(id.parse().ok()?),
            ("h/", id) => Key::History(id.parse().ok()?),
            ("d/", name) => Key::Reached(name.parse().ok()?),
            ("a/", id) => Key::Rights(id.parse().ok()?),
            ("b/", id) => Key::DiskQuota(id.parse().ok()?),
            ("q/", "defaults") => Key::DefaultQuotas,
            ("q/", id) => Key::Policy(id.parse().ok()?),
            ("g/", name) => Key::Safeguards(name.parse().ok()?),
            ("p/", "held") => Key::BalanceHeld,
            ("p/", id) => Key::Placement(id.parse().ok()?),
            ("t/", id) => Key::Restore(id.parse().ok()?),
            ("c/", "snapshot") => Key::LastSnapshot,
            ("c/", "generation") => Key::Generation,
            ("k/", "secret") => Key::Secret,
            ("u/", "level") => Key::Level,
            ("u/", id) => Key::Build(NodeId(id.parse().ok()?)),
            _ => return None,
        };
        (key.encode() == bytes).then_some(key)
    }
}

/// The reason why an entry cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The value has a later version, or is empty.
    #[error("the catalog entry has version {0:?}, which this release does not support")]
    Version(Option<u8>),
    /// The bytes do not match the version.
    #[error("the catalog entry is damaged: {0}")]
    Damaged(postcard::Error),
}

/// Returns the bytes of an entry.
pub fn encode<T: Serialize>(entry: &T) -> Bytes {
    // Postcard fails only for sequences of unknown length and if `Serialize` fails. Entries have
    // neither.
    postcard::to_extend(entry, vec![VERSION]).expect("catalog entries are plain structures").into()
}

/// Reads the bytes of [`encode`].
///
/// # Errors
/// If the version is unknown or the bytes are not a whole entry.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EntryError> {
    match bytes.split_first() {
        Some((&VERSION, body)) => match postcard::take_from_bytes(body) {
            Ok((entry, [])) => Ok(entry),
            Ok(_) => Err(EntryError::Damaged(postcard::Error::SerdeDeCustom)),
            Err(error) => Err(EntryError::Damaged(error)),
        },
        other => Err(EntryError::Version(other.map(|(version, _)| *version))),
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Hlc;
    use proptest::prelude::*;

    use super::*;

    fn ids() -> impl Strategy<Value = Vec<NodeId>> {
        prop::collection::vec(any::<u32>().prop_map(NodeId), 0..5)
    }

    fn frontiers() -> impl Strategy<Value = Vec<(NodeId, Frontier)>> {
        let frontier = prop::collection::vec((any::<u32>(), any::<u64>()), 0..4)
            .prop_map(|times| times.into_iter().map(|(node, hlc)| (NodeId(node), Hlc(hlc))).collect());
        prop::collection::vec((any::<u32>().prop_map(NodeId), frontier), 0..3)
    }

    fn electorates() -> impl Strategy<Value = Vec<Electorate>> {
        prop::collection::vec((ids(), any::<u32>()).prop_map(|(nodes, copies)| Electorate { nodes, copies }), 0..3)
    }

    fn records() -> impl Strategy<Value = NamespaceRecord> {
        let state = prop_oneof![
            Just(NamespaceState::Stable),
            (ids(), ids()).prop_map(|(to, also)| NamespaceState::Moving { to, also }),
            ids().prop_map(|gone| NamespaceState::Deleting { gone }),
            (ids(), any::<u32>(), electorates(), ids())
                .prop_map(|(to, copies, before, filled)| NamespaceState::Filling { to, copies, before, filled }),
            (electorates(), frontiers(), frontiers()).prop_map(|(before, moved, held)| NamespaceState::Settling {
                before,
                moved,
                held
            }),
            (ids(), any::<u64>(), frontiers()).prop_map(|(without, attempts, sealed)| {
                let step = StepRecord::Sealing { expected: without.clone(), sealed };
                NamespaceState::Switching(Switch { step, without, attempts, asked_ms: attempts, sealed_ms: attempts })
            }),
        ];
        (any::<u64>(), any::<bool>(), any::<u32>(), ids(), ids(), ids(), state).prop_map(
            |(id, strong, n, members, initial, left, state)| NamespaceRecord {
                id: NamespaceId(id),
                mode: if strong { Mode::Strong } else { Mode::Eventual },
                epoch: Epoch(n),
                copies: n,
                version: id,
                members,
                initial,
                left,
                state,
                base: None,
                ended: Vec::new(),
                owed: vec![(NodeId(n), Epoch(n))],
                fence_generation: id,
                history: Vec::new(),
                extension: Extension::default(),
            },
        )
    }

    proptest! {
        #[test]
        fn entries_read_back(record in records()) {
            prop_assert_eq!(decode::<NamespaceRecord>(&encode(&record)), Ok(record));
        }

        #[test]
        fn returns_follow_the_bytes_of_earlier_releases(old in records(), node in any::<u32>()) {
            let mut new = old.clone();
            new.extension.returns.insert(NodeId(node), 2);
            for cut in encode(&old).len() + 1..encode(&new).len() {
                prop_assert!(decode::<NamespaceRecord>(&encode(&new)[..cut]).is_err());
            }
            prop_assert!(encode(&new).starts_with(&encode(&old)));
            prop_assert_eq!(decode::<NamespaceRecord>(&encode(&new)), Ok(new));
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = decode::<NamespaceRecord>(&bytes);
            let _ = decode::<NodeRecord>(&bytes);
            let _ = Key::decode(&bytes);
        }

        #[test]
        fn keys_read_back(id in any::<u32>(), name in "[a-z0-9._-]{1,20}") {
            let (node, name): (_, NamespaceName) = (NodeId(id), name.parse().unwrap());
            for key in [Key::Next, Key::Revision(NamespaceId(id.into())), Key::History(NamespaceId(id.into())), Key::Node(node), Key::Reached(name.clone()), Key::Namespace(name), Key::Level, Key::Build(node), Key::Rights(NamespaceId(id.into())), Key::Policy(NamespaceId(id.into()))] {
                prop_assert_eq!(Key::decode(&key.encode()), Some(key));
            }
        }

        #[test]
        fn a_cut_entry_is_refused(record in records(), at in any::<prop::sample::Index>()) {
            let bytes = encode(&record);
            prop_assert!(decode::<NamespaceRecord>(&bytes[..at.index(bytes.len())]).is_err());
        }
    }

    #[test]
    fn version_two_stays_as_it_is() {
        let node = NodeRecord { address: "a:1".into(), boot: Boot(3), disk: DiskId(9), state: NodeState::Active };
        assert_eq!(&encode(&node)[..], [2, 3, b'a', b':', b'1', 3, 9, 0]);
        assert_eq!(decode::<NodeRecord>(&[3, 0]), Err(EntryError::Version(Some(3))));
    }
}
