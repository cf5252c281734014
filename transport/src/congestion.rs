//! Congestion control: quinn's Cubic, which does not learn of losses that congestion cannot explain.
//!
//! Cubic takes each lost packet for a full queue. A long link that loses 1 % by chance therefore carries about a dozen
//! packets in each round trip, whatever its bandwidth. A full queue has other signs, too: a deep one prolongs the round
//! trip, and a shallow one loses many packets. Without either sign, the window stays. TCP Veno (Fu and Liew, 2003) tells
//! losses apart in a similar way. `specs/wire-protocol.md` compares this with plain Cubic and with BBR.

use std::{
    any::Any,
    sync::Arc,
    time::{Duration, Instant},
};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// The window of a new connection, in bytes. It is four times quinn's, which saves a large value two round trips.
const INITIAL_WINDOW: u64 = 48_000;
/// With a shorter round trip, Cubic learns of all losses. It recovers quickly there.
const NEAR: Duration = Duration::from_millis(10);
/// So few bytes in flight build no queue, and their round trip is that of the path.
const LITTLE_IN_FLIGHT: u64 = 24_000;
/// A path that loses more than one of so many bytes is congested.
const LOSS_RATIO: u64 = 25;
/// The share of lost bytes is that among the last one to two times so many.
const LOSS_PERIOD: u64 = 512 << 10;

/// The source of each connection's controller.
#[derive(Debug)]
pub(crate) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        config.initial_window(INITIAL_WINDOW);
        let cubic = Cubic::new(Arc::new(config), now, mtu);
        Box::new(TolerantCubic { cubic, round_trip: NEAR, unloaded: NEAR, delivered: LOSS_PERIOD, lost: 0 })
    }
}

#[derive(Clone, Debug)]
struct TolerantCubic {
    cubic: Cubic,
    round_trip: Duration,
    /// The round trip without a queue. Unlike quinn's minimum, it rises if the route gets longer.
    unloaded: Duration,
    delivered: u64,
    lost: u64,
}

impl Controller for TolerantCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.round_trip = rtt.get();
        self.delivered += bytes;
        if self.delivered > 2 * LOSS_PERIOD {
            (self.delivered, self.lost) = (self.delivered / 2, self.lost / 2);
        }
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, _: Instant, in_flight: u64, _: bool, _: Option<u64>) {
        if in_flight <= LITTLE_IN_FLIGHT || self.round_trip < self.unloaded {
            self.unloaded = self.round_trip;
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.lost += lost_bytes;
        let has_queue = self.round_trip > self.unloaded * 5 / 4;
        let loses_many = self.lost * LOSS_RATIO > self.delivered;
        // Without lost bytes, a router has marked a packet.
        if is_persistent || lost_bytes == 0 || self.round_trip < NEAR || has_queue || loses_many {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
            // These losses have had their effect.
            self.lost = self.lost.min(self.delivered / LOSS_RATIO / 2);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
