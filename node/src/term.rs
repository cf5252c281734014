//! The term of a namespace: a number that rises with each leader.
//!
//! Clients of etcd compare the terms of different members, and take a member with a lower one as outdated. Raft counts
//! the leaders of one group. But each strong epoch of a namespace has a group of its own, and a name can belong to
//! another namespace later. So the number begins with the parts that never return:
//!
//! ```text
//!   id of the namespace (24 bits) · epoch (16 bits) · term of the group (24 bits)
//! ```

use duet_proto::{Epoch, Error, LocalTerm, Mode, NamespaceId, NamespaceName};

use crate::Node;

impl Node {
    /// Returns the term of a namespace for another node.
    ///
    /// # Errors
    /// [`Error::NotHere`] with the members if this node has no replica.
    pub(crate) fn term_for_peer(&self, name: &NamespaceName) -> Result<u64, Error> {
        match self.term(name) {
            LocalTerm::Known(term) => Ok(term),
            LocalTerm::Elsewhere => {
                let view = self.router().view();
                let entry = view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?;
                Err(Error::NotHere { members: view.members(&entry.record) })
            }
        }
    }

    /// Returns the term of a namespace, as far as this node knows it. A member that has lost the contact with the
    /// others knows only an old one.
    pub(crate) fn term(&self, name: &NamespaceName) -> LocalTerm {
        let view = self.router().view();
        let Some(entry) = view.namespace(name) else { return LocalTerm::Elsewhere };
        let id = entry.record.id;
        let epoch = entry.record.epoch;
        let group = match entry.record.mode {
            Mode::Strong => self.router().term(id, epoch),
            Mode::Eventual => Some(0),
        };
        group.map_or(LocalTerm::Elsewhere, |group| LocalTerm::Known(term(id, epoch, group)))
    }
}

/// Puts the parts together. If one is too large, the rest is as large as possible: the number may then stay the same, but it
/// never falls.
fn term(namespace: NamespaceId, epoch: Epoch, group: u64) -> u64 {
    let mut number = 0;
    let mut full = false;
    for (part, bits) in [(namespace.0, 24), (epoch.0.into(), 16), (group, 24)] {
        let most = (1 << bits) - 1;
        full |= part > most;
        number = number << bits | if full { most } else { part };
    }
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_rise_with_each_leader_epoch_and_namespace() {
        let parts =
            [(1, 1, 2), (1, 1, 3), (1, 2, 0), (1, 3, 2), (7, 1, 0), (7, 1, 1 << 24), (7, 2, 1), (1 << 24, 1, 1)];
        let terms = parts.map(|(id, epoch, group)| term(NamespaceId(id), Epoch(epoch), group));
        assert!(terms.is_sorted_by(|one, next| one < next), "{terms:?}");
        assert_eq!(term(NamespaceId(u64::MAX), Epoch(1), 1), u64::MAX);
    }
}
