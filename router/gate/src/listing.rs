//! The part of the table of rights that a client sees.

use std::collections::BTreeSet;

use duet_proto::{
    Grant, KeyRange, NamedRightsTable, NamespaceName, PasswordHash, Requester, Right, RightsTable, Role, User, Who,
    Whoami,
};

use crate::{
    Policy, needs,
    privileges::{Privileges, users},
};

/// Returns the rights tables as a client sees them. With `only`, these are the rights table of one namespace, and the grants for it in the
/// rights table of the cluster.
///
/// A user sees its own roles, and the grants that it administers. Only an administrator of the cluster sees the hashes of
/// passwords.
#[must_use]
pub fn shown(policy: &dyn Policy, requester: &Requester, only: Option<&NamespaceName>) -> Vec<NamedRightsTable> {
    let who = &requester.who;
    let nothing = RightsTable::default();
    let rules = requester.rules_cluster();
    let cluster = policy.cluster().unwrap_or(&nothing);
    let administered = |name: &NamespaceName| {
        let privileges = Privileges::granted(policy, who, name);
        let all = rules || matches!(who, Who::Guest(guest) if guest.namespace == *name && !policy.is_closed(name));
        move |range: &KeyRange| all || privileges.covers(Right::Admin, range)
    };
    let shared = match only {
        None if rules => cluster.clone(),
        None => part(cluster, users(who, Some(cluster), None)[0], |_, own| own),
        Some(name) => {
            let administers = administered(name);
            let me = users(who, Some(cluster), policy.rights_table_of(name))[0];
            part(cluster, me, |grant, own| grant.namespaces.matches(name) && (own || administers(&grant.range)))
        }
    };
    let tables = only.map_or_else(
        || policy.rights_tables(),
        |name| vec![(name, policy.rights_table_of(name).unwrap_or(&nothing))],
    );
    let own = tables.into_iter().filter_map(|(name, table)| {
        let administers = administered(name);
        let me = users(who, Some(cluster), Some(table))[1];
        let table = match administers(&needs::ALL) {
            true if rules => table.clone(),
            true => RightsTable {
                users: table.users.iter().map(|(name, user)| (name.clone(), hidden(user))).collect(),
                ..table.clone()
            },
            false => Some(part(table, me, |grant, own| own || administers(&grant.range)))
                .filter(|part| !part.users.is_empty())?,
        };
        Some(NamedRightsTable { namespace: Some(name.clone()), realm: table })
    });
    [NamedRightsTable { namespace: None, realm: shared }].into_iter().chain(own).collect()
}

/// Returns the rights table that a copy of a namespace takes along, so that a closed namespace comes back closed.
///
/// Only an administrator of a closed namespace gets its users, with the hashes of their passwords. The users of the cluster
/// are left out, because their passwords also open other namespaces.
#[must_use]
pub fn exported(policy: &dyn Policy, requester: &Requester, name: &NamespaceName) -> RightsTable {
    let closed = policy.is_closed(name);
    let administers = Privileges::granted(policy, &requester.who, name).covers(Right::Admin, &needs::ALL);
    let own = policy.rights_table_of(name).filter(|_| closed && administers);
    RightsTable { closed, ..own.cloned().unwrap_or_default() }
}

/// Returns the chosen grants with their roles and users. `chosen` learns whether a grant is one of `me`.
fn part(table: &RightsTable, me: Option<&User>, chosen: impl Fn(&Grant, bool) -> bool) -> RightsTable {
    let mut part = RightsTable { closed: table.closed, revision: table.revision, ..RightsTable::default() };
    for (role, grants) in &table.roles {
        let own = me.is_some_and(|me| me.roles.contains(role));
        let found: Vec<Grant> = grants.iter().filter(|grant| chosen(grant, own)).cloned().collect();
        if !found.is_empty() || own && grants.is_empty() {
            part.roles.insert(role.clone(), found);
        }
    }
    for (name, user) in &table.users {
        let is_me = me.is_some_and(|me| std::ptr::eq(me, user));
        let is_seen = |role: &&String| {
            part.roles.get(*role).is_some_and(|grants| is_me || grants.iter().any(|grant| chosen(grant, false)))
        };
        let roles: BTreeSet<String> = user.roles.iter().filter(is_seen).cloned().collect();
        if is_me || !roles.is_empty() {
            part.users.insert(name.clone(), User { roles, ..hidden(user) });
        }
    }
    part
}

fn hidden(user: &User) -> User {
    let hide = |hash: &PasswordHash| if hash.is_of_key() { hash.clone() } else { PasswordHash::default() };
    User { password: user.password.as_ref().map(hide), roles: user.roles.clone() }
}

/// Returns a client's user, and all its grants.
#[must_use]
pub fn whoami(policy: &dyn Policy, requester: &Requester) -> Whoami {
    let who = &requester.who;
    let cluster = policy.cluster();
    let of = |table: &RightsTable, user: &User| -> Vec<Grant> {
        user.roles.iter().filter_map(|role| table.roles.get(role)).flatten().cloned().collect()
    };
    let mut grants = cluster.zip(users(who, cluster, None)[0]).map_or(Vec::new(), |(table, user)| of(table, user));
    for (name, table) in policy.rights_tables() {
        let Some(user) = users(who, cluster, Some(table))[1] else { continue };
        let root = || Grant { namespaces: name.into(), range: KeyRange::all(), rights: [Right::Admin].into() };
        grants.extend(user.roles.contains(RightsTable::ROOT).then(root).into_iter().chain(of(table, user)));
    }
    Whoami {
        user: requester.user().map_or_else(|| requester.to_string(), ToOwned::to_owned),
        certificate: if requester.rules_cluster() { Role::Admin } else { Role::Client },
        closed: cluster.is_some_and(|table| table.closed),
        grants,
    }
}
