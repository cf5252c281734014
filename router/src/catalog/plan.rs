//! Plans: the transactions that change the catalog. Each function takes a [`View`] and returns a
//! [`Plan`].
//!
//! A plan compares the version of every entry that it changes. Plans that place a replica on a node
//! or remove a node also compare and rewrite `i/next`, so that they exclude each other. Otherwise a
//! node could be removed while it gets a replica.

pub(crate) mod advice;
pub(crate) mod dates;
pub(crate) mod enrolment;
pub(crate) mod level;
mod members;
pub(crate) mod nodes;
pub(crate) mod placement;
pub(crate) mod predecessor;
pub(crate) mod recovery;
pub(crate) mod restore;
mod safeguards;
mod settings;
mod switch;
pub(crate) mod teams;

use std::collections::BTreeSet;

use duet_proto::{
    Admin, Change, Compare, Error, Expect, Mode, Mutation, NamespaceId, NamespaceName, NodeId, NodePhase, Op,
    Resource, RightsChange, Stamp, limits, revision, snapshot::Replication,
};
pub(crate) use members::{MAX_EARLIER, MembershipReport, report_membership, waits_for_others};
pub(crate) use nodes::{Registration, Started, another_disk, register};
pub(crate) use switch::{ReplicaReport, ReportTime, advance_switch, late_writes_delivered, other_mode};

use crate::catalog::{
    CatalogRecord, Counters, Entry, Key, LastRevision, NamespaceRecord, NamespaceState, View, decode, encode,
};

/// Namespaces that one transaction changes, at most.
const NAMESPACES_AT_ONCE: usize = 90;
const _: () = assert!(11 * NAMESPACES_AT_ONCE < limits::TXN_OPS);

/// The revisions between the last one that is known of a deleted namespace, and the first one of the next namespace with
/// its name. The members that remove their replicas first may lack the latest changes.
const REVISION_GAP: u64 = 1_000_000;
/// Names of deleted namespaces whose revisions are remembered.
const NAMES: usize = 1000;

/// A transaction on the catalog, and what the request waits for afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    compares: Vec<Compare>,
    then: Vec<Mutation>,
    pub(crate) goal: Goal,
}

/// The answer to the request after the plan was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The namespace in its new state.
    Namespace(NamespaceName),
    /// The node in its new state.
    Node(NodeId),
    /// The feature level of the cluster.
    Level,
    /// The settings of the namespace.
    Settings(NamespaceName),
    /// How long the namespace keeps earlier values.
    History(NamespaceId),
    /// The policy of the namespace.
    Policy(NamespaceId),
    /// The quotas of new namespaces.
    DefaultQuotas,
    /// The safeguards of the namespace.
    Safeguards(NamespaceName),
    /// The rules by which the namespace is placed.
    Placement(NamespaceName),
    /// A confirmation, once the node is removed.
    Removed(NodeId),
    /// A confirmation, once the namespace is deleted.
    Gone(NamespaceName, NamespaceId),
    /// A confirmation.
    Done,
    /// None yet. The plan was only a part, and the request must be planned again.
    Again,
}

impl Plan {
    fn new(goal: Goal) -> Plan {
        Plan { compares: Vec::new(), then: Vec::new(), goal }
    }

    /// Returns the transaction, or `None` if there is nothing to change.
    pub(crate) fn transaction(&self) -> Option<Op> {
        let compares = self.compares.clone();
        let then = self.then.clone();
        (!then.is_empty()).then_some(Op::Transaction { compares, then, otherwise: Vec::new(), reads: Vec::new() })
    }

    /// Returns the keys that the plan changes.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &bytes::Bytes> {
        self.then.iter().map(|mutation| &mutation.key)
    }

    fn compare(mut self, key: Key, stamp: Option<Stamp>) -> Plan {
        let expect = stamp.map_or(Expect::Absent, Expect::Stamp);
        self.compares.push(Compare { key: key.encode(), expect });
        self
    }

    fn put(mut self, key: Key, record: &impl CatalogRecord) -> Plan {
        self.then.push(Mutation { key: key.encode(), change: Change::Put(encode(record)) });
        self
    }

    /// Writes `record` if the key still has the version of `entry`.
    fn replace<T: CatalogRecord>(self, key: Key, entry: Option<&Entry<T>>, record: &T) -> Plan {
        self.compare(key.clone(), entry.map(|entry| entry.stamp)).put(key, record)
    }

    /// Changes the value that a key has after this plan, if the key still has the version of `entry`. `None` is no value.
    pub(super) fn amend<T: CatalogRecord + Clone + PartialEq>(
        mut self,
        key: Key,
        entry: Option<&Entry<T>>,
        change: impl FnOnce(Option<T>) -> Option<T>,
    ) -> Plan {
        let bytes = key.encode();
        let before = match self.then.iter().find(|mutation| mutation.key == bytes).map(|mutation| &mutation.change) {
            Some(Change::Put(planned)) => Some(decode(planned).expect("a plan reads the value that it has encoded")),
            Some(Change::Delete) => None,
            None => entry.map(|entry| T::clone(&entry.record)),
        };
        let after = change(before.clone());

        self = self.compare(key.clone(), entry.map(|entry| entry.stamp));
        if after == before {
            return self;
        }
        self.then.retain(|mutation| mutation.key != bytes);
        match after {
            Some(record) => self.put(key, &record),
            None => self.delete(key),
        }
    }

    /// Makes the plan fail if the record with the settings of a namespace changes meanwhile.
    fn if_same_settings(self, view: &View, id: NamespaceId) -> Plan {
        self.compare(Key::Settings(id), view.settings.get(&id).map(|entry| entry.stamp))
    }

    /// Makes the plan exclude all others that place replicas or take nodes out of service.
    fn exclusive(self, view: &View) -> Result<Plan, Error> {
        let next = counters(view)?;
        Ok(self.replace(Key::Next, Some(next), &next.record))
    }

    /// Notes the revision with which a strong epoch ends.
    pub(crate) fn note_revision(self, namespace: NamespaceId, revision: u64) -> Plan {
        self.put(Key::Revision(namespace), &LastRevision { revision })
    }

    /// Deletes the entries that belong to the id of a namespace.
    fn delete_settings(self, id: NamespaceId) -> Plan {
        [Key::Revision, Key::Settings, Key::History, Key::Rights, Key::DiskQuota, Key::Policy]
            .iter()
            .fold(self, |plan, key| plan.delete(key(id)))
    }

    fn delete(mut self, key: Key) -> Plan {
        self.then.push(Mutation::delete(key.encode()));
        self
    }
}

/// Plans a request of an administrator. Some requests change nothing. `wall_ms` is the time in
/// milliseconds since 1970, and the nodes in `away` do not answer.
pub(crate) fn plan(view: &View, admin: &Admin, wall_ms: u64, away: &[NodeId]) -> Result<Plan, Error> {
    match admin {
        Admin::CreateNamespace { name, mode, replicas, members, copies } => {
            let new = NewNamespace { mode: *mode, replicas: *replicas, members, copies: *copies };
            create(view, name, new, wall_ms, away)
        }
        Admin::DeleteNamespace { name } => delete(view, name),
        Admin::SetMembers { name, members } => placement::fix_members(view, name, members),
        Admin::ShowPlacement { name } => find(view, name).map(|_| Plan::new(Goal::Placement(name.clone()))),
        Admin::HoldBalance { hold } => placement::hold(view, *hold),
        Admin::DrainNode { node, drain } => nodes::drain(view, *node, *drain),
        Admin::ReplaceNode { node, address } => nodes::replace(view, *node, address.as_deref(), away),
        Admin::SetReplicas { name, replicas } => placement::set_replicas(view, name, *replicas),
        Admin::Enrolment(request) => enrolment::administer(view, request, wall_ms),
        Admin::SetCopies { name, copies } => members::set_copies(view, name, *copies),
        Admin::SwitchMode { name, to, without } => {
            safeguards::unless_pinned(switch::request(view, name, *to, without)?, view, name)
        }
        Admin::SetRestoring { name, restoring } => safeguards::set_restoring(view, name, *restoring),
        Admin::RaiseRevision { name, above } => safeguards::raise_revision(view, name, *above, wall_ms),
        Admin::ShowSafeguards { name } => find(view, name).map(|_| Plan::new(Goal::Safeguards(name.clone()))),
        Admin::AbortSwitch { name } => switch::abort(view, name, wall_ms),
        Admin::Forget { name, node } => switch::forget(view, name, *node, wall_ms),
        Admin::SetLevel { hold } => level::set(view, *hold),
        Admin::ShowSettings { name } => find(view, name).map(|_| Plan::new(Goal::Settings(name.clone()))),
        Admin::ChangeSettings { name, patch } => settings::change(view, name, patch),
        Admin::ChangeDefaultQuota { pattern, patch } => settings::change_default_quota(view, pattern, patch),
        Admin::Compact { name, revision } => settings::compact(view, name, *revision),
        Admin::ShowHistory { name } => Ok(Plan::new(Goal::History(find(view, name)?.record.id))),
        Admin::AddNode { address } => nodes::add(view, address, None),
        Admin::RemoveNode { node } => nodes::request_removal(view, *node, away),
        Admin::ChangeRights { name: None, change } if let RightsChange::DeleteUser(user) = &**change => {
            teams::delete_user(view, user, wall_ms)
        }
        Admin::ChangeRights { name, change } => teams::change_rights(view, name.as_ref(), change),
        Admin::ShowDefaultQuotas => Ok(Plan::new(Goal::DefaultQuotas)),
        Admin::ShowTerms { name } => Ok(Plan::new(Goal::Policy(find(view, name)?.record.id))),
        Admin::ListNamespaces
        | Admin::ShowBalance
        | Admin::ListLate { .. }
        | Admin::ListLateHolders { .. }
        | Admin::ShowRights { .. }
        | Admin::ListUngranted { .. }
        | Admin::ListComparing { .. }
        | Admin::NoteBackup { .. }
        | Admin::Snapshot(_)
        | Admin::Recovery(_)
        | Admin::Recount { .. } => Ok(Plan::new(Goal::Done)),
        Admin::ShowNamespace { name } | Admin::ShowSwitch { name } => {
            find(view, name)?;
            Ok(Plan::new(Goal::Namespace(name.clone())))
        }
    }
}

struct NewNamespace<'a> {
    mode: Mode,
    replicas: Option<u32>,
    members: &'a [NodeId],
    copies: u32,
}

fn create(
    view: &View,
    name: &NamespaceName,
    new: NewNamespace<'_>,
    now_ms: u64,
    away: &[NodeId],
) -> Result<Plan, Error> {
    let NewNamespace { mode, replicas, members, copies } = new;
    match view.namespace(name) {
        Some(entry) if matches!(entry.record.state, NamespaceState::Deleting { .. }) => {
            let why = format!(
                "the previous namespace with this name is still being deleted; to see what it waits for: duet \
                 ns delete {name}"
            );
            return Err(changing(name, &why));
        }
        Some(_) => return Err(Error::NamespaceExists { name: name.clone() }),
        None if name.is_system() => return Err(Error::NamespaceExists { name: name.clone() }),
        None => {}
    }
    let next = counters(view)?;
    check(Resource::Namespaces, user_namespaces(view) + 1, limits::NAMESPACES)?;
    let automatic = members.is_empty();
    let members = match (replicas, members) {
        (Some(n), named) if !named.is_empty() && n as usize != named.len() => {
            return Err(invalid(format!(
                "{n} replicas are requested, but {} members are listed; give only one of the two",
                named.len()
            )));
        }
        (replicas, []) => placement::choose_members(view, replicas, away)?,
        (_, named) => checked_members(view, named)?,
    };
    // Strong namespaces use the value after a switch.
    members::check_copies(copies, &members)?;
    let is_restored = view.stored_safeguards(name).restoring;
    let id = if is_restored { restore::first_id(&next.record, now_ms) } else { next.record.namespace };
    let mut record = NamespaceRecord::new(id, mode, members, copies);
    let is_short = automatic && replicas.is_none() && record.members.len() < limits::DEFAULT_MEMBERS;
    record.extension.wanted = is_short.then_some(Replication { members: limits::DEFAULT_MEMBERS as u32, copies });
    let after = Counters { namespace: NamespaceId(record.id.0 + 1), ..*next.record };
    let plan = Plan::new(Goal::Namespace(name.clone()));
    let plan = plan.replace(Key::Next, Some(next), &after).replace(Key::Namespace(name.clone()), None, &record);
    let plan = settings::store_first(plan, view, name, record.id, automatic);
    // All members then count from the first write on. The founders of a strong group look at `reached` themselves.
    let counts = mode == Mode::Strong;
    let reached = if mode == Mode::Strong { 0 } else { view.reached(name) };
    // The founders of a namespace that exists may still need its entry.
    let unused = view.reached.iter().filter(|(other, _)| *other != name && view.namespace(other).is_none());
    let plan = match unused.min_by_key(|(_, entry)| entry.stamp).filter(|_| view.reached.len() >= NAMES) {
        Some((oldest, _)) => plan.delete(Key::Reached(oldest.clone())),
        None => plan,
    };
    Ok(if counts || reached > 0 { plan.note_revision(record.id, reached) } else { plan })
}

fn delete(view: &View, name: &NamespaceName) -> Result<Plan, Error> {
    refuse_system(name)?;
    let entry = find(view, name)?;
    let plan = Plan::new(Goal::Gone(name.clone(), entry.record.id));
    match &entry.record.state {
        NamespaceState::Deleting { .. } => Ok(plan),
        _ => {
            safeguards::check_unprotected(view, name)?;
            let plan = plan.if_same_settings(view, entry.record.id);
            let members: Vec<_> = entry.record.involved().into_iter().collect();
            let copies = entry.record.least_quorum();
            let state = NamespaceState::Deleting { gone: Vec::new() };
            let record = NamespaceRecord { members, copies, state, owed: Vec::new(), ..copy(entry) };
            Ok(plan.replace(Key::Namespace(name.clone()), Some(entry), &record))
        }
    }
}

fn set_members(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    members: &[NodeId],
) -> Result<Plan, Error> {
    let to = checked_members(view, members)?;
    if entry.record.mode == Mode::Eventual {
        return members::set_members(view, name, entry, to);
    }
    members::check_enough(entry.record.copies, &to)?;
    members::may_change(name, &entry.record)?;
    let mut record = match &entry.record.state {
        NamespaceState::Stable if entry.record.members == to => copy(entry),
        NamespaceState::Stable => {
            NamespaceRecord { state: NamespaceState::Moving { to, also: Vec::new() }, ..copy(entry) }
        }
        NamespaceState::Moving { to: before, .. } if *before == to => copy(entry),
        NamespaceState::Moving { .. } => {
            let also = entry.record.involved().into_iter().filter(|node| !to.contains(node)).collect();
            NamespaceRecord { state: NamespaceState::Moving { to, also }, ..copy(entry) }
        }
        _ => return Err(changing(name, "the namespace is eventual")),
    };
    let plan = Plan::new(Goal::Namespace(name.clone()));
    if record == *entry.record {
        return Ok(plan);
    }
    record.version += 1;
    Ok(plan.exclusive(view)?.replace(Key::Namespace(name.clone()), Some(entry), &record))
}

/// Plans the report of a group's leader that the group has the members `to`.
pub(crate) fn members_moved(name: &NamespaceName, entry: &Entry<NamespaceRecord>, to: &[NodeId]) -> Plan {
    let record = &entry.record;
    let mut left: BTreeSet<_> = record.left.iter().copied().collect();
    left.extend(record.initial.iter().copied().filter(|node| !to.contains(node)));
    let record = NamespaceRecord {
        members: to.to_vec(),
        left: left.into_iter().collect(),
        version: record.version + 1,
        state: NamespaceState::Stable,
        ..copy(entry)
    };
    Plan::new(Goal::Done).replace(Key::Namespace(name.clone()), Some(entry), &record)
}

/// Plans a member's report that it has deleted its replica. Returns `None` if the catalog does not
/// wait for it.
pub(crate) fn replica_deleted(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    me: NodeId,
) -> Option<Plan> {
    is_deleted_on(entry, me).then(|| mark_deleted(Plan::new(Goal::Done), view, name, entry, me))
}

/// Plans a member's report of its last revision, before it deletes its replica. Returns `None` if the catalog does not
/// need it.
pub(crate) fn last_revision(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    revision: u64,
) -> Option<Plan> {
    let id = entry.record.id;
    let known = view.revisions.get(&id);
    let needed = remembers(view, name, &entry.record)
        && matches!(entry.record.state, NamespaceState::Deleting { .. })
        && known.is_none_or(|known| known.record.revision < revision);
    let plan = Plan::new(Goal::Done).compare(Key::Namespace(name.clone()), Some(entry.stamp));
    needed.then(|| plan.replace(Key::Revision(id), known, &LastRevision { revision }))
}

/// Returns whether the revisions of a namespace must not be used again after its deletion. Only clients of a namespace with a
/// history know a place by its revision alone.
fn remembers(view: &View, name: &NamespaceName, record: &NamespaceRecord) -> bool {
    // Clients of etcd also use eventual namespaces, which need no history.
    let has_times = record.mode == Mode::Eventual || view.last_revision(name) >= revision::FIRST;
    view.settings_of(record.id).history().is_some() || has_times
}

/// Returns whether the deletion of a namespace waits for the replica of this node.
fn is_deleted_on(entry: &Entry<NamespaceRecord>, node: NodeId) -> bool {
    matches!(entry.record.state, NamespaceState::Deleting { .. }) && entry.record.involved().contains(&node)
}

/// Adds to a plan that `node` has deleted its replica of a namespace. If the remaining replicas are
/// too few to acknowledge a write, the entry is deleted.
fn mark_deleted(plan: Plan, view: &View, name: &NamespaceName, entry: &Entry<NamespaceRecord>, node: NodeId) -> Plan {
    let record = &entry.record;
    let key = Key::Namespace(name.clone());
    let NamespaceState::Deleting { gone } = &record.state else { return plan };
    let gone = [&gone[..], &[node]].concat();
    if record.members.len().saturating_sub(gone.len()) < record.copies as usize {
        let plan = plan.compare(key.clone(), Some(entry.stamp)).delete(key).delete_settings(record.id);
        let plan = if view.safeguards.contains_key(name) { plan.delete(Key::Safeguards(name.clone())) } else { plan };
        return if remembers(view, name, record) { remember_revisions(plan, view, name, entry) } else { plan };
    }
    let state = NamespaceState::Deleting { gone };
    plan.replace(key, Some(entry), &NamespaceRecord { state, ..copy(entry) })
}

/// Lets the next namespace with this name begin after all revisions of the deleted one. Otherwise a client that continues
/// after a revision would not notice that it means another history.
fn remember_revisions(plan: Plan, view: &View, name: &NamespaceName, entry: &Entry<NamespaceRecord>) -> Plan {
    let last = view.last_revision(name).max(view.reached(name));
    let revision = match entry.record.mode {
        Mode::Eventual => revision::above(last, entry.stamp.hlc.millis()),
        Mode::Strong => last + REVISION_GAP,
    };
    plan.put(Key::Reached(name.clone()), &LastRevision { revision })
}

/// Returns the first entry of the system namespace.
pub(crate) fn system_record(founders: &[NodeId]) -> NamespaceRecord {
    let members: Vec<_> = founders.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
    NamespaceRecord::new(NamespaceId::SYSTEM, Mode::Strong, members, 1)
}

fn checked_members(view: &View, members: &[NodeId]) -> Result<Vec<NodeId>, Error> {
    check(Resource::Members, members.len(), limits::MEMBERS)?;
    let distinct: BTreeSet<_> = members.iter().copied().collect();
    if distinct.is_empty() || distinct.len() < members.len() {
        return Err(invalid("list at least one member, and each member only once".into()));
    }
    if let Some(node) = view.starting_founders().find(|node| distinct.contains(node)) {
        return Err(changing(&NamespaceName::system(), &format!("the founder {node} has not started yet; start it")));
    }
    match distinct
        .iter()
        .find(|node| !view.is_active(**node) || view.placement_of(**node).phase == NodePhase::Leaving)
    {
        Some(node) => Err(Error::NodeNotFound { node: *node }),
        None => Ok(distinct.into_iter().collect()),
    }
}

fn owes(name: &NamespaceName, node: NodeId) -> String {
    format!(
        "node {node} has not delivered its late writes to {name} yet; if the node is lost, give them up: duet \
         ns forget {name} {node}"
    )
}

fn find<'a>(view: &'a View, name: &NamespaceName) -> Result<&'a Entry<NamespaceRecord>, Error> {
    view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })
}

fn counters(view: &View) -> Result<&Entry<Counters>, Error> {
    view.next.as_ref().ok_or_else(|| changing(&NamespaceName::system(), "the cluster is still starting"))
}

fn user_namespaces(view: &View) -> usize {
    view.namespaces.len() - usize::from(view.by_id.contains_key(&NamespaceId::SYSTEM))
}

/// Refuses direct changes of the system namespace.
pub(crate) fn refuse_system(name: &NamespaceName) -> Result<(), Error> {
    if name.is_system() {
        Err(invalid(format!("{name} contains the catalog and cannot be changed directly; use duet ns and duet node")))
    } else {
        Ok(())
    }
}

fn copy(entry: &Entry<NamespaceRecord>) -> NamespaceRecord {
    NamespaceRecord::clone(&entry.record)
}

fn check(what: Resource, size: usize, limit: usize) -> Result<(), Error> {
    if size > limit { Err(Error::TooLarge { what, size: size as u64, limit: limit as u64 }) } else { Ok(()) }
}

fn changing(name: &NamespaceName, why: &str) -> Error {
    Error::Changing { namespace: name.clone(), why: why.into() }
}

fn invalid(why: String) -> Error {
    Error::InvalidRequest { why }
}

#[cfg(test)]
mod tests;
