//! The preference of a client for the nodes of its own zone, in requests that any member can answer.

use std::time::Duration;

use duet_proto::{NodeFacts, NodeId, Zone};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Cluster, state::NamespaceState};

/// After a member nearby has not answered a request, the namespace stays with another member for this long.
const AVOID: Duration = Duration::from_secs(5);

/// The zone of a client, and the nodes in it.
#[derive(Debug)]
pub(crate) struct OwnZone {
    zone: Zone,
    nodes: Mutex<Vec<NodeId>>,
}

impl OwnZone {
    pub(crate) fn new(zone: Zone) -> OwnZone {
        OwnZone { zone, nodes: Mutex::default() }
    }

    pub(crate) fn learn(&self, all: &[NodeFacts]) {
        let near = all.iter().filter(|node| node.site.zone.as_ref() == Some(&self.zone) && !node.site.tie_breaker);
        *self.nodes.lock() = near.map(|node| node.id).collect();
    }

    /// Returns a connected member in this zone. If there is none, connects to them for later requests.
    pub(crate) fn member(
        &self,
        cluster: &Cluster,
        state: &mut NamespaceState,
        is_retry: bool,
        now: Instant,
    ) -> Option<NodeId> {
        if is_retry {
            state.any_zone_until = Some(now + AVOID);
        }
        let nodes = self.nodes.lock();
        if state.any_zone_until.is_some_and(|until| now < until)
            || state.last_answered.is_some_and(|last| nodes.contains(&last))
        {
            return None;
        }
        let mut near = Vec::from_iter(state.members.iter().copied().filter(|member| nodes.contains(member)));
        let first = cluster.rotation.checked_rem(near.len())?;
        near.rotate_left(first);
        let ready = near.iter().copied().find(|member| cluster.pool.ready(*member).is_some());
        if ready.is_none() {
            near.into_iter().for_each(|member| cluster.pool.connect_in_advance(member));
        }
        ready
    }
}
