//! The effective rights of users: their grants in all rights tables together.

use std::collections::BTreeSet;

use duet_client::Client;
use duet_command::{
    failure::Failure,
    output::{Printer, say, table},
};
use duet_proto::{Grant, KeyRange, NamedRightsTable, NamespaceName, Pattern, Right, RightsTable, User};
use duet_report::text::escape;
use serde_json::json;

use super::listing::{GrantRow, cells};
use crate::args::Named;

/// A grant that applies to a user, and its source.
struct Effective<'a> {
    grant: Grant,
    /// The namespace whose rights table has it, or `None` for the cluster.
    of: Option<&'a NamespaceName>,
    role: &'a str,
}

/// Returns the entries that are one person. A namespace's user with a password is a separate account, which `within`
/// selects. One without a password is the certificate, or the cluster's user, of that name.
fn entries<'a>(
    tables: &'a [NamedRightsTable],
    name: &str,
    within: Option<&NamespaceName>,
) -> Vec<(&'a NamedRightsTable, &'a User)> {
    let all = tables.iter().filter_map(|part| Some((part, part.realm.users.get(name)?)));
    let (separate, shared): (Vec<_>, Vec<_>) =
        all.partition(|(part, user)| part.namespace.is_some() && user.password.is_some());
    match separate.into_iter().find(|(part, _)| part.namespace.as_ref() == within) {
        Some(account) => vec![account],
        None => shared,
    }
}

fn grants<'a>(tables: &'a [NamedRightsTable], name: &str, within: Option<&NamespaceName>) -> Vec<Effective<'a>> {
    let mut found = Vec::new();
    for (NamedRightsTable { namespace, realm }, user) in entries(tables, name, within) {
        for role in &user.roles {
            let root = namespace.as_ref().filter(|_| role == RightsTable::ROOT);
            let root = root.map(|name| Grant {
                namespaces: name.into(),
                range: KeyRange::all(),
                rights: [Right::Admin].into(),
            });
            let granted = root.into_iter().chain(realm.roles.get(role).into_iter().flatten().cloned());
            found.extend(granted.map(|grant| Effective { grant, of: namespace.as_ref(), role }));
        }
    }
    found
}

/// Returns the separate accounts with a name, as `NAMESPACE/USER`.
fn accounts(tables: &[NamedRightsTable], name: &str) -> Vec<String> {
    let has_account =
        |part: &&NamedRightsTable| part.realm.users.get(name).is_some_and(|user| user.password.is_some());
    let names = tables.iter().filter(has_account).filter_map(|part| part.namespace.as_ref());
    names.map(|namespace| format!("{namespace}/{}", escape(name.as_bytes()))).collect()
}

fn render(grants: &[Effective<'_>]) -> String {
    let row = |it: &Effective<'_>| {
        [cells(&it.grant), vec![it.role.into(), it.of.map_or("cluster", NamespaceName::as_str).into()]].concat()
    };
    table(&["NAMESPACES", "PERMISSIONS", "KEYS", "ROLE", "OF"], grants.iter().map(row))
}

/// Runs `duet user show`.
pub(super) async fn show(
    client: &Client,
    Named { name, namespace }: &Named,
    printer: Printer,
) -> Result<(), Failure> {
    let tables = client.admin().rights(namespace.as_ref().map(NamespaceName::as_str)).await?;
    let others = if namespace.is_some() { Vec::new() } else { accounts(&tables, name) };
    if entries(&tables, name, namespace.as_ref()).is_empty() && others.is_empty() {
        return Err(Failure::not_found(format!("there is no user {name:?} that you may see")));
    }
    let grants = grants(&tables, name, namespace.as_ref());
    let closed =
        tables.iter().any(|part| part.realm.closed && (part.namespace.is_none() || part.namespace == *namespace));
    let rows = grants.iter().map(|it| json!({ "grant": GrantRow::of(&it.grant), "role": it.role, "of": it.of }));
    let document = json!({ "user": name, "namespace": namespace, "closed": closed, "grants": Vec::from_iter(rows), "accounts": others });
    printer.answer(&document, || {
        let mut text = if grants.is_empty() { "no grants\n".into() } else { render(&grants) };
        if !closed {
            text += "beyond that, every client can read and write each namespace that is not closed\n";
        }
        if !others.is_empty() {
            text += &format!("separate accounts with this name, which --in shows: {}\n", others.join(", "));
        }
        text
    })
}

/// Names the access that is left after a user was deleted.
pub(super) async fn after_delete(client: &Client, Named { name, namespace }: &Named) {
    let Ok(tables) = client.admin().rights(namespace.as_ref().map(NamespaceName::as_str)).await else { return };
    let others = accounts(&tables, name);
    let left = grants(&tables, name, None);
    if !others.is_empty() {
        say(format!(
            "these accounts have passwords of their own and remain; delete them with --in: {}",
            others.join(", ")
        ));
    }
    if !left.is_empty() {
        say(format!("the cluster's user of this name still has these permissions:\n\n{}", render(&left)));
    }
}

/// Names the grants of a user that may still give access to the namespaces of a revoked grant.
pub(super) async fn after_revoke(client: &Client, user: &str, revoked: &Grant) {
    let Ok(tables) = client.admin().rights(None).await else { return };
    let mut left = grants(&tables, user, None);
    left.retain(|it| may_overlap(&it.grant.namespaces, &revoked.namespaces));
    if !left.is_empty() {
        say(format!("{} still has these permissions:\n\n{}", escape(user.as_bytes()), render(&left)));
    }
}

/// Returns `false` if no namespace matches both patterns.
fn may_overlap(one: &Pattern, other: &Pattern) -> bool {
    let beginning = |pattern: &Pattern| pattern.to_string().split('*').next().unwrap_or_default().to_owned();
    match (one.name(), other.name()) {
        (Some(name), _) => other.matches(&name),
        (_, Some(name)) => one.matches(&name),
        _ => beginning(one).starts_with(&beginning(other)) || beginning(other).starts_with(&beginning(one)),
    }
}

/// Names the users that keep access after a close. While a namespace was open, any of its clients could make itself root.
pub(super) fn keeping(tables: &[NamedRightsTable]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for NamedRightsTable { namespace, realm } in tables {
        for (name, user) in realm.users.iter().filter(|(_, user)| !user.roles.is_empty()) {
            let name = escape(name.as_bytes());
            names.insert(match namespace {
                Some(namespace) if user.roles.contains(RightsTable::ROOT) => format!("{name} (root of {namespace})"),
                Some(namespace) if user.password.is_some() => format!("{namespace}/{name}"),
                _ => name,
            });
        }
    }
    names
}
