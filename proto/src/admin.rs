//! The requests of administrators.

use serde::{Deserialize, Serialize};

use crate::{
    Mode, NamespaceName, NodeId, Pattern, RightsChange, SettingsPatch,
    enrolment::{EnrolmentAdmin, Invitee},
    recovery::RecoveryRequest,
    snapshot::SnapshotRequest,
};

/// A request for administration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admin {
    /// Creates a namespace.
    CreateNamespace {
        /// Its name.
        name: NamespaceName,
        /// The first mode.
        mode: Mode,
        /// The number of members if `members` is empty. `None` means up to three.
        replicas: Option<u32>,
        /// The members. If it is empty, the catalog chooses them.
        members: Vec<NodeId>,
        /// In eventual mode, the number of members that must sync a write before it is
        /// acknowledged.
        copies: u32,
    },
    /// Returns all namespaces.
    ListNamespaces,
    /// Returns one namespace.
    ShowNamespace {
        /// Its name.
        name: NamespaceName,
    },
    /// Deletes a namespace with all its data.
    DeleteNamespace {
        /// Its name.
        name: NamespaceName,
    },
    /// Changes the members of a namespace. Strong namespaces use joint consensus, eventual ones two
    /// phases.
    SetMembers {
        /// Its name.
        name: NamespaceName,
        /// The new members.
        members: Vec<NodeId>,
    },
    /// Assigns an id to a new node.
    AddNode {
        /// The address for clients and other nodes: a host name or IP address, and a port.
        address: String,
    },
    /// Removes a node from the cluster. It must not be a member of any namespace.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// Changes the number of members of an eventual namespace that must sync a write before it is
    /// acknowledged. For a strong namespace, it takes effect after a switch.
    SetCopies {
        /// Its name.
        name: NamespaceName,
        /// From 1 to the number of members.
        copies: u32,
    },
    /// Switches a namespace to another mode, while it is in use. During a switch, this changes
    /// `without`.
    SwitchMode {
        /// Its name.
        name: NamespaceName,
        /// The new mode.
        to: Mode,
        /// Members for which the switch does not wait. Eventual writes that only they have are
        /// merged when they return.
        without: Vec<NodeId>,
    },
    /// Aborts a switch, if that is still possible.
    AbortSwitch {
        /// Its name.
        name: NamespaceName,
    },
    /// Gives up the late writes of a member that will not return.
    Forget {
        /// The namespace.
        name: NamespaceName,
        /// The member.
        node: NodeId,
    },
    /// Returns the progress of a switch, the members that may still bring late writes, and the
    /// earlier switches.
    ShowSwitch {
        /// The namespace.
        name: NamespaceName,
    },
    /// Returns the late writes of the node that answers: those that it still has, and those that it
    /// has brought.
    ListLate {
        /// The namespace.
        name: NamespaceName,
        /// The greatest number of writes.
        limit: u32,
    },
    /// Holds the cluster at its feature level, or allows each next level as soon as all nodes
    /// support it.
    SetLevel {
        /// Whether to hold the level.
        hold: bool,
    },
    /// Deletes the history of a namespace up to a revision.
    Compact {
        /// The namespace.
        name: NamespaceName,
        /// The revision, as of which clients can still read.
        revision: u64,
    },
    /// Returns how long a namespace keeps earlier values.
    ShowHistory {
        /// The namespace.
        name: NamespaceName,
    },
    /// Changes the table of rights.
    ChangeRights {
        /// The namespace whose rights table changes, or `None` for that of the cluster.
        name: Option<NamespaceName>,
        /// The change.
        change: Box<RightsChange>,
    },
    /// Returns the part of the table of rights that the client may see.
    ShowRights {
        /// The only namespace of interest.
        name: Option<NamespaceName>,
    },
    /// Returns the clients of the node that answers that would lose access if their namespace were closed.
    ListUngranted {
        /// The only namespace of interest.
        name: Option<NamespaceName>,
    },
    /// Returns the terms of a namespace.
    ShowTerms {
        /// The namespace.
        name: NamespaceName,
    },
    /// Counts the records that the node that answers has of a namespace.
    Recount {
        /// The namespace.
        name: NamespaceName,
    },
    /// Begins or ends a restore, during which only the administrators of the cluster are served.
    SetRestoring {
        /// The namespace. It need not exist yet.
        name: NamespaceName,
        /// Whether the restore is under way.
        restoring: bool,
    },
    /// Raises the revision of a namespace above that of the present time. Its history begins again there.
    RaiseRevision {
        /// The namespace.
        name: NamespaceName,
        /// A revision that the new one must exceed, too.
        above: u64,
    },
    /// Returns the safeguards of a namespace.
    ShowSafeguards {
        /// The namespace.
        name: NamespaceName,
    },
    /// Returns the clients of the node that answers that have lately used comparisons.
    ListComparing {
        /// The namespace.
        name: NamespaceName,
    },
    /// Notes in the audit log that the client begins a backup.
    NoteBackup {
        /// The number of namespaces that it saves.
        namespaces: u64,
    },
    /// Returns all default quotas.
    ShowDefaultQuotas,
    /// Returns the plan and the progress of the placement driver.
    ShowBalance,
    /// Holds or resumes the placement driver.
    HoldBalance {
        /// Whether no further move begins.
        hold: bool,
    },
    /// Returns the rules by which a namespace is placed.
    ShowPlacement {
        /// The namespace.
        name: NamespaceName,
    },
    /// Moves all replicas and leaders away from a node, or lets it serve again.
    DrainNode {
        /// The node.
        node: NodeId,
        /// Whether it is drained.
        drain: bool,
    },
    /// Assigns an id to a new node that gets the replicas of another one, which is then removed.
    ReplaceNode {
        /// The old node.
        node: NodeId,
        /// The address of the new node, or `None` for that of the old one.
        address: Option<String>,
    },
    /// Takes a step of a save or a restore.
    Snapshot(Box<SnapshotRequest>),
    /// Takes a step of a recovery.
    Recovery(Box<RecoveryRequest>),
    /// Returns the settings of a namespace.
    ShowSettings {
        /// The namespace.
        name: NamespaceName,
    },
    /// Changes some settings of a namespace: all of them, or none.
    ChangeSettings {
        /// The namespace.
        name: NamespaceName,
        /// The new values.
        patch: Box<SettingsPatch>,
    },
    /// Changes some default quotas of a pattern. If no limit is left, the pattern is removed.
    ChangeDefaultQuota {
        /// The names of the namespaces.
        pattern: Pattern,
        /// The new limits.
        patch: Box<SettingsPatch>,
    },
    /// Lets the cluster give a namespace this number of members.
    SetReplicas {
        /// The namespace.
        name: NamespaceName,
        /// The number of members.
        replicas: u32,
    },
    /// Lists or changes invitations and enrolled keys.
    Enrolment(Box<EnrolmentAdmin>),
    /// Returns the nodes whose late writes may have been acknowledged, and be on no other replica.
    ListLateHolders {
        /// The namespace.
        name: NamespaceName,
    },
}

impl Admin {
    /// Returns the namespace that the request concerns, if it concerns a single one.
    #[must_use]
    pub fn namespace(&self) -> Option<&NamespaceName> {
        match self {
            Admin::ListNamespaces
            | Admin::AddNode { .. }
            | Admin::RemoveNode { .. }
            | Admin::SetLevel { .. }
            | Admin::ShowDefaultQuotas
            | Admin::ShowBalance
            | Admin::HoldBalance { .. }
            | Admin::DrainNode { .. }
            | Admin::ReplaceNode { .. }
            | Admin::Snapshot(_)
            | Admin::Recovery(_)
            | Admin::Enrolment(_)
            | Admin::ChangeDefaultQuota { .. }
            | Admin::NoteBackup { .. } => None,
            Admin::ChangeRights { name, .. } | Admin::ShowRights { name } | Admin::ListUngranted { name } => {
                name.as_ref()
            }
            Admin::CreateNamespace { name, .. }
            | Admin::ShowNamespace { name }
            | Admin::DeleteNamespace { name }
            | Admin::SetMembers { name, .. }
            | Admin::SetCopies { name, .. }
            | Admin::SetReplicas { name, .. }
            | Admin::SwitchMode { name, .. }
            | Admin::AbortSwitch { name }
            | Admin::Forget { name, .. }
            | Admin::ShowSwitch { name }
            | Admin::ListLate { name, .. }
            | Admin::ListLateHolders { name }
            | Admin::Compact { name, .. }
            | Admin::ShowHistory { name }
            | Admin::ShowTerms { name }
            | Admin::ShowSettings { name }
            | Admin::ChangeSettings { name, .. }
            | Admin::Recount { name }
            | Admin::ShowPlacement { name }
            | Admin::SetRestoring { name, .. }
            | Admin::RaiseRevision { name, .. }
            | Admin::ShowSafeguards { name, .. }
            | Admin::ListComparing { name, .. } => Some(name),
        }
    }

    /// Returns whether the request lets another node join.
    #[must_use]
    pub fn adds_node(&self) -> bool {
        match self {
            Admin::Enrolment(request) => {
                matches!(**request, EnrolmentAdmin::Invite { invitee: Invitee::Node { .. }, .. })
            }
            _ => matches!(self, Admin::AddNode { .. } | Admin::ReplaceNode { .. }),
        }
    }

    /// Returns whether the request can change something.
    #[must_use]
    pub fn is_write(&self) -> bool {
        use SnapshotRequest::{Describe, Frontier, Open, Read, Supplement};
        if let Admin::Snapshot(request) = self {
            return !matches!(**request, Describe | Supplement | Frontier(_) | Open { .. } | Read(_));
        }
        if let Admin::Enrolment(request) = self {
            return **request != EnrolmentAdmin::List;
        }
        !matches!(
            self,
            Admin::ListNamespaces
                | Admin::ShowNamespace { .. }
                | Admin::ShowSwitch { .. }
                | Admin::ListLate { .. }
                | Admin::ListLateHolders { .. }
                | Admin::ShowHistory { .. }
                | Admin::ShowRights { .. }
                | Admin::ListUngranted { .. }
                | Admin::ShowTerms { .. }
                | Admin::ShowSettings { .. }
                | Admin::Recount { .. }
                | Admin::ShowSafeguards { .. }
                | Admin::ListComparing { .. }
                | Admin::ShowDefaultQuotas
                | Admin::NoteBackup { .. }
                | Admin::ShowBalance
                | Admin::ShowPlacement { .. }
        )
    }
}
