//! Clients of eventual namespaces. Each belongs to a session that moves from member to member.
//!
//! A session consists of two real clients that pass their token to each other. One of them
//! therefore requests from its member what the other one has seen on another member.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Class, ClientError, KeyRange, Namespace, NewNamespace, ScanLimit, Token};
use duet_proto::{Epoch, NamespaceId, NodeId, Role, Stamp};
use parking_lot::{Mutex, MutexGuard};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{EventualPlan, World};
use crate::checker::{
    Key, Value,
    eventual::{Act, Event, Journal},
};

/// The timeout of a request.
const PATIENCE: Duration = Duration::from_millis(1500);
/// The size of a value that travels on a stream of its own, in bytes.
const LARGE: usize = 100_000;
/// The number of the client that creates the namespaces and reads them at the end.
const OBSERVER: u32 = 101;
/// The number of the first session's first client. Each session has two.
const FIRST: u32 = 110;

/// A namespace under test.
pub(super) struct TestedNamespace {
    pub(super) name: String,
    pub(super) id: NamespaceId,
    pub(super) epoch: Epoch,
    pub(super) copies: u32,
    pub(super) members: Vec<NodeId>,
    journal: Mutex<Journal>,
}

impl TestedNamespace {
    /// Returns the journal of the writes.
    pub(super) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock()
    }
}

/// Creates the namespaces of a plan, before the first fault.
pub(super) async fn create(world: &mut World, plan: &EventualPlan) -> Result<Vec<Arc<TestedNamespace>>, String> {
    let client = world.client(OBSERVER, Role::Admin).await?;
    let admin = client.admin().timeout(Duration::from_secs(30));
    let mut spaces = Vec::new();
    for (copies, replicas) in &plan.spaces {
        let name = format!("events-{}", spaces.len());
        let new = NewNamespace { copies: *copies, replicas: Some(*replicas), ..NewNamespace::eventual() };
        let info = admin.create_namespace(&name, new).await.map_err(|e| format!("create {name}: {e}"))?;
        let (id, epoch, members) = (info.id, info.epoch, info.members);
        spaces.push(Arc::new(TestedNamespace {
            name,
            id,
            epoch,
            copies: *copies,
            members,
            journal: Mutex::default(),
        }));
    }
    Ok(spaces)
}

/// The running sessions.
pub(super) struct Sessions {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<Result<Tally, String>>>,
}

/// The number of requests by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of answered requests.
    pub answered: usize,
    /// The number of writes with an unknown outcome.
    pub unknown: usize,
    /// The number of refused requests.
    pub refused: usize,
}

/// Starts the sessions of a plan, with the same number for each namespace.
pub(super) async fn start(
    world: &mut World,
    plan: &EventualPlan,
    spaces: &[Arc<TestedNamespace>],
) -> Result<Sessions, String> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut workers = Vec::new();
    let mut number = 0;
    for space in spaces {
        for _ in 0..plan.sessions {
            let mut ways = Vec::new();
            for way in 0..2 {
                let client = world.client(FIRST + 2 * number + way, Role::Client).await?;
                ways.push(client.namespace(&space.name).map_err(|e| e.to_string())?.timeout(PATIENCE));
            }
            let worker = Worker {
                number,
                keys: plan.keys,
                deletes_percent: plan.deletes_percent,
                rng: ChaCha8Rng::seed_from_u64(plan.base.seed.wrapping_mul(1000) + u64::from(FIRST + number)),
                space: space.clone(),
                ways,
                tokens: Vec::new(),
                clock: Box::new(world.clock()),
                values: 0,
                unanswered: Vec::new(),
                timed: !plan.base.first_release,
                tally: Tally::default(),
            };
            workers.push(tokio::spawn(worker.work(stop.clone())));
            number += 1;
        }
    }
    Ok(Sessions { stop, workers })
}

impl Sessions {
    /// Lets each session complete its current request.
    pub(super) async fn finish(self) -> Result<Tally, String> {
        self.stop.store(true, Ordering::Relaxed);
        let mut sum = Tally::default();
        for worker in self.workers {
            let tally = worker.await.map_err(|error| format!("a session ended badly: {error}"))??;
            sum.answered += tally.answered;
            sum.unknown += tally.unknown;
            sum.refused += tally.refused;
        }
        Ok(sum)
    }
}

/// Reads all keys of a namespace with a new client.
pub(super) async fn read_everything(
    world: &mut World,
    plan: &EventualPlan,
    space: &TestedNamespace,
    deadline: Instant,
) -> Result<Vec<(Key, Option<(Stamp, Value)>)>, String> {
    let client = loop {
        match world.client(OBSERVER, Role::Client).await {
            Ok(client) => break client,
            Err(error) if Instant::now() >= deadline => return Err(format!("after everything healed: {error}")),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    };
    let namespace = client.namespace(&space.name).map_err(|e| e.to_string())?;
    let mut found = Vec::new();
    for key in 0..plan.keys {
        let held = loop {
            match namespace.get(name(key)).await {
                Ok(held) => break held,
                Err(error) if Instant::now() >= deadline => return Err(format!("after everything healed: {error}")),
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        };
        let held = held.map(|held| Ok::<_, String>((held.stamp, parse_value(&held.value)?))).transpose()?;
        found.push((key, held));
    }
    Ok(found)
}

/// One session.
struct Worker {
    number: u32,
    keys: u16,
    deletes_percent: u32,
    rng: ChaCha8Rng,
    space: Arc<TestedNamespace>,
    ways: Vec<Namespace>,
    tokens: Vec<Token>,
    clock: Box<dyn Fn() -> i64 + Send + Sync>,
    values: u64,
    /// Values whose write had no answer, and which may still appear: the client, the key and the
    /// value.
    unanswered: Vec<(usize, Key, Value)>,
    /// Whether the members limit the time until which a write can get its stamp.
    timed: bool,
    tally: Tally,
}

impl Worker {
    async fn work(mut self, stop: Arc<AtomicBool>) -> Result<Tally, String> {
        while !stop.load(Ordering::Relaxed) {
            let key = self.rng.random_range(0..self.keys);
            let at = self.rng.random_range(0..self.ways.len());
            let way = self.ways[at].clone();
            way.resume(&self.tokens);
            match self.rng.random_range(0..100) {
                0..40 => self.get(&way, key).await?,
                40..45 => self.get_at_once(&way, key).await?,
                45..50 => self.scan(&way).await?,
                50..60 => {
                    self.write(&way, at, key, true).await?;
                    self.write(&way, at, key, false).await?;
                }
                _ => self.write(&way, at, key, false).await?,
            }
            self.tokens = way.tokens();
            let pause = self.rng.random_range(0..40_000);
            sleep(Duration::from_micros(pause)).await;
        }
        Ok(self.tally)
    }

    /// Writes a key. If `gives_up` is set, the client may drop the request before its answer, as
    /// browsers do.
    async fn write(&mut self, way: &Namespace, at: usize, key: Key, gives_up: bool) -> Result<(), String> {
        self.values += 1;
        let delete = self.rng.random_range(0..100) < self.deletes_percent;
        let value = if delete { None } else { Some(u64::from(self.number) << 32 | self.values) };
        let called = (self.clock)();
        self.space.journal().begin(key, value, called);
        let patience = if gives_up { Duration::from_micros(self.rng.random_range(0..5_000)) } else { PATIENCE * 2 };
        // Large values travel on a stream of their own, so a later write may arrive first.
        let width = if gives_up && self.rng.random() { LARGE } else { 0 };
        let told = timeout(patience, async {
            match value {
                Some(value) => way.put(name(key), format!("{}{value}", " ".repeat(width))).await,
                None => way.delete(name(key)).await,
            }
        });
        let stamp = match told.await {
            Ok(Ok(stamp)) => Some(stamp),
            Err(_) => None,
            Ok(Err(error)) if error.class() == Class::Unknown => None,
            Ok(Err(error)) => {
                self.tally.refused += 1;
                let refused = self.space.journal().refused(key, value, called);
                return refused.map_err(|what| format!("{what}; it was refused: {error}"));
            }
        };
        *if stamp.is_some() { &mut self.tally.answered } else { &mut self.tally.unknown } += 1;
        match (stamp, value) {
            (Some(stamp), _) => {
                let (overtaken, rest) =
                    std::mem::take(&mut self.unanswered).into_iter().partition(|(by, of, _)| (*by, *of) == (at, key));
                self.unanswered = rest;
                let overtaken: Vec<_> = overtaken;
                for (_, _, value) in overtaken {
                    self.space.journal().overtaken(value, stamp)?;
                }
            }
            (None, Some(value)) if self.timed => self.unanswered.push((at, key, value)),
            (None, _) => {}
        }
        self.observe(Some(self.number), called, Act::Write { key, value, stamp })
    }

    async fn get(&mut self, way: &Namespace, key: Key) -> Result<(), String> {
        let (called, told) = ((self.clock)(), way.get(name(key)).await);
        let Some(found) = self.answer(told)? else { return Ok(()) };
        let found = found.map(|held| Ok::<_, String>((held.stamp, parse_value(&held.value)?))).transpose()?;
        self.observe(Some(self.number), called, Act::Read { key, found })
    }

    /// Reads without the guarantees of the session, and does not add the result to its token.
    async fn get_at_once(&mut self, way: &Namespace, key: Key) -> Result<(), String> {
        let (called, told) = ((self.clock)(), way.session(false).get(name(key)).await);
        let Some(found) = self.answer(told)? else { return Ok(()) };
        let found = found.map(|held| Ok::<_, String>((held.stamp, parse_value(&held.value)?))).transpose()?;
        self.observe(None, called, Act::Read { key, found })
    }

    async fn scan(&mut self, way: &Namespace) -> Result<(), String> {
        let called = (self.clock)();
        let told = way.scan_page(KeyRange::all(), ScanLimit::default(), None).await;
        let Some((entries, _)) = self.answer(told)? else { return Ok(()) };
        for key in 0..self.keys {
            let entry = entries.iter().find(|entry| entry.key == name(key));
            let found = entry.map(|entry| Ok::<_, String>((entry.stamp, parse_value(&entry.value)?))).transpose()?;
            self.observe(Some(self.number), called, Act::Read { key, found })?;
        }
        Ok(())
    }

    /// Returns the answer to a read, unless it was refused.
    fn answer<T>(&mut self, told: Result<T, ClientError>) -> Result<Option<T>, String> {
        match told {
            Ok(answer) => {
                self.tally.answered += 1;
                Ok(Some(answer))
            }
            Err(error) if error.class() == Class::Retry => {
                self.tally.refused += 1;
                Ok(None)
            }
            Err(error) => Err(format!("{}: a read ended with {error:?}", self.space.name)),
        }
    }

    fn observe(&self, session: Option<u32>, called: i64, act: Act) -> Result<(), String> {
        let (returned, tokens) = ((self.clock)(), self.tokens.clone());
        let told = self.space.journal().told(Event { session, called, returned, tokens, act });
        told.map_err(|what| format!("{}: {what}", self.space.name))
    }
}

fn name(key: Key) -> Bytes {
    format!("key-{key}").into()
}

/// Returns the key for a [`name`].
pub(super) fn parse_key(key: &[u8]) -> Result<Key, String> {
    let text = std::str::from_utf8(key).ok().and_then(|text| text.strip_prefix("key-")?.parse().ok());
    text.ok_or_else(|| format!("a key that no client wrote: {}", key.escape_ascii()))
}

/// Returns the number that a value contains.
pub(super) fn parse_value(value: &[u8]) -> Result<Value, String> {
    let text = std::str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
    text.ok_or_else(|| format!("a value that no client wrote: {}", value.escape_ascii()))
}
