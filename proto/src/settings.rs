//! The settings of a namespace: one record, which a patch changes in one step.

use std::collections::BTreeSet;

use crate::{
    DefaultQuota, History, NamespacePolicy, Pattern, Placement, Quota, Recorded, Recording, Retention, WhenFull,
    Zone, tagged::tagged,
};

/// Declares each setting once, for the record and for the patch.
macro_rules! settings {
    ($($(#[$doc:meta])* $tag:literal => $field:ident: $type:ty, in $group:ident;)*) => {
        tagged! {
            /// The settings of a namespace.
            pub struct NamespaceSettings {
                /// The revision up to which an operator has compacted the history. No patch sets it.
                optional 1 => compact_to: u64,
                $($(#[$doc])* optional $tag => $field: $type,)*
            }
        }

        tagged! {
            /// New values for some settings. The others stay as they are.
            pub struct SettingsPatch {
                $($(#[$doc])* mandatory $tag => $field: Option<$type>,)*
            }
        }

        impl SettingsPatch {
            /// Returns the groups of which the patch names a setting.
            #[must_use]
            pub fn groups(&self) -> BTreeSet<SettingGroup> {
                [$(self.$field.is_some().then_some(SettingGroup::$group),)*].into_iter().flatten().collect()
            }
        }

        impl NamespaceSettings {
            /// Returns the settings after a patch.
            #[must_use]
            pub fn patched(&self, patch: &SettingsPatch) -> NamespaceSettings {
                let mut after = self.clone();
                $(if let Some(value) = &patch.$field {
                    after.$field.clone_from(value);
                })*
                if after.retention.is_none() {
                    after.compact_to = 0;
                }
                after
            }

            /// Returns the patch that sets a whole group to these values.
            #[must_use]
            pub fn patch_for(&self, group: SettingGroup) -> SettingsPatch {
                let values = self.clone();
                SettingsPatch {
                    $($field: (group == SettingGroup::$group).then_some(values.$field),)*
                    ..SettingsPatch::default()
                }
            }
        }
    };
}

settings! {
    /// How long earlier values are kept while the namespace is strong.
    2 => retention: Option<Retention>, in History;
    /// The limit for the size of the present keys and values.
    3 => max_bytes: Option<u64>, in Quota;
    /// The limit for the number of keys.
    4 => max_keys: Option<u64>, in Quota;
    /// The limit for the requests per second, on each node.
    5 => max_requests: Option<u64>, in Quota;
    /// The limit for the open watches, on each node.
    6 => max_watches: Option<u64>, in Quota;
    /// The limit for the disk space of each replica, with history and tombstones.
    7 => max_disk: Option<u64>, in DiskQuota;
    /// The requests that the nodes record.
    8 => recorded: Recorded, in Recording;
    /// The reaction if a request cannot be recorded.
    9 => when_full: WhenFull, in Recording;
    /// Whether switches of the mode are refused.
    10 => pinned: bool, in Pin;
    /// Whether the cluster chooses the nodes for the replicas.
    11 => automatic: bool, in Placement;
    /// The zone in which the leader should be.
    12 => leader_zone: Option<Zone>, in LeaderZone;
    /// Whether its deletion and its replacement are refused.
    13 => protected: bool, in Protection;
    /// Whether a member without a quorum may defer the strong writes that allow it.
    14 => deferred: bool, in Deferral;
    /// Whether an eventual write that needs one copy is acknowledged without a second one, although a second member answers.
    15 => one_copy: bool, in Copies;
    /// Whether the replicas spread over all zones, although one zone has their majority or the namespace defers writes.
    16 => spread: bool, in Spread;
}

/// Settings that share a permission, and an entry in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingGroup {
    /// The history.
    History,
    /// The quota of disk space.
    DiskQuota,
    /// The other quotas.
    Quota,
    /// The record of requests.
    Recording,
    /// The pin of the mode.
    Pin,
    /// The zone of the leader.
    LeaderZone,
    /// The choice of nodes.
    Placement,
    /// The protection against deletion.
    Protection,
    /// Deferred writes.
    Deferral,
    /// The wait for a second copy.
    Copies,
    /// The spreading over zones.
    Spread,
}

impl SettingsPatch {
    /// Returns the patch that replaces all quotas except that of disk space.
    #[must_use]
    pub fn quota(quota: Quota) -> SettingsPatch {
        SettingsPatch {
            max_bytes: Some(quota.bytes),
            max_keys: Some(quota.keys),
            max_requests: Some(quota.requests),
            max_watches: Some(quota.watches),
            ..SettingsPatch::default()
        }
    }

    /// Returns the patch that replaces all quotas.
    #[must_use]
    pub fn all_quotas(quota: Quota, disk: Option<u64>) -> SettingsPatch {
        SettingsPatch { max_disk: Some(disk), ..SettingsPatch::quota(quota) }
    }

    /// Returns the patch that replaces the recording of requests.
    #[must_use]
    pub fn recording(Recording { requests, when_full }: Recording) -> SettingsPatch {
        SettingsPatch { recorded: Some(requests), when_full: Some(when_full), ..SettingsPatch::default() }
    }

    /// Returns the default quotas of a pattern after this patch. `all` are those of all patterns.
    #[must_use]
    pub fn default_quota(&self, pattern: &Pattern, all: &[DefaultQuota]) -> DefaultQuota {
        let before = all.iter().find(|default| default.pattern == *pattern);
        let after = before.map(NamespaceSettings::from).unwrap_or_default().patched(self);
        DefaultQuota { pattern: pattern.clone(), quota: after.quota(), disk: after.max_disk }
    }
}

impl From<&DefaultQuota> for NamespaceSettings {
    fn from(default: &DefaultQuota) -> NamespaceSettings {
        NamespaceSettings::default().patched(&SettingsPatch::all_quotas(default.quota, default.disk))
    }
}

impl NamespaceSettings {
    /// Joins the parts that snapshots and old catalogs store.
    #[must_use]
    pub fn of_parts(
        history: Option<History>,
        policy: NamespacePolicy,
        max_disk: Option<u64>,
        pinned: bool,
        placement: Placement,
    ) -> NamespaceSettings {
        NamespaceSettings {
            compact_to: history.map_or(0, |history| history.compact_to),
            retention: history.map(|history| history.keep),
            max_bytes: policy.quota.bytes,
            max_keys: policy.quota.keys,
            max_requests: policy.quota.requests,
            max_watches: policy.quota.watches,
            max_disk,
            recorded: policy.recording.requests,
            when_full: policy.recording.when_full,
            pinned,
            automatic: placement.automatic,
            leader_zone: placement.leader_zone,
            ..NamespaceSettings::default()
        }
    }

    /// Returns the groups in which a patch changes a value.
    #[must_use]
    pub fn changed_by(&self, patch: &SettingsPatch) -> Vec<SettingGroup> {
        let after = self.patched(patch);
        patch.groups().into_iter().filter(|group| after.patch_for(*group) != self.patch_for(*group)).collect()
    }

    /// Returns the history, if the namespace keeps one.
    #[must_use]
    pub fn history(&self) -> Option<History> {
        self.retention.map(|keep| History { keep, compact_to: self.compact_to })
    }

    /// Returns the quotas, except that of disk space.
    #[must_use]
    pub fn quota(&self) -> Quota {
        Quota { bytes: self.max_bytes, keys: self.max_keys, requests: self.max_requests, watches: self.max_watches }
    }

    /// Returns the settings that the gate enforces.
    #[must_use]
    pub fn policy(&self) -> NamespacePolicy {
        let recording = Recording { requests: self.recorded, when_full: self.when_full };
        NamespacePolicy { quota: self.quota(), recording }
    }

    /// Returns whether the namespace has a quota, or records requests.
    #[must_use]
    pub fn is_metered(&self) -> bool {
        self.policy() != NamespacePolicy::default() || self.max_disk.is_some()
    }

    /// Returns the rules for the placement driver.
    #[must_use]
    pub fn placement(&self) -> Placement {
        Placement { automatic: self.automatic, leader_zone: self.leader_zone.clone() }
    }
}
