//! The user and the namespace of a request. The namespace is that of its user, of the host name that the client has asked
//! for, or of the listener.
//!
//! A user in the node's configuration has one namespace. A user in the table of rights gets the namespace of the connection.
//! If that has none, `NAMESPACE/USER` selects a closed one.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use duet_gate::Policy;
use duet_proto::{Guest, NamespaceName, PasswordHash, Proof, Role, Who, limits};
use parking_lot::RwLock;
use tokio::sync::{Mutex, Semaphore};

use crate::{
    Caller, tied_roots,
    tokens::{Holder, Token},
};

/// Passwords that are checked at the same time. Each takes a core for a while.
const CHECKS: usize = 2;
/// The namespaces are divided among so many lines for these checks. A flood of logins delays only its own line.
const LINES: usize = 64;
/// The cost of new hashes, as in etcd.
const COST: u32 = 10;
/// The longest password, in bytes. bcrypt would ignore the rest of a longer one.
pub const PASSWORD_BYTES: usize = 71;

/// The rules that select a namespace.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The namespaces of host names.
    pub hosts: BTreeMap<String, NamespaceName>,
    /// The namespaces of users.
    pub users: BTreeMap<String, NamespaceName>,
    /// The users' passwords: lines `NAME:HASH`, as `htpasswd -B` writes them.
    pub passwords: BTreeMap<String, String>,
}

/// A file of passwords that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// It cannot be read.
    #[error("{path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// A line is wrong.
    #[error("{path}, line {line}: {why}. Write the file with: htpasswd -B -c FILE USER")]
    Line {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The fault.
        why: &'static str,
    },
    /// A user has no password.
    #[error("{path}: there is no password for the user {user:?}. Add it with: htpasswd -B FILE USER")]
    NoPassword {
        /// The file.
        path: PathBuf,
        /// The user.
        user: String,
    },
}

/// The reason why a request has no namespace, or a user no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The token is invalid or too old.
    #[error("the token is not valid")]
    InvalidToken,
    /// The namespace is only for users, and the request has none.
    #[error("the namespace is only for users")]
    NoUser,
    /// Neither the address nor the host name has a namespace.
    #[error("the connection selects no namespace: use an address or a host name that duetd has one for")]
    NoNamespace,
    /// There are no users.
    #[error("there are no users")]
    NoUsers,
    /// There is no such user, or the password is wrong.
    #[error("the user or the password is wrong")]
    WrongPassword,
}

impl Access {
    /// Reads the passwords of the users.
    ///
    /// # Errors
    /// [`AccessError`] names the file and the line.
    pub fn with_passwords(mut self, path: &Path) -> Result<Access, AccessError> {
        let text = fs::read(path).map_err(|source| AccessError::Read { path: path.into(), source })?;
        let text = String::from_utf8_lossy(&text);
        for (at, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong = |why| AccessError::Line { path: path.into(), line: at, why };
            let (user, hash) = line.split_once(':').ok_or_else(|| wrong("there is no colon after the user"))?;
            if !hash.starts_with("$2") || hash.parse::<bcrypt::HashParts>().is_err() {
                return Err(wrong("the hash is not of the kind bcrypt"));
            }
            self.passwords.insert(user.into(), hash.into());
        }
        match self.users.keys().find(|user| !self.passwords.contains_key(*user)) {
            Some(user) => Err(AccessError::NoPassword { path: path.into(), user: user.clone() }),
            None => Ok(self),
        }
    }

    /// Returns the namespace of a host name, which may have any case.
    #[must_use]
    pub fn host(&self, name: &str) -> Option<&NamespaceName> {
        self.hosts.iter().find(|(host, _)| host.eq_ignore_ascii_case(name)).map(|(_, namespace)| namespace)
    }

    /// Returns who makes a request, and the namespace, from its token and from its connection.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn select(
        &self,
        token: Option<&str>,
        caller: &Caller,
        policy: &dyn Policy,
        now_ms: u64,
    ) -> Result<Guest, Denied> {
        let connection = caller.namespace.as_ref();
        let has_users = |namespace: &NamespaceName| self.users.values().any(|of| of == namespace);
        if let Some(text) = token.filter(|token| !token.is_empty()) {
            let token = Token::read(text);
            if let Some(guest) = token.as_ref().and_then(|token| self.holder(token, connection, policy, now_ms)) {
                return Ok(guest);
            }
            // Without users, a token is not for this server. A proxy may add one, for example.
            let matters = match token.map(|token| token.holder) {
                Some(Holder::Table(..)) => connection.is_none_or(has_users),
                _ => !self.users.is_empty(),
            };
            if matters || connection.is_some_and(|namespace| policy.is_closed(namespace)) {
                return Err(Denied::InvalidToken);
            }
        }
        if let Some((namespace, user)) =
            caller.certified.as_deref().and_then(|name| qualified(name, connection, policy))
            && (policy.is_closed(&namespace) || !has_users(&namespace))
        {
            let proof = tied_roots::proof(policy, &namespace, user, caller.key.as_ref());
            return Ok(Guest { namespace, user: Some((user.into(), proof)) });
        }
        match connection {
            // A namespace with users is not open to everybody else.
            Some(namespace) if has_users(namespace) || policy.is_closed(namespace) => Err(Denied::NoUser),
            Some(namespace) => Ok(Guest { namespace: namespace.clone(), user: None }),
            None if self.users.is_empty() => Err(Denied::NoNamespace),
            None => Err(Denied::NoUser),
        }
    }

    /// Returns the user of a valid token.
    fn holder(
        &self,
        token: &Token<'_>,
        connection: Option<&NamespaceName>,
        policy: &dyn Policy,
        now_ms: u64,
    ) -> Option<Guest> {
        let (namespace, user, hash, proof) = match &token.holder {
            Holder::File(user) => (self.users.get(&**user)?, &**user, self.passwords.get(&**user)?, Proof::File),
            Holder::Table(namespace, _) if connection.is_some_and(|connection| connection != namespace) => {
                return None;
            }
            Holder::Table(namespace, user) => {
                let hash = password(policy, namespace, user)?;
                (namespace, &**user, &hash.0, Proof::Password(hash.fingerprint()))
            }
        };
        token
            .is_valid(&policy.token_secret(namespace), hash, now_ms)
            .then(|| Guest { namespace: namespace.clone(), user: Some((user.into(), proof)) })
    }
}

/// Returns the user of a service for the whole cluster: that of the token, or else that of the client's certificate.
pub(crate) fn person(token: Option<&str>, caller: &Caller, policy: &dyn Policy, now_ms: u64) -> Option<Who> {
    let Some(token) = token else {
        let role = caller.identity.as_ref().map_or(Role::Client, |identity| identity.role);
        return caller.certified.as_deref().map(|name| Who::Client { name: name.into(), role });
    };
    match Access::default().holder(&Token::read(token)?, None, policy, now_ms)? {
        Guest { namespace, user: Some((name, _)) } if namespace.is_system() => {
            Some(Who::Client { name, role: Role::Client })
        }
        guest => Some(Who::Guest(guest)),
    }
}

/// Returns the namespace and the user that a name stands for on a connection.
fn qualified<'a>(
    name: &'a str,
    connection: Option<&NamespaceName>,
    policy: &dyn Policy,
) -> Option<(NamespaceName, &'a str)> {
    let named = name.split_once('/').and_then(|(namespace, user)| Some((NamespaceName::new(namespace).ok()?, user)));
    match (connection, named) {
        _ if name.len() > limits::NAMESPACE_NAME + 1 + limits::USER_NAME => None,
        (Some(connection), Some((namespace, user))) if namespace == *connection => Some((namespace, user)),
        (Some(connection), _) => Some((connection.clone(), name)),
        // An open namespace is served only where the configuration says so.
        (None, named) => named.filter(|(namespace, _)| policy.is_closed(namespace)),
    }
}

/// Returns the password of a namespace's own user, or else that of the cluster's user.
fn password<'a>(policy: &'a dyn Policy, namespace: &NamespaceName, user: &str) -> Option<&'a PasswordHash> {
    policy.id(namespace)?;
    [policy.rights_table_of(namespace), policy.cluster()]
        .into_iter()
        .flatten()
        .find_map(|table| table.users.get(user)?.password.as_ref())
}

/// The users of a service, with their latest passwords.
#[derive(Debug)]
pub struct Users {
    access: RwLock<Arc<Access>>,
    checks: Arc<Semaphore>,
    lines: [Mutex<()>; LINES],
}

impl Users {
    /// Begins with these users.
    #[must_use]
    pub fn new(access: Access) -> Users {
        Users {
            access: RwLock::new(Arc::new(access)),
            checks: Arc::new(Semaphore::new(CHECKS)),
            lines: std::array::from_fn(|_| Mutex::default()),
        }
    }

    /// Returns the present rules.
    #[must_use]
    pub fn access(&self) -> Arc<Access> {
        self.access.read().clone()
    }

    /// Uses other passwords from now on.
    pub(crate) fn renew(&self, access: Access) {
        *self.access.write() = Arc::new(access);
    }

    /// Returns a token for a user who knows the password. Few passwords are checked at a time.
    ///
    /// # Errors
    /// [`Denied::NoUsers`] or [`Denied::WrongPassword`].
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
        caller: &Caller,
        policy: &dyn Policy,
        now_ms: u64,
    ) -> Result<String, Denied> {
        let access = self.access();
        let connection = caller.namespace.as_ref();
        let table = qualified(name, connection, policy).filter(|(namespace, _)| policy.is_closed(namespace));
        let mut candidates = Vec::new();
        if let Some((namespace, hash)) = access.users.get(name).zip(access.passwords.get(name)) {
            candidates.push((Holder::File(name.into()), namespace, hash.as_str()));
        }
        if let Some((namespace, user)) = &table {
            let hash = self::password(policy, namespace, user);
            candidates.extend(
                hash.map(|hash| (Holder::Table(namespace.clone(), (*user).into()), namespace, hash.0.as_str())),
            );
        }
        if table.is_none()
            && access.users.is_empty()
            && !connection.is_some_and(|namespace| policy.is_closed(namespace))
        {
            return Err(Denied::NoUsers);
        }
        self.check(candidates, password, table.as_ref().map(|(namespace, _)| namespace), policy, now_ms).await
    }

    /// Returns a token for a user of the whole cluster. The name is that of a user of the cluster, or `NAMESPACE/USER` in a closed namespace.
    ///
    /// # Errors
    /// [`Denied::WrongPassword`].
    pub async fn log_in(
        &self,
        name: &str,
        password: &str,
        policy: &dyn Policy,
        now_ms: u64,
    ) -> Result<String, Denied> {
        let (namespace, user) = qualified(name, None, policy).unwrap_or((NamespaceName::system(), name));
        let holder = Holder::Table(namespace.clone(), user.into());
        let candidate = self::password(policy, &namespace, user).map(|hash| (holder, &namespace, hash.0.as_str()));
        self.check(Vec::from_iter(candidate), password, Some(&namespace), policy, now_ms).await
    }

    /// Returns the token of the first holder whose hash is that of the password.
    async fn check(
        &self,
        candidates: Vec<(Holder<'_>, &NamespaceName, &str)>,
        password: &str,
        namespace: Option<&NamespaceName>,
        policy: &dyn Policy,
        now_ms: u64,
    ) -> Result<String, Denied> {
        let spent = candidates.iter().filter_map(|(.., hash)| cost(hash)).max();
        for (holder, namespace, hash) in candidates {
            let both = (password.to_owned(), hash.to_owned());
            if self.in_turn(Some(namespace), move || bcrypt::verify(both.0, &both.1)).await == Some(true) {
                return Ok(holder.token(&policy.token_secret(namespace), hash, now_ms));
            }
        }
        // Every refusal takes as long as the most costly hash, so that its time does not tell which users exist.
        let access = self.access();
        let tables =
            [policy.cluster(), namespace.and_then(|name| policy.rights_table_of(name))].into_iter().flatten();
        let hashes =
            tables.flat_map(|table| table.users.values()).filter_map(|user| Some(&user.password.as_ref()?.0));
        let highest = hashes.chain(access.passwords.values()).filter_map(|hash| cost(hash)).max().unwrap_or(COST);
        let pad =
            move || padding(spent, highest).try_for_each(|cost| bcrypt::hash_with_salt("", cost, [0; 16]).map(drop));
        self.in_turn(namespace, pad).await;
        Err(Denied::WrongPassword)
    }

    /// Returns the hash of a new password for a user of a namespace. Returns `None` if the password has more than
    /// [`PASSWORD_BYTES`], or if the system has no randomness.
    pub async fn hash(&self, namespace: &NamespaceName, password: String) -> Option<PasswordHash> {
        self.in_turn(Some(namespace), move || bcrypt::non_truncating_hash(password, COST)).await.map(PasswordHash)
    }

    /// Hashes a password, after the earlier ones of the same namespace.
    async fn in_turn<T: Send + 'static>(
        &self,
        namespace: Option<&NamespaceName>,
        work: impl FnOnce() -> bcrypt::BcryptResult<T> + Send + 'static,
    ) -> Option<T> {
        let line = namespace.map_or(0, |name| {
            name.as_str().bytes().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()))
        });
        let _first = self.lines[line % LINES].lock().await;
        let turn = self.checks.clone().acquire_owned().await;
        // The work continues if the client leaves, and so does its turn.
        let done = tokio::task::spawn_blocking(move || (work(), turn).0);
        done.await.ok()?.ok()
    }
}

fn cost(hash: &str) -> Option<u32> {
    hash.split('$').nth(2)?.parse().ok()
}

/// Returns the costs of the hashes that take, together with one of the cost `spent`, as long as one of the cost `highest`.
/// Each step of the cost doubles the time.
fn padding(spent: Option<u32>, highest: u32) -> std::ops::Range<u32> {
    spent.map_or(highest..highest + 1, |spent| spent..highest)
}

#[cfg(test)]
mod tests {
    use duet_proto::{NamespaceId, NamespacePolicy, RightsTable, User};

    use super::*;

    fn access() -> Access {
        let name = |name| NamespaceName::new(name).unwrap();
        let hash = bcrypt::hash("secret", 4).unwrap();
        Access {
            hosts: BTreeMap::from([("kube.example".into(), name("kube"))]),
            users: BTreeMap::from([("shop".into(), name("orders"))]),
            passwords: BTreeMap::from([("shop".into(), hash)]),
        }
    }

    /// The namespaces `kube`, `orders`, `plain` and `team`. The last one has this rights table.
    #[derive(Default)]
    struct Catalog(RightsTable, u8);

    impl Policy for Catalog {
        fn revision(&self) -> u64 {
            0
        }

        fn id(&self, name: &NamespaceName) -> Option<NamespaceId> {
            ["kube", "orders", "plain", "team"]
                .iter()
                .position(|known| *known == name.as_str())
                .map(|at| NamespaceId(at as u64 + 1))
        }

        fn rights_table(&self, id: NamespaceId) -> Option<&RightsTable> {
            (id == NamespaceId(4)).then_some(&self.0)
        }

        fn rights_tables(&self) -> Vec<(&NamespaceName, &RightsTable)> {
            Vec::new()
        }

        fn token_secret(&self, _: &NamespaceName) -> Vec<u8> {
            vec![self.1; 32]
        }

        fn namespace_policy(&self, _: NamespaceId) -> NamespacePolicy {
            NamespacePolicy::default()
        }
    }

    fn closed(user: &str, password: &str) -> Catalog {
        let password = Some(PasswordHash(bcrypt::hash(password, 4).unwrap()));
        Catalog(
            RightsTable {
                closed: true,
                users: [(user.into(), User { password, ..User::default() })].into(),
                ..RightsTable::default()
            },
            0,
        )
    }

    fn at(namespace: &str) -> Caller {
        Caller::new(([127, 0, 0, 1], 1).into(), namespace.parse().ok())
    }

    /// Returns the namespace and the user of a request.
    fn select(access: &Access, token: Option<&str>, caller: &Caller, catalog: &Catalog) -> Result<String, Denied> {
        let guest = access.select(token, caller, catalog, 0)?;
        Ok(format!("{} {}", guest.namespace, guest.user.map(|(user, _)| user).unwrap_or_default()))
    }

    #[tokio::test]
    async fn a_user_gets_a_token_for_the_password() {
        let (access, users, open) = (access(), Users::new(access()), Catalog::default());
        users.renew(access.clone());
        let token = users.authenticate("shop", "secret", &at(""), &open, 0).await.unwrap();
        assert_eq!(select(&access, Some(&token), &at(""), &open).unwrap(), "orders shop");
        for (user, password) in [("shop", "wrong"), ("nobody", "secret")] {
            assert_eq!(users.authenticate(user, password, &at(""), &open, 0).await, Err(Denied::WrongPassword));
        }
        let longer = token.replace("shop.", "shop.1");
        for wrong in ["x", "..", "shop.9.x", "~...", &longer, &token[..token.len() - 1]] {
            assert!(select(&access, Some(wrong), &at(""), &open).is_err(), "{wrong}");
        }
        let mut other = access.clone();
        other.passwords.insert("shop".into(), bcrypt::hash("secret", 4).unwrap());
        assert!(select(&other, Some(&token), &at(""), &open).is_err(), "another hash ends the token");
    }

    #[tokio::test]
    async fn users_may_have_any_name() {
        for user in ["Jörg Müller", "~shop", "~.shop", "a.b", "a/b", "店"] {
            let access = Access {
                users: BTreeMap::from([(user.into(), "orders".parse().unwrap())]),
                passwords: BTreeMap::from([(user.into(), bcrypt::hash("secret", 4).unwrap())]),
                ..Access::default()
            };
            let users = Users::new(access.clone());
            let catalog = closed(user, "other");
            for (password, namespace) in [("secret", "orders"), ("other", "team")] {
                let token = users.authenticate(user, password, &at("team"), &catalog, 0).await.unwrap();
                assert!(token.bytes().all(|byte| byte.is_ascii_graphic()), "{token}");
                assert_eq!(select(&access, Some(&token), &at("team"), &catalog), Ok(format!("{namespace} {user}")));
            }
        }
    }

    #[tokio::test]
    async fn a_token_of_the_table_is_for_one_namespace() {
        let none = Access::default();
        let catalog = closed("root", "secret");
        let users = Users::new(none.clone());
        assert_eq!(users.authenticate("root", "secret", &at("plain"), &catalog, 0).await, Err(Denied::NoUsers));
        assert_eq!(users.authenticate("root", "wrong", &at("team"), &catalog, 0).await, Err(Denied::WrongPassword));
        let token = users.authenticate("team/root", "secret", &at(""), &catalog, 0).await.unwrap();
        let found = ["team", "", "plain"].map(|name| select(&none, Some(&token), &at(name), &catalog).unwrap());
        assert_eq!(found, ["team root", "team root", "plain "]);
        assert_eq!(select(&access(), Some(&token), &at("orders"), &catalog), Err(Denied::InvalidToken));
        assert_eq!(select(&none, Some(&token), &at("team"), &closed("root", "secret")), Err(Denied::InvalidToken));
        assert_eq!(select(&none, None, &at("team"), &catalog), Err(Denied::NoUser));
    }

    #[tokio::test]
    async fn a_token_needs_the_secret_and_ends_by_the_time_of_the_cluster() {
        let none = Access::default();
        let mut catalog = closed("root", "secret");
        let token =
            Users::new(none.clone()).authenticate("root", "secret", &at("team"), &catalog, 5000).await.unwrap();
        let is_valid = |catalog: &Catalog, now_ms| none.select(Some(&token), &at("team"), catalog, now_ms).is_ok();
        assert_eq!([is_valid(&catalog, 3_604_000), is_valid(&catalog, 3_605_000)], [true, false]);
        catalog.1 = 1;
        assert!(!is_valid(&catalog, 5000), "another cluster has the same hash");
    }

    #[test]
    fn every_refusal_takes_the_same_work() {
        for spent in [None, Some(4), Some(10), Some(12)] {
            assert_eq!(spent.into_iter().chain(padding(spent, 12)).map(|cost| 1 << cost).sum::<u32>(), 1 << 12);
        }
    }

    #[test]
    fn a_certificate_names_its_user_and_may_name_a_closed_namespace() {
        let select = |name: &str, namespace| {
            let mut caller = at(namespace);
            caller.certified = Some(name.into());
            select(&access(), None, &caller, &closed("root", "secret"))
        };
        assert_eq!(
            [select("app", "team"), select("team/app", "team"), select("team/app", "")],
            [0; 3].map(|_| Ok("team app".into()))
        );
        assert_eq!(select("kube/root", "team").unwrap(), "team kube/root");
        assert_eq!([select("plain/app", ""), select("shop", "orders")], [Err(Denied::NoUser), Err(Denied::NoUser)]);
    }

    #[test]
    fn a_token_is_ignored_without_users() {
        let token = Some("Bearer of.another.server");
        assert_eq!(select(&Access::default(), token, &at("plain"), &Catalog::default()).unwrap(), "plain ");
    }

    #[test]
    fn a_namespace_with_users_needs_one() {
        let found = ["kube", "orders", ""].map(|name| select(&access(), None, &at(name), &Catalog::default()));
        assert_eq!(found, [Ok("kube ".into()), Err(Denied::NoUser), Err(Denied::NoUser)]);
        assert_eq!(access().host("Kube.Example").unwrap().as_str(), "kube");
    }

    #[test]
    fn a_file_of_passwords_is_checked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("passwords");
        let hash = bcrypt::hash("secret", 4).unwrap();
        let read = |text: String| {
            fs::write(&path, text).unwrap();
            access().with_passwords(&path).map(|access| access.passwords["shop"].clone()).map_err(|e| e.to_string())
        };
        assert_eq!(read(format!("\u{feff}# users\r\n\r\nshop:{hash}\r\n")), Ok(hash));
        assert!(read("shop".into()).unwrap_err().contains("line 1: there is no colon"));
        assert!(read("shop:{SHA}abc".into()).unwrap_err().contains("bcrypt"));
        let other = Access { passwords: BTreeMap::new(), ..access() };
        fs::write(&path, "").unwrap();
        assert!(other.with_passwords(&path).unwrap_err().to_string().contains("no password for the user"));
    }
}
