//! The catalog as a node knows it: all entries as of one position in the log of the system group.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use duet_gate::Policy;
use duet_proto::{
    DefaultQuota, History, Level, NamespaceId, NamespaceInfo, NamespaceName, NamespacePolicy, NodeId, NodeInfo,
    NodePhase, Phase, RightsTable, Safeguards, Stamp, recovery::Generation,
};
use imbl::OrdMap;
use serde::de::DeserializeOwned;

use super::{
    Secret,
    records::{
        self, BuildRecord, ClusterLevel, Counters, EntryError, Key, LastRevision, NamespaceRecord, NamespaceState,
        NodePlacement, NodeRecord, NodeState,
    },
};

/// An entry with the version of its key. Transactions compare the version before they change the
/// entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<T> {
    /// The version of the key.
    pub stamp: Stamp,
    /// The entry.
    pub record: Arc<T>,
}

/// The catalog as of `version`. Clones share their data.
///
/// Invariants: the view contains exactly the entries that the system group had applied at
/// `version`, except for those in `unreadable`. `by_id` and `namespaces` agree.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The applied position of the system group.
    pub version: u64,
    /// The ids that are given out next. `None` before the first founder has written the catalog.
    pub next: Option<Entry<Counters>>,
    /// All nodes, including those that were removed.
    pub nodes: OrdMap<NodeId, Entry<NodeRecord>>,
    /// All namespaces, including the system namespace.
    pub namespaces: OrdMap<NamespaceName, Entry<NamespaceRecord>>,
    /// The names of the namespaces by id.
    pub by_id: OrdMap<NamespaceId, NamespaceName>,
    /// The revisions with which the last strong epochs ended.
    pub revisions: OrdMap<NamespaceId, Entry<LastRevision>>,
    /// The histories that namespaces keep while they are strong.
    pub histories: OrdMap<NamespaceId, Entry<History>>,
    /// For the names of deleted namespaces, a revision that none of them has reached. The next one begins there.
    pub reached: OrdMap<NamespaceName, Entry<LastRevision>>,
    /// The feature level of the cluster. `None` means the first level.
    pub level: Option<Entry<ClusterLevel>>,
    /// The builds that nodes run.
    pub builds: OrdMap<NodeId, Entry<BuildRecord>>,
    /// The places and phases of nodes.
    pub placements: OrdMap<NodeId, Entry<NodePlacement>>,
    /// Whether an operator holds the placement driver.
    pub balance_held: bool,
    /// The running restores, by their first reserved id.
    pub restores: OrdMap<NamespaceId, Entry<records::Reservation>>,
    /// The time of the last complete snapshot, in milliseconds since 1970.
    pub last_snapshot: Option<Entry<u64>>,
    /// The generation of the cluster, after a recovery.
    pub generation: Option<Entry<Generation>>,
    /// The rights tables. The table of the cluster has the id of the catalog's namespace.
    pub realms: OrdMap<NamespaceId, Entry<RightsTable>>,
    /// The quotas of namespaces, and the recording of their requests.
    pub terms: OrdMap<NamespaceId, Entry<NamespacePolicy>>,
    /// The quotas of disk space, in bytes.
    pub disk_quotas: OrdMap<NamespaceId, Entry<u64>>,
    /// The quotas of new namespaces, ordered by pattern.
    pub default_quotas: Option<Entry<Vec<DefaultQuota>>>,
    /// The safeguards of namespaces. Those of the catalog's namespace concern the rights table of the cluster.
    pub safeguards: OrdMap<NamespaceName, Entry<Safeguards>>,
    /// The secret of the cluster, from feature level 4 on.
    pub secret: Option<Entry<Secret>>,
    /// The number of changes of rights tables, policies, safeguards and the ids of names that this view has seen.
    pub policy_revision: u64,
    /// Entries that this build cannot read. While there are any, the node deletes no replica.
    pub unreadable: OrdMap<Bytes, EntryError>,
    /// How many namespaces involve each node, without the catalog.
    pub(crate) replica_counts: OrdMap<NodeId, usize>,
}

impl View {
    /// Applies a change of one key: its new version and value, or its deletion.
    pub fn apply(&mut self, key: &Bytes, value: Option<(Stamp, &[u8])>) {
        let Some(decoded) = Key::decode(key) else { return };
        let id = |view: &View| if let Key::Namespace(name) = &decoded { view.id(name) } else { None };
        let before = (id(self), self.nodes.len());
        self.replace(key, decoded.clone(), value);
        self.policy_revision += u64::from(
            matches!(decoded, Key::Rights(_) | Key::Policy(_) | Key::Safeguards(_) | Key::Secret)
                || (id(self), self.nodes.len()) != before,
        );
    }

    fn replace(&mut self, key: &Bytes, decoded: Key, value: Option<(Stamp, &[u8])>) {
        self.forget(&decoded);
        self.unreadable.remove(key);
        let Some((stamp, bytes)) = value else { return };
        let result = match decoded {
            Key::Next => read(stamp, bytes).map(|entry| self.next = Some(entry)),
            Key::Node(node) => read(stamp, bytes).map(|entry| {
                self.nodes.insert(node, entry);
            }),
            Key::Namespace(name) => read::<NamespaceRecord>(stamp, bytes).map(|entry| {
                self.by_id.insert(entry.record.id, name.clone());
                self.count_replicas(&entry.record, 1);
                self.namespaces.insert(name, entry);
            }),
            Key::Revision(namespace) => read(stamp, bytes).map(|entry| {
                self.revisions.insert(namespace, entry);
            }),
            Key::History(namespace) => read(stamp, bytes).map(|entry| {
                self.histories.insert(namespace, entry);
            }),
            Key::Reached(name) => read(stamp, bytes).map(|entry| {
                self.reached.insert(name, entry);
            }),
            Key::Rights(namespace) => {
                // A rights table that cannot be read permits nothing.
                let closed =
                    || Entry { stamp, record: Arc::new(RightsTable { closed: true, ..RightsTable::default() }) };
                let entry = read(stamp, bytes);
                self.realms.insert(namespace, entry.clone().unwrap_or_else(|_| closed()));
                entry.map(drop)
            }
            Key::Policy(namespace) => read(stamp, bytes).map(|entry| {
                self.terms.insert(namespace, entry);
            }),
            Key::Safeguards(name) => read(stamp, bytes).map(|entry| {
                self.safeguards.insert(name, entry);
            }),
            Key::DiskQuota(namespace) => read(stamp, bytes).map(|entry| {
                self.disk_quotas.insert(namespace, entry);
            }),
            Key::DefaultQuotas => read(stamp, bytes).map(|entry| self.default_quotas = Some(entry)),
            Key::Placement(node) => read(stamp, bytes).map(|entry| {
                self.placements.insert(node, entry);
            }),
            Key::BalanceHeld => read::<()>(stamp, bytes).map(|_| self.balance_held = true),
            Key::Restore(first) => read(stamp, bytes).map(|entry| drop(self.restores.insert(first, entry))),
            Key::LastSnapshot => read(stamp, bytes).map(|entry| self.last_snapshot = Some(entry)),
            Key::Generation => read(stamp, bytes).map(|entry| self.generation = Some(entry)),
            Key::Secret => read(stamp, bytes).map(|entry| self.secret = Some(entry)),
            Key::Level => read(stamp, bytes).map(|entry| self.level = Some(entry)),
            Key::Build(node) => read(stamp, bytes).map(|entry| {
                self.builds.insert(node, entry);
            }),
        };
        if let Err(error) = result {
            tracing::error!(key = %key.escape_ascii(), %error, "cannot read an entry of the catalog");
            self.unreadable.insert(key.clone(), error);
        }
    }

    fn forget(&mut self, key: &Key) {
        match key {
            Key::Next => self.next = None,
            Key::Node(node) => {
                self.nodes.remove(node);
            }
            Key::Namespace(name) => {
                if let Some(old) = self.namespaces.remove(name) {
                    self.by_id.remove(&old.record.id);
                    self.count_replicas(&old.record, -1);
                }
            }
            Key::Revision(namespace) => {
                self.revisions.remove(namespace);
            }
            Key::History(namespace) => {
                self.histories.remove(namespace);
            }
            Key::Reached(name) => {
                self.reached.remove(name);
            }
            Key::Rights(namespace) => {
                self.realms.remove(namespace);
            }
            Key::Policy(namespace) => {
                self.terms.remove(namespace);
            }
            Key::Safeguards(name) => {
                self.safeguards.remove(name);
            }
            Key::DiskQuota(namespace) => {
                self.disk_quotas.remove(namespace);
            }
            Key::DefaultQuotas => self.default_quotas = None,
            Key::Placement(node) => {
                self.placements.remove(node);
            }
            Key::BalanceHeld => self.balance_held = false,
            Key::Restore(first) => drop(self.restores.remove(first)),
            Key::LastSnapshot => self.last_snapshot = None,
            Key::Generation => self.generation = None,
            Key::Secret => self.secret = None,
            Key::Level => self.level = None,
            Key::Build(node) => {
                self.builds.remove(node);
            }
        }
    }

    fn count_replicas(&mut self, record: &NamespaceRecord, change: isize) {
        if record.id == NamespaceId::SYSTEM {
            return;
        }
        for node in record.involved() {
            let count = self.replica_counts.entry(node).or_default();
            *count = count.saturating_add_signed(change);
        }
    }

    /// Returns the entry of a namespace.
    #[must_use]
    pub fn namespace(&self, name: &NamespaceName) -> Option<&Entry<NamespaceRecord>> {
        self.namespaces.get(name)
    }

    /// Returns the name and the entry of the namespace with this id.
    #[must_use]
    pub fn by_id(&self, id: NamespaceId) -> Option<(&NamespaceName, &NamespaceRecord)> {
        let name = self.by_id.get(&id)?;
        Some((name, &*self.namespaces.get(name)?.record))
    }

    /// Returns whether the namespace `id` existed and was deleted. Namespaces that are younger than
    /// this view never count as deleted.
    #[must_use]
    pub fn is_deleted(&self, id: NamespaceId) -> bool {
        let given = self.next.as_ref().is_some_and(|next| id < next.record.namespace);
        given && !self.by_id.contains_key(&id) && self.restore_of(id).is_none() && self.unreadable.is_empty()
    }

    /// Returns the running restore that has reserved an id.
    #[must_use]
    pub fn restore_of(&self, id: NamespaceId) -> Option<(&NamespaceId, &Entry<records::Reservation>)> {
        self.restores.get_prev(&id).filter(|(first, entry)| id.0 - first.0 < entry.record.ids.into())
    }

    /// Returns the history that a namespace keeps while it is strong.
    #[must_use]
    pub fn history(&self, id: NamespaceId) -> Option<History> {
        self.histories.get(&id).map(|entry| *entry.record)
    }

    /// Returns the revision after which a new namespace with this name begins, or 0 for the beginning.
    #[must_use]
    pub fn reached(&self, name: &NamespaceName) -> u64 {
        self.reached.get(name).map_or(0, |entry| entry.record.revision)
    }

    /// Returns the quota of a namespace's disk space, in bytes.
    #[must_use]
    pub fn disk_quota(&self, id: NamespaceId) -> Option<u64> {
        self.disk_quotas.get(&id).map(|entry| *entry.record)
    }

    /// Returns the quotas of new namespaces.
    #[must_use]
    pub fn defaults(&self) -> &[DefaultQuota] {
        self.default_quotas.as_ref().map_or(&[], |entry| &entry.record)
    }

    /// Returns the safeguards of a namespace.
    #[must_use]
    pub fn safeguards_of(&self, name: &NamespaceName) -> Safeguards {
        self.safeguards.get(name).map(|entry| *entry.record).unwrap_or_default()
    }

    /// Returns the revision that the next epoch of a namespace must exceed.
    #[must_use]
    pub fn last_revision(&self, name: &NamespaceName) -> u64 {
        let ended = self.id(name).and_then(|id| self.revisions.get(&id)).map_or(0, |entry| entry.record.revision);
        ended.max(self.safeguards_of(name).first_revision)
    }

    /// Returns the feature level of the cluster, and the level that it is being raised to.
    #[must_use]
    pub fn cluster_level(&self) -> ClusterLevel {
        self.level.as_ref().map(|entry| *entry.record).unwrap_or_default()
    }

    /// Returns the nodes that belong to the cluster.
    pub fn active(&self) -> impl Iterator<Item = (NodeId, &Entry<NodeRecord>)> + '_ {
        self.nodes
            .iter()
            .filter(|(_, entry)| entry.record.state == NodeState::Active)
            .map(|(node, entry)| (*node, entry))
    }

    /// Returns whether `node` belongs to the cluster.
    #[must_use]
    pub fn is_active(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|entry| entry.record.state == NodeState::Active)
    }

    /// Returns the nodes of the cluster that have started at least once.
    pub fn started(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.active().filter(|(_, entry)| entry.record.boot.0 > 0).map(|(node, _)| node)
    }

    /// Returns the place and the phase of a node. If its successor was removed, a replaced node counts as draining.
    #[must_use]
    pub fn placement_of(&self, node: NodeId) -> NodePlacement {
        let mut placement =
            self.placements.get(&node).map(|entry| NodePlacement::clone(&entry.record)).unwrap_or_default();
        if matches!(placement.phase, NodePhase::ReplacedBy(successor) if !self.is_active(successor)) {
            placement.phase = NodePhase::Draining;
        }
        placement
    }

    /// Returns the node that replaces this one, once it has started.
    #[must_use]
    pub fn successor(&self, node: NodeId) -> Option<NodeId> {
        let NodePhase::ReplacedBy(successor) = self.placement_of(node).phase else { return None };
        self.started().find(|started| *started == successor)
    }

    /// Returns how many replicas each node has or should have, without those of the catalog.
    #[must_use]
    pub fn replicas(&self) -> BTreeMap<NodeId, usize> {
        self.active().map(|(node, _)| (node, self.replica_counts.get(&node).copied().unwrap_or(0))).collect()
    }

    /// Returns the members of a namespace and their addresses, beginning with the one that
    /// campaigns first.
    #[must_use]
    pub fn members(&self, record: &NamespaceRecord) -> Vec<(NodeId, String)> {
        let first = record.first_leader();
        let rest = record.members.iter().copied().filter(|node| Some(*node) != first);
        let known = |node| self.nodes.get(&node).map(|entry| (node, entry.record.address.clone()));
        first.into_iter().chain(rest).filter_map(known).collect()
    }

    /// Returns the nodes as clients see them.
    #[must_use]
    pub fn node_infos(&self) -> Vec<NodeInfo> {
        let info = |(id, entry): (NodeId, &Entry<NodeRecord>)| NodeInfo {
            id,
            address: entry.record.address.clone(),
            boot: entry.record.boot,
        };
        self.active().map(info).collect()
    }
}

impl Policy for View {
    fn revision(&self) -> u64 {
        self.policy_revision
    }

    fn id(&self, name: &NamespaceName) -> Option<NamespaceId> {
        self.namespace(name).map(|entry| entry.record.id)
    }

    fn rights_table(&self, id: NamespaceId) -> Option<&RightsTable> {
        self.realms.get(&id).map(|entry| &*entry.record)
    }

    fn rights_tables(&self) -> Vec<(&NamespaceName, &RightsTable)> {
        let own = self.realms.iter().filter(|(id, _)| **id != NamespaceId::SYSTEM);
        own.filter_map(|(id, entry)| Some((self.by_id.get(id)?, &*entry.record))).collect()
    }

    fn nodes(&self) -> u32 {
        self.active().count() as u32
    }

    fn level(&self) -> Level {
        self.cluster_level().level
    }

    fn is_restoring(&self, name: &NamespaceName) -> bool {
        self.safeguards_of(name).restoring
    }

    fn token_secret(&self, name: &NamespaceName) -> Vec<u8> {
        let Some(secret) = &self.secret else { return Vec::new() };
        let generations = [name, &NamespaceName::system()].map(|name| self.safeguards_of(name).token_generation);
        let id = self.id(name).map_or(0, |id| id.0);
        [&secret.record.0[..], &id.to_be_bytes(), generations.map(u64::to_be_bytes).as_flattened()].concat()
    }

    fn namespace_policy(&self, id: NamespaceId) -> NamespacePolicy {
        self.terms.get(&id).map(|entry| *entry.record).unwrap_or_default()
    }
}

/// Returns a namespace as clients see it. `leader` is the leader that this node knows.
#[must_use]
pub(crate) fn namespace_info(
    name: &NamespaceName,
    record: &NamespaceRecord,
    leader: Option<NodeId>,
) -> NamespaceInfo {
    NamespaceInfo {
        id: record.id,
        name: name.clone(),
        mode: record.mode,
        epoch: record.epoch,
        phase: phase(record),
        members: record.members.clone(),
        copies: record.copies,
        leader,
    }
}

/// Returns the state of a namespace as clients see it.
#[must_use]
pub(crate) fn phase(record: &NamespaceRecord) -> Phase {
    match record.state {
        NamespaceState::Stable => Phase::Stable,
        NamespaceState::Moving { .. } | NamespaceState::Filling { .. } | NamespaceState::Settling { .. } => {
            Phase::Moving
        }
        NamespaceState::Deleting { .. } => Phase::Deleting,
        NamespaceState::Switching(_) => Phase::Switching,
    }
}

fn read<T: DeserializeOwned>(stamp: Stamp, bytes: &[u8]) -> Result<Entry<T>, EntryError> {
    Ok(Entry { stamp, record: Arc::new(records::decode(bytes)?) })
}
