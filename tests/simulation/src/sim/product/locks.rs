//! Clients that take turns with a lock. Two of them must never hold it at once, and each holder
//! must have a higher token than earlier ones.

use std::{sync::Arc, time::Duration};

use duet_client::Namespace;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::{task::JoinHandle, time::sleep};

use super::{Feature, ProductPlan, Task};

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
    lease: Duration,
    seen: Arc<Mutex<Seen>>,
    tasks: Vec<JoinHandle<()>>,
}

async fn take_turns(namespace: Namespace, lease: Duration, task: Task, seen: Arc<Mutex<Seen>>) {
    let Task { mut rng, refusals, .. } = task;
    loop {
        let held = match refusals.judge("it", namespace.lock("turn").lease_time(lease).acquire().await) {
            Ok(Some(held)) => held,
            Ok(None) => {
                sleep(Duration::from_millis(100)).await;
                continue;
            }
            Err(violation) => {
                seen.lock().wrong.get_or_insert(violation);
                return;
            }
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
    /// Returns a lock without clients. Its lease is shorter than most faults, or else long enough for a switch there and
    /// back between two renewals.
    pub(super) fn new(plan: &ProductPlan) -> Lockers {
        let lease = Duration::from_secs(if plan.has(Feature::Switches) { 4 } else { 1 });
        Lockers { lease, seen: Arc::default(), tasks: Vec::new() }
    }

    /// Starts a client.
    pub(super) fn start(&mut self, namespace: Namespace, task: Task) {
        self.tasks.push(tokio::spawn(take_turns(namespace, self.lease, task, self.seen.clone())));
    }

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
