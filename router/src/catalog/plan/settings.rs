//! Plans that change the settings of a namespace, and the quotas with which new namespaces begin.
//!
//! A patch is applied to the settings in the view, and the plan fails if they have changed since. So of two patches at the
//! same time, the second one is planned again, and both hold.

use duet_gate::Policy;
use duet_proto::{
    Error, NamespaceId, NamespaceName, NamespaceSettings, Pattern, Quota, Retention, SettingGroup, SettingsPatch,
    limits,
};

use super::{Goal, Plan, changing, find, invalid, refuse_system};
use crate::catalog::{Key, NamespaceState, View, old_settings};

/// Plans a patch. If one of its values is refused, nothing changes.
pub(super) fn change(view: &View, name: &NamespaceName, patch: &SettingsPatch) -> Result<Plan, Error> {
    patch.unknown.check("setting")?;
    refuse_system(name)?;
    let record = &find(view, name)?.record;
    let before = view.settings_of(record.id);

    if let Some(Some(Retention::Millis(0) | Retention::Revisions(0))) = patch.retention {
        return Err(invalid("a history has at least one millisecond or one revision".into()));
    }
    if patch.protected == Some(true) && matches!(record.state, NamespaceState::Deleting { .. }) {
        return Err(invalid(format!("{name} is being deleted already")));
    }
    match (&record.state, patch.pinned) {
        (NamespaceState::Switching(_), Some(true)) => {
            Err(invalid(format!("{name} is being switched; pin it when that is complete, or abort the switch")))
        }
        (NamespaceState::Deleting { .. }, Some(_)) => Err(changing(name, "it is being deleted")),
        _ => Ok(store(Plan::new(Goal::Settings(name.clone())), view, name, record.id, &before.patched(patch))),
    }
}

/// Plans to delete the history up to a revision.
pub(super) fn compact(view: &View, name: &NamespaceName, revision: u64) -> Result<Plan, Error> {
    let id = find(view, name)?.record.id;
    let mut settings = view.settings_of(id).clone();
    if settings.retention.is_none() {
        return Err(invalid(format!("{name} keeps no history")));
    }
    settings.compact_to = settings.compact_to.max(revision);
    Ok(store(Plan::new(Goal::History(id)), view, name, id, &settings))
}

/// Adds to a plan that a namespace gets these settings. Call it after the plan's other changes of the namespace.
pub(super) fn store(plan: Plan, view: &View, name: &NamespaceName, id: NamespaceId, new: &NamespaceSettings) -> Plan {
    let plan = plan.if_same_settings(view, id);
    if view.id(name) == Some(id) && new == view.settings_of(id) {
        return plan;
    }
    old_settings::remove(plan.put(Key::Settings(id), new), view, name, id)
}

/// Adds the first settings to the plan that creates a namespace.
pub(super) fn store_first(plan: Plan, view: &View, name: &NamespaceName, id: NamespaceId, automatic: bool) -> Plan {
    let matching = view.defaults().iter().filter(|default| default.pattern.matches(name));
    let default = matching.max_by_key(|default| default.pattern.to_string().replace('*', "").len());
    // A restore brings the saved quotas instead.
    let quotas = default.filter(|_| !view.is_restoring(name)).map(NamespaceSettings::from).unwrap_or_default();

    let plan = plan.compare(Key::DefaultQuotas, view.default_quotas.as_ref().map(|entry| entry.stamp));
    store(plan, view, name, id, &NamespaceSettings { automatic, ..quotas })
}

/// Plans a patch of the default quotas of a pattern.
pub(super) fn change_default_quota(view: &View, pattern: &Pattern, patch: &SettingsPatch) -> Result<Plan, Error> {
    patch.unknown.check("setting")?;
    if !patch.groups().is_subset(&[SettingGroup::Quota, SettingGroup::DiskQuota].into()) {
        return Err(invalid("only quotas have defaults".into()));
    }

    let new = patch.default_quota(pattern, view.defaults());
    let mut all = Vec::from_iter(view.defaults().iter().filter(|old| old.pattern != *pattern).cloned());
    if new.quota != Quota::default() || new.disk.is_some() {
        all.push(new);
        all.sort_by(|one, other| one.pattern.cmp(&other.pattern));
    }
    if all.len() > limits::DEFAULT_QUOTAS {
        return Err(invalid(format!("{} patterns have default quotas already; remove one", limits::DEFAULT_QUOTAS)));
    }

    let plan = Plan::new(Goal::DefaultQuotas);
    if all == view.defaults() {
        return Ok(plan);
    }
    Ok(plan.replace(Key::DefaultQuotas, view.default_quotas.as_ref(), &all))
}

#[cfg(test)]
mod tests {
    use duet_proto::{Admin, History, Mode, Recorded, Safeguards, WhenFull};

    use super::*;
    use crate::catalog::plan::{plan, tests::Store};

    fn name() -> NamespaceName {
        NamespaceName::new("a").unwrap()
    }

    fn with_namespace() -> Store {
        let mut store = Store::founded();
        let create =
            Admin::CreateNamespace { name: name(), mode: Mode::Strong, replicas: None, members: vec![], copies: 1 };
        store.admin(&create).unwrap();
        store
    }

    fn settings(store: &Store) -> NamespaceSettings {
        store.view().settings_of(store.record("a").id).clone()
    }

    fn apply(store: &mut Store, patch: &SettingsPatch) {
        let plan = change(&store.view(), &name(), patch).unwrap();
        assert!(store.commit(&plan));
    }

    /// Returns a patch for each setting.
    fn patches() -> [SettingsPatch; 11] {
        let nothing = SettingsPatch::default;
        [
            SettingsPatch { retention: Some(Some(Retention::Revisions(1))), ..nothing() },
            SettingsPatch { max_bytes: Some(Some(2)), ..nothing() },
            SettingsPatch { max_keys: Some(Some(3)), ..nothing() },
            SettingsPatch { max_requests: Some(Some(4)), ..nothing() },
            SettingsPatch { max_watches: Some(Some(5)), ..nothing() },
            SettingsPatch { max_disk: Some(Some(6)), ..nothing() },
            SettingsPatch { recorded: Some(Recorded::All), ..nothing() },
            SettingsPatch { when_full: Some(WhenFull::Refuse), ..nothing() },
            SettingsPatch { pinned: Some(true), ..nothing() },
            SettingsPatch { automatic: Some(false), ..nothing() },
            SettingsPatch { leader_zone: Some("east".parse().ok()), ..nothing() },
        ]
    }

    #[test]
    fn two_patches_at_once_both_hold() {
        let all = patches();
        let pairs = all.iter().flat_map(|one| all.iter().map(move |other| [one, other]));
        for patches in pairs {
            let mut store = with_namespace();
            let expected = settings(&store).patched(patches[0]).patched(patches[1]);
            let plans = patches.map(|patch| change(&store.view(), &name(), patch).unwrap());

            for (plan, patch) in plans.iter().zip(patches) {
                if !store.commit(plan) {
                    apply(&mut store, patch);
                }
            }
            assert_eq!(settings(&store), expected);
        }
    }

    #[test]
    fn the_first_change_moves_old_settings_into_one_record() {
        let mut store = with_namespace();
        let id = store.record("a").id;
        let history = History { keep: Retention::Revisions(1), compact_to: 0 };
        let old = Plan::new(Goal::Done)
            .delete(Key::Settings(id))
            .put(Key::History(id), &history)
            .put(Key::DiskQuota(id), &6u64)
            .put(Key::Safeguards(name()), &Safeguards { pinned: true, ..Safeguards::default() });
        assert!(store.commit(&old));
        let before = settings(&store);
        assert_eq!((before.history(), before.max_disk, before.pinned), (Some(history), Some(6), true));

        store.admin(&Admin::Compact { name: name(), revision: 7 }).unwrap();
        assert_eq!(settings(&store), NamespaceSettings { compact_to: 7, ..before });

        let View { old_settings, safeguards, .. } = store.view();
        assert_eq!(old_settings.histories.len() + old_settings.disk_quotas.len() + safeguards.len(), 0);
    }

    #[test]
    fn a_pin_and_a_switch_exclude_each_other() {
        let pin = SettingsPatch { pinned: Some(true), ..SettingsPatch::default() };
        let switch = Admin::SwitchMode { name: name(), to: Mode::Eventual, without: Vec::new() };
        let store = with_namespace();
        let pin = change(&store.view(), &name(), &pin).unwrap();
        let switch = plan(&store.view(), &switch, 0, &[]).unwrap();
        for [first, second] in [[&pin, &switch], [&switch, &pin]] {
            let mut store = store.clone();
            assert!(store.commit(first));
            assert!(!store.commit(second));
        }
    }
}
