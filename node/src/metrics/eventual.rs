//! Metrics of eventual namespaces: how far their replicas have converged.

use std::{fmt, sync::Arc};

use duet_proto::{EventualStatus, NamespaceStatus};
use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::{MetricType, exemplar::Exemplar},
    registry::Unit,
};

type Labels = Vec<(&'static str, String)>;
type Gauge = (&'static str, Option<Unit>, &'static str, fn(&EventualStatus) -> f64);
/// Name, help text, label and label values of a counter. A counter without a label has one value
/// with an empty name.
type Counter = (&'static str, &'static str, &'static str, &'static [(&'static str, fn(&EventualStatus) -> u64)]);

const GAUGES: &[Gauge] = &[
    ("eventual_whole", None, "1 if the replica has received its first copy and serves requests", |s| flag(s.whole)),
    ("eventual_clean", None, "1 if the replica has no writes beyond its frontier", |s| flag(s.clean)),
    ("eventual_members_version", None, "Version of the member list that the replica uses", |s| s.version as f64),
    ("eventual_copies", None, "Members that must sync a write before it is acknowledged", |s| f64::from(s.copies)),
    (
        "eventual_lag",
        Some(Unit::Seconds),
        "Age of the oldest write of this node that not every member has confirmed",
        |s| seconds(s.lag_ms),
    ),
    ("eventual_lag_writes", None, "Writes of this node that not every member has confirmed", |s| s.lag_writes as f64),
    (
        "eventual_clock_fault",
        Some(Unit::Seconds),
        "Difference between this node's clock and its peers if it is too large; above 0, writes are refused",
        |s| s.clock.map_or(0.0, |fault| seconds(fault.ahead_ms)),
    ),
];

const COUNTERS: &[Counter] = &[
    (
        "eventual_conflicts",
        "Conflicts that this member has found, by the fate of the write that arrived",
        "result",
        &[("won", |s| s.counters.conflicts_won), ("lost", |s| s.counters.conflicts_lost)],
    ),
    (
        "eventual_digest_mismatches",
        "Alarm: replicas with the same writes but different digests",
        "",
        &[("", |s| s.counters.digest_mismatches)],
    ),
    (
        "eventual_conflicting_markers",
        "Alarm: different values with the same stamp",
        "",
        &[("", |s| s.counters.conflicting_markers)],
    ),
    ("eventual_damaged_records", "Alarm: records that could not be read", "", &[("", |s| s.counters.damaged)]),
    (
        "eventual_healed_records",
        "Damaged or missing records restored from another member or replaced by a later write",
        "",
        &[("", |s| s.counters.healed)],
    ),
    (
        "eventual_stamps_refused",
        "Stamps from other members refused because they were too far ahead of this node's clock",
        "",
        &[("", |s| s.counters.clock_refused)],
    ),
    (
        "eventual_messages_refused",
        "Refused messages: sender is not a member or is in another epoch, or lacks deletes that were already \
         forgotten",
        "reason",
        &[("stranger", |s| s.counters.strangers), ("below_floor", |s| s.counters.below_floor)],
    ),
    ("eventual_push_gaps", "Pushes that arrived out of order", "", &[("", |s| s.counters.gaps)]),
    (
        "eventual_sessions",
        "Finished anti-entropy sessions, by outcome",
        "outcome",
        &[("complete", |s| s.counters.sessions), ("interrupted", |s| s.counters.interrupted)],
    ),
    ("eventual_tombstones_forgotten", "Tombstones removed", "", &[("", |s| s.counters.forgotten)]),
];

/// Values that are read when the metrics are requested.
#[derive(Clone, Default)]
pub(super) struct Convergence {
    latest: Arc<Mutex<Vec<NamespaceStatus>>>,
}

impl fmt::Debug for Convergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Convergence")
    }
}

impl Convergence {
    /// Replaces the values of all namespaces.
    pub(super) fn show(&self, namespaces: &[NamespaceStatus]) {
        let eventual = namespaces.iter().filter(|status| status.eventual.is_some()).cloned().collect();
        *self.latest.lock() = eventual;
    }
}

impl Collector for Convergence {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let latest = self.latest.lock();
        let replicas: Vec<(String, &NamespaceStatus, &EventualStatus)> =
            latest.iter().filter_map(|s| s.eventual.as_ref().map(|e| (s.name.to_string(), s, e))).collect();
        let replicas = &replicas[..];
        if replicas.is_empty() {
            return Ok(());
        }
        for (name, unit, help, value) in GAUGES {
            let samples = replicas.iter().map(|(of, _, e)| (vec![("namespace", of.clone())], value(e)));
            gauges(&mut out, name, unit.as_ref(), help, samples)?;
        }
        let help = "Writes of this node that the member has not confirmed";
        let samples = replicas.iter().flat_map(|(of, status, _)| {
            let label = move |m: u32| vec![("namespace", of.clone()), ("member", m.to_string())];
            status.members.iter().map(move |m| (label(m.node.0), m.lag as f64))
        });
        gauges(&mut out, "eventual_member_lag_writes", None, help, samples)?;
        let help = "Unix time up to which the replica has durably stored every write of the origin";
        let samples = replicas.iter().flat_map(|(of, _, e)| {
            let label = move |o: u32| vec![("namespace", of.clone()), ("origin", o.to_string())];
            e.frontier.iter().map(move |(origin, upto)| (label(origin.0), seconds(upto.millis())))
        });
        gauges(&mut out, "eventual_frontier_timestamp", Some(&Unit::Seconds), help, samples)?;
        for counter in COUNTERS {
            counters(&mut out, counter, replicas)?;
        }
        converged(&mut out, replicas)
    }
}

fn gauges(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    unit: Option<&Unit>,
    help: &str,
    samples: impl Iterator<Item = (Labels, f64)>,
) -> Result<(), fmt::Error> {
    let mut metric = out.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    for (labels, value) in samples {
        metric.encode_family(&labels)?.encode_gauge(&value)?;
    }
    Ok(())
}

fn counters(
    out: &mut DescriptorEncoder<'_>,
    (name, help, label, values): &Counter,
    replicas: &[(String, &NamespaceStatus, &EventualStatus)],
) -> Result<(), fmt::Error> {
    let mut metric = out.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (of, _, eventual) in replicas {
        for (which, value) in *values {
            let mut labels = vec![("namespace", of.clone())];
            if !label.is_empty() {
                labels.push((label, (*which).to_owned()));
            }
            let none: Option<&Exemplar<NoLabelSet, f64>> = None;
            metric.encode_family(&labels)?.encode_counter(&value(eventual), none)?;
        }
    }
    Ok(())
}

/// Encodes the histogram of the times until all members had a write of this node.
fn converged(
    out: &mut DescriptorEncoder<'_>,
    replicas: &[(String, &NamespaceStatus, &EventualStatus)],
) -> Result<(), fmt::Error> {
    let help = "Time from a write of this node until every member has confirmed it";
    let unit = Some(&Unit::Seconds);
    let mut metric = out.encode_descriptor("eventual_convergence", help, unit, MetricType::Histogram)?;
    for (of, _, eventual) in replicas {
        let buckets = super::powers(&eventual.converged_ms, 1e-3);
        let sum = seconds(eventual.converged_sum_ms);
        let count = eventual.converged_ms.iter().sum();
        let labels: Labels = vec![("namespace", of.clone())];
        metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    Ok(())
}

fn flag(set: bool) -> f64 {
    f64::from(u8::from(set))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}
