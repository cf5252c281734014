//! Fairness: a busy namespace waits at the gate, so that the requests of quiet ones find short queues behind it.
//!
//! The *demand* of a namespace is the number of its requests that run or wait. If it is several times that of another
//! namespace in use, only a *window* of them runs at once. The window grows until the requests take longer than they do
//! with the smallest one, as in TCP Vegas. So it is large on large machines and over long distances. On a small machine, even
//! a single request after another can take a core. The smallest windows therefore pause between their requests.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use duet_proto::{NamespaceId, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

/// A namespace with no more demand than this never waits.
const FREE: u32 = 16;
/// A namespace is busy if it has so many times the demand of another one.
const BUSY: u32 = 4;
/// A namespace counts as in use for this time after a request.
const IN_USE: Duration = Duration::from_secs(2);

/// The demand of a namespace on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Demand {
    requests: u32,
    namespace: NamespaceId,
}

/// The namespaces that are in use, on this node and on the others. Busy ones load all their members.
#[derive(Debug, Default)]
pub(crate) struct Demands {
    state: Mutex<DemandState>,
    /// Notified when a namespace begins to be used.
    pub(crate) used: Notify,
}

#[derive(Debug, Default)]
struct DemandState {
    here: BTreeMap<NamespaceId, Arc<FairQueue>>,
    /// For each node, the two smallest demands, and when they were measured.
    least: BTreeMap<NodeId, (Vec<Demand>, Instant)>,
}

impl Demands {
    /// Returns the smallest demand of another namespace.
    fn beside(&self, namespace: NamespaceId, now: Instant) -> Option<u32> {
        let state = self.state.lock();
        let recent = state.least.values().filter(|(_, at)| now < *at + IN_USE).flat_map(|(least, _)| least);
        recent.filter(|demand| demand.namespace != namespace).map(|demand| demand.requests).min()
    }

    /// Notes the smallest demands of a node.
    pub(crate) fn note(&self, node: NodeId, mut least: Vec<Demand>, now: Instant) {
        least.truncate(2);
        self.state.lock().least.insert(node, (least, now));
    }

    /// Measures the demands on this node, and returns the two smallest. Without any, there is nothing to do until
    /// [`Demands::used`].
    pub(crate) fn measure(&self, me: NodeId, now: Instant) -> Vec<Demand> {
        let mut all = std::mem::take(&mut self.state.lock().here);
        let mut least = Vec::with_capacity(all.len());
        all.retain(|namespace, fair_queue| {
            fair_queue.measure(now).map(|requests| least.push(Demand { requests, namespace: *namespace })).is_some()
        });
        least.sort_unstable();
        least.truncate(2);
        self.note(me, least.clone(), now);
        all.values().for_each(|fair_queue| fair_queue.limit(self.beside(fair_queue.namespace, now), now));
        self.state.lock().here.append(&mut all);
        least
    }
}

/// The requests of one namespace.
#[derive(Debug)]
pub(crate) struct FairQueue {
    namespace: NamespaceId,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    /// The weight of the running requests, and that of the waiting ones.
    running: u32,
    waiting: u32,
    queue: VecDeque<(u32, oneshot::Sender<QueueSlot>)>,
    /// The sum of the demands that requests have found since the last measurement, and the number of these requests.
    found: (u64, u64),
    /// The highest recent average, and when it was measured. `None` if the namespace is not in use.
    demand: Option<(u32, Instant)>,
    is_listed: bool,
    /// The smallest demand of another namespace.
    beside: Option<u32>,
    /// `None` while no request needs to wait.
    window: Option<Window>,
}

/// The right of a request to run. The next one may run when it is dropped.
#[derive(Debug)]
pub(crate) struct QueueSlot {
    fair_queue: Arc<FairQueue>,
    weight: u32,
    /// When the request may begin, if it is one of a window.
    pub(crate) begins: Option<Instant>,
}

impl FairQueue {
    pub(crate) fn new(namespace: NamespaceId) -> Arc<FairQueue> {
        Arc::new(FairQueue { namespace, state: Mutex::default() })
    }

    /// Returns the turn of a request, or its place in the line.
    pub(crate) fn take(
        self: &Arc<FairQueue>,
        weight: u32,
        demands: &Demands,
    ) -> Result<QueueSlot, oneshot::Receiver<QueueSlot>> {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_listed, true) {
            state.beside = demands.beside(self.namespace, Instant::now());
            demands.state.lock().here.insert(self.namespace, self.clone());
            demands.used.notify_one();
        }
        let demand = state.running + state.waiting + weight;
        state.found = (state.found.0 + u64::from(demand), state.found.1 + 1);
        if state.window.is_none() && state.is_busy(demand) {
            state.window = Some(Window::new(Instant::now()));
        }
        if state.queue.is_empty() && state.has_room(weight) {
            return Ok(self.begin(&mut state, weight, Duration::ZERO));
        }
        let (tell, slot) = oneshot::channel();
        state.waiting += weight;
        state.queue.push_back((weight, tell));
        Err(slot)
    }

    fn begin(self: &Arc<FairQueue>, state: &mut QueueState, weight: u32, pause: Duration) -> QueueSlot {
        state.running += weight;
        QueueSlot { fair_queue: self.clone(), weight, begins: state.window.as_ref().map(|_| Instant::now() + pause) }
    }

    /// Changes the line, and then lets the requests run for which it has room.
    fn change(self: &Arc<FairQueue>, change: impl FnOnce(&mut QueueState)) {
        let mut next = Vec::new();
        let mut state = self.state.lock();
        change(&mut state);
        while state.queue.front().is_some_and(|(weight, _)| state.has_room(*weight))
            && let Some((weight, tell)) = state.queue.pop_front()
        {
            state.waiting -= weight;
            if !tell.is_closed() {
                let pause = state.window.as_ref().map(|window| window.pause(state.beside)).unwrap_or_default();
                next.push((tell, self.begin(&mut state, weight, pause)));
            }
        }
        // A turn that nobody receives ends at once, and needs the lock for that.
        drop(state);
        next.into_iter().for_each(|(tell, slot)| drop(tell.send(slot)));
    }

    /// Returns the recent demand, unless the namespace is no longer in use.
    fn measure(&self, now: Instant) -> Option<u32> {
        let state = &mut *self.state.lock();
        let (sum, requests) = std::mem::take(&mut state.found);
        let average = sum.checked_div(requests).map_or(state.running + state.waiting, |average| average as u32);
        state.demand = state.demand.filter(|(_, at)| now < *at + IN_USE);
        if average > 0 && state.demand.is_none_or(|(demand, at)| average >= demand || now >= at + IN_USE / 2) {
            state.demand = Some((average, now));
        }
        if state.demand.is_none() {
            *state = QueueState::default();
        }
        state.demand.map(|(demand, _)| demand)
    }

    /// Begins or ends the waiting, according to the smallest demand of another namespace.
    fn limit(self: &Arc<FairQueue>, beside: Option<u32>, now: Instant) {
        self.change(|state| {
            state.beside = beside;
            let is_busy = state.demand.is_some_and(|(demand, _)| state.is_busy(demand));
            state.window = is_busy.then(|| state.window.take().unwrap_or_else(|| Window::new(now)));
        });
    }
}

impl QueueState {
    fn is_busy(&self, demand: u32) -> bool {
        demand > FREE && self.beside.is_some_and(|beside| demand > BUSY.saturating_mul(beside))
    }

    fn has_room(&self, weight: u32) -> bool {
        let fits = |window: &Window| self.running + weight <= window.places(self.beside);
        self.running == 0 || self.window.as_ref().is_none_or(fits)
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        self.fair_queue.change(|state| {
            state.running -= self.weight;
            if let Some((window, began)) = state.window.as_mut().zip(self.begins) {
                window.note(began, Instant::now());
            }
        });
    }
}

/// The number of requests that a busy namespace runs at once.
#[derive(Debug)]
struct Window {
    /// That number on average, in quarters.
    quarters: u32,
    /// When the window was the smallest one, and its size before that.
    probed: Instant,
    earlier: u32,
    /// The time of a slow request in the best round since then, and that of a usual one in the last round.
    base: Option<Duration>,
    usual: Duration,
    /// The beginning of the present round, and the times of its requests.
    round: Instant,
    times: Vec<Duration>,
}

impl Window {
    /// The number of requests in a round, at least.
    const ROUND: usize = 32;
    /// After this time, the window begins again as the smallest one. The requests may have changed.
    const PROBE: Duration = Duration::from_secs(5);
    /// The smallest size, in quarters.
    const SMALLEST: u32 = 4;
    /// The least number of requests that run or pause. Several at a time share their messages and syncs.
    const PLACES: u32 = 16;
    /// The longest pause. With longer ones, a few thousand waiting requests would time out.
    const PAUSE: Duration = Duration::from_millis(30);

    fn new(now: Instant) -> Window {
        let (base, usual, times) = (None, Duration::ZERO, Vec::new());
        Window { quarters: Window::SMALLEST, probed: now, earlier: 0, base, usual, round: now, times }
    }

    /// Returns the size in quarters. If the other namespace has many requests too, this one may run as many.
    fn size(&self, beside: Option<u32>) -> u32 {
        self.quarters.max(beside.filter(|beside| *beside > FREE).unwrap_or_default().saturating_mul(4))
    }

    /// Returns the number of requests that run or pause.
    fn places(&self, beside: Option<u32>) -> u32 {
        (self.size(beside) / 4).max(Window::PLACES)
    }

    /// Returns the pause before each request, with which these places make the size.
    fn pause(&self, beside: Option<u32>) -> Duration {
        let size = self.size(beside);
        (self.usual * (4 * self.places(beside)).saturating_sub(size) / size).min(Window::PAUSE)
    }

    /// Notes the end of a request.
    fn note(&mut self, began: Instant, now: Instant) {
        if began < self.round {
            return;
        }
        self.times.push(now - began);
        if self.usual.is_zero() {
            self.usual = now - began;
        }
        if self.times.len() < Window::ROUND.max(self.quarters as usize / 4) {
            return;
        }
        self.times.sort_unstable();
        self.usual = self.times[self.times.len() / 2];
        let slow = self.times[self.times.len() * 9 / 10];
        let base = *self.base.insert(self.base.map_or(slow, |base| base.min(slow)));
        let step = self.quarters.div_ceil(4);
        if now >= self.probed + Window::PROBE {
            *self = Window { earlier: self.quarters, usual: self.usual, ..Window::new(now) };
        } else if slow <= base * 5 / 4 {
            self.quarters = (self.quarters + step).max(std::mem::take(&mut self.earlier) / 2);
        } else {
            self.quarters = (self.quarters - step).max(Window::SMALLEST);
        }
        self.round = now;
        self.times.clear();
    }
}
