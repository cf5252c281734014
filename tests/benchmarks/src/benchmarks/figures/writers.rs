//! 64 writers that replace values of 4 KiB as fast as they can.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use duet_bench::{Duet, Failure, Load, Target, key};
use duet_client::Namespace;
use duet_kit::PATIENCE;
use rand::{SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;

pub(super) const VALUE_BYTES: usize = 4096;
const CLIENTS: u32 = 64;
/// A duration that no measurement reaches.
const ENDLESS: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone)]
pub(super) struct Writers {
    target: Duet,
    /// The numbers of all keys in random order. Independent choices would miss a third of the keys in each pass.
    order: Arc<[u64]>,
    puts: Arc<Puts>,
}

#[derive(Default)]
struct Puts {
    begun: AtomicU64,
    acknowledged: AtomicU64,
    failed: AtomicU64,
}

/// The number of acknowledged puts at one moment.
pub(super) struct Mark {
    time: Instant,
    puts: u64,
}

impl Writers {
    /// Writes each key once. These writes are not counted.
    pub(super) async fn fill(namespace: Namespace, keys: u64) -> Result<Writers> {
        let mut order: Vec<u64> = (0..keys).collect();
        order.shuffle(&mut ChaCha8Rng::seed_from_u64(1));
        let writers = Writers { target: Duet(namespace), order: order.into(), puts: Arc::default() };
        duet_bench::fill(&writers.load(), std::slice::from_ref(&writers.target)).await?;
        Ok(writers)
    }

    /// Writes until a measurement ends.
    pub(super) async fn during<T>(&self, measurement: impl Future<Output = Result<T>>) -> Result<T> {
        let load = self.load();
        let result = tokio::select! {
            result = measurement => result,
            report = duet_bench::run(&load, std::slice::from_ref(self), |_| ()) => bail!("the load has ended: {report:?}"),
        };
        let failed = self.puts.failed.load(Relaxed);
        if failed > 0 {
            println!("  ✗ {failed} puts have failed");
        }
        result
    }

    /// Replaces all values so many times.
    pub(super) async fn overwrite(&self, passes: u64) -> Result<()> {
        let goal = self.mark().puts + passes * self.keys();
        self.during(async {
            let mut progress = self.mark();
            while progress.puts < goal {
                sleep(Duration::from_millis(100)).await;
                if self.mark().puts > progress.puts {
                    progress = self.mark();
                }
                ensure!(progress.time.elapsed() < PATIENCE, "the cluster acknowledges no more puts");
            }
            Ok(())
        })
        .await
    }

    pub(super) fn keys(&self) -> u64 {
        self.order.len() as u64
    }

    pub(super) fn acknowledged_bytes(&self) -> u64 {
        self.mark().puts * (key(0).len() + VALUE_BYTES) as u64
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { time: Instant::now(), puts: self.puts.acknowledged.load(Relaxed) }
    }

    pub(super) fn rate_since(&self, start: &Mark) -> f64 {
        let end = self.mark();
        (end.puts - start.puts) as f64 / (end.time - start.time).as_secs_f64()
    }

    /// Waits for some time, and returns the puts per second meanwhile.
    pub(super) async fn rate_over(&self, time: Duration) -> f64 {
        let start = self.mark();
        sleep(time).await;
        self.rate_since(&start)
    }

    fn load(&self) -> Load {
        Load { clients: CLIENTS, keys: self.keys(), value_size: VALUE_BYTES, duration: ENDLESS, ..Load::default() }
    }
}

impl Target for Writers {
    /// Writes the next key of the order, instead of the generator's key.
    async fn put(&self, _: Bytes, value: Bytes) -> Result<(), Failure> {
        let position = self.puts.begun.fetch_add(1, Relaxed) % self.keys();
        let outcome = self.target.put(key(self.order[position as usize]), value).await;
        let counter = if outcome.is_ok() { &self.puts.acknowledged } else { &self.puts.failed };
        counter.fetch_add(1, Relaxed);
        outcome
    }

    async fn get(&self, key: Bytes) -> Result<bool, Failure> {
        self.target.get(key).await
    }
}
