//! Runs in which values and leases end while wall clocks are wrong: that of one node, of the
//! leader, or of all. They are wrong for a while, or from the start of a node on.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_client::{Namespace, NewNamespace};
use duet_proto::Mode;
use parking_lot::Mutex;
use rand::{Rng, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate};

/// The time in which clocks can be wrong.
const WORK: Duration = Duration::from_secs(40);
/// The lifetimes of values.
const LIFETIMES_MS: [u64; 3] = [3_000, 9_000, 25_000];
const LEASE: Duration = Duration::from_secs(4);
/// The part by which the time of the cluster is faster or slower while it is corrected.
const CORRECTION: f64 = 0.05;
/// The greatest difference between the times of two nodes.
const DIFFERENCE: Duration = Duration::from_millis(600);
/// The time for which a value may be late: an election, or the restart of a member.
const LATE: Duration = Duration::from_secs(10);

/// The results of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifetimes {
    /// The number of values that existed until their end, and not much longer.
    pub ended: usize,
    /// How often the value of a lease existed while its holder renewed it.
    pub registered: usize,
    /// The number of wrong clocks.
    pub wrong_clocks: usize,
    /// The number of nodes that started with a wrong clock.
    pub wrong_starts: usize,
}

/// Writes values with a lifetime while clocks are wrong. None may end early or stay much longer.
///
/// # Errors
/// The first value that does.
pub fn run_lifetimes(seed: u64, mode: Mode, planted: Option<Bug>) -> Result<Lifetimes, Finding> {
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x11fe);
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let namespace = match mode {
            Mode::Strong => NewNamespace::strong(),
            Mode::Eventual => NewNamespace::eventual(),
        };
        let (_, logins) = world.create("logins", namespace).await?;
        let logins = logins.timeout(Duration::from_secs(3));

        let (stop, found) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Lifetimes::default())));
        let writer = tokio::spawn(write(logins.clone(), rng.random(), stop.clone(), found.clone()));
        let service = tokio::spawn(register(logins, mode, stop.clone(), found.clone()));
        let until = Instant::now() + WORK;
        while Instant::now() < until {
            disturb(&mut world, &mut rng, &found).await?;
        }
        world.set_clocks(0);
        stop.store(true, Ordering::Relaxed);
        writer.await.map_err(|error| format!("the writer ended badly: {error}"))??;
        service.await.map_err(|error| format!("the service ended badly: {error}"))??;
        world.heal().await?;
        world.stop();
        let found = *found.lock();
        Ok(found)
    })
}

/// Makes clocks wrong for some seconds.
async fn disturb(world: &mut World, rng: &mut ChaCha8Rng, found: &Mutex<Lifetimes>) -> Result<(), String> {
    let ahead_ms = [10_000, 3_600_000, 8 * 3_600_000].choose(rng).copied().unwrap_or(10_000);
    let ahead_ms = if rng.random() { ahead_ms } else { -ahead_ms };
    let leader = world.look().await?.last().map_or(1, |(_, leader)| *leader);
    let node = if rng.random() { leader } else { rng.random_range(1..=3) };
    let mut starts = false;
    match rng.random_range(0..4) {
        0 => world.set_clocks(ahead_ms),
        1 => {
            // The machine starts without asking a time server.
            starts = true;
            world.machines[&node].clock.ahead_at_start_ms.store(ahead_ms, Ordering::Relaxed);
            world.crash(node);
            sleep(Duration::from_millis(rng.random_range(100..2000))).await;
            world.boot(node).await?;
            world.machines[&node].clock.ahead_at_start_ms.store(0, Ordering::Relaxed);
        }
        _ => world.machines[&node].clock.offset_ms.store(ahead_ms, Ordering::Relaxed),
    }
    {
        let mut found = found.lock();
        found.wrong_clocks += 1;
        found.wrong_starts += usize::from(starts);
    }
    world.run_until(Instant::now() + Duration::from_millis(rng.random_range(500..8000))).await?;
    if rng.random() {
        world.set_clocks(0);
        world.run_until(Instant::now() + Duration::from_millis(rng.random_range(100..3000))).await?;
    }
    Ok(())
}

/// Writes values, and follows each of them to its end.
async fn write(
    logins: Namespace,
    seed: u64,
    stop: Arc<AtomicBool>,
    found: Arc<Mutex<Lifetimes>>,
) -> Result<(), String> {
    let (mut rng, mut values, mut number) = (ChaCha8Rng::seed_from_u64(seed), JoinSet::new(), 0);
    while !stop.load(Ordering::Relaxed) {
        let lifetime = Duration::from_millis(LIFETIMES_MS.choose(&mut rng).copied().unwrap_or(3_000));
        number += 1;
        values.spawn(follow(logins.clone(), format!("login/{number}"), lifetime));
        sleep(Duration::from_millis(rng.random_range(50..500))).await;
    }
    while let Some(value) = values.join_next().await {
        let ended = value.map_err(|error| format!("a client ended badly: {error}"))??;
        found.lock().ended += usize::from(ended);
    }
    Ok(())
}

/// Writes a value, and checks that it is there for its lifetime and not much longer. Returns whether
/// it was written.
async fn follow(logins: Namespace, key: String, lifetime: Duration) -> Result<bool, String> {
    let called = Instant::now();
    if logins.put_for(key.clone(), "x", lifetime).await.is_err() {
        return Ok(false);
    }
    let written = Instant::now();
    let early = called + lifetime.mul_f64(1.0 - CORRECTION).saturating_sub(DIFFERENCE);
    while Instant::now() + Duration::from_millis(500) < early {
        // A read that a fault delays beyond the end of the value proves nothing.
        let read = timeout_at(early, logins.get(key.clone())).await;
        if let Ok(Ok(None)) = read {
            let age = written.elapsed();
            return Err(format!("{key} was written for {lifetime:?}, but is gone after {age:?}"));
        }
        sleep(Duration::from_millis(700)).await;
    }
    let late = written + lifetime.mul_f64(1.0 + CORRECTION) + DIFFERENCE + LATE;
    sleep_until(written + lifetime).await;
    loop {
        let asked = Instant::now();
        match logins.get(key.clone()).await {
            Ok(None) => return Ok(true),
            Ok(Some(_)) if asked > late => {
                let age = written.elapsed();
                return Err(format!("{key} was written for {lifetime:?}, but still exists after {age:?}"));
            }
            _ if asked > late + RECOVERY => return Err(format!("{key} cannot be read")),
            _ => sleep(Duration::from_millis(300)).await,
        }
    }
}

/// Keeps values with a lease, which must be there as long as the holder has not lost it.
async fn register(
    services: Namespace,
    mode: Mode,
    stop: Arc<AtomicBool>,
    found: Arc<Mutex<Lifetimes>>,
) -> Result<(), String> {
    // The client library has leases only for strong namespaces.
    while mode == Mode::Strong && !stop.load(Ordering::Relaxed) {
        let Ok(lease) = services.lease(LEASE).await else { continue };
        if lease.put("service", "up").await.is_err() {
            continue;
        }
        while !lease.is_lost() && !stop.load(Ordering::Relaxed) {
            let read = services.get("service").await;
            if lease.is_lost() {
                break;
            }
            if let Ok(None) = read {
                return Err("the value of a lease is gone although its holder renews it".into());
            }
            found.lock().registered += 1;
            sleep(Duration::from_millis(300)).await;
        }
    }
    Ok(())
}
