//! The keys of the catalog. They are ordinary keys of the system namespace, and `specs/catalog.md` lists their values.
//!
//! Every build ignores the keys that it does not know.

use bytes::Bytes;
use duet_proto::{NamespaceId, NamespaceName, NodeId, enrolment::Fingerprint};

/// A key of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// `i/next`.
    Next,
    /// `n/…`.
    Node(NodeId),
    /// `s/…`.
    Namespace(NamespaceName),
    /// `o/…`.
    Settings(NamespaceId),
    /// `r/…`.
    Revision(NamespaceId),
    /// `h/…`.
    History(NamespaceId),
    /// `d/…`.
    Reached(NamespaceName),
    /// `u/level`.
    Level,
    /// `u/…`.
    Build(NodeId),
    /// `a/…`.
    Rights(NamespaceId),
    /// `q/…`.
    Policy(NamespaceId),
    /// `g/…`.
    Safeguards(NamespaceName),
    /// `k/secret`.
    Secret,
    /// `b/…`.
    DiskQuota(NamespaceId),
    /// `q/defaults`.
    DefaultQuotas,
    /// `p/…`.
    Placement(NodeId),
    /// `p/held`.
    BalanceHeld,
    /// `t/…`.
    Restore(NamespaceId),
    /// `c/snapshot`.
    LastSnapshot,
    /// `c/clock`.
    ClockSteps,
    /// `c/generation`.
    Generation,
    /// `f/…`.
    Predecessor(NamespaceName),
    /// `l/…`.
    HeldLocks(NamespaceName),
    /// `v/…`.
    Invitation(Fingerprint),
    /// `w/…`.
    Inviter(Fingerprint),
    /// `e/…`.
    Enrolled(Fingerprint),
}

impl Key {
    /// Returns the bytes of the key.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Key::Next => Bytes::from_static(b"i/next"),
            Key::Node(node) => format!("n/{node:010}").into(),
            Key::Namespace(name) => format!("s/{name}").into(),
            Key::Settings(namespace) => format!("o/{:020}", namespace.0).into(),
            Key::Revision(namespace) => format!("r/{:020}", namespace.0).into(),
            Key::History(namespace) => format!("h/{:020}", namespace.0).into(),
            Key::Reached(name) => format!("d/{name}").into(),
            Key::Rights(namespace) => format!("a/{:020}", namespace.0).into(),
            Key::Policy(namespace) => format!("q/{:020}", namespace.0).into(),
            Key::Safeguards(name) => format!("g/{name}").into(),
            Key::DiskQuota(namespace) => format!("b/{:020}", namespace.0).into(),
            Key::DefaultQuotas => Bytes::from_static(b"q/defaults"),
            Key::Placement(node) => format!("p/{node:010}").into(),
            Key::BalanceHeld => Bytes::from_static(b"p/held"),
            Key::Restore(first) => format!("t/{:020}", first.0).into(),
            Key::LastSnapshot => Bytes::from_static(b"c/snapshot"),
            Key::ClockSteps => Bytes::from_static(b"c/clock"),
            Key::Generation => Bytes::from_static(b"c/generation"),
            Key::Predecessor(name) => format!("f/{name}").into(),
            Key::HeldLocks(name) => format!("l/{name}").into(),
            Key::Invitation(secret) => format!("v/{secret}").into(),
            Key::Inviter(secret) => format!("w/{secret}").into(),
            Key::Enrolled(key) => format!("e/{key}").into(),
            Key::Secret => Bytes::from_static(b"k/secret"),
            Key::Level => Bytes::from_static(b"u/level"),
            Key::Build(node) => format!("u/{node:010}").into(),
        }
    }

    /// Reads the bytes of [`Key::encode`]. Returns `None` for keys of other kinds.
    #[must_use]
    pub(crate) fn decode(bytes: &[u8]) -> Option<Key> {
        let text = std::str::from_utf8(bytes).ok()?;
        let key = match text.split_at_checked(2)? {
            ("i/", "next") => Key::Next,
            ("n/", id) => Key::Node(id.parse().ok()?),
            ("s/", name) => Key::Namespace(name.parse().ok()?),
            ("o/", id) => Key::Settings(id.parse().ok()?),
            ("r/", id) => Key::Revision(id.parse().ok()?),
            ("h/", id) => Key::History(id.parse().ok()?),
            ("d/", name) => Key::Reached(name.parse().ok()?),
            ("a/", id) => Key::Rights(id.parse().ok()?),
            ("b/", id) => Key::DiskQuota(id.parse().ok()?),
            ("q/", "defaults") => Key::DefaultQuotas,
            ("q/", id) => Key::Policy(id.parse().ok()?),
            ("g/", name) => Key::Safeguards(name.parse().ok()?),
            ("p/", "held") => Key::BalanceHeld,
            ("p/", id) => Key::Placement(id.parse().ok()?),
            ("t/", id) => Key::Restore(id.parse().ok()?),
            ("c/", "snapshot") => Key::LastSnapshot,
            ("c/", "clock") => Key::ClockSteps,
            ("c/", "generation") => Key::Generation,
            ("f/", name) => Key::Predecessor(name.parse().ok()?),
            ("l/", name) => Key::HeldLocks(name.parse().ok()?),
            ("v/", secret) => Key::Invitation(secret.parse().ok()?),
            ("w/", secret) => Key::Inviter(secret.parse().ok()?),
            ("e/", key) => Key::Enrolled(key.parse().ok()?),
            ("k/", "secret") => Key::Secret,
            ("u/", "level") => Key::Level,
            ("u/", id) => Key::Build(NodeId(id.parse().ok()?)),
            _ => return None,
        };
        (key.encode() == bytes).then_some(key)
    }
}
