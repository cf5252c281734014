//! Runs in which a site with two nodes restarts while it is cut off, and writes values with a TTL that is shorter than its downtime.

use std::time::Duration;

use duet_client::{Event, KeyRange, Namespace, NewNamespace};
use duet_proto::NodeId;
use futures::{TryStreamExt, future::try_join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{
    Bug, Finding, RECOVERY,
    placement::{Run, check},
    simulate, text, until,
};

const SITE: [u32; 2] = [WRITER, 5];
const WRITER: u32 = 4;
const DOWNTIME: Duration = Duration::from_secs(120);
const TTL: Duration = Duration::from_secs(40);
/// The writer needs many steps to prolong them.
const BATCHES: usize = 40;
const BATCH_KEYS: usize = 250;

/// Runs one seed. With odd ones, the majority removes the writer from the members meanwhile.
///
/// # Errors
/// If a value ends early on any member, even for a moment, or stays.
pub fn run_unconfirmed_ttls(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 5, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        let members = [1, WRITER, 5].map(NodeId).into();
        run.create("passes", NewNamespace { members, ..NewNamespace::eventual() }).await?;
        let passes = run.client.namespace("passes").map_err(text)?.session(false).timeout(RECOVERY);
        sleep(Duration::from_secs(2)).await;

        run.world.cut(&SITE, false, true);
        for node in SITE {
            run.world.crash(node);
        }
        if !seed.is_multiple_of(2) {
            until(async || run.admin.set_members("passes", [1, 5].map(NodeId).into()).await.map_err(text)).await?;
        }
        sleep(DOWNTIME).await;
        for node in SITE {
            run.world.boot(node).await?;
        }
        sleep(Duration::from_secs(5)).await;

        let began = Instant::now();
        let writer = passes.on(NodeId(WRITER));
        for batch in 0..BATCHES {
            let keys = (0..BATCH_KEYS).map(|key| format!("pass/{batch}/{key}"));
            keys.fold(writer.batch(), |batch, key| batch.put_for(key, "valid", TTL)).run().await.map_err(text)?;
        }
        let written = Instant::now();

        let staying = [1, 5].map(|node| passes.on(NodeId(node)));
        let watching = try_join_all(staying.iter().map(|member| no_end_before(member, began + TTL * 3 / 4)));
        let healing = async {
            sleep(Duration::from_secs(2)).await;
            run.world.heal().await
        };
        futures::try_join!(watching, healing)?;
        for member in &staying {
            let found = count(member).await?;
            check(found == BATCHES * BATCH_KEYS, &format!("values have ended early, and {found} are left"))?;
        }

        sleep_until(written + TTL * 5 / 4).await;
        for member in &staying {
            check(count(member).await? == 0, "a value outlasts its TTL")?;
        }
        run.finish().await
    })
}

async fn no_end_before(member: &Namespace, time: Instant) -> Result<(), String> {
    let mut changes = member.watch(KeyRange::prefix("pass/")).restarting().start().await.map_err(text)?;
    while let Ok(Some(event)) = timeout_at(time, changes.next()).await {
        if let Event::Changed(change) = event.map_err(text)? {
            check(change.value.is_some(), &format!("a value has ended early: {change:?}"))?;
        }
    }
    Ok(())
}

async fn count(member: &Namespace) -> Result<usize, String> {
    let entries = member.scan(KeyRange::prefix("pass/"));
    entries.try_fold(0, async |count, _| Ok(count + 1)).await.map_err(text)
}
