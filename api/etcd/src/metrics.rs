//! The metrics of a namespace under the names that etcd has, for its dashboards and alerts. Names without a counterpart
//! in Duet are left out. The metrics of the whole node have an address of their own.

use std::{
    collections::{BTreeMap, HashMap},
    fmt, fs,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, text::encode_registry},
    metrics::MetricType::{self, Counter, Gauge},
    registry::Registry,
};
use tonic::Code;

use crate::{
    cluster::VERSION,
    header::number,
    namespace::EtcdNamespace,
    service::Api,
    wire::{DESCRIPTORS, etcdserverpb::StatusResponse},
};

/// The codes of gRPC, as its metrics name them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The methods by their paths.
static METHODS: LazyLock<HashMap<String, Method>> = LazyLock::new(|| {
    let methods = DESCRIPTORS.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let method = |(at, method): (usize, prost_reflect::MethodDescriptor)| {
        let service = method.parent_service().full_name().to_owned();
        let name = method.name().to_owned();
        let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
            (false, false) => "unary",
            (true, false) => "client_stream",
            (false, true) => "server_stream",
            (true, true) => "bidi_stream",
        };
        let read = service == "etcdserverpb.KV" && name == "Range";
        (format!("/{service}/{name}"), Method { at, service, name, kind, read })
    };
    methods.enumerate().map(method).collect()
});

/// A method of a gRPC service.
#[derive(Debug)]
pub(crate) struct Method {
    at: usize,
    service: String,
    name: String,
    kind: &'static str,
    read: bool,
}

impl Method {
    /// Returns the method with a path.
    pub(crate) fn of(path: &str) -> Option<&'static Method> {
        METHODS.get(path)
    }

    /// Returns whether the method has one request and one answer.
    pub(crate) fn is_unary(&self) -> bool {
        self.kind == "unary"
    }

    /// Returns whether the method reads keys, and does nothing else.
    pub(crate) fn is_read(&self) -> bool {
        self.read
    }
}

/// The counters of all connections that select the same namespace.
#[derive(Debug)]
pub(crate) struct Counts {
    methods: Vec<Calls>,
    received: AtomicU64,
    sent: AtomicU64,
    /// The results of `/health`: successes and failures.
    health: [AtomicU64; 2],
    checks: Mutex<BTreeMap<[&'static str; 2], Checked>>,
    leaders: Mutex<Leaders>,
}

/// The calls of a method: those that have begun, and those that have ended with each code.
#[derive(Debug, Default)]
struct Calls {
    begun: AtomicU64,
    ended: [AtomicU64; CODES.len()],
}

/// The results of a check: the last one, and the number of successes and failures.
#[derive(Clone, Copy, Debug, Default)]
struct Checked {
    good: bool,
    successes: u64,
    failures: u64,
}

/// Terms of different epochs are further apart than that.
const NEW_EPOCH: u64 = 1 << 32;

/// The last known term, and the leaders until then.
#[derive(Clone, Copy, Debug, Default)]
struct Leaders {
    term: u64,
    seen: u64,
}

impl Default for Counts {
    fn default() -> Counts {
        Counts {
            methods: METHODS.values().map(|_| Calls::default()).collect(),
            received: AtomicU64::default(),
            sent: AtomicU64::default(),
            health: Default::default(),
            checks: Mutex::default(),
            leaders: Mutex::default(),
        }
    }
}

impl Counts {
    /// Counts the beginning of a call.
    pub(crate) fn begin(self: &Arc<Counts>, method: &'static Method) -> Call {
        self.methods[method.at].begun.fetch_add(1, Relaxed);
        Call { counts: self.clone(), method, ended: false }
    }

    /// Counts bytes of a request.
    pub(crate) fn received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts a request for `/health`.
    pub(crate) fn health(&self, good: bool) {
        self.health[usize::from(!good)].fetch_add(1, Relaxed);
    }

    /// Counts a check of `/livez` or `/readyz`.
    pub(crate) fn check(&self, kind: &'static str, name: &'static str, good: bool) {
        let mut checks = self.checks.lock();
        let checked = checks.entry([kind, name]).or_default();
        checked.good = good;
        *(if good { &mut checked.successes } else { &mut checked.failures }) += 1;
    }

    /// Returns the number of leaders that this node has seen. Each has a term of its own.
    fn leaders(&self, term: u64) -> u64 {
        let mut leaders = self.leaders.lock();
        leaders.seen += match term.checked_sub(leaders.term) {
            Some(more) if more < NEW_EPOCH => more,
            // The first term that this node sees, or one of another epoch.
            _ => 1,
        };
        leaders.term = term;
        leaders.seen
    }
}

/// A call that is under way.
#[derive(Debug)]
pub(crate) struct Call {
    counts: Arc<Counts>,
    method: &'static Method,
    ended: bool,
}

impl Call {
    /// Counts bytes of the answer.
    pub(crate) fn sent(&self, bytes: usize) {
        self.counts.sent.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts the end of the call.
    pub(crate) fn end(&mut self, code: Code) {
        if !std::mem::replace(&mut self.ended, true) {
            self.counts.methods[self.method.at].ended[code as usize].fetch_add(1, Relaxed);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// Returns the metrics in the text format of Prometheus. Without a namespace, they are only those of the calls and of the
/// process.
pub(crate) async fn text(api: &Api, namespace: Option<&EtcdNamespace>, counts: &Counts) -> String {
    let mut samples = Samples::default();
    let status = match namespace {
        Some(namespace) => api.status(namespace).await.ok(),
        None => None,
    };
    if let (Some(namespace), Some(status)) = (namespace, &status) {
        of_namespace(&mut samples, namespace, status, counts);
    }
    let minor = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
    for (name, label, version) in
        [("etcd_server_version", "server_version", VERSION), ("etcd_cluster_version", "cluster_version", minor)]
    {
        let help = format!("The version of etcd's API, in the label '{label}'.");
        samples.add(name, Gauge, &help, [(vec![(label, version.into())], 1)]);
    }
    of_calls(&mut samples, counts);
    of_process(&mut samples);
    samples.into_text().unwrap_or_default()
}

fn of_namespace(samples: &mut Samples, namespace: &EtcdNamespace, status: &StatusResponse, counts: &Counts) {
    let own = status.header.as_ref().map_or(0, |header| header.member_id);
    let led = namespace.in_contact() && status.leader != 0;
    let revision = status.header.as_ref().map_or(0, |header| header.revision);
    let gauges: [(&str, &str, i64); 8] = [
        ("etcd_server_has_leader", "Whether a leader exists.", led.into()),
        ("etcd_server_is_leader", "Whether this member is the leader.", (led && status.leader == own).into()),
        ("etcd_server_is_learner", "Whether this member is a learner.", status.is_learner.into()),
        ("etcd_mvcc_db_total_size_in_bytes", "The size of the data.", status.db_size),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "The size of the data in use.", status.db_size_in_use),
        ("etcd_server_quota_backend_bytes", "The size that the data may have.", status.db_size_quota),
        ("etcd_debugging_mvcc_current_revision", "The present revision.", revision),
        (
            "etcd_server_proposals_applied_total",
            "The log entries that were applied.",
            number(status.raft_applied_index),
        ),
    ];
    for (name, help, value) in gauges {
        samples.add(name, Gauge, help, [(Vec::new(), value)]);
    }
    let committed = [(Vec::new(), status.raft_index)];
    samples.add("etcd_server_proposals_committed_total", Gauge, "The log entries that were committed.", committed);
    let leaders = [(Vec::new(), counts.leaders(status.raft_term))];
    samples.add("etcd_server_leader_changes_seen_total", Counter, "The leaders that this member has seen.", leaders);
    let id = [(vec![("server_id", format!("{own:x}"))], 1)];
    samples.add("etcd_server_id", Gauge, "The member. 1 for label 'server_id' with its id in hexadecimal.", id);
}

fn of_calls(samples: &mut Samples, counts: &Counts) {
    let count = |count: &AtomicU64| count.load(Relaxed);
    let mut methods: Vec<&Method> = METHODS.values().collect();
    methods.sort_by_key(|method| method.at);
    let labels = |method: &Method| {
        let Method { service, name, kind, .. } = method;
        vec![("grpc_method", name.clone()), ("grpc_service", service.clone()), ("grpc_type", (*kind).into())]
    };
    let begun = methods.iter().map(|method| (labels(method), count(&counts.methods[method.at].begun)));
    samples.add("grpc_server_started_total", Counter, "The calls that have begun.", begun);
    let ended = methods.iter().flat_map(|method| {
        let ended = CODES.iter().zip(&counts.methods[method.at].ended);
        let ended = ended.map(move |(code, ended)| (*code, count(ended)));
        let used = ended.filter(|(code, ended)| *ended > 0 || *code == "OK");
        used.map(move |(code, ended)| ([vec![("grpc_code", code.into())], labels(method)].concat(), ended))
    });
    samples.add("grpc_server_handled_total", Counter, "The calls that have ended.", ended);
    for (name, help, total) in [
        ("etcd_network_client_grpc_received_bytes_total", "The bytes that clients have sent.", &counts.received),
        ("etcd_network_client_grpc_sent_bytes_total", "The bytes that were sent to clients.", &counts.sent),
        ("etcd_server_health_success", "The successful requests for /health.", &counts.health[0]),
        ("etcd_server_health_failures", "The failed requests for /health.", &counts.health[1]),
    ] {
        samples.add(name, Counter, help, [(Vec::new(), count(total))]);
    }
    let checks = counts.checks.lock().clone();
    let labels = |[kind, name]: &[&str; 2]| vec![("name", (*name).to_owned()), ("type", (*kind).to_owned())];
    let last = checks.iter().map(|(check, checked)| (labels(check), u64::from(checked.good)));
    samples.add("etcd_server_healthcheck", Gauge, "The last result of each check.", last);
    let all = checks.iter().flat_map(|(check, checked)| {
        let results = [("error", checked.failures), ("success", checked.successes)];
        results.map(|(status, count)| ([labels(check), vec![("status", status.into())]].concat(), count))
    });
    samples.add("etcd_server_healthchecks_total", Counter, "The results of each check.", all);
}

/// Adds what every client library of Prometheus tells of its process.
fn of_process(samples: &mut Samples) {
    let field = |path: &str, name: &str| -> Option<u64> {
        let text = fs::read_to_string(path).ok()?;
        text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
    };
    let open = fs::read_dir("/proc/self/fd").map(|files| files.count() as u64).ok();
    for (name, help, value) in [
        (
            "process_resident_memory_bytes",
            "The resident memory.",
            field("/proc/self/status", "VmRSS:").map(|size| size << 10),
        ),
        ("process_open_fds", "The open file descriptors.", open),
        ("process_max_fds", "The most open file descriptors.", field("/proc/self/limits", "Max open files")),
    ] {
        samples.add(name, Gauge, help, value.map(|value| (Vec::new(), value)));
    }
}

type Labels = Vec<(&'static str, String)>;

/// The values of all metrics at one time.
#[derive(Debug, Default)]
struct Samples(Vec<Metric>);

#[derive(Debug)]
struct Metric {
    name: &'static str,
    kind: MetricType,
    help: String,
    values: Vec<(Labels, i64)>,
}

impl Samples {
    /// Adds a metric with a value for each set of labels.
    fn add<T: TryInto<i64>>(
        &mut self,
        name: &'static str,
        kind: MetricType,
        help: &str,
        values: impl IntoIterator<Item = (Labels, T)>,
    ) {
        let values = values.into_iter().map(|(labels, value)| (labels, value.try_into().unwrap_or(i64::MAX)));
        self.0.push(Metric { name, kind, help: help.into(), values: values.collect() });
    }

    fn into_text(self) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(self));
        encode_registry(&mut text, &registry).map(|()| text)
    }
}

impl Collector for Samples {
    /// Encodes each value as a gauge, whatever its type: the library would append `_total` to the name of a counter,
    /// and the names are etcd's.
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        for Metric { name, kind, help, values } in self.0.iter().filter(|metric| !metric.values.is_empty()) {
            let mut metric = out.encode_descriptor(name, help, None, *kind)?;
            for (labels, value) in values {
                match labels.is_empty() {
                    true => metric.encode_gauge(value)?,
                    false => metric.encode_family(labels)?.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_with_their_ends() {
        let counts = Arc::new(Counts::default());
        let range = Method::of("/etcdserverpb.KV/Range").unwrap();
        assert!(range.is_read() && range.is_unary());
        counts.begin(range).end(Code::OutOfRange);
        drop(counts.begin(range));
        let watch = Method::of("/etcdserverpb.Watch/Watch").unwrap();
        assert!(!watch.is_read() && !watch.is_unary());
        let _open = counts.begin(watch);
        let mut samples = Samples::default();
        of_calls(&mut samples, &counts);
        let text = samples.into_text().unwrap();
        let range = "grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        let watch = "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
        for line in [
            "# TYPE grpc_server_started_total counter".to_owned(),
            "etcd_server_health_success 0".to_owned(),
            format!("grpc_server_started_total{{{range}}} 2"),
            format!("grpc_server_handled_total{{grpc_code=\"OutOfRange\",{range}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{range}}} 1"),
            format!("grpc_server_started_total{{{watch}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{watch}}} 0"),
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn each_term_has_a_leader() {
        let counts = Counts::default();
        let epoch = 1 << 40;
        let terms = [epoch + 7, epoch + 7, epoch + 9, 2 * epoch + 1, epoch + 9];
        assert_eq!(terms.map(|term| counts.leaders(term)), [1, 1, 3, 4, 5]);
    }
}
