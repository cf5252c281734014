//! The released commands for administration.

use serde::{Deserialize, Serialize};

use super::convert;
use crate::{
    Admin, DefaultQuota, Mode, NamespaceName, NamespaceSettings, NodeId, Quota, Recording, Retention, RightsChange,
    SettingGroup, SettingsPatch, Zone, recovery::RecoveryRequest, snapshot::SnapshotRequest,
};

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum OldAdmin {
    CreateNamespace { name: NamespaceName, mode: Mode, replicas: Option<u32>, members: Vec<NodeId>, copies: u32 },
    ListNamespaces,
    ShowNamespace { name: NamespaceName },
    DeleteNamespace { name: NamespaceName },
    SetMembers { name: NamespaceName, members: Vec<NodeId> },
    AddNode { address: String },
    RemoveNode { node: NodeId },
    SetCopies { name: NamespaceName, copies: u32 },
    SwitchMode { name: NamespaceName, to: Mode, without: Vec<NodeId> },
    AbortSwitch { name: NamespaceName },
    Forget { name: NamespaceName, node: NodeId },
    ShowSwitch { name: NamespaceName },
    ListLate { name: NamespaceName, limit: u32 },
    SetLevel { hold: bool },
    SetHistory { name: NamespaceName, history: Option<Retention> },
    Compact { name: NamespaceName, revision: u64 },
    ShowHistory { name: NamespaceName },
    ChangeRights { name: Option<NamespaceName>, change: Box<RightsChange> },
    ShowRights { name: Option<NamespaceName> },
    ListUngranted { name: Option<NamespaceName> },
    SetQuota { name: NamespaceName, quota: Box<Quota> },
    SetRecording { name: NamespaceName, recording: Recording },
    ShowTerms { name: NamespaceName },
    Recount { name: NamespaceName },
    SetPinned { name: NamespaceName, pinned: bool },
    SetRestoring { name: NamespaceName, restoring: bool },
    RaiseRevision { name: NamespaceName, above: u64 },
    ShowSafeguards { name: NamespaceName },
    ListComparing { name: NamespaceName },
    NoteBackup { namespaces: u64 },
    SetDiskQuota { name: NamespaceName, bytes: Option<u64> },
    SetDefaultQuota(Box<DefaultQuota>),
    ShowDefaultQuotas,
    ShowBalance,
    HoldBalance { hold: bool },
    ShowPlacement { name: NamespaceName },
    SetAutomatic { name: NamespaceName, automatic: bool },
    SetLeaderZone { name: NamespaceName, zone: Option<Zone> },
    DrainNode { node: NodeId, drain: bool },
    ReplaceNode { node: NodeId, address: Option<String> },
    Snapshot(Box<SnapshotRequest>),
    Recovery(Box<RecoveryRequest>),
}

macro_rules! convert_command {
    ($command:expr, $from:ident => $to:ident, $arms:tt) => {
        convert!($command, $from => $to, $arms, [
            CreateNamespace { name, mode, replicas, members, copies },
            ListNamespaces {},
            ShowNamespace { name },
            DeleteNamespace { name },
            SetMembers { name, members },
            AddNode { address },
            RemoveNode { node },
            SetCopies { name, copies },
            SwitchMode { name, to, without },
            AbortSwitch { name },
            Forget { name, node },
            ShowSwitch { name },
            ListLate { name, limit },
            SetLevel { hold },
            Compact { name, revision },
            ShowHistory { name },
            ChangeRights { name, change },
            ShowRights { name },
            ListUngranted { name },
            ShowTerms { name },
            Recount { name },
            SetRestoring { name, restoring },
            RaiseRevision { name, above },
            ShowSafeguards { name },
            ListComparing { name },
            NoteBackup { namespaces },
            ShowDefaultQuotas {},
            ShowBalance {},
            HoldBalance { hold },
            ShowPlacement { name },
            DrainNode { node, drain },
            ReplaceNode { node, address },
            Snapshot(value),
            Recovery(value),
        ])
    };
}

impl OldAdmin {
    /// Returns the released form of a command, if it has one.
    pub(super) fn of(command: Admin) -> Option<OldAdmin> {
        if let Admin::Snapshot(request) = &command
            && matches!(**request, SnapshotRequest::Supplement | SnapshotRequest::ReadWithAnswers(_))
        {
            return None;
        }
        Some(convert_command!(command, Admin => OldAdmin, {
            other => OldAdmin::setter(&other).filter(|old| old.clone().into_current() == other)?,
        }))
    }

    /// Returns the setter that comes closest to a patch. It does the same only if the patch names one whole group.
    fn setter(command: &Admin) -> Option<OldAdmin> {
        if let Admin::ChangeDefaultQuota { pattern, patch } = command {
            return Some(OldAdmin::SetDefaultQuota(patch.default_quota(pattern, &[]).into()));
        }
        let Admin::ChangeSettings { name, patch } = command.clone() else { return None };
        let new = NamespaceSettings::default().patched(&patch);
        Some(match patch.groups().first() {
            Some(SettingGroup::History) => OldAdmin::SetHistory { name, history: new.retention },
            Some(SettingGroup::DiskQuota) => OldAdmin::SetDiskQuota { name, bytes: new.max_disk },
            Some(SettingGroup::Quota) => OldAdmin::SetQuota { name, quota: new.quota().into() },
            Some(SettingGroup::Recording) => OldAdmin::SetRecording { name, recording: new.policy().recording },
            Some(SettingGroup::Pin) => OldAdmin::SetPinned { name, pinned: new.pinned },
            Some(SettingGroup::LeaderZone) => OldAdmin::SetLeaderZone { name, zone: new.leader_zone },
            Some(SettingGroup::Placement) => OldAdmin::SetAutomatic { name, automatic: new.automatic },
            _ => return None,
        })
    }

    pub(super) fn into_current(self) -> Admin {
        use OldAdmin::*;
        let change = |name, patch| Admin::ChangeSettings { name, patch: Box::new(patch) };
        let nothing = SettingsPatch::default();
        convert_command!(self, OldAdmin => Admin, {
            SetHistory { name, history } => change(name, SettingsPatch { retention: Some(history), ..nothing }),
            SetDiskQuota { name, bytes } => change(name, SettingsPatch { max_disk: Some(bytes), ..nothing }),
            SetQuota { name, quota } => change(name, SettingsPatch::quota(*quota)),
            SetRecording { name, recording } => change(name, SettingsPatch::recording(recording)),
            SetPinned { name, pinned } => change(name, SettingsPatch { pinned: Some(pinned), ..nothing }),
            SetLeaderZone { name, zone } => change(name, SettingsPatch { leader_zone: Some(zone), ..nothing }),
            SetAutomatic { name, automatic } => change(name, SettingsPatch { automatic: Some(automatic), ..nothing }),
            SetDefaultQuota(new) => {
                let patch = Box::new(SettingsPatch::all_quotas(new.quota, new.disk));
                Admin::ChangeDefaultQuota { pattern: new.pattern, patch }
            }
        })
    }

    /// Returns the first version with this command, and the name of its feature.
    pub(super) fn needs(&self) -> (u32, &'static str) {
        use OldAdmin::*;
        match self {
            SetLevel { .. } => (2, "feature levels"),
            SetHistory { .. } | ShowHistory { .. } | Compact { .. } => (2, "histories"),
            ChangeRights { .. }
            | ShowRights { .. }
            | ListUngranted { .. }
            | SetQuota { .. }
            | SetRecording { .. }
            | ShowTerms { .. }
            | Recount { .. } => (3, "permissions and quotas"),
            SetPinned { .. }
            | SetRestoring { .. }
            | RaiseRevision { .. }
            | ShowSafeguards { .. }
            | ListComparing { .. }
            | NoteBackup { .. } => (4, "pins and other safeguards"),
            SetDiskQuota { .. } => (4, "quotas of disk space"),
            SetDefaultQuota(_) | ShowDefaultQuotas => (4, "default quotas"),
            ShowBalance
            | HoldBalance { .. }
            | ShowPlacement { .. }
            | SetAutomatic { .. }
            | SetLeaderZone { .. }
            | DrainNode { .. }
            | ReplaceNode { .. } => (4, "moves of replicas"),
            Snapshot(_) => (4, "snapshots"),
            Recovery(_) => (4, "recoveries"),
            _ => (1, "administration"),
        }
    }
}
