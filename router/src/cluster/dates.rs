//! Lets the dates of the cluster follow its wall clocks, while its time continues evenly. `specs/clocks.md` has the rules.

use std::time::Duration;

use duet_proto::{ClockStep, Error, Level, SMALLEST_STEP_MS, audit::AuditEvent, planted_bug, readable::clock_change};
use tokio::time::{Instant, timeout};

use super::{Cluster, audit, voters};
use crate::catalog::plan::dates;

/// The pause between two looks at the clocks.
const PAUSE: Duration = Duration::from_secs(1);
/// Clocks that are wrong for a shorter time cause no step.
const LASTING: Duration = Duration::from_secs(10);

/// Gives the node's clock the steps of the catalog. The catalog's leader also notes new ones. Runs until the router ends.
pub(crate) async fn run(cluster: &Cluster) -> Error {
    let mut noticed: Option<(ClockStep, Instant)> = None;
    loop {
        let changed = cluster.catalog.view.changed();
        tokio::pin!(changed);
        changed.as_mut().enable();
        follow_catalog(cluster);

        let mut due = cluster.clock.due_step();
        planted_bug!(cluster, DatesStayWrong, due = None);
        noticed = due.map(|step| {
            let is_same = |(first, _): &(ClockStep, _)| first.offset_ms.abs_diff(step.offset_ms) <= SMALLEST_STEP_MS;
            noticed.filter(is_same).unwrap_or((step, Instant::now()))
        });
        if let Some((step, since)) = noticed
            && since.elapsed() >= LASTING
        {
            note(cluster, step).await;
        }
        timeout(PAUSE, changed).await.ok();
    }
}

/// Gives the node's clock the steps of its view.
pub(crate) fn follow_catalog(cluster: &Cluster) {
    // A site has the time of its centre, and gets the steps from there.
    if cluster.config.uplink.is_none() {
        cluster.clock.set_steps(cluster.view().clock_steps());
    }
}

async fn note(cluster: &Cluster, step: ClockStep) {
    let view = cluster.view();
    if view.cluster_level().level < Level::NEWEST || voters::led_group(cluster).is_none() {
        return;
    }
    let change = clock_change(step.offset_ms.saturating_sub(view.clock_steps().last().offset_ms));
    let event = audit::own_event(cluster, None, "follow clocks", format!("most clocks were set {change}"));
    let event = AuditEvent { time_ms: view.clock_steps().after(step).date_of(cluster.clock.now_ms()), ..event };
    // After a failure, the next look finds the step again.
    if let Ok(true) = audit::execute_as(cluster, &dates::follow_clocks(&view, step), event).await {
        tracing::warn!("the clocks of most nodes were set {change}; dates follow them, and TTLs keep their length");
    }
}
