//! Runs in which clients go on with their leases and idempotency keys after a namespace has gone back in time.

use std::{cell::Cell, time::Duration};

use duet_client::{Class, NewNamespace};
use duet_proto::{Retention, Role, portion::Shrunk};
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::sleep;

use super::{
    Bug, Finding, Plan, World, duet,
    placement::{Run, check, switch},
    replacements::Saved,
    simulate, text, until,
    ways::{Call, Reply, Route, Way, Ways},
};

const NAME: &str = "jobs";
const ADDITIONS: u64 = 12;

/// Releases a lock, and loses that release: in a recovery, or in the restore of a strong or an eventual snapshot. Up to two
/// switches follow before the holder renews its lease.
///
/// # Errors
/// If the renewal succeeds, the lock stays, or a new lease cannot be renewed.
pub fn run_revived_leases(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create(NAME, NewNamespace::strong()).await?;
        run.admin.set_history(NAME, Some(Retention::Revisions(100))).await.map_err(text)?;
        let ways = Ways::open(&mut run.world, 2, NAME).await?;
        let route = Route::new(Way::Etcd, 1);
        let send = async |call: Call| -> Result<Reply, String> {
            until(async || ways.send(&route, call.clone()).await.map_err(|failure| failure.text)).await
        };
        let lease = send(Call::Grant(Duration::from_secs(45))).await?.lease;
        check(send(Call::Lock(lease)).await?.held, "a free lock is refused")?;

        if seed.is_multiple_of(3) {
            sleep(Duration::from_secs(1)).await;
            run.world.cut(&[1], false, true);
            sleep(Duration::from_secs(3)).await;
            drop(ways.send(&Route::new(Way::Etcd, 2), Call::Revoke(lease)).await);
            run.world.remove(2);
            run.world.remove(3);
            until(async || duet(&run.client, &["recover", "--yes", "--lost"], "2,3", None).await).await?;
        } else {
            if seed % 3 == 2 {
                switch(&run.client, NAME).await?;
            }
            let saved = Saved::take(&run.client).await?;
            send(Call::Revoke(lease)).await?;
            saved.replace(&run.client).await?;
        }
        for _ in 0..seed / 3 % 3 {
            switch(&run.client, NAME).await?;
        }

        check(has_holder(&ways).await?, "a lock ends before its holder can notice that")?;
        let again = ways.send(&Route::new(Way::Http, 1), Call::Lock(lease)).await;
        check(again.is_err(), "a released lock is given out with its old token")?;
        let is_told = Cell::new(false);
        until(async || {
            let renewal = ways.send(&route, Call::Renew(lease)).await;
            is_told.set(is_told.get() || renewal.is_err_and(|failure| failure.class == Class::Caller));
            check(!has_holder(&ways).await?, "a released lock is held again")
        })
        .await?;
        check(is_told.get(), "a holder relies on a lost lease")?;

        let lease = send(Call::Grant(Duration::from_secs(5))).await?.lease;
        send(Call::Renew(lease)).await?;
        run.finish().await
    })
}

async fn has_holder(ways: &Ways) -> Result<bool, String> {
    Ok(until(async || ways.namespace.lock_holder("ways/lock").await.map_err(text)).await?.is_some())
}

/// Repeats additions after a restore without one member, and after a second restore into a cluster with another secret.
/// With odd seeds, the second snapshot is eventual. Then another user takes the same keys, and a third restore follows.
///
/// # Errors
/// If a saved addition counts again, or another one does not count.
pub fn run_restored_answers(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create(NAME, NewNamespace::strong()).await?;
        add_up_to(&mut run.world, ADDITIONS).await?;
        let saved = Saved::take(&run.client).await?;
        add_up_to(&mut run.world, 2 * ADDITIONS).await?;

        run.world.crash(3);
        until(async || saved.replace(&run.client).await).await?;
        run.world.boot(3).await?;
        add_up_to(&mut run.world, 2 * ADDITIONS).await?;

        let is_eventual = seed % 2 == 1;
        if is_eventual {
            switch(&run.client, NAME).await?;
        }
        let saved = Saved::take(&run.client).await?;
        let mut world = run.world.successor(&Plan::scripted(!seed)).await?;
        run.finish().await?;
        let operator = world.client(1, Role::Admin).await?;
        saved.replace(&operator).await?;
        // Opening a cluster changes the secret, which is otherwise equal in all simulations.
        for closed in [true, false] {
            operator.admin().set_closed(None, closed).await.map_err(text)?;
        }
        if is_eventual {
            add_up_to(&mut world, 2 * ADDITIONS).await?;
            switch(&operator, NAME).await?;
        }
        add_up_to(&mut world, 3 * ADDITIONS).await?;

        add_as(&mut world, 3, ADDITIONS, 4 * ADDITIONS).await?;
        Saved::take(&operator).await?.replace(&operator).await?;
        add_as(&mut world, 2, 3 * ADDITIONS, 4 * ADDITIONS).await?;
        world.stop();
        Ok(())
    })
}

/// Sends the first additions of a list, each with its own key, and checks their sum.
async fn add_up_to(world: &mut World, count: u64) -> Result<(), String> {
    add_as(world, 2, count, count).await
}

async fn add_as(world: &mut World, user: u32, count: u64, expected: u64) -> Result<(), String> {
    sleep(Duration::from_secs(1)).await;
    let ways = Ways::open(world, user, NAME).await?;
    let add = async |number| {
        let route = Route { idempotency_key: Some(number), ..Route::new(Way::Http, 1 + number as u32 % 3) };
        let request = async || ways.request(&route, "POST", "counters/sum", Some(json!(1))).await;
        until(async || request().await.map_err(|failure| failure.text)).await
    };
    try_join_all((0..count).map(add)).await?;
    let sum = ways.namespace.counter("sum").get().await.map_err(text)?;
    check(sum == Some(expected as i64), &format!("{expected} additions with keys have the sum {sum:?}"))
}
