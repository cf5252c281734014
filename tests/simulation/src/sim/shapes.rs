//! Runs in which namespaces gain and lose replicas.

use duet_client::NewNamespace;
use duet_proto::{Mode, NodeId, Phase, enrolment::Invitee};
use tokio::time::sleep;

use super::{
    Bug, Finding,
    enrolment::join,
    placement::{DEAD_AFTER, Run, at_rest, check, share, voters},
    simulate, text, until,
};

/// Grows a cluster from one node by invitations, replaces that node, and shrinks the cluster to one again.
///
/// # Errors
/// If a namespace gets a wrong number of replicas, a drained node keeps its vote, or a write is lost.
pub fn run_growth(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 1, "", planted).await?;
        run.create("orders", NewNamespace::strong()).await?;
        run.create("carts", NewNamespace::eventual()).await?;
        run.create("single", NewNamespace { replicas: Some(1), ..NewNamespace::strong() }).await?;
        at_rest(&run.admin, |balance| balance.blocked.is_empty()).await?;

        for machine in 2..=4 {
            join(&mut run, machine, Invitee::Node { signer: None, replaces: None, forgets: false }).await?;
        }
        has_replicas(&run, [3, 3, 1]).await?;
        set_replicas(&run, 4).await?;

        run.world.remove(1);
        join(&mut run, 5, Invitee::Node { signer: None, replaces: Some(NodeId(1)), forgets: true }).await?;
        at_rest(&run.admin, |balance| voters(balance) == [2, 3, 4, 5] && balance.nodes.len() == 4).await?;

        set_replicas(&run, 1).await?;
        for node in 2..=4 {
            until(async || run.admin.drain_node(NodeId(node), true).await.map_err(text)).await?;
        }
        at_rest(&run.admin, |balance| voters(balance) == [5] && share(balance, 5).replicas == 3).await?;
        run.finish().await
    })
}

const NAMES: [&str; 3] = ["orders", "carts", "single"];

async fn set_replicas(run: &Run, replicas: u32) -> Result<(), String> {
    for name in NAMES {
        until(async || run.admin.set_replicas(name, replicas).await.map_err(text)).await?;
    }
    has_replicas(run, [replicas; 3]).await
}

async fn has_replicas(run: &Run, expected: [u32; 3]) -> Result<(), String> {
    at_rest(&run.admin, |balance| balance.nodes.len() == 4).await?;
    for (name, expected) in NAMES.into_iter().zip(expected) {
        let members = until(async || run.members(name).await).await?;
        check(
            members.len() == expected as usize,
            &format!("{name} is on {members:?}, and should have {expected} replicas"),
        )?;
    }
    Ok(())
}

/// Lets a member die with the only copies of writes. Namespaces are switched without it, or wait for it, and then it returns.
///
/// # Errors
/// If a switch keeps a namespace from its repair, or the repair loses a write.
pub fn run_repair_after_switch(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let dead = 1 + seed as u32 % 3;
        let names = ["forced", "back", "waiting"];
        for name in names {
            run.create(name, NewNamespace::eventual()).await?;
        }
        sleep(DEAD_AFTER).await;
        run.world.cut(&[dead], false, true);
        for name in names {
            run.client
                .namespace(name)
                .map_err(text)?
                .on(NodeId(dead))
                .session(false)
                .put("alone", "v")
                .await
                .map_err(text)?;
        }
        run.world.crash(dead);
        run.world.cut(&[dead], false, false);

        let admin = run.admin.clone();
        let switch = async |name, mode, without: &[NodeId]| {
            until(async || {
                let info = admin.switch_mode(name, mode, without.to_vec()).await.map_err(text)?;
                check(
                    name == "waiting" || (info.mode, info.phase) == (mode, Phase::Stable),
                    "the switch does not end",
                )
            })
            .await
        };
        switch("forced", Mode::Strong, &[NodeId(dead)]).await?;
        switch("back", Mode::Strong, &[NodeId(dead)]).await?;
        switch("waiting", Mode::Strong, &[]).await?;
        if seed % 2 == 1 {
            switch("back", Mode::Eventual, &[]).await?;
        }

        run.grow(4).await?;
        at_rest(&admin, |balance| share(balance, 4).replicas == 3).await?;
        check(!run.members("forced").await?.contains(&dead), "the dead node is still a member")?;
        if seed.is_multiple_of(2) {
            switch("back", Mode::Eventual, &[]).await?;
        }

        run.world.boot(dead).await?;
        for name in names {
            run.reads(name, "alone").await?;
        }
        at_rest(&admin, |balance| balance.nodes.iter().map(|share| share.replicas).sum::<u64>() == 9).await?;
        run.finish().await
    })
}
