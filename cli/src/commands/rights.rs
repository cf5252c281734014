//! `duet grant`, `revoke`, `whoami`, `user` and `role`: the table of rights.

mod effective;
mod listing;
mod names;

use std::collections::BTreeSet;

use duet_client::Client;
use duet_command::{
    failure::Failure,
    output::{Printer, counted, say, table},
    prompt,
};
use duet_proto::{Grant, Grantee, KeyRange, NamespaceName, PasswordHash, Pattern, Right, RightsChange, Ungranted};
use duet_report::text::escape;
use serde_json::json;

pub(super) use self::listing::whoami;
use crate::{
    args,
    args::{Named, OfGrants, Revoke, Rights, User, UserRole},
};

/// The cost of a password's hash, as in etcd.
pub(super) const COST: u32 = 10;

/// Runs `duet grant`.
pub(super) async fn grant(client: &Client, args: args::Grant, printer: Printer) -> Result<(), Failure> {
    let namespaces = match (args.other, args.namespaces) {
        (Some(OfGrants::List { namespace }), _) => return listing::list(client, namespace.as_ref(), printer).await,
        (Some(OfGrants::Revoke(args)), _) => return revoke(client, args, printer).await,
        (Some(OfGrants::Whoami), _) => return whoami(client, printer).await,
        (None, namespaces) => namespaces,
    };
    let (Some(to), Some(namespaces)) = (grantee(args.to, args.role), namespaces.clone()) else {
        let name = namespaces.map(|pattern| {
            pattern.name().ok_or_else(|| Failure::usage("name one namespace, or none for the whole cluster"))
        });
        return close(client, name.transpose()?.as_ref(), args.closed, args.yes, printer).await;
    };
    let grant = args.rights.to_give(namespaces)?;
    client.admin().grant(to.clone(), grant.clone()).await?;
    let name = grant.namespaces.name();
    let realms = client.admin().rights(name.as_ref().map(NamespaceName::as_str)).await.unwrap_or_default();
    if !realms.is_empty()
        && !realms.iter().any(|part| part.realm.closed && (name.is_some() || part.namespace.is_none()))
    {
        say("every other client can still read and write; to allow only granted access, run: duet grant --closed");
    }
    printer.answer(&json!({ "role": to.role(), "granted": listing::GrantRow::of(&grant) }), String::new)
}

/// Runs `duet revoke`.
pub(super) async fn revoke(client: &Client, args: Revoke, printer: Printer) -> Result<(), Failure> {
    let from = grantee(args.from, args.role).ok_or_else(|| Failure::usage("name a user with --from, or a role"))?;
    let mut grant = args.rights.grant(args.namespaces)?;
    if grant.rights.is_empty() {
        grant.rights = Right::ALL.into();
    }
    client.admin().revoke(from.clone(), grant.clone()).await?;
    if let Grantee::User(user) = &from {
        effective::after_revoke(client, user, &grant).await;
    }
    printer.answer(&json!({ "role": from.role(), "revoked": listing::GrantRow::of(&grant) }), String::new)
}

fn grantee(user: Option<String>, role: Option<String>) -> Option<Grantee> {
    user.map(Grantee::User).or(role.map(Grantee::Role))
}

impl Rights {
    /// Returns whether the command line names a permission or keys.
    pub(super) fn are_named(&self) -> bool {
        let names_keys = self.prefix.is_some() || self.only.is_some() || !self.range.is_empty();
        self.read || self.write || self.admin || names_keys
    }

    /// Returns a grant with at least one permission.
    pub(super) fn to_give(&self, namespaces: Pattern) -> Result<Grant, Failure> {
        let grant = self.grant(namespaces)?;
        if grant.rights.is_empty() {
            return Err(Failure::usage("name the permissions: --read, --write or --admin"));
        }
        Ok(grant)
    }

    fn grant(&self, namespaces: Pattern) -> Result<Grant, Failure> {
        let bytes = |argument| self.escapes.bytes(argument);
        let range = match (&self.prefix, &self.only, &self.range[..]) {
            (Some(prefix), ..) => KeyRange::prefix(bytes(prefix)?),
            (_, Some(key), _) => KeyRange::key(bytes(key)?),
            (.., [start, end]) => {
                KeyRange { start: bytes(start)?, end: Some(bytes(end)?).filter(|end| !end.is_empty()) }
            }
            _ => KeyRange::all(),
        };
        let chosen = Right::ALL.into_iter().zip([self.read, self.write, self.admin]).filter(|(_, chosen)| *chosen);
        Ok(Grant { namespaces, range, rights: chosen.map(|(right, _)| right).collect() })
    }
}

/// Closes or opens a namespace or the cluster.
async fn close(
    client: &Client,
    name: Option<&NamespaceName>,
    closed: bool,
    yes: bool,
    printer: Printer,
) -> Result<(), Failure> {
    let admin = client.admin();
    let text = name.map(NamespaceName::as_str);
    let mut losing = Vec::new();
    let mut silent = 0;
    if closed {
        // Without the right or the feature, every node would fail in the same way.
        let keeping = Vec::from_iter(effective::keeping(&admin.rights(text).await?));
        if !keeping.is_empty() {
            say(format!("These users keep access: {}", keeping.join(", ")));
        }
        for (node, answer) in admin.ungranted(text).await? {
            match answer {
                Ok(clients) => losing.extend(clients),
                Err(error) if error.class() == duet_proto::Class::Caller => return Err(error.into()),
                Err(error) => {
                    silent += 1;
                    say(format!("the clients of node {node} are unknown: {error}"));
                }
            }
        }
    }
    let rows: BTreeSet<Vec<String>> = losing.iter().map(loser).collect();
    if !rows.is_empty() {
        say(format!(
            "These connected clients lose access:\n\n{}",
            table(&["USER", "HOST", "WHY"], rows.iter().cloned())
        ));
    }
    if !yes && (silent > 0 || !rows.is_empty()) {
        prompt::agree(&format!("Close {} anyway?", name.map_or("the cluster", NamespaceName::as_str)))?;
    }
    admin.set_closed(text, closed).await?;
    if !closed {
        let realms = admin.rights(text).await?;
        let others = realms.iter().filter(|part| part.realm.closed).count() as u64;
        match name {
            _ if others == 0 => {}
            Some(name) => {
                say(format!("{name} stays closed as long as the cluster is; open that with: duet grant --open"))
            }
            None => say(format!(
                "closed by their own setting: {}; duet grant list shows which",
                counted(others, "namespace")
            )),
        }
    }
    let losing: Vec<_> = rows.iter().map(|row| json!({ "user": row[0], "host": row[1], "why": row[2] })).collect();
    printer.answer(&json!({ "namespace": name, "closed": closed, "losing": losing }), String::new)
}

fn loser(Ungranted { user, address, needed }: &Ungranted) -> Vec<String> {
    vec![
        user.as_ref().map_or("–".into(), |user| escape(user.as_bytes())),
        address.map_or("–".into(), |address| address.ip().to_string()),
        needed.as_ref().map_or("it has no grant".into(), ToString::to_string),
    ]
}

/// Runs `duet user`.
pub(super) async fn user(client: &Client, args: User, printer: Printer) -> Result<(), Failure> {
    let (user, change) = match &args {
        User::Add { user, password } => (user, RightsChange::AddUser(user.name.clone(), hash(*password)?)),
        User::List(scope) => return names::users(client, scope.namespace.as_ref(), printer).await,
        User::Show(user) => return effective::show(client, user, printer).await,
        User::Delete(user) => (user, RightsChange::DeleteUser(user.name.clone())),
        User::Password { user, none } => (user, RightsChange::SetPassword(user.name.clone(), hash(!none)?)),
        User::Give { user, role } => (user, RightsChange::GiveRole { user: user.name.clone(), role: role.clone() }),
        User::Take { user, role } => (user, RightsChange::TakeRole { user: user.name.clone(), role: role.clone() }),
    };
    apply(client, "user", user, change, printer).await?;
    if let User::Delete(user) = &args {
        effective::after_delete(client, user).await;
    }
    Ok(())
}

/// Runs `duet role`.
pub(super) async fn role(client: &Client, args: UserRole, printer: Printer) -> Result<(), Failure> {
    match &args {
        UserRole::List(scope) => names::roles(client, scope.namespace.as_ref(), printer).await,
        UserRole::Add(role) => apply(client, "role", role, RightsChange::AddRole(role.name.clone()), printer).await,
        UserRole::Delete(role) => {
            apply(client, "role", role, RightsChange::DeleteRole(role.name.clone()), printer).await
        }
    }
}

async fn apply(
    client: &Client,
    kind: &str,
    of: &Named,
    change: RightsChange,
    printer: Printer,
) -> Result<(), Failure> {
    let changed = client.admin().change_rights(of.namespace.as_ref().map(NamespaceName::as_str), change).await;
    changed.map_err(|error| match error.cluster() {
        Some(duet_proto::Error::Rights(_)) => Failure::from(error)
            .context(of.namespace.as_ref().map_or("in the cluster (see --in)".into(), |name| format!("in {name}"))),
        _ => error.into(),
    })?;
    printer.answer(&json!({ kind: of.name, "namespace": of.namespace }), String::new)
}

/// Reads a password if one is wanted, and returns its hash. The password does not leave this process.
fn hash(wanted: bool) -> Result<Option<PasswordHash>, Failure> {
    if !wanted {
        return Ok(None);
    }
    let hash = bcrypt::non_truncating_hash(prompt::password()?, COST).map_err(|error| match error {
        bcrypt::BcryptError::Truncation(_) => Failure::usage("the password is too long: bcrypt uses only 71 bytes"),
        error => Failure::failed(format!("cannot hash the password: {error}")),
    })?;
    Ok(Some(PasswordHash(hash)))
}
