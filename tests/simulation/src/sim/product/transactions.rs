//! Clients that run transactions on pairs of keys. Only strong epochs write these keys, so all strong answers together are
//! linearizable, across any switches.
//!
//! They are the real client library, on hosts of their own. The history omits refused operations.
//! If a refused write took effect all the same, no operation explains the reads that see it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Change, Class, ClientError, Entry, Expect, KeyRange, Namespace, ScanLimit};
use duet_kit::checker::{Expected, History, Key, Operation, Step, Value, Verdict, linearizable, stamps_rise};
use duet_proto::{Error, Mode, Op, Outcome, Stamp};
use duet_routing::Routed;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tokio::{task::JoinHandle, time::sleep};

use super::Run;
use crate::sim::{disks::parse_value, text, until};

/// The clients of the first namespace.
pub(super) struct Transactors(Vec<JoinHandle<Worker>>);

impl Transactors {
    pub(super) async fn start(run: &mut Run<'_>) -> Result<Transactors, String> {
        let (plan, space, mut workers) = (run.plan, run.spaces[0].clone(), Vec::new());
        for at in 0..plan.transactors {
            let number = plan.clients * plan.spaces.len() as u32 + 1 + at;
            let worker = Worker {
                number,
                keys: plan.base.keys,
                reads: at < plan.base.readers,
                stays_strong: plan.stays(0, Mode::Strong),
                rng: run.task(0).rng,
                namespace: run.open(number, &space).await?,
                clock: Box::new(run.world.clock()),
                known: BTreeMap::new(),
                values: 0,
                history: Vec::new(),
            };
            workers.push(tokio::spawn(worker.work(run.clients.stop.clone())));
        }
        Ok(Transactors(workers))
    }

    /// Reads all keys once more, and judges all answers. Returns the number of acknowledged writes.
    pub(super) async fn judge(self, run: &Run<'_>) -> Result<usize, String> {
        let mut history = History::default();
        for worker in self.0 {
            let worker = worker.await.map_err(|error| format!("a client ended badly: {error}"))?;
            worker.history.into_iter().for_each(|operation| history.push(operation));
        }
        let (namespace, clock) = (run.operator.namespace(&run.spaces[0].name).map_err(text)?, run.world.clock());
        for key in 0..run.plan.base.keys {
            let (called, found) = (clock(), until(async || namespace.get(name(key)).await.map_err(text)).await?);
            let step = Step::read(key, found.map(|found| parse_value(&found.value)).transpose()?);
            history.push(Operation { client: 0, called, returned: Some(clock()), step, stamp: None });
        }
        match linearizable(&history) {
            Verdict::Linearizable => stamps_rise(&history)?,
            Verdict::Undecided => return Err("the checker could not decide within its steps".into()),
            Verdict::Broken(told) => return Err(format!("not linearizable:\n  {}", told.join("\n  "))),
        }
        Ok(history.operations().iter().filter(|operation| operation.stamp.is_some()).count())
    }
}

/// One client.
struct Worker {
    number: u32,
    keys: u16,
    /// Whether the client only reads.
    reads: bool,
    /// Whether the namespace stays strong. Otherwise each write needs a comparison, which an eventual epoch refuses.
    stays_strong: bool,
    rng: ChaCha8Rng,
    namespace: Namespace,
    clock: Box<dyn Fn() -> i64 + Send + Sync>,
    /// The last version of each key that it has seen.
    known: BTreeMap<Key, (Stamp, Value)>,
    values: u64,
    history: Vec<Operation>,
}

/// The result of a request, as the history needs it.
struct Told {
    step: Step,
    stamp: Option<Stamp>,
}

impl Worker {
    async fn work(mut self, stop: Arc<AtomicBool>) -> Worker {
        while !stop.load(Ordering::Relaxed) {
            let key = self.rng.random_range(0..self.keys);
            let called = (self.clock)();
            // Contains the step in case its outcome is unknown, and the result.
            let (unknown, told) = match self.rng.random_range(0..100) {
                _ if self.reads => (None, self.get(key).await),
                0..40 => (None, self.get(key).await),
                40..70 if self.stays_strong => self.put(key).await,
                70..76 if self.stays_strong => self.delete(key).await,
                70..76 => self.compare_and_set(key, true).await,
                76..88 => self.compare_and_set(key, false).await,
                40..95 => self.transaction(key).await,
                _ => (None, self.scan(key).await),
            };
            self.note(called, unknown, told);
            let pause = self.rng.random_range(0..if self.stays_strong { 30_000 } else { 100_000 });
            sleep(Duration::from_micros(pause)).await;
        }
        self
    }

    fn note(&mut self, called: i64, unknown: Option<Step>, told: Result<Told, ClientError>) {
        let (client, returned) = (self.number, (self.clock)());
        match (told, unknown) {
            (Ok(Told { step, stamp }), _) => {
                self.history.push(Operation { client, called, returned: Some(returned), step, stamp });
            }
            (Err(error), Some(step)) if error.class() == Class::Unknown => {
                self.history.push(Operation { client, called, returned: None, step, stamp: None });
            }
            (Err(_), _) => {}
        }
    }

    fn value(&mut self) -> Value {
        self.values += 1;
        u64::from(self.number) << 32 | self.values
    }

    async fn get(&mut self, key: Key) -> Result<Told, ClientError> {
        let Outcome::Value(found) = self.read_strong(Op::Get { key: name(key) }).await? else {
            return Err(unusable());
        };
        let found = found.map(|(stamp, value)| Ok::<_, ClientError>((stamp, read(&value)?))).transpose()?;
        self.learn(key, found);
        Ok(Told { step: Step::read(key, found.map(|(_, value)| value)), stamp: None })
    }

    /// Runs a read. The answer of an eventual epoch may be old, and counts as a refusal.
    async fn read_strong(&self, op: Op) -> Result<Outcome, ClientError> {
        let answer = self.namespace.routing().run(op).await?;
        answer.meta.token.is_none().then_some(answer.outcome).ok_or_else(unusable)
    }

    async fn put(&mut self, key: Key) -> (Option<Step>, Result<Told, ClientError>) {
        let value = self.value();
        let step = Step::write(key, Some(value));
        let told = self.namespace.put(name(key), value.to_string()).await.map(|stamp| {
            self.learn(key, Some((stamp, value)));
            Told { step: step.clone(), stamp: Some(stamp) }
        });
        (Some(step), told)
    }

    async fn delete(&mut self, key: Key) -> (Option<Step>, Result<Told, ClientError>) {
        let step = Step::write(key, None);
        let told = self.namespace.delete(name(key)).await.map(|stamp| {
            self.learn(key, None);
            Told { step: step.clone(), stamp: Some(stamp) }
        });
        (Some(step), told)
    }

    async fn compare_and_set(&mut self, key: Key, deletes: bool) -> (Option<Step>, Result<Told, ClientError>) {
        let (expect, expected) = match self.known.get(&key) {
            Some((stamp, value)) => (Expect::Stamp(*stamp), Expected::Value(*value)),
            None => (Expect::Absent, Expected::Absent),
        };
        let value = (!deletes || expected == Expected::Absent).then(|| self.value());
        let step = |held| Step::compare_and_set(key, expected, value, held);
        let change = value.map_or(Change::Delete, |value| Change::Put(value.to_string().into()));
        let told = match self.namespace.cas(name(key), expect, change).await {
            Ok(stamp) => {
                self.learn(key, value.map(|value| (stamp, value)));
                Ok(Told { step: step(Some(true)), stamp: Some(stamp) })
            }
            Err(ClientError::Cluster(Error::CompareFailed { .. })) => {
                Ok(Told { step: step(Some(false)), stamp: None })
            }
            Err(error) => Err(error),
        };
        (Some(step(None)), told)
    }

    /// Changes both keys of a pair if one of them exists, otherwise only one. Then it reads both.
    async fn transaction(&mut self, key: Key) -> (Option<Step>, Result<Told, ClientError>) {
        let (first, second) = (key & !1, (key & !1) + 1);
        let (a, b, c) = (self.value(), self.value(), self.value());
        let step = |held, reads| Step {
            compares: vec![(first, Expected::Present)],
            then: vec![(first, Some(a)), (second, Some(b))],
            otherwise: vec![(first, Some(c))],
            held,
            reads,
        };
        let asked = self.namespace.txn().when(name(first), Expect::Present);
        let asked = asked.put(name(first), a.to_string()).put(name(second), b.to_string());
        let asked = asked.otherwise_put(name(first), c.to_string()).read(name(first)).read(name(second));
        let told = match asked.commit().await {
            Ok(result) => {
                let mut reads = Vec::new();
                for (key, found) in [first, second].into_iter().zip(result.reads) {
                    match found.map(|(stamp, value)| Ok::<_, ClientError>((stamp, read(&value)?))).transpose() {
                        Ok(found) => {
                            self.learn(key, found);
                            reads.push((key, found.map(|(_, value)| value)));
                        }
                        Err(error) => return (Some(step(None, vec![])), Err(error)),
                    }
                }
                Ok(Told { step: step(Some(result.held), reads), stamp: Some(result.stamp) })
            }
            Err(error) => Err(error),
        };
        (Some(step(None, vec![])), told)
    }

    /// Reads both keys of a pair in one request.
    async fn scan(&mut self, key: Key) -> Result<Told, ClientError> {
        let (first, second) = (key & !1, (key & !1) + 1);
        let range = KeyRange::prefix(format!("pair/{}/", first / 2));
        let scan = Op::Scan { range, limit: ScanLimit::default(), cursor: None };
        let Outcome::Page { entries, next: None } = self.read_strong(scan).await? else { return Err(unusable()) };
        let mut reads = Vec::new();
        for key in [first, second] {
            let found = entries.iter().find(|entry: &&Entry| entry.key == name(key));
            let found = found.map(|entry| Ok::<_, ClientError>((entry.stamp, read(&entry.value)?))).transpose()?;
            self.learn(key, found);
            reads.push((key, found.map(|(_, value)| value)));
        }
        Ok(Told { step: Step { reads, ..Step::default() }, stamp: None })
    }

    fn learn(&mut self, key: Key, found: Option<(Stamp, Value)>) {
        match found {
            Some(found) => self.known.insert(key, found),
            None => self.known.remove(&key),
        };
    }
}

/// The two keys of a pair have a common prefix.
fn name(key: Key) -> Bytes {
    format!("pair/{}/{}", key / 2, key % 2).into()
}

fn unusable() -> ClientError {
    ClientError::Unexpected { from: "a read".into(), what: "it is eventual, or has several pages".into() }
}

fn read(value: &Bytes) -> Result<Value, ClientError> {
    parse_value(value).map_err(|what| ClientError::Unexpected { from: "a read".into(), what })
}
