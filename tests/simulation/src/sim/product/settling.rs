//! The end of a run: the members of a namespace must agree, and have all acknowledged writes of its shared keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duet_kit::checker::eventual::Holding;
use duet_proto::{NamespaceStatus, NodeId, Phase};
use tokio::time::{Instant, sleep};

use super::{
    ProductPlan,
    plain::{self, SwitchedSpace},
};
use crate::sim::{RECOVERY, World, until};

/// The distance in microseconds from which on the newer of two writes must win. Below it, the difference of the clocks may
/// decide.
const APART_US: i64 = 1_500_000;

/// Waits until all members are in the last epoch and have no replica of an earlier one, and all
/// have the same data.
pub(super) async fn settle(world: &World, space: &Arc<SwitchedSpace>, deadline: Instant) -> Result<(), String> {
    loop {
        match unsettled(world, space).await? {
            None => return Ok(()),
            Some(what) if Instant::now() >= deadline => {
                return Err(format!("the members of {} do not agree: {what}", space.name));
            }
            Some(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Returns the work that is still open, or an error if it can never end.
async fn unsettled(world: &World, space: &SwitchedSpace) -> Result<Option<String>, String> {
    let (epoch, mode) = space.now();
    let statuses = world.statuses().await;
    let mut first = None;
    for node in &space.members() {
        let all: Vec<&NamespaceStatus> =
            statuses.get(node).into_iter().flatten().filter(|status| status.id == space.id).collect();
        let [status] = all[..] else {
            let epochs: Vec<_> = all.iter().map(|status| (status.epoch, status.mode)).collect();
            return Ok(Some(format!("node {node} has replicas of {epochs:?}")));
        };
        if (status.epoch, status.mode, status.phase) != (epoch, mode, Phase::Stable) {
            return Ok(Some(format!("node {node} is not in epoch {epoch}, {mode}: {status:?}")));
        }
        if let Some(eventual) = &status.eventual {
            let alarms = (
                eventual.counters.digest_mismatches,
                eventual.counters.conflicting_markers,
                eventual.counters.damaged,
            );
            if alarms != (0, 0, 0) {
                return Err(format!("{} on node {node} has raised an alarm: {eventual:?}", space.name));
            }
            if !eventual.whole || eventual.lag_writes > 0 || eventual.lag_ms > 0 || eventual.fence.is_some() {
                return Ok(Some(format!("node {node} says {eventual:?}")));
            }
        }
        let now = (status.digest, status.keys, status.tombstones);
        if now.2 > 0 {
            return Ok(Some(format!("node {node} remembers {} deletes", now.2)));
        }
        if *first.get_or_insert(now) != now {
            return Ok(Some(format!("node {node} says {now:?}, others {first:?}")));
        }
    }
    let records = world.disks().records(space.id)?;
    let held: BTreeSet<_> = space.members().iter().map(|node| records.get(node)).collect();
    Ok((held.len() != 1).then(|| format!("the disks differ: {records:?}")))
}

/// Checks the final state. No acknowledged write is missing, no delete was undone, all answers are
/// consistent, and clients read the same data as on the disks.
pub(super) async fn judge(world: &mut World, plan: &ProductPlan, space: &SwitchedSpace) -> Result<(), String> {
    let found = plain::read_everything(world, plan, space, Instant::now() + RECOVERY).await?;
    let records = world.disks().records(space.id)?;
    let told = |what: String| format!("{}: {what}\nepochs: {:?}", space.name, space.epochs());
    for node in &space.members() {
        let records = records.get(node).cloned().unwrap_or_default();
        for (key, (stamp, value)) in &records {
            space.chronicle().found(*key, *stamp, *value).map_err(told)?;
        }
        for (key, found) in &found {
            let held = records.get(key).and_then(|(stamp, value)| Some((*stamp, (*value)?)));
            if *found != held {
                let what = format!("key {key} is {found:?} for a client, but {held:?} on node {node}");
                return Err(told(what));
            }
        }
        let holding = Holding { frontier: BTreeMap::<NodeId, _>::new(), records };
        let complete = space.chronicle().complete(&space.epochs(), &holding);
        complete.map_err(|what| told(format!("node {node}: {what}")))?;
    }
    if plan.wrong_clocks() <= 1 {
        until(async || {
            let statuses = world.statuses().await.into_values().flatten().filter(|status| status.id == space.id);
            let fault = statuses.filter_map(|status| status.eventual).find_map(|eventual| eventual.clock);
            fault.map_or(Ok(()), |fault| Err(told(format!("a member still reports {fault:?}"))))
        })
        .await?;
    }
    if !plan.has_late_writes() && plan.wrong_clocks() <= 1 && !world.lone_start.has_happened() {
        space.chronicle().journal().newer_wins(APART_US).map_err(told)?;
    }
    space.chronicle().judge(&space.epochs()).map_err(told)
}
