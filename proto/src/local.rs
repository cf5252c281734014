//! The facts about a namespace that a node has in memory.

use crate::{Mode, NamespaceId};

/// The term of a namespace, as one node knows it without asking another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalTerm {
    /// The term.
    Known(u64),
    /// Only the members of the namespace know it.
    Elsewhere,
}

/// A namespace, as one node knows it without asking another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalNamespace {
    /// Its id. A later namespace with the same name has another one.
    pub id: NamespaceId,
    /// Its mode.
    pub mode: Mode,
    /// Whether it keeps a history while it is strong.
    pub history: bool,
    /// Whether the node has a replica, or deferred writes that later ones must not overtake.
    pub has_outbox: bool,
}
