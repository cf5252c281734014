//! The settings of a namespace, as the feature levels 2 to 4 store them:
//!
//! | key | settings |
//! | --- | --- |
//! | `h/` | the history |
//! | `q/` | quotas, and the record of requests |
//! | `b/` | the quota of disk space |
//! | `g/` | the pin, among the safeguards |
//! | `s/` | the placement, within the entry of the namespace |
//!
//! From level 5 on, the first change of a setting moves all of them into one record. These keys no longer count then.

use std::sync::Arc;

use duet_proto::{History, NamespaceId, NamespaceName, NamespacePolicy, NamespaceSettings, Safeguards};
use imbl::OrdMap;

use super::{Entry, Key, NamespaceRecord, View, plan::Plan};

/// The released keys in a view.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReleasedSettings {
    pub(super) histories: OrdMap<NamespaceId, Entry<History>>,
    pub(super) policies: OrdMap<NamespaceId, Entry<NamespacePolicy>>,
    pub(super) disk_quotas: OrdMap<NamespaceId, Entry<u64>>,
    /// The settings that all five keys give.
    pub(super) joined: OrdMap<NamespaceId, Arc<NamespaceSettings>>,
}

/// Joins the keys of a namespace again, after one of them has changed.
pub(super) fn rejoin(view: &mut View, id: NamespaceId) {
    let Some((name, record)) = view.by_id(id).filter(|_| !view.settings.contains_key(&id)) else {
        view.released.joined.remove(&id);
        return;
    };
    let settings = NamespaceSettings::of_parts(
        view.released.histories.get(&id).map(|entry| *entry.record),
        view.released.policies.get(&id).map(|entry| *entry.record).unwrap_or_default(),
        view.released.disk_quotas.get(&id).map(|entry| *entry.record),
        view.safeguards.get(name).is_some_and(|entry| entry.record.pinned),
        record.extension.placement.clone(),
    );
    view.released.joined.insert(id, Arc::new(settings));
}

/// Adds to a plan that the keys get these settings. The plan fails if any of the keys has changed meanwhile.
pub(super) fn store(plan: Plan, view: &View, name: &NamespaceName, id: NamespaceId, new: &NamespaceSettings) -> Plan {
    let policy = Some(new.policy()).filter(|policy| *policy != NamespacePolicy::default());
    let with_pin = |before: Option<Safeguards>| {
        let after = Safeguards { pinned: new.pinned, ..before.unwrap_or_default() };
        (after != Safeguards::default()).then_some(after)
    };
    let with_placement = |mut record: NamespaceRecord| {
        record.extension.placement = new.placement();
        record
    };
    plan.amend(Key::History(id), view.released.histories.get(&id), |_| new.history())
        .amend(Key::Policy(id), view.released.policies.get(&id), |_| policy)
        .amend(Key::DiskQuota(id), view.released.disk_quotas.get(&id), |_| new.max_disk)
        .amend(Key::Safeguards(name.clone()), view.safeguards.get(name), with_pin)
        .amend(Key::Namespace(name.clone()), view.namespace(name), |record| record.map(with_placement))
}
