//! Runs in which a request arrives late: after its epoch, or after its client has given it up.

use std::time::Duration;

use duet_client::NewNamespace;
use duet_proto::{
    Consistency, DataRequest, Epoch, KeyRange, Mode, Mutation, NodeId, Op, Phase, Request, Role, SessionId,
    StampWindow, WriteId,
};
use duet_routing::Routed;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, Plan, RECOVERY, World, simulate, text, until,
    world::{address, client_address},
};

/// Switches a namespace to eventual and back. Then it sends each member a write that a client had
/// sent in the first epoch. The client may have repeated it since, so it must not run.
///
/// # Errors
/// If it runs.
pub fn run_late_try(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let (client, carts) = world.create("carts", NewNamespace::strong()).await?;
        let (admin, carts) = (client.admin().timeout(RECOVERY), carts.timeout(RECOVERY));
        carts.put("k", "first").await.map_err(text)?;
        for mode in [Mode::Eventual, Mode::Strong] {
            admin.switch_mode("carts", mode, Vec::new()).await.map_err(text)?;
            let deadline = Instant::now() + RECOVERY;
            loop {
                let info = admin.namespace("carts").await.map_err(text)?;
                if info.mode == mode && info.phase == Phase::Stable {
                    break;
                }
                if Instant::now() >= deadline {
                    return Err(format!("the switch to {mode} does not end: {info:?}"));
                }
                sleep(Duration::from_millis(100)).await;
            }
        }
        carts.put("k", "new").await.map_err(text)?;
        for node in 1..=plan.nodes {
            let attempt = WriteId {
                session: SessionId(u128::from(node)),
                sequence: 1,
                answered_below: 1,
                seen: 0,
                epoch: Epoch::FIRST,
            };
            let late = DataRequest {
                options: Default::default(),
                namespace: carts.name().clone(),
                epoch: Epoch::FIRST,
                op: Op::Write { mutation: Mutation::put("k", "late") },
                attempt: Some(attempt),
                tokens: Vec::new(),
                consistency: Consistency::Linearizable,
            };
            // The client that had sent it has gone, so its refusal does not matter.
            let _ = client.routing().ask(NodeId(node), Request::Data(late)).await;
        }
        let found = carts.get("k").await.map_err(text)?.map(|found| found.value);
        if found.as_deref() != Some(b"new") {
            return Err(format!("a write of an earlier strong epoch ran in a later one: {found:?}"));
        }
        world.stop();
        Ok(())
    })
}

/// Sends each member of an eventual namespace a write that its client has given up. Its stamp would
/// have to be below that of the latest write, so it must not run.
///
/// # Errors
/// If it runs.
pub fn run_abandoned(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let (client, carts) = world.create("carts", NewNamespace::eventual()).await?;
        let carts = carts.timeout(RECOVERY);
        let latest = carts.put("k", "new").await.map_err(text)?;
        for node in 1..=plan.nodes {
            let mut data = DataRequest {
                options: Default::default(),
                namespace: carts.name().clone(),
                epoch: Epoch::FIRST,
                op: Op::Write { mutation: Mutation::put("k", "abandoned") },
                attempt: None,
                tokens: Vec::new(),
                consistency: Consistency::Linearizable,
            };
            data.options.stamp_window = StampWindow { before: latest.hlc, ..StampWindow::ANY };
            // The client that had sent it has gone, so its refusal does not matter.
            let _ = client.routing().ask(NodeId(node), Request::Data(data)).await;
        }
        for node in 1..=plan.nodes {
            let found = carts.on(NodeId(node)).get("k").await.map_err(text)?.map(|found| found.value);
            if found.as_deref() != Some(b"new") {
                return Err(format!("an abandoned write has replaced a later one: {found:?}"));
            }
        }
        world.stop();
        Ok(())
    })
}

/// Holds the packets of a client back until its delete has timed out, and another client has deleted the namespace and
/// created it again. The first client then deletes the new one, although it knows only the old one.
///
/// # Errors
/// If the late delete removes the new namespace, or the next one does not.
pub fn run_late_delete(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let late = world.client(1, Role::Admin).await?.admin().timeout(RECOVERY);
        let admin = world.client(2, Role::Admin).await?.admin().timeout(RECOVERY);
        late.create_namespace("carts", NewNamespace::strong()).await.map_err(text)?;
        (1..=plan.nodes).for_each(|node| world.net.block(client_address(1), address(node).ip()));
        if late.clone().timeout(Duration::from_millis(100)).delete_namespace("carts").await.is_ok() {
            return Err("the delete was not held back".into());
        }
        admin.delete_namespace("carts").await.map_err(text)?;
        admin.create_namespace("carts", NewNamespace::strong()).await.map_err(text)?;
        world.net.heal();
        sleep(Duration::from_secs(5)).await;
        admin.namespace("carts").await.map_err(|error| format!("after a late delete: {error}"))?;
        late.delete_namespace("carts").await.map_err(|error| format!("deleting the new namespace: {error}"))?;
        world.stop();
        Ok(())
    })
}

/// Lets a member that is cut off take a write. The others then delete its key, and switch to strong without that member.
/// Afterwards, they delete the prefix of another key, and a value expires that the member has replaced.
///
/// # Errors
/// If a key returns with the member, or another write of the member is lost.
pub fn run_late_write(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let (client, carts) = world.create("carts", NewNamespace::eventual()).await?;
        let (admin, away) = (client.admin(), world.client(2, Role::Client).await?);
        let (carts, away) = (carts.on(NodeId(1)), away.namespace("carts").map_err(text)?.on(NodeId(3)));
        for key in ["renewed", "ended and deleted"] {
            until(async || away.put_for(key, "1", Duration::from_secs(30)).await.map_err(text)).await?;
        }
        until(async || away.put("first", "1").await.map_err(text)).await?;
        until(async || carts.get("first").await.map_err(text)?.ok_or("a write does not spread".into())).await?;
        world.cut(&[3], false, true);
        for key in ["deleted", "kept", "users/ada", "renewed", "ended and deleted"] {
            away.put(key, "1").await.map_err(text)?;
        }
        // Longer than the clocks differ.
        sleep(Duration::from_secs(5)).await;
        carts.delete("deleted").await.map_err(text)?;
        until(async || admin.switch_mode("carts", Mode::Strong, vec![NodeId(3)]).await.map_err(text)).await?;
        let is_strong_with = async |owed| {
            let info = admin.switch("carts").await.map_err(text)?;
            (info.namespace.mode == Mode::Strong && info.owed.len() == owed).then_some(()).ok_or(format!("{info:?}"))
        };
        until(async || is_strong_with(1).await).await?;
        until(async || carts.delete_range(KeyRange::prefix("users/")).await.map_err(text)).await?;
        let get = async |key: &'static str| until(async || carts.get(key).await.map_err(text)).await;
        until(async || get("ended and deleted").await?.map_or(Ok(()), |_| Err("a value stays".into()))).await?;
        carts.delete("ended and deleted").await.map_err(text)?;

        world.cut(&[3], false, false);
        until(async || is_strong_with(0).await).await?;
        get("kept").await?.ok_or("a late write is lost")?;
        get("renewed").await?.ok_or("a late write is lost to the expiry of the value before it")?;
        if get("deleted").await?.or(get("users/ada").await?).or(get("ended and deleted").await?).is_some() {
            return Err("a delete was undone by an older write".into());
        }
        world.stop();
        Ok(())
    })
}
