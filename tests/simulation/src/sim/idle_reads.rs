//! Reads of the history right after a write, on an idle cluster.

use std::time::Duration;

use duet_client::{NewNamespace, Retention};
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, Plan,
    modes::{NAME, Shop},
    simulate, text, until,
};

/// Compares such reads with reads of an old revision, on each member.
///
/// # Errors
/// If they wait for a tick.
pub fn run_idle_reads(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut shop = Shop::open(&Plan::scripted(seed), planted, NewNamespace::strong()).await?;
        shop.world.keep_packets_in_order();
        shop.client.admin().set_history(NAME, Some(Retention::Revisions(1000))).await.map_err(text)?;
        for member in &shop.members {
            until(async || member.at(member.revision().await.map_err(text)?).get("key").await.map_err(text)).await?;
            let mut times = [Duration::ZERO; 2];
            for _ in 0..20 {
                sleep(Duration::from_millis(37)).await;
                member.put("key", "value").await.map_err(text)?;
                let past = member.at(member.revision().await.map_err(text)?);
                for time in &mut times {
                    let begun = Instant::now();
                    past.get("key").await.map_err(text)?;
                    *time += begun.elapsed();
                }
            }
            let [first, second] = times.map(|time| time / 20);
            if first > second + Duration::from_millis(5) {
                return Err(format!("a read of the history takes {first:?} after a write, and {second:?} otherwise"));
            }
        }
        shop.world.stop();
        Ok(())
    })
}
