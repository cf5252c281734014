//! The metrics of a namespace under the names that etcd has, for its dashboards and alerts. Names without a counterpart
//! in Duet are left out. The metrics of the whole node have an address of their own.

use std::{
    collections::{BTreeMap, HashMap},
    fmt::{Display, Write},
    fs,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tonic::Code;

use crate::{
    cluster::VERSION,
    header::number,
    service::Api,
    space::EtcdNamespace,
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
        let (service, name) = (method.parent_service().full_name().to_owned(), method.name().to_owned());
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
pub(crate) async fn text(api: &Api, space: Option<&EtcdNamespace>, counts: &Counts) -> String {
    let mut text = Text::default();
    let status = match space {
        Some(space) => api.status(space).await.ok(),
        None => None,
    };
    if let (Some(space), Some(status)) = (space, &status) {
        of_namespace(&mut text, space, status, counts);
    }
    let minor = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
    for (name, label, version) in
        [("etcd_server_version", "server_version", VERSION), ("etcd_cluster_version", "cluster_version", minor)]
    {
        let help = format!("The version of etcd's API, in the label '{label}'.");
        text.add(name, "gauge", &help, [(format!("{label}=\"{version}\""), 1)]);
    }
    of_calls(&mut text, counts);
    of_process(&mut text);
    text.0
}

fn of_namespace(text: &mut Text, space: &EtcdNamespace, status: &StatusResponse, counts: &Counts) {
    let own = status.header.as_ref().map_or(0, |header| header.member_id);
    let led = space.in_contact() && status.leader != 0;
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
        text.add(name, "gauge", help, [(String::new(), value)]);
    }
    let committed = [(String::new(), status.raft_index)];
    text.add("etcd_server_proposals_committed_total", "gauge", "The log entries that were committed.", committed);
    let leaders = [(String::new(), counts.leaders(status.raft_term))];
    text.add("etcd_server_leader_changes_seen_total", "counter", "The leaders that this member has seen.", leaders);
    let id = [(format!("server_id=\"{own:x}\""), 1)];
    text.add("etcd_server_id", "gauge", "The member. 1 for label 'server_id' with its id in hexadecimal.", id);
}

fn of_calls(text: &mut Text, counts: &Counts) {
    let count = |count: &AtomicU64| count.load(Relaxed);
    let mut methods: Vec<&Method> = METHODS.values().collect();
    methods.sort_by_key(|method| method.at);
    let labels = |method: &Method| {
        let Method { service, name, kind, .. } = method;
        format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
    };
    let begun = methods.iter().map(|method| (labels(method), count(&counts.methods[method.at].begun)));
    text.add("grpc_server_started_total", "counter", "The calls that have begun.", begun);
    let ended = methods.iter().flat_map(|method| {
        let ended = CODES.iter().zip(&counts.methods[method.at].ended);
        let ended = ended.map(move |(code, ended)| (*code, count(ended)));
        let used = ended.filter(|(code, ended)| *ended > 0 || *code == "OK");
        used.map(move |(code, ended)| (format!("grpc_code=\"{code}\",{}", labels(method)), ended))
    });
    text.add("grpc_server_handled_total", "counter", "The calls that have ended.", ended);
    for (name, help, total) in [
        ("etcd_network_client_grpc_received_bytes_total", "The bytes that clients have sent.", &counts.received),
        ("etcd_network_client_grpc_sent_bytes_total", "The bytes that were sent to clients.", &counts.sent),
        ("etcd_server_health_success", "The successful requests for /health.", &counts.health[0]),
        ("etcd_server_health_failures", "The failed requests for /health.", &counts.health[1]),
    ] {
        text.add(name, "counter", help, [(String::new(), count(total))]);
    }
    let checks = counts.checks.lock().clone();
    let labels = |[kind, name]: &[&str; 2]| format!("name=\"{name}\",type=\"{kind}\"");
    let last = checks.iter().map(|(check, checked)| (labels(check), u64::from(checked.good)));
    text.add("etcd_server_healthcheck", "gauge", "The last result of each check.", last);
    let all = checks.iter().flat_map(|(check, checked)| {
        let results = [("error", checked.failures), ("success", checked.successes)];
        results.map(|(status, count)| (format!("{},status=\"{status}\"", labels(check)), count))
    });
    text.add("etcd_server_healthchecks_total", "counter", "The results of each check.", all);
}

/// Adds what every client library of Prometheus tells of its process.
fn of_process(text: &mut Text) {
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
        text.add(name, "gauge", help, value.map(|value| (String::new(), value)));
    }
}

/// Metrics in Prometheus' text format.
#[derive(Debug, Default)]
struct Text(String);

impl Text {
    /// Adds a metric with a value for each set of labels.
    fn add<T: Display>(&mut self, name: &str, kind: &str, help: &str, values: impl IntoIterator<Item = (String, T)>) {
        let mut values = values.into_iter().peekable();
        if values.peek().is_none() {
            return;
        }
        // Writing to a text cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in values {
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            let _ = writeln!(self.0, "{name}{labels} {value}");
        }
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
        let mut text = Text::default();
        of_calls(&mut text, &counts);
        let range = "grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        let watch = "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
        for line in [
            format!("grpc_server_started_total{{{range}}} 2"),
            format!("grpc_server_handled_total{{grpc_code=\"OutOfRange\",{range}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{range}}} 1"),
            format!("grpc_server_started_total{{{watch}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{watch}}} 0"),
        ] {
            assert!(text.0.lines().any(|found| found == line), "{line}\n{}", text.0);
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
