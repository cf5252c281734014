//! Who makes a request.

use std::{fmt, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{NamespaceName, NodeId, Role};

/// Who makes a request, and from where. It goes with each request from the connection to the router, which decides
/// what is permitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// Who makes it.
    pub who: Who,
    /// The address of the connection. `None` if the request comes from within the process.
    pub address: Option<SocketAddr>,
}

/// The one who makes a request. Outboxes store it, so new variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Who {
    /// A node of the cluster.
    Node(NodeId),
    /// A client with a certificate of the cluster.
    Client {
        /// The name in the certificate.
        name: String,
        /// The role in the certificate.
        role: Role,
    },
    /// A client of another protocol, such as etcd's.
    Guest(Guest),
}

/// A client of another protocol. It uses one namespace, as if that were a whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The user, and how the client has proved the name.
    pub user: Option<(String, Proof)>,
}

/// The way in which a client has proved the name of its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// With a password from the node's configuration, which gives the user the whole namespace.
    File,
    /// With a certificate.
    Certificate,
    /// With the password in the table of rights that has this [fingerprint](crate::PasswordHash::fingerprint).
    Password(u64),
}

impl Requester {
    /// Returns a node that makes requests for itself.
    #[must_use]
    pub fn node(node: NodeId) -> Requester {
        Requester { who: Who::Node(node), address: None }
    }

    /// Returns the name of the user, if the requester has proved one.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match &self.who {
            Who::Client { name, .. } | Who::Guest(Guest { user: Some((name, _)), .. }) => Some(name),
            Who::Node(_) | Who::Guest(_) => None,
        }
    }

    /// Returns the name of the site, if the requester is one.
    #[must_use]
    pub fn site(&self) -> Option<&str> {
        if let Who::Client { name, role: Role::Site } = &self.who { Some(name) } else { None }
    }

    /// Returns whether the requester may do everything: it is a node, or its certificate has the role admin.
    #[must_use]
    pub fn rules_cluster(&self) -> bool {
        matches!(self.who, Who::Node(_) | Who::Client { role: Role::Admin, .. })
    }
}

/// For logs, such as `client ops (admin) at 10.0.0.7:49152`.
impl fmt::Display for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Who::Node(node) => write!(f, "node {node}")?,
            Who::Client { name, role } => write!(f, "client {name} ({role})")?,
            Who::Guest(Guest { namespace, user: None }) => write!(f, "a client of {namespace}")?,
            // A name may have any characters.
            Who::Guest(Guest { namespace, user: Some((user, _)) }) => write!(f, "user {user:?} of {namespace}")?,
        }
        match self.address {
            Some(address) => write!(f, " at {address}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_name_who_makes_a_request_and_from_where() {
        let address = Some("10.0.0.7:49152".parse().unwrap());
        let text = |who, address| Requester { who, address }.to_string();
        let ops = Who::Client { name: "ops".into(), role: Role::Admin };
        assert_eq!(text(ops, address), "client ops (admin) at 10.0.0.7:49152");
        assert_eq!(Requester::node(NodeId(3)).to_string(), "node 3");
        let guest = |user| Who::Guest(Guest { namespace: NamespaceName::new("shop").unwrap(), user });
        assert_eq!(text(guest(None), None), "a client of shop");
        assert_eq!(text(guest(Some(("a\nb".into(), Proof::File))), None), r#"user "a\nb" of shop"#);
    }
}
