//! Clients that share two keys and a lock, each time on another way. A proxy delivers some of their requests late.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_client::Class;
use duet_kit::checker::{Expected, History, Key, Operation, Step, Value, Verdict, linearizable};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{Call, Failure, Reply, Route, Way, Ways};
use crate::sim::{text, until};

const KEYS: Key = 2;
const TTL: Duration = Duration::from_secs(3);
/// The part of the TTL on which a holder relies. In an eventual epoch, the times of the nodes decide.
const RELIED_ON: Duration = Duration::from_millis(2200);

/// The circumstances of a run.
#[derive(Clone, Copy)]
pub(in crate::sim) struct Promises {
    /// Whether the namespace stays strong. Otherwise the keys get only transactions, which an eventual epoch refuses.
    pub(in crate::sim) stays_strong: bool,
    /// Whether each request must succeed.
    pub(in crate::sim) serves_all: bool,
}

/// The running clients. The namespace needs a history.
pub(in crate::sim) struct Workload {
    ways: Ways,
    began: Instant,
    workers: Vec<JoinHandle<Worker>>,
}

struct Worker {
    number: u32,
    ways: Ways,
    promises: Promises,
    rng: ChaCha8Rng,
    began: Instant,
    known: BTreeMap<Key, Option<Value>>,
    history: Vec<Operation>,
    /// The times in which it has held the lock.
    turns: Vec<(Range<Duration>, Way)>,
    needless_failure: Option<String>,
    /// The writes that a proxy delivers late.
    delayed: Vec<JoinHandle<()>>,
}

impl Workload {
    pub(in crate::sim) fn start(
        ways: Ways,
        promises: Promises,
        rng: &mut ChaCha8Rng,
        stop: &Arc<AtomicBool>,
    ) -> Workload {
        let began = Instant::now();
        let start = |number| {
            let worker = Worker {
                number,
                ways: ways.clone(),
                promises,
                rng: ChaCha8Rng::from_rng(rng),
                began,
                known: BTreeMap::new(),
                history: Vec::new(),
                turns: Vec::new(),
                needless_failure: None,
                delayed: Vec::new(),
            };
            tokio::spawn(worker.work(stop.clone()))
        };
        let workers = (1..=5).map(start).collect();
        Workload { ways, began, workers }
    }

    /// Checks that the keys are linearizable, and that the lock never had two holders. Returns the numbers of answers and of turns.
    pub(in crate::sim) async fn judge(self) -> Result<(usize, usize), String> {
        let mut history = History::default();
        let mut turns = Vec::new();
        for worker in self.workers {
            let worker = worker.await.map_err(text)?;
            // Later checks need a namespace at rest.
            futures::future::try_join_all(worker.delayed).await.map_err(text)?;
            worker.needless_failure.map_or(Ok(()), Err)?;
            worker.history.into_iter().for_each(|operation| history.push(operation));
            turns.extend(worker.turns);
        }
        let answers = history.operations().iter().filter(|operation| operation.returned.is_some()).count();

        let route = Route::new(Way::Library, 0);
        for key in 0..KEYS {
            let called = micros(self.began);
            let read =
                until(async || self.ways.send(&route, Call::Get(name(key))).await.map_err(|failure| failure.text));
            let step = Step::read(key, read.await?.value);
            history.push(Operation { client: 0, called, returned: Some(micros(self.began)), step, stamp: None });
        }
        match linearizable(&history) {
            Verdict::Linearizable => {}
            Verdict::Undecided => return Err("the checker could not decide within its steps".into()),
            Verdict::Broken(told) => {
                return Err(format!("the ways in are not linearizable:\n  {}", told.join("\n  ")));
            }
        }

        turns.sort_by_key(|(time, _)| time.start);
        match turns.windows(2).find(|pair| pair[1].0.start < pair[0].0.end) {
            Some(pair) => Err(format!("two ways in hold one lock: {pair:?}")),
            None => Ok((answers, turns.len())),
        }
    }
}

impl Worker {
    async fn work(mut self, stop: Arc<AtomicBool>) -> Worker {
        while !stop.load(Ordering::Relaxed) {
            let way = [Way::Library, Way::Session, Way::Http, Way::Etcd][self.rng.random_range(0..4)];
            if self.number.is_multiple_of(2) {
                // After a failure, the lease ends by itself.
                drop(self.take_turn(way).await);
            } else {
                self.use_key(way).await;
            }
            sleep(Duration::from_millis(self.rng.random_range(1..300))).await;
        }
        self
    }

    async fn use_key(&mut self, way: Way) {
        let key = self.rng.random_range(0..KEYS);
        let called = micros(self.began);
        let value = called as Value * 10 + Value::from(self.number);
        let expected = self.known.get(&key).copied().flatten();
        let (call, mut step) = match self.rng.random_range(0..3) {
            0 if self.promises.stays_strong => (Call::Get(name(key)), Step::default()),
            1 if self.promises.stays_strong => (Call::Put(name(key), value), Step::write(key, Some(value))),
            _ => (
                Call::Swap { key: name(key), expected, value },
                Step::compare_and_set(key, expected.map_or(Expected::Absent, Expected::Value), Some(value), None),
            ),
        };

        let is_write = !step.then.is_empty();
        let is_late = is_write && matches!(way, Way::Http | Way::Etcd) && self.rng.random_ratio(1, 4);
        let answer = if is_late { self.send_late(way, call).await } else { self.send(way, call).await };
        let returned = answer.is_ok().then(|| micros(self.began));
        match answer {
            Ok(reply) => {
                step.held = (!step.compares.is_empty()).then_some(reply.held);
                if is_write && step.held != Some(false) {
                    self.known.insert(key, Some(value));
                } else {
                    self.known.insert(key, reply.value);
                    step.reads.push((key, reply.value));
                }
            }
            Err(failure) if is_write && failure.class == Class::Unknown => {}
            Err(_) => return,
        }
        self.history.push(Operation { client: self.number, called, returned, step, stamp: None });
    }

    async fn take_turn(&mut self, way: Way) -> Result<(), Failure> {
        let mut ends = self.began.elapsed() + RELIED_ON;
        let lease = self.send(way, Call::Grant(TTL)).await?.lease;
        if self.send(way, Call::Lock(lease)).await?.held {
            let taken = self.began.elapsed();
            for _ in 0..self.rng.random_range(1..6) {
                sleep(Duration::from_millis(self.rng.random_range(0..900))).await;
                let sent = self.began.elapsed();
                if self.send(way, Call::Renew(lease)).await.is_ok() && self.began.elapsed() < ends {
                    ends = sent + RELIED_ON;
                }
            }
            self.turns.extend((taken < ends).then(|| (taken..ends.min(self.began.elapsed()), way)));
        }
        self.send(way, Call::Revoke(lease)).await.map(drop)
    }

    async fn send(&mut self, way: Way, call: Call) -> Result<Reply, Failure> {
        let route = self.ways.any_route(way, &mut self.rng);
        let answer = self.ways.send(&route, call.clone()).await;
        if let Err(failure) = &answer
            && self.promises.serves_all
        {
            self.needless_failure = Some(format!("without a fault, {call:?} fails on {route:?}: {}", failure.text));
        }
        answer
    }

    /// Lets a proxy deliver a write after its client has given up. With an idempotency key, the client retries meanwhile.
    async fn send_late(&mut self, way: Way, call: Call) -> Result<Reply, Failure> {
        let idempotency_key = (way == Way::Http && self.promises.stays_strong).then(|| self.rng.random());
        let [late, retry] = [(); 2].map(|()| Route { idempotency_key, ..self.ways.any_route(way, &mut self.rng) });
        let delay = Duration::from_millis(self.rng.random_range(0..4000));
        let ways = self.ways.clone();
        let copy = call.clone();
        self.delayed.push(tokio::spawn(async move {
            sleep(delay).await;
            drop(ways.send(&late, copy).await);
        }));

        if idempotency_key.is_some()
            && let Ok(reply) = self.ways.send(&retry, call).await
        {
            return Ok(reply);
        }
        Err(Failure::new(Class::Unknown, "no_answer", "the proxy has not answered"))
    }
}

fn name(key: Key) -> String {
    format!("ways/{key}")
}

fn micros(began: Instant) -> i64 {
    began.elapsed().as_micros() as i64
}
