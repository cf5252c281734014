//! The header of every answer.

use duet_proto::{NamespaceName, NodeId, fnv64a};

use crate::wire::etcdserverpb::ResponseHeader;

/// The parts of a header that are the same for all answers of a namespace on this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberIdentity {
    cluster: u64,
    node: NodeId,
}

impl MemberIdentity {
    pub(crate) fn new(cluster: &str, namespace: &NamespaceName, node: NodeId) -> MemberIdentity {
        // The id must be the same on all members and in all versions.
        let hash = fnv64a(&[cluster.as_bytes(), &[0], namespace.as_str().as_bytes()].concat());
        MemberIdentity { cluster: hash.max(1), node }
    }

    pub(crate) fn header(&self, revision: u64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster,
            member_id: member(self.node),
            revision: number(revision),
            raft_term,
        }
    }
}

/// Returns the id of a member.
pub(crate) fn member(node: NodeId) -> u64 {
    u64::from(node.0)
}

/// Returns a number as etcd's messages have it. Duet's stay far below the limit.
pub(crate) fn number(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
