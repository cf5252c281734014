//! Scripts for the default of eventual namespaces: a write is on two disks whenever two members answer.

use std::time::Duration;

use duet_client::{Consistency, Mode, Namespace, NewNamespace};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, Plan,
    modes::{NAME, Shop},
    simulate, text, until,
};

/// The time for a sync on a slow disk. A write that does not wait for such a disk is much faster.
const SLOW_SYNC: Duration = Duration::from_millis(400);

/// Cuts a member off while it writes, lets it return, and then destroys its disk right after an answer. Odd seeds begin in
/// strong mode.
///
/// # Errors
/// If a write is refused, waits although its member is alone, or is lost.
pub fn run_second_copies(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let first = if seed.is_multiple_of(2) { NewNamespace::eventual() } else { NewNamespace::strong() };
        let mut shop = Shop::open(&Plan::scripted(seed), planted, first).await?;
        if !seed.is_multiple_of(2) {
            shop.switch(Mode::Eventual, &[]).await?;
        }
        let [survivor, other, writer] = shop.members.clone();
        until(async || writer.copies(3).put("first", "1").await.map_err(text)).await?;

        // The link drops under a write. Only that write waits.
        shop.world.cut(&[3], seed % 4 >= 2, true);
        if time_of_put(&writer, "at the drop").await? > Duration::from_secs(2) {
            return Err("a write at the drop of a link waits for more than two seconds".into());
        }
        for number in 0..40 {
            if time_of_put(&writer, &format!("alone/{number}")).await? > Duration::from_millis(200) {
                return Err("a member that is alone waits for a second copy".into());
            }
            sleep(Duration::from_millis(100)).await;
        }

        // The others return with slow disks. They slow the writers down for longer than a silent member would.
        shop.world.cut(&[3], false, false);
        until(async || writer.copies(3).put("returned", "1").await.map_err(text)).await?;
        sleep(Duration::from_secs(2)).await;
        [1, 2].into_iter().for_each(|node| shop.world.set_sync(node, Some(SLOW_SYNC)));
        let admin = shop.client.admin();
        if seed.is_multiple_of(4) {
            until(async || admin.set_copies(NAME, 1).await.map_err(text)).await?;
            sleep(Duration::from_secs(3)).await;
            if time_of_put(&writer, "one copy").await? >= SLOW_SYNC {
                return Err("a namespace with one copy waits for a second one".into());
            }
            until(async || admin.set_copies(NAME, NewNamespace::AUTO_COPIES).await.map_err(text)).await?;
            sleep(Duration::from_secs(3)).await;
        }
        if time_of_put(&writer.copies(1), "one copy").await? >= SLOW_SYNC {
            return Err("a write with one copy waits for a second one".into());
        }
        for round in 0..8 {
            time_of_put(&writer, &format!("slow/{round}")).await?;
        }

        // The machine is gone right after its answers. The others lose all that they have not synced.
        let keys = Vec::from_iter((0..16).map(|number| format!("last/{number}")));
        join_all(keys.iter().map(|key| time_of_put(&writer, key)))
            .await
            .into_iter()
            .try_for_each(|done| done.map(drop))?;
        shop.world.remove(3);
        for node in [1, 2] {
            shop.world.crash(node);
        }
        shop.world.heal().await?;
        for key in &keys {
            let mut copies = 0;
            for member in [&survivor, &other] {
                let member = member.session(false).consistency(Consistency::Local);
                copies += usize::from(until(async || member.get(key.clone()).await.map_err(text)).await?.is_some());
            }
            if copies == 0 {
                return Err(format!(
                    "the write of {key} was acknowledged on one disk, although all members answered"
                ));
            }
        }
        shop.world.stop();
        Ok(())
    })
}

async fn time_of_put(member: &Namespace, key: &str) -> Result<Duration, String> {
    let begun = Instant::now();
    member.put(key.to_owned(), "1").await.map_err(|error| format!("the put of {key}: {error}"))?;
    Ok(begun.elapsed())
}
