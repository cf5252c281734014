//! The latest generation of the cluster that this node knows, from its disk, the catalog or an operator.

use std::sync::Arc;

use duet_proto::recovery::Generation;
use parking_lot::Mutex;
use tokio::sync::MutexGuard;

use super::monitor::Monitor;
use crate::{Planted, config::Config};

pub(crate) struct Generations {
    latest: Mutex<Generation>,
    storing: tokio::sync::Mutex<()>,
    monitor: Arc<Monitor>,
    /// Only a planted bug switches this off.
    fences: bool,
}

impl Generations {
    pub(crate) fn new(config: &Config, monitor: Arc<Monitor>) -> Generations {
        Generations {
            latest: Mutex::new(config.start.generation.clone()),
            storing: tokio::sync::Mutex::default(),
            monitor,
            fences: !config.has_planted(Planted::LostNodesAccepted),
        }
    }

    pub(crate) fn latest(&self) -> Generation {
        self.latest.lock().clone()
    }

    /// Waits for the turn to store a generation.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.storing.lock().await
    }

    /// Refuses the lost nodes of a generation, unless a later one is known.
    pub(crate) fn advance(&self, next: &Generation) {
        let is_new = self.latest.lock().advance(next);
        if is_new
            && self.fences
            && let Some(node) = self.monitor.sensors.get()
        {
            node.fence(next);
        }
    }
}
