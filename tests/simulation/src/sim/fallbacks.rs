//! Runs in which the only survivors of a namespace have missed a switch or a restore.

use std::time::Duration;

use duet_client::{Client, Lease, NewNamespace};
use duet_proto::{Mode, NamespaceId, NodeId, Phase, Role, WayInBug, portion::Shrunk};
use duet_store::{Family, Store, View, layout};
use tokio::time::sleep;

use super::{
    Bug, Finding, Plan, World,
    disks::rows,
    duet,
    placement::{Run, check},
    simulate, text, until,
};

/// The namespaces with their first mode, and with their mode after the change that the survivors miss.
const NAMESPACES: [(&str, Mode, Mode); 4] = [
    ("to-eventual", Mode::Strong, Mode::Eventual),
    ("to-strong", Mode::Eventual, Mode::Strong),
    ("restored-strong", Mode::Strong, Mode::Strong),
    ("restored-eventual", Mode::Eventual, Mode::Eventual),
];
const KEYS: usize = 20;
/// The row with the state of a strong replica, in `specs/data-layout.md`.
const STATE_ROW: u8 = 0x10;

/// Lets some members miss the changes, and loses all others before they return. Even seeds have one survivor of three members,
/// and odd seeds two of five. For every fourth seed, the survivor's strong replicas are damaged.
///
/// # Errors
/// If the recovery loses anything that the survivors had.
pub fn run_outdated_survivors(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    let members = if seed.is_multiple_of(2) { 3 } else { 5 };
    let (lost, survivors): (Vec<u32>, Vec<u32>) = (1..=members).partition(|node| *node <= members / 2 + 1);
    simulate(seed, async {
        // The two further nodes bring the changes of the catalog to the survivors.
        let mut run = Run::start(seed, members + 2, "", planted).await?;
        let operator = run.world.client(3, Role::Admin).await?;
        let leases = fill(&mut run, members).await?;

        // Each survivor takes a write that no other node gets.
        for &node in &survivors {
            run.world.cut(&[node], false, true);
            let alone = run.client.namespace("to-strong").map_err(text)?.on(NodeId(node));
            alone.put(format!("only on {node}"), "v").await.map_err(text)?;
            run.world.crash(node);
            run.world.cut(&[node], false, false);
        }
        drop(leases);
        if seed % 4 == 2 {
            damage_states(&run, NodeId(members)).await?;
        }
        change_without(&run, &operator, &survivors).await?;

        // A survivor also becomes a member of namespaces whose data it never gets.
        for (name, mode) in [("never-strong", Mode::Strong), ("never-eventual", Mode::Eventual)] {
            let new = NewNamespace { mode, members: vec![NodeId(1)], ..NewNamespace::strong() };
            run.admin.create_namespace(name, new).await.map_err(text)?;
            run.admin.set_members(name, vec![NodeId(1), NodeId(members)]).await.map_err(text)?;
        }
        sleep(Duration::from_secs(1)).await;
        for &node in &lost {
            run.world.remove(node);
        }

        // The survivors return, and lose their power at some moment of their transition.
        for &node in &survivors {
            run.world.boot(node).await?;
            sleep(Duration::from_millis(seed * 1237 % 8000)).await;
            run.world.crash(node);
            run.world.boot(node).await?;
        }
        sleep(Duration::from_secs(10)).await;

        let lost = Vec::from_iter(lost.iter().map(u32::to_string)).join(",");
        let recover = async |stop| duet(&operator, &["recover", "--yes", "--lost"], &lost, stop).await;
        if seed.is_multiple_of(3) {
            // The operator first tries a `duet` that would delete the fallback copies.
            WayInBug::plant(Some(WayInBug::RecoversWithoutFallbacks));
            let result = recover(None).await;
            WayInBug::plant(None);
            let is_refused = result.as_ref().is_err_and(|error| error.contains("would delete the fallback copy"));
            check(is_refused, &format!("the last copy of a namespace is not protected: {result:?}"))?;
        }
        drop(recover(Some(Duration::from_millis(seed * 2741 % 9000))).await);
        recover(None).await?;

        judge(&run).await?;
        for node in survivors {
            let found = run.client.namespace("to-strong").map_err(text)?.get(format!("only on {node}")).await;
            check(matches!(found, Ok(Some(_))), &format!("the write of node {node} is lost: {found:?}"))?;
            until(async || has_no_fallback(&run.world, node)).await?;
        }
        for name in ["never-strong", "never-eventual"] {
            until(async || check(run.members(name).await.is_err(), "a namespace without a copy still exists"))
                .await?;
        }
        run.finish().await
    })
}

/// Lets a member return after the changes, with no space for fallback copies.
///
/// # Errors
/// If it deletes its data while the other members are down, or does not catch up once they are back.
pub fn run_outdated_and_full(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        // Node 3 must not count as dead. It would lose its vote, and the catalog could not tell it of the changes.
        let mut run = Run::of(&Plan { nodes: 5, ..Plan::scripted(seed) }, planted).await?;
        let operator = run.world.client(3, Role::Admin).await?;
        drop(fill(&mut run, 3).await?);
        let old = run.admin.namespaces().await.map_err(text)?;
        run.world.crash(3);
        change_without(&run, &operator, &[3]).await?;
        run.world.crash(1);
        run.world.crash(2);

        // One byte more than the reserve lets the node take part in the catalog.
        let disk = run.world.disks().all().remove(&NodeId(3)).ok_or("node 3 has no disk")?;
        disk.set_free_space(run.world.disk_reserve() + 1);
        run.world.boot(3).await?;
        sleep(Duration::from_secs(15)).await;
        run.admin.hold_balance(true).await.map_err(|error| format!("the catalog has no quorum: {error}"))?;
        has_no_fallback(&run.world, 3)?;
        for info in old.iter().filter(|info| !info.name.is_system()) {
            check(rows(&*disk, info.id)?.len() > KEYS, &format!("the last copy of {} is lost", info.name))?;
        }

        run.world.boot(1).await?;
        run.world.boot(2).await?;
        for (name, ..) in NAMESPACES {
            until(async || duet(&operator, &["ns", "verify"], name, None).await).await?;
        }
        judge(&run).await?;
        run.finish().await
    })
}

/// Dumps a disk with damaged states and a damaged record, and restores the dump.
///
/// # Errors
/// If the dump hides the damage, or lacks readable records.
pub fn run_damaged_dump(seed: u64) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", None).await?;
        drop(fill(&mut run, 3).await?);
        let eventual = run.admin.namespace("to-strong").await.map_err(text)?;
        run.world.shut_down(3).await;
        damage_states(&run, NodeId(3)).await?;
        let disk = run.world.copy_disk(3).ok_or("no disk")?;
        check(disk.damage(Family::Data, &layout::data_key(eventual.id, b"key 5")), "a record is missing")?;

        let file = tempfile::NamedTempFile::new().map_err(text)?;
        let dumped = duet_router::save_disk(&disk.snapshot(), file.as_file()).map_err(text);
        let says_so = dumped.as_ref().is_err_and(|error| error.ends_with("restored-strong, to-eventual, to-strong"));
        check(says_so, &format!("the dump of a damaged disk ends with {dumped:?}"))?;

        let path = file.path().display().to_string();
        for (name, ..) in NAMESPACES {
            let copy = format!("{name}-2");
            duet(&run.client, &["snapshot", "restore", &path, name, "--as"], &copy, None).await?;
            run.reads(&copy, "key 6").await?;
        }
        run.world.stop();
        Ok(())
    })
}

/// Creates the namespaces on the first nodes, with values of each kind. Returns their leases.
async fn fill(run: &mut Run, members: u32) -> Result<Vec<Lease>, String> {
    let mut leases = Vec::new();
    run.admin.hold_balance(true).await.map_err(text)?;
    for (name, mode, _) in NAMESPACES {
        let members = (1..=members).map(NodeId).collect();
        run.create(name, NewNamespace { mode, members, ..NewNamespace::strong() }).await?;
        let namespace = run.client.namespace(name).map_err(text)?;
        for number in 0..=KEYS {
            namespace.put(format!("key {number}"), "x".repeat(40)).await.map_err(text)?;
        }
        namespace.delete("key 0").await.map_err(text)?;
        namespace.counter("counter").add(7).await.map_err(text)?;
        if mode == Mode::Strong {
            let lease = namespace.lease(Duration::from_secs(20)).await.map_err(text)?;
            lease.put("leased", "v").await.map_err(text)?;
            leases.push(lease);
        }
    }
    sleep(Duration::from_secs(1)).await;
    Ok(leases)
}

/// Damages the state of a node's strong replicas, but none of their records.
async fn damage_states(run: &Run, node: NodeId) -> Result<(), String> {
    let disk = run.world.disks().all().remove(&node).ok_or("no disk")?;
    for name in ["to-eventual", "restored-strong"] {
        let info = until(async || run.admin.namespace(name).await.map_err(text)).await?;
        let state = layout::namespace_key(info.id, STATE_ROW, &[]);
        check(disk.damage(Family::Namespace, &state), "a replica has no state")?;
    }
    Ok(())
}

/// Switches two namespaces, and replaces the two others by a snapshot of themselves.
async fn change_without(run: &Run, operator: &Client, absent: &[u32]) -> Result<(), String> {
    let folder = tempfile::tempdir().map_err(text)?;
    let file = folder.path().join("file").display().to_string();
    until(async || run.admin.namespaces().await.map_err(text)).await?;
    for (name, before, after) in NAMESPACES {
        if before == after {
            duet(operator, &["snapshot", "save", "--local", &file], name, None).await?;
            duet(operator, &["snapshot", "restore", "--replace"], &file, None).await?;
        } else {
            let without = absent.iter().copied().map(NodeId).filter(|_| after == Mode::Strong).collect();
            run.admin.switch_mode(name, after, without).await.map_err(text)?;
        }
        until(async || {
            let info = run.admin.namespace(name).await.map_err(text)?;
            check(info.mode == after && info.phase == Phase::Stable, "the switch does not end")
        })
        .await?;
    }
    Ok(())
}

/// Checks that each namespace has its data and its new mode, and takes writes.
async fn judge(run: &Run) -> Result<(), String> {
    for (name, _, mode) in NAMESPACES {
        let info =
            run.admin.namespace(name).await.map_err(|error| format!("the last copy of {name} is lost: {error}"))?;
        check(info.mode == mode, &format!("{name} is {}", info.mode))?;
        let namespace = run.client.namespace(name).map_err(text)?;
        for number in 0..=KEYS {
            let found = until(async || namespace.get(format!("key {number}")).await.map_err(text)).await?;
            check(found.is_some() == (number > 0), &format!("key {number} of {name} is {found:?}"))?;
        }
        let sum = namespace.counter("counter").add(1).await;
        check(matches!(sum, Ok(8)), &format!("the counter of {name} is {sum:?}"))?;
        until(async || check(matches!(namespace.get("leased").await, Ok(None)), "a value outlives its lease"))
            .await?;
    }
    Ok(())
}

fn has_no_fallback(world: &World, node: u32) -> Result<(), String> {
    let disk = world.copy_disk(node).ok_or("no disk")?;
    let descriptions = layout::prefix_range(layout::FALLBACK);
    let blocks = [0, 1 << 48].map(|id| layout::fallback_block_key(NamespaceId(id), 0)).into();
    for (family, (from, to)) in [(Family::Node, descriptions), (Family::Namespace, blocks)] {
        let is_empty = disk.scan(family, &from, Some(&to)).map_err(text)?.next().is_none();
        check(is_empty, &format!("node {node} has a fallback copy"))?;
    }
    Ok(())
}
