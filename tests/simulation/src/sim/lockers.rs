//! Clients that take turns with a lock. Two of them must never hold it at once, and each holder
//! must have a higher token than earlier ones.

use std::{sync::Arc, time::Duration};

use duet_client::{Admin, Namespace, NewNamespace};
use duet_proto::{Mode, Role};
use parking_lot::Mutex;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{task::JoinHandle, time::sleep};

use super::{RECOVERY, World};

/// The number of clients that want the lock.
const CLIENTS: u32 = 3;

/// A lock with its namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockTurns {
    namespace: &'static str,
    /// The number of the first client.
    first: u32,
    lease: Duration,
    switched: bool,
}

impl LockTurns {
    /// A lock in a namespace that stays strong. Its lease is shorter than most faults.
    pub(super) const STEADY: LockTurns =
        LockTurns { namespace: "locks", first: 150, lease: Duration::from_secs(1), switched: false };
    /// A lock in a namespace that is switched there and back, often between two renewals of the
    /// lease.
    pub(super) const SWITCHED: LockTurns =
        LockTurns { namespace: "switched-locks", first: 160, lease: Duration::from_secs(4), switched: true };
}

/// The state of the lock, according to its holders.
#[derive(Debug, Default)]
struct Seen {
    holder: Option<u64>,
    last: u64,
    turns: usize,
    wrong: Option<String>,
}

/// Clients that want the same lock.
pub(super) struct Lockers {
    seen: Arc<Mutex<Seen>>,
    tasks: Vec<JoinHandle<()>>,
}

/// Creates a namespace for the lock, and starts the clients.
pub(super) async fn start(world: &mut World, seed: u64, turns: LockTurns) -> Result<Lockers, String> {
    let LockTurns { namespace: name, first, lease, switched } = turns;
    let admin = world.client(first, Role::Admin).await?.admin().timeout(RECOVERY);
    admin.create_namespace(name, NewNamespace::strong()).await.map_err(|e| format!("create {name}: {e}"))?;
    let (seen, mut tasks) = (Arc::new(Mutex::new(Seen::default())), Vec::new());
    let rng = |number: u32| ChaCha8Rng::seed_from_u64(seed ^ u64::from(number) << 32);
    for number in first + 1..=first + CLIENTS {
        let client = world.client(number, Role::Client).await?;
        let namespace = client.namespace(name).map_err(|e| e.to_string())?;
        tasks.push(tokio::spawn(take_turns(namespace, lease, rng(number), seen.clone())));
    }
    if switched {
        tasks.push(tokio::spawn(switch(admin, name, rng(first))));
    }
    Ok(Lockers { seen, tasks })
}

/// Switches a namespace there and back repeatedly. If a switch fails, it is requested again.
async fn switch(admin: Admin, name: &str, mut rng: ChaCha8Rng) {
    loop {
        for (mode, longest_ms) in [(Mode::Eventual, 3000), (Mode::Strong, 600)] {
            sleep(Duration::from_millis(rng.random_range(0..longest_ms))).await;
            while admin.switch_mode(name, mode, Vec::new()).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn take_turns(namespace: Namespace, lease: Duration, mut rng: ChaCha8Rng, seen: Arc<Mutex<Seen>>) {
    loop {
        // Without a quorum and in eventual mode, the namespace refuses locks.
        let Ok(held) = namespace.lock("turn").lease_time(lease).acquire().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let token = held.token();
        {
            let mut seen = seen.lock();
            if let Some(other) = seen.holder.replace(token) {
                seen.wrong.get_or_insert(format!("{token} has the lock while {other} still holds it"));
                return;
            }
            if token <= seen.last {
                let last = seen.last;
                seen.wrong.get_or_insert_with(|| format!("token {token} came after {last}"));
                return;
            }
            (seen.last, seen.turns) = (token, seen.turns + 1);
        }
        let work = Duration::from_millis(rng.random_range(0..1500));
        tokio::select! {
            biased;
            () = held.lost() => {}
            () = sleep(work) => {}
        }
        seen.lock().holder = None;
        if rng.random() {
            // If this fails, the lease ends by itself.
            drop(held.release().await);
        }
    }
}

impl Lockers {
    /// Stops the clients, and returns how often the lock was held.
    pub(super) fn finish(self) -> Result<usize, String> {
        self.tasks.iter().for_each(JoinHandle::abort);
        let seen = self.seen.lock();
        match &seen.wrong {
            Some(what) => Err(format!("the lock: {what}")),
            None => Ok(seen.turns),
        }
    }
}
