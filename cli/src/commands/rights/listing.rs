//! The table of rights as text and as JSON.

use std::collections::BTreeSet;

use duet_client::{Client, User};
use duet_command::{
    failure::Failure,
    output::{Printer, label, table},
};
use duet_proto::{Grant, Grantee, KeyRange, NamedRightsTable, NamespaceName, Pattern, Right, RightsTable, Role};
use duet_report::{status::word, text::Text};
use serde::Serialize;
use serde_json::json;

/// A grant in a JSON document.
#[derive(Serialize)]
pub(super) struct GrantRow<'a> {
    namespaces: &'a Pattern,
    /// The earlier name of `permissions`.
    rights: &'a BTreeSet<Right>,
    start: Text,
    end: Option<Text>,
    permissions: &'a BTreeSet<Right>,
}

impl GrantRow<'_> {
    pub(super) fn of(Grant { namespaces, range, rights }: &Grant) -> GrantRow<'_> {
        GrantRow {
            namespaces,
            rights,
            start: Text(range.start.clone()),
            end: range.end.clone().map(Text),
            permissions: rights,
        }
    }
}

pub(super) fn cells(Grant { namespaces, range, rights }: &Grant) -> Vec<String> {
    vec![namespaces.to_string(), rights.iter().map(word).collect::<Vec<_>>().join(" "), range.describe()]
}

/// Runs `duet whoami`.
pub(in crate::commands) async fn whoami(client: &Client, printer: Printer) -> Result<(), Failure> {
    let me = client.whoami().await?;
    let grants: Vec<_> = me.grants.iter().map(GrantRow::of).collect();
    let document = json!({ "user": me.user, "certificate": me.certificate, "closed": me.closed, "grants": grants });
    printer.answer(&document, || {
        let more = match me.certificate {
            Role::Admin => "its certificate has the role admin, which permits everything",
            _ if !me.closed => "it can read and write every namespace that is not closed",
            _ if me.grants.is_empty() => "the cluster is closed, and it has no grant",
            _ => "the cluster is closed, so it has only its grants",
        };
        let grants = if me.grants.is_empty() {
            String::new()
        } else {
            format!("\n{}", table(&["NAMESPACES", label("PERMISSIONS"), "KEYS"], me.grants.iter().map(cells)))
        };
        format!("user {}: {more}\n{grants}", me.user)
    })
}

/// Returns the way in which a user proves its name.
pub(super) fn proof(user: &User) -> &'static str {
    match &user.password {
        Some(hash) if hash.is_of_key() => "key",
        Some(_) => "password",
        None => "certificate",
    }
}

/// Runs `duet grant list`.
pub(super) async fn list(client: &Client, only: Option<&NamespaceName>, printer: Printer) -> Result<(), Failure> {
    let realms = client.admin().rights(only.map(NamespaceName::as_str)).await?;
    let document = |NamedRightsTable { namespace, realm }: &NamedRightsTable| {
        let users = realm.users.iter().map(|(name, user)| {
            let mut document = json!({ "name": name, "password": proof(user) == "password", "roles": user.roles });
            if proof(user) == "key" {
                document["tied_to_key"] = true.into();
            }
            document
        });
        let roles = realm
            .roles
            .iter()
            .map(|(name, grants)| json!({ "name": name, "grants": Vec::from_iter(grants.iter().map(GrantRow::of)) }));
        json!({ "namespace": namespace, "closed": realm.closed, "users": Vec::from_iter(users), "roles": Vec::from_iter(roles) })
    };
    printer.answer(&json!({ "realms": Vec::from_iter(realms.iter().map(document)) }), || {
        let closed = realms.iter().filter(|part| part.realm.closed);
        let closed: Vec<&str> =
            closed.map(|part| part.namespace.as_ref().map_or("the whole cluster", NamespaceName::as_str)).collect();
        let state = match closed.is_empty() {
            true => "open: every client can read and write".into(),
            false => format!("closed: {}", closed.join(", ")),
        };
        let rows: Vec<_> = realms.iter().flat_map(rows).collect();
        let headers = ["USER", "OF", "PROOF", "ROLE", "NAMESPACES", label("PERMISSIONS"), "KEYS"];
        if rows.is_empty() {
            state + "\nthere are no grants"
        } else {
            format!("{state}\n\n{}", table(&headers, rows))
        }
    })
}

/// Returns a row for each grant of each user, and rows for the roles without a user.
fn rows(NamedRightsTable { namespace, realm }: &NamedRightsTable) -> Vec<Vec<String>> {
    let dash = || "–".to_owned();
    let of = namespace.as_ref().map_or("cluster", NamespaceName::as_str);
    let grants = |role: &str| {
        let root = namespace.as_ref().filter(|_| role == RightsTable::ROOT);
        let root =
            root.map(|name| Grant { namespaces: name.into(), range: KeyRange::all(), rights: [Right::Admin].into() });
        let grants: Vec<_> = root.iter().chain(realm.roles.get(role).into_iter().flatten()).map(cells).collect();
        if grants.is_empty() { vec![vec![dash(); 3]] } else { grants }
    };
    let mut rows = Vec::new();
    let mut add = |user: &str, proof: &str, role: &str, grants: Vec<Vec<String>>| {
        rows.extend(
            grants.into_iter().map(|grant| [[user, of, proof, role].map(String::from).into(), grant].concat()),
        );
    };
    for (name, user) in &realm.users {
        let proof = proof(user);
        let own = Grantee::User(name.clone()).role();
        if user.roles.is_empty() {
            add(name, proof, "–", grants(""));
        }
        user.roles.iter().for_each(|role| add(name, proof, if *role == own { "–" } else { role }, grants(role)));
    }
    let given: BTreeSet<&String> = realm.users.values().flat_map(|user| &user.roles).collect();
    realm.roles.keys().filter(|role| !given.contains(role)).for_each(|role| add("–", "–", role, grants(role)));
    rows
}
