//! The rights that a request needs. Both branches of a condition count, because a refusal must not depend on data.

use std::sync::LazyLock;

use bytes::Bytes;
use duet_proto::{
    Action, Admin, KeyRange, LeaseChange, LeaseId, Lifetime, NamespaceName, Op, Right, RightsChange, SettingGroup,
    TypedAction,
};

/// The key on which the API servers of Kubernetes agree who compacts. The right to write it permits compaction.
static COMPACTS: Bytes = Bytes::from_static(b"compact_rev_key");
pub(crate) static ALL: LazyLock<KeyRange> = LazyLock::new(KeyRange::all);

/// The keys to which a request needs a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys<'a> {
    One(&'a Bytes),
    Range(&'a KeyRange),
    /// All keys that have this lease.
    Leased(LeaseId),
}

/// Calls `need` for each right that an operation needs.
pub(crate) fn of_op(op: &Op, need: &mut impl FnMut(Right, Keys<'_>)) {
    use Right::{Read, Write};
    match op {
        Op::Get { key } => need(Read, Keys::One(key)),
        Op::Scan { range, .. } | Op::Past { range, .. } => need(Read, Keys::Range(range)),
        Op::Conflicts(scan) => need(Read, Keys::Range(&scan.range)),
        Op::Dismiss { key, .. } => need(Write, Keys::One(key)),
        Op::List(scan) => need(Read, Keys::Range(&scan.range)),
        Op::Items(scan) => need(Read, Keys::Range(&scan.range)),
        Op::Watch(watch) | Op::WatchAll(watch) => need(Read, Keys::Range(&watch.range)),
        Op::Write { .. } | Op::CompareAndSet { .. } | Op::Transaction { .. } | Op::Batch { .. } => {
            op.as_batch().iter().for_each(|action| of_action(action, need))
        }
        // Like an empty batch, it tells only a revision.
        Op::RevisionAt { .. } => {}
        // No client gets so far.
        Op::Replay(_) => need(Right::Admin, Keys::Range(&ALL)),
        // A new lease has no keys.
        Op::Lease { change: LeaseChange::Create { .. }, .. } => {}
        Op::Lease { id, .. } => need(Write, Keys::Leased(*id)),
        Op::Leases { id: Some(id) } => need(Read, Keys::Leased(*id)),
        Op::Leases { id: None } => need(Read, Keys::Range(&ALL)),
        Op::Compact { .. } => need(Write, Keys::One(&COMPACTS)),
    }
}

/// Returns the first right to keys that an operation needs, and that fails a test.
#[must_use]
pub fn first_need(op: &Op, lacks: impl Fn(Right, &KeyRange) -> bool) -> Option<(Right, KeyRange)> {
    let mut first = None;
    of_op(op, &mut |right, keys| {
        let keys = match keys {
            Keys::One(key) => KeyRange::key(key.clone()),
            Keys::Range(range) => crate::privileges::normal(range),
            Keys::Leased(_) => return,
        };
        if first.is_none() && lacks(right, &keys) {
            first = Some((right, keys));
        }
    });
    first
}

/// Returns whether an operation names a lease.
#[must_use]
pub fn names_lease(op: &Op) -> bool {
    let mut names_one = matches!(op, Op::Lease { .. } | Op::Leases { .. });
    of_op(op, &mut |_, keys| names_one |= matches!(keys, Keys::Leased(_)));
    names_one
}

fn of_action(action: &Action, need: &mut impl FnMut(Right, Keys<'_>)) {
    use Right::{Read, Write};
    let mut write = |key, lifetime: Option<&Lifetime>| {
        need(Write, Keys::One(key));
        // A stranger's key would keep the holder from renewing the lease.
        if let Some(Lifetime::Lease(lease) | Lifetime::Renewable { lease, .. }) = lifetime {
            need(Write, Keys::Leased(*lease));
        }
    };
    match action {
        Action::Put { key, lifetime, .. } => write(key, Some(lifetime)),
        Action::Update { key, lifetime, .. } => write(key, lifetime.as_ref()),
        Action::Read { range, .. } => need(Read, Keys::Range(range)),
        Action::Delete { range, .. } => need(Write, Keys::Range(range)),
        Action::If { conditions, .. } => conditions.iter().for_each(|it| need(Read, Keys::Range(&it.range))),
        Action::Abort { .. } => {}
        // The answer has the sum.
        Action::Typed(TypedAction::Add(element, _) | TypedAction::AddOnce { element, .. }) => {
            [Write, Read].into_iter().for_each(|right| need(right, Keys::One(&element.key)));
        }
        Action::Typed(action) => need(if action.is_write() { Write } else { Read }, Keys::One(action.key())),
    }
}

/// Returns whether an operation only deletes, or keeps a lease alive. No quota refuses it.
pub(crate) fn always_works(op: &Op) -> bool {
    let removes = |action: &Action| match action {
        Action::Typed(action) => matches!(action, TypedAction::Remove(_) | TypedAction::Clear { .. }),
        action => matches!(action, Action::Delete { .. }),
    };
    if let Op::Lease { change, .. } = op {
        return matches!(change, LeaseChange::Renew | LeaseChange::Revoke);
    }
    let actions = op.as_batch();
    let mut writes = actions.iter().filter(|action| action.is_write()).peekable();
    writes.peek().is_some() && writes.all(removes) && reads_only_deleted(&actions)
}

/// Returns whether a batch reads no more than the values that it deletes. Under a condition, that is a single key.
fn reads_only_deleted(actions: &[Action]) -> bool {
    let is_conditional = actions.iter().any(|action| matches!(action, Action::If { .. }));
    let is_deleted = |read: &KeyRange| {
        (!is_conditional || read.only_key().is_some())
            && actions.iter().any(|action| matches!(action, Action::Delete { range, .. } if range == read))
    };
    let mut others = actions.iter().filter(|action| !action.is_write());
    // etcd's conditional delete has a condition, and a read in each branch.
    others.clone().count() <= 3
        && others.all(|action| match action {
            Action::Read { range, .. } => is_deleted(range),
            Action::If { conditions, .. } => conditions.iter().all(|condition| condition.range.only_key().is_some()),
            _ => false,
        })
}

/// Who may make a request for administration, apart from the administrators of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminNeed<'a> {
    /// Nobody. The request concerns the cluster, or spends its resources.
    Cluster,
    /// Every client. The answer has only what it may see.
    Nothing,
    /// A client with a grant, or any client of a closed cluster. The answer has only what it may see.
    SomeGrant,
    /// Every client of an open namespace, and a client with any right in a closed one.
    Access(&'a NamespaceName),
    /// A client with any right in the namespace.
    Any(&'a NamespaceName),
    /// An administrator of these keys.
    Keys(&'a NamespaceName, &'a KeyRange),
}

pub(crate) fn of_admin(admin: &Admin) -> AdminNeed<'_> {
    match admin {
        _ if admin.namespace().is_some_and(NamespaceName::is_system) => AdminNeed::Cluster,
        Admin::ChangeSettings { name, patch } if patch.groups() == [SettingGroup::Pin].into() => {
            AdminNeed::Keys(name, &ALL)
        }
        Admin::CreateNamespace { .. }
        | Admin::ChangeSettings { .. }
        | Admin::ChangeDefaultQuota { .. }
        | Admin::DeleteNamespace { .. }
        | Admin::SetMembers { .. }
        | Admin::ShowDefaultQuotas
        | Admin::SetRestoring { .. }
        | Admin::AddNode { .. }
        | Admin::RemoveNode { .. }
        | Admin::SetLevel { .. }
        | Admin::ShowBalance
        | Admin::HoldBalance { .. }
        | Admin::DrainNode { .. }
        | Admin::ReplaceNode { .. }
        | Admin::Snapshot(_)
        | Admin::Recovery(_)
        | Admin::Enrolment(_)
        | Admin::SetReplicas { .. }
        | Admin::ChangeRights { name: None, .. }
        | Admin::ListUngranted { name: None } => AdminNeed::Cluster,
        Admin::ShowRights { .. } | Admin::NoteBackup { .. } => AdminNeed::Nothing,
        Admin::ListNamespaces => AdminNeed::SomeGrant,
        // A reader must be able to learn that late writes are missing.
        Admin::ShowSwitch { name } | Admin::ListLateHolders { name } => AdminNeed::Access(name),
        Admin::ShowNamespace { name }
        | Admin::ShowHistory { name }
        | Admin::ShowPlacement { name }
        | Admin::ShowSafeguards { name }
        | Admin::ShowSettings { name }
        | Admin::ShowTerms { name } => AdminNeed::Any(name),
        Admin::ChangeRights { name: Some(name), change } => match &**change {
            RightsChange::Grant { grant, .. } | RightsChange::Revoke { grant, .. } => {
                AdminNeed::Keys(name, &grant.range)
            }
            _ => AdminNeed::Keys(name, &ALL),
        },
        Admin::SetCopies { name, .. }
        | Admin::SwitchMode { name, .. }
        | Admin::AbortSwitch { name }
        | Admin::Forget { name, .. }
        | Admin::ListLate { name, .. }
        | Admin::Compact { name, .. }
        | Admin::Recount { name }
        | Admin::RaiseRevision { name, .. }
        | Admin::ListComparing { name }
        | Admin::ListUngranted { name: Some(name) } => AdminNeed::Keys(name, &ALL),
    }
}
