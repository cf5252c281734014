//! The steps by which an operator gets a working node from a machine that the cluster refuses.
//!
//! They differ by the way in which the cluster was set up. Only a cluster with a signer has invitations, and only an operator
//! with the authority's files can issue a certificate for a new id.

use duet_proto::{
    NodeId,
    enrolment::{replace_steps, setup_step},
};

use super::enrolment::signers;
use crate::catalog::View;

/// The reason for the refusal of a disk that has writes which the cluster has lost.
pub(crate) const OUTVOTED: &str =
    "most nodes have returned to earlier disks, and have continued without the writes of this one";

/// The way in which a cluster gets new nodes.
#[derive(Clone, Copy)]
pub(crate) struct Advice {
    has_signer: bool,
}

impl Advice {
    /// Returns the advice for the cluster of a catalog.
    pub(crate) fn of(view: &View) -> Advice {
        Advice { has_signer: !signers(view).is_empty() }
    }

    /// Returns the advice of a node for itself. Its disk may be from the seconds before the catalog knew the first signer.
    pub(crate) fn of_node(view: &View, is_enrolled: bool) -> Advice {
        Advice { has_signer: is_enrolled || Advice::of(view).has_signer }
    }

    /// Returns the steps that give the place of a node to a new one on the same machine.
    pub(crate) fn replace(self, node: NodeId) -> String {
        format!("To replace the node, {}", replace_steps(node, self.has_signer))
    }

    /// Returns the steps that add the machine as a further node.
    pub(crate) fn add(self) -> String {
        let command = if self.has_signer { "duet node invite" } else { "duet node add ADDRESS" };
        format!("To add it as a new node, run `{command}`, {}", setup_step(self.has_signer))
    }
}
