//! Tests that compare the metrics of a node with the texts that name them: the tables of
//! `docs/monitoring.md`, the alerts and the dashboard.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_engine_eventual::{Metrics as EventualMetrics, NodeGossip, ReplicaGossip};
use duet_engine_strong::Metrics as StrongMetrics;
use duet_proto::{
    Boot, ClusterName, Consistency, DataRequest, Digest, Epoch, EventualStatus, GroupRole, Hlc, MemberProgress, Mode,
    Mutation, NamespaceId, NamespaceInfo, NamespaceName, NamespaceStatus, NodeId, NodeStatus, Op, PeerStatus, Phase,
    QuorumHealth, Request, deferred::OutboxStatus, sites::Contact,
};
use duet_router::Metrics as SwitchMetrics;
use duet_store::{
    Committer, NodeClock, SystemClock,
    rocks::{RocksOptions, RocksStore},
};
use duet_transport::{CertificateAuthority, Identity, Refusal, Stats, Tls, Validity};

use crate::{
    certificates::Certificates,
    clocks::ClockMetrics,
    metrics::{Backlog, Busy, Conflicts, Deferred, Drivers, Durable, Metrics, Placement, Pressure, Seen, Teams},
};

/// A metric: its type, its labels, and the possible values of the labels in [`LISTED`].
#[derive(Debug, Default, PartialEq, Eq)]
struct Shape {
    kind: String,
    labels: BTreeSet<String>,
    values: BTreeSet<String>,
}

/// Labels whose possible values are listed in the tables.
const LISTED: &[&str] = &["event", "state", "lane", "direction", "result", "certificate", "op", "engine", "quota"];

/// Labels that Prometheus adds to every metric. A metric with a label of the same name would be
/// queried as `exported_…`.
const SCRAPED: [&str; 2] = ["job", "instance"];

fn file(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

fn replica(name: &str, eventual: Option<EventualStatus>) -> NamespaceStatus {
    let member =
        MemberProgress { node: NodeId(2), matched: 8, lag: 3, active: true, snapshot: false, learner: false };
    NamespaceStatus {
        id: NamespaceId(1),
        name: name.parse().unwrap(),
        mode: if eventual.is_some() { Mode::Eventual } else { Mode::Strong },
        epoch: Epoch(1),
        phase: Phase::Stable,
        role: GroupRole::Leader,
        quorum: QuorumHealth::Healthy,
        term: 1,
        leader: None,
        last: 1,
        committed: 1,
        applied: 1,
        first: 1,
        keys: 1,
        tombstones: 1,
        digest: Digest::default(),
        members: vec![member],
        eventual,
    }
}

/// Returns a request to a namespace.
pub(crate) fn asks(namespace: &str, op: Op) -> Request {
    Request::Data(DataRequest {
        options: Default::default(),
        namespace: namespace.parse().unwrap(),
        epoch: Epoch(1),
        op,
        attempt: None,
        tokens: Vec::new(),
        consistency: Consistency::Local,
    })
}

fn tls() -> Tls {
    let cluster: ClusterName = "c".parse().unwrap();
    let mut authority = CertificateAuthority::generate(&cluster, Validity::days(10)).unwrap();
    let node = authority.issue(&Identity::node(cluster, NodeId(7)), Validity::days(10), &[]).unwrap();
    Tls::from_pem(authority.cert().as_bytes(), node.cert.as_bytes(), node.key.as_bytes()).unwrap()
}

/// Returns the metrics of a node that has a value for every metric.
fn text() -> String {
    let mut metrics = Metrics::new("1.2.3", "abc", 7, "c");
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(RocksStore::open(dir.path(), &RocksOptions::default()).unwrap());
    let committer = Committer::start_task(store.clone(), || Duration::ZERO);
    metrics.collect(Durable { store: store.clone(), committer });
    let clock = NodeClock::new(Arc::new(SystemClock), 500);
    metrics.collect(Certificates::new(&tls(), clock.clone()));
    metrics.collect(ClockMetrics(clock));
    metrics.collect(Busy(|| Drivers { strong: vec![7, 9], strong_apply: vec![3, 0], eventual: vec![7] }));
    metrics.collect(Placement(duet_router::Metrics::default));
    metrics.collect(Pressure::default());
    metrics.collect(Conflicts(|| vec![("carts".parse().unwrap(), 1)]));
    metrics.collect(Deferred(|| {
        let namespace = "orders".parse().unwrap();
        let outbox = OutboxStatus { namespace, accepts: true, waiting: 1, refused: 1, bytes: 9, oldest_ms: Some(1) };
        Some(Backlog { now_ms: 9, cut_off_since_ms: Some(1), outboxes: vec![outbox] })
    }));
    metrics.collect(crate::metrics::Sites(|| {
        let report = Default::default();
        let contact = Contact { site: "shop-1".into(), first_ms: 1, last_ms: 1, is_connected: true, report };
        Some((vec![contact], Some(Default::default())))
    }));
    metrics.collect(Teams(|| {
        let quota = duet_proto::Quota { bytes: Some(9), keys: Some(9), requests: None, watches: Some(9) };
        let amount = Some(duet_proto::Amount { bytes: Some(1), ..Default::default() });
        let namespace = "orders".parse().unwrap();
        let terms = duet_proto::NamespacePolicy { quota, ..Default::default() };
        let usage = duet_proto::Usage { namespace, terms, amount, watches: 1, unrecorded: false };
        let storage = duet_proto::Storage {
            namespace: usage.namespace.clone(),
            quota: Some(9),
            disk: Some(1),
            hidden: Default::default(),
        };
        (Default::default(), vec![usage], vec![storage])
    }));
    for op in [Op::Get { key: Bytes::from_static(b"k") }, Op::Write { mutation: Mutation::delete("k") }] {
        let asked = metrics.requests.asked(&asks("orders", op), |_| true);
        metrics.requests.answered(&asked, None, Duration::from_millis(1));
    }
    let eventual = EventualStatus { frontier: vec![(NodeId(2), Hlc::from_millis(1))], ..EventualStatus::default() };
    let orders: NamespaceName = "orders".parse().unwrap();
    let status = NodeStatus {
        namespaces: vec![replica("carts", Some(eventual)), replica("orders", None)],
        expected: vec![(orders.clone(), Mode::Strong)],
        ..NodeStatus::default()
    };
    let word =
        ReplicaGossip { epoch: Epoch(1), mode: Mode::Eventual, frontier: 0, digest: Digest::default(), lag_ms: 1 };
    let word = NodeGossip {
        alive: true,
        machine: None,
        boot: Boot(1),
        namespaces: BTreeMap::from([(NamespaceId(1), word)]),
    };
    let catalog = [NamespaceInfo {
        id: NamespaceId(1),
        name: orders.clone(),
        mode: Mode::Strong,
        epoch: Epoch(1),
        phase: Phase::Stable,
        members: vec![],
        copies: 1,
        leader: None,
    }];
    let seen = Seen {
        ready: true,
        disk_reserve: 0,
        hlc_drift_ms: 0,
        status: &status,
        sizes: &status.namespaces.iter().map(|namespace| (namespace.id, 1)).collect(),
        catalog: &catalog,
        late: &[(orders, 5)],
        strong: &StrongMetrics::default(),
        eventual: &EventualMetrics::default(),
        switches: &SwitchMetrics::default(),
        gossip: &BTreeMap::from([(NodeId(3), word)]),
        transport: &Stats {
            refusals: BTreeMap::from([(Refusal::Aged, 1)]),
            paths: vec![PeerStatus { node: NodeId(3), connected: true, ..PeerStatus::default() }],
            ..Stats::default()
        },
    };
    metrics.render(&seen).unwrap()
}

/// Reads the metrics in the output of `/metrics`, under the names that queries use.
fn shown(text: &str) -> BTreeMap<String, Shape> {
    let mut kinds = BTreeMap::new();
    let mut shapes: BTreeMap<String, Shape> = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            kinds.insert(name.to_owned(), kind.to_owned());
        }
        if line.starts_with('#') {
            continue;
        }
        let (name, rest) = line.split_once(['{', ' ']).unwrap();
        let labels = if line.contains('{') { rest.split_once('}').unwrap().0 } else { "" };
        let histogram = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        let histogram = histogram.filter(|base| kinds.get(*base).is_some_and(|kind| kind == "histogram"));
        let name = histogram.unwrap_or(name);
        let base = [name, name.strip_suffix("_total").unwrap_or(name), name.strip_suffix("_info").unwrap_or(name)];
        let kind = base.iter().find_map(|base| kinds.get(*base)).unwrap_or_else(|| panic!("{line} has no type"));
        let shape = shapes.entry(name.to_owned()).or_default();
        shape.kind.clone_from(kind);
        for (label, value) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
            if label != "le" {
                shape.labels.insert(label.to_owned());
            }
            if LISTED.contains(&label) {
                shape.values.insert(value.trim_matches('"').to_owned());
            }
        }
    }
    shapes
}

/// Returns the texts between backticks.
fn quoted(text: &str) -> BTreeSet<String> {
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the metrics in the tables of `docs/monitoring.md`, with their units.
fn documented() -> BTreeMap<String, (Shape, String)> {
    let mut rows = BTreeMap::new();
    for line in file("docs/monitoring.md").lines().filter(|line| line.starts_with("| `duet_")) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [name, kind, unit, labels, meaning] = cells[..] else { panic!("{line} must have five cells") };
        let labels = quoted(labels);
        let listed = LISTED.iter().any(|label| labels.contains(*label));
        let values = if listed { quoted(meaning) } else { BTreeSet::new() };
        let name = name.trim_matches('`').to_owned();
        let row = (Shape { kind: kind.to_owned(), labels, values }, unit.to_owned());
        assert!(rows.insert(name, row).is_none(), "{line} has the same metric as an earlier row");
    }
    rows
}

/// Returns the metrics that the queries in a text use.
fn named(text: &str, all: &BTreeMap<String, Shape>) -> BTreeSet<String> {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = text.split(|c| !word(c)).filter(|word| word.starts_with("duet_"));
    let base = |word: &str| {
        let histogram = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| word.strip_suffix(suffix));
        histogram
            .filter(|base| all.get(*base).is_some_and(|shape| shape.kind == "histogram"))
            .unwrap_or(word)
            .to_owned()
    };
    words.map(base).collect()
}

#[tokio::test]
async fn the_tables_match_the_metrics() {
    let shown = shown(&text());
    let documented = documented();
    let names = |of: BTreeSet<&String>, but: BTreeSet<&String>| of.difference(&but).map(|n| n.to_string()).collect();
    let missing: Vec<String> = names(shown.keys().collect(), documented.keys().collect());
    let gone: Vec<String> = names(documented.keys().collect(), shown.keys().collect());
    assert!(
        missing.is_empty() && gone.is_empty(),
        "not in docs/monitoring.md: {missing:?}; in the tables, but not in the output: {gone:?}"
    );
    for (name, (row, unit)) in &documented {
        assert_eq!(row, &shown[name], "{name}: the table differs from the metric");
        assert!(
            !SCRAPED.iter().any(|label| row.labels.contains(*label)),
            "{name} has a label that Prometheus sets itself"
        );
        let expected = ["seconds", "bytes"].into_iter().find(|unit| name.contains(&format!("_{unit}"))).unwrap_or("");
        assert_eq!(unit, expected, "the unit of {name}");
    }
}

#[tokio::test]
async fn alerts_and_dashboard_use_existing_metrics() {
    let shown = shown(&text());
    for path in [
        "packaging/prometheus/duet.rules.yml",
        "packaging/prometheus/duet.rules.test.yml",
        "packaging/grafana/duet.json",
    ] {
        let named = named(&file(path), &shown);
        assert!(named.len() > 10, "{path} names {named:?}");
        let unknown: Vec<&String> = named.iter().filter(|name| !shown.contains_key(*name)).collect();
        assert!(unknown.is_empty(), "{path} names {unknown:?}, but no node has these metrics");
    }
}

/// Returns the values of a key in a file with lines of the form `key: value`.
fn values<'a>(text: &'a str, key: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.trim().trim_start_matches("- ").strip_prefix(key)).map(str::trim).collect()
}

#[test]
fn each_alert_has_a_description_and_two_tests() {
    let rules = file("packaging/prometheus/duet.rules.yml");
    let tests = file("packaging/prometheus/duet.rules.test.yml");
    let alerts = values(&rules, "alert:");
    assert!(alerts.len() > 15, "{alerts:?}");
    assert_eq!(alerts.iter().collect::<BTreeSet<_>>().len(), alerts.len(), "two alerts have the same name");
    for (at, block) in rules.split("- alert:").skip(1).enumerate() {
        for key in ["expr:", "severity:", "summary:", "description:"] {
            assert_eq!(values(block, key).len(), 1, "{key} of {}", alerts[at]);
        }
        let severity = values(block, "severity:")[0];
        assert!(["warning", "critical"].contains(&severity), "{}: {severity}", alerts[at]);
    }
    let mut tested: BTreeMap<&str, [bool; 2]> = BTreeMap::new();
    for case in tests.split("- expr: 'ALERTS{alertname=\"").skip(1) {
        let (name, rest) = case.split_once('"').unwrap();
        let is_silent = rest.lines().nth(2).is_some_and(|line| line.trim() == "exp_samples: []");
        tested.entry(name).or_default()[usize::from(is_silent)] = true;
    }
    for alert in &alerts {
        assert_eq!(
            tested.get(alert),
            Some(&[true; 2]),
            "{alert} needs a test in which it fires, and one in which it does not"
        );
    }
    assert_eq!(tested.len(), alerts.len(), "there are tests of alerts that do not exist");
}

/// Prometheus would print nothing in the place of a label that the alert does not have.
#[tokio::test]
async fn alerts_use_existing_labels() {
    let shown = shown(&text());
    let rules = file("packaging/prometheus/duet.rules.yml");
    for block in rules.split("- alert:").skip(1) {
        let expr = values(block, "expr:")[0];
        let scraped = SCRAPED.map(str::to_owned);
        let has: BTreeSet<String> = match expr.split_once("by (").and_then(|(_, rest)| rest.split_once(')')) {
            Some((labels, _)) => labels.split(", ").map(str::to_owned).collect(),
            None => named(expr, &shown).iter().flat_map(|name| shown[name].labels.clone()).chain(scraped).collect(),
        };
        for label in block.split("$labels.").skip(1).filter_map(|rest| rest.split(' ').next()) {
            assert!(has.contains(label), "the alert has no label {label}: {block}");
        }
    }
}
