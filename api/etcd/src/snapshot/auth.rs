//! The users and roles of a snapshot, and whether clients need a user.

use std::io;

use duet_proto::{Grant, KeyRange, Right, RightsTable};
use prost::Message;

use super::bolt::BoltWriter;
use crate::{
    auth::permission,
    wire::etcdserverpb::{Permission, UserAddOptions},
};

/// A user, as etcd stores it.
#[derive(Message)]
struct User {
    #[prost(string, tag = "1")]
    name: String,
    /// The hash of the password.
    #[prost(string, tag = "2")]
    password: String,
    /// Sorted, because etcd uses a binary search.
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserAddOptions>,
}

/// A role, as etcd stores it.
#[derive(Message)]
struct Role {
    #[prost(string, tag = "1")]
    name: String,
    /// Sorted by key, because etcd uses a binary search.
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<Permission>,
}

/// Writes a rights table as the buckets `auth`, `authRoles` and `authUsers`.
pub(super) fn write(database: &mut BoltWriter, table: &RightsTable) -> io::Result<()> {
    let mut auth = database.bucket("auth");
    if table.closed {
        auth.put(b"authEnabled", &[1])?;
    }
    auth.finish()?;

    let mut roles = database.bucket("authRoles");
    for (name, grants) in &table.roles {
        let mut permissions = Vec::from_iter(grants.iter().map(permission));
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        roles.put(name.as_bytes(), &Role { name: name.clone(), permissions }.encode_to_vec())?;
    }
    roles.finish()?;

    let mut users = database.bucket("authUsers");
    for (name, user) in &table.users {
        let mut roles = user.roles.clone();
        // In etcd, only this role administers.
        if user.roles.iter().filter_map(|role| table.roles.get(role)).flatten().any(administers_all) {
            roles.insert(RightsTable::ROOT.into());
        }
        let stored = User {
            name: name.clone(),
            password: user.password.clone().unwrap_or_default().0,
            roles: Vec::from_iter(roles),
            options: Some(UserAddOptions { no_password: user.password.is_none() }),
        };
        users.put(name.as_bytes(), &stored.encode_to_vec())?;
    }
    users.finish()
}

fn administers_all(grant: &Grant) -> bool {
    grant.rights.contains(&Right::Admin) && grant.range == KeyRange::all()
}
