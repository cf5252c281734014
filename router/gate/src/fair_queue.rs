//! Fairness: on a full node, busy namespaces take turns by cost (deficit round robin; Shreedhar and Varghese, 1995).
//!
//! A namespace with little in flight passes at once. Each further request takes *seats*, as many as it costs. The seats
//! are limited only while several namespaces use the node and its tasks wait for a processor. The backlog then stays here,
//! and not in the queues that all namespaces share. A slow link or disk leaves the processors idle, so it limits nobody.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_proto::{Activity, NamespaceId};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    task::yield_now,
    time::{Instant, sleep_until},
};

/// The cost that a namespace may have in flight without seats.
pub(crate) const FREE: u64 = 32;
/// The fewest seats. With fewer requests, too few would share a message and a sync.
const LEAST_SEATS: u32 = 128;
/// The cost that a namespace may pass in one turn.
const QUANTUM: u32 = 8;
/// The time between two measurements of the scheduling delay.
const TICK: Duration = Duration::from_millis(3);
/// The scheduling delay of a full node. Timers are up to a millisecond late on an idle one.
const FULL: Duration = Duration::from_micros(2500);
/// The node counts as shared for this time after it has turned from one namespace to another.
const SHARED: Duration = Duration::from_millis(40);
/// A request gives its seats up after one or two such periods, so that requests without a quorum cannot block others.
const PERIOD: Duration = Duration::from_millis(100);

/// The seats of a node, and the requests that wait for them.
#[derive(Debug, Default)]
pub(crate) struct FairQueue {
    activity: Arc<Activity>,
    seats: Mutex<Seats>,
    delayed: AtomicU64,
}

#[derive(Debug, Default)]
struct Seats {
    limit: Option<u32>,
    period: u64,
    /// The seats that were taken in this period and in the one before.
    taken: [u32; 2],
    waiting: Turns<oneshot::Sender<Seat>>,
    /// Whether the task runs that sets the limit.
    is_controlled: bool,
}

/// The seats of one request, until it is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    queue: Option<Arc<FairQueue>>,
    period: u64,
    cost: u32,
}

impl Seats {
    fn taken(&self) -> u32 {
        self.taken.iter().sum()
    }

    fn has_room(&self) -> bool {
        self.limit.is_none_or(|limit| self.taken() < limit)
    }

    /// Gives the free seats to waiting requests.
    fn fill(&mut self, queue: &Arc<FairQueue>) {
        while self.has_room()
            && let Some((cost, request)) = self.waiting.pop()
        {
            match request.send(Seat { queue: Some(queue.clone()), period: self.period, cost }) {
                Ok(()) => self.taken[0] += cost,
                Err(mut unused) => unused.queue = None,
            }
        }
    }
}

impl FairQueue {
    pub(crate) fn new(activity: Arc<Activity>) -> Arc<FairQueue> {
        Arc::new(FairQueue { activity, ..FairQueue::default() })
    }

    /// Returns the number of requests that have waited.
    pub(crate) fn delayed(&self) -> u64 {
        self.delayed.load(Relaxed)
    }

    /// Takes seats, or queues the request and returns the receiver of its seats.
    pub(crate) fn take(self: &Arc<Self>, namespace: NamespaceId, cost: u32) -> Result<Seat, oneshot::Receiver<Seat>> {
        let mut seats = self.seats.lock();
        if !std::mem::replace(&mut seats.is_controlled, true) {
            tokio::spawn(self.clone().control());
        }
        if seats.has_room() {
            seats.taken[0] += cost;
            return Ok(Seat { queue: Some(self.clone()), period: seats.period, cost });
        }
        let (request, turn) = oneshot::channel();
        seats.waiting.push(namespace, cost, request);
        self.delayed.fetch_add(1, Relaxed);
        Err(turn)
    }

    /// Lets the limit follow the scheduling delay, as long as seats are in use.
    async fn control(self: Arc<Self>) {
        let mut now = Instant::now();
        let mut changes = self.activity.changes();
        let mut shared_until = now;
        let mut period_end = now + PERIOD;
        loop {
            let due = now + TICK;
            sleep_until(due).await;
            yield_now().await;
            now = Instant::now();
            if std::mem::replace(&mut changes, self.activity.changes()) != changes {
                shared_until = now + SHARED;
            }
            let mut seats = self.seats.lock();
            seats.limit = match seats.limit {
                _ if now >= shared_until => None,
                limit if now - due > FULL => Some((limit.unwrap_or(seats.taken()) / 8 * 7).max(LEAST_SEATS)),
                Some(limit) if !seats.has_room() => Some(limit + limit / 32),
                limit => limit,
            };
            if now >= period_end {
                if seats.taken() == 0 {
                    seats.is_controlled = false;
                    seats.limit = None;
                    return;
                }
                (seats.period, seats.taken, period_end) = (seats.period + 1, [0, seats.taken[0]], now + PERIOD);
            }
            seats.fill(&self);
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let Some(queue) = &self.queue else { return };
        let mut seats = queue.seats.lock();
        let age = (seats.period - self.period) as usize;
        if let Some(taken) = seats.taken.get_mut(age) {
            *taken -= self.cost;
            seats.fill(queue);
        }
    }
}

/// Requests in the order of deficit round robin.
#[derive(Debug)]
struct Turns<T> {
    backlogs: BTreeMap<NamespaceId, Backlog<T>>,
    order: VecDeque<NamespaceId>,
}

#[derive(Debug)]
struct Backlog<T> {
    /// The cost that the namespace may still pass.
    deficit: u32,
    requests: VecDeque<(u32, T)>,
}

impl<T> Default for Turns<T> {
    fn default() -> Turns<T> {
        Turns { backlogs: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<T> Turns<T> {
    fn push(&mut self, namespace: NamespaceId, cost: u32, request: T) {
        let backlog = self.backlogs.entry(namespace).or_insert_with(|| {
            self.order.push_back(namespace);
            Backlog { deficit: QUANTUM, requests: VecDeque::new() }
        });
        backlog.requests.push_back((cost, request));
    }

    fn pop(&mut self) -> Option<(u32, T)> {
        loop {
            let namespace = *self.order.front()?;
            let Backlog { deficit, requests } = self.backlogs.get_mut(&namespace)?;
            if let Some((cost, request)) = requests.pop_front_if(|(cost, _)| *cost <= *deficit) {
                *deficit -= cost;
                if requests.is_empty() {
                    self.backlogs.remove(&namespace);
                    self.order.pop_front();
                }
                return Some((cost, request));
            }
            *deficit += QUANTUM;
            self.order.rotate_left(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_get_equal_cost_whatever_the_number_and_size_of_their_requests() {
        let mut turns = Turns::default();
        let mut passed = [0; 2];
        for (namespace, cost, requests) in [(0, 1, 100_000), (1, 256, 100)] {
            (0..requests).for_each(|_| turns.push(NamespaceId(namespace as u64), cost, namespace));
        }
        while passed[1] < 2560 {
            let (cost, namespace): (u32, usize) = turns.pop().unwrap();
            passed[namespace] += cost;
        }
        assert_eq!(passed, [2560; 2]);
    }
}
