//! The settings of a namespace, read and changed as a whole.

use duet_proto::{
    self as proto, NamespaceName, NamespaceSettings, Placement, Quota, Recorded, Recording, Retention, SettingsPatch,
    WhenFull, Zone,
};
use duet_routing::settings;

use crate::{Admin, ClientError};

/// The settings of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// How long it keeps earlier values while it is strong.
    pub history: Option<Retention>,
    /// Its quotas.
    pub quota: Quota,
    /// The limit for the disk space of each replica, in bytes.
    pub disk_quota: Option<u64>,
    /// The record of its requests.
    pub recording: Recording,
    /// Whether switches of its mode are refused.
    pub pinned: bool,
    /// Whether its deletion, and its replacement by a restore, are refused.
    pub protected: bool,
    /// Whether a member without a quorum may defer the strong writes that allow it.
    pub deferred: bool,
    /// Whether it has chosen one copy in place of [`AUTO_COPIES`](crate::NewNamespace::AUTO_COPIES).
    pub one_copy: bool,
    /// The rules by which it is placed.
    pub placement: Placement,
    /// Whether its replicas [spread](SettingsChange::spread) over all zones.
    pub spread: bool,
}

/// New values for some settings, for [`Admin::change_settings`]. `None` switches a setting off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct SettingsChange(SettingsPatch);

impl SettingsChange {
    /// Sets how long a strong namespace keeps earlier values.
    pub fn history(self, history: Option<Retention>) -> SettingsChange {
        SettingsChange(SettingsPatch { retention: Some(history), ..self.0 })
    }

    /// Limits the size of the present keys and values.
    pub fn max_bytes(self, limit: Option<u64>) -> SettingsChange {
        SettingsChange(SettingsPatch { max_bytes: Some(limit), ..self.0 })
    }

    /// Limits the number of keys.
    pub fn max_keys(self, limit: Option<u64>) -> SettingsChange {
        SettingsChange(SettingsPatch { max_keys: Some(limit), ..self.0 })
    }

    /// Limits the requests per second, on each node.
    pub fn max_requests(self, limit: Option<u64>) -> SettingsChange {
        SettingsChange(SettingsPatch { max_requests: Some(limit), ..self.0 })
    }

    /// Limits the open watches, on each node.
    pub fn max_watches(self, limit: Option<u64>) -> SettingsChange {
        SettingsChange(SettingsPatch { max_watches: Some(limit), ..self.0 })
    }

    /// Limits the disk space of each replica, in bytes.
    pub fn max_disk(self, limit: Option<u64>) -> SettingsChange {
        SettingsChange(SettingsPatch { max_disk: Some(limit), ..self.0 })
    }

    /// Sets which requests the nodes record.
    pub fn recorded(self, recorded: Recorded) -> SettingsChange {
        SettingsChange(SettingsPatch { recorded: Some(recorded), ..self.0 })
    }

    /// Sets the reaction if a request cannot be recorded.
    pub fn when_full(self, when_full: WhenFull) -> SettingsChange {
        SettingsChange(SettingsPatch { when_full: Some(when_full), ..self.0 })
    }

    /// Forbids or allows switches of the mode.
    pub fn pinned(self, pinned: bool) -> SettingsChange {
        SettingsChange(SettingsPatch { pinned: Some(pinned), ..self.0 })
    }

    /// Forbids or allows the deletion of the namespace, and its replacement by a restore.
    pub fn protected(self, protected: bool) -> SettingsChange {
        SettingsChange(SettingsPatch { protected: Some(protected), ..self.0 })
    }

    /// Allows or forbids [deferred writes](crate::Batch::run_or_defer). Those that wait already still run.
    pub fn deferred(self, deferred: bool) -> SettingsChange {
        SettingsChange(SettingsPatch { deferred: Some(deferred), ..self.0 })
    }

    /// Lets the cluster choose the nodes for the replicas, or fixes them.
    pub fn automatic(self, automatic: bool) -> SettingsChange {
        SettingsChange(SettingsPatch { automatic: Some(automatic), ..self.0 })
    }

    /// Lets the replicas spread over all zones. Otherwise a zone keeps its majority, and a namespace that defers keeps its nodes.
    pub fn spread(self, spread: bool) -> SettingsChange {
        SettingsChange(SettingsPatch { spread: Some(spread), ..self.0 })
    }

    /// Sets the zone in which the leader should be.
    pub fn leader_zone(self, leader_zone: Option<Zone>) -> SettingsChange {
        SettingsChange(SettingsPatch { leader_zone: Some(leader_zone), ..self.0 })
    }
}

impl Admin {
    /// Returns the settings of a namespace.
    ///
    /// # Errors
    /// [`ClientError`], `NamespaceNotFound` among them.
    pub async fn settings(&self, name: impl AsRef<str>) -> Result<Settings, ClientError> {
        settings::read(&self.handle, &NamespaceName::new(name)?).await.map(Settings::new)
    }

    /// Changes some settings in one step, and returns all. Changes of other settings at the same time hold, too.
    ///
    /// ```no_run
    /// # async fn example(admin: duet_client::Admin) -> Result<(), duet_client::ClientError> {
    /// use duet_client::SettingsChange;
    ///
    /// let change = SettingsChange::default().max_keys(Some(1000)).pinned(true);
    /// let settings = admin.change_settings("orders", change).await?;
    /// assert!(settings.pinned);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError`]. If one value is refused, nothing changes.
    pub async fn change_settings(
        &self,
        name: impl AsRef<str>,
        change: SettingsChange,
    ) -> Result<Settings, ClientError> {
        settings::change(&self.handle, &NamespaceName::new(name)?, &change.0).await.map(Settings::new)
    }
}

impl Settings {
    fn new(settings: NamespaceSettings) -> Settings {
        Settings {
            history: settings.retention,
            quota: settings.quota(),
            disk_quota: settings.max_disk,
            recording: settings.policy().recording,
            pinned: settings.pinned,
            protected: settings.protected,
            deferred: settings.deferred,
            one_copy: settings.one_copy,
            placement: settings.placement(),
            spread: settings.spread,
        }
    }
}

/// Returns the request for a patch.
pub(crate) fn change(name: impl AsRef<str>, patch: SettingsPatch) -> Result<proto::Admin, ClientError> {
    Ok(proto::Admin::ChangeSettings { name: NamespaceName::new(name)?, patch: Box::new(patch) })
}
