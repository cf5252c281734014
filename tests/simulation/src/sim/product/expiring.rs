//! Clients whose values end, by a lifetime or with a lease. A value that replaces such a value must stay.

use std::time::Duration;

use duet_client::Namespace;
use rand::RngExt;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use super::{LoneStart, ProductPlan, RECOVERY, Task, model::Outcome};

/// A lifetime that outlasts the run.
pub(super) const LONG: Duration = Duration::from_secs(100 * 3600);
/// A lifetime that outlasts most faults of a run.
const FIRST: Duration = Duration::from_secs(25);
/// The part by which the time of the cluster may be faster or slower while it is corrected.
const CORRECTION: f64 = 0.05;
/// The greatest difference between the times of two nodes.
const DIFFERENCE: Duration = Duration::from_millis(600);
/// The time for which a value may be late in a namespace that takes writes.
const LATE: Duration = Duration::from_secs(1);
/// A write that takes longer shows that the namespace is disturbed.
const PROMPT: Duration = Duration::from_millis(300);

/// The precision of the cluster's time.
#[derive(Clone, Copy)]
pub(super) struct Precision {
    /// The part by which it may be faster or slower.
    error: f64,
    /// The time for which a node that has started alone may keep an older value beyond its end.
    lag: Duration,
}

impl Precision {
    pub(super) fn of(plan: &ProductPlan) -> Precision {
        let drift_ppm = plan.drift_ppm.iter().map(|ppm| ppm.abs()).max().unwrap_or(0);
        Precision { error: CORRECTION + drift_ppm as f64 / 1e6, lag: plan.base.work }
    }

    /// Returns the longest real time that two nodes may take for this one.
    pub(super) fn longest(self, time: Duration) -> Duration {
        time.div_f64(1.0 - self.error) + DIFFERENCE
    }

    fn shortest(self, time: Duration) -> Duration {
        time.mul_f64(1.0 - self.error).saturating_sub(DIFFERENCE)
    }
}

/// Writes values, and follows each of them to its end.
pub(super) async fn to_their_ends(
    namespace: Namespace,
    mut task: Task,
    precision: Precision,
) -> Result<usize, String> {
    let (mut values, mut ended) = (JoinSet::new(), 0);
    while task.pause(800).await {
        let (key, lifetime) = (task.new_key("timed"), Duration::from_millis(task.rng.random_range(2000..7000)));
        let lifetime = if values.is_empty() { FIRST } else { lifetime };
        task.model.note(&key, None, Outcome::Done);
        values.spawn(follow(namespace.clone(), key, lifetime, precision, task.lone_start.clone()));
    }
    while let Some(value) = values.join_next().await {
        ended += usize::from(value.map_err(|error| format!("a client ended badly: {error}"))??);
    }
    Ok(ended)
}

/// Writes a value, and checks that it is there for its lifetime and not much longer. Returns whether it was written.
async fn follow(
    namespace: Namespace,
    key: String,
    lifetime: Duration,
    precision: Precision,
    lone_start: LoneStart,
) -> Result<bool, String> {
    let called = Instant::now();
    let Ok(stamp) = namespace.put_for(key.clone(), "x", lifetime).await else { return Ok(false) };
    let value = format!("{key} in {} was written for {lifetime:?} with {stamp}", namespace.name());
    let written = Instant::now();
    let early = called + precision.shortest(lifetime);
    while Instant::now() < early {
        // A read that a fault delays beyond the end of the value proves nothing.
        if let Ok(Ok(None)) = timeout_at(early, namespace.get(key.clone())).await {
            return Err(format!("{value}, but is gone after {:?} in epoch {}", written.elapsed(), namespace.epoch()));
        }
        sleep(Duration::from_millis(700)).await;
    }

    sleep_until(written + precision.longest(lifetime)).await;
    let mut has_waited = lone_start.has_happened();
    if has_waited {
        sleep(precision.lag).await;
    }
    let mut serves_since = Instant::now();
    while written.elapsed() < lifetime + RECOVERY {
        let asked = Instant::now();
        let epoch = namespace.epoch();
        let found = namespace.get(key.clone()).await;
        if matches!(found, Ok(None)) {
            return Ok(true);
        }
        // This write needs a quorum and the time of the cluster, as an expiry does.
        let probe = namespace.put_for("timed/probe", "", Duration::from_millis(1)).await;
        if found.is_err() || probe.is_err() || asked.elapsed() > PROMPT || namespace.epoch() != epoch {
            serves_since = Instant::now();
        } else if asked > serves_since + LATE {
            if std::mem::replace(&mut has_waited, true) || !lone_start.has_happened() {
                break;
            }
            sleep(precision.lag).await;
        }
        sleep(PROMPT / 3).await;
    }
    Err(format!("{value}, but is there after {:?}", written.elapsed()))
}

/// Writes values with lifetimes. Returns the number of acknowledged ones.
pub(super) async fn with_lifetimes(namespace: Namespace, mut task: Task) -> Result<usize, String> {
    let mut written = 0;
    while task.pause(400).await {
        let key = task.new_key("lifetime");
        for value in ["first", "second"] {
            let short = Duration::from_millis(task.rng.random_range(50..2000));
            let lifetime = [Some(short), Some(short), Some(LONG), None][task.rng.random_range(0..4)];
            let answer = match lifetime {
                Some(lifetime) => namespace.put_for(key.clone(), value, lifetime).await,
                None => namespace.put(key.clone(), value).await,
            };
            task.model.note(&key, (lifetime != Some(short)).then_some(value), Outcome::of(&answer));
            written += usize::from(answer.is_ok() && lifetime.is_some());
            sleep(short / 8).await;
        }
    }
    Ok(written)
}

/// Writes values with leases, which it then revokes or abandons. Returns the number of acknowledged values.
pub(super) async fn with_leases(namespace: Namespace, mut task: Task) -> Result<usize, String> {
    let mut written = 0;
    while task.pause(300).await {
        let lease = namespace.lease(Duration::from_secs(2)).await;
        let Some(lease) = task.refusals.judge("a lease", lease)? else { continue };
        for _ in 0..3 {
            let key = task.new_key("lease");
            let answer = lease.put(key.clone(), "leased").await;
            task.model.note(&key, None, Outcome::of(&answer));
            written += usize::from(answer.is_ok());
            let goes_on = task.pause(600).await;
            if answer.is_ok() && matches!(namespace.get(key.clone()).await, Ok(None)) && !lease.is_lost() {
                return Err(format!("{key} is gone, although the holder of its lease renews it"));
            }
            if goes_on && task.rng.random() {
                let answer = namespace.put(key.clone(), "free").await;
                task.model.note(&key, Some("free"), Outcome::of(&answer));
            }
        }
        if task.rng.random() {
            // If this fails, the lease ends by itself.
            drop(lease.revoke().await);
        }
    }
    Ok(written)
}
