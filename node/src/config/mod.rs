//! Reads the configuration: layers of raw values become one checked [`Resolved`].
//!
//! Every key of the file also has a flag and a `DUETD_…` variable. Flags take precedence over
//! variables, variables over the file, and the file over defaults.
//!
//! These are errors: an unknown key, a value of the wrong type or outside its bounds, and two values
//! that contradict each other. All errors are reported together, each with its key and the place where
//! it was set. Code outside this module never reads raw values.
//!
//! ```text
//! keys ─► the table    values ─► one value       layers ─► all that was set, and where
//!   └─► example: file, manual                      └─► combinations ─► Resolved, or all faults
//! ```

mod combinations;
mod example;
mod fault;
mod keys;
mod layers;
mod values;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Arg, ArgAction, ArgMatches, Command};
use duet_front::{LocalClients, WebClients};
use duet_proto::{ClusterName, Mode, NamespaceName, NodeId, Role, Site, Zone};

pub use self::{
    example::{Documented, documented, example},
    fault::{ConfigError, Fault, Origin, Place},
};
use self::{keys::KEYS, layers::Layers, values::Value};
use crate::{
    ApiUsers,
    signer::{address_of, host_of},
};

/// A shorter certificate could expire before the HTTP API has read its successor.
pub(crate) const SHORTEST_LIFETIME_S: u64 = 30;

/// The checked configuration of one node.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// The id of this node.
    pub node: NodeId,
    /// The name of its cluster.
    pub cluster: ClusterName,
    /// The UDP address on which it listens for peers and clients.
    pub listen: SocketAddr,
    /// The address at which others reach it.
    pub advertise: String,
    /// Its zone, and whether it is a tie-breaker.
    pub site: Site,
    /// The data directory. The simulation does not use it.
    pub data_dir: PathBuf,
    /// Whether the data directory must have a store already.
    pub needs_store: bool,
    /// The address of `/healthz`, `/readyz` and `/metrics`.
    pub http: Option<SocketAddr>,
    /// The users of this machine who may use the ports without TLS.
    pub local_clients: LocalClients,
    /// The files with its certificates. The simulation has its own certificates.
    pub tls: TlsFiles,
    /// The renewal of certificates.
    pub renewal: Renewal,
    /// The nodes that found the cluster, with their addresses.
    pub founders: BTreeMap<NodeId, String>,
    /// Whether the cluster begins open, if this node founds it.
    pub founds_open: bool,
    /// The settings of etcd's API, if the node serves it.
    pub etcd: Option<duet_front::Settings>,
    /// The settings of the console, if the node serves it.
    pub web: Option<duet_front::Settings>,
    /// The HTTP API, if the node serves it.
    pub api: Option<duet_front::Settings>,
    /// The roles of its clients.
    pub api_users: ApiUsers,
    /// The tunnel for sites, if the node serves it.
    pub tunnel: Option<duet_front::Settings>,
    /// Its centre, if the node is a site.
    pub centre: Option<Centre>,
    /// The modes that namespaces should have. Differences are only reported.
    pub expect: BTreeMap<NamespaceName, Mode>,
    /// Limits for requests of clients.
    pub limits: Limits,
    /// The files for recorded requests. The simulation has none.
    pub audit: Option<duet_gate::Files>,
    /// The limits for disk and memory.
    pub disk: Disk,
    /// The time between two gossip messages, or `None` for no gossip. Gossip takes time and
    /// randomness from the system, so the simulation runs without it.
    pub gossip: Option<Duration>,
    /// The number of threads that serve requests. `None` means half the number of cores.
    pub threads: Option<usize>,
    /// The settings of the log.
    pub log: Log,
    /// All timers.
    pub timing: Timing,
}

/// The files with certificates.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// The cluster's certificate authority.
    pub ca: PathBuf,
    /// This node's certificate.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The list of revoked certificates, if there is one.
    pub revoked: Option<PathBuf>,
    /// The place where `cert` was set, for messages.
    pub origin: String,
}

/// The way from a site to its centre.
#[derive(Clone, Debug, Default)]
pub struct Centre {
    /// The addresses.
    pub addresses: Vec<String>,
    /// The files with the centre's authority, and with the site's certificate and key. The simulation has none.
    pub files: [PathBuf; 3],
}

/// The renewal of certificates.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// Whether the cluster renews the certificate of this node.
    pub is_on: bool,
    /// The file with the authority's key, if this node signs.
    pub authority_key: Option<PathBuf>,
    /// The lifetime of the certificates that it issues, in seconds.
    pub lifetime_s: u32,
}

/// Limits for requests of clients.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The largest value, in bytes.
    pub value_bytes: usize,
    /// The greatest number of client connections.
    pub connections: usize,
    /// The greatest number of unanswered requests on one connection.
    pub in_flight: usize,
    /// The budget of memory, in bytes. `None` lets the daemon choose.
    pub memory_bytes: Option<usize>,
    /// Whether busy namespaces take turns.
    pub fair: bool,
}

/// The limits for disk and memory.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    /// The free space below which writes are refused, in bytes.
    pub reserve_bytes: u64,
    /// The size of the cache for records and table blocks, in bytes. `None` lets the daemon choose.
    pub cache_bytes: Option<usize>,
}

/// The settings of the log.
#[derive(Clone, Debug)]
pub struct Log {
    /// Whether lines are JSON instead of text.
    pub json: bool,
    /// A level or directives.
    pub level: String,
    /// The time from which a request counts as slow. `None` means never.
    pub slow: Option<Duration>,
}

/// All timers.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The length of a tick.
    pub tick: Duration,
    /// The number of ticks between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// The number of ticks without a heartbeat before an election.
    pub election_ticks: u32,
    /// The time without a quorum after which requests are refused.
    pub no_quorum: Duration,
    /// How far the time of another node may be ahead, in milliseconds.
    pub clock_drift_ms: u64,
    /// How long a read of an eventual namespace waits for writes that its session has seen.
    pub token_wait: Duration,
    /// The time of silence after which a node counts as dead.
    pub dead_after: Duration,
    /// The longest timeout that a request can have.
    pub request: Duration,
    /// The greatest age of a connection.
    pub connection_age: Duration,
    /// The time between two checks of all records in eventual namespaces. `None` disables them.
    pub scrub: Option<Duration>,
    /// The longest duration of a clean stop.
    pub stop: Duration,
}

impl Resolved {
    /// Returns the URL at which clients reach the HTTP API, if the node serves it.
    pub(crate) fn api_url(&self) -> Option<String> {
        let api = self.api.as_ref()?;
        let address = api.listeners.first()?.address;
        if api.tls.is_none() {
            return Some(format!("http://{address}"));
        }
        // The certificate of a node has the advertised host and the loopback addresses.
        let host = if address.ip().is_loopback() { &address.ip().to_string() } else { host_of(&self.advertise) };
        Some(format!("https://{}", address_of(host, address.port())))
    }

    /// Returns the address at which sites reach the tunnel, if the node serves it.
    pub(crate) fn tunnel_address(&self) -> Option<String> {
        let address = self.tunnel.as_ref()?.listeners.first()?.address;
        let host = if address.ip().is_unspecified() { host_of(&self.advertise) } else { &address.ip().to_string() };
        Some(format!("{}{}", duet_proto::sites::TUNNEL_SCHEME, address_of(host, address.port())))
    }

    /// Returns the defaults for a node in a simulation or a test: without HTTP, files and gossip, and in an open cluster.
    #[must_use]
    pub fn in_memory(
        node: NodeId,
        cluster: ClusterName,
        listen: SocketAddr,
        founders: BTreeMap<NodeId, String>,
    ) -> Resolved {
        let layers = Layers::gather(None, None);
        let read = Reader(&layers);
        Resolved {
            file: None,
            node,
            cluster,
            listen,
            advertise: listen.to_string(),
            site: Site::default(),
            data_dir: PathBuf::new(),
            http: None,
            needs_store: false,
            tls: TlsFiles::default(),
            renewal: read.renewal(),
            local_clients: read.local_clients(),
            founders,
            founds_open: true,
            etcd: None,
            web: None,
            api: None,
            api_users: ApiUsers::default(),
            tunnel: None,
            centre: None,
            audit: None,
            expect: read.expect(),
            limits: read.limits(),
            disk: read.disk(),
            gossip: None,
            threads: None,
            log: Log { json: false, level: "info".into(), slow: read.slow() },
            timing: read.timing(),
        }
    }

    /// Reads the file that `--config` names, if any, and replaces its values by those of variables
    /// and flags.
    ///
    /// # Errors
    /// All faults of the configuration.
    pub fn load(matches: &ArgMatches) -> Result<Resolved, ConfigError> {
        Resolved::from_layers(gather(matches)?, matches.get_one::<PathBuf>("config").map(PathBuf::as_path))
    }

    /// Reads the text of a file alone, without variables and flags.
    pub(crate) fn of_file(path: &Path, text: &str) -> Result<Resolved, ConfigError> {
        Resolved::from_layers(Layers::gather(Some((path, text)), None), Some(path))
    }

    /// Relative paths are relative to the folder of the file. The folder can therefore be
    /// moved.
    fn from_layers(mut layers: Layers, file: Option<&Path>) -> Result<Resolved, ConfigError> {
        let mut faults = std::mem::take(&mut layers.faults);
        // The values in a file that is not TOML are unknown.
        if !faults.iter().any(|fault| matches!(fault, Fault::Syntax { .. })) {
            faults.extend(missing(&layers));
            faults.extend(combinations::impossible(&layers));
        }
        ConfigError::unless_none(faults)?;
        Ok(Reader(&layers).resolved(file)?)
    }
}

/// Returns a fault for each key that must be set and is not. Keys with a wrong value have a fault
/// already.
fn missing(layers: &Layers) -> impl Iterator<Item = Fault> {
    let needed = KEYS.iter().filter(|key| matches!(key.unset, keys::Unset::Refused(_)));
    needed
        .filter(|key| layers.get(key.path).is_none() && !layers.wrong.contains(key.path))
        .map(|key| Fault::Missing { key: key.path, flag: key.flag(), variable: key.variable() })
}

/// Returns the `http` address alone, or `None` if it is off. A probe may lack the flags of the running node.
///
/// # Errors
/// If the file cannot be read.
pub fn http_address(matches: &ArgMatches) -> Result<Option<SocketAddr>, ConfigError> {
    Ok(Reader(&gather(matches)?).socket("http")?)
}

fn gather(matches: &ArgMatches) -> Result<Layers, Fault> {
    let Some(path) = matches.get_one::<PathBuf>("config") else { return Ok(Layers::gather(None, Some(matches))) };
    let text = std::fs::read_to_string(path).map_err(|source| Fault::Read { path: path.clone(), source })?;
    Ok(Layers::gather(Some((path, &text)), Some(matches)))
}

/// Returns the command line of `duetd`, with a flag and a variable for each key.
#[must_use]
pub fn command(version: String) -> Command {
    let switch =
        |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let command = Command::new("duetd")
        .version(version)
        .long_version(env!("DUET_BUILD"))
        .after_help("A flag takes precedence over its variable, and a variable over the configuration file.")
        .arg(
            Arg::new("config")
                .long("config")
                .short('c')
                .env("DUETD_CONFIG")
                .value_name("FILE")
                .value_parser(clap::value_parser!(PathBuf))
                .help("Configuration file (TOML), such as /etc/duet/duetd.toml"),
        )
        .arg(switch(
            "check-config",
            "Check the configuration and the certificates, and exit without starting the node",
        ))
        .arg(switch(
            "dump",
            "Write a snapshot of the data directory to standard output, and exit; the node must not run",
        ))
        .arg(switch("print-config", "Print a configuration file that describes every key, and exit"))
        .arg(
            Arg::new("probe").long("probe").value_name("STATE").value_parser(["healthy", "ready", "connected"]).help(
                "Ask the running node at its `http` address, and exit with 0 if it has this state, otherwise with 1",
            ),
        );
    let command = layers::flags(command).args_conflicts_with_subcommands(true).disable_help_subcommand(true);
    <crate::setup::Setup as clap::Subcommand>::augment_subcommands(command).about("Run one node of a Duet cluster")
}

/// Reads values that have been checked.
struct Reader<'a>(&'a Layers);

impl Reader<'_> {
    fn resolved(&self, file: Option<&Path>) -> Result<Resolved, Fault> {
        let base = file.and_then(Path::parent).unwrap_or(Path::new(""));
        let path = |key| self.text(key).map(|text| base.join(text));
        let node = NodeId(u32::try_from(self.required_number("node_id")?).unwrap_or(u32::MAX));
        let listen = self.socket("listen")?.ok_or_else(|| missed("listen"))?;
        let founders = self.founders()?;
        let advertise = match self.0.get("advertise") {
            Some(_) => self.text("advertise")?.to_owned(),
            None => founders.get(&node).cloned().unwrap_or_else(|| listen.to_string()),
        };
        let etcd = self.etcd(base, &advertise)?;
        Ok(Resolved {
            file: file.map(Path::to_owned),
            node,
            cluster: self.cluster()?,
            listen,
            etcd,
            web: self.front(base, "web", ["web.listen", "web.cert", "web.key", "web.clients"])?,
            api: self.front(base, "api", ["api.listen", "api.cert", "api.key", "api.clients"])?,
            api_users: self.api_users(),
            tunnel: self.tunnel(base)?,
            centre: self.centre(base)?,
            advertise,
            audit: Some(duet_gate::Files {
                folder: if self.0.get("audit.dir").is_some() {
                    path("audit.dir")?
                } else {
                    path("data_dir")?.join("audit")
                },
                bytes: self.number("audit.file_bytes"),
                count: self.number("audit.files") as u32,
            }),
            site: Site {
                zone: self.text("zone").ok().and_then(|text| Zone::from_label(text).ok()?),
                tie_breaker: self.text("tie_breaker")? == "on",
            },
            data_dir: path("data_dir")?,
            needs_store: self.text("empty_data_dir")? == "refuse",
            renewal: Renewal { authority_key: self.file(base, "tls.ca_key")?, ..self.renewal() },
            http: self.socket("http")?,
            tls: TlsFiles {
                ca: path("tls.ca")?,
                cert: path("tls.cert")?,
                key: path("tls.key")?,
                revoked: self.0.get("tls.revoked").map(|_| path("tls.revoked")).transpose()?,
                origin: self.0.get("tls.cert").map(|(_, origin)| origin.to_string()).unwrap_or_default(),
            },
            local_clients: self.local_clients(),
            founders,
            founds_open: self.text("new_cluster")? == "open",
            expect: self.expect(),
            limits: self.limits(),
            disk: self.disk(),
            threads: self.optional("threads"),
            gossip: (self.text("gossip")? == "on").then(|| Duration::from_millis(self.number("timing.gossip_ms"))),
            log: Log {
                json: self.text("log.format")? == "json",
                level: self.text("log.level")?.to_owned(),
                slow: self.slow(),
            },
            timing: self.timing(),
        })
    }

    fn slow(&self) -> Option<Duration> {
        Some(self.number("log.slow_ms")).filter(|ms| *ms > 0).map(Duration::from_millis)
    }

    fn value(&self, key: &'static str) -> Result<&Value, Fault> {
        self.0.get(key).map(|(value, _)| value).ok_or_else(|| missed(key))
    }

    fn text(&self, key: &'static str) -> Result<&str, Fault> {
        match self.value(key)? {
            Value::Text(text) => Ok(text),
            _ => Err(missed(key)),
        }
    }

    fn cluster(&self) -> Result<ClusterName, Fault> {
        match self.value("cluster")? {
            Value::Cluster(name) => Ok(name.clone()),
            _ => Err(missed("cluster")),
        }
    }

    fn socket(&self, key: &'static str) -> Result<Option<SocketAddr>, Fault> {
        match self.value(key)? {
            Value::Socket(address) => Ok(*address),
            _ => Err(missed(key)),
        }
    }

    fn required_number(&self, key: &'static str) -> Result<u64, Fault> {
        match self.value(key)? {
            Value::Number(number) => Ok(*number),
            _ => Err(missed(key)),
        }
    }

    /// Returns a number that has a default.
    fn number(&self, key: &'static str) -> u64 {
        self.required_number(key).unwrap_or_default()
    }

    /// Returns a number that may be absent.
    fn optional(&self, key: &'static str) -> Option<usize> {
        self.required_number(key).ok().map(|number| number as usize)
    }

    fn founders(&self) -> Result<BTreeMap<NodeId, String>, Fault> {
        match self.value("founders")? {
            Value::Founders(founders) => Ok(founders.clone()),
            _ => Err(missed("founders")),
        }
    }

    /// Returns the path of a key that may be absent.
    fn file(&self, base: &Path, key: &'static str) -> Result<Option<PathBuf>, Fault> {
        self.0.get(key).map(|_| self.text(key).map(|text| base.join(text))).transpose()
    }

    /// Returns the files of a certificate, of its key, and of the clients' authorities.
    fn front_tls(&self, base: &Path, keys: [&'static str; 3]) -> Result<Option<duet_front::TlsFiles>, Fault> {
        let [cert, key, required] = keys.map(|key| self.file(base, key));
        let clients = WebClients {
            required: required?,
            // A browser would ask its user to choose a certificate, and etcd asks for one only if it is required.
            is_optional: keys[0] == "api.cert",
            cluster: self.cluster()?,
            cluster_authorities: base.join(self.text("tls.ca")?),
        };
        Ok(cert?.zip(key?).map(|(cert, key)| duet_front::TlsFiles { cert, key, clients }))
    }

    fn local_clients(&self) -> LocalClients {
        if self.text("local_clients").is_ok_and(|word| word == "owner") {
            LocalClients::Owner
        } else {
            LocalClients::All
        }
    }

    fn api_users(&self) -> ApiUsers {
        let [anonymous, admins] = ["api.anonymous", "api.admins"].map(|key| self.text(key).unwrap_or_default());
        ApiUsers {
            anonymous: [Role::Client, Role::Admin].into_iter().find(|role| role.to_string() == anonymous),
            admins: admins.split(',').map(str::trim).filter(|name| !name.is_empty()).map(Into::into).collect(),
        }
    }

    /// Returns the settings of a service for the whole cluster, if it has an address.
    fn front(
        &self,
        base: &Path,
        section: &'static str,

        [listen, tls @ ..]: [&'static str; 4],
    ) -> Result<Option<duet_front::Settings>, Fault> {
        let Some((Value::Socket(Some(address)), _)) = self.0.get(listen) else { return Ok(None) };
        Ok(Some(duet_front::Settings {
            connections: duet_front::CONNECTIONS,
            section,
            protocols: duet_http::PROTOCOLS,
            listeners: vec![duet_front::Listener { address: *address, namespace: None }],
            tls: self.front_tls(base, tls)?,
            local_clients: self.local_clients(),
            access: duet_front::Access::default(),
            passwords: None,
            host: String::new(),
        }))
    }

    /// The tunnel shows the node's own certificate. No site relies on it.
    fn tunnel(&self, base: &Path) -> Result<Option<duet_front::Settings>, Fault> {
        let settings = self.front(base, "tunnel", ["tunnel.listen", "tls.cert", "tls.key", "tunnel.clients"])?;
        Ok(settings.map(|settings| duet_front::Settings { protocols: crate::tunnel::PROTOCOLS, ..settings }))
    }

    fn centre(&self, base: &Path) -> Result<Option<Centre>, Fault> {
        let Ok(addresses) = self.text("centre.addresses") else { return Ok(None) };
        let path = |key| self.text(key).map(|text| base.join(text));
        Ok(Some(Centre {
            addresses: addresses.split(',').map(|address| address.trim().into()).collect(),
            files: [path("centre.ca")?, path("centre.cert")?, path("centre.key")?],
        }))
    }

    /// Returns the settings of etcd's API, if it has an address.
    fn etcd(&self, base: &Path, advertise: &str) -> Result<Option<duet_front::Settings>, Fault> {
        let Some((Value::Listeners(listeners), _)) = self.0.get("etcd.listeners") else { return Ok(None) };
        let names = |key| match self.0.get(key) {
            Some((Value::Namespaces(names), _)) => names.clone(),
            _ => BTreeMap::new(),
        };
        let listener = |(address, namespace): (&SocketAddr, &Option<NamespaceName>)| duet_front::Listener {
            address: *address,
            namespace: namespace.clone(),
        };
        Ok(Some(duet_front::Settings {
            connections: duet_front::CONNECTIONS,
            section: "etcd",
            protocols: duet_etcd::PROTOCOLS,
            listeners: listeners.iter().map(listener).collect(),
            tls: self.front_tls(base, ["etcd.cert", "etcd.key", "etcd.clients"])?,
            local_clients: self.local_clients(),
            access: duet_front::Access {
                hosts: names("etcd.hosts"),
                users: names("etcd.users"),
                passwords: BTreeMap::new(),
            },
            passwords: self.file(base, "etcd.passwords")?,
            host: advertise.rsplit_once(':').map_or(advertise, |(host, _)| host).to_owned(),
        }))
    }

    fn expect(&self) -> BTreeMap<NamespaceName, Mode> {
        match self.0.get("expect") {
            Some((Value::Modes(modes), _)) => modes.clone(),
            _ => BTreeMap::new(),
        }
    }

    fn limits(&self) -> Limits {
        Limits {
            value_bytes: self.number("limits.value_bytes") as usize,
            connections: self.number("limits.connections") as usize,
            in_flight: self.number("limits.in_flight") as usize,
            memory_bytes: self.optional("limits.memory_bytes"),
            fair: self.text("limits.fairness").is_ok_and(|word| word == "on"),
        }
    }

    fn renewal(&self) -> Renewal {
        Renewal {
            is_on: self.text("tls.renew").is_ok_and(|word| word == "on"),
            authority_key: None,
            lifetime_s: self.number("tls.lifetime_s") as u32,
        }
    }

    fn disk(&self) -> Disk {
        Disk { reserve_bytes: self.number("disk.reserve_bytes"), cache_bytes: self.optional("disk.cache_bytes") }
    }

    fn timing(&self) -> Timing {
        let ms = |key| Duration::from_millis(self.number(key));
        Timing {
            tick: ms("timing.tick_ms"),
            heartbeat_ticks: self.number("timing.heartbeat_ticks") as u32,
            election_ticks: self.number("timing.election_ticks") as u32,
            no_quorum: ms("timing.no_quorum_ms"),
            clock_drift_ms: self.number("timing.clock_drift_ms"),
            token_wait: ms("timing.token_wait_ms"),
            dead_after: Duration::from_secs(self.number("timing.dead_after_s")),
            request: ms("timing.request_ms"),
            connection_age: Duration::from_secs(self.number("timing.connection_age_s")),
            scrub: Some(self.number("timing.scrub_s")).filter(|s| *s > 0).map(Duration::from_secs),
            stop: ms("timing.stop_ms"),
        }
    }
}

/// Returns the fault for a value of another type than its key has. This cannot happen, because
/// values are checked when they are read.
fn missed(key: &'static str) -> Fault {
    Fault::Value { key, origin: Origin::Default, why: "the value has the wrong type".into() }
}

#[cfg(test)]
mod tests;
