//! The table of keys: the one place that says what can be set, in which unit, with which default and bounds.
//!
//! The file's keys, the variables, the flags, `--help`, the example file, the manual, the checks and the defaults all
//! come from here.

use duet_proto::{limits, readable::size};

use self::Unset::{Absent, Default, Refused};

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// The name of a cluster.
    Cluster,
    /// The name of a zone, or an empty text.
    Zone,
    /// A file or folder.
    Path,
    /// An IP address and a port to bind.
    Socket,
    /// The same, of this machine alone, or `off`.
    Loopback,
    /// A host name or address, and a port.
    Address,
    /// Such addresses or those of tunnels, with commas between them.
    Centre,
    /// A number between the bounds, both included.
    Number { unit: &'static str, min: u64, max: u64 },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Names of users, with commas between them.
    Users,
    /// Directives for the log.
    Directives,
    /// Node ids and addresses: `[[founders]]` tables in the file, `1=HOST:PORT,2=HOST:PORT` elsewhere.
    Founders,
    /// Namespaces and modes: a table `[expect]` with a mode for each name in the file, `orders=strong,…` elsewhere.
    Modes,
    /// Names, and a namespace for each: a table in the file, `NAME=NAMESPACE,…` elsewhere. The text says what the names
    /// are.
    Namespaces(&'static str),
    /// The same for addresses to bind. A namespace may be missing.
    Listeners,
}

/// The value that applies if a key is not set.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unset {
    /// It has to be set. The example file has this.
    Refused(&'static str),
    /// Nothing. The example file shows this.
    Absent(&'static str),
    /// This, as one would write it in a flag.
    Default(&'static str),
}

/// One key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    /// Its dotted path in the file.
    pub(super) path: &'static str,
    pub(super) kind: Kind,
    pub(super) unset: Unset,
    pub(super) help: &'static str,
}

impl Key {
    /// `tls.ca` → `tls-ca`.
    pub(super) fn flag(&self) -> String {
        self.path.replace(['.', '_'], "-")
    }

    /// `tls.ca` → `DUETD_TLS_CA`.
    pub(super) fn variable(&self) -> String {
        format!("DUETD_{}", self.path.replace('.', "_").to_uppercase())
    }

    pub(super) fn default(&self) -> Option<&'static str> {
        match self.unset {
            Unset::Default(text) => Some(text),
            Unset::Refused(_) | Unset::Absent(_) => None,
        }
    }

    /// Returns the name of the value in a flag's help.
    pub(super) fn placeholder(&self) -> String {
        match self.kind {
            Kind::Number { unit: "", .. } => "N".to_owned(),
            Kind::Number { unit, .. } => unit.to_uppercase(),
            Kind::Choice(_) => "WORD".into(),
            Kind::Socket | Kind::Loopback => "IP:PORT".into(),
            Kind::Address => "HOST:PORT".into(),
            Kind::Centre => "ADDRESS,…".into(),
            Kind::Founders => "ID=ADDRESS,…".into(),
            Kind::Modes => "NAME=MODE,…".into(),
            Kind::Namespaces(name) => format!("{name}=NAMESPACE,…"),
            Kind::Listeners => "IP:PORT=NAMESPACE,…".into(),
            Kind::Path => "PATH".into(),
            Kind::Cluster | Kind::Zone => "NAME".into(),
            Kind::Directives => "LEVEL".into(),
            Kind::Users => "USER,…".into(),
        }
    }

    /// Returns the allowed values: the unit and the bounds, or the words.
    pub(super) fn allowed(&self) -> String {
        match self.kind {
            Kind::Number { unit: "", min, max } => format!("{min} to {max}"),
            Kind::Number { unit: "bytes", min, max } => {
                format!("bytes, {} to {}", size(min), size(max))
            }
            Kind::Number { unit, min, max } => format!("{min} to {max} {unit}"),
            Kind::Choice(words) => words.join(" or "),
            Kind::Cluster | Kind::Zone => "1 to 64 characters of a-z, 0-9, '.', '_' and '-'".into(),
            Kind::Path => "a path, relative to the directory of the configuration file".into(),
            Kind::Socket => "IP:PORT".into(),
            Kind::Loopback => "loopback IP:PORT, or off".into(),
            Kind::Address => "HOST:PORT".into(),
            Kind::Centre => "HOST:PORT or wss://HOST:PORT, with commas between them".into(),
            Kind::Directives => "off, error, warn, info, debug, trace, or TARGET=LEVEL,…".into(),
            Kind::Users => "names with commas between them".into(),
            Kind::Founders => format!("1 to {} nodes", limits::MEMBERS),
            Kind::Modes => "strong or eventual for each name".into(),
            Kind::Namespaces(_) => "a namespace for each".into(),
            Kind::Listeners => "a namespace for each, or an empty text".into(),
        }
    }

    /// The help of the flag: what, unit, bounds, default.
    pub(super) fn describe(&self) -> String {
        let mut text = self.help.to_owned();
        if let Kind::Number { .. } | Kind::Choice(_) = self.kind {
            text += &format!(" [{}]", self.allowed());
        }
        match self.default() {
            Some(default) => text + &format!(" [default: {default}]"),
            None => text,
        }
    }
}

const fn number(unit: &'static str, min: u64, max: u64) -> Kind {
    Kind::Number { unit, min, max }
}

const fn key(path: &'static str, kind: Kind, unset: Unset, help: &'static str) -> Key {
    Key { path, kind, unset, help }
}

/// Texts of the example file and the manual about the tables that contain keys.
pub(super) const SECTIONS: &[(&str, &str)] = &[
    ("tls", "Certificates, as created by `duetd init` and `duetd join`, or by `duet pki`"),
    (
        "etcd",
        "The API of etcd, for programs that were written for it. Each namespace answers as an etcd of its own; see \
         docs/etcd.md",
    ),
    ("web", "The console, for the users in the table of permissions; see docs/console.md"),
    ("api", "The HTTP API, for curl and for programs in any language; see docs/http.md"),
    ("tunnel", "A way in for sites whose network blocks UDP; see docs/sites.md"),
    ("centre", "The cluster of which this node is a site, as `duetd init --site` sets it; see docs/sites.md"),
    ("limits", "Limits for clients"),
    ("audit", "The files of namespaces that record their requests (duet ns record); see docs/audit.md"),
    ("disk", "Disk space and memory of the store"),
    (
        "log",
        "The log, which is written to standard error. A reload (systemctl reload duetd) changes the level. If a \
         line repeats more than 20 times in 10 s, the node counts the further ones instead of printing them",
    ),
    ("timing", "Timers. Use the same values on all nodes of a cluster"),
];

/// Every key, in the order in which the help shows them.
pub(super) const KEYS: &[Key] = &[
    key(
        "node_id",
        number("", 1, u32::MAX as u64),
        Refused("1"),
        "Id of this node: its id in `founders`, or the number that `duet node add` printed",
    ),
    key("cluster", Kind::Cluster, Refused("prod"), "Name of the cluster, as in its certificates"),
    key(
        "listen",
        Kind::Socket,
        Default("[::]:7400"),
        "UDP address on which this node serves clients and other nodes",
    ),
    key(
        "advertise",
        Kind::Address,
        Absent("a.example:7400"),
        "Address at which clients and other nodes reach this node; if not set, its address in `founders`, \
         else `listen`",
    ),
    key(
        "data_dir",
        Kind::Path,
        Default("/var/lib/duet"),
        "Directory for this node's data. For any other directory, the systemd unit needs `ReadWritePaths=` \
         (systemctl edit duetd)",
    ),
    key(
        "empty_data_dir",
        Kind::Choice(&["accept", "refuse"]),
        Default("accept"),
        "Whether the node may make its first start without a store in `data_dir`. Later starts always need one, because the \
         node leaves a mark beside this file",
    ),
    key(
        "new_cluster",
        Kind::Choice(&["closed", "open"]),
        Default("closed"),
        "Whether clients of a new cluster need grants; `open` suits a cluster for tests. Use the same word on all founders. \
         It has no effect on a cluster that exists",
    ),
    key(
        "zone",
        Kind::Zone,
        Absent("paris"),
        "Rack or data centre of this node. The members of a namespace spread over zones; see docs/placement.md",
    ),
    key(
        "tie_breaker",
        Kind::Choice(&["on", "off"]),
        Default("off"),
        "Only complete majorities: hand leadership away, and send clients to other members",
    ),
    key(
        "http",
        Kind::Loopback,
        Default("127.0.0.1:7401"),
        "TCP address of /healthz, /readyz and /metrics, which only this machine can reach; `off` disables them",
    ),
    key(
        "local_clients",
        Kind::Choice(&["all", "owner"]),
        Default("all"),
        "Users of this machine who may read /metrics and use the ports without TLS: all, or only root and the user of \
         the daemon",
    ),
    key(
        "gossip",
        Kind::Choice(&["on", "off"]),
        Default("on"),
        "Exchange health, free space and load with other nodes, for placement and metrics; replication does not depend on it",
    ),
    key(
        "threads",
        number("", 1, 1024),
        Absent("4"),
        "Threads that serve requests; if not set, half the number of CPU cores. Disk writes, compaction and network \
         packets have threads of their own",
    ),
    key("tls.ca", Kind::Path, Refused("ca.pem"), "PEM file with the certificate of the cluster's authority"),
    key(
        "tls.cert",
        Kind::Path,
        Refused("node.pem"),
        "PEM file with this node's certificate, followed by intermediate certificates if there are any",
    ),
    key("tls.key", Kind::Path, Refused("node.key"), "PEM file with the private key of `tls.cert`, not encrypted"),
    key(
        "tls.revoked",
        Kind::Path,
        Absent("revoked"),
        "File with revoked certificates: serial numbers, certificates or revocation lists (CRL). Changes of this file \
         and of the three above take effect without a restart",
    ),
    key(
        "tls.renew",
        Kind::Choice(&["on", "off"]),
        Default("off"),
        "Let the cluster renew `tls.cert`. The daemon must be able to write to its folder; see docs/certificates.md",
    ),
    key(
        "tls.ca_key",
        Kind::Path,
        Absent("pki/ca.key"),
        "PEM file with the private key of the authority. It makes this node a signer, which enrols newcomers and \
         renews certificates",
    ),
    key(
        "tls.lifetime_s",
        number("s", super::SHORTEST_LIFETIME_S, limits::ENROLMENT_S),
        Default("7776000"),
        "Lifetime of the certificates that a signer issues. Their owners renew them after half of it",
    ),
    key(
        "founders",
        Kind::Founders,
        Refused("1=a.example:7400,2=b.example:7400,3=c.example:7400"),
        "Nodes that form the new cluster as soon as all of them have started. Use the same list on every node. \
         On nodes that join later, leave out founders that were lost",
    ),
    key(
        "expect",
        Kind::Modes,
        Absent("orders=strong"),
        "Mode that each namespace should have. `duet status` and a metric report differences; the node \
         changes nothing",
    ),
    key(
        "etcd.cert",
        Kind::Path,
        Absent("etcd.pem"),
        "PEM file with the certificate for etcd clients, which check its host names, followed by intermediate \
         certificates. Without it, only clients on this machine are served",
    ),
    key("etcd.key", Kind::Path, Absent("etcd.key"), "PEM file with the private key of `etcd.cert`, not encrypted"),
    key(
        "etcd.clients",
        Kind::Path,
        Absent("etcd-clients.pem"),
        "PEM file with the authorities of the clients' certificates; if not set, clients need none",
    ),
    key(
        "etcd.passwords",
        Kind::Path,
        Absent("etcd-passwords"),
        "File with the passwords of `etcd.users`, as `htpasswd -B` writes it; use the same file on all nodes",
    ),
    key(
        "etcd.listeners",
        Kind::Listeners,
        Absent("127.0.0.1:2379=orders"),
        "TCP addresses for etcd clients, each with the namespace that they get there. With an empty text, the host name \
         or the user selects it",
    ),
    key(
        "etcd.hosts",
        Kind::Namespaces("HOST"),
        Absent("kube.example=kube"),
        "Namespaces of clients that ask for a host name (SNI), at any of the addresses",
    ),
    key(
        "etcd.users",
        Kind::Namespaces("USER"),
        Absent("shop=orders"),
        "Namespaces of users, at any of the addresses. Such a namespace is closed to clients without a password",
    ),
    key(
        "web.listen",
        Kind::Socket,
        Absent("[::]:7443"),
        "TCP address for browsers; if not set, the node serves no console",
    ),
    key(
        "web.cert",
        Kind::Path,
        Absent("web.pem"),
        "PEM file with the certificate for browsers, followed by intermediate certificates. Without it, only browsers on \
         this machine are served",
    ),
    key("web.key", Kind::Path, Absent("web.key"), "PEM file with the private key of `web.cert`, not encrypted"),
    key(
        "web.clients",
        Kind::Path,
        Absent("web-clients.pem"),
        "PEM file with the authorities of the browsers' certificates, whose common names are then the users; if not set, \
         users log in with passwords",
    ),
    key(
        "api.listen",
        Kind::Socket,
        Absent("127.0.0.1:7480"),
        "TCP address of the HTTP API; if not set, the node serves none",
    ),
    key(
        "api.cert",
        Kind::Path,
        Absent("api.pem"),
        "PEM file with the certificate for HTTPS. Without it, only clients on this machine are served",
    ),
    key("api.key", Kind::Path, Absent("api.key"), "PEM file with the private key of `api.cert`, not encrypted"),
    key(
        "api.clients",
        Kind::Path,
        Absent("api-clients.pem"),
        "PEM file with authorities, from which every client then needs a certificate. Its common name is the user. If not \
         set, a client may show a certificate of the cluster",
    ),
    key("api.admins", Kind::Users, Absent("ops"), "Users of the cluster who have the role admin in this API"),
    key(
        "api.anonymous",
        Kind::Choice(&["off", "client", "admin"]),
        Default("off"),
        "Role of clients on this machine that prove no user. Leave it off if a proxy runs on this machine",
    ),
    key(
        "tunnel.listen",
        Kind::Socket,
        Absent("[::]:443"),
        "TCP address at which sites reach this node through a WebSocket with TLS; if not set, they need UDP",
    ),
    key(
        "centre.addresses",
        Kind::Centre,
        Absent("office.example:7400,wss://office.example:443"),
        "Addresses of the centre. The site dials tunnels only if no UDP address answers. If not set, this node is no site",
    ),
    key("centre.ca", Kind::Path, Default("pki/centre-ca.pem"), "PEM file with the authority of the centre"),
    key(
        "centre.cert",
        Kind::Path,
        Default("pki/site.pem"),
        "PEM file with the certificate that the centre has issued for this site. The node renews it",
    ),
    key("centre.key", Kind::Path, Default("pki/site.key"), "PEM file with the private key of `centre.cert`"),
    key(
        "limits.value_bytes",
        number("bytes", 1, limits::VALUE_MAX as u64),
        Default("1572864"),
        "Maximum size of a value; use the same limit on all nodes",
    ),
    key("limits.connections", number("", 1, 65_536), Default("4096"), "Maximum number of client connections"),
    key(
        "limits.in_flight",
        number("", 1, limits::IN_FLIGHT as u64),
        Default("8192"),
        "Maximum number of unanswered requests on one connection; beyond it, the node reads no further ones",
    ),
    key(
        "limits.memory_bytes",
        number("bytes", crate::memory::LEAST as u64, 1 << 44),
        Absent("4294967296"),
        "Memory for caches, queues and requests; if not set, that of the machine or the control group. Near its \
         end, the node refuses requests of busy namespaces",
    ),
    key(
        "limits.fairness",
        Kind::Choice(&["on", "off"]),
        Default("on"),
        "While the node is full, let busy namespaces take turns, and quiet ones go first",
    ),
    key(
        "audit.dir",
        Kind::Path,
        Absent("/var/log/duet"),
        "Directory for the files; if not set, `audit` in `data_dir`. For another one, the systemd unit needs `ReadWritePaths=`",
    ),
    key(
        "audit.file_bytes",
        number("bytes", 4096, 1 << 40),
        Default("67108864"),
        "Size from which a namespace begins another file",
    ),
    key("audit.files", number("", 2, 1000), Default("4"), "Number of files that each namespace keeps"),
    key(
        "disk.reserve_bytes",
        number("bytes", 1 << 20, 1 << 40),
        Default("268435456"),
        "Free disk space below which the node refuses writes; reads and deletes continue. The node keeps more free if \
         compactions need it",
    ),
    key(
        "disk.cache_bytes",
        number("bytes", 1 << 20, 1 << 40),
        Absent("1073741824"),
        "Memory for recently used data; if not set, a quarter of `limits.memory_bytes`, an eighth below \
         1 GiB, and 8 MiB at a site. Records take three quarters of it, and blocks of the store's tables the rest",
    ),
    key("log.format", Kind::Choice(&["text", "json"]), Default("text"), "Format of the log lines"),
    key("log.level", Kind::Directives, Default("info"), "Log level, or directives such as `info,duet_node=debug`"),
    key(
        "log.slow_ms",
        number("ms", 0, 600_000),
        Default("200"),
        "Time from which the log and `duet top` show a request with its stages; 0 turns this off",
    ),
    key(
        "timing.tick_ms",
        number("ms", 5, 1000),
        Default("50"),
        "Length of a tick, the unit of `timing.heartbeat_ticks` and `timing.election_ticks`",
    ),
    key("timing.heartbeat_ticks", number("ticks", 1, 100), Default("2"), "Time between two heartbeats of a leader"),
    key(
        "timing.election_ticks",
        number("ticks", 4, 1000),
        Default("12"),
        "Time without a heartbeat after which the other members elect a new leader; at least 4 times \
         `timing.heartbeat_ticks`",
    ),
    key(
        "timing.no_quorum_ms",
        number("ms", 100, 60_000),
        Default("1500"),
        "Time without a quorum after which requests are refused instead of held",
    ),
    key(
        "timing.clock_drift_ms",
        number("ms", 1, 60_000),
        Default("500"),
        "How far the clock of another node may be ahead of this node's clock",
    ),
    key(
        "timing.token_wait_ms",
        number("ms", 0, 60_000),
        Default("2000"),
        "How long a read of an eventual namespace waits for writes that its session has already seen",
    ),
    key(
        "timing.gossip_ms",
        number("ms", 50, 10_000),
        Default("500"),
        "Time between two gossip messages; see `gossip`",
    ),
    key(
        "timing.dead_after_s",
        number("s", 5, 31_536_000),
        Default("1800"),
        "Time of silence after which a node counts as dead, and other nodes get its replicas",
    ),
    key(
        "timing.request_ms",
        number("ms", 100, 3_600_000),
        Default("60000"),
        "Maximum time limit that a client can set for a request",
    ),
    key(
        "timing.connection_age_s",
        number("s", 5, 31_536_000),
        Default("50"),
        "Longest time between two checks of the certificates of a connection. A revoked \
         certificate loses access within this time plus 10 s",
    ),
    key(
        "timing.scrub_s",
        number("s", 0, 31_536_000),
        Default("86400"),
        "Time between two checks of all records in eventual namespaces for damage on the disk; 0 disables them",
    ),
    key("timing.stop_ms", number("ms", 100, 600_000), Default("10000"), "Maximum duration of a clean stop"),
];
