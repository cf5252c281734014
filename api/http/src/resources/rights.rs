//! Users, roles and grants.

use std::collections::{BTreeMap, BTreeSet};

use duet_client::{ClientError, Error, Grantee, KeyRange, NamedRightsTable, Right, RightsChange, RightsFault, Role};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    answer::{Answer, document, done},
    call::{Call, decode},
    problem::Problem,
    values::{Text, range},
};

/// Rights to keys. Without `key`, `prefix`, `from` and `to`, they are for all keys.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Grant {
    /// The name of a namespace, or a pattern with `*`.
    namespaces: String,
    /// Some of `read`, `write` and `admin`.
    #[schema(value_type = Vec<String>)]
    rights: BTreeSet<Right>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<Text>,
}

/// A grant of either a user or a role.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = GrantChange)]
pub(crate) struct Change {
    user: Option<String>,
    role: Option<String>,
    grant: Grant,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Closing {
    /// Whether clients have only the rights that were granted.
    closed: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Password {
    /// 1 to 71 bytes. Without a password, a certificate proves a new user, and a user that exists stays unchanged.
    password: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Whoami {
    user: String,
    /// Whether the user administers the whole cluster.
    admin: bool,
    /// Whether the whole cluster is closed.
    closed: bool,
    grants: Vec<Grant>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Tables {
    tables: Vec<RightsTable>,
}

#[derive(Serialize, ToSchema)]
struct RightsTable {
    /// Null for the table of the cluster.
    namespace: Option<String>,
    closed: bool,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Grant>>,
}

#[derive(Serialize, ToSchema)]
struct User {
    has_password: bool,
    roles: BTreeSet<String>,
}

pub(crate) async fn whoami(call: &Call) -> Answer {
    let me = call.user.client.whoami().await?;
    document(Whoami {
        user: me.user,
        admin: me.certificate == Role::Admin,
        closed: me.closed,
        grants: shown(me.grants),
    })
}

pub(crate) async fn tables(call: &Call) -> Answer {
    let user = |user: duet_client::User| User {
        has_password: user.password.is_some_and(|hash| !hash.is_of_key()),
        roles: user.roles,
    };
    let table = |NamedRightsTable { namespace, realm }| RightsTable {
        namespace: namespace.map(|name| name.to_string()),
        closed: realm.closed,
        users: realm.users.into_iter().map(|(name, known)| (name, user(known))).collect(),
        roles: realm.roles.into_iter().map(|(name, grants)| (name, shown(grants))).collect(),
    };
    let tables = call.admin()?.rights(scope(call)?.as_deref()).await?;
    document(Tables { tables: tables.into_iter().map(table).collect() })
}

pub(crate) async fn close(call: &Call) -> Answer {
    apply(call, RightsChange::SetClosed(call.body.json::<Closing>()?.closed)).await
}

pub(crate) async fn grant(call: &Call) -> Answer {
    let (to, grant) = asked(call)?;
    call.admin()?.grant(to, grant).await?;
    done()
}

pub(crate) async fn revoke(call: &Call) -> Answer {
    let (from, grant) = asked(call)?;
    call.admin()?.revoke(from, grant).await?;
    done()
}

pub(crate) async fn put_user(call: &Call) -> Answer {
    let wrong = || Problem::invalid("a password must have 1 to 71 bytes");
    let hash = match call.body.json::<Password>()?.password {
        Some(password) if password.is_empty() => return Err(wrong()),
        Some(password) => Some(call.users.authenticator.hash(password).await.ok_or_else(wrong)?),
        None => None,
    };
    let add = RightsChange::AddUser(name(call, 0)?, hash.clone());
    match call.admin()?.change_rights(scope(call)?.as_deref(), add).await {
        Err(ClientError::Cluster(Error::Rights(RightsFault::UserExists(user)))) if hash.is_some() => {
            apply(call, RightsChange::SetPassword(user, hash)).await
        }
        Ok(()) | Err(ClientError::Cluster(Error::Rights(RightsFault::UserExists(_)))) => done(),
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn delete_user(call: &Call) -> Answer {
    apply(call, RightsChange::DeleteUser(name(call, 0)?)).await
}

pub(crate) async fn give(call: &Call) -> Answer {
    apply(call, RightsChange::GiveRole { user: name(call, 0)?, role: name(call, 2)? }).await
}

pub(crate) async fn take(call: &Call) -> Answer {
    apply(call, RightsChange::TakeRole { user: name(call, 0)?, role: name(call, 2)? }).await
}

pub(crate) async fn add_role(call: &Call) -> Answer {
    apply(call, RightsChange::AddRole(name(call, 0)?)).await
}

pub(crate) async fn delete_role(call: &Call) -> Answer {
    apply(call, RightsChange::DeleteRole(name(call, 0)?)).await
}

async fn apply(call: &Call, change: RightsChange) -> Answer {
    call.admin()?.change_rights(scope(call)?.as_deref(), change).await?;
    done()
}

/// Returns the namespace whose rights table is meant, or `None` for the cluster.
fn scope(call: &Call) -> Result<Option<String>, Problem> {
    call.parsed("in")
}

fn name(call: &Call, part: usize) -> Result<String, Problem> {
    String::from_utf8(decode(call.path()[part]).into())
        .map_err(|_| Problem::invalid("the name of a user or a role must be UTF-8"))
}

fn asked(call: &Call) -> Result<(Grantee, duet_client::Grant), Problem> {
    let Change { user, role, grant: Grant { namespaces, rights, key, prefix, from, to } } = call.body.json()?;
    let grantee = user.map(Grantee::User).xor(role.map(Grantee::Role)).filter(|_| !rights.is_empty());
    let grantee =
        grantee.ok_or_else(|| Problem::invalid("name either a user or a role, and at least one permission"))?;
    let keys = range([key, prefix, from, to].map(|text| Some(text?.0)))?;
    Ok((grantee, duet_client::Grant::new(namespaces, rights)?.of(keys)))
}

fn shown(grants: Vec<duet_client::Grant>) -> Vec<Grant> {
    let one = |duet_client::Grant { namespaces, range, rights }| {
        let all = Grant { namespaces: namespaces.into(), rights, ..Grant::default() };
        let start = Some(Text(range.start.clone()));
        match range.only_key() {
            Some(_) => Grant { key: start, ..all },
            None if range == KeyRange::all() => all,
            None if range == KeyRange::prefix(range.start.clone()) => Grant { prefix: start, ..all },
            None => Grant { from: start, to: range.end.map(Text), ..all },
        }
    };
    grants.into_iter().map(one).collect()
}
