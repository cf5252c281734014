//! Runs in which a new replica has a narrow link: its writers are faster, the link breaks, or the leader changes.

use std::time::Duration;

use duet_client::{Namespace, NewNamespace};
use duet_proto::{CopyProgress, Mode, NodeId, Phase};
use duet_report::collect::reports_of;
use duet_store::throttle::LIMIT_LASTS;
use duet_transport::sim::Link;
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep};

use super::{
    Bug, Finding, Plan,
    placement::{Run, check},
    simulate, text, until,
};

const NAME: &str = "busy";
/// The node of the new replica. Its link delivers 125 kB in a second.
const NEW: u32 = 3;
const VALUE_BYTES: usize = 4096;
/// The number of keys that a [`Writer`] overwrites.
const VALUES: usize = 1500;

/// Writes faster than the link of a new strong replica delivers. The seed decides which member takes the writes.
///
/// # Errors
/// If the replica does not catch up, or a write fails.
pub fn run_busy_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let (run, namespace) = begin_copy(seed, Mode::Strong, 250, planted).await?;
        let writer = namespace.on(writer_node(seed));
        let mut pace = tokio::time::interval(Duration::from_millis(28));
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let write = async {
            loop {
                pace.tick().await;
                writer.put("hot", vec![1; VALUE_BYTES]).await.map_err(text)?;
            }
        };
        tokio::select! {
            biased;
            ended = has_moved(&run) => ended,
            failed = write => failed,
        }?;
        run.finish().await
    })
}

/// Overwrites the keys of an eventual namespace faster than the link of its new replica delivers.
///
/// # Errors
/// If the move ends while the replica is far behind, or the writer loses more than half of its rate.
pub fn run_busy_eventual_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    overwrite_during_copy(seed, planted, Overwrites { pace_ms: 28, least_share: 0.45 })
}

/// The same with a writer of which the link cannot even deliver half.
///
/// # Errors
/// If the move ends while the replica is far behind, or the writer keeps less than an eighth of its rate.
pub fn run_outrun_eventual_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    overwrite_during_copy(seed, planted, Overwrites { pace_ms: 10, least_share: 0.125 })
}

/// The same with a writer of which the link cannot even deliver an eighth.
///
/// # Errors
/// If the sessions beside the copy leave it too little time, or the move does not end.
pub fn run_flooded_eventual_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let (run, namespace) = begin_copy(seed, Mode::Eventual, 2 * VALUES, planted).await?;
        let mut writer = Writer::new(seed, &namespace, 2);
        let has_all_keys = async |elapsed| {
            check(elapsed < Duration::from_secs(330), "the copy gets too little of its link")?;
            Ok(progress(&run).await.is_ok_and(|copy| copy.is_catching_up))
        };
        writer.write_until(has_all_keys).await?;
        writer.write_until_moved(&run, Duration::from_secs(600)).await?;
        run.world.set_links_to(NEW, None);
        run.finish().await
    })
}

/// Overwrites keys with two fifths of the rate of a wider link. The sessions beside the copy stay short.
///
/// # Errors
/// If the writer does not keep about half of its rate during the move, and all of it afterwards.
pub fn run_crowded_eventual_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let (run, namespace) = fill(seed, Mode::Eventual, 4 * VALUES, planted).await?;
        // The pace of the writer leaves no time for a second copy.
        let namespace = namespace.copies(1);
        add_replica(&run, 8).await?;
        let mut writer = Writer::new(seed, &namespace, 10);
        let during = writer.write_until_moved(&run, Duration::from_secs(100)).await?;
        sleep(LIMIT_LASTS).await;
        let after = writer.write_until(async |elapsed| Ok(elapsed >= Duration::from_secs(5))).await?;
        let is_right = (0.45..0.75).contains(&during) && after > 0.9;
        check(is_right, &format!("the writer has kept {during:.2} of its rate, and then {after:.2}"))?;
        run.finish().await
    })
}

/// The same with a writer that was faster before the move, as if the copy took its processors.
///
/// # Errors
/// If the writer does not keep about half of its earlier rate.
pub fn run_hindered_eventual_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let (run, namespace) = fill(seed, Mode::Eventual, 3 * VALUES, planted).await?;
        let namespace = namespace.copies(1);
        Writer::new(seed, &namespace, 8).write_until(async |elapsed| Ok(elapsed >= Duration::from_secs(21))).await?;

        add_replica(&run, 8).await?;
        let kept = Writer::new(seed, &namespace, 12).write_until_moved(&run, Duration::from_secs(100)).await?;
        let kept = kept * 8.0 / 12.0;
        check((0.48..0.6).contains(&kept), &format!("the writer has kept {kept:.2} of its earlier rate"))?;
        run.finish().await
    })
}

fn writer_node(seed: u64) -> NodeId {
    NodeId(1 + seed as u32 % 2)
}

/// Overwrites the keys in turn, at an intended pace.
struct Writer {
    namespace: Namespace,
    pace: Interval,
    written: usize,
}

impl Writer {
    fn new(seed: u64, namespace: &Namespace, pace_ms: u64) -> Writer {
        let mut pace = tokio::time::interval(Duration::from_millis(pace_ms));
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Writer { namespace: namespace.on(writer_node(seed)), pace, written: 0 }
    }

    /// Writes until a condition holds, which gets the elapsed time. Returns the part of its rate that the writer has kept.
    async fn write_until(
        &mut self,
        mut ends: impl AsyncFnMut(Duration) -> Result<bool, String>,
    ) -> Result<f64, String> {
        let began = Instant::now();
        let first = self.written;
        loop {
            for _ in 0..20 {
                self.pace.tick().await;
                self.written += 1;
                let key = format!("key {}", self.written % VALUES);
                self.namespace.put(key, vec![1; VALUE_BYTES]).await.map_err(text)?;
            }
            if ends(began.elapsed()).await? {
                return Ok((self.pace.period() * (self.written - first) as u32).div_duration_f64(began.elapsed()));
            }
        }
    }

    async fn write_until_moved(&mut self, run: &Run, limit: Duration) -> Result<f64, String> {
        self.write_until(async |elapsed| {
            check(elapsed < limit, "the move does not end")?;
            Ok(run.admin.namespace(NAME).await.map_err(text)?.phase == Phase::Stable)
        })
        .await
    }
}

struct Overwrites {
    /// The time between two puts that the writer intends.
    pace_ms: u64,
    /// The part of its rate that the writer must keep.
    least_share: f64,
}

fn overwrite_during_copy(seed: u64, planted: Option<Bug>, writes: Overwrites) -> Result<(), Finding> {
    simulate(seed, async {
        let (run, namespace) = begin_copy(seed, Mode::Eventual, VALUES, planted).await?;
        let has_copied = async |elapsed| {
            check(elapsed < Duration::from_secs(300), "the new replica does not catch up")?;
            let [Some(old_ms), Some(new_ms)] = [1, NEW].map(reached_ms(&run).await) else { return Ok(false) };
            let lag_ms = old_ms.saturating_sub(new_ms);
            check(lag_ms < 15_000, &format!("the new replica does not catch up: it lacks {lag_ms} ms")).map(|()| true)
        };
        let share = Writer::new(seed, &namespace, writes.pace_ms).write_until(has_copied).await?;

        check(share > writes.least_share, &format!("the writer has kept {share:.2} of its rate"))?;
        has_moved(&run).await?;
        run.finish().await
    })
}

/// Returns the time of the newest write in the frontier of each node. A first copy has none.
async fn reached_ms(run: &Run) -> impl Fn(u32) -> Option<u64> {
    let statuses = run.world.statuses().await;
    move |node| {
        let replica = statuses.get(&NodeId(node))?.iter().find_map(|status| status.eventual.as_ref())?;
        replica.frontier.iter().map(|(_, hlc)| hlc.millis()).max()
    }
}

/// Interrupts a copy for longer than any timeout. The seed chooses the mode, and a partition or a restart.
///
/// # Errors
/// If the copy reports no progress, or starts over.
pub fn run_broken_copy(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mode = if seed & 2 == 0 { Mode::Strong } else { Mode::Eventual };
        let (mut run, namespace) = begin_copy(seed, mode, 1500, planted).await?;
        has_copied_most(&run).await?;

        if seed & 1 == 0 {
            run.world.cut(&[NEW], false, true);
        } else {
            run.world.shut_down(NEW).await;
        }
        // Another snapshot would differ from the first one.
        until(async || namespace.put("meanwhile", "v").await.map_err(text)).await?;
        sleep(Duration::from_secs(40)).await;
        run.world.cut(&[NEW], false, false);
        run.world.boot(NEW).await?;

        continues(run).await
    })
}

/// Separates the two voters during a strong copy, until they need an election. Either may win it.
///
/// # Errors
/// If the copy reports no progress, or starts over.
pub fn run_copy_through_election(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let (run, namespace) = begin_copy(seed, Mode::Strong, 2500, planted).await?;
        has_copied_most(&run).await?;

        run.world.cut_link(1, 2, true);
        sleep(Duration::from_secs(4)).await;
        run.world.cut_link(1, 2, false);
        until(async || namespace.put("meanwhile", "v").await.map_err(text)).await?;

        continues(run).await
    })
}

async fn has_copied_most(run: &Run) -> Result<(), String> {
    sleep(Duration::from_secs(25)).await;
    until(async || {
        let copy = progress(run).await?;
        check(copy.percent >= 70 && copy.left_ms.is_some(), &format!("the copy stands at {copy:?}"))
    })
    .await
}

/// Checks that a copy ends without repeating its first part.
async fn continues(run: Run) -> Result<(), String> {
    sleep(Duration::from_secs(8)).await;
    let percent = progress(&run).await?.percent;
    check(percent >= 70, &format!("the copy has started over, and stands at {percent} %"))?;
    // The whole copy takes longer than this.
    tokio::time::timeout(Duration::from_secs(35), has_moved(&run))
        .await
        .map_err(|_| "the copy has started over")??;
    run.finish().await
}

async fn begin_copy(seed: u64, mode: Mode, values: usize, planted: Option<Bug>) -> Result<(Run, Namespace), String> {
    let (run, namespace) = fill(seed, mode, values, planted).await?;
    add_replica(&run, 1).await?;
    Ok((run, namespace))
}

async fn fill(seed: u64, mode: Mode, values: usize, planted: Option<Bug>) -> Result<(Run, Namespace), String> {
    let mut run = Run::of(&Plan { nodes: 3, ..Plan::scripted(seed) }, planted).await?;
    run.create(NAME, NewNamespace { mode, members: vec![NodeId(1), NodeId(2)], ..NewNamespace::strong() }).await?;
    let namespace = run.client.namespace(NAME).map_err(text)?;
    for first in (0..values).step_by(50) {
        let puts = (first..first + 50).map(|number| namespace.put(format!("key {number}"), vec![0; VALUE_BYTES]));
        futures::future::try_join_all(puts).await.map_err(text)?;
    }
    Ok((run, namespace))
}

async fn add_replica(run: &Run, megabits: u64) -> Result<(), String> {
    run.world.set_links_to(NEW, Some(&Link::distant(Duration::from_millis(40), 0.0, megabits)));
    run.admin.set_members(NAME, [1, 2, NEW].map(NodeId).into()).await.map(drop).map_err(text)
}

async fn progress(run: &Run) -> Result<CopyProgress, String> {
    let reports = reports_of(&run.client, &[1, 2, NEW].map(NodeId)).await;
    let answering = Vec::from_iter(reports.keys().copied());
    let mut copies = reports.into_values().flat_map(|report| report.copies).map(|(_, copy)| copy);
    copies.find(|copy| copy.node == NodeId(NEW)).ok_or_else(|| format!("none of {answering:?} reports the copy"))
}

async fn has_moved(run: &Run) -> Result<(), String> {
    until(async || {
        let info = run.admin.namespace(NAME).await.map_err(text)?;
        check(info.phase == Phase::Stable && info.members.len() == 3, "the new replica does not catch up")
    })
    .await
}
