//! `duet user list` and `duet role list`.

use std::collections::BTreeMap;

use duet_client::Client;
use duet_command::{
    failure::Failure,
    output::{Printer, table},
};
use duet_proto::{Grantee, NamedRightsTable, NamespaceName};
use serde_json::json;

use super::listing::proof;

pub(super) async fn users(client: &Client, only: Option<&NamespaceName>, printer: Printer) -> Result<(), Failure> {
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for NamedRightsTable { namespace, realm } in tables(client, only).await? {
        for (name, user) in &realm.users {
            let roles = Vec::from_iter(user.roles.iter().map(String::as_str).filter(|role| !is_own(role, name)));
            rows.push(vec![name.clone(), owner(namespace.as_ref()), proof(user).into(), roles.join(" ")]);
            documents.push(json!({ "name": name, "namespace": namespace, "proof": proof(user), "roles": roles }));
        }
    }
    printer.answer(&json!({ "users": documents }), || table(&["USER", "OF", "PROOF", "ROLES"], rows))
}

pub(super) async fn roles(client: &Client, only: Option<&NamespaceName>, printer: Printer) -> Result<(), Failure> {
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for NamedRightsTable { namespace, realm } in tables(client, only).await? {
        let mut holders = BTreeMap::from_iter(realm.roles.keys().map(|role| (role, Vec::new())));
        for (name, user) in &realm.users {
            user.roles.iter().for_each(|role| holders.entry(role).or_default().push(name.as_str()));
        }
        for (name, users) in
            holders.into_iter().filter(|(role, users)| !matches!(users[..], [user] if is_own(role, user)))
        {
            rows.push(vec![name.clone(), owner(namespace.as_ref()), users.join(" ")]);
            documents.push(json!({ "name": name, "namespace": namespace, "users": users }));
        }
    }
    printer.answer(&json!({ "roles": documents }), || table(&["ROLE", "OF", "USERS"], rows))
}

async fn tables(client: &Client, only: Option<&NamespaceName>) -> Result<Vec<NamedRightsTable>, Failure> {
    let mut tables = client.admin().rights(only.map(NamespaceName::as_str)).await?;
    tables.retain(|table| only.is_none() || table.namespace.as_ref() == only);
    Ok(tables)
}

/// Returns whether a role only stands for the grants of one user.
fn is_own(role: &str, user: &str) -> bool {
    role == Grantee::User(user.into()).role()
}

fn owner(namespace: Option<&NamespaceName>) -> String {
    namespace.map_or("cluster", NamespaceName::as_str).into()
}
