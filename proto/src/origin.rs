//! Origins: the ids under which the members of an eventual namespace stamp their writes and know each other.
//!
//! An origin is usually the id of its node. A node that returns to a namespace in the same epoch has lost its earlier
//! writes, so it must not continue them. It gets a new origin: node 3 returns as 10000003, and then as 20000003.

use crate::{NodeId, limits};

const STEP: u32 = 10 * limits::FOUNDER_ID;
const _: () = assert!(limits::RETURNS < u32::MAX / STEP);

/// Returns the origin of a node that has returned so often.
#[must_use]
pub fn of(node: NodeId, returns: u32) -> NodeId {
    NodeId(node.0.saturating_add(returns.saturating_mul(STEP)))
}

/// Returns the node of an origin.
#[must_use]
pub fn node(origin: NodeId) -> NodeId {
    NodeId(origin.0 % STEP)
}
