//! Flow control for the writes of a namespace: the bytes in flight follow the bytes that were lately acknowledged.
//!
//! A write that has reached a log has an unknown outcome if its time runs out. So a namespace sends only as much as its
//! links and disks deliver in about a second. Further writes wait here, where they can still be refused with certainty.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

/// The window of a namespace without recent writes, in bytes. A single write always fits.
const LEAST_BYTES: usize = 256 << 10;
/// Acknowledged bytes widen the window, and lose about two thirds of this effect in this time.
const MEMORY: Duration = Duration::from_secs(1);
/// Slower writes widen the window less. They show a queue, perhaps behind the writes of other nodes.
const SLOW: Duration = Duration::from_millis(700);

#[derive(Debug)]
pub(crate) struct WriteWindow {
    /// The widest window, in bytes.
    most: usize,
    state: Mutex<State>,
    /// Held by the first write that waits. The others follow in order, so small ones cannot starve a large one.
    first: tokio::sync::Mutex<()>,
    room: Notify,
}

#[derive(Debug)]
struct State {
    in_flight: usize,
    delivered: f64,
    /// The time of `delivered`.
    at: Instant,
    /// The time that recent writes have taken, on average.
    write_time: Duration,
}

/// The room of a write in flight. It must be given to [`WriteWindow::end`].
#[derive(Debug)]
pub(crate) struct InFlight {
    bytes: usize,
    began: Instant,
}

impl State {
    fn age(&mut self, now: Instant) {
        self.delivered *= (-(now - self.at).div_duration_f64(MEMORY)).exp();
        self.at = now;
    }
}

impl WriteWindow {
    pub(crate) fn new(most: usize) -> WriteWindow {
        let state = State { in_flight: 0, delivered: 0.0, at: Instant::now(), write_time: Duration::ZERO };
        WriteWindow { most, state: state.into(), first: tokio::sync::Mutex::default(), room: Notify::new() }
    }

    /// Returns room for a write if there is some, and no other write waits.
    pub(crate) fn try_begin(&self, bytes: usize) -> Option<InFlight> {
        self.first.try_lock().ok().and_then(|_first| self.take(bytes))
    }

    /// Waits for room, but only as long as the write could still end in time. The distance between the nodes lets
    /// it take `margin` or longer.
    pub(crate) async fn begin(&self, bytes: usize, deadline: Instant, margin: Duration) -> Option<InFlight> {
        let now = Instant::now();
        let left = deadline - now;
        let write_time = self.state.lock().write_time;
        let turn = async {
            let _first = self.first.lock().await;
            loop {
                match self.take(bytes) {
                    Some(in_flight) => return in_flight,
                    None => self.room.notified().await,
                }
            }
        };
        timeout_at(now + left.saturating_sub((3 * write_time).max(4 * margin)).min(left / 2), turn).await.ok()
    }

    fn take(&self, bytes: usize) -> Option<InFlight> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.in_flight > 0 && state.in_flight + bytes > LEAST_BYTES {
            state.age(now);
            if state.in_flight + bytes > self.most.min(LEAST_BYTES + state.delivered as usize) {
                return None;
            }
        }
        state.in_flight += bytes;
        Some(InFlight { bytes, began: now })
    }

    /// Returns whether a write would probably time out behind the others in flight.
    pub(crate) fn is_too_late(&self, deadline: Instant) -> bool {
        let state = self.state.lock();
        state.write_time > MEMORY / 4
            && state.in_flight > LEAST_BYTES / 2
            && Instant::now() + 2 * state.write_time > deadline
    }

    /// Frees the room of a write.
    pub(crate) fn end(&self, InFlight { bytes, began }: InFlight, is_delivered: bool) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.in_flight -= bytes;
        if is_delivered {
            state.age(now);
            state.delivered += bytes as f64 * SLOW.div_duration_f64(now - began).min(1.0);
            state.write_time = (3 * state.write_time + (now - began)) / 4;
        }
        drop(state);
        self.room.notify_one();
    }
}
