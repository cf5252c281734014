//! etcd's Auth API. It shows and changes the rights table of one namespace, and also shows the users and
//! roles of the cluster that have permissions in the namespace.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use duet_front::{Caller, PASSWORD_BYTES, tie};
use duet_proto::{
    Admin, Consistency, Error, Grant, Grantee, KeyRange, NamedRightsTable, PasswordHash, Response, Right,
    RightsChange, RightsFault, RightsTable,
};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    TIMEOUT, error,
    namespace::{EtcdNamespace, key_range},
    service::Api,
    wire::etcdserverpb::{self as pb, Permission, ResponseHeader, permission::Type},
};

type Header = Option<ResponseHeader>;

/// A call of a client that has a namespace.
pub(crate) struct Auth<'a> {
    pub(crate) api: &'a Api,
    pub(crate) namespace: &'a EtcdNamespace,
}

/// The two rights tables, as far as they concern the namespace and the client may see them.
#[derive(Default)]
struct RightsTables {
    cluster: RightsTable,
    own: RightsTable,
}

impl RightsTables {
    fn both(&self) -> [&RightsTable; 2] {
        [&self.cluster, &self.own]
    }
}

/// Gives a token to a user who knows the password.
pub(crate) async fn authenticate(
    api: &Api,
    caller: &Caller,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Status> {
    let token = api.logins().log_in_guest(caller, &request.name, &request.password).await.map_err(error::denied)?;
    Ok(pb::AuthenticateResponse { header: header(api.selected(caller).as_ref()).await, token })
}

/// Tells whether clients need a user.
pub(crate) async fn status(api: &Api, caller: &Caller) -> pb::AuthStatusResponse {
    api.gate().catch_up().await;
    let policy = api.gate().policy();
    let name = caller.namespace.as_ref();
    let users = &api.logins().users().access().users;
    let in_file = users.values().any(|namespace| name.is_none_or(|name| name == namespace));
    let tables = [policy.cluster(), name.and_then(|name| policy.rights_table_of(name))];
    let enabled = in_file || tables.iter().flatten().any(|table| table.closed);
    let auth_revision = 1 + tables.iter().flatten().map(|table| table.revision).sum::<u64>();
    pb::AuthStatusResponse { header: header(api.selected(caller).as_ref()).await, enabled, auth_revision }
}

async fn header(namespace: Option<&EtcdNamespace>) -> Header {
    let namespace = namespace?.as_monitor();
    namespace.header_at(namespace.now(Consistency::Local).await.ok())
}

impl Auth<'_> {
    pub(crate) async fn enable(self, _: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse, Status> {
        self.administer("close").await?;
        match self.rights_tables().await?.own.users.get(RightsTable::ROOT) {
            None => Err(error::no_root_user()),
            Some(root) if !root.roles.contains(RightsTable::ROOT) => Err(error::no_root_role()),
            Some(_) => Ok(pb::AuthEnableResponse { header: self.change(RightsChange::SetClosed(true)).await? }),
        }
    }

    pub(crate) async fn disable(self, _: pb::AuthDisableRequest) -> Result<pb::AuthDisableResponse, Status> {
        self.administer("open").await?;
        if self.rights_tables().await?.cluster.closed {
            return Err(Status::failed_precondition(
                "the whole cluster is closed; its administrator opens it with: duet grant --open",
            ));
        }
        Ok(pb::AuthDisableResponse { header: self.change(RightsChange::SetClosed(false)).await? })
    }

    pub(crate) async fn user_add(
        self,
        caller: &Caller,
        request: pb::AuthUserAddRequest,
    ) -> Result<pb::AuthUserAddResponse, Status> {
        self.administer("add user").await?;
        if request.name.is_empty() {
            return Err(error::no_user());
        }
        let password = match request.options.is_some_and(|options| options.no_password) {
            true => tie(&request.name, caller),
            false => Some(self.hash(request.password, &request.hashed_password).await?),
        };
        Ok(pb::AuthUserAddResponse { header: self.change(RightsChange::AddUser(request.name, password)).await? })
    }

    pub(crate) async fn user_get(self, request: pb::AuthUserGetRequest) -> Result<pb::AuthUserGetResponse, Status> {
        let tables = self.rights_tables().await?;
        let found: Vec<_> = tables.both().into_iter().filter_map(|table| table.users.get(&request.name)).collect();
        if found.is_empty() {
            return self.administer("show").await.and(Err(error::user_not_found()));
        }
        let roles = sorted(found.into_iter().flat_map(|user| &user.roles));
        Ok(pb::AuthUserGetResponse { header: header(Some(self.namespace)).await, roles })
    }

    pub(crate) async fn user_list(self, _: pb::AuthUserListRequest) -> Result<pb::AuthUserListResponse, Status> {
        self.administer("show").await?;
        let users = sorted(self.rights_tables().await?.both().into_iter().flat_map(|table| table.users.keys()));
        Ok(pb::AuthUserListResponse { header: header(Some(self.namespace)).await, users })
    }

    pub(crate) async fn user_delete(
        self,
        request: pb::AuthUserDeleteRequest,
    ) -> Result<pb::AuthUserDeleteResponse, Status> {
        self.keep_root(&[&request.name], "delete user").await?;
        Ok(pb::AuthUserDeleteResponse { header: self.change(RightsChange::DeleteUser(request.name)).await? })
    }

    pub(crate) async fn user_change_password(
        self,
        request: pb::AuthUserChangePasswordRequest,
    ) -> Result<pb::AuthUserChangePasswordResponse, Status> {
        self.administer("set password").await?;
        let password = Some(self.hash(request.password, &request.hashed_password).await?);
        Ok(pb::AuthUserChangePasswordResponse {
            header: self.change(RightsChange::SetPassword(request.name, password)).await?,
        })
    }

    pub(crate) async fn user_grant_role(
        self,
        request: pb::AuthUserGrantRoleRequest,
    ) -> Result<pb::AuthUserGrantRoleResponse, Status> {
        let pb::AuthUserGrantRoleRequest { user, role } = request;
        Ok(pb::AuthUserGrantRoleResponse { header: self.change(RightsChange::GiveRole { user, role }).await? })
    }

    pub(crate) async fn user_revoke_role(
        self,
        request: pb::AuthUserRevokeRoleRequest,
    ) -> Result<pb::AuthUserRevokeRoleResponse, Status> {
        let pb::AuthUserRevokeRoleRequest { name: user, role } = request;
        self.keep_root(&[&user, &role], "take role").await?;
        Ok(pb::AuthUserRevokeRoleResponse { header: self.change(RightsChange::TakeRole { user, role }).await? })
    }

    pub(crate) async fn role_add(self, request: pb::AuthRoleAddRequest) -> Result<pb::AuthRoleAddResponse, Status> {
        if request.name.is_empty() {
            return Err(error::no_role());
        }
        Ok(pb::AuthRoleAddResponse { header: self.change(RightsChange::AddRole(request.name)).await? })
    }

    pub(crate) async fn role_get(self, request: pb::AuthRoleGetRequest) -> Result<pb::AuthRoleGetResponse, Status> {
        let tables = self.rights_tables().await?;
        let found: Vec<_> = tables.both().into_iter().filter_map(|table| table.roles.get(&request.role)).collect();
        let perm = match found.is_empty() {
            true => return self.administer("show").await.and(Err(error::role_not_found())),
            false if request.role == RightsTable::ROOT && tables.own.roles.contains_key(RightsTable::ROOT) => {
                vec![Permission {
                    perm_type: Type::Readwrite.into(),
                    key: Bytes::new(),
                    range_end: Bytes::from_static(&[0]),
                }]
            }
            false => found.into_iter().flatten().map(permission).collect(),
        };
        Ok(pb::AuthRoleGetResponse { header: header(Some(self.namespace)).await, perm })
    }

    pub(crate) async fn role_list(self, _: pb::AuthRoleListRequest) -> Result<pb::AuthRoleListResponse, Status> {
        self.administer("show").await?;
        let roles = sorted(self.rights_tables().await?.both().into_iter().flat_map(|table| table.roles.keys()));
        Ok(pb::AuthRoleListResponse { header: header(Some(self.namespace)).await, roles })
    }

    pub(crate) async fn role_delete(
        self,
        request: pb::AuthRoleDeleteRequest,
    ) -> Result<pb::AuthRoleDeleteResponse, Status> {
        self.keep_root(&[&request.role], "delete role").await?;
        Ok(pb::AuthRoleDeleteResponse { header: self.change(RightsChange::DeleteRole(request.role)).await? })
    }

    pub(crate) async fn role_grant_permission(
        self,
        request: pb::AuthRoleGrantPermissionRequest,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
        let Permission { perm_type, key, range_end } = request.perm.ok_or_else(error::permission_not_given)?;
        let range = key_range(&key, &range_end);
        let rights = match Type::try_from(perm_type) {
            _ if key.is_empty() || range.end.as_ref().is_some_and(|end| *end <= key) => {
                return Err(error::invalid_management());
            }
            Ok(Type::Read) => &[Right::Read][..],
            Ok(Type::Write) => &[Right::Write],
            Ok(Type::Readwrite) => &[Right::Read, Right::Write],
            Err(_) => return Err(error::invalid_management()),
        };
        let change =
            RightsChange::Grant { to: Grantee::Role(request.name), grant: self.grant(range, rights), replaces: true };
        Ok(pb::AuthRoleGrantPermissionResponse { header: self.change(change).await? })
    }

    pub(crate) async fn role_revoke_permission(
        self,
        request: pb::AuthRoleRevokePermissionRequest,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, Status> {
        let grant = self.grant(key_range(&request.key, &request.range_end), &Right::ALL);
        let change = RightsChange::Revoke { from: Grantee::Role(request.role), grant, within: false };
        Ok(pb::AuthRoleRevokePermissionResponse { header: self.change(change).await? })
    }

    fn grant(&self, range: KeyRange, rights: &[Right]) -> Grant {
        Grant { namespaces: self.namespace.name().into(), range, rights: rights.iter().copied().collect() }
    }

    /// Returns the hash of a password. A client may send the hash instead, in base64.
    async fn hash(&self, password: String, hashed: &str) -> Result<PasswordHash, Status> {
        if password.is_empty() && !hashed.is_empty() {
            let hash = STANDARD.decode(hashed).ok().and_then(|hash| String::from_utf8(hash).ok());
            return hash
                .map(PasswordHash)
                .ok_or_else(|| Status::invalid_argument("the hashed password is not in base64"));
        }
        if password.len() > PASSWORD_BYTES {
            return Err(Status::invalid_argument(format!(
                "the password is too long: bcrypt uses only {PASSWORD_BYTES} bytes"
            )));
        }
        self.api
            .logins()
            .users()
            .hash(self.namespace.name(), password)
            .await
            .ok_or_else(|| Status::internal("the password cannot be hashed"))
    }

    /// Checks that the client administers the whole namespace.
    async fn administer(&self, action: &str) -> Result<(), Status> {
        let decided =
            self.namespace.context()?.administers(self.namespace.name(), action, Instant::now() + TIMEOUT).await;
        decided.map_err(|error| error::status(&error))
    }

    /// Refuses a change that would leave a closed namespace without `root`. It is one if all these names are `root`.
    async fn keep_root(&self, names: &[&str], action: &str) -> Result<(), Status> {
        self.administer(action).await?;
        let is_needed = names.iter().all(|name| *name == RightsTable::ROOT) && self.rights_tables().await?.own.closed;
        if is_needed { Err(error::invalid_management()) } else { Ok(()) }
    }

    async fn rights_tables(&self) -> Result<RightsTables, Status> {
        let shown = self.namespace.administer(Admin::ShowRights { name: Some(self.namespace.name().clone()) }).await;
        let mut tables = RightsTables::default();
        let Response::Rights(shown) = shown.map_err(|error| error::status(&error))? else { return Ok(tables) };
        for NamedRightsTable { namespace, realm: table } in shown {
            *(if namespace.is_some() { &mut tables.own } else { &mut tables.cluster }) = table;
        }
        Ok(tables)
    }

    async fn change(&self, change: RightsChange) -> Result<Header, Status> {
        let admin = Admin::ChangeRights { name: Some(self.namespace.name().clone()), change: Box::new(change) };
        let Err(error) = self.namespace.administer(admin).await else {
            return Ok(header(Some(self.namespace)).await);
        };
        // The lists have the name, so "not found" would puzzle.
        let is_shared = match &error {
            Error::Rights(RightsFault::UserNotFound(user)) => {
                self.rights_tables().await?.cluster.users.contains_key(user)
            }
            Error::Rights(RightsFault::RoleNotFound(role)) => {
                self.rights_tables().await?.cluster.roles.contains_key(role)
            }
            _ => false,
        };
        if is_shared {
            let why = "in this namespace: that one belongs to the cluster, whose administrator changes it with duet";
            return Err(Status::failed_precondition(format!("{error} {why}")));
        }
        Err(error::status(&error))
    }
}

fn sorted<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    names.collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

/// Translates a grant. etcd knows no administration of keys, which includes reading and writing them.
pub(crate) fn permission(Grant { range, rights, .. }: &Grant) -> Permission {
    let kind = match Vec::from_iter(rights)[..] {
        [Right::Read] => Type::Read,
        [Right::Write] => Type::Write,
        _ => Type::Readwrite,
    };
    let least = || Bytes::from_static(&[0]);
    let range = KeyRange { start: range.start.clone().max(least()), end: range.end.clone() };
    let range_end = if range.only_key().is_some() { Bytes::new() } else { range.end.unwrap_or_else(least) };
    Permission { perm_type: kind.into(), key: range.start, range_end }
}
