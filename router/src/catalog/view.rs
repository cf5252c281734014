//! The catalog as a node knows it: all entries as of one position in the log of the system group.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use duet_gate::Policy;
use duet_proto::{
    ClockSteps, DefaultQuota, NamespaceId, NamespaceInfo, NamespaceName, NamespacePolicy, NamespaceSettings, NodeId,
    NodeInfo, NodePhase, Phase, RightsTable, Safeguards, Stamp, Who,
    enrolment::{EnrolledKey, Fingerprint, Invitation, KeyOwner, server_of_admin},
    recovery::Generation,
};
use imbl::OrdMap;

use super::{
    BuildRecord, CatalogRecord, ClusterLevel, Counters, EntryError, HeldLocks, Key, LastRevision, NamespaceRecord,
    NamespaceState, NodePlacement, NodeRecord, NodeState, Predecessor, Reservation, Secret, decode,
    old_settings::{self, OldSettings},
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

/// The version and the bytes of a key, unless it is deleted.
type Value<'a> = Option<(Stamp, &'a [u8])>;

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
    /// The records of settings.
    pub(crate) settings: OrdMap<NamespaceId, Entry<NamespaceSettings>>,
    /// The settings of the namespaces without such a record.
    pub(crate) old_settings: OldSettings,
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
    pub restores: OrdMap<NamespaceId, Entry<Reservation>>,
    /// The replaced namespaces whose end is not confirmed yet.
    pub predecessors: OrdMap<NamespaceName, Entry<Predecessor>>,
    /// The locks of deleted and replaced namespaces.
    pub held_locks: OrdMap<NamespaceName, Entry<HeldLocks>>,
    /// The invitations, by the fingerprints of their secrets.
    pub invitations: OrdMap<Fingerprint, Entry<Invitation>>,
    /// The names of the administrators who have created them, from feature level 6 on.
    pub inviters: OrdMap<Fingerprint, Entry<String>>,
    /// The keys whose certificates the cluster renews or has renewed.
    pub enrolled: OrdMap<Fingerprint, Entry<EnrolledKey>>,
    /// The steps of the wall clocks, from feature level 6 on.
    pub(crate) clock_steps: Option<Entry<ClockSteps>>,
    /// The date of the last complete snapshot, in milliseconds since 1970.
    pub last_snapshot: Option<Entry<u64>>,
    /// The generation of the cluster, after a recovery.
    pub generation: Option<Entry<Generation>>,
    /// The rights tables. The table of the cluster has the id of the catalog's namespace.
    pub realms: OrdMap<NamespaceId, Entry<RightsTable>>,
    /// The quotas of new namespaces, ordered by pattern.
    pub default_quotas: Option<Entry<Vec<DefaultQuota>>>,
    /// The safeguards of namespaces. Those of the catalog's namespace concern the rights table of the cluster.
    pub safeguards: OrdMap<NamespaceName, Entry<Safeguards>>,
    /// The secret of the cluster.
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
    pub fn apply(&mut self, bytes: &Bytes, value: Value<'_>) {
        let Some(key) = Key::decode(bytes) else { return };
        let id_before = self.namespace_of(&key);
        let nodes_before = self.nodes.len();

        self.unreadable.remove(bytes);
        if let Err(error) = self.replace(key.clone(), value) {
            tracing::error!(key = %bytes.escape_ascii(), %error, "cannot read an entry of the catalog");
            self.unreadable.insert(bytes.clone(), error);
        }

        let id = self.namespace_of(&key);
        for id in id_before.filter(|before| Some(*before) != id).into_iter().chain(id) {
            old_settings::rejoin(self, id);
        }
        let is_policy =
            matches!(key, Key::Rights(_) | Key::Settings(_) | Key::Policy(_) | Key::Safeguards(_) | Key::Secret);
        if is_policy || id != id_before || self.nodes.len() != nodes_before {
            self.policy_revision += 1;
        }
    }

    /// Returns the namespace whose state or settings a key has.
    pub(crate) fn namespace_of(&self, key: &Key) -> Option<NamespaceId> {
        match key {
            Key::Namespace(name) | Key::Safeguards(name) => self.id(name),
            Key::Settings(id) | Key::History(id) | Key::Policy(id) | Key::DiskQuota(id) => Some(*id),
            Key::Predecessor(name) => self.predecessors.get(name).map(|entry| entry.record.id),
            _ => None,
        }
    }

    /// Replaces the entry of a key. If the value cannot be read, the entry is missing afterwards.
    fn replace(&mut self, key: Key, value: Value<'_>) -> Result<(), EntryError> {
        match key {
            Key::Next => set(&mut self.next, value),
            Key::Level => set(&mut self.level, value),
            Key::Secret => set(&mut self.secret, value),
            Key::Generation => set(&mut self.generation, value),
            Key::ClockSteps => set(&mut self.clock_steps, value),
            Key::LastSnapshot => set(&mut self.last_snapshot, value),
            Key::DefaultQuotas => set(&mut self.default_quotas, value),
            Key::Node(node) => set_in(&mut self.nodes, node, value),
            Key::Build(node) => set_in(&mut self.builds, node, value),
            Key::Placement(node) => set_in(&mut self.placements, node, value),
            Key::Namespace(name) => self.replace_namespace(name, value),
            Key::Reached(name) => set_in(&mut self.reached, name, value),
            Key::Safeguards(name) => set_in(&mut self.safeguards, name, value),
            Key::Settings(id) => set_in(&mut self.settings, id, value),
            Key::History(id) => set_in(&mut self.old_settings.histories, id, value),
            Key::Policy(id) => set_in(&mut self.old_settings.policies, id, value),
            Key::DiskQuota(id) => set_in(&mut self.old_settings.disk_quotas, id, value),
            Key::Revision(id) => set_in(&mut self.revisions, id, value),
            Key::Restore(first) => set_in(&mut self.restores, first, value),
            Key::Predecessor(name) => set_in(&mut self.predecessors, name, value),
            Key::HeldLocks(name) => set_in(&mut self.held_locks, name, value),
            Key::Invitation(secret) => set_in(&mut self.invitations, secret, value),
            Key::Inviter(secret) => set_in(&mut self.inviters, secret, value),
            Key::Enrolled(key) => set_in(&mut self.enrolled, key, value),
            Key::Rights(id) => self.replace_rights(id, value),
            Key::BalanceHeld => {
                self.balance_held = value.is_some();
                read::<()>(value).map(drop)
            }
        }
    }

    fn replace_namespace(&mut self, name: NamespaceName, value: Value<'_>) -> Result<(), EntryError> {
        if let Some(old) = self.namespaces.remove(&name) {
            self.by_id.remove(&old.record.id);
            self.count_replicas(&old.record, -1);
        }
        if let Some(new) = read::<NamespaceRecord>(value)? {
            self.by_id.insert(new.record.id, name.clone());
            self.count_replicas(&new.record, 1);
            self.namespaces.insert(name, new);
        }
        Ok(())
    }

    fn replace_rights(&mut self, id: NamespaceId, value: Value<'_>) -> Result<(), EntryError> {
        let replaced = set_in(&mut self.realms, id, value);
        if let (Err(_), Some((stamp, _))) = (&replaced, value) {
            // A rights table that cannot be read permits nothing.
            let closed = RightsTable { closed: true, ..RightsTable::default() };
            self.realms.insert(id, Entry { stamp, record: Arc::new(closed) });
        }
        replaced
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
        // A killed restore keeps its ids for a minute, and its repetition may replace a namespace that it has published.
        let is_replaced = || self.predecessors.values().any(|entry| entry.record.id == id);
        let is_loading = self.restore_of(id).is_some() && !is_replaced();
        given && !self.by_id.contains_key(&id) && !is_loading && self.unreadable.is_empty()
    }

    /// Returns the running restore that has reserved an id.
    #[must_use]
    pub fn restore_of(&self, id: NamespaceId) -> Option<(&NamespaceId, &Entry<Reservation>)> {
        self.restores.get_prev(&id).filter(|(first, entry)| id.0 - first.0 < entry.record.ids.into())
    }

    /// Returns the settings of a namespace.
    #[must_use]
    pub fn settings_of(&self, id: NamespaceId) -> &NamespaceSettings {
        static DEFAULT: LazyLock<Arc<NamespaceSettings>> = LazyLock::new(Arc::default);
        let stored = self.settings.get(&id).map(|entry| &entry.record);
        stored.or_else(|| self.old_settings.joined.get(&id)).unwrap_or(&DEFAULT)
    }

    /// Returns the founders that have not registered their first start yet.
    pub(crate) fn starting_founders(&self) -> impl Iterator<Item = NodeId> {
        let members = self.namespace(&NamespaceName::system()).map_or(&[][..], |entry| &entry.record.members);
        members.iter().copied().filter(|node| !self.nodes.contains_key(node))
    }

    /// Returns the time of the last change of a namespace's settings, if they have one record.
    #[must_use]
    pub fn settings_changed_ms(&self, id: NamespaceId) -> Option<u64> {
        self.settings.get(&id).map(|entry| entry.stamp.hlc.millis())
    }

    /// Returns the revision after which a new namespace with this name begins, or 0 for the beginning.
    #[must_use]
    pub fn reached(&self, name: &NamespaceName) -> u64 {
        self.reached.get(name).map_or(0, |entry| entry.record.revision)
    }

    /// Returns whether the cluster exists, and serves clients without a grant.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.next.is_some() && !self.cluster().is_some_and(|table| table.closed)
    }

    /// Returns the steps that give the time of the cluster its dates.
    #[must_use]
    pub fn clock_steps(&self) -> ClockSteps {
        self.clock_steps.as_ref().map(|entry| ClockSteps::clone(&entry.record)).unwrap_or_default()
    }

    /// Returns the quotas of new namespaces.
    #[must_use]
    pub fn defaults(&self) -> &[DefaultQuota] {
        self.default_quotas.as_ref().map_or(&[], |entry| &entry.record)
    }

    /// Returns the safeguards of a namespace, as clients see them.
    #[must_use]
    pub fn safeguards_of(&self, name: &NamespaceName) -> Safeguards {
        let pinned = self.id(name).is_some_and(|id| self.settings_of(id).pinned);
        Safeguards { pinned, ..self.stored_safeguards(name) }
    }

    /// Returns the entry with the safeguards. Its pin counts only among the old settings.
    pub(super) fn stored_safeguards(&self, name: &NamespaceName) -> Safeguards {
        self.safeguards.get(name).map(|entry| *entry.record).unwrap_or_default()
    }

    /// Returns the revision that the next epoch of a namespace must exceed.
    #[must_use]
    pub fn last_revision(&self, name: &NamespaceName) -> u64 {
        let ended = self.id(name).and_then(|id| self.revisions.get(&id)).map_or(0, |entry| entry.record.revision);
        ended.max(self.stored_safeguards(name).first_revision)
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

    /// Returns whether a node was removed, or its removal can no longer be called off.
    #[must_use]
    pub fn has_left(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
            && (!self.is_active(node) || self.placement_of(node).phase == NodePhase::Leaving)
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

    /// Returns whether a client can no longer connect: all its keys are revoked, or it was the administrator of a node that has left.
    #[must_use]
    pub fn is_withdrawn(&self, user: &Who) -> bool {
        let Who::Client { name, .. } = user else { return false };
        let is_own =
            |key: &&Arc<EnrolledKey>| matches!(&key.owner, KeyOwner::Client { name: owner, .. } if owner == name);
        let mut keys = self.enrolled.values().map(|entry| &entry.record).filter(is_own).peekable();
        server_of_admin(name).is_some_and(|node| self.has_left(node))
            || keys.peek().is_some() && keys.all(|key| key.revoked)
    }

    /// Returns the names of the sites that have a valid key.
    #[must_use]
    pub fn sites(&self) -> std::collections::BTreeSet<&str> {
        let keys = self.enrolled.values().map(|entry| &*entry.record).filter(|key| !key.revoked);
        keys.filter_map(|key| match &key.owner {
            KeyOwner::Client { name, role: duet_proto::Role::Site } => Some(name.as_str()),
            _ => None,
        })
        .collect()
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

    fn date_of(&self, time_ms: u64) -> u64 {
        self.clock_steps().date_of(time_ms)
    }

    fn is_restoring(&self, name: &NamespaceName) -> bool {
        self.stored_safeguards(name).restoring
    }

    fn token_secret(&self, name: &NamespaceName) -> Vec<u8> {
        let Some(secret) = &self.secret else { return Vec::new() };
        let generations = [name, &NamespaceName::system()].map(|name| self.stored_safeguards(name).token_generation);
        let id = self.id(name).map_or(0, |id| id.0);
        [&secret.record.0[..], &id.to_be_bytes(), generations.map(u64::to_be_bytes).as_flattened()].concat()
    }

    fn namespace_policy(&self, id: NamespaceId) -> NamespacePolicy {
        self.settings_of(id).policy()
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

fn read<T: CatalogRecord>(value: Value<'_>) -> Result<Option<Entry<T>>, EntryError> {
    let Some((stamp, bytes)) = value else { return Ok(None) };
    Ok(Some(Entry { stamp, record: Arc::new(decode(bytes)?) }))
}

fn set<T: CatalogRecord>(entry: &mut Option<Entry<T>>, value: Value<'_>) -> Result<(), EntryError> {
    *entry = None;
    *entry = read(value)?;
    Ok(())
}

fn set_in<K: Ord + Clone, T: CatalogRecord + Clone>(
    entries: &mut OrdMap<K, Entry<T>>,
    key: K,
    value: Value<'_>,
) -> Result<(), EntryError> {
    entries.remove(&key);
    if let Some(entry) = read(value)? {
        entries.insert(key, entry);
    }
    Ok(())
}
