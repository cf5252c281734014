//! A lock whose name is also the prefix of data, and of other locks.

use std::time::Duration;

use duet_client::{KeyRange, Lock, Namespace, NewNamespace, Quota};
use tokio::time::{sleep, timeout};

use super::{
    Bug, Finding,
    placement::{Run, check},
    simulate, text,
};

/// Runs one seed. With odd ones, a quota leaves the holder no watch.
///
/// # Errors
/// If data blocks the lock, or takes it unnoticed.
pub fn run_locks_beside_data(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("jobs", NewNamespace::strong()).await?;
        let jobs = run.client.namespace("jobs").map_err(text)?;
        if !seed.is_multiple_of(2) {
            run.admin.set_quota("jobs", Quota { watches: Some(1), ..Quota::default() }).await.map_err(text)?;
        }

        // Neither data nor a longer name is a holder, even if the data looks like one and fills pages.
        let lease = jobs.lease(Duration::from_secs(60)).await.map_err(text)?;
        lease.put("import/00000000000000aa", "").await.map_err(text)?;
        for prefix in ["import/0", "import/0/"] {
            let rows = (0..1010).fold(jobs.batch(), |batch, row| batch.put(format!("{prefix}{row}"), ""));
            rows.run().await.map_err(text)?;
        }
        let _longer = acquire(&jobs, "import/7").await?;
        check(jobs.lock_holder("import").await.map_err(text)?.is_none(), "data counts as a holder")?;

        let first = acquire(&jobs, "import").await?;
        sleep(Duration::from_secs(3)).await;
        check(jobs.lock("import").try_acquire().await.map_err(text)?.is_none(), "the lock has two holders")?;
        check(!first.is_lost() && can_write(&jobs, &first).await?, "the holder cannot use its lock")?;

        // The holder clears its working keys.
        jobs.delete_range(KeyRange::prefix("import/")).await.map_err(text)?;
        expect_lost(&jobs, &first).await?;

        // Another client overwrites the key of the next holder. The key is data from then on.
        let second = acquire(&jobs, "import").await?;
        let place =
            jobs.scan(KeyRange::prefix("import/")).next().await.ok_or("the lock has no key")?.map_err(text)?;
        jobs.put(place.key, "data").await.map_err(text)?;
        expect_lost(&jobs, &second).await?;
        acquire(&jobs, "import").await?.release().await.map_err(text)?;
        run.finish().await
    })
}

async fn acquire(jobs: &Namespace, name: &'static str) -> Result<Lock, String> {
    let lock = jobs.lock(name).lease_time(Duration::from_secs(60)).try_acquire().await.map_err(text)?;
    lock.ok_or_else(|| format!("the free lock {name} is refused"))
}

async fn can_write(jobs: &Namespace, lock: &Lock) -> Result<bool, String> {
    Ok(jobs.txn().when_held(lock).put("result", "").commit().await.map_err(text)?.held)
}

async fn expect_lost(jobs: &Namespace, lock: &Lock) -> Result<(), String> {
    check(!can_write(jobs, lock).await?, "a transaction has run with a lost lock")?;
    check(
        timeout(Duration::from_secs(2), lock.lost()).await.is_ok(),
        "the holder has not noticed the loss of its lock",
    )
}
