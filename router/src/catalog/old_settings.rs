//! Reads the settings of a namespace, as the feature levels 2 to 4 have stored them:
//!
//! | key | settings |
//! | --- | --- |
//! | `h/` | the history |
//! | `q/` | quotas, and the record of requests |
//! | `b/` | the quota of disk space |
//! | `g/` | the pin, among the safeguards |
//! | `s/` | the placement, within the entry of the namespace |
//!
//! The next change of a setting moves all of them into one record.

use std::sync::Arc;

use duet_proto::{History, NamespaceId, NamespaceName, NamespacePolicy, NamespaceSettings, Safeguards};
use imbl::OrdMap;

use super::{Entry, Key, NamespaceRecord, View, plan::Plan};

/// These keys in a view.
#[derive(Clone, Debug, Default)]
pub(crate) struct OldSettings {
    pub(super) histories: OrdMap<NamespaceId, Entry<History>>,
    pub(super) policies: OrdMap<NamespaceId, Entry<NamespacePolicy>>,
    pub(super) disk_quotas: OrdMap<NamespaceId, Entry<u64>>,
    /// The settings that all five keys give.
    pub(super) joined: OrdMap<NamespaceId, Arc<NamespaceSettings>>,
}

/// Joins the keys of a namespace again, after one of them has changed.
pub(super) fn rejoin(view: &mut View, id: NamespaceId) {
    let Some((name, record)) = view.by_id(id).filter(|_| !view.settings.contains_key(&id)) else {
        view.old_settings.joined.remove(&id);
        return;
    };
    let settings = NamespaceSettings::of_parts(
        view.old_settings.histories.get(&id).map(|entry| *entry.record),
        view.old_settings.policies.get(&id).map(|entry| *entry.record).unwrap_or_default(),
        view.old_settings.disk_quotas.get(&id).map(|entry| *entry.record),
        view.safeguards.get(name).is_some_and(|entry| entry.record.pinned),
        record.extension.placement.clone(),
    );
    view.old_settings.joined.insert(id, Arc::new(settings));
}

/// Adds to a plan that the keys lose their settings. The plan fails if any of the keys has changed meanwhile.
pub(super) fn remove(plan: Plan, view: &View, name: &NamespaceName, id: NamespaceId) -> Plan {
    let without_pin = |before: Option<Safeguards>| {
        let after = Safeguards { pinned: false, ..before? };
        (after != Safeguards::default()).then_some(after)
    };
    let without_placement = |mut record: NamespaceRecord| {
        record.extension.placement = NamespaceSettings::default().placement();
        record
    };
    plan.amend(Key::History(id), view.old_settings.histories.get(&id), |_| None)
        .amend(Key::Policy(id), view.old_settings.policies.get(&id), |_| None)
        .amend(Key::DiskQuota(id), view.old_settings.disk_quotas.get(&id), |_| None)
        .amend(Key::Safeguards(name.clone()), view.safeguards.get(name), without_pin)
        .amend(Key::Namespace(name.clone()), view.namespace(name), |record| record.map(without_placement))
}
