//! A rolling upgrade. Nodes of an earlier release are replaced by this build one after the other, under load and faults. One
//! of them may go back before the last one has followed.

use duet_client::Client;
use duet_proto::{Build, Level};
use rand::RngExt;

use crate::sim::{Plan, World, text, until};

/// Upgrades all nodes. The faults of the plan happen before each step, and after the last one.
pub(super) async fn roll(
    world: &mut World,
    plan: &Plan,
    operator: &Client,
    rng: &mut impl RngExt,
) -> Result<(), String> {
    let (old, new) = (plan.build(), Build::new("new"));
    let back = if rng.random_ratio(1, 3) { vec![(1, &old), (1, &new)] } else { Vec::new() };
    for (node, build) in [(1, &new)].into_iter().chain(back).chain((2..=plan.nodes).map(|node| (node, &new))) {
        world.run_faults(plan).await?;
        world.heal().await?;
        if rng.random() {
            world.shut_down(node).await;
        } else {
            world.crash(node);
        }
        world.install(node, build.clone());
        world.boot(node).await?;
    }
    until(async || match operator.upgrade().await.map_err(text)? {
        info if info.level < Level::NEWEST => Err(format!("the level does not rise: {info:?}")),
        _ => Ok(()),
    })
    .await?;
    // From now on, the log contains new commands, and nodes that restart must be able to read them.
    world.run_faults(plan).await
}
