//! TTLs, leases and locks. None of their keys may outlast the load.

use std::time::Duration;

use anyhow::{Result, ensure};
use duet_client::{ClientError, KeyRange, Namespace};

use super::{insist, progress::Activity};

const PERIOD: Duration = Duration::from_millis(250);
/// It is shorter than an outage, so that some leases expire.
const TTL: Duration = Duration::from_secs(3);

pub(super) async fn ttls(namespace: Namespace, mut activity: Activity) -> Result<()> {
    let mut number = 0_u64;
    while activity.next_step(PERIOD).await {
        number += 1;
        let _ = activity.count(namespace.put_for(format!("ttls/{number}"), "value", TTL).await);
    }
    finish(&namespace, "ttls/", &activity).await
}

pub(super) async fn leases(namespace: Namespace, mut activity: Activity) -> Result<()> {
    let mut number = 0_u64;
    while activity.next_step(PERIOD).await {
        number += 1;
        let outcome = async {
            let lease = namespace.lease(TTL).await?;
            lease.put(format!("leases/{number}"), "value").await?;
            lease.revoke().await
        };
        let _ = activity.count(outcome.await);
    }
    finish(&namespace, "leases/", &activity).await
}

/// Competes for a lock. Each holder must have a higher token than the holder before it.
pub(super) async fn lock(namespace: Namespace, mut activity: Activity) -> Result<()> {
    while activity.next_step(PERIOD).await {
        if let Ok(in_order) = activity.count(hold(&namespace).await) {
            ensure!(in_order, "the holder of the lock has found a token that is not below its own");
        }
    }
    finish(&namespace, "lock/", &activity).await
}

/// Replaces the token of the last holder under the lock. Returns `false` if the replaced token was not lower.
async fn hold(namespace: &Namespace) -> Result<bool, ClientError> {
    let lock = namespace.lock("lock").lease_time(TTL).acquire().await?;
    let token = format!("{:020}", lock.token());
    let is_highest = namespace.get("token").await?.is_none_or(|last| last.value < token);
    let held = namespace.txn().when_held(&lock).put("token", token).commit().await?.held;
    if held && !is_highest {
        return Ok(false);
    }
    lock.release().await?;
    Ok(true)
}

async fn finish(namespace: &Namespace, prefix: &'static str, activity: &Activity) -> Result<()> {
    activity.finish().await;
    insist("all keys expire", || async {
        let left = namespace.count(KeyRange::prefix(prefix)).await?;
        ensure!(left == 0, "{activity} has left {left} keys");
        Ok(())
    })
    .await
}
