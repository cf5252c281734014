//! A rolling upgrade. Nodes of the first or the second release are replaced by this build one after
//! the other, under load and faults. One of them may go back before the last one has followed.
//! Clients request timestamps all the time.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_client::Client;
use duet_proto::{Build, Level, Role};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{Bug, Finding, Plan, RECOVERY, Report, World, judge, simulate, workload};

/// The number of clients that request timestamps.
const TAKERS: u32 = 3;
/// The time between two steps of the upgrade. Faults happen in it.
const SEGMENT: Duration = Duration::from_millis(1500);

/// The numbers in one answer, with the time of the request.
#[derive(Clone, Debug)]
struct Taken {
    called: i64,
    returned: i64,
    numbers: Range<u64>,
}

/// Runs one seed, and returns the number of answered requests for timestamps.
///
/// # Errors
/// The first violation.
pub fn run_upgrading(seed: u64, planted: Option<Bug>) -> Result<(Report, usize), Finding> {
    let first_release = seed.is_multiple_of(2);
    let plan = Plan {
        first_release,
        second_release: !first_release,
        nodes: 3,
        replicas: 3,
        work: SEGMENT,
        ..Plan::draw(seed)
    };
    simulate(seed, drive(&plan, planted))
}

async fn drive(plan: &Plan, planted: Option<Bug>) -> Result<(Report, usize), String> {
    let mut rng = ChaCha8Rng::seed_from_u64(plan.seed ^ 0x0bad);
    let mut world = World::start(plan, planted).await?;
    workload::create_namespace(&mut world, plan).await?;
    let clients = workload::start(&mut world, plan).await?;
    let (stop, mut takers) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for number in 0..TAKERS {
        let client = world.client(50 + number, Role::Client).await?;
        takers.push(tokio::spawn(take(client, Box::new(world.clock()), stop.clone())));
    }
    let (old, new) = (plan.build(), Build::new("new"));
    let back = if rng.random_ratio(1, 3) { vec![(1, &old), (1, &new)] } else { Vec::new() };
    for (node, build) in [(1, &new)].into_iter().chain(back).chain([(2, &new), (3, &new)]) {
        world.run_faults(plan).await?;
        world.heal().await?;
        if rng.random() {
            world.shut_down(node).await;
        } else {
            world.crash(node);
        }
        world.install(node, build.clone());
        world.boot(node).await?;
    }
    let observer = world.client(99, Role::Client).await?;
    let deadline = Instant::now() + RECOVERY;
    while observer.upgrade().await.is_ok_and(|info| info.level < Level::NEWEST) {
        world.run_until(Instant::now() + Duration::from_millis(100)).await?;
        if Instant::now() > deadline {
            return Err(format!("the level does not rise: {:?}", observer.upgrade().await));
        }
    }
    // From now on, the log contains new commands, and nodes that restart must be able to read them.
    world.run_faults(plan).await?;
    world.heal().await?;
    stop.store(true, Ordering::Relaxed);
    let taken = gather(takers).await?;
    let (mut history, refused) = clients.finish().await?;
    workload::read_everything(&mut world, plan, &mut history, Instant::now() + RECOVERY).await?;
    world.agree(Instant::now() + RECOVERY).await?;
    check(&taken)?;
    let report = judge(plan, &history, refused, world.fingerprint())?;
    world.stop();
    Ok((report, taken.len()))
}

async fn take(client: Client, clock: Box<dyn Fn() -> i64 + Send + Sync>, stop: Arc<AtomicBool>) -> Vec<Taken> {
    let mut taken = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let (called, count) = (clock(), 1 + taken.len() as u32 % 5);
        if let Ok(numbers) = client.timestamps(count).await {
            taken.push(Taken { called, returned: clock(), numbers });
        }
        sleep(Duration::from_millis(7)).await;
    }
    taken
}

async fn gather(takers: Vec<JoinHandle<Vec<Taken>>>) -> Result<Vec<Taken>, String> {
    let mut all = Vec::new();
    for taker in takers {
        all.extend(taker.await.map_err(|error| format!("a client ended badly: {error}"))?);
    }
    Ok(all)
}

/// Checks that no number was issued twice, and that a call that begins after the end of another one
/// gets higher numbers.
fn check(taken: &[Taken]) -> Result<(), String> {
    let mut by_number: Vec<_> = taken.iter().collect();
    by_number.sort_by_key(|taken| taken.numbers.start);
    // The latest call among those with lower numbers.
    let mut latest = i64::MIN;
    for pair in by_number.windows(2) {
        latest = latest.max(pair[0].called);
        if pair[0].numbers.end > pair[1].numbers.start {
            return Err(format!("timestamps were issued twice: {pair:?}"));
        }
        if pair[1].returned < latest {
            return Err(format!("a later call got lower timestamps than {:?}", pair[1]));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(called: i64, returned: i64, numbers: Range<u64>) -> Taken {
        Taken { called, returned, numbers }
    }

    #[test]
    fn numbers_rise_with_time() {
        assert_eq!(check(&[taken(1, 5, 20..22), taken(2, 6, 10..20), taken(7, 8, 22..23)]), Ok(()));
        assert!(check(&[taken(1, 2, 10..12), taken(3, 4, 11..13)]).is_err());
        assert!(check(&[taken(1, 2, 30..31), taken(1, 9, 5..6), taken(3, 4, 10..11)]).is_err());
    }
}
