//! Plans that change rights and policies.

use duet_gate::Policy;
use duet_proto::{Error, Level, NamespaceId, NamespaceName, NamespacePolicy, RightsChange, RightsTable};

use super::{Goal, Plan, find, level, protect};
use crate::catalog::{Key, View};

/// Plans a change of the rights table of a namespace, or of the cluster.
pub(super) fn change_rights(view: &View, name: Option<&NamespaceName>, change: &RightsChange) -> Result<Plan, Error> {
    let (id, plan) = begin(view, name, |_| Goal::Done)?;
    let nothing = RightsTable::default();
    let before = view.rights_table(id).unwrap_or(&nothing);
    let after = duet_gate::changed(before, name, change)?;
    Ok(if after == *before { plan } else { plan.replace(Key::Rights(id), view.realms.get(&id), &after) })
}

/// Plans a change of the policy of a namespace.
pub(super) fn change_terms(
    view: &View,
    name: &NamespaceName,
    change: impl FnOnce(NamespacePolicy) -> NamespacePolicy,
) -> Result<Plan, Error> {
    let (id, plan) = begin(view, Some(name), Goal::Policy)?;
    let after = change(view.namespace_policy(id));
    Ok(if after == view.namespace_policy(id) {
        plan
    } else {
        plan.replace(Key::Policy(id), view.terms.get(&id), &after)
    })
}

/// Returns the id of a namespace, and a plan that fails if the namespace is deleted meanwhile.
fn begin(
    view: &View,
    name: Option<&NamespaceName>,
    goal: fn(NamespaceId) -> Goal,
) -> Result<(NamespaceId, Plan), Error> {
    level::needs(view, Level::TEAMS, "rights and quotas")?;
    let Some(name) = name else { return Ok((NamespaceId::SYSTEM, Plan::new(goal(NamespaceId::SYSTEM)))) };
    protect(name)?;
    let entry = find(view, name)?;
    Ok((entry.record.id, Plan::new(goal(entry.record.id)).compare(Key::Namespace(name.clone()), Some(entry.stamp))))
}
