//! Runs with namespaces that are switched back and forth while clients use them, under the same
//! faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duet_proto::{Mode, NamespaceStatus, NodeId, Phase};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Fault, Finding, Plan, RECOVERY, World,
    crossing::{self, SwitchedSpace},
    fingerprint,
    lockers::{self, LockTurns},
    sessions::Tally,
    simulate,
    switcher::{self, Switches},
    watchers,
};
use crate::checker::eventual::Holding;

/// The longest duration of a switch after all faults have healed, in simulated time.
const PROMPT: Duration = Duration::from_secs(20);

/// All properties of such a run. The seed determines them.
#[derive(Clone, Debug)]
pub struct SwitchPlan {
    /// The machines, the network and the faults.
    pub base: Plan,
    /// The namespaces.
    pub spaces: Vec<SwitchedSpacePlan>,
    /// The number of clients of each namespace.
    pub clients: u32,
    /// The number of keys that they share.
    pub keys: u16,
    /// The percentage of deletes among the writes.
    pub deletes_percent: u32,
    /// The longest pause between two switches of a namespace, in milliseconds.
    pub pause_ms: u64,
    /// The percentage of switches that exclude a member, if that is possible.
    pub without_percent: u32,
    /// The percentage of switches that are aborted.
    pub aborts_percent: u32,
    /// How much too fast the clock of each node is, in millionths.
    pub drift_ppm: Vec<i64>,
    /// Whether clients watch the namespaces, and take turns with locks.
    pub watched: bool,
}

/// A namespace of such a run.
#[derive(Clone, Copy, Debug)]
pub struct SwitchedSpacePlan {
    /// Its first mode.
    pub mode: Mode,
    /// The number of copies of an eventual write.
    pub copies: u32,
    /// The number of members.
    pub replicas: u32,
}

impl SwitchPlan {
    /// Draws a plan.
    #[must_use]
    pub fn draw(seed: u64) -> SwitchPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x5717_c4ed);
        let mut base = Plan { readers: 0, keys: 2, ..Plan::draw(seed) };
        base.work = Duration::from_secs(rng.random_range(8..=14));
        // There are fewer faults than in other runs, because each can delay all switches.
        let calm = rng.random_range(1..=3);
        base.faults = base.faults.into_iter().step_by(calm).collect();
        let drifts = rng.random_ratio(1, 3);
        let drift_ppm =
            (0..base.nodes).map(|_| if drifts { rng.random_range(-20_000..=20_000) } else { 0 }).collect();
        let space = |rng: &mut ChaCha8Rng| SwitchedSpacePlan {
            mode: if rng.random() { Mode::Strong } else { Mode::Eventual },
            copies: rng.random_range(1..=3),
            replicas: rng.random_range(3..=base.nodes),
        };
        let spaces: Vec<SwitchedSpacePlan> = (0..rng.random_range(2..=4)).map(|_| space(&mut rng)).collect();
        let clients = rng.random_range(2..=3);
        base.clients = clients * spaces.len() as u32;
        SwitchPlan {
            spaces,
            clients,
            keys: rng.random_range(2..=8),
            deletes_percent: rng.random_range(5..40),
            pause_ms: rng.random_range(50..600),
            without_percent: rng.random_range(0..40),
            aborts_percent: rng.random_range(0..15),
            drift_ppm,
            watched: false,
            base,
        }
    }
}

impl SwitchPlan {
    /// Returns a plan that cuts off one member after another, each for about as long as two
    /// switches take. Requests that the member has accepted before reach the others two epochs
    /// later.
    #[must_use]
    pub fn ambush(seed: u64) -> SwitchPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut plan = SwitchPlan::draw(seed);
        let base = &mut plan.base;
        (base.nodes, base.replicas, base.clients) = (3, 3, 8);
        (base.loss_permille, base.duplicate_permille, base.reorder_permille) = (0, 0, 0);
        base.work = Duration::from_secs(20);
        base.faults.clear();
        let mut at = Duration::from_millis(500);
        while at < base.work {
            let (side, heal) = (vec![rng.random_range(1..=3)], Duration::from_millis(rng.random_range(2300..3600)));
            base.faults.push((at, Fault::Partition { side, one_way: false, heal }));
            at += heal + Duration::from_millis(rng.random_range(100..700));
        }
        plan.spaces = [1, 2].map(|copies| SwitchedSpacePlan { mode: Mode::Strong, copies, replicas: 3 }).into();
        (plan.clients, plan.pause_ms, plan.aborts_percent, plan.without_percent) = (4, 100, 0, 0);
        plan.drift_ppm.clear();
        plan
    }
}

/// The result of a run without errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchReport {
    /// The seed.
    pub seed: u64,
    /// The results of the switches.
    pub switches: Switches,
    /// The results of the clients.
    pub clients: Tally,
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// How often a lock was held.
    pub locks: usize,
    /// The number of changes that watchers have received.
    pub changes: usize,
    /// A number that depends on every packet and every answer: equal for equal runs.
    pub fingerprint: u64,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run_switching(plan: &SwitchPlan, planted: Option<Bug>) -> Result<SwitchReport, Finding> {
    simulate(plan.base.seed, drive(plan, planted))
}

async fn drive(plan: &SwitchPlan, planted: Option<Bug>) -> Result<SwitchReport, String> {
    let mut world = World::start(&plan.base, planted).await?;
    (1..).zip(&plan.drift_ppm).for_each(|(node, ppm)| world.drift(node, *ppm));
    let spaces = crossing::create(&mut world, plan).await?;
    let mut locks = 0;
    let (mut watching, mut locking) = (Vec::new(), Vec::new());
    if plan.watched {
        watching = watchers::start(&mut world, plan, &spaces).await?;
        for turns in [LockTurns::STEADY, LockTurns::SWITCHED] {
            locking.push(lockers::start(&mut world, plan.base.seed, turns).await?);
        }
    }
    let at_work = crossing::start(&mut world, plan, &spaces).await?;
    let switching = switcher::start(&mut world, plan, &spaces).await?;
    world.run_faults(&plan.base).await?;
    let mut switches = switching.finish().await?;
    let clients = at_work.finish().await?;
    for lockers in locking {
        locks += lockers.finish()?;
    }
    world.heal().await?;
    world.set_clocks(0);
    for space in &spaces {
        // The running switches end. Then each namespace is switched in both directions once more,
        // and must be in time.
        switcher::wait_for_switches(&mut world, space, RECOVERY, &mut switches).await?;
        switcher::there_and_back(&mut world, space, PROMPT, &mut switches).await?;
    }
    for space in &spaces {
        settle(&world, space, Instant::now() + RECOVERY).await?;
    }
    world.agree(Instant::now() + RECOVERY).await?;
    for space in &spaces {
        at_the_end(&mut world, plan, space).await?;
    }
    let mut changes = 0;
    for watcher in watching {
        changes += watcher.finish(Instant::now() + RECOVERY).await?;
    }
    let acknowledged = spaces.iter().map(|space| space.chronicle().journal().acknowledged()).sum();
    let told: Vec<String> = spaces.iter().map(|space| format!("{:?}", space.chronicle().told())).collect();
    let fingerprint = fingerprint(world.fingerprint(), &told.concat());
    world.stop();
    Ok(SwitchReport { seed: plan.base.seed, switches, clients, acknowledged, locks, changes, fingerprint })
}

/// Waits until all members are in the last epoch and have no replica of an earlier one, and all
/// have the same data.
async fn settle(world: &World, space: &Arc<SwitchedSpace>, deadline: Instant) -> Result<(), String> {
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
    for node in &space.members {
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
    let held: BTreeSet<_> = space.members.iter().map(|node| records.get(node)).collect();
    Ok((held.len() != 1).then(|| format!("the disks differ: {records:?}")))
}

/// Checks the final state. No acknowledged write is missing, no delete was undone, all answers are
/// consistent, and clients read the same data as on the disks.
async fn at_the_end(world: &mut World, plan: &SwitchPlan, space: &SwitchedSpace) -> Result<(), String> {
    let found = crossing::read_everything(world, plan, space, Instant::now() + RECOVERY).await?;
    let records = world.disks().records(space.id)?;
    let told = |what: String| format!("{}: {what}\nepochs: {:?}", space.name, space.epochs());
    for node in &space.members {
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
    space.chronicle().judge(&space.epochs()).map_err(told)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_decides_everything() {
        let draw = |seed| format!("{:?}", SwitchPlan::draw(seed));
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }
}
