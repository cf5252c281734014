//! Runs with eventual namespaces beside a strong one. They have the same faults, and worse clocks.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duet_proto::NamespaceStatus;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Fault, Finding, Plan, RECOVERY, Report, World,
    audit::Auditor,
    fingerprint, judge,
    sessions::{self, Tally, TestedNamespace},
    simulate, workload,
};

/// A jump of a clock that is much larger than the allowed drift, in milliseconds.
const HOUR_MS: i64 = 3_600_000;
/// The distance in microseconds from which on the newer of two writes must win. Below it, the
/// difference of the clocks may decide.
const APART_US: i64 = 1_500_000;

/// All properties of such a run. The seed determines them.
#[derive(Clone, Debug)]
pub struct EventualPlan {
    /// The machines, the network, the faults, and the clients of the strong namespace.
    pub base: Plan,
    /// The eventual namespaces: the number of copies and the number of members of each.
    pub spaces: Vec<(u32, u32)>,
    /// The number of sessions for each of them.
    pub sessions: u32,
    /// The number of keys that the sessions share.
    pub keys: u16,
    /// The percentage of deletes among the writes.
    pub deletes_percent: u32,
    /// How much too fast the clock of each node is, in millionths.
    pub drift_ppm: Vec<i64>,
    /// Whether a clock jumps by an hour.
    pub hour: bool,
}

impl EventualPlan {
    /// Draws a plan.
    #[must_use]
    pub fn draw(seed: u64) -> EventualPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x0e7e_47a1);
        let mut base = Plan { clients: 1, readers: 0, keys: 2, ..Plan::draw(seed) };
        base.work = base.work.min(Duration::from_secs(rng.random_range(6..=12)));
        let drifts = rng.random_ratio(1, 2);
        let drift_ppm =
            (0..base.nodes).map(|_| if drifts { rng.random_range(-20_000..=20_000) } else { 0 }).collect();
        let hour = rng.random_ratio(1, 6);
        if hour {
            let (node, by_ms) = (rng.random_range(1..=base.nodes), if rng.random() { HOUR_MS } else { -HOUR_MS });
            let at = Duration::from_millis(rng.random_range(500..5000));
            base.faults.push((at, Fault::Clock { node, by_ms }));
            if rng.random() {
                let back = at + Duration::from_millis(rng.random_range(300..4000));
                base.faults.push((back, Fault::Clock { node, by_ms: -by_ms }));
            }
        }
        let space = |rng: &mut ChaCha8Rng| (rng.random_range(1..=3), rng.random_range(3..=base.nodes));
        EventualPlan {
            spaces: (0..rng.random_range(1..=2)).map(|_| space(&mut rng)).collect(),
            sessions: rng.random_range(2..=3),
            keys: rng.random_range(2..=10),
            deletes_percent: rng.random_range(10..60),
            drift_ppm,
            hour,
            base,
        }
    }

    /// Returns the number of nodes whose clock jumps. If it is only one, the others correct it.
    fn clocks_that_jump(&self) -> usize {
        let jumps =
            |(_, fault): &(Duration, Fault)| if let Fault::Clock { node, .. } = fault { Some(*node) } else { None };
        self.base.faults.iter().filter_map(jumps).collect::<BTreeSet<_>>().len()
    }
}

/// The result of a run without errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventualReport {
    /// The seed.
    pub seed: u64,
    /// The results of the strong namespace.
    pub strong: Report,
    /// The results of the sessions.
    pub sessions: Tally,
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// Anti-entropy sessions, pushes after a gap, forgotten tombstones and refused stamps. They
    /// count from the last start of each node.
    pub did: [u64; 4],
    /// A number that depends on every packet and every answer: equal for equal runs.
    pub fingerprint: u64,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run_eventual(plan: &EventualPlan, planted: Option<Bug>) -> Result<EventualReport, Finding> {
    simulate(plan.base.seed, drive(plan, planted))
}

async fn drive(plan: &EventualPlan, planted: Option<Bug>) -> Result<EventualReport, String> {
    let mut world = World::start(&plan.base, planted).await?;
    (1..).zip(&plan.drift_ppm).for_each(|(node, ppm)| world.drift(node, *ppm));
    workload::create_namespace(&mut world, &plan.base).await?;
    let spaces = sessions::create(&mut world, plan).await?;
    let clients = workload::start(&mut world, &plan.base).await?;
    let at_work = sessions::start(&mut world, plan, &spaces).await?;
    let auditor = Auditor::start(world.disks(), spaces.clone());
    world.run_faults(&plan.base).await?;
    let (mut history, refused) = clients.finish().await?;
    let sessions = at_work.finish().await?;
    world.heal().await?;
    world.set_clocks(0);
    workload::read_everything(&mut world, &plan.base, &mut history, Instant::now() + RECOVERY).await?;
    world.agree(Instant::now() + RECOVERY).await?;
    let mut did = [0; 4];
    for space in &spaces {
        settle(&world, space, Instant::now() + RECOVERY, &mut did).await?;
    }
    auditor.finish().await?;
    for space in &spaces {
        at_the_end(&mut world, plan, space).await?;
    }
    let strong = judge(&plan.base, &history, refused, world.fingerprint())?;
    world.stop();
    let acknowledged = spaces.iter().map(|space| space.journal().acknowledged()).sum();
    let told: Vec<String> = spaces.iter().map(|space| format!("{:?}", space.journal().events())).collect();
    let fingerprint = fingerprint(strong.fingerprint, &told.concat());
    Ok(EventualReport { seed: plan.base.seed, strong, sessions, acknowledged, did, fingerprint })
}

/// Waits until all members have the same data and claim all of it, owe each other nothing, and have
/// forgotten all tombstones.
async fn settle(
    world: &World,
    space: &Arc<TestedNamespace>,
    deadline: Instant,
    did: &mut [u64; 4],
) -> Result<(), String> {
    loop {
        match unsettled(world, space, did).await? {
            None => return Ok(()),
            Some(what) if Instant::now() >= deadline => {
                return Err(format!("{} does not converge: {what}", space.name));
            }
            Some(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Returns the work that is still open, or an error if it can never end.
async fn unsettled(world: &World, space: &TestedNamespace, did: &mut [u64; 4]) -> Result<Option<String>, String> {
    let holdings = world.disks().holdings(space)?;
    if holdings.len() != space.members.len() {
        return Ok(Some(format!("only the nodes {:?} of {:?} have a replica", holdings.keys(), space.members)));
    }
    let mut before = None;
    for (node, holding) in &holdings {
        if let Some((key, (stamp, _))) = holding.records.iter().find(|(_, (_, value))| value.is_none()) {
            return Ok(Some(format!("node {node} still has the tombstone {stamp} of key {key}")));
        }
        if let Some((stamp, _)) = holding.records.values().find(|(stamp, _)| !holding.claims(*stamp)) {
            return Ok(Some(format!("node {node} holds {stamp} beyond its frontier {:?}", holding.frontier)));
        }
        match before.replace((node, holding)) {
            Some((other, it)) if (&it.frontier, &it.records) != (&holding.frontier, &holding.records) => {
                return Ok(Some(format!("node {other} holds {it:?}, node {node} holds {holding:?}")));
            }
            _ => {}
        }
    }
    let statuses = world.statuses().await;
    let of = |statuses: &Vec<NamespaceStatus>| statuses.iter().find(|status| status.id == space.id).cloned();
    let mut sum = [0; 4];
    let mut digest = None;
    for node in &space.members {
        let Some(status) = statuses.get(node).and_then(of) else {
            return Ok(Some(format!("node {node} has no replica")));
        };
        let Some(eventual) = &status.eventual else {
            return Err(format!("node {node} has another mode: {status:?}"));
        };
        let alarms =
            (eventual.counters.digest_mismatches, eventual.counters.conflicting_markers, eventual.counters.damaged);
        if alarms != (0, 0, 0) {
            return Err(format!("{} on node {node} has raised an alarm: {eventual:?}", space.name));
        }
        if !eventual.whole || eventual.lag_writes > 0 || eventual.lag_ms > 0 || eventual.clock.is_some() {
            return Ok(Some(format!("node {node} says {eventual:?}")));
        }
        let now = (status.digest, status.keys, status.tombstones);
        if *digest.get_or_insert(now) != now {
            return Ok(Some(format!("node {node} says {now:?}, others {digest:?}")));
        }
        for (sum, more) in sum.iter_mut().zip([
            eventual.counters.sessions,
            eventual.counters.gaps,
            eventual.counters.forgotten,
            eventual.counters.clock_refused,
        ]) {
            *sum += more;
        }
    }
    did.iter_mut().zip(sum).for_each(|(did, more)| *did += more);
    Ok(None)
}

/// Checks the final state. No acknowledged write is missing, no delete was undone, each session has
/// seen what it had to, and clients read the same data as on the disks.
async fn at_the_end(world: &mut World, plan: &EventualPlan, space: &TestedNamespace) -> Result<(), String> {
    let found = sessions::read_everything(world, plan, space, Instant::now() + RECOVERY).await?;
    let holdings = world.disks().holdings(space)?;
    let told = |what: String| format!("{}: {what}", space.name);
    for (node, holding) in &holdings {
        space.journal().complete(holding).map_err(|what| told(format!("node {node}: {what}")))?;
        for (key, found) in &found {
            let held = holding.records.get(key).and_then(|(stamp, value)| Some((*stamp, (*value)?)));
            if *found != held {
                return Err(told(format!("key {key} is {found:?} for a client, but {held:?} on node {node}")));
            }
        }
    }
    if plan.clocks_that_jump() <= 1 {
        space.journal().newer_wins(APART_US).map_err(told)?;
    }
    space.journal().sessions_hold().map_err(told)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_decides_everything() {
        let draw = |seed| format!("{:?}", EventualPlan::draw(seed));
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }
}
