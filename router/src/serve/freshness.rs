//! Reads that choose their freshness, in both modes (`specs/freshness.md`).
//!
//! A *confirmation* shows that this node's replica has all writes that were acknowledged before it began. In a strong
//! epoch it is a linearizable read, in an eventual one a quorum read. The time since then bounds the age of a local read,
//! and only this node's monotonic clock measures it. While clients ask for bounded reads, the node confirms ahead of them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use duet_engine_eventual::Frontier;
use duet_proto::{
    Age, Answer, Class, Consistency, DataRequest, Epoch, Error, Freshness, Meta, Mode, NamespaceId, NamespaceName,
    Op, Stage, Token, deferred::Defer, planted_bug,
};
use duet_store::stages;
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use super::{Serving, read_quorum};
use crate::{
    catalog::NamespaceRecord,
    cluster::{
        Cluster,
        engines::{self, changing},
    },
};

/// The time that nodes nearby get for a confirmation. It suffices for an election.
const PATIENCE: Duration = Duration::from_millis(1500);
/// A node confirms ahead for this time after the last read that needed it.
const DEMAND_LASTS: Duration = Duration::from_secs(30);
/// The shortest and the longest time between two such confirmations.
const SHORTEST: Duration = Duration::from_millis(20);
const LONGEST: Duration = Duration::from_secs(1);

/// The trackers of the namespaces that have had such reads on this node.
#[derive(Default)]
pub(crate) struct Trackers {
    all: Mutex<BTreeMap<NamespaceId, Arc<Tracker>>>,
    /// Those whose confirmations must begin.
    demanded: Mutex<Vec<(NamespaceId, Arc<Tracker>)>>,
    wake: Notify,
}

#[derive(Default)]
struct Tracker {
    state: Mutex<Tracked>,
    /// The number of quorum rounds that have begun.
    rounds: AtomicU64,
    /// The last round and its result. Readers that arrive during a round share the next one.
    round: tokio::sync::Mutex<Option<Round>>,
}

struct Round {
    number: u64,
    epoch: Epoch,
    result: Result<Frontier, Error>,
}

#[derive(Clone, Copy, Default)]
struct Tracked {
    /// The epoch and the beginning of the latest confirmation.
    confirmed: Option<(Epoch, Instant)>,
    /// Whether the latest attempt has found no quorum.
    is_failing: bool,
    /// The time between confirmations that readers need, and when the last one needed it.
    demand: Option<(Duration, Instant)>,
    last_write: Option<LastWrite>,
}

/// The time of the last write in a strong replica, and when it was read.
#[derive(Clone, Copy)]
struct LastWrite {
    epoch: Epoch,
    read_ms: u64,
    time_ms: Option<u64>,
}

impl Trackers {
    /// Forgets a replica that was removed.
    pub(crate) fn forget(&self, id: NamespaceId) {
        self.all.lock().remove(&id);
    }

    /// Lets the node confirm a namespace regularly. The shortest period of the recent readers counts.
    fn demand(&self, id: NamespaceId, tracker: &Arc<Tracker>, period: Duration) {
        let mut state = tracker.state.lock();
        let period = period.clamp(SHORTEST, LONGEST);
        if state.demand.is_none() {
            self.demanded.lock().push((id, tracker.clone()));
            self.wake.notify_one();
        }
        if state.demand.is_none_or(|(known, at)| period <= known || at.elapsed() > DEMAND_LASTS / 2) {
            state.demand = Some((period, Instant::now()));
        }
    }
}

/// Returns whether a request must pass [`read`]. An eventual replica tells the age of other reads itself.
pub(super) fn applies(mode: Mode, request: &DataRequest) -> bool {
    (request.options.freshness != Freshness::Default
        || mode == Mode::Strong && request.consistency == Consistency::Local)
        && !request.op.is_write()
}

/// Answers a read with the freshness that it asks for.
pub(super) async fn read(
    serving: &Serving,
    record: &NamespaceRecord,
    request: Box<DataRequest>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let tracker = serving.freshness.all.lock().entry(record.id).or_default().clone();
    let replica = Replica { cluster, record, tracker: &tracker };
    match request.options.freshness {
        Freshness::Default => replica.read_locally(request, deadline).await,
        Freshness::Within(mut bound) => {
            serving.freshness.demand(record.id, &tracker, bound / 4);
            planted_bug!(cluster, BoundIgnored, bound = Duration::MAX);
            match replica.confirmed_age() <= Age::AtMost(bound) {
                true => replica.read_locally(request, deadline).await,
                false => replica.read_current(request, deadline).await,
            }
        }
        Freshness::IfPossible => {
            // While the confirmations fail, no reader waits for another failure.
            let state = *tracker.state.lock();
            if !state.is_failing || state.demand.is_none() {
                let patience =
                    (PATIENCE + cluster.catalog.margin()).min(deadline.saturating_duration_since(Instant::now()) / 2);
                match replica.read_current(request.clone(), Instant::now() + patience).await {
                    Err(error) if lacks_quorum(&error) => {}
                    answer => return answer,
                }
            }
            serving.freshness.demand(record.id, &tracker, LONGEST / 4);
            let mut answer = replica.read_locally(request, deadline).await?;
            planted_bug!(cluster, FallbackUnmarked, answer.meta.age = Age::Current);
            Ok(answer)
        }
        _ => replica.read_current(request, deadline).await,
    }
}

/// Returns the age of this node's replica.
pub(super) async fn age_of_copy(
    serving: &Serving,
    record: &NamespaceRecord,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Age, Error> {
    let nothing = DataRequest::new(request.namespace.clone(), Op::Batch { actions: Vec::new() });
    let nothing = DataRequest { consistency: Consistency::Local, ..nothing };
    Ok(read(serving, record, nothing.into(), deadline).await?.meta.age)
}

/// Waits until an eventual replica may answer the reads in a batch that also writes. Returns their age, and the token for the batch.
pub(super) async fn before_write(
    serving: &Serving,
    record: &NamespaceRecord,
    request: &DataRequest,
    token: Option<Token>,
    deadline: Instant,
) -> Result<Meta, Error> {
    let mut nothing = Box::new(DataRequest::new(request.namespace.clone(), Op::Batch { actions: Vec::new() }));
    nothing.options.freshness = request.options.freshness;
    nothing.tokens.extend(token);
    let answer = match request.options.freshness {
        Freshness::Default if nothing.tokens.is_empty() => return Ok(Meta { age: Age::Unknown, ..Meta::default() }),
        Freshness::Default => engines::call(&serving.cluster, record, nothing, deadline).await?,
        _ => read(serving, record, nothing, deadline).await?,
    };
    Ok(answer.meta)
}

fn lacks_quorum(error: &Error) -> bool {
    error.class() == Class::Retry && !matches!(error, Error::Changing { .. } | Error::EpochChanged { .. })
}

/// The replica of a namespace's current epoch on this node.
struct Replica<'a> {
    cluster: &'a Cluster,
    record: &'a NamespaceRecord,
    tracker: &'a Tracker,
}

impl Replica<'_> {
    fn confirmed_age(&self) -> Age {
        let confirmed = self.tracker.state.lock().confirmed.filter(|(epoch, _)| *epoch == self.record.epoch);
        confirmed.map_or(Age::Unknown, |(_, began)| Age::AtMost(began.elapsed()))
    }

    /// Returns the time since a write that the strong replica has applied. All reads of one millisecond share a read of the store.
    fn age_of_last_write(&self) -> Age {
        let Replica { cluster, record, tracker } = self;
        let mut now_ms = cluster.clock.confirmed_ms();
        planted_bug!(cluster, AgeByUnconfirmedTime, now_ms = Some(cluster.clock.now_ms()));
        let Some(now_ms) = now_ms else { return Age::Unknown };
        let known =
            tracker.state.lock().last_write.filter(|last| (last.epoch, last.read_ms) == (record.epoch, now_ms));
        let last = known.unwrap_or_else(|| {
            let state = cluster.strong.state(record.id, record.epoch).ok().flatten();
            let time_ms = state.map(|state| state.last.hlc.millis()).filter(|time_ms| *time_ms > 0);
            *tracker.state.lock().last_write.insert(LastWrite { epoch: record.epoch, read_ms: now_ms, time_ms })
        });
        last.time_ms
            .and_then(|time_ms| now_ms.checked_sub(time_ms))
            .map_or(Age::Unknown, |ms| Age::AtMost(Duration::from_millis(ms)))
    }

    async fn read_locally(&self, mut request: Box<DataRequest>, deadline: Instant) -> Result<Answer, Error> {
        let Replica { cluster, record, .. } = self;
        let mut age = self.confirmed_age();
        let is_bounded = matches!(request.options.freshness, Freshness::Within(_));
        if record.mode == Mode::Strong && !is_bounded && age > Age::AtMost(LONGEST) {
            // The replica has all writes that were acknowledged before its last one was proposed.
            age = age.min(self.age_of_last_write());
        }
        request.consistency = Consistency::Local;
        // The outbox ends values itself, because it needs their versions.
        let is_for_outbox = request.options.with_deferred || request.options.defer != Defer::Never;
        if !is_for_outbox && !super::watch::has_contact(cluster, record) {
            request.options.hides_ended_by_ms = cluster.clock.passed_ms().unwrap_or(0);
        }
        let mut answer = engines::call(cluster, record, request, deadline).await?;
        answer.meta.age = if record.mode == Mode::Strong || is_bounded { age } else { age.min(answer.meta.age) };
        Ok(answer)
    }

    /// Reads with a quorum, which confirms the replica.
    async fn read_current(&self, mut request: Box<DataRequest>, deadline: Instant) -> Result<Answer, Error> {
        let Replica { cluster, record, tracker } = self;
        let began = Instant::now();
        let read = async {
            if record.mode == Mode::Eventual {
                let mut needed = self.quorum_frontier(&request.namespace, deadline).await?;
                request.tokens.iter().flat_map(|token| &token.seen).for_each(|(node, hlc)| needed.raise(*node, *hlc));
                request.tokens = vec![Token { epoch: record.epoch, seen: needed.iter().collect() }];
            }
            request.consistency = Consistency::Linearizable;
            engines::call(cluster, record, request, deadline).await
        };
        let mut answer = read.await;
        let mut state = tracker.state.lock();
        state.is_failing = answer.as_ref().is_err_and(lacks_quorum);
        if let Ok(answer) = &mut answer {
            state.confirmed = state.confirmed.max(Some((record.epoch, began)));
            answer.meta.age = Age::Current;
        }
        answer
    }

    /// Returns the result of a round that has begun after this call.
    async fn quorum_frontier(&self, name: &NamespaceName, deadline: Instant) -> Result<Frontier, Error> {
        let _stage = stages::enter(Stage::Replicas);
        let Replica { cluster, record, tracker } = self;
        let arrived = Instant::now();
        let earlier = tracker.rounds.load(SeqCst);
        let mut last = timeout_at(deadline, tracker.round.lock()).await.map_err(|_| Error::TimedOut {
            after_ms: arrived.elapsed().as_millis() as u64,
            why: "too few members have answered for a quorum read".into(),
        })?;
        match last.as_ref().filter(|round| round.number > earlier) {
            Some(round) if round.epoch == record.epoch => return round.result.clone(),
            Some(_) => return Err(changing(name, "its mode has just changed")),
            None => {}
        }
        let number = tracker.rounds.fetch_add(1, SeqCst) + 1;
        let limit = Instant::now() + PATIENCE + cluster.catalog.margin();
        let result = read_quorum::frontier(cluster, name, record, limit.min(deadline)).await;
        // The short deadline of one reader must not fail the others.
        if result.is_ok() || limit <= deadline {
            *last = Some(Round { number, epoch: record.epoch, result: result.clone() });
        }
        result
    }
}

/// Confirms the replicas whose readers need that. Runs until the router ends.
pub(crate) async fn run(serving: &Serving) -> Error {
    let mut running = FuturesUnordered::new();
    loop {
        for (id, tracker) in std::mem::take(&mut *serving.freshness.demanded.lock()) {
            running.push(confirm_ahead(&serving.cluster, id, tracker));
        }
        tokio::select! {
            biased;
            () = serving.freshness.wake.notified() => {}
            Some(()) = running.next() => {}
        }
    }
}

async fn confirm_ahead(cluster: &Cluster, id: NamespaceId, tracker: Arc<Tracker>) {
    let period = || {
        let demand = &mut tracker.state.lock().demand;
        demand.take_if(|(_, at)| at.elapsed() > DEMAND_LASTS);
        demand.map(|(period, _)| period)
    };
    while let Some(period) = period() {
        let view = cluster.view();
        let began = Instant::now();
        if let Some((name, record)) = view.by_id(id).filter(|(_, record)| engines::serves(cluster, record)) {
            let nothing = DataRequest::new(name.clone(), Op::Batch { actions: Vec::new() });
            let deadline = began + 2 * (PATIENCE + cluster.catalog.margin());
            // The tracker keeps the result.
            let _ = Replica { cluster, record, tracker: &tracker }.read_current(nothing.into(), deadline).await;
        }
        sleep_until(began + period).await;
    }
}
