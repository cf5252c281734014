//! The way of a peer's frame to the drivers of its replicas.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duet_proto::{NamespaceId, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::wire;

/// The most drivers of one engine.
const DRIVERS: usize = 64;
/// All drivers get a frame of each peer this often, if there is one. It shows them that the peer lives.
const SIGN_OF_LIFE: Duration = Duration::from_millis(500);

/// Distributes the namespaces over the drivers of an engine. The transport asks it before it queues a frame, so that no
/// driver has to pass messages on.
#[derive(Clone, Debug)]
pub struct Sorter {
    drivers: usize,
    /// When all drivers last got a frame of each peer.
    shown: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl Sorter {
    /// Returns a sorter for 1 to 64 drivers.
    #[must_use]
    pub fn new(drivers: usize) -> Sorter {
        Sorter { drivers: drivers.clamp(1, DRIVERS), shown: Arc::default() }
    }

    /// Returns the number of drivers.
    #[must_use]
    pub fn drivers(&self) -> usize {
        self.drivers
    }

    /// Returns the drivers that need a frame, each as a bit.
    #[must_use]
    pub fn sync(&self, from: NodeId, frame: &[u8]) -> u64 {
        let now = Instant::now();
        let mut shown = self.shown.lock();
        if shown.get(&from).is_none_or(|at| now.saturating_duration_since(*at) >= SIGN_OF_LIFE) {
            shown.insert(from, now);
            return u64::MAX >> (u64::BITS as usize - self.drivers);
        }
        drop(shown);
        let mut drivers = 0;
        wire::namespaces(frame, |namespace| drivers |= 1 << driver_of(namespace, self.drivers))
            .map_or(1, |()| drivers)
    }

    pub(super) fn share(&self, driver: usize) -> Share {
        Share { driver, drivers: self.drivers }
    }
}

/// The part of a driver.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) driver: usize,
    pub(super) drivers: usize,
}

impl Share {
    /// Returns whether the driver has the replicas of a namespace. The first one also handles what has none.
    pub(super) fn holds(self, namespace: Option<NamespaceId>) -> bool {
        driver_of(namespace, self.drivers) == self.driver
    }
}

fn driver_of(namespace: Option<NamespaceId>, drivers: usize) -> usize {
    namespace.map_or(0, |namespace| namespace.part(drivers))
}
