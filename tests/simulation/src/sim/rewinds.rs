//! Runs that read and put back earlier moments of a namespace.

use std::{
    collections::BTreeMap,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use duet_client::{KeyRange, Namespace, NewNamespace};
use duet_proto::{Error, Mode, Phase, Retention, portion::Shrunk};
use duet_store::WallClock;
use futures::TryStreamExt;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;

use super::{
    Bug, Finding, duet,
    placement::{Run, check},
    simulate, text, until,
};

const HOUR: Duration = Duration::from_secs(3600);
/// More than the clocks of two nodes differ.
const APART: Duration = Duration::from_millis(300);

/// Asks for the revision of many times, between writes, expiries and switches.
///
/// # Errors
/// If a time shows the data of another one.
pub fn run_past_times(seed: u64) -> Result<(), Finding> {
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (run, shop) = start(seed, None).await?;
        let before_history = now(&run) - HOUR;

        let mut moments = Vec::new();
        for round in 0..6 {
            sleep(APART).await;
            moments.push((now(&run), contents(&shop).await?));
            sleep(APART).await;
            if round % 2 == 1 {
                // Only expiries lie between this moment and the next.
                sleep(Duration::from_secs(6)).await;
                continue;
            }
            scramble(&shop, &mut rng).await?;
            shop.put("short", "v").await.map_err(text)?;
            shop.counter("window").add(1).await.map_err(text)?;
            for key in ["short", "window"] {
                shop.expire(key, Duration::from_secs(3)).await.map_err(text)?;
            }
        }
        moments.push((now(&run), contents(&shop).await?));
        for (time, expected) in &moments {
            let revision = shop.revision_at(*time).await.map_err(text)?;
            has(&shop.at(revision), expected, "an earlier time").await?;
        }

        // No other moment stands in for one that the history lacks.
        check(shop.revision_at(now(&run) + HOUR).await.is_err(), "the future has a revision")?;
        lacks(&shop, before_history).await?;
        switch(&run, Mode::Eventual).await?;
        let while_eventual = now(&run);
        sleep(APART).await;
        switch(&run, Mode::Strong).await?;
        until(async || lacks(&shop, while_eventual).await).await?;
        run.finish().await
    })
}

/// Rewinds a mistake. The command is interrupted, a client writes, and the history or a node is lost. Then the rewind is undone.
///
/// # Errors
/// If other data comes back, or the rewind replaces the client's write.
pub fn run_rewind(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _shrunk = seed.is_multiple_of(3).then(|| Shrunk::by(seed));
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut run, shop) = start(seed, planted).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        let state = folder.path().join("state");

        // The last key is not in the first transaction of the rewind.
        let many = (0..300).fold(shop.batch(), |batch, number| batch.put(format!("many/{number:03}"), "v"));
        many.run().await.map_err(text)?;
        scramble(&shop, &mut rng).await?;
        let mut good = contents(&shop).await?;
        let lease = shop.lease(HOUR).await.map_err(text)?;
        lease.put("lock", "held").await.map_err(text)?;
        let target = shop.revision().await.map_err(text)?;

        shop.delete("lock").await.map_err(text)?;
        shop.delete_range(KeyRange::prefix("many/")).await.map_err(text)?;
        scramble(&shop, &mut rng).await?;
        let mut bad = contents(&shop).await?;
        let mistake = shop.revision().await.map_err(text)?;

        let saved = async {
            while !state.exists() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = saved => {}
            ended = rewind(&run, target, &state) => return Err(format!("the rewind was not interrupted: {ended:?}")),
        }
        let interrupted = shop.revision().await.map_err(text)?;
        shop.put("many/299", "meanwhile").await.map_err(text)?;
        good.insert("many/299".into(), ("meanwhile".into(), false));

        if seed.is_multiple_of(2) {
            switch(&run, Mode::Eventual).await?;
            switch(&run, Mode::Strong).await?;
        } else {
            run.world.crash(rng.random_range(1..=3));
        }
        let ended = until(async || {
            let ended = rewind(&run, target, &state).await;
            if state.exists() { Err(format!("the rewind does not end: {ended:?}")) } else { Ok(ended) }
        });
        let ended = ended.await?;
        has(&shop, &good, "a rewind").await?;
        check(ended.is_err(), "a rewind that has left a key ends with 0")?;

        // The undo leaves the client's write, too.
        let undo = folder.path().read_dir().map_err(text)?.flatten().next().ok_or("there is no file for an undo")?;
        // It accepts only the revision at which the rewind began. The sweep of a deleted set or map may have taken some before.
        for began in (mistake..=interrupted).take_while(|_| undo.path().exists()) {
            drop(rewind(&run, began, &undo.path()).await);
        }
        bad.insert("many/299".into(), ("meanwhile".into(), false));
        has(&shop, &bad, "an undone rewind").await?;
        run.world.heal().await?;
        run.finish().await
    })
}

async fn start(seed: u64, planted: Option<Bug>) -> Result<(Run, Namespace), String> {
    let mut run = Run::start(seed, 3, "", planted).await?;
    run.create("shop", NewNamespace::strong()).await?;
    run.admin.set_history("shop", Some(Retention::Revisions(10_000))).await.map_err(text)?;
    let shop = run.client.namespace("shop").map_err(text)?;
    until(async || shop.revision_at(now(&run)).await.map_err(text)).await?;
    Ok((run, shop))
}

fn now(run: &Run) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(run.world.machines[&1].clock.now_ms())
}

async fn switch(run: &Run, mode: Mode) -> Result<(), String> {
    run.admin.switch_mode("shop", mode, Vec::new()).await.map_err(text)?;
    until(async || {
        let info = run.admin.namespace("shop").await.map_err(text)?;
        check(info.mode == mode && info.phase == Phase::Stable, "the switch does not end")
    })
    .await
}

async fn rewind(run: &Run, to: u64, state: &Path) -> Result<(), String> {
    duet(&run.client, &["rewind", "shop", "--to", &to.to_string(), "--state"], state, None).await
}

/// Gives a few keys other values, types and TTLs.
async fn scramble(shop: &Namespace, rng: &mut ChaCha8Rng) -> Result<(), String> {
    for _ in 0..40 {
        let key = ["a", "a\0", "a/b", "b", "bb", "c"][rng.random_range(0..6)];
        let word = ["x", "xx", "y"][rng.random_range(0..3)];
        let written = match rng.random_range(0..7) {
            0 => shop.put(key, word).await.map(drop),
            1 => shop.counter(key).add(1).await.map(drop),
            2 => shop.set(key).add(word).await.map(drop),
            3 | 4 => shop.map(key).add(word, 1).await.map(drop),
            5 => shop.expire(key, HOUR).await.map(drop),
            _ => shop.delete(key).await.map(drop),
        };
        if let Err(error) = written
            && !matches!(error.cluster(), Some(Error::WrongType { .. }))
        {
            return Err(text(error));
        }
    }
    Ok(())
}

/// The values by their names, and whether a typed one has a TTL.
type Contents = BTreeMap<Bytes, (Bytes, bool)>;

async fn contents(shop: &Namespace) -> Result<Contents, String> {
    let plain = shop.scan(KeyRange::all()).map_ok(|entry| (entry.key, (entry.value, false)));
    let mut contents: Contents = plain.try_collect().await.map_err(text)?;
    let items: Vec<_> = shop.items(KeyRange::all()).try_collect().await.map_err(text)?;
    for item in items {
        contents.insert(format!("{:?}", item.element).into(), (item.value, item.deadline_ms.is_some()));
    }
    Ok(contents)
}

async fn has(shop: &Namespace, expected: &Contents, subject: &str) -> Result<(), String> {
    let found = until(async || contents(shop).await).await?;
    match found.keys().chain(expected.keys()).find(|name| found.get(*name) != expected.get(*name)) {
        Some(name) => {
            Err(format!("{subject} shows {name:?} as {:?} instead of {:?}", found.get(name), expected.get(name)))
        }
        None => Ok(()),
    }
}

async fn lacks(shop: &Namespace, time: SystemTime) -> Result<(), String> {
    match shop.revision_at(time).await {
        Err(error) if matches!(error.cluster(), Some(Error::Compacted { .. })) => Ok(()),
        other => Err(format!("a time outside of the history gives {other:?}")),
    }
}
