//! The steps by which an operator gets a working node from a machine that the cluster refuses.
//!
//! They differ by the way in which the cluster was set up. Only a cluster with a signer has invitations, and only an operator
//! with the authority's files can issue a certificate for a new id.

use duet_proto::NodeId;

use super::enrolment::signers;
use crate::catalog::View;

/// The reason for the refusal of a disk that has writes which the cluster has lost.
pub(crate) const OUTVOTED: &str =
    "most nodes have returned to earlier disks, and have continued without the writes of this one";
const BY_HAND: &str = "and set this machine up with the new id, its certificate and an empty data directory";

/// Returns the steps that give the place of a node to a new one on the same machine.
pub(crate) fn replace(view: &View, node: NodeId) -> String {
    match signers(view).is_empty() {
        true => format!("To replace the node, run `duet node replace {node}`, {BY_HAND}"),
        false => {
            format!("To replace the node, run `duet node invite --replace {node} --lost`, and here `duetd join`")
        }
    }
}

/// Returns the steps that add the machine as a further node.
pub(crate) fn add(view: &View) -> String {
    match signers(view).is_empty() {
        true => format!("To add it as a new node, run `duet node add ADDRESS`, {BY_HAND}"),
        false => "To add it as a new node, run `duet node invite`, and here `duetd join`".into(),
    }
}
