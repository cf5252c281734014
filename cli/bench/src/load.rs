//! Runs a load: the clients, their two loops, and the keys that they use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Choice, Failure, Kind, Report, Spread, Target, Workload,
    seen::{Answer, Record},
};

/// The timer of tokio may wake a client so much too late. That delay does not count as latency.
const TICK: Duration = Duration::from_millis(1);
/// The pause after a failure in a closed loop. Without it, a store that refuses at once would be
/// flooded.
const BREATH: Duration = Duration::from_millis(5);
/// The size of the pool of random bytes that values are slices of.
const POOL: usize = 64 << 10;
/// The limits of one step while a store is filled: keys and bytes.
const STEP_KEYS: u64 = 100;
const STEP_BYTES: usize = 256 << 10;
/// The number of steps at the same time, and the number of tries for each.
const FILLERS: usize = 64;
const FILL_TRIES: u32 = 30;
/// The pause before the second try. It grows by the same time before each further one.
const FILL_PAUSE: Duration = Duration::from_millis(20);

/// The description of a load.
#[derive(Clone, Debug)]
pub struct Load {
    /// The mixture of requests.
    pub workload: Workload,
    /// The distribution of the keys; `None` for that of the workload.
    pub spread: Option<Spread>,
    /// The number of clients, each with one request in flight. At least 1.
    pub clients: u32,
    /// The number of keys at the beginning. At least 1.
    pub keys: u64,
    /// The size of a value in bytes.
    pub value_size: usize,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The duration of the load before the measurement.
    pub warm_up: Duration,
    /// The requests per second of all clients in an open loop; `None` for a closed loop.
    pub rate: Option<u64>,
    /// Percentage of reads in [`Workload::Mixed`].
    pub reads: u8,
    /// The number of entries of a scan, or its maximum if lengths differ. At least 1.
    pub scan_entries: u32,
    /// The seed for the random choice of keys and values.
    pub seed: u64,
}

impl Default for Load {
    fn default() -> Load {
        Load {
            workload: Workload::Put,
            spread: None,
            clients: 64,
            keys: 100_000,
            value_size: 256,
            duration: Duration::from_secs(10),
            warm_up: Duration::from_secs(2),
            rate: None,
            reads: 50,
            scan_entries: 100,
            seed: 1,
        }
    }
}

impl Load {
    /// The distribution of the keys.
    #[must_use]
    pub fn spread(&self) -> Spread {
        self.spread.unwrap_or(self.workload.spread())
    }
}

/// The progress, with the results of the last second.
#[derive(Clone, Copy, Debug)]
pub struct Glimpse {
    /// The time since the beginning.
    pub elapsed: Duration,
    /// The duration of warm-up and measurement.
    pub whole: Duration,
    /// Whether the warm-up is still running.
    pub warming: bool,
    /// Successful requests per second.
    pub per_second: f64,
    /// The 99th percentile of their latency.
    pub p99: Duration,
    /// Requests that failed.
    pub failed: u64,
}

/// The reason why a load could not run.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    /// There is no target.
    #[error("there is no target for the load")]
    NoTarget,
    /// The keys could not be written.
    #[error("cannot write the keys: {0}")]
    Fill(Failure),
    /// A client of the generator panicked.
    #[error("a client of the benchmark failed: {0}")]
    Client(String),
}

/// The key with this number.
#[must_use]
pub fn key(number: u64) -> Bytes {
    format!("key{number:012}").into()
}

/// Whether a key belongs to the generator.
#[must_use]
pub fn is_key(key: &[u8]) -> bool {
    key.strip_prefix(b"key").is_some_and(|number| number.len() >= 12 && number.iter().all(u8::is_ascii_digit))
}

/// Writes every key once.
///
/// # Errors
/// If a key cannot be written after several tries.
pub async fn fill<T: Target>(load: &Load, targets: &[T]) -> Result<(), LoadError> {
    let step = (STEP_BYTES / (load.value_size + 1)).clamp(1, STEP_KEYS as usize) as u64;
    let next = Arc::new(AtomicU64::new(0));
    let values = Values::new(load);
    let mut fillers = JoinSet::new();
    for (number, target) in targets.iter().cycle().take(FILLERS).enumerate() {
        let target = target.clone();
        let next = Arc::clone(&next);
        let values = values.clone();
        let keys = load.keys;
        let mut rng = rng(load.seed, u64::MAX - number as u64);
        fillers.spawn(async move {
            loop {
                let first = next.fetch_add(step, Relaxed);
                if first >= keys {
                    return Ok(());
                }
                let entries: Vec<_> =
                    (first..keys.min(first + step)).map(|n| (key(n), values.next(&mut rng))).collect();
                fill_step(&target, entries).await?;
            }
        });
    }
    if fillers.is_empty() {
        return Err(LoadError::NoTarget);
    }
    while let Some(done) = fillers.join_next().await {
        done.map_err(|e| LoadError::Client(e.to_string()))?.map_err(LoadError::Fill)?;
    }
    Ok(())
}

/// Writes the same keys and values until it succeeds. Repeated writes do no harm.
async fn fill_step<T: Target>(target: &T, entries: Vec<(Bytes, Bytes)>) -> Result<(), Failure> {
    let mut tries = 0;
    loop {
        match target.fill(entries.clone()).await {
            Ok(()) => return Ok(()),
            Err(failure) if tries == FILL_TRIES => return Err(failure),
            Err(_) => {
                tries += 1;
                sleep(FILL_PAUSE * tries).await;
            }
        }
    }
}

/// Runs the load. The clients are divided among the targets. `told` gets the progress every second.
///
/// # Errors
/// If there is no target or a client panicked. Failures of requests are in the report.
pub async fn run<T: Target>(load: &Load, targets: &[T], mut told: impl FnMut(Glimpse)) -> Result<Report, LoadError> {
    let choice = Choice::new(load.spread(), load.keys);
    let record = Arc::new(Record::new());
    let held = Arc::new(Held::new(load.keys));
    let values = Values::new(load);
    let begin = Instant::now();
    let from = begin + load.warm_up;
    let whole = load.warm_up + load.duration;
    let mut clients = JoinSet::new();
    for (number, target) in (0..load.clients.max(1)).zip(targets.iter().cycle()) {
        let client = Client {
            number,
            target: target.clone(),
            load: load.clone(),
            choice: choice.clone(),
            values: values.clone(),
            rng: rng(load.seed, u64::from(number)),
            record: Arc::clone(&record),
            held: Arc::clone(&held),
            begin,
            from,
            until: begin + whole,
        };
        clients.spawn(client.run());
    }
    if clients.is_empty() {
        return Err(LoadError::NoTarget);
    }
    let mut looked = begin;
    while begin.elapsed() < whole {
        sleep_until((looked + Duration::from_secs(1)).min(begin + whole)).await;
        let (done, p99, failed) = record.lately();
        let span = looked.elapsed().as_secs_f64().max(1e-9);
        looked = Instant::now();
        let elapsed = begin.elapsed().min(whole);
        let warming = looked <= from;
        let p99 = Duration::from_micros(p99);
        told(Glimpse { elapsed, whole, warming, per_second: done as f64 / span, p99, failed });
    }
    let mut unsent = 0;
    while let Some(ended) = clients.join_next().await {
        unsent += ended.map_err(|e| LoadError::Client(e.to_string()))?;
    }
    Ok(Report::new(load, targets.len(), unsent, record.all()))
}

fn rng(seed: u64, number: u64) -> ChaCha8Rng {
    ChaCha8Rng::seed_from_u64(seed.wrapping_mul(1 << 20).wrapping_add(number))
}

/// A pool of random bytes. Values are slices of it, so that none must be created during the
/// measurement.
#[derive(Clone, Debug)]
struct Values {
    pool: Bytes,
    size: usize,
}

impl Values {
    fn new(load: &Load) -> Values {
        let mut pool = vec![0; load.value_size + POOL];
        rng(load.seed, u64::MAX / 2).fill_bytes(&mut pool);
        Values { pool: pool.into(), size: load.value_size }
    }

    fn next(&self, rng: &mut ChaCha8Rng) -> Bytes {
        let first = rng.random_range(0..=self.pool.len() - self.size);
        self.pool.slice(first..first + self.size)
    }
}

/// The keys in the store: those below `known` have been written, and writes up to `next` have
/// begun.
#[derive(Debug)]
struct Held {
    known: AtomicU64,
    next: AtomicU64,
}

impl Held {
    fn new(keys: u64) -> Held {
        Held { known: AtomicU64::new(keys), next: AtomicU64::new(keys) }
    }
}

/// One client, with one request in flight.
struct Client<T> {
    number: u32,
    target: T,
    load: Load,
    choice: Choice,
    values: Values,
    rng: ChaCha8Rng,
    record: Arc<Record>,
    held: Arc<Held>,
    begin: Instant,
    from: Instant,
    until: Instant,
}

impl<T: Target> Client<T> {
    /// Runs until the end. Returns the number of requests that were due and not sent.
    async fn run(mut self) -> u64 {
        match self.load.rate {
            None => {
                self.closed().await;
                0
            }
            Some(rate) => self.open(rate.max(1) as f64).await,
        }
    }

    /// Sends the next request after each answer. A request that begins during the measurement
    /// counts, even if its answer comes later.
    async fn closed(&mut self) {
        loop {
            let begun = Instant::now();
            if begun >= self.until {
                return;
            }
            let (kind, result) = self.request().await;
            let failed = result.is_err();
            self.record(kind, begun.elapsed(), begun >= self.from, result);
            if failed {
                sleep(BREATH).await;
            }
        }
    }

    /// Sends requests at fixed times. The latency counts from the time when a request was due, even
    /// if the client was still waiting for the previous answer. Otherwise, a stall would delay only
    /// the requests under way and hide all that were due meanwhile (*coordinated omission*). A
    /// request that is due during the measurement counts, even if its answer comes later.
    async fn open(&mut self, rate: f64) -> u64 {
        let period = f64::from(self.load.clients.max(1)) / rate;
        let first = f64::from(self.number) / rate;
        for turn in 0_u64.. {
            let due = self.begin + Duration::from_secs_f64(first + period * turn as f64);
            if due >= self.until {
                break;
            }
            let mut begun = due;
            if Instant::now() < due {
                sleep_until(due).await;
                begun = Instant::now().clamp(due, due + TICK);
            } else if Instant::now() >= self.until {
                let late = (self.until - due).as_secs_f64() / period;
                return late.ceil() as u64;
            }
            let (kind, result) = self.request().await;
            self.record(kind, begun.elapsed(), due >= self.from, result);
        }
        0
    }

    fn record(&self, kind: Kind, took: Duration, measured: bool, result: Result<bool, Failure>) {
        self.record.take(self.number as usize, Answer { kind, took, measured, result });
    }

    async fn request(&mut self) -> (Kind, Result<bool, Failure>) {
        let kind = self.load.workload.next(self.load.reads, &mut self.rng);
        let number = match kind {
            Kind::Insert => self.held.next.fetch_add(1, Relaxed),
            _ => self.choice.next(&mut self.rng, self.held.known.load(Relaxed)),
        };
        let key = key(number);
        let value = if kind.writes() { self.values.next(&mut self.rng) } else { Bytes::new() };
        let result = match kind {
            Kind::Get => self.target.get(key).await,
            Kind::Put | Kind::Insert => self.target.put(key, value).await.map(|()| true),
            Kind::Modify => self.modify(key, value).await,
            Kind::Cas => self.target.cas(key, value).await.map(|()| true),
            Kind::Scan => {
                let most = self.load.scan_entries.max(1);
                let entries = if self.load.workload.scans_vary() { self.rng.random_range(1..=most) } else { most };
                self.target.scan(key, entries).await.map(|found| found > 0)
            }
        };
        if kind == Kind::Insert && result.is_ok() {
            self.held.known.fetch_max(number + 1, Relaxed);
        }
        (kind, result)
    }

    async fn modify(&self, key: Bytes, value: Bytes) -> Result<bool, Failure> {
        // The unknown outcome of a read leaves no write in doubt.
        let read = self.target.get(key.clone()).await.map_err(|failure| Failure { unknown: false, ..failure });
        let found = read?;
        self.target.put(key, value).await?;
        Ok(found)
    }
}
