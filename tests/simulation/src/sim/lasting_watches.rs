//! Watches without a history, through restarts and moves of all replicas. None of them may have to read everything again.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_client::{Changes, Event, KeyRange, Namespace, NewNamespace};
use duet_proto::{NodeId, Stamp};
use futures::TryStreamExt;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{sleep, timeout};

use super::{
    Bug, Finding, RECOVERY,
    placement::{Run, at_rest, check},
    simulate, text, until,
};

const NAME: &str = "app";

/// Runs one seed. Even ones have an eventual namespace, odd ones a strong one.
///
/// # Errors
/// If a watch ends, or misses a change.
pub fn run_lasting_watches(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let is_strong = !seed.is_multiple_of(2);
        run.create(NAME, if is_strong { NewNamespace::strong() } else { NewNamespace::eventual() }).await?;
        let app = run.client.namespace(NAME).map_err(text)?.timeout(RECOVERY);
        let mut rng = ChaCha8Rng::seed_from_u64(seed);

        let mut busy = Watcher::start(&app, "busy/", is_strong).await?;
        let mut idle = Watcher::start(&app, "idle/", is_strong).await?;
        // This watcher reads nothing during the restarts, and then needs many pages.
        let mut absent = Watcher::start(&app, "busy/", is_strong).await?;

        let operator = async {
            restart(&mut run).await?;
            absent.follow_for(Duration::from_secs(5)).await?;
            tokio::select! { biased; ended = absent.follow() => ended, moved = move_replicas(&mut run) => moved }
        };
        tokio::select! {
            biased;
            ended = busy.follow() => ended?,
            ended = idle.follow() => ended?,
            () = write(&app, &mut rng) => {}
            done = operator => done?,
        }

        until(async || app.put("idle/flag", "on").await.map_err(text)).await?;
        for watcher in [&mut busy, &mut idle, &mut absent] {
            watcher.follow_for(Duration::from_secs(10)).await?;
            watcher.check(&app).await?;
        }
        run.finish().await
    })
}

/// Kills one node, restarts one after the other, and then all at once.
async fn restart(run: &mut Run) -> Result<(), String> {
    let pause = || sleep(Duration::from_secs(3));
    pause().await;
    run.world.crash(3);
    run.world.boot(3).await?;

    for nodes in [&[1][..], &[2], &[3], &[1, 2, 3]] {
        pause().await;
        for node in nodes {
            run.world.shut_down(*node).await;
        }
        for node in nodes {
            run.world.boot(*node).await?;
        }
    }
    pause().await;
    Ok(())
}

/// Leaves the namespace with one replica, which is newer than the watches.
async fn move_replicas(run: &mut Run) -> Result<(), String> {
    for node in [1, 2] {
        until(async || run.admin.set_members(NAME, vec![NodeId(node)]).await.map_err(text)).await?;
        at_rest(&run.admin, |_| true).await?;
        sleep(Duration::from_secs(4)).await;
    }
    Ok(())
}

/// Changes some keys, and then goes on to others. So no later write hides a missed one.
async fn write(app: &Namespace, rng: &mut ChaCha8Rng) {
    for number in 0..u32::MAX {
        let key = format!("busy/{}", number / 4 + rng.random_range(0..4));
        let written = match rng.random_range(0..4) {
            0 => app.delete(key).await,
            1 => app.put_for(key, "brief", Duration::from_secs(2)).await,
            _ => app.put(key, number.to_string()).await,
        };
        // The watchers are compared with the data, whatever the outcome.
        drop(written);
        sleep(Duration::from_millis(rng.random_range(1..150))).await;
    }
}

struct Watcher {
    range: KeyRange,
    changes: Changes,
    is_strong: bool,
    values: BTreeMap<Bytes, (Stamp, Bytes)>,
}

impl Watcher {
    async fn start(app: &Namespace, prefix: &'static str, is_strong: bool) -> Result<Watcher, String> {
        let range = KeyRange::prefix(prefix);
        let changes = app.watch(range.clone()).with_previous().page(500).start().await.map_err(text)?;
        Ok(Watcher { range, changes, is_strong, values: BTreeMap::new() })
    }

    async fn follow(&mut self) -> Result<(), String> {
        loop {
            let change = match self.changes.next().await {
                Some(Ok(Event::Changed(change))) => change,
                other => return Err(format!("the watch of {} has ended: {other:?}", self.range.describe())),
            };
            let (stamp, previous) = self.values.remove(&change.key).unzip();
            check(stamp <= Some(change.stamp), &format!("a key has gone back: {change:?}"))?;
            check(!self.is_strong || previous == change.previous, &format!("a change is missing before {change:?}"))?;
            self.values.extend(change.value.map(|value| (change.key, (change.stamp, value))));
        }
    }

    async fn follow_for(&mut self, time: Duration) -> Result<(), String> {
        timeout(time, self.follow()).await.unwrap_or(Ok(()))
    }

    async fn check(&self, app: &Namespace) -> Result<(), String> {
        let stored = app.scan(self.range.clone()).map_ok(|entry| (entry.key, (entry.stamp, entry.value)));
        let stored: BTreeMap<_, _> = stored.try_collect().await.map_err(text)?;
        let differs = stored.keys().chain(self.values.keys()).find(|key| stored.get(*key) != self.values.get(*key));
        check(differs.is_none() && !stored.is_empty(), &format!("the watcher has missed a change of {differs:?}"))
    }
}
