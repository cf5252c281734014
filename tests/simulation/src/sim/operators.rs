//! An operator saves, replaces and recovers while random faults last and clients write.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Client, KeyRange, Namespace, NewNamespace};
use duet_proto::{Mode, NodeId, Retention, Role};
use futures::{TryStreamExt, future::join_all};
use rand::{RngExt, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Fault, Finding, Plan, World, duet,
    placement::{Run, at_rest, check},
    simulate, text, until,
    ways::{Promises, Ways, Workload},
};

/// Saves a snapshot, and replaces the namespaces with it. Returns the number of judged writes.
///
/// # Errors
/// If a write from before the save or from after the restore is lost, or one from between them stays.
pub fn run_restore_under_faults(seed: u64, planted: Option<Bug>) -> Result<usize, Finding> {
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes = Plan::draw(seed).nodes;
        let mut run = Run::start(seed, nodes, "", planted).await?;
        let writers = Writer::create(&mut run, NewNamespace::strong()).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        let file = folder.path().join("file");

        let began = Instant::now();
        let operate = async {
            let mut times = Vec::new();
            for command in [&["snapshot", "save"][..], &["snapshot", "restore", "--replace"]] {
                let plan = faults(&mut rng, nodes);
                times.push(during(&mut run.world, &plan, &run.client, command, &file.display().to_string()).await?);
            }
            Ok(times)
        };
        let times = under_load(&writers, operate).await?;
        let [save, restore] = [&times[0], &times[1]];

        let mut judged = 0;
        for writer in &writers {
            judged += writer.expects(true, began..save.start, "from before the save").await?;
            judged += writer.expects(false, save.end..restore.start, "from between the save and the restore").await?;
        }
        // The manual allows a replica of an eventual namespace to drop the writes that it takes while it is cut off.
        judged += writers[0].expects(true, restore.end..Instant::now(), "from after the restore").await?;
        run.finish().await?;
        Ok(judged)
    })
}

/// Recovers from the loss of three of five nodes, which later wake up. Returns the number of judged writes.
///
/// # Errors
/// If a write is lost that all nodes had, or that was acknowledged after the recovery.
pub fn run_recovery_under_faults(seed: u64, planted: Option<Bug>) -> Result<usize, Finding> {
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut run = Run::start(seed, 5, "", planted).await?;
        let mut nodes = [1, 2, 3, 4, 5];
        let writers =
            Writer::create(&mut run, NewNamespace { members: nodes.map(NodeId).into(), ..NewNamespace::strong() })
                .await?;
        nodes.shuffle(&mut rng);
        let lost = &nodes[..3];

        let began = Instant::now();
        let operate = async {
            sleep(Duration::from_secs(2)).await;
            let mut switched_off = Vec::new();
            for node in lost {
                run.world.crash(*node);
                switched_off.extend(run.world.machines.remove_entry(node));
            }

            let plan = faults(&mut rng, 5);
            let names = Vec::from_iter(lost.iter().map(u32::to_string)).join(",");
            let recovery =
                during(&mut run.world, &plan, &run.client, &["recover", "--yes", "--lost"], &names).await?;

            run.world.machines.extend(switched_off);
            for node in lost {
                run.world.boot(*node).await?;
            }
            let have_stopped = || lost.iter().all(|node| run.world.failure(*node).is_some());
            until(async || check(have_stopped(), "a lost node is not refused")).await?;
            lost.iter().for_each(|node| run.world.remove(*node));
            Ok(recovery)
        };
        let recovery = under_load(&writers, operate).await?;

        let mut judged = 0;
        for writer in &writers {
            judged += writer.expects(true, began..began + Duration::from_secs(1), "from before the loss").await?;
            judged += writer.expects(true, recovery.end..Instant::now(), "from after the recovery").await?;
        }
        run.finish().await?;
        Ok(judged)
    })
}

/// Damages the disk of a node, and then replaces the node. Returns the number of judged writes.
///
/// # Errors
/// If a write is lost, a client gets a wrong answer, or the new node does not get its replicas.
pub fn run_repair_under_faults(seed: u64, planted: Option<Bug>) -> Result<usize, Finding> {
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut run = Run::start(seed, 3, "", planted).await?;
        let writers = Writer::create(&mut run, NewNamespace { copies: 2, ..NewNamespace::strong() }).await?;
        run.admin.set_history("strong", Some(Retention::Revisions(100))).await.map_err(text)?;
        let stop = Arc::new(AtomicBool::new(false));
        let ways = Ways::open(&mut run.world, 4, "strong").await?;
        let workload = Workload::start(ways, Promises { stays_strong: true, serves_all: false }, &mut rng, &stop);
        let victim = rng.random_range(1..=3);

        let began = Instant::now();
        let operate = async {
            let mut plan = faults(&mut rng, 3);
            for _ in 0..rng.random_range(1..30) {
                plan.faults.push((plan.work.mul_f64(rng.random()), Fault::DamagedDisk { node: victim }));
            }
            run.world.run_faults(&plan).await?;
            run.world.remove(victim);
            run.world.heal().await?;

            during(&mut run.world, &faults(&mut rng, 3), &run.client, &["node", "replace"], &victim.to_string())
                .await?;
            run.world.add(victim, NodeId(4)).await?;
            run.world.run_faults(&faults(&mut rng, 3)).await?;
            run.world.heal().await
        };
        under_load(&writers, operate).await?;
        stop.store(true, Ordering::Relaxed);

        // Each write has two copies, so the operator has to give up none.
        at_rest(&run.admin, |balance| balance.nodes.iter().all(|share| share.node.id.0 != victim)).await?;
        let (mut judged, _) = workload.judge().await?;
        for writer in &writers {
            judged += writer.expects(true, began..Instant::now(), "in a repair").await?;
        }
        run.finish().await?;
        Ok(judged)
    })
}

fn faults(rng: &mut ChaCha8Rng, nodes: u32) -> Plan {
    loop {
        let mut plan = Plan::draw(rng.random());
        if plan.nodes == nodes {
            plan.add_coincidence(rng);
            return plan;
        }
    }
}

/// Repeats a command until it succeeds, from just before one of the faults on. Returns the time of the last attempt.
async fn during(
    world: &mut World,
    plan: &Plan,
    client: &Client,
    words: &[&str],
    last: &str,
) -> Result<Range<Instant>, String> {
    let faults = async {
        world.run_faults(plan).await?;
        world.heal().await
    };
    let command = async {
        let (at, _) = plan.faults[plan.seed as usize % plan.faults.len()];
        sleep(at.saturating_sub(Duration::from_millis(plan.seed % 200))).await;
        until(async || {
            let began = Instant::now();
            duet(client, words, last, None).await?;
            Ok(began..Instant::now())
        })
        .await
    };
    let ((), time) = futures::try_join!(faults, command)?;
    sleep(Duration::from_secs(2)).await;
    Ok(time)
}

async fn under_load<T>(writers: &[Writer], work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::select! {
        biased;
        result = Box::pin(work) => result,
        _ = join_all(writers.iter().map(Writer::write)) => Err("the writers have ended".into()),
    }
}

/// A client that writes new keys.
struct Writer {
    namespace: Namespace,
    /// Each key with the time from its call to its answer.
    acknowledged: RefCell<Vec<(Bytes, Range<Instant>)>>,
}

impl Writer {
    /// Creates a strong and an eventual namespace, and returns their writers.
    async fn create(run: &mut Run, new: NewNamespace) -> Result<Vec<Writer>, String> {
        let mut writers = Vec::new();
        for (number, mode) in [(2, Mode::Strong), (3, Mode::Eventual)] {
            let name = mode.to_string();
            run.create(&name, NewNamespace { mode, ..new.clone() }).await?;
            let namespace = run.world.client(number, Role::Client).await?.namespace(&name).map_err(text)?;
            writers.push(Writer { namespace, acknowledged: RefCell::default() });
        }
        Ok(writers)
    }

    async fn write(&self) {
        for number in 0..u64::MAX {
            let key = Bytes::from(number.to_string());
            let called = Instant::now();
            if self.namespace.put(key.clone(), "v").await.is_ok() {
                self.acknowledged.borrow_mut().push((key, called..Instant::now()));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Checks whether the keys that were written within some time exist. Returns their number.
    async fn expects(&self, exists: bool, time: Range<Instant>, label: &str) -> Result<usize, String> {
        let mut written = self.acknowledged.borrow().clone();
        written.retain(|(_, call)| time.start <= call.start && call.end < time.end);
        until(async || {
            let keys = self.namespace.session(false).scan(KeyRange::all()).map_ok(|entry| entry.key);
            let keys: BTreeSet<Bytes> = keys.try_collect().await.map_err(text)?;
            let fate = if exists { "lost" } else { "kept" };
            match written.iter().find(|(key, _)| keys.contains(key) != exists) {
                Some((key, _)) => Err(format!("{} has {fate} the write {key:?} {label}", self.namespace.name())),
                None => Ok(written.len()),
            }
        })
        .await
    }
}
