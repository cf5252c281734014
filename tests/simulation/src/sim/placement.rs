//! Runs in which the cluster looks after itself: it grows, loses nodes and zones, and replaces them.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Admin, Balance, Client, NewNamespace, NodeShare, SettingsChange};
use duet_proto::{Mode, NodeId, Phase, Role};
use duet_routing::Routed;
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate, text, until, world::address};

pub(super) const DEAD_AFTER: Duration = Duration::from_secs(8);

/// Waits until nothing moves, and the cluster is in a wanted state.
pub(super) async fn at_rest(admin: &Admin, wanted: impl Fn(&Balance) -> bool) -> Result<Balance, String> {
    until(async || {
        sleep(Duration::from_secs(1)).await;
        let balance = admin.balance().await.map_err(text)?;
        let rests = duet_report::balance::is_idle(&balance) && wanted(&balance);
        if rests {
            Ok(balance)
        } else {
            Err(format!("the cluster does not come to rest:\n{}", duet_report::balance::render(&balance, &[], &[])))
        }
    })
    .await
}

/// Lets a member die with the only copy of a write, and return. Then replaces another node at its address.
///
/// # Errors
/// If the driver repairs too little, moves fixed members, or gives up the write.
pub fn run_dead_node(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let (dead, replaced) = (1 + seed as u32 % 3, 1 + (seed as u32 + 1) % 3);
        run.create("one", NewNamespace::eventual()).await?;
        run.create("two", NewNamespace { copies: 2, ..NewNamespace::eventual() }).await?;
        run.create("strong", NewNamespace::strong()).await?;
        run.create("fixed", NewNamespace { members: [1, 2, 3].map(NodeId).into(), ..NewNamespace::strong() }).await?;
        run.world.cut(&[dead], false, true);
        run.client
            .namespace("one")
            .map_err(text)?
            .on(NodeId(dead))
            .session(false)
            .put("alone", "v")
            .await
            .map_err(text)?;
        run.world.crash(dead);
        run.world.cut(&[dead], false, false);
        sleep(2 * DEAD_AFTER).await;
        run.grow(4).await?;
        at_rest(&run.admin, |balance| share(balance, 4).replicas >= 3).await?;
        sleep(DEAD_AFTER).await;
        check(run.members("fixed").await? == [1, 2, 3], "fixed members have moved")?;
        let blocked = run.admin.balance().await.map_err(text)?.blocked;
        run.world.boot(dead).await?;
        run.reads("one", "alone").await?;
        let blocked = Vec::from_iter(blocked.iter().map(|one| (one.namespace.as_str(), one.awaits_writes)));
        check(blocked == [("one", true), ("fixed", false)], &format!("blocked were {blocked:?}"))?;
        at_rest(&run.admin, |balance| share(balance, dead).replicas >= 3).await?;

        let unused = run.admin.replace_node(NodeId(replaced), Some(address(9).to_string())).await.map_err(text)?;
        run.admin.drain_node(NodeId(replaced), false).await.map_err(text)?;
        check(
            run.admin.drain_node(unused.id, true).await.is_err(),
            "a successor that was called off is still registered",
        )?;
        run.world.remove(replaced);
        let new = until(async || run.admin.replace_node(NodeId(replaced), None).await.map_err(text)).await?;
        run.world.add(replaced, new.id).await?;
        for waiting in at_rest(&run.admin, |balance| share(balance, new.id.0).replicas >= 3).await?.blocked {
            run.admin.forget(waiting.namespace.as_str(), waiting.node).await.map_err(text)?;
        }
        at_rest(&run.admin, |balance| voters(balance).len() == 4 && balance.nodes.len() == 4).await?;
        check(run.members("fixed").await?.contains(&new.id.0), "the successor lacks a fixed namespace")?;
        run.finish().await
    })
}

/// Removes nodes until one is left, and tries that while another one is down.
///
/// # Errors
/// If the catalog loses its majority, or a learner does not follow it.
pub fn run_removals(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 7, "", planted).await?;
        let voting = voters(&at_rest(&run.admin, |balance| voters(balance).len() == 5).await?);
        let learners = Vec::from_iter((1..=7).filter(|node| !voting.contains(node)));
        run.world.crash(learners[0]);
        run.world.boot(learners[0]).await?;
        until(async || {
            run.client.routing().ask(NodeId(learners[0]), duet_proto::Query::Topology.into()).await.map_err(text)
        })
        .await?;
        run.create("kept", NewNamespace { members: vec![NodeId(learners[0])], ..NewNamespace::strong() }).await?;
        for (at, node) in voting.into_iter().chain([learners[1]]).enumerate() {
            if at == 4 {
                run.world.crash(learners[1]);
                sleep(Duration::from_secs(seed % 2 * 15)).await;
                drop(run.admin.remove_node(NodeId(node)).await);
                sleep(DEAD_AFTER).await;
                until(async || {
                    run.admin
                        .namespaces()
                        .await
                        .map_err(|error| format!("the catalog has lost its majority: {error}"))
                })
                .await?;
                run.world.boot(learners[1]).await?;
            }
            until(async || run.admin.remove_node(NodeId(node)).await.map_err(text)).await?;
            run.world.remove(node);
        }
        at_rest(&run.admin, |balance| voters(balance) == learners[..1] && balance.nodes.len() == 1).await?;
        run.finish().await
    })
}

/// Lets a node leave an eventual namespace and return while it is down, and the others forget a delete.
///
/// # Errors
/// If it does not get the data of the others.
pub fn run_return(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let namespace = run.client.namespace("carts").map_err(text)?;
        run.create("carts", NewNamespace { copies: 2, ..NewNamespace::eventual() }).await?;
        namespace.on(NodeId(3)).put("deleted", "v").await.map_err(text)?;
        run.world.crash(3);
        let admin = run.admin.clone();
        let set = async |last| {
            until(async || admin.set_members("carts", (1..=last).map(NodeId).collect()).await.map_err(text)).await
        };
        set(2).await?;
        at_rest(&admin, |_| true).await?;
        until(async || namespace.delete("deleted").await.map_err(text)).await?;
        sleep(DEAD_AFTER).await;
        set(3).await?;
        run.world.boot(3).await?;
        until(async || {
            let (info, found) =
                (admin.namespace("carts").await.map_err(text)?, namespace.on(NodeId(3)).get("deleted").await);
            check(
                info.phase == Phase::Stable && matches!(found, Ok(None)),
                &format!("the node that has returned reads {found:?}"),
            )
        })
        .await?;
        run.finish().await
    })
}

/// Runs two sites and a tie-breaker, and cuts off the site with the leaders.
///
/// # Errors
/// If leaders or clients are in the wrong zone, a namespace stops, or a replica moves during the outage.
pub fn run_two_sites(seed: u64) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 5, "abtab", None).await?;
        run.create("carts", NewNamespace::eventual()).await?;
        for name in ["n1", "n2", "n3", "n4"] {
            run.create(name, NewNamespace::strong()).await?;
            run.admin.set_leader_zone(name, "b".parse().ok()).await.map_err(text)?;
        }
        let lead = |balance: &Balance, nodes: [u32; 2]| {
            nodes.iter().map(|node| share(balance, *node).leaders).sum::<u64>() == 4
        };
        let before = at_rest(&run.admin, |balance| lead(balance, [2, 5]) && share(balance, 3).replicas == 5).await?;
        // The clients 2, 6, 8 and 10 know their zones, and the odd ones do not.
        for (number, expected) in [
            (2, &[2, 5][..]),
            (6, &[1, 4]),
            (8, &[2, 5]),
            (10, &[1, 4]),
            (3, &[1, 2, 4, 5]),
            (5, &[1, 2, 4, 5]),
            (7, &[1, 2, 4, 5]),
        ] {
            let carts = run.world.client(number, Role::Client).await?.namespace("carts").map_err(text)?;
            until(async || {
                let node = carts.put("near", "v").await.map_err(text)?.node;
                check(expected.contains(&node.0), &format!("client {number} stays with node {node}"))
            })
            .await?;
        }
        run.world.cut(&[2, 5], false, true);
        sleep(4 * DEAD_AFTER).await;
        let during = at_rest(&run.admin, |balance| balance.outage.is_some() && lead(balance, [1, 4])).await?;
        check(
            (1..=5).all(|node| share(&before, node).replicas == share(&during, node).replicas),
            "replicas have moved in an outage",
        )?;
        run.reads_all().await?;
        run.world.cut(&[2, 5], false, false);
        at_rest(&run.admin, |balance| lead(balance, [2, 5])).await?;
        run.finish().await
    })
}

/// Lets two more shops join an office with one shop, and cuts the office off. Then lets the namespaces spread.
///
/// # Errors
/// If a replica moves without the operator, or the office cannot work alone.
pub fn run_further_shops(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "aabcd", planted).await?;
        run.create("stock", NewNamespace::strong()).await?;
        run.admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
        run.create("orders", NewNamespace::strong()).await?;
        run.create("carts", NewNamespace::eventual()).await?;

        // New nodes get replicas after ten seconds.
        run.grow(4).await?;
        run.grow(5).await?;
        sleep(2 * DEAD_AFTER).await;
        at_rest(&run.admin, |balance| balance.nodes.len() == 5).await?;
        for name in &run.names {
            check(run.members(name).await? == [1, 2, 3], &format!("a new shop has taken a replica of {name}"))?;
        }

        // All shops are gone, as if the line of the office had failed.
        (3..=5).for_each(|shop| _ = run.world.crash(shop));
        let stock = run.client.namespace("stock").map_err(text)?;
        let work = async || {
            stock.put("tea", "5").await?;
            run.admin.change_settings("orders", SettingsChange::default().pinned(true)).await
        };
        until(async || work().await.map_err(|error| format!("the office cannot work alone: {error}"))).await?;
        for shop in 3..=5 {
            run.world.boot(shop).await?;
        }

        for name in &run.names {
            let spread = async || run.admin.change_settings(name, SettingsChange::default().spread(true)).await;
            until(async || spread().await.map_err(text)).await?;
        }
        let in_office = |balance: &Balance| share(balance, 1).replicas + share(balance, 2).replicas;
        at_rest(&run.admin, |balance| in_office(balance) <= 3 && voters(balance).len() == 5).await?;
        run.finish().await
    })
}

/// Grows a cluster from four nodes to `nodes`, and loses a voter of the catalog.
///
/// # Errors
/// If replicas, leaders or voters do not spread, or a write is lost.
pub fn run_large_cluster(seed: u64, nodes: u32) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 4, "abcd", None).await?;
        for number in 0..2 * nodes {
            let mode = [Mode::Strong, Mode::Eventual][number as usize % 2];
            run.create(&format!("n{number}"), NewNamespace { mode, copies: 2, ..NewNamespace::strong() }).await?;
        }
        for node in 5..=nodes {
            run.grow(node).await?;
        }
        let is_even = |balance: &Balance| {
            let is_fair = |share: &NodeShare| match share.node.silent_ms {
                Some(_) => share.replicas == 0 && !share.node.voter,
                None => (5..=7).contains(&share.replicas) && share.leaders <= 2,
            };
            let zones = BTreeSet::from_iter(voters(balance).iter().map(|node| node % 4));
            balance.nodes.len() == nodes as usize
                && balance.nodes.iter().all(is_fair)
                && (voters(balance).len(), zones.len()) == (5, 4)
        };
        let lost = voters(&at_rest(&run.admin, is_even).await?)[0];
        run.world.remove(lost);
        at_rest(&run.admin, |balance| is_even(balance) && share(balance, lost).replicas == 0).await?;
        run.finish().await
    })
}

/// A cluster with its operator. Each namespace has one key.
pub(super) struct Run {
    pub(super) world: World,
    pub(super) client: Client,
    pub(super) admin: Admin,
    names: Vec<String>,
}

impl Run {
    pub(super) async fn start(
        seed: u64,
        nodes: u32,
        zones: &'static str,
        planted: Option<Bug>,
    ) -> Result<Run, String> {
        Run::of(&Plan { nodes, zones, dead_after: Some(DEAD_AFTER), ..Plan::scripted(seed) }, planted).await
    }

    pub(super) async fn of(plan: &Plan, planted: Option<Bug>) -> Result<Run, String> {
        let mut world = World::start(plan, planted).await?;
        let client = world.client(1, Role::Admin).await?;
        Ok(Run { world, admin: client.admin(), client, names: Vec::new() })
    }

    pub(super) async fn create(&mut self, name: &str, new: NewNamespace) -> Result<(), String> {
        self.admin.timeout(RECOVERY).create_namespace(name, new).await.map_err(text)?;
        self.names.push(name.into());
        until(async || self.client.namespace(name).map_err(text)?.put("first", "v").await.map_err(text))
            .await
            .map(drop)
    }

    pub(super) async fn grow(&mut self, machine: u32) -> Result<(), String> {
        let new = until(async || self.admin.add_node(address(machine).to_string()).await.map_err(text)).await?;
        self.world.add(machine, new.id).await
    }

    pub(super) async fn members(&self, name: &str) -> Result<Vec<u32>, String> {
        Ok(self.admin.namespace(name).await.map_err(text)?.members.iter().map(|node| node.0).collect())
    }

    pub(super) async fn reads(&self, name: &str, key: &'static str) -> Result<(), String> {
        let namespace = self.client.namespace(name).map_err(text)?;
        until(async || check(namespace.get(key).await.map_err(text)?.is_some(), &format!("{key} in {name} is lost")))
            .await
    }

    async fn reads_all(&self) -> Result<(), String> {
        for name in &self.names {
            self.reads(name, "first").await?;
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> Result<(), String> {
        self.reads_all().await?;
        self.world.agree(Instant::now() + RECOVERY).await?;
        self.world.stop();
        Ok(())
    }
}

/// Switches a namespace to its other mode, and waits for the end.
pub(super) async fn switch(client: &Client, name: &str) -> Result<(), String> {
    let admin = client.admin();
    let is_strong = admin.namespace(name).await.map_err(text)?.mode == Mode::Strong;
    let mode = if is_strong { Mode::Eventual } else { Mode::Strong };
    until(async || {
        drop(admin.switch_mode(name, mode, Vec::new()).await);
        check_mode(client, name, mode).await
    })
    .await
}

/// Checks that the switch to a mode has ended.
pub(super) async fn check_mode(client: &Client, name: &str, mode: Mode) -> Result<(), String> {
    let info = client.admin().namespace(name).await.map_err(text)?;
    check(info.mode == mode && info.phase == Phase::Stable, "a switch does not end")
}

pub(super) fn share(balance: &Balance, node: u32) -> NodeShare {
    balance.nodes.iter().find(|share| share.node.id.0 == node).cloned().unwrap_or_default()
}

pub(super) fn voters(balance: &Balance) -> Vec<u32> {
    balance.nodes.iter().filter(|share| share.node.voter).map(|share| share.node.id.0).collect()
}

pub(super) fn check(holds: bool, violation: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| violation.into())
}
