//! Runs in which a site restarts while it is cut off, and writes values with a TTL that is shorter than its downtime.

use std::time::Duration;

use duet_client::{Client, Event, KeyRange, Namespace, NewNamespace};
use duet_proto::{
    Admin, Mode, NodeId, Response, Role,
    portion::Shrunk,
    recovery::{RecoveryRequest, Replica},
};
use duet_routing::Routed;
use futures::{TryStreamExt, future::try_join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{
    Bug, Finding, RECOVERY, duet,
    placement::{Run, check},
    simulate, text, until,
};

const WRITER: u32 = 4;
/// The member at the site of the writer.
const NEIGHBOUR: u32 = 5;
const DOWNTIME: Duration = Duration::from_secs(120);
const TTL: Duration = Duration::from_secs(60);
/// The time from the last write until the link returns.
const OUTAGE: Duration = Duration::from_secs(20);
/// A member needs many steps to settle them.
const BATCHES: usize = 40;
const BATCH_KEYS: usize = 250;
const REVOKED: &str = "revoked";

/// The fate of the writer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    Reconnects,
    /// It is alone at its site, and the majority removes it from the members meanwhile.
    IsRemoved,
    /// It is down when its neighbour reconnects.
    IsDown,
    /// It is down, and a switch to strong leaves it out.
    IsLeftOut,
}

/// Runs one seed.
///
/// # Errors
/// If a value ends early on any member, even for a moment, or stays. If the correction of a TTL undoes a later delete.
pub fn run_unconfirmed_ttls(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let case = [Case::Reconnects, Case::IsRemoved, Case::IsDown, Case::IsLeftOut][seed as usize % 4];
    simulate(seed, async {
        let mut run = Run::start(seed, 5, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        let members = [1, WRITER, NEIGHBOUR].map(NodeId).into();
        run.create("passes", NewNamespace { members, ..NewNamespace::eventual() }).await?;
        let passes = run.client.namespace("passes").map_err(text)?.session(false).timeout(RECOVERY);
        sleep(Duration::from_secs(2)).await;

        // The site loses its link and its power.
        let site: &[u32] = if case == Case::IsRemoved { &[WRITER] } else { &[WRITER, NEIGHBOUR] };
        run.world.cut(site, false, true);
        for node in site {
            run.world.crash(*node);
        }
        if case == Case::IsRemoved {
            let staying = [1, NEIGHBOUR].map(NodeId);
            until(async || run.admin.set_members("passes", staying.into()).await.map_err(text)).await?;
        }
        sleep(DOWNTIME).await;
        for node in site {
            run.world.boot(*node).await?;
        }
        sleep(Duration::from_secs(5)).await;

        // It issues passes, and the other side revokes one.
        let began = Instant::now();
        let writer = passes.on(NodeId(WRITER));
        for batch in 0..BATCHES {
            let keys = (0..BATCH_KEYS).map(|key| format!("pass/{batch}/{key}"));
            keys.fold(writer.batch(), |batch, key| batch.put_for(key, "valid", TTL)).run().await.map_err(text)?;
        }
        writer.set("visitors").add("ada").await.map_err(text)?;
        writer.expire("visitors", TTL).await.map_err(text)?;
        writer.put_for(REVOKED, "valid", TTL).await.map_err(text)?;
        passes.on(NodeId(1)).delete(REVOKED).await.map_err(text)?;
        let written = Instant::now();

        // A short TTL ends during the outage, although the power fails again.
        writer.put_for("short", "valid", OUTAGE * 2 / 3).await.map_err(text)?;
        sleep(OUTAGE / 2).await;
        for node in site {
            run.world.crash(*node);
            run.world.boot(*node).await?;
        }
        sleep(OUTAGE / 2).await;
        check(writer.get("short").await.map_err(text)?.is_none(), "a value outlasts its TTL during the outage")?;

        let staying = [1, NEIGHBOUR].map(|node| passes.on(NodeId(node)));
        let watching = try_join_all(staying.iter().map(|member| no_end_before(member, began + TTL * 9 / 10)));
        futures::try_join!(watching, reconnect(&mut run, case, site))?;
        for member in &staying {
            let found = count(member).await?;
            check(found == BATCHES * BATCH_KEYS, &format!("values have ended early, and {found} are left"))?;
            check(has_visitor(member).await?, "a set has ended early")?;
            check(member.get(REVOKED).await.map_err(text)?.is_none(), "a later delete is undone")?;
        }

        // A writer that returns has not counted its downtime, but must not prolong them elsewhere.
        run.world.heal().await?;
        sleep_until(written + TTL * 6 / 5).await;
        for member in &staying {
            check(count(member).await? == 0 && !has_visitor(member).await?, "a value outlasts its TTL")?;
        }
        run.finish().await
    })
}

/// Saves a snapshot at a node that has restarted alone with a slow clock, and restores it later.
///
/// # Errors
/// If a restored value ends early or stays, or an export hides that its expiry times lag.
pub fn run_unconfirmed_snapshot(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let operator = run.world.client(3, Role::Admin).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        let [snapshot, export] = ["site.duet", "site.jsonl"].map(|name| folder.path().join(name));
        run.create("passes", NewNamespace { members: vec![NodeId(3)], ..NewNamespace::eventual() }).await?;
        sleep(Duration::from_secs(2)).await;

        // The node loses its link, its power and its clock.
        run.world.cut(&[3], false, true);
        run.world.crash(3);
        sleep(DOWNTIME).await;
        run.world.boot(3).await?;
        run.world.set_clock(3, -2 * DOWNTIME.as_millis() as i64);
        sleep(Duration::from_secs(5)).await;

        let writer = run.client.namespace("passes").map_err(text)?.timeout(RECOVERY).on(NodeId(3));
        let keys = (0..BATCH_KEYS).map(|key| format!("pass/{key}"));
        keys.fold(writer.batch(), |batch, key| batch.put_for(key, "valid", TTL)).run().await.map_err(text)?;
        if seed.is_multiple_of(2) {
            writer.set("visitors").add("ada").await.map_err(text)?;
            writer.expire("visitors", TTL).await.map_err(text)?;
        }
        let keys = surveyed_keys(&operator, NodeId(3)).await?;
        check(keys >= BATCH_KEYS as u64, &format!("the plan of a recovery would name {keys} keys"))?;
        duet(&operator, &["snapshot", "save", "--local"], &snapshot, None).await?;
        let warns = async |words: &[&str]| {
            let exported = duet(&operator, words, &export, None).await;
            let says_so = exported.as_ref().is_err_and(|error| error.contains("may be too early"));
            check(says_so, &format!("{words:?} with lagging expiry times ends with {exported:?}"))
        };
        if seed.is_multiple_of(2) {
            warns(&["export", "passes", "--prefix", "visitors"]).await?;
        }
        warns(&["export", "passes"]).await?;

        // The export continues after the correction of the TTLs. Its first half still has the early times.
        run.world.heal().await?;
        until(async || duet(&operator, &["export", "passes"], folder.path().join("new.jsonl"), None).await).await?;
        let begun = std::fs::read(export.with_added_extension("incomplete")).map_err(text)?;
        std::fs::write(export.with_added_extension("partial"), &begun[..begun.len() / 2]).map_err(text)?;
        warns(&["export", "passes", "--resume"]).await?;

        let file = snapshot.display().to_string();
        let began = Instant::now();
        duet(&operator, &["snapshot", "restore", &file, "passes", "--as"], "restored", None).await?;
        let restored = run.client.namespace("restored").map_err(text)?.timeout(RECOVERY);

        sleep_until(began + TTL * 9 / 10).await;
        check(count(&restored).await? == BATCH_KEYS, "restored values have ended early")?;
        check(has_visitor(&restored).await? == seed.is_multiple_of(2), "a restored set has ended early")?;
        sleep(TTL / 5).await;
        check(count(&restored).await? == 0 && !has_visitor(&restored).await?, "a restored value outlasts its TTL")?;
        run.finish().await
    })
}

/// Connects a client to a node that has restarted alone with a fast clock. The other nodes start later.
///
/// # Errors
/// If the client has another time than the one with which the node stamps writes.
pub fn run_unconfirmed_greeting(seed: u64) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", None).await?;
        run.create("passes", NewNamespace::eventual()).await?;
        sleep(Duration::from_secs(2)).await;

        for node in 1..=3 {
            run.world.crash(node);
        }
        sleep(DOWNTIME).await;
        run.world.boot(3).await?;
        run.world.set_clock(3, 3_600_000);
        sleep(Duration::from_secs(5)).await;

        let client = run.world.client(3, Role::Client).await?;
        let passes = client.namespace("passes").map_err(text)?.timeout(RECOVERY).on(NodeId(3));
        let has_time_of_node = async || {
            let stamp = passes.put("probe", "").await.map_err(text)?;
            let left = passes.time_until(stamp.hlc.millis() + TTL.as_millis() as u64).await.map_err(text)?;
            check(left.abs_diff(TTL) < Duration::from_secs(1), &format!("a client sees {left:?} of a new TTL"))
        };
        has_time_of_node().await?;

        run.world.heal().await?;
        sleep(Duration::from_secs(5)).await;
        has_time_of_node().await?;
        run.finish().await
    })
}

/// Returns the number of keys that a node reports to `duet recover`.
async fn surveyed_keys(operator: &Client, node: NodeId) -> Result<u64, String> {
    let survey = Admin::Recovery(RecoveryRequest::Survey.into());
    let answer = operator.admin().routing().run_repeatable(Some(node), survey).await.map_err(text)?;
    let Response::Inventory(inventory) = answer.response else { return Err("a survey has another answer".into()) };
    let passes = inventory.namespaces.values().find(|namespace| namespace.info.name.as_str() == "passes");
    match passes.map(|namespace| &namespace.replica) {
        Some(Replica::Whole { keys, .. }) => Ok(*keys),
        other => Err(format!("the survey has the replica {other:?}")),
    }
}

async fn reconnect(run: &mut Run, case: Case, site: &[u32]) -> Result<(), String> {
    if matches!(case, Case::IsDown | Case::IsLeftOut) {
        run.world.crash(WRITER);
    }
    run.world.cut(site, false, false);
    if case == Case::IsLeftOut {
        until(async || run.admin.switch_mode("passes", Mode::Strong, vec![NodeId(WRITER)]).await.map_err(text))
            .await?;
        until(async || check(run.admin.namespace("passes").await.map_err(text)?.mode == Mode::Strong, "no switch"))
            .await?;
    }
    Ok(())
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

async fn has_visitor(member: &Namespace) -> Result<bool, String> {
    member.set("visitors").contains("ada").await.map_err(text)
}
