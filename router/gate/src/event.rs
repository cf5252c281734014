//! What an entry of the audit log says about a request.

use bytes::Bytes;
use duet_proto::{
    Action, Admin, Change, DefaultQuota, Grant, Grantee, KeyRange, LeaseChange, NamespaceSettings, Op, Quota,
    Retention, RightsChange, SettingGroup,
    audit::AuditEvent,
    enrolment::EnrolmentAdmin,
    readable::{counted, span},
};

use crate::needs::{self, Keys};

/// The longest key in an entry, in bytes. Longer ones are cut.
const KEY_BYTES: usize = 1024;

/// Returns events as the lines that a put of [`audit::HEAD`](duet_proto::audit::HEAD) appends.
#[must_use]
pub fn lines(events: &[AuditEvent]) -> Bytes {
    events.iter().map(json).collect::<Vec<_>>().join(&b'\n').into()
}

pub(crate) fn json(event: &AuditEvent) -> Vec<u8> {
    // An event has only texts and numbers, so this cannot fail.
    serde_json::to_vec(event).unwrap_or_default()
}

/// Returns a key as text, with the escapes of `duet --escaped`.
#[must_use]
pub fn escaped(key: &[u8]) -> String {
    let text = duet_proto::readable::escape(&key[..key.len().min(KEY_BYTES)]);
    if key.len() > KEY_BYTES { text + "…" } else { text }
}

/// Returns the first key of a range, and its end unless that is the only key.
pub(crate) fn bounds(range: &KeyRange) -> (String, Option<String>) {
    let end = || escaped(range.end.as_deref().unwrap_or_default());
    (escaped(&range.start), range.only_key().is_none().then(end))
}

/// Adds all keys of an operation to an event.
pub(crate) fn with_keys(mut event: AuditEvent, op: &Op) -> AuditEvent {
    let mut keys = Vec::new();
    needs::of_op(op, &mut |_, needed| match needed {
        Keys::One(key) => keys.push((escaped(key), None)),
        Keys::Range(range) => keys.push(bounds(range)),
        Keys::Leased(_) => {}
    });
    keys.dedup();
    match op {
        Op::Lease { id, .. } | Op::Leases { id: Some(id) } => event.detail = Some(format!("lease {id}")),
        Op::Compact { revision } => event.detail = Some(format!("up to revision {revision}")),
        _ if !keys.is_empty() => {
            let (key, range_end) = keys.remove(0);
            event.key = Some(key);
            event.range_end = range_end;
            event.more_keys = keys;
        }
        _ => {}
    }
    event
}

/// Returns the name of an operation in logs.
#[must_use]
pub fn action(op: &Op) -> &'static str {
    match op {
        Op::Get { .. } => "get",
        Op::Scan { .. } | Op::Past { .. } | Op::RevisionAt { .. } | Op::Items(_) | Op::List(_) => "scan",
        Op::Write { mutation } if mutation.change == Change::Delete => "delete",
        Op::Write { .. } => "put",
        Op::CompareAndSet { .. } | Op::Transaction { .. } => "txn",
        Op::Batch { actions } => match &actions[..] {
            [] => "status",
            [Action::Read { range, .. }] if range.only_key().is_some() => "get",
            [Action::Read { .. }] => "scan",
            // The read is that of the previous value.
            [Action::Put { .. } | Action::Update { .. }] | [Action::Read { .. }, Action::Put { .. }] => "put",
            [Action::Delete { .. }] | [Action::Read { .. }, Action::Delete { .. }] => "delete",
            _ if op.is_conditional() => "txn",
            _ if op.is_write() => "write",
            _ => "read",
        },
        Op::Watch(_) | Op::WatchAll(_) => "watch",
        Op::Lease { change: LeaseChange::Renew, .. } => "renew lease",
        Op::Lease { change: LeaseChange::Revoke, .. } => "revoke lease",
        Op::Lease { .. } => "grant lease",
        Op::Leases { .. } => "show leases",
        Op::Compact { .. } => "compact",
        Op::Conflicts(_) => "list conflicts",
        Op::Dismiss { .. } => "dismiss conflict",
        Op::Replay(_) => "replay",
    }
}

/// Returns the name of a request for administration, and its arguments for people.
#[must_use]
pub fn describe(admin: &Admin) -> (&'static str, Option<String>) {
    let ids = |nodes: &[duet_proto::NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let (action, detail) = match admin {
        Admin::CreateNamespace { mode, .. } => ("create namespace", mode.to_string()),
        Admin::DeleteNamespace { .. } => ("delete namespace", String::new()),
        Admin::SetMembers { members, .. } => ("set members", ids(members)),
        Admin::SetCopies { copies: 0, .. } => ("set copies", "auto".into()),
        Admin::SetCopies { copies, .. } => ("set copies", copies.to_string()),
        Admin::SwitchMode { to, without, .. } if without.is_empty() => ("switch", format!("to {to}")),
        Admin::SwitchMode { to, without, .. } => ("switch", format!("to {to}, without {}", ids(without))),
        Admin::AbortSwitch { .. } => ("abort switch", String::new()),
        Admin::Forget { node, .. } => ("forget", format!("node {node}")),
        Admin::AddNode { address } => ("add node", address.clone()),
        Admin::RemoveNode { node } => ("remove node", node.to_string()),
        Admin::SetLevel { hold } => (if *hold { "hold level" } else { "raise level" }, String::new()),
        Admin::Compact { revision, .. } => ("compact", format!("up to revision {revision}")),
        Admin::SetRestoring { restoring, .. } => {
            (if *restoring { "begin restore" } else { "end restore" }, String::new())
        }
        Admin::RaiseRevision { .. } => ("raise revision", String::new()),
        Admin::NoteBackup { namespaces } => ("begin backup", counted(*namespaces, "namespace")),
        Admin::ChangeRights { change, .. } => describe_change(change),
        // The entries of these changes have the values that result.
        Admin::ChangeSettings { patch, .. } => {
            let asked = NamespaceSettings::default().patched(patch);
            let action = patch.groups().first().map_or("show", |group| describe_setting(*group, &asked).0);
            (action, String::new())
        }
        Admin::ChangeDefaultQuota { pattern, .. } => ("set default quota", pattern.to_string()),
        Admin::HoldBalance { hold } => (if *hold { "hold balance" } else { "resume balance" }, String::new()),
        Admin::DrainNode { node, drain } => (if *drain { "drain node" } else { "cancel drain" }, node.to_string()),
        Admin::ReplaceNode { node, address } => {
            ("replace node", format!("{node}, at {}", address.as_deref().unwrap_or("the same address")))
        }
        Admin::Snapshot(_) => (if admin.is_write() { "restore snapshot" } else { "save snapshot" }, String::new()),
        Admin::SetReplicas { replicas, .. } => ("set replicas", replicas.to_string()),
        Admin::Enrolment(request) => describe_enrolment(request),
        Admin::Recovery(_) => ("recover", String::new()),
        Admin::ListNamespaces
        | Admin::ShowBalance
        | Admin::ShowPlacement { .. }
        | Admin::ShowDefaultQuotas
        | Admin::ShowNamespace { .. }
        | Admin::ShowSwitch { .. }
        | Admin::ListLate { .. }
        | Admin::ListLateHolders { .. }
        | Admin::ShowHistory { .. }
        | Admin::ShowRights { .. }
        | Admin::ListUngranted { .. }
        | Admin::ShowTerms { .. }
        | Admin::ShowSettings { .. }
        | Admin::ShowSafeguards { .. }
        | Admin::ListComparing { .. }
        | Admin::Recount { .. } => ("show", String::new()),
    };
    // A request that is refused may have arguments of any size.
    (action, (!detail.is_empty()).then(|| detail.chars().take(KEY_BYTES).collect()))
}

fn describe_enrolment(request: &EnrolmentAdmin) -> (&'static str, String) {
    match request {
        EnrolmentAdmin::List => ("show", String::new()),
        EnrolmentAdmin::Invite { invitation, invitee, uses, .. } => {
            ("invite", format!("{}: {invitee}, {}", invitation.id(), counted((*uses).into(), "use")))
        }
        EnrolmentAdmin::Restore { clients, .. } => ("restore clients", counted(clients.len() as u64, "key")),
        EnrolmentAdmin::RevokeInvitation(id) => ("revoke invitation", id.clone()),
        EnrolmentAdmin::RevokeClient { name, key: None } => ("revoke client", name.clone()),
        EnrolmentAdmin::RevokeClient { name, key: Some(key) } => ("revoke client", format!("{name}, key {key}")),
    }
}

/// Returns the action and the detail for a change that has given a group these settings.
#[must_use]
pub fn describe_setting(group: SettingGroup, new: &NamespaceSettings) -> (&'static str, Option<String>) {
    let (action, detail) = match group {
        SettingGroup::Pin => return (if new.pinned { "pin" } else { "unpin" }, None),
        SettingGroup::Protection => return (if new.protected { "protect" } else { "unprotect" }, None),
        SettingGroup::Deferral => ("set deferred", if new.deferred { "on" } else { "off" }.into()),
        SettingGroup::Copies => ("set copies", if new.one_copy { "1" } else { "auto" }.into()),
        SettingGroup::History => {
            let kept = match new.retention {
                Some(Retention::Millis(ms)) => span(ms),
                Some(Retention::Revisions(count)) => counted(count, "revision"),
                None => "off".into(),
            };
            ("set history", kept)
        }
        SettingGroup::Quota => ("set quota", describe_quota(new.quota())),
        SettingGroup::DiskQuota => ("set quota", format!("disk {}", describe_limit(new.max_disk))),
        SettingGroup::Recording => {
            ("set recording", format!("{:?}, when full {:?}", new.recorded, new.when_full).to_lowercase())
        }
        SettingGroup::Placement => ("set placement", if new.automatic { "automatic" } else { "fixed" }.into()),
        SettingGroup::Spread => ("set placement", if new.spread { "spread" } else { "keep zones" }.into()),
        SettingGroup::LeaderZone => {
            ("set leader zone", new.leader_zone.as_ref().map_or("(any)".into(), ToString::to_string))
        }
    };
    (action, Some(detail))
}

/// Returns the action and the detail for a change that has led to these default quotas.
#[must_use]
pub fn describe_default_quota(new: &DefaultQuota) -> (&'static str, Option<String>) {
    let detail = format!("{}: {}, disk {}", new.pattern, describe_quota(new.quota), describe_limit(new.disk));
    ("set default quota", Some(detail))
}

fn describe_quota(quota: Quota) -> String {
    let [bytes, keys, requests, watches] =
        [quota.bytes, quota.keys, quota.requests, quota.watches].map(describe_limit);
    format!("bytes {bytes}, keys {keys}, requests {requests}, watches {watches}")
}

fn describe_limit(limit: Option<u64>) -> String {
    limit.map_or("off".into(), |limit| limit.to_string())
}

fn describe_change(change: &RightsChange) -> (&'static str, String) {
    let of = |holder: &Grantee, Grant { namespaces, range, rights }: &Grant| {
        let rights = rights.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        format!("role {}: {rights} {} in {namespaces}", holder.role(), range.describe())
    };
    match change {
        RightsChange::SetClosed(closed) => (if *closed { "close" } else { "open" }, String::new()),
        RightsChange::AddUser(user, _) => ("add user", user.clone()),
        RightsChange::DeleteUser(user) => ("delete user", user.clone()),
        RightsChange::SetPassword(user, _) => ("set password", user.clone()),
        RightsChange::AddRole(role) => ("add role", role.clone()),
        RightsChange::DeleteRole(role) => ("delete role", role.clone()),
        RightsChange::GiveRole { user, role } => ("give role", format!("{role} to {user}")),
        RightsChange::TakeRole { user, role } => ("take role", format!("{role} from {user}")),
        RightsChange::Grant { to, grant, .. } => ("grant", of(to, grant)),
        RightsChange::Revoke { from, grant, .. } => ("revoke", of(from, grant)),
        RightsChange::Replace(table) => {
            ("replace rights", format!("{} users, {} roles", table.users.len(), table.roles.len()))
        }
    }
}
