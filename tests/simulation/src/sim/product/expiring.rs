//! Clients whose values end, by a lifetime or with a lease. A value that replaces such a value must stay.

use std::time::Duration;

use duet_client::Namespace;
use rand::Rng;
use tokio::time::sleep;

use super::{Task, model::Outcome};

/// A lifetime that outlasts the run.
const LONG: Duration = Duration::from_secs(100 * 3600);

/// Writes values with lifetimes. Returns the number of acknowledged ones.
pub(super) async fn with_lifetimes(namespace: Namespace, mut task: Task) -> Result<usize, String> {
    let mut written = 0;
    while task.pause(400).await {
        let key = task.new_key("lifetime");
        for value in ["first", "second"] {
            let short = Duration::from_millis(task.rng.random_range(50..2000));
            let lifetime = [Some(short), Some(short), Some(LONG), None][task.rng.random_range(0..4)];
            let answer = match lifetime {
                Some(lifetime) => namespace.put_for(key.clone(), value, lifetime).await,
                None => namespace.put(key.clone(), value).await,
            };
            task.model.note(&key, (lifetime != Some(short)).then_some(value), Outcome::of(&answer));
            written += usize::from(answer.is_ok() && lifetime.is_some());
            sleep(short / 8).await;
        }
    }
    Ok(written)
}

/// Writes values with leases, which it then revokes or abandons. Returns the number of acknowledged values.
pub(super) async fn with_leases(namespace: Namespace, mut task: Task) -> Result<usize, String> {
    let mut written = 0;
    while task.pause(300).await {
        // An eventual namespace refuses it.
        let Ok(lease) = namespace.lease(Duration::from_secs(2)).await else { continue };
        for _ in 0..3 {
            let key = task.new_key("lease");
            let answer = lease.put(key.clone(), "leased").await;
            task.model.note(&key, None, Outcome::of(&answer));
            written += usize::from(answer.is_ok());
            if task.pause(200).await && task.rng.random() {
                let answer = namespace.put(key.clone(), "free").await;
                task.model.note(&key, Some("free"), Outcome::of(&answer));
            }
        }
        if task.rng.random() {
            // If this fails, the lease ends by itself.
            drop(lease.revoke().await);
        }
    }
    Ok(written)
}
