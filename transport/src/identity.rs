//! The identity of a node or client: the URI in its certificate.

use std::{fmt, str::FromStr};

use duet_proto::{ClusterName, NodeId, Role, Who};

/// The longest name of a client, in bytes.
pub const CLIENT_NAME: usize = 64;

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Principal {
    /// A node of the cluster.
    Node(NodeId),
    /// A client.
    Client {
        /// Its name, for logs and audit: 1 to 64 characters of `[A-Za-z0-9._@-]`.
        name: String,
        /// Its permissions.
        role: Role,
    },
}

/// A node or client of one cluster. As a URI, it is `duet://CLUSTER/node/ID` or
/// `duet://CLUSTER/client/NAME?role=admin`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterName,
    /// The node or client.
    pub principal: Principal,
}

/// A URI that is not an identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}: {why}. A certificate names its owner by one URI among its subject \
         alternative names: URI:duet://CLUSTER/node/ID or URI:duet://CLUSTER/client/NAME?role=ROLE",
    subject(.uri)
)]
pub struct InvalidIdentity {
    /// The URI, cut at 200 characters.
    pub uri: String,
    /// The fault.
    pub why: &'static str,
}

impl Identity {
    /// Returns the identity of a node.
    #[must_use]
    pub fn node(cluster: ClusterName, node: NodeId) -> Identity {
        Identity { cluster, principal: Principal::Node(node) }
    }

    /// Returns the identity of a client.
    ///
    /// # Errors
    /// [`InvalidIdentity`] if the name is empty or too long, or has an invalid character.
    pub fn client(cluster: ClusterName, name: impl Into<String>, role: Role) -> Result<Identity, InvalidIdentity> {
        let name = name.into();
        if valid_client_name(&name) {
            Ok(Identity { cluster, principal: Principal::Client { name, role } })
        } else {
            Err(invalid(
                &name,
                "a client's name must have 1 to 64 characters of A-Z, a-z, 0-9, '.', '_', '@' and '-'",
            ))
        }
    }

    /// Returns the id of the node, if this is one.
    #[must_use]
    pub fn node_id(&self) -> Option<NodeId> {
        match self.principal {
            Principal::Node(node) => Some(node),
            Principal::Client { .. } => None,
        }
    }

    /// Returns the role of the client, if this is one.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        match self.principal {
            Principal::Node(_) => None,
            Principal::Client { role, .. } => Some(role),
        }
    }
}

impl From<&Identity> for Who {
    fn from(identity: &Identity) -> Who {
        match &identity.principal {
            Principal::Node(node) => Who::Node(*node),
            Principal::Client { name, role } => Who::Client { name: name.clone(), role: *role },
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "duet://{}/", self.cluster)?;
        match &self.principal {
            Principal::Node(node) => write!(f, "node/{node}"),
            Principal::Client { name, role } => write!(f, "client/{name}?role={role}"),
        }
    }
}

impl FromStr for Identity {
    type Err = InvalidIdentity;

    fn from_str(uri: &str) -> Result<Self, Self::Err> {
        let wrong = |why| invalid(uri, why);
        let rest = uri.strip_prefix("duet://").ok_or_else(|| wrong("it does not start with duet://"))?;
        let (cluster, rest) = rest.split_once('/').ok_or_else(|| wrong("it contains neither a node nor a client"))?;
        let cluster = ClusterName::new(cluster).map_err(|_| wrong("the cluster's name is not valid"))?;
        match rest.split_once('/') {
            Some(("node", id)) => {
                let canonical = id.bytes().all(|b| b.is_ascii_digit()) && !id.starts_with('0');
                let node =
                    id.parse().ok().filter(|_| canonical).ok_or_else(|| wrong("the node id is not a number"))?;
                Ok(Identity::node(cluster, NodeId(node)))
            }
            Some(("client", rest)) => {
                let (name, role) = match rest.split_once('?') {
                    None | Some((_, "role=client")) => (rest.trim_end_matches("?role=client"), Role::Client),
                    Some((name, "role=admin")) => (name, Role::Admin),
                    Some((name, "role=site")) => (name, Role::Site),
                    Some(_) => return Err(wrong("the role is not client, admin or site")),
                };
                Identity::client(cluster, name, role)
            }
            _ => Err(wrong("it contains neither a node nor a client")),
        }
    }
}

fn subject(uri: &str) -> String {
    if uri.is_empty() { "there is no Duet identity".to_owned() } else { format!("{uri:?} is no Duet identity") }
}

fn invalid(uri: &str, why: &'static str) -> InvalidIdentity {
    InvalidIdentity { uri: uri.chars().take(200).collect(), why }
}

fn valid_client_name(name: &str) -> bool {
    (1..=CLIENT_NAME).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'@' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_uris() {
        for uri in ["duet://c1/node/7", "duet://c1/client/ops?role=admin", "duet://c1/client/app@x?role=client"] {
            assert_eq!(uri.parse::<Identity>().unwrap().to_string(), uri);
        }
        let plain: Identity = "duet://c1/client/app".parse().unwrap();
        assert_eq!(plain.role(), Some(Role::Client));
    }

    #[test]
    fn other_uris_are_refused() {
        for uri in [
            "",
            "http://c1/node/7",
            "duet://c1",
            "duet://C1/node/7",
            "duet://c1/node/",
            "duet://c1/node/+7",
            "duet://c1/node/07",
            "duet://c1/node/0",
            "duet://c1/node/4294967296",
            "duet://c1/client/",
            "duet://c1/client/a b",
            "duet://c1/client/a?role=root",
            "duet://c1/other/a",
        ] {
            assert!(uri.parse::<Identity>().is_err(), "{uri}");
        }
    }
}
