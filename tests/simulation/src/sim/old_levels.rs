//! Runs in which this build starts on the catalog of a level that it does not serve.

use std::time::Duration;

use duet_client::{Client, NewNamespace};
use duet_proto::{Build, Level, Role};
use tokio::time::sleep;

use super::{Bug, Finding, Plan, World, placement::check, simulate, text, until};

/// Holds a cluster at an old level, loses a node, and installs this build on the others.
///
/// # Errors
/// If a node serves or the level rises despite the hold, or if the majority does not serve after it.
pub fn run_old_level(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let old = Level(1 + seed as u32 % (Level::OLDEST_SERVED.0 - 1));
    let lost = 1 + seed as u32 % 3;
    simulate(seed, async {
        // Such a build only founds the catalog.
        let mut world = World::start(&Plan { level: old, ..Plan::scripted(seed) }, planted).await?;
        let operator = world.client(1, Role::Admin).await?;
        until(async || check(operator.upgrade().await.map_err(text)?.nodes.len() == 3, "a founder is missing"))
            .await?;
        until(async || operator.admin().hold_level(true).await.map_err(text)).await?;

        for node in 1..=3 {
            world.crash(node);
        }
        for node in 1..=3 {
            world.install(node, Build::new("new"));
            if node != lost {
                world.boot(node).await?;
            }
        }
        sleep(Duration::from_secs(10)).await;
        let refusal = operator.admin().create_namespace("early", NewNamespace::strong()).await.map_err(text);
        check(refusal.is_err_and(|why| why.contains("is held")), "a held cluster serves")?;
        expect_level(&operator, old).await?;

        // The majority serves without the lost node, which only keeps it from the newest level.
        until(async || operator.admin().hold_level(false).await.map_err(text)).await?;
        let (_, orders) = world.create("orders", NewNamespace::strong()).await?;
        orders.put_for("k", "v", Duration::from_secs(3600)).await.map_err(text)?;
        expect_level(&operator, Level::OLDEST_SERVED).await?;

        world.boot(lost).await?;
        expect_level(&operator, Level::NEWEST).await?;
        world.stop();
        Ok(())
    })
}

async fn expect_level(operator: &Client, expected: Level) -> Result<(), String> {
    until(async || {
        let level = operator.upgrade().await.map_err(text)?.level;
        check(level == expected, &format!("the cluster has level {level} instead of {expected}"))
    })
    .await
}
