//! Invitations, and the keys whose certificates a cluster renews. `specs/enrolment.md` has the protocol.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{NodeId, Role, readable::span, tagged::tagged};

/// The beginning of the name in the context on a signer's machine. The id of the node follows.
const SERVER_ADMIN: &str = "admin@node-";

/// Returns the name of the administrator that `duetd init` and `duetd join` create on the machine of a signer.
#[must_use]
pub fn server_admin(node: NodeId) -> String {
    format!("{SERVER_ADMIN}{node}")
}

/// Returns the node to which the name of such an administrator belongs.
#[must_use]
pub fn server_of_admin(name: &str) -> Option<NodeId> {
    name.strip_prefix(SERVER_ADMIN)?.parse().ok()
}

/// Returns the first command of the replacement of a lost node. Only a cluster with a signer has invitations.
#[must_use]
pub fn replace_command(node: NodeId, has_signer: bool) -> String {
    match has_signer {
        true => format!("duet node invite --replace {node} --lost"),
        false => format!("duet node replace {node}"),
    }
}

/// Returns the steps that give the place of a node to a new one on the same machine.
#[must_use]
pub fn replace_steps(node: NodeId, has_signer: bool) -> String {
    format!("run `{}`, {}", replace_command(node, has_signer), setup_step(has_signer))
}

/// Returns the step on a machine that becomes a new node.
#[must_use]
pub fn setup_step(has_signer: bool) -> &'static str {
    match has_signer {
        true => "and here `duetd join`",
        false => "and set this machine up with the new id, its certificate and an empty data directory",
    }
}

/// The SHA-256 of a public key, or of an invitation's secret.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Returns the fingerprint of a secret, or of a `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::digest(bytes).into())
    }

    /// Returns the first twelve digits, by which people name an invitation or a key.
    #[must_use]
    pub fn id(&self) -> String {
        self.to_string()[..12].into()
    }

    /// Returns whether a text is its [id](Self::id), in any case.
    #[must_use]
    pub fn has_id(&self, id: &str) -> bool {
        self.id().eq_ignore_ascii_case(id.trim())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id())
    }
}

impl FromStr for Fingerprint {
    type Err = ();

    fn from_str(text: &str) -> Result<Fingerprint, ()> {
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Vec<u8> = text.as_bytes().chunks(2).map(byte).collect::<Option<_>>().ok_or(())?;
        bytes.try_into().map(Fingerprint).map_err(drop)
    }
}

/// A value that no log may show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hidden<T>(pub T);

impl<T> fmt::Debug for Hidden<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// The secret of an invitation. The cluster stores only its fingerprint.
pub type InvitationSecret = Hidden<[u8; 16]>;

/// The identity that an invitation gives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Invitee {
    /// A new node.
    Node {
        /// Whether it gets the authority's key. `None` means: like the replaced node, or else if the cluster has fewer than
        /// three signers.
        signer: Option<bool>,
        /// The node whose place it takes.
        replaces: Option<NodeId>,
        /// Whether the writes that only the replaced node has are given up.
        forgets: bool,
    },
    /// A client.
    Client {
        /// The name in its certificate.
        name: String,
        /// The role in its certificate.
        role: Role,
    },
}

impl fmt::Display for Invitee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Invitee::Client { name, role: Role::Site } => write!(f, "site {name}"),
            Invitee::Client { name, role } => write!(f, "client {name} with the role {role}"),
            Invitee::Node { signer, replaces, forgets } => {
                f.write_str(match signer {
                    Some(true) => "a signer",
                    Some(false) => "a node that does not sign",
                    None => "a node",
                })?;
                let lost = if *forgets { "the lost " } else { "" };
                replaces.map_or(Ok(()), |node| write!(f, " in the place of {lost}node {node}"))
            }
        }
    }
}

/// An invitation in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The identity that it gives.
    pub invitee: Invitee,
    /// The number of keys that it may enrol.
    pub uses: u32,
    /// The number of keys that it has enrolled.
    pub used: u32,
    /// Its end, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Whether an administrator has revoked it.
    pub revoked: bool,
}

/// The state of an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum InvitationState {
    /// It can be used.
    Open,
    /// It has no use left.
    Used,
    /// Its time has passed.
    Expired,
    /// An administrator has revoked it.
    Revoked,
}

impl Invitation {
    /// Returns its state at a time.
    #[must_use]
    pub fn state(&self, now_ms: u64) -> InvitationState {
        match self {
            _ if self.revoked => InvitationState::Revoked,
            _ if self.used >= self.uses => InvitationState::Used,
            _ if self.expires_ms <= now_ms => InvitationState::Expired,
            _ => InvitationState::Open,
        }
    }

    /// Returns the reason why it cannot be used, if there is one.
    #[must_use]
    pub fn obstacle(&self, now_ms: u64) -> Option<String> {
        match self.state(now_ms) {
            InvitationState::Open => None,
            InvitationState::Used => Some("is used up".into()),
            InvitationState::Expired => Some(format!("expired {} ago", span(now_ms - self.expires_ms))),
            InvitationState::Revoked => Some("was revoked".into()),
        }
    }
}

/// The owner of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOwner {
    /// A node.
    Node {
        /// Its id.
        id: NodeId,
        /// The authority whose private key it has.
        signs_for: Option<Fingerprint>,
        /// The node that it replaces, if that node's own writes are given up.
        forgets: Option<NodeId>,
    },
    /// A client.
    Client {
        /// The name in its certificate.
        name: String,
        /// The role in its certificate.
        role: Role,
    },
}

/// A key whose certificate the cluster renews.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledKey {
    /// Its owner.
    pub owner: KeyOwner,
    /// The invitation that has enrolled it.
    pub invitation: Option<Fingerprint>,
    /// The time of its enrolment, in milliseconds since 1970.
    pub since_ms: u64,
    /// Whether an administrator has revoked it.
    pub revoked: bool,
}

/// A request of an administrator. Each one is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolmentAdmin {
    /// Returns [`Enrolments`], as all of these requests do.
    List,
    /// Creates an invitation.
    Invite {
        /// The fingerprint of its secret.
        invitation: Fingerprint,
        /// The identity that it gives.
        invitee: Invitee,
        /// The number of keys that it may enrol.
        uses: u32,
        /// The time until it expires.
        lifetime_ms: u64,
    },
    /// Revokes the invitation with this id.
    RevokeInvitation(String),
    /// Revokes keys of a client.
    RevokeClient {
        /// Its name.
        name: String,
        /// The id of one key. `None` means all keys, and the open invitations for that name.
        key: Option<String>,
    },
    /// Adds the keys of a snapshot, unless the cluster signs for another authority. No revoked key returns.
    Restore {
        /// The keys of clients.
        clients: Vec<(Fingerprint, EnrolledKey)>,
        /// Their authority.
        authority: Option<Fingerprint>,
    },
}

/// A node that has the private key of an authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signer {
    /// Its id.
    pub node: NodeId,
    /// Its address.
    pub address: String,
    /// The authority.
    pub authority: Fingerprint,
}

tagged! {
    /// The invitations and keys of a cluster.
    pub struct Enrolments {
        /// The time of the cluster, in milliseconds since 1970.
        optional 1 => now_ms: u64,
        /// The signers, the one with the latest entry first.
        optional 2 => signers: Vec<Signer>,
        /// The invitations, by the fingerprints of their secrets.
        optional 3 => invitations: Vec<(Fingerprint, Invitation)>,
        /// The keys of clients that are not revoked. Only the answer to `List` has them.
        optional 4 => clients: Vec<(Fingerprint, EnrolledKey)>,
    }
}

/// A request to a signer. The handshake has proved that the sender has a certain private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Application {
    /// Asks for a successor of the certificate in the handshake.
    Renew,
    /// Uses an invitation for a client.
    Client(InvitationSecret),
    /// Uses an invitation for a node.
    Node(InvitationSecret, Machine),
}

/// The machine of a new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Its host name or IP address. `None` means the address from which the request comes.
    pub host: Option<String>,
    /// Its UDP port.
    pub port: u16,
    /// Further names and IP addresses for its certificate.
    pub aliases: Vec<String>,
    /// The node for which it is set up, without that node's data.
    pub was: Option<NodeId>,
}

tagged! {
    /// The answer of a signer.
    pub struct Certified {
        /// The certificate, in PEM.
        optional 1 => certificate: String,
        /// The authorities that the cluster trusts, in PEM.
        optional 2 => authorities: String,
        /// The addresses of the nodes. The answer to a new node includes its own.
        optional 3 => nodes: Vec<(NodeId, String)>,
        /// For a new signer, the authority's private key in PEM.
        optional 4 => authority_key: Option<Hidden<String>>,
        /// The lifetime of the cluster's certificates, in seconds.
        optional 5 => lifetime_s: u64,
    }
}
