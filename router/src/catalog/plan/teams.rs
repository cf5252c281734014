//! Plans that change rights.

use duet_gate::Policy;
use duet_proto::{Error, NamespaceId, NamespaceName, RightsChange, RightsFault, RightsTable};

use super::{Goal, Plan, enrolment, find, refuse_system, safeguards};
use crate::catalog::{Key, View};

/// Adds a closed rights table to the plan that creates the catalog. So a new cluster is never open. The table has the
/// revision 0, so a restore may still bring its users.
pub(crate) fn close_new_cluster(founding: Plan) -> Plan {
    founding.put(Key::Rights(NamespaceId::SYSTEM), &RightsTable { closed: true, ..RightsTable::default() })
}

/// Plans a change of the rights table of a namespace, or of the cluster.
pub(super) fn change_rights(view: &View, name: Option<&NamespaceName>, change: &RightsChange) -> Result<Plan, Error> {
    if let (None, RightsChange::AddUser(user, Some(_)) | RightsChange::SetPassword(user, Some(_))) = (name, change)
        && view.sites().contains(user.as_str())
    {
        return Err(Error::InvalidRequest { why: format!("{user} is a site; give the user another name") });
    }
    let (id, plan) = begin(view, name, Goal::Done)?;
    change_table(plan, view, id, name, change)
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
    let plan = if after == *before { plan } else { plan.replace(Key::Rights(id), view.realms.get(&id), &after) };
    Ok(match before.closed && !after.closed {
        true => safeguards::end_tokens(plan, view, name.unwrap_or(&NamespaceName::system())),
        false => plan,
    })
}

/// Plans to end all that a name can do: its password, its tokens and its grants, and then its keys and invitations. Returns
/// `None` if the cluster does not know the name.
///
/// A user without a password in the rights table of a namespace is the same person. Tables can be large, so each transaction
/// changes one of them. The keys come last, because administrators who withdraw themselves lose their connection then.
/// Those of a site come first: it would drop its copies without its grants, and refuse its waiting writes.
pub(super) fn withdraw(view: &View, user: &str, now_ms: u64) -> Result<Option<Plan>, Error> {
    let keys = enrolment::revoke_client(view, user, None, now_ms);
    if view.sites().contains(user) {
        return Ok(keys);
    }
    let has_user = |table: &RightsTable| table.users.get(user).is_some_and(|user| user.password.is_none());
    let of_namespaces = view.rights_tables().into_iter().filter(|(_, table)| has_user(table));
    let of_cluster = view.cluster().filter(|table| table.users.contains_key(user)).map(|_| None);
    let mut tables = of_namespaces.map(|(name, _)| Some(name)).chain(of_cluster);
    let Some(name) = tables.next() else { return Ok(keys) };

    let is_last = tables.next().is_none() && keys.is_none();
    let (id, plan) = begin(view, name, if is_last { Goal::Done } else { Goal::Again })?;
    change_table(plan, view, id, name, &RightsChange::DeleteUser(user.into())).map(Some)
}

/// Plans to delete a user of the cluster.
pub(super) fn delete_user(view: &View, user: &str, now_ms: u64) -> Result<Plan, Error> {
    withdraw(view, user, now_ms)?.ok_or_else(|| RightsFault::UserNotFound(user.into()).into())
}

/// Returns the id of a namespace, and a plan that fails if the namespace is deleted meanwhile.
fn begin(view: &View, name: Option<&NamespaceName>, goal: Goal) -> Result<(NamespaceId, Plan), Error> {
    let Some(name) = name else { return Ok((NamespaceId::SYSTEM, Plan::new(goal))) };
    refuse_system(name)?;
    let entry = find(view, name)?;
    Ok((entry.record.id, Plan::new(goal).compare(Key::Namespace(name.clone()), Some(entry.stamp))))
}

#[cfg(test)]
mod tests {
    use duet_proto::{
        Role,
        enrolment::{EnrolledKey, Fingerprint, KeyOwner},
    };

    use super::*;
    use crate::catalog::plan::tests::Store;

    #[test]
    fn a_site_loses_its_key_before_its_grants_and_a_client_after_them() {
        for (role, first) in [(Role::Site, (false, true)), (Role::Client, (true, false))] {
            let mut store = Store::founded();
            let owner = KeyOwner::Client { name: "shop".into(), role };
            let key = EnrolledKey { owner, invitation: None, since_ms: 0, revoked: false };
            assert!(store.commit(&Plan::new(Goal::Done).put(Key::Enrolled(Fingerprint::of(b"key")), &key)));
            let added = change_rights(&store.view(), None, &RightsChange::AddUser("shop".into(), None)).unwrap();
            assert!(store.commit(&added));

            let mut step = || {
                assert!(store.commit(&withdraw(&store.view(), "shop", 0).unwrap().unwrap()));
                let view = store.view();
                let has_key = view.enrolled.values().any(|entry| !entry.record.revoked);
                (has_key, view.cluster().is_some_and(|table| table.users.contains_key("shop")))
            };
            assert_eq!([step(), step()], [first, (false, false)]);
        }
    }
}
