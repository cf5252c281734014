//! Notices that a node has restarted without a majority. Its time then lags until it reaches one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duet_node::Node;
use duet_proto::NodeId;
use parking_lot::Mutex;
use tokio::time::sleep;

/// A node continues from the time on its disk 1.5 s after its start. This leaves room for a check before that.
const WITHOUT_TIME: Duration = Duration::from_millis(1300);
/// The time between two checks.
const LOOK: Duration = Duration::from_millis(50);

/// The nodes that have started without a majority so far.
#[derive(Clone, Default)]
pub(super) struct LoneStart(Arc<Mutex<BTreeSet<NodeId>>>);

impl LoneStart {
    pub(super) fn has_happened(&self) -> bool {
        !self.0.lock().is_empty()
    }

    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.lock().clone()
    }

    /// Watches a node that has just restarted. This needs a task of its own, because a fault can block the world for seconds.
    pub(super) async fn observe(self, node: Node) {
        sleep(WITHOUT_TIME).await;
        while node.knows_time() {
            sleep(LOOK).await;
        }
        self.0.lock().insert(node.config().node);
    }
}
