//! Clients of namespaces that change their mode. They send requests for both modes, whatever the
//! mode is, and record each answer with its epoch.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{
    Change, Class, ClientError, Expect, KeyRange, Namespace, NewNamespace, ScanLimit, SwitchInfo, Token,
    Value as Held,
};
use duet_kit::checker::{
    Expected, Key, Operation, Step, Value,
    epochs::{Chronicle, Ended, Epochs, Told},
};
use duet_proto::{Epoch, Error, Mode, NamespaceId, NodeId, Role, Stamp, SwitchPast};
use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    Feature, ProductPlan,
    members::{Leavers, explain_rewind},
};
use crate::sim::{Fault, World, disks::parse_value};

/// The timeout of a request. Most switches are shorter.
const PATIENCE: Duration = Duration::from_millis(2500);
/// The size of a value that travels on a stream of its own, in bytes.
const LARGE: usize = 100_000;
/// The number of the client that creates the namespaces and reads them at the end.
pub(super) const OBSERVER: u32 = 101;

/// A namespace under test.
pub(super) struct SwitchedSpace {
    pub(super) name: String,
    pub(super) id: NamespaceId,
    members: Mutex<Vec<NodeId>>,
    pub(super) copies: u32,
    chronicle: Mutex<Chronicle>,
    epochs: Mutex<(Epoch, Epochs)>,
    /// The members that an operator left out, with the first epoch without them. Their messages may
    /// still arrive later.
    excluded: Mutex<BTreeMap<NodeId, Epoch>>,
    /// The members that an operator has asked to leave.
    pub(super) leavers: Leavers,
    /// Tokens of sessions, for other sessions to continue from.
    tokens: Mutex<Vec<Token>>,
}

impl SwitchedSpace {
    /// Returns the recorded requests and answers.
    pub(super) fn chronicle(&self) -> MutexGuard<'_, Chronicle> {
        self.chronicle.lock()
    }

    /// Returns the members, as the catalog has last reported them.
    pub(super) fn members(&self) -> Vec<NodeId> {
        self.members.lock().clone()
    }

    /// Returns the epochs that have ended.
    pub(super) fn epochs(&self) -> Epochs {
        self.epochs.lock().1.clone()
    }

    /// Returns the latest epoch in the catalog, and its mode.
    pub(super) fn now(&self) -> (Epoch, Mode) {
        let epochs = self.epochs.lock();
        (epochs.0, epochs.1.mode(epochs.0))
    }

    /// Notes that an operator is about to exclude these members from a switch.
    pub(super) fn exclude(&self, epoch: Epoch, nodes: &[NodeId]) {
        let mut excluded = self.excluded.lock();
        for node in nodes {
            excluded.entry(*node).or_insert(epoch);
        }
    }

    /// Notes the switches in the catalog.
    ///
    /// # Errors
    /// If the end of an epoch differs from an earlier answer, if a mode does not follow the one before,
    /// or if a switch left out members that may have the only copies of writes, without an operator's
    /// request.
    pub(super) fn learn(&self, info: &SwitchInfo) -> Result<(), String> {
        self.members.lock().clone_from(&info.namespace.members);
        let mut epochs = self.epochs.lock();
        // If there were several switches of one epoch, the last one has ended it. It may be marked
        // as aborted: a switch to eventual cannot be stopped, and the namespace is switched back
        // afterwards.
        let over = info.history.iter().filter(|past| past.epoch < info.namespace.epoch);
        let over: BTreeMap<Epoch, &SwitchPast> = over.map(|past| (past.epoch, past)).collect();
        for past in over.into_values() {
            let ended = Ended {
                to: past.to,
                apart: past.apart.clone(),
                alone: past.apart.len() >= self.copies as usize,
                forgotten: past.forgotten.clone(),
            };
            let excluded = |node: &NodeId| self.excluded.lock().get(node).is_some_and(|since| *since <= past.epoch);
            if ended.alone && !ended.apart.iter().all(excluded) {
                return Err(format!("{}: epoch {} ended without enough: {past:?}", self.name, past.epoch));
            }
            let before = epochs.1.ended.entry(past.epoch).or_insert_with(|| ended.clone());
            if *before != ended {
                return Err(format!("{}: epoch {} ended as {before:?}, and as {ended:?}", self.name, past.epoch));
            }
        }
        epochs.0 = epochs.0.max(info.namespace.epoch);
        if info.namespace.epoch == epochs.0 && epochs.1.mode(epochs.0) != info.namespace.mode {
            return Err(format!("{}: the catalog contradicts itself: {info:?}", self.name));
        }
        Ok(())
    }
}

/// Creates the namespaces of a plan, before the first fault.
pub(super) async fn create(world: &mut World, plan: &ProductPlan) -> Result<Vec<Arc<SwitchedSpace>>, String> {
    let client = world.client(OBSERVER, Role::Admin).await?;
    let admin = client.admin().timeout(Duration::from_secs(30));
    let mut spaces = Vec::new();
    for space in &plan.spaces {
        let name = format!("space-{}", spaces.len());
        let replicas = Some(space.replicas);
        let new = || NewNamespace { mode: space.mode, copies: space.copies, replicas, ..NewNamespace::strong() };
        let deadline = Instant::now() + Duration::from_secs(30);
        // The catalog needs a moment to learn which nodes have started.
        let info = loop {
            match admin.create_namespace(&name, new()).await {
                Ok(info) => break info,
                Err(error) if Instant::now() >= deadline => return Err(format!("create {name}: {error}")),
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        };
        let epochs = (info.epoch, Epochs { first: space.mode, ended: BTreeMap::new() });
        spaces.push(Arc::new(SwitchedSpace {
            name,
            id: info.id,
            members: Mutex::new(info.members),
            copies: space.copies,
            chronicle: Mutex::default(),
            epochs: Mutex::new(epochs),
            excluded: Mutex::default(),
            leavers: Leavers::default(),
            tokens: Mutex::default(),
        }));
    }
    Ok(spaces)
}

/// The running clients.
pub(super) struct SwitchingClients {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<Result<(), String>>>,
}

/// Starts the clients of a plan, with the same number for each namespace.
pub(super) async fn start(
    world: &mut World,
    plan: &ProductPlan,
    spaces: &[Arc<SwitchedSpace>],
) -> Result<SwitchingClients, String> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut workers = Vec::new();
    let mut number = 0;
    for (at, space) in spaces.iter().enumerate() {
        for _ in 0..plan.clients {
            number += 1;
            let client = world.client(number, Role::Client).await?;
            let worker = Worker {
                number,
                keys: plan.keys,
                deletes_percent: plan.deletes_percent,
                rng: ChaCha8Rng::seed_from_u64(plan.base.seed.wrapping_mul(1000) + u64::from(number)),
                namespace: client.namespace(&space.name).map_err(|e| e.to_string())?.timeout(PATIENCE),
                space: space.clone(),
                clock: Box::new(world.clock()),
                known: BTreeMap::new(),
                // Large values slow the other features down.
                gives_up: plan.stays(at, Mode::Eventual) && !plan.has(Feature::Restore),
                stays_eventual: plan.stays(at, Mode::Eventual),
                disks_fill: plan.base.faults.iter().any(|(_, fault)| matches!(fault, Fault::FullDisk { .. })),
                abandoned: Vec::new(),
                values: 0,
            };
            workers.push(tokio::spawn(worker.work(stop.clone())));
        }
    }
    Ok(SwitchingClients { stop, workers })
}

impl SwitchingClients {
    /// Lets each client complete its current request.
    pub(super) async fn finish(self) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            worker.await.map_err(|error| format!("a client ended badly: {error}"))??;
        }
        Ok(())
    }
}

/// The record found under each key.
type Found = Vec<(Key, Option<(Stamp, Value)>)>;

/// Reads all keys of a namespace with a new client.
pub(super) async fn read_everything(
    world: &mut World,
    plan: &ProductPlan,
    space: &SwitchedSpace,
    deadline: Instant,
) -> Result<Found, String> {
    let client = loop {
        match world.client(OBSERVER, Role::Client).await {
            Ok(client) => break client,
            Err(error) if Instant::now() >= deadline => return Err(format!("after everything healed: {error}")),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    };
    let (namespace, clock) = (client.namespace(&space.name).map_err(|e| e.to_string())?, world.clock());
    let mut all = Vec::new();
    for key in 0..plan.keys {
        let (called, (held, epoch)) = loop {
            let called = clock();
            match namespace.get_with_epoch(name(key)).await {
                Ok(held) => break (called, held),
                Err(error) if Instant::now() >= deadline => return Err(format!("after everything healed: {error}")),
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        };
        let found = known(held)?;
        let (tokens, step, returned) = (Vec::new(), Step::default(), Some(clock()));
        let operation = Operation { client: OBSERVER, called, returned, step, stamp: None };
        space.chronicle().answer(Told { operation, session: None, tokens, epoch, reads: vec![(key, found)] })?;
        all.push((key, found));
    }
    Ok(all)
}

fn known(held: Option<Held>) -> Result<Option<(Stamp, Value)>, String> {
    held.map(|held| Ok((held.stamp, parse_value(&held.value)?))).transpose()
}

/// One client.
struct Worker {
    number: u32,
    keys: u16,
    deletes_percent: u32,
    rng: ChaCha8Rng,
    space: Arc<SwitchedSpace>,
    namespace: Namespace,
    clock: Box<dyn Fn() -> i64 + Send + Sync>,
    /// The last version of each key that this client has seen, from any epoch.
    known: BTreeMap<Key, (Stamp, Value)>,
    /// Whether the client drops some requests before their answer, as browsers do.
    gives_up: bool,
    stays_eventual: bool,
    disks_fill: bool,
    /// The values of such requests, which must not replace a later write of this client.
    abandoned: Vec<(Key, Value)>,
    values: u64,
}

/// A request that is about to be sent.
struct Asked {
    called: i64,
    epoch: Epoch,
    session: Option<u32>,
    tokens: Vec<Token>,
    step: Step,
}

impl Worker {
    async fn work(mut self, stop: Arc<AtomicBool>) -> Result<(), String> {
        while !stop.load(Ordering::Relaxed) {
            let key = self.rng.random_range(0..self.keys);
            let done = match self.rng.random_range(0..100) {
                0..30 => self.get(key, true).await,
                30..35 => self.get(key, false).await,
                35..40 => self.scan().await,
                40..75 => self.write(key).await,
                75..85 if self.gives_up => self.abandon(key).await,
                75..96 if self.stays_eventual => {
                    self.hand_over();
                    self.get(key, true).await
                }
                75..88 => self.compare_and_set(key).await,
                88..96 => self.transaction(key).await,
                _ => {
                    self.hand_over();
                    Ok(())
                }
            };
            done.map_err(|what| format!("{}: {what}\nepochs: {:?}", self.space.name, self.space.epochs()))?;
            let pause = self.rng.random_range(0..30_000);
            sleep(Duration::from_micros(pause)).await;
        }
        Ok(())
    }

    /// Leaves its token for another session, and continues from the token of another one.
    fn hand_over(&self) {
        let mine = self.namespace.tokens();
        let left = std::mem::replace(&mut *self.space.tokens.lock(), mine);
        self.namespace.resume(&left);
    }

    fn value(&mut self) -> Value {
        self.values += 1;
        u64::from(self.number) << 32 | self.values
    }

    fn ask(&self, step: Step, session: bool) -> Asked {
        let called = (self.clock)();
        self.space.chronicle().begin(&step, called);
        Asked {
            called,
            epoch: self.namespace.epoch(),
            session: session.then_some(self.number),
            tokens: if session { self.namespace.tokens() } else { Vec::new() },
            step,
        }
    }

    async fn get(&mut self, key: Key, session: bool) -> Result<(), String> {
        let asked = self.ask(Step::default(), session);
        match self.namespace.session(session).get_with_epoch(name(key)).await {
            Ok((held, epoch)) => {
                let found = known(held)?;
                self.learn(key, found);
                self.answered(asked, epoch, None, vec![(key, found)])
            }
            Err(error) => self.failed(asked, &error),
        }
    }

    /// Records each key of a page as a read of its own.
    async fn scan(&mut self) -> Result<(), String> {
        let asked = self.ask(Step::default(), true);
        let told = self.namespace.scan_page(KeyRange::prefix("key-"), ScanLimit::default(), None).await;
        let (entries, next) = match told {
            Ok(page) => page,
            Err(error) => return self.failed(asked, &error),
        };
        let Some(epoch) = self.within(&asked) else { return Ok(()) };
        for key in (0..self.keys).filter(|key| next.as_ref().is_none_or(|next| name(*key) <= next.last)) {
            let entry = entries.iter().find(|entry| entry.key == name(key));
            let found = entry.map(|entry| Ok::<_, String>((entry.stamp, parse_value(&entry.value)?))).transpose()?;
            let (tokens, step) = (asked.tokens.clone(), Step::default());
            self.answered(Asked { tokens, step, ..asked }, epoch, None, vec![(key, found)])?;
        }
        Ok(())
    }

    async fn write(&mut self, key: Key) -> Result<(), String> {
        let delete = self.rng.random_range(0..100) < self.deletes_percent;
        let value = if delete { None } else { Some(self.value()) };
        let asked = self.ask(Step::write(key, value), true);
        let told = match value {
            Some(value) => self.namespace.put(name(key), value.to_string()).await,
            None => self.namespace.delete(name(key)).await,
        };
        match told {
            Ok(stamp) => {
                self.learn(key, value.map(|value| (stamp, value)));
                for (_, value) in self.abandoned.extract_if(.., |(of, _)| *of == key) {
                    self.space.chronicle().overtaken(value, stamp)?;
                }
                self.answered(asked, stamp.epoch, Some(stamp), Vec::new())
            }
            Err(error) => self.failed(asked, &error),
        }
    }

    /// Gives a write up, and writes its key again. A large value travels on a stream of its own, so it may arrive later.
    async fn abandon(&mut self, key: Key) -> Result<(), String> {
        let (value, width) = (self.value(), if self.rng.random() { LARGE } else { 0 });
        let asked = self.ask(Step::write(key, Some(value)), true);
        let patience = Duration::from_micros(self.rng.random_range(0..5_000));
        match timeout(patience, self.namespace.put(name(key), format!("{}{value}", " ".repeat(width)))).await {
            Ok(Ok(stamp)) => self.answered(asked, stamp.epoch, Some(stamp), Vec::new())?,
            Ok(Err(error)) => self.failed(asked, &error)?,
            Err(_) => {
                let Asked { called, step, .. } = asked;
                self.space.chronicle().lost(Operation {
                    client: self.number,
                    called,
                    returned: None,
                    step,
                    stamp: None,
                });
                self.abandoned.push((key, value));
            }
        }
        self.write(key).await
    }

    /// Compares with the last version that it knows, also if that is from another epoch and mode.
    async fn compare_and_set(&mut self, key: Key) -> Result<(), String> {
        let (expect, expected) = match self.known.get(&key) {
            Some((stamp, value)) => (Expect::Stamp(*stamp), Expected::Value(*value)),
            None => (Expect::Absent, Expected::Absent),
        };
        let value = self.value();
        let mut asked = self.ask(Step::compare_and_set(key, expected, Some(value), None), true);
        match self.namespace.cas(name(key), expect, Change::Put(value.to_string().into())).await {
            Ok(stamp) => {
                self.learn(key, Some((stamp, value)));
                asked.step.held = Some(true);
                self.answered(asked, stamp.epoch, Some(stamp), Vec::new())
            }
            Err(ClientError::Cluster(Error::CompareFailed { .. })) => match self.within(&asked) {
                Some(epoch) => {
                    self.known.remove(&key);
                    asked.step.held = Some(false);
                    self.answered(asked, epoch, None, Vec::new())
                }
                None => self.space.chronicle().refused(&asked.step, asked.called),
            },
            Err(error) => self.failed(asked, &error),
        }
    }

    /// Changes a key in one way if it exists and in another way if it does not, and reads it.
    async fn transaction(&mut self, key: Key) -> Result<(), String> {
        let (a, b) = (self.value(), self.value());
        let step = Step {
            compares: vec![(key, Expected::Present)],
            then: vec![(key, Some(a))],
            otherwise: vec![(key, Some(b))],
            ..Step::default()
        };
        let mut asked = self.ask(step, true);
        let told = self.namespace.txn().when(name(key), Expect::Present).put(name(key), a.to_string());
        match told.otherwise_put(name(key), b.to_string()).read(name(key)).commit().await {
            Ok(result) => {
                let read = result.reads.into_iter().next().flatten();
                let found = read.map(|(stamp, value)| Ok::<_, String>((stamp, parse_value(&value)?))).transpose()?;
                self.learn(key, found);
                asked.step.held = Some(result.held);
                self.answered(asked, result.stamp.epoch, Some(result.stamp), vec![(key, found)])
            }
            Err(error) => self.failed(asked, &error),
        }
    }

    /// Returns the epoch of an answer that does not contain it. It is known if the client has seen
    /// the same epoch before and after the request.
    fn within(&self, asked: &Asked) -> Option<Epoch> {
        Some(asked.epoch).filter(|epoch| *epoch == self.namespace.epoch() && *epoch > Epoch::default())
    }

    fn answered(&mut self, asked: Asked, epoch: Epoch, stamp: Option<Stamp>, reads: Found) -> Result<(), String> {
        let Asked { called, session, tokens, step, .. } = asked;
        let operation = Operation { client: self.number, called, returned: Some((self.clock)()), step, stamp };
        self.space.chronicle().answer(Told { operation, session, tokens, epoch, reads })
    }

    fn failed(&mut self, asked: Asked, error: &ClientError) -> Result<(), String> {
        let Asked { called, step, .. } = asked;
        if error.class() == Class::Unknown {
            let operation = Operation { client: self.number, called, returned: None, step, stamp: None };
            self.space.chronicle().lost(operation);
            return Ok(());
        }
        let unsupported =
            matches!(error, ClientError::Cluster(Error::Unsupported { .. })) && !step.compares.is_empty();
        let is_full = match error.cluster() {
            Some(Error::QuotaExceeded { .. }) => true,
            Some(Error::DiskFull { .. }) => self.disks_fill,
            _ => false,
        };
        if let Some(Error::SessionRewound { kept }) = error.cluster() {
            if !explain_rewind(&self.space.leavers, kept) {
                let leavers = self.space.leavers.lock();
                return Err(format!("a session was rewound to {kept:?}, but only {leavers:?} may have left"));
            }
            self.space.chronicle().rewound(self.number, kept);
        } else if error.class() != Class::Retry && !unsupported && !is_full {
            return Err(format!("a request ended with {error:?}"));
        }
        let refused = self.space.chronicle().refused(&step, called);
        refused.map_err(|what| format!("{what}; it was refused: {error}"))
    }

    fn learn(&mut self, key: Key, found: Option<(Stamp, Value)>) {
        match found {
            Some(found) => self.known.insert(key, found),
            None => self.known.remove(&key),
        };
    }
}

fn name(key: Key) -> Bytes {
    format!("key-{key}").into()
}
