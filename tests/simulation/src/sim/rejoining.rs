//! Runs in which a member leaves a namespace with a list of conflicts, and returns.

use std::time::Duration;

use duet_client::{KeyRange, Namespace, NewNamespace};
use duet_proto::{NodeId, Phase};
use tokio::time::sleep;

use super::{
    Bug, Finding,
    placement::{Run, check, switch},
    simulate, text, until,
};

const NAME: &str = "carts";
const MEMBERS: [u32; 3] = [1, 2, 3];
/// The member returns before, while and after it deletes its list.
const ABSENCES_MS: [u64; 5] = [0, 300, 700, 1100, 3000];

/// Runs one seed. With odd ones, the namespace is strong by then.
///
/// # Errors
/// If a member lacks the list after its return.
pub fn run_rejoining(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create(NAME, NewNamespace::eventual()).await?;
        let carts = run.client.namespace(NAME).map_err(text)?.session(false);

        // Both sides of a partition write one key.
        run.world.cut(&[3], false, true);
        carts.on(NodeId(1)).put("ada", "tea").await.map_err(text)?;
        carts.on(NodeId(3)).put("ada", "coffee").await.map_err(text)?;
        run.world.heal().await?;
        all_list_the_conflict(&carts).await?;
        if !seed.is_multiple_of(2) {
            switch(&run.client, NAME).await?;
        }

        for absence in ABSENCES_MS {
            set_members(&run, &MEMBERS[..2]).await?;
            sleep(Duration::from_millis(absence)).await;
            set_members(&run, &MEMBERS).await?;
            // A deletion that was under way has ended by then.
            sleep(Duration::from_secs(2)).await;
            all_list_the_conflict(&carts).await?;
        }
        run.finish().await
    })
}

async fn set_members(run: &Run, members: &[u32]) -> Result<(), String> {
    let nodes = Vec::from_iter(members.iter().copied().map(NodeId));
    until(async || run.admin.set_members(NAME, nodes.clone()).await.map_err(text)).await?;
    until(async || {
        let info = run.admin.namespace(NAME).await.map_err(text)?;
        check(info.phase == Phase::Stable && info.members == nodes, "a move does not end")
    })
    .await
}

async fn all_list_the_conflict(carts: &Namespace) -> Result<(), String> {
    for node in MEMBERS {
        let member = carts.on(NodeId(node));
        until(async || {
            let listed = member.conflicts(KeyRange::all()).all().await.map_err(text)?;
            check(listed.len() == 1, &format!("node {node} lacks the list of conflicts"))
        })
        .await?;
    }
    Ok(())
}
