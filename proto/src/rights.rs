//! The table of rights: users have roles, and roles have grants.
//!
//! The cluster has a *rights table*, and so has each namespace. An administrator of a namespace
//! changes only its rights table, which ends with the namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use crate::{InvalidName, KeyRange, LeaseId, NamespaceName, Role, readable::quoted};

/// The name of a namespace, or a pattern in which `*` stands for any characters.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(String);

impl Pattern {
    /// Checks a pattern.
    ///
    /// # Errors
    /// [`InvalidName`] unless it is a valid name apart from its stars.
    pub fn new(text: impl AsRef<str>) -> Result<Pattern, InvalidName> {
        let text = text.as_ref();
        match NamespaceName::new(text.replace('*', "-")) {
            Ok(_) => Ok(Pattern(text.to_owned())),
            Err(invalid) => Err(InvalidName { name: text.chars().take(160).collect(), ..invalid }),
        }
    }

    /// Returns the namespace if the pattern has no star.
    #[must_use]
    pub fn name(&self) -> Option<NamespaceName> {
        NamespaceName::new(&self.0).ok()
    }

    /// Returns whether the pattern covers a namespace. No pattern covers the catalog's namespace.
    #[must_use]
    pub fn matches(&self, name: &NamespaceName) -> bool {
        let Some((first, rest)) = self.0.split_once('*') else { return self.0 == name.as_str() && !name.is_system() };
        let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
        let between = name.as_str().strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
        let find = |between| middle.split('*').try_fold(between, |rest: &str, part| Some(rest.split_once(part)?.1));
        between.and_then(find).is_some() && !name.is_system()
    }
}

impl From<&NamespaceName> for Pattern {
    fn from(name: &NamespaceName) -> Pattern {
        Pattern(name.as_str().to_owned())
    }
}

impl TryFrom<String> for Pattern {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<Pattern, InvalidName> {
        Pattern::new(text)
    }
}

impl FromStr for Pattern {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Pattern, InvalidName> {
        Pattern::new(text)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.0
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A right to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Reading, comparing and watching, also of earlier values.
    Read,
    /// Writing and deleting.
    Write,
    /// Both, and granting rights to the same keys. For all keys, also the users and the mode of the namespace.
    Admin,
}

impl Right {
    /// All rights.
    pub const ALL: [Right; 3] = [Right::Read, Right::Write, Right::Admin];
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Right::Read => "read",
            Right::Write => "write",
            Right::Admin => "administer",
        })
    }
}

/// Rights to a range of keys in some namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The namespaces.
    pub namespaces: Pattern,
    /// The keys.
    pub range: KeyRange,
    /// The rights.
    pub rights: BTreeSet<Right>,
}

impl Grant {
    /// Returns rights to all keys of some namespaces.
    ///
    /// # Errors
    /// [`InvalidName`] if `namespaces` is neither a name nor a pattern.
    pub fn new(namespaces: impl AsRef<str>, rights: impl IntoIterator<Item = Right>) -> Result<Grant, InvalidName> {
        Ok(Grant {
            namespaces: Pattern::new(namespaces)?,
            range: KeyRange::all(),
            rights: rights.into_iter().collect(),
        })
    }

    /// Returns the same rights for a range of keys.
    #[must_use]
    pub fn of(self, range: KeyRange) -> Grant {
        Grant { range, ..self }
    }
}

/// The hash of a password, of the kind bcrypt. It is empty where a client may not see it. In its place, a user may have
/// the [hash of a certificate's key](PasswordHash::of_key).
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(pub String);

impl PasswordHash {
    const KEY: &str = "$key$";

    /// Returns the entry of a user who is tied to a public key with this SHA-256. No password fits it.
    #[must_use]
    pub fn of_key(sha256: &[u8; 32]) -> PasswordHash {
        PasswordHash(format!("{}{}", PasswordHash::KEY, crate::digest::hex(sha256)))
    }

    /// Returns whether this is the hash of a public key, which is no secret.
    #[must_use]
    pub fn is_of_key(&self) -> bool {
        self.0.strip_prefix(PasswordHash::KEY).is_some_and(|digits| digits.len() == 64)
    }

    /// Returns a number that changes with the hash.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.0.as_bytes())
    }
}

/// Keeps the hash out of logs.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(…)")
    }
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The password. Without one, a certificate proves the name.
    pub password: Option<PasswordHash>,
    /// The roles, which are those of the same rights table.
    pub roles: BTreeSet<String>,
}

/// The part of the table of rights that belongs to the cluster or to one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RightsTable {
    /// Whether clients have only the rights that were granted.
    pub closed: bool,
    /// The users by name.
    pub users: BTreeMap<String, User>,
    /// The grants of each role.
    pub roles: BTreeMap<String, Vec<Grant>>,
    /// The number of its changes.
    pub revision: u64,
}

impl RightsTable {
    /// In the rights table of a namespace, the role that administers all of it. The role need not exist.
    pub const ROOT: &'static str = "root";
}

/// A rights table, and whose it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedRightsTable {
    /// The namespace, or `None` for the cluster.
    pub namespace: Option<NamespaceName>,
    /// The rights table.
    pub realm: RightsTable,
}

/// The holder of a grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grantee {
    /// A user. The grant belongs to the role `user:NAME`. The first grant creates both.
    User(String),
    /// A role that exists.
    Role(String),
}

impl Grantee {
    /// Returns the role that has the grant.
    #[must_use]
    pub fn role(&self) -> String {
        match self {
            Grantee::User(name) => format!("user:{name}"),
            Grantee::Role(name) => name.clone(),
        }
    }
}

/// A change of a rights table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RightsChange {
    /// Sets whether clients have only the rights that were granted.
    SetClosed(bool),
    /// Creates a user without roles.
    AddUser(String, Option<PasswordHash>),
    /// Deletes a user.
    DeleteUser(String),
    /// Changes or removes the password of a user.
    SetPassword(String, Option<PasswordHash>),
    /// Creates a role without grants.
    AddRole(String),
    /// Deletes a role, and takes it from all users.
    DeleteRole(String),
    /// Gives a role to a user.
    GiveRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Takes a role from a user.
    TakeRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Adds rights.
    Grant {
        /// Their holder.
        to: Grantee,
        /// The rights.
        grant: Grant,
        /// Whether they replace the rights to the same keys.
        replaces: bool,
    },
    /// Removes rights from the grants for the same pattern.
    Revoke {
        /// Their holder.
        from: Grantee,
        /// The rights.
        grant: Grant,
        /// Whether grants for a part of the range lose them, too.
        within: bool,
    },
    /// Replaces the whole rights table, as a restore does.
    Replace(RightsTable),
}

/// The reason why a rights table cannot be changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RightsFault {
    /// There is already a user with this name.
    #[error("user {0:?} already exists")]
    UserExists(String),
    /// There is no such user.
    #[error("user {0:?} not found")]
    UserNotFound(String),
    /// There is already a role with this name.
    #[error("role {0:?} already exists")]
    RoleExists(String),
    /// There is no such role.
    #[error("role {0:?} not found")]
    RoleNotFound(String),
    /// The user does not have this role.
    #[error("the user does not have the role {0:?}")]
    RoleNotGiven(String),
    /// This role has no such grant.
    #[error(
        "role {0:?} has no grant of these permissions for this pattern and these keys; duet grant list shows its grants"
    )]
    NotGranted(String),
}

impl RightsFault {
    pub(crate) fn code(&self) -> &'static str {
        match self {
            RightsFault::UserExists(_) => "user_exists",
            RightsFault::UserNotFound(_) => "user_not_found",
            RightsFault::RoleExists(_) => "role_exists",
            RightsFault::RoleNotFound(_) => "role_not_found",
            RightsFault::RoleNotGiven(_) | RightsFault::NotGranted(_) => "not_granted",
        }
    }
}

/// A right that a client lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    /// The user, if the client has proved to be one.
    pub user: Option<String>,
    /// The namespace.
    pub namespace: NamespaceName,
    /// The right.
    pub missing: Missing,
}

/// A missing right.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Missing {
    /// Any right in the namespace.
    Any,
    /// A right to these keys.
    Keys(Right, KeyRange),
    /// A right to all keys of this lease. They are not named, because the client may not know them.
    Lease(Right, LeaseId),
}

impl Denial {
    /// The beginning of the user, if it is the site of the client that lacks the right.
    pub const SITE: &'static str = "site ";

    /// Returns a clause with the command that grants the missing right.
    pub(crate) fn advice(&self) -> String {
        let Some(user) = &self.user else { return "log in as a user that has a grant".into() };
        if user.starts_with(Denial::SITE) {
            return "only its centre can grant these keys to the site".into();
        }
        let flag = match self.missing {
            Missing::Keys(Right::Admin, _) | Missing::Lease(Right::Admin, _) => "--admin",
            Missing::Keys(Right::Write, _) | Missing::Lease(Right::Write, _) => "--write",
            _ => "--read",
        };
        // A client may choose its own name, and an administrator will paste this command into a shell.
        let is_plain = !user.starts_with('-') && user.chars().all(|c| c.is_alphanumeric() || "._-@".contains(c));
        let user = if is_plain { user } else { "USER" };
        // The packages ask about a namespace before their first write.
        let more = if matches!(self.missing, Missing::Keys(..) | Missing::Lease(..)) {
            ""
        } else {
            " (for writes, add --write)"
        };
        format!("an administrator can allow it{more} with: duet grant {} --to {user} {flag}", self.namespace)
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "user {}", quoted(user.as_bytes()))?,
            None => f.write_str("a client without a user")?,
        }
        match &self.missing {
            Missing::Any => f.write_str(" has no permission")?,
            Missing::Keys(right, range) => write!(f, " lacks the permission to {right} {}", range.describe())?,
            Missing::Lease(right, lease) => write!(f, " lacks the permission to {right} all keys of lease {lease}")?,
        }
        write!(f, " in namespace {}", self.namespace)
    }
}

/// A client, and its rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Whoami {
    /// The name in its certificate.
    pub user: String,
    /// The role in its certificate. The role admin permits everything.
    pub certificate: Role,
    /// Whether the whole cluster is closed.
    pub closed: bool,
    /// The grants of all its roles.
    pub grants: Vec<Grant>,
}

/// A connected client that would lose access if its namespace were closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ungranted {
    /// The user, if the client has proved to be one.
    pub user: Option<String>,
    /// Its address.
    pub address: Option<SocketAddr>,
    /// A right that it has needed. `None` if it has no grant, and has not used this connection yet.
    pub needed: Option<Denial>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn naive(pattern: &[u8], name: &[u8]) -> bool {
        match pattern.split_first() {
            None => name.is_empty(),
            Some((b'*', rest)) => (0..=name.len()).any(|at| naive(rest, &name[at..])),
            Some((first, rest)) => name.first() == Some(first) && naive(rest, &name[1..]),
        }
    }

    proptest! {
        #[test]
        fn a_star_stands_for_any_characters(pattern in "[ab*]{1,6}", name in "[ab]{1,6}") {
            let matches = Pattern::new(&pattern).unwrap().matches(&name.parse().unwrap());
            prop_assert_eq!(matches, naive(pattern.as_bytes(), name.as_bytes()));
        }
    }

    #[test]
    fn no_pattern_covers_the_catalog() {
        for pattern in ["*", "_*", "_system"] {
            assert!(!Pattern::new(pattern).unwrap().matches(&NamespaceName::system()), "{pattern}");
        }
        assert!(["", "Team*", "a/*", "a?"].iter().all(|pattern| Pattern::new(pattern).is_err()));
    }
}
