//! Runs a job in this process: each client begins its next turn as soon as it has finished one.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::{
    job::{Job, Record, Sample, Step},
    stores::Store,
};

/// Runs a job with one client for each store.
pub(super) async fn measure<S: Store>(job: &Arc<Job>, stores: Vec<S>) -> Result<Sample> {
    let mut clients: Vec<_> = (0..).zip(stores).map(|(number, store)| Client::new(job, number, store)).collect();
    if let Some(seconds) = job.warm_up_seconds {
        run_phase(&mut clients, seconds).await?;
    }
    run_phase(&mut clients, job.seconds).await
}

async fn run_phase<S: Store>(clients: &mut Vec<Client<S>>, seconds: f64) -> Result<Sample> {
    let began = Instant::now();
    let end = began + Duration::from_secs_f64(seconds);
    let mut tasks = JoinSet::new();
    for mut client in clients.drain(..) {
        tasks.spawn(async move { client.run_until(end).await.map(|tally| (client, tally)) });
    }

    let mut turns = 0;
    let mut untimed = Duration::ZERO;
    while let Some(finished) = tasks.join_next().await {
        let (client, tally) = finished??;
        turns += tally.turns;
        untimed += tally.untimed;
        clients.push(client);
    }
    let seconds = began.elapsed().saturating_sub(untimed).as_secs_f64();
    Ok(Sample { turns, seconds, client_processor_seconds: None })
}

struct Client<S> {
    job: Arc<Job>,
    store: S,
    rng: ChaCha8Rng,
    next_new_key: Option<u64>,
}

/// The work of one client in one phase.
#[derive(Default)]
struct Tally {
    turns: u64,
    untimed: Duration,
}

impl<S: Store> Client<S> {
    fn new(job: &Arc<Job>, number: u64, store: S) -> Client<S> {
        let rng = ChaCha8Rng::seed_from_u64(number << 32 | u64::from(job.seed));
        Client { job: job.clone(), store, rng, next_new_key: job.first_new_key.map(|first| first + number) }
    }

    async fn run_until(&mut self, end: Instant) -> Result<Tally> {
        let mut tally = Tally::default();
        while tally.turns == 0 || Instant::now() < end {
            let record = self.next_record();
            if !self.job.before.is_empty() {
                let began = Instant::now();
                run_steps(&mut self.store, &self.job.before, &self.job, &record).await?;
                tally.untimed += began.elapsed();
            }
            run_steps(&mut self.store, &self.job.steps, &self.job, &record).await?;
            tally.turns += 1;
        }
        Ok(tally)
    }

    fn next_record(&mut self) -> Record {
        let Some(number) = self.next_new_key else {
            return self.job.record(self.rng.random_range(0..self.job.size));
        };
        self.next_new_key = Some(number + u64::from(self.job.clients));
        self.job.record(number)
    }
}

async fn run_steps(store: &mut impl Store, steps: &[Step], job: &Job, record: &Record) -> Result<()> {
    for &Step { op, expected } in steps {
        let found = store.run(op, job, record).await.with_context(|| format!("{op:?}"))?;
        if let Some((found, expected)) = found.zip(expected) {
            ensure!(found == expected, "{op:?} found {found} records instead of {expected}");
        }
    }
    Ok(())
}
