//! Clean stops, as in an upgrade: each node is stopped and started again while distant clients
//! write to an eventual namespace.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_client::{Namespace, NewNamespace};
use duet_proto::Role;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Finding, Plan, World, simulate};

const NAMESPACE: &str = "events";
/// The number of writes in flight, so that each stop meets writes in all states.
const WRITERS: u32 = 40;
/// The time before each stop.
const WORK: Duration = Duration::from_millis(500);
/// In this time, the members merge the last writes of a stopped node, and a started one reads the
/// catalog.
const SOON: Duration = Duration::from_secs(2);

/// Runs one seed, and returns the number of acknowledged writes.
///
/// # Errors
/// If a write failed, or only the stopped node had it.
pub fn run_stopping(seed: u64) -> Result<usize, Finding> {
    let plan = Plan {
        nodes: 3,
        delay: (Duration::from_millis(5), Duration::from_millis(20)),
        loss_permille: 0,
        duplicate_permille: 0,
        reorder_permille: 0,
        faults: Vec::new(),
        ..Plan::draw(seed)
    };
    simulate(seed, drive(&plan))
}

async fn drive(plan: &Plan) -> Result<usize, String> {
    let mut world = World::start(plan, None).await?;
    let observer = world.client(1, Role::Admin).await?;
    let admin = observer.admin().timeout(Duration::from_secs(30));
    admin.create_namespace(NAMESPACE, NewNamespace::eventual()).await.map_err(|e| e.to_string())?;
    let observed = observer.namespace(NAMESPACE).map_err(|e| e.to_string())?;
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::<Mutex<Vec<String>>>::default());
    let mut writers = Vec::new();
    for number in 0..WRITERS {
        let client = world.client(2 + number, Role::Client).await?;
        let namespace = client.namespace(NAMESPACE).map_err(|e| e.to_string())?;
        writers.push(tokio::spawn(write(namespace, number, stop.clone(), acknowledged.clone())));
    }
    let mut seen = 0;
    for node in 1..=plan.nodes {
        sleep(WORK).await;
        world.shut_down(node).await;
        let held = acknowledged.lock()[seen..].to_vec();
        seen += held.len();
        let deadline = Instant::now() + SOON;
        try_join_all(held.iter().map(|key| find(&observed, key, deadline))).await?;
        world.boot(node).await?;
        sleep(SOON).await;
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.map_err(|error| format!("a writer ended badly: {error}"))??;
    }
    world.stop();
    Ok(seen)
}

/// Writes one key after the other. Each write must succeed on some node.
async fn write(
    namespace: Namespace,
    number: u32,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<Vec<String>>>,
) -> Result<(), String> {
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{number}/{n}");
        namespace.put(key.clone(), "value").await.map_err(|error| format!("{key}: {error}"))?;
        acknowledged.lock().push(key);
    }
    Ok(())
}

/// Waits until one of the running nodes has a key.
async fn find(namespace: &Namespace, key: &str, deadline: Instant) -> Result<(), String> {
    while namespace.get(key.to_owned()).await.map_err(|error| format!("{key}: {error}"))?.is_none() {
        if Instant::now() > deadline {
            return Err(format!("{key} was acknowledged, and only the stopped node has it"));
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
