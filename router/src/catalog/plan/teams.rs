//! Plans that change rights.

use duet_gate::Policy;
use duet_proto::{Error, Level, NamespaceId, NamespaceName, PasswordHash, RightsChange, RightsTable};

use super::{Goal, Plan, find, level, refuse_system, safeguards};
use crate::catalog::{Key, View};

/// Plans a change of the rights table of a namespace, or of the cluster.
pub(super) fn change_rights(view: &View, name: Option<&NamespaceName>, change: &RightsChange) -> Result<Plan, Error> {
    let (id, plan) = begin(view, name, Goal::Done)?;
    match (name, change) {
        (None, RightsChange::DeleteUser(user)) => delete_everywhere(plan, view, user, change),
        _ => change_table(plan, view, id, name, change),
    }
}

fn change_table(
    plan: Plan,
    view: &View,
    id: NamespaceId,
    name: Option<&NamespaceName>,
    change: &RightsChange,
) -> Result<Plan, Error> {
    let nothing = RightsTable::default();
    let before = view.rights_table(id).unwrap_or(&nothing);
    let after = duet_gate::changed(before, name, change)?;
    if after.users.values().filter_map(|user| user.password.as_ref()).any(PasswordHash::is_of_key) {
        level::needs(view, Level::TIED_USERS, "users that are tied to a key")?;
    }
    let plan = if after == *before { plan } else { plan.replace(Key::Rights(id), view.realms.get(&id), &after) };
    Ok(match before.closed && !after.closed {
        true => safeguards::end_tokens(plan, view, name.unwrap_or(&NamespaceName::system())),
        false => plan,
    })
}

/// Plans to delete a user of the cluster. A user without a password in the rights table of a namespace is the same person.
/// Tables can be large, so each transaction changes one of them, and that of the cluster comes last.
fn delete_everywhere(plan: Plan, view: &View, user: &str, change: &RightsChange) -> Result<Plan, Error> {
    let has_user = |table: &RightsTable| table.users.get(user).is_some_and(|user| user.password.is_none());
    let mut names = view.rights_tables().into_iter().filter(|(_, table)| has_user(table)).map(|(name, _)| name);
    let Some(name) = names.next() else { return change_table(plan, view, NamespaceId::SYSTEM, None, change) };
    let is_last = names.next().is_none() && !view.cluster().is_some_and(|table| table.users.contains_key(user));
    let (id, plan) = begin(view, Some(name), if is_last { Goal::Done } else { Goal::Again })?;
    change_table(plan, view, id, Some(name), change)
}

/// Returns the id of a namespace, and a plan that fails if the namespace is deleted meanwhile.
fn begin(view: &View, name: Option<&NamespaceName>, goal: Goal) -> Result<(NamespaceId, Plan), Error> {
    level::needs(view, Level::TEAMS, "permissions and quotas")?;
    let Some(name) = name else { return Ok((NamespaceId::SYSTEM, Plan::new(goal))) };
    refuse_system(name)?;
    let entry = find(view, name)?;
    Ok((entry.record.id, Plan::new(goal).compare(Key::Namespace(name.clone()), Some(entry.stamp))))
}
