//! Plans that change the [`Safeguards`] of a namespace.

use duet_proto::{Error, Mode, NamespaceName, Safeguards, revision};

use super::{Goal, Plan, changing, find, invalid, refuse_system};
use crate::catalog::{Key, NamespaceState, View};

/// The revision of an eventual namespace may be this far ahead of the cluster's time, in milliseconds. It stands still until
/// that time.
const EVENTUAL_AHEAD_MS: u64 = 60_000;
/// The same for a strong namespace, which goes on counting. A day covers clocks that were set to a wrong time zone.
const STRONG_AHEAD_MS: u64 = 86_400_000;

/// Plans the beginning or the end of a restore. The namespace need not exist yet.
pub(super) fn set_restoring(view: &View, name: &NamespaceName, restoring: bool) -> Result<Plan, Error> {
    change(view, name, |before| Safeguards { restoring, ..before })
}

/// Plans to raise the revision of a namespace above `above`, and above that of the present time.
pub(super) fn raise_revision(view: &View, name: &NamespaceName, above: u64, now_ms: u64) -> Result<Plan, Error> {
    let ahead_ms = match find(view, name)?.record.mode {
        Mode::Strong => STRONG_AHEAD_MS,
        Mode::Eventual => EVENTUAL_AHEAD_MS,
    };
    let most = revision::of_time(now_ms.saturating_add(ahead_ms));
    if above > most {
        return Err(invalid(format!(
            "revision {above} is too high; at this time, the highest possible one is {most}"
        )));
    }
    change(view, name, |before| Safeguards {
        first_revision: revision::above(above, now_ms).max(before.first_revision),
        ..before
    })
}

/// Adds to the plan of a switch that it fails if the namespace is pinned.
pub(super) fn unless_pinned(plan: Plan, view: &View, name: &NamespaceName) -> Result<Plan, Error> {
    if plan.then.is_empty() {
        return Ok(plan);
    }
    if view.safeguards_of(name).pinned {
        return Err(invalid(format!("{name} is pinned to its mode; to allow switches, run: duet ns unpin {name}")));
    }
    let plan = plan.if_same_settings(view, find(view, name)?.record.id);
    Ok(plan.compare(Key::Safeguards(name.clone()), view.safeguards.get(name).map(|entry| entry.stamp)))
}

/// Refuses to delete or replace a protected namespace.
pub(super) fn check_unprotected(view: &View, name: &NamespaceName) -> Result<(), Error> {
    if view.namespace(name).is_some_and(|entry| view.settings_of(entry.record.id).protected) {
        return Err(invalid(format!(
            "{name} is protected; to delete or replace it, first run: duet ns unprotect {name}"
        )));
    }
    Ok(())
}

/// Adds to a plan that the tokens of a rights table's users end.
pub(super) fn end_tokens(plan: Plan, view: &View, name: &NamespaceName) -> Plan {
    let before = view.stored_safeguards(name);
    let after = Safeguards { token_generation: before.token_generation + 1, ..before };
    plan.replace(Key::Safeguards(name.clone()), view.safeguards.get(name), &after)
}

fn change(view: &View, name: &NamespaceName, change: impl FnOnce(Safeguards) -> Safeguards) -> Result<Plan, Error> {
    refuse_system(name)?;
    let namespace = view.namespace(name);
    // The end of the deletion would take the entry with it.
    if namespace.is_some_and(|entry| matches!(entry.record.state, NamespaceState::Deleting { .. })) {
        return Err(changing(name, "it is being deleted"));
    }
    let key = Key::Safeguards(name.clone());
    let before = view.stored_safeguards(name);
    let after = change(before);
    let entry = view.safeguards.get(name);
    let plan = Plan::new(Goal::Safeguards(name.clone()));
    if after == before {
        return Ok(plan);
    }
    let plan = plan.compare(Key::Namespace(name.clone()), namespace.map(|entry| entry.stamp));
    Ok(match after == Safeguards::default() {
        true => plan.compare(key.clone(), entry.map(|entry| entry.stamp)).delete(key),
        false => plan.replace(key, entry, &after),
    })
}
