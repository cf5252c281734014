//! Readers of each level of freshness. An answer must have every write that was acknowledged before its age.

use std::{sync::Arc, time::Duration};

use duet_client::{Age, Freshness, Namespace, Stamp};
use parking_lot::Mutex;
use rand::{RngExt, seq::IndexedRandom};
use tokio::time::Instant;

use super::{ProductPlan, Task, expiring::Precision, plain::SwitchedSpace};

const KEY: &str = "fresh/key";

/// The exceptions that the manual states.
#[derive(Clone, Copy)]
pub(super) struct Exceptions {
    /// The writes of a member that an operator has excluded from a switch come late.
    exclusions: bool,
    /// The error of an age that rests on the clocks of two nodes.
    clocks: Precision,
}

impl Exceptions {
    pub(super) fn of(plan: &ProductPlan) -> Exceptions {
        Exceptions { exclusions: plan.has_late_writes(), clocks: Precision::of(plan) }
    }
}

/// Writes and reads through random members. Returns the number of judged reads.
pub(super) async fn work(
    namespace: Namespace,
    space: Arc<SwitchedSpace>,
    [mut writer, reader, other]: [Task; 3],
    exceptions: Exceptions,
) -> Result<usize, String> {
    let (namespace, acknowledged) = (namespace.timeout(Duration::from_secs(1)), Mutex::new(Vec::new()));
    let write = async {
        while writer.pause(300).await {
            let copies = writer.rng.random_range(0..3);
            let written = writer.on_any_member(&namespace, &space).copies(copies).put(KEY, "").await;
            acknowledged.lock().extend(written.map(|stamp| (Instant::now(), stamp)));
        }
    };
    let [one, other] = [reader, other].map(|task| read(&namespace, &space, task, &acknowledged, exceptions));
    let ((), one, other) = futures::join!(write, one, other);
    Ok(one? + other?)
}

async fn read(
    namespace: &Namespace,
    space: &SwitchedSpace,
    mut task: Task,
    acknowledged: &Mutex<Vec<(Instant, Stamp)>>,
    exceptions: Exceptions,
) -> Result<usize, String> {
    let mut judged = 0;
    while task.pause(300).await {
        let bound = Duration::from_millis(task.rng.random_range(500..2000));
        let level = [Freshness::Default, Freshness::Quorum, Freshness::IfPossible, Freshness::Within(bound)]
            .choose(&mut task.rng)
            .copied()
            .unwrap_or_default();
        let (reading, began) = (task.on_any_member(namespace, space).freshness(level).track_age(), Instant::now());
        let Ok((found, epoch)) = reading.get_with_epoch(KEY).await else { continue };
        let allowed = match (level, reading.age()) {
            (_, Age::Current) => Duration::ZERO,
            (Freshness::Within(bound), Age::AtMost(age)) => age.min(bound),
            (Freshness::Default | Freshness::IfPossible, Age::AtMost(age)) => exceptions.clocks.longest(age),
            (Freshness::Default | Freshness::IfPossible, Age::Unknown) => continue,
            (_, age) => return Err(format!("a read with {level:?} is {age}")),
        };
        let is_due = |(at, stamp): &&(Instant, Stamp)| {
            *at + allowed < began && !(exceptions.exclusions && stamp.epoch < epoch)
        };
        let due = acknowledged.lock().iter().filter(is_due).map(|(_, stamp)| *stamp).max();
        if found.as_ref().map(|found| found.stamp) < due {
            return Err(format!(
                "a read with {level:?} in epoch {epoch} is {}, but has {found:?} instead of {due:?}",
                reading.age()
            ));
        }
        judged += 1;
    }
    Ok(judged)
}
