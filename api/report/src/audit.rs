//! The entries of the audit log.

use duet_proto::audit::AuditEvent;

/// Returns whether a node has taken this step by itself. Lists show such steps only on request.
#[must_use]
pub fn is_step_of_node(event: &AuditEvent) -> bool {
    event.address.is_none() && ["report replica", "advance level", "register node"].contains(&&*event.action)
}
