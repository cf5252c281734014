//! A cluster of real `duetd` processes on this machine.
//!
//! ```text
//! DIR/playground.toml   the cluster's name and ports; a new start in DIR continues the same cluster
//!     ca.pem ca.key  admin.pem admin.key  client.pem client.key
//!     client.env        DUET_ENDPOINTS, DUET_CACERT, DUET_CERT, DUET_KEY (the admin's), DUET_URLS
//!     cut cut.done      the nodes that `duet playground cut` has cut off
//!     nodeN/            duetd.toml  node.pem node.key  data/  duetd.log  pid (while it runs)
//!     shop-N/           the same for a site, with its own client.env
//! ```
//!
//! Nodes run in process groups of their own. Ctrl-C therefore reaches this process alone, which
//! then stops them in order. If this process is killed, its nodes must stop, too. They are started
//! through `duet leashed`, which asks the kernel for a signal at the death of its parent and then
//! becomes `duetd`. Only Linux has that signal; on other systems, a shell polls for the parent.
//!
//! In a playground with *relays*, the links between the nodes pass through this process and can be
//! cut ([`Links`]).

mod outage;
mod run;
pub(crate) mod sites;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::LazyLock,
    time::Duration,
};

use duet_client::{Client, ClientError, Error, NewNamespace, Retention, Tls};
use duet_command::{
    contexts::Context,
    failure::{Failure, about},
    files::{quoted, replace},
    pki,
};
use duet_proto::{ClusterName, NodeId, Role};
pub(crate) use duet_transport::relay::Links;
use nix::{
    fcntl::{Flock, FlockArg},
    sys::signal::{self, Signal},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::{Child, Command},
    runtime::{self, Runtime},
    time::{Instant, sleep, timeout},
};

pub use self::run::run;
use crate::args;

/// The namespace for etcd clients, and the time for which it keeps earlier values.
const ETCD_NAMESPACE: &str = "default";
const ETCD_HISTORY: Duration = Duration::from_secs(3600);

/// The time limit for nodes to become ready.
const PATIENCE: Duration = Duration::from_secs(60);

/// The contents of `playground.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Layout {
    /// The cluster's name.
    pub(crate) cluster: ClusterName,
    /// The ports of the nodes in order: UDP for the cluster, TCP for HTTP.
    pub(crate) ports: Vec<u16>,
    /// The relays of the nodes, if they have some. The file calls them doors.
    #[serde(default, rename = "doors", skip_serializing_if = "Vec::is_empty")]
    pub(crate) relays: Vec<u16>,
    /// Whether the relays are those of a user's playground. The demo must not write into such a cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    by_hand: bool,
    /// The ports for etcd clients, once they have been served.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) etcd: Vec<u16>,
    /// The ports of the sites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sites: Vec<u16>,
}

/// A running playground. Dropping it kills the nodes; [`Playground::stop`] stops them.
#[derive(Debug)]
pub(crate) struct Playground {
    dir: PathBuf,
    layout: Layout,
    duetd: PathBuf,
    running: BTreeMap<NodeId, Child>,
    links: Option<Links>,
    /// The ports for etcd clients, if they are served.
    etcd: Vec<u16>,
    /// The ports of the HTTP API, of the nodes and then of the sites. The demo has none.
    api: Vec<u16>,
    _lock: Flock<fs::File>,
}

impl Playground {
    /// Creates missing files in the directory, but starts no node. A new cluster gets relays, unless
    /// `options` ask for direct connections.
    ///
    /// # Errors
    /// If the directory is in use, contradicts `options`, or cannot be written.
    pub(crate) fn prepare(options: &args::Playground, is_demo: bool) -> Result<Playground, Failure> {
        let duetd = find_duetd()?;
        fs::create_dir_all(&options.dir).map_err(about(&options.dir))?;
        let dir = fs::canonicalize(&options.dir).map_err(about(&options.dir))?;
        let path = dir.join("lock");
        let lock = Flock::lock(fs::File::create(&path).map_err(about(&path))?, FlockArg::LockExclusiveNonblock)
            .map_err(|(_, e)| match e {
                nix::errno::Errno::EWOULDBLOCK => Failure::failed(format!(
                    "a playground is already running in {}; stop it with Ctrl-C, or use another --dir",
                    dir.display()
                )),
                other => Failure::failed(format!("{}: {other}", path.display())),
            })?;
        let mut layout = layout(&dir, options, is_demo)?;
        if options.etcd && layout.etcd.is_empty() {
            layout.etcd = etcd_ports(&layout.ports, options.base_port)?;
            layout.save(&dir)?;
        }
        if options.sites as usize > layout.sites.len() {
            sites::add_ports(&mut layout, options.sites as usize)?;
            layout.save(&dir)?;
        }
        certificates(&dir, &layout)?;
        let running = BTreeMap::new();
        let etcd = if options.etcd { layout.etcd.clone() } else { Vec::new() };
        let api = if is_demo { Vec::new() } else { api_ports(&layout, options.base_port)? };
        let playground = Playground { running, dir, layout, duetd, links: None, etcd, api, _lock: lock };
        playground.configure()?;
        playground.forget_outage();
        Ok(playground)
    }

    /// Starts every node and waits until all are ready.
    ///
    /// # Errors
    /// If a port is taken, or a node does not become ready.
    pub(crate) async fn start(&mut self) -> Result<(), Failure> {
        for port in self.layout.ports.iter().chain(&self.etcd).chain(&self.layout.sites).copied() {
            let deadline = Instant::now() + Duration::from_secs(10);
            // After a playground was killed, its nodes may still be stopping.
            while let Err(error) = free(port) {
                if Instant::now() > deadline {
                    return Err(Failure::failed(format!(
                        "port {port} is in use: {error}; stop the process that uses it (a duetd started by \
                         hand?), or use another --dir"
                    )));
                }
                sleep(Duration::from_millis(100)).await;
            }
        }
        if !self.layout.relays.is_empty() {
            let ports = self.layout.relays.iter().zip(&self.layout.ports);
            let relays = self.nodes().into_iter().zip(ports).map(|(node, (relay, port))| (node, *relay, *port));
            let failed =
                |e| Failure::failed(format!("cannot open a port for the connections between the nodes: {e}"));
            let _entered = relay_runtime().map_err(failed)?.enter();
            self.links = Some(Links::open(relays).map_err(failed)?);
        }
        for node in self.nodes() {
            self.spawn(node)?;
        }
        self.ready(&self.nodes()).await
    }

    /// Returns the URLs for etcd clients, if they are served.
    pub(crate) fn etcd_urls(&self) -> Vec<String> {
        self.etcd.iter().map(|port| format!("http://127.0.0.1:{port}")).collect()
    }

    /// Creates the namespace for etcd clients, unless it exists. As in a new etcd, they then need no user.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub(crate) async fn create_etcd(&self) -> Result<(), Failure> {
        let client = self.admin().await?;
        match client.admin().create_namespace(ETCD_NAMESPACE, NewNamespace::strong()).await {
            Ok(_) => {}
            Err(ClientError::Cluster(Error::NamespaceExists { .. })) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let keep = Retention::Millis(ETCD_HISTORY.as_millis() as u64);
        client.admin().set_history(ETCD_NAMESPACE, Some(keep)).await?;
        Ok(client.admin().set_closed(None, false).await?)
    }

    /// Returns the context of the cluster's administrator.
    pub(crate) fn context(&self) -> Context {
        let [cacert, cert, key] = ["ca.pem", "admin.pem", "admin.key"].map(|name| self.dir.join(name));
        let endpoints = self.nodes().into_iter().map(|node| self.address(node).to_string()).collect();
        Context { endpoints, cacert, cert, key, zone: None }
    }

    async fn admin(&self) -> Result<Client, Failure> {
        connect(self.context()).await
    }

    /// The ids of the nodes.
    #[must_use]
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        (1..=self.layout.ports.len() as u32).map(NodeId).collect()
    }

    /// The directory of the cluster.
    #[must_use]
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The address of a node for clients and other nodes.
    #[must_use]
    pub(crate) fn address(&self, node: NodeId) -> SocketAddr {
        match self.layout.relays.get(index(node)) {
            Some(relay) => (Ipv4Addr::LOCALHOST, *relay).into(),
            None => self.listen(node),
        }
    }

    /// The address on which a node listens, also for HTTP.
    #[must_use]
    pub(crate) fn listen(&self, node: NodeId) -> SocketAddr {
        let port = sites::position(node).map_or(self.layout.ports.get(index(node)), |at| self.layout.sites.get(at));
        (Ipv4Addr::LOCALHOST, port.copied().unwrap_or_default()).into()
    }

    /// The links between running nodes with relays.
    #[must_use]
    pub(crate) fn links(&self) -> Option<&Links> {
        self.links.as_ref()
    }

    /// The process id of a node, if it runs.
    #[must_use]
    pub(crate) fn pid(&self, node: NodeId) -> Option<u32> {
        self.running.get(&node)?.id()
    }

    /// The addresses, processes and files of the cluster.
    #[must_use]
    pub(crate) fn summary(&self) -> Summary {
        let nodes = self.nodes().into_iter().map(|id| NodeSummary {
            id,
            address: self.address(id),
            http: self.listen(id),
            pid: self.pid(id).unwrap_or_default(),
            log: self.log(id),
        });
        let sites = self.sites().into_iter().map(|id| SiteSummary {
            name: sites::name(id).unwrap_or_default(),
            address: self.listen(id),
            api: self.api_url(id),
            env: self.variables_of(id),
            pid: self.pid(id).unwrap_or_default(),
            log: self.log(id),
        });
        Summary {
            sites: sites.collect(),
            dir: self.dir.clone(),
            env: self.dir.join("client.env"),
            endpoints: self.context().endpoints,
            api: self.api_urls(),
            nodes: nodes.collect(),
        }
    }

    /// A node's configuration.
    #[must_use]
    pub(crate) fn config(&self, node: NodeId) -> PathBuf {
        self.home(node).join("duetd.toml")
    }

    /// The log file of a node.
    #[must_use]
    pub(crate) fn log(&self, node: NodeId) -> PathBuf {
        self.home(node).join("duetd.log")
    }

    fn home(&self, node: NodeId) -> PathBuf {
        self.dir.join(sites::name(node).unwrap_or(format!("node{node}")))
    }

    /// Starts a node that does not run.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn spawn(&mut self, node: NodeId) -> Result<(), Failure> {
        let home = self.home(node);
        let log = self.log(node);
        let log = fs::File::options().create(true).append(true).open(&log).map_err(about(&log))?;
        let mut command = match leash() {
            Some(duet) => {
                let mut command = std::process::Command::new(duet);
                command.arg("leashed").arg(std::process::id().to_string()).arg("--").arg(&self.duetd);
                command
            }
            None => std::process::Command::new(&self.duetd),
        };
        command.arg("--config").arg(self.config(node)).process_group(0);
        // The identity of a node comes from its file. Other variables may tune it.
        for own in ["NODE_ID", "CLUSTER", "LISTEN", "ADVERTISE", "DATA_DIR", "HTTP", "FOUNDERS"] {
            command.env_remove(format!("DUETD_{own}"));
        }
        for own in ["CA", "CERT", "KEY"] {
            command.env_remove(format!("DUETD_TLS_{own}"));
        }
        if let Some(port) = self.etcd.get(index(node)) {
            let config = fs::read_to_string(self.config(node)).map_err(about(&self.config(node)))?;
            command.env("DUETD_ETCD_LISTENERS", etcd_listeners(&config, *port));
        }
        // Only a signer can enrol a site.
        if !self.layout.sites.is_empty() && sites::position(node).is_none() {
            command.env("DUETD_TLS_RENEW", "on").env("DUETD_TLS_CA_KEY", self.dir.join("ca.key"));
        }
        if let Some(port) = self.api_port(node) {
            command.env("DUETD_API_LISTEN", format!("127.0.0.1:{port}"));
            command.env("DUETD_API_ANONYMOUS", std::env::var_os("DUETD_API_ANONYMOUS").unwrap_or("admin".into()));
        }
        // These ports need no user, so other users of the machine must not reach them.
        command.env("DUETD_LOCAL_CLIENTS", std::env::var_os("DUETD_LOCAL_CLIENTS").unwrap_or("owner".into()));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = Command::from(command)
            .kill_on_drop(true)
            .spawn()
            .map_err(|e| Failure::failed(format!("cannot start {}: {e}", self.duetd.display())))?;
        let pid = child.id().unwrap_or_default();
        if let Some(links) = &self.links {
            links.add_process(node, self.listen(node).port());
        }
        self.running.insert(node, child);
        replace(&home.join("pid"), format!("{pid}\n").as_bytes())
    }

    /// Waits until these nodes answer `/readyz`.
    ///
    /// # Errors
    /// If one exits, or takes longer than a minute.
    pub(crate) async fn ready(&mut self, nodes: &[NodeId]) -> Result<(), Failure> {
        let deadline = Instant::now() + PATIENCE;
        for &node in nodes {
            while !answers_ready(self.listen(node)).await {
                // This node may only be waiting for another one that has ended.
                let exited = nodes.iter().find_map(|other| match self.running.get_mut(other) {
                    Some(child) => Some((*other, describe(child.try_wait().ok()??))),
                    None => Some((*other, "it is not running".into())),
                });
                let (node, why) = match exited {
                    Some(exited) => exited,
                    None if Instant::now() > deadline => {
                        (node, format!("it does not answer after {} s", PATIENCE.as_secs()))
                    }
                    None => {
                        sleep(Duration::from_millis(50)).await;
                        continue;
                    }
                };
                let log = self.log(node);
                let tail = tail(&log);
                let log = log.display();
                return Err(Failure::failed(format!(
                    "{} did not start: {why}. The last lines of {log}:\n{tail}",
                    title(node)
                )));
            }
        }
        Ok(())
    }

    /// Kills a node, as in a crash.
    ///
    /// # Errors
    /// If it is not running.
    pub(crate) async fn kill(&mut self, node: NodeId) -> Result<(), Failure> {
        let gone = || Failure::failed(format!("node {node} is not running"));
        let mut child = self.running.remove(&node).ok_or_else(gone)?;
        child.kill().await?;
        let _ = fs::remove_file(self.home(node).join("pid"));
        Ok(())
    }

    /// Waits until a node exits by itself. Returns the reason.
    pub(crate) async fn exited(&mut self) -> (NodeId, String) {
        loop {
            let ended = self.running.iter_mut().find_map(|(node, child)| Some((*node, child.try_wait().ok()??)));
            if let Some((node, status)) = ended {
                self.running.remove(&node);
                let _ = fs::remove_file(self.home(node).join("pid"));
                return (node, describe(status));
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Stops all nodes. Kills those that do not stop in time.
    pub(crate) async fn stop(&mut self) {
        for child in self.running.values() {
            if let Some(pid) = child.id() {
                let _ = signal::kill(Pid::from_raw(pid as i32), Signal::SIGTERM);
            }
        }
        while let Some((node, mut child)) = self.running.pop_first() {
            if timeout(PATIENCE / 4, child.wait()).await.is_err() {
                let _ = child.kill().await;
            }
            let _ = fs::remove_file(self.home(node).join("pid"));
        }
    }

    fn configure(&self) -> Result<(), Failure> {
        for node in self.nodes() {
            let listen = self.listen(node);
            let path = self.config(node);
            if path.exists() {
                continue;
            }
            let founders = self.nodes().into_iter().map(|id| Founder { id, address: self.address(id) }).collect();
            // The paths are relative, so that a copy of the directory is a cluster of its own.
            let config = Config {
                node_id: node,
                cluster: &self.layout.cluster,
                listen,
                advertise: self.address(node).to_string(),
                data_dir: "data",
                http: listen,
                tls: TlsFiles { ca: "../ca.pem", cert: "node.pem", key: "node.key" },
                founders,
            };
            let text = toml::to_string(&config).map_err(|e| Failure::failed(e.to_string()))?;
            replace(&path, text.as_bytes())?;
        }
        write_variables(&self.dir.join("client.env"), &self.context(), &self.api_urls())
    }

    fn api_port(&self, node: NodeId) -> Option<u16> {
        self.api.get(sites::position(node).map_or(index(node), |at| self.layout.ports.len() + at)).copied()
    }

    fn api_url(&self, node: NodeId) -> Option<String> {
        self.api_port(node).map(|port| format!("http://127.0.0.1:{port}"))
    }

    fn api_urls(&self) -> Vec<String> {
        self.nodes().into_iter().filter_map(|node| self.api_url(node)).collect()
    }
}

/// Returns `node 3`, or the name of a site.
fn title(id: NodeId) -> String {
    sites::name(id).unwrap_or(format!("node {id}"))
}

/// Returns a client for the files of a context.
pub(crate) async fn connect(Context { endpoints, cacert, cert, key, .. }: Context) -> Result<Client, Failure> {
    let tls = Tls::load(&cacert, &cert, &key).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(Client::builder().endpoints(endpoints).tls(tls).connect().await?)
}

fn write_variables(path: &Path, context: &Context, urls: &[String]) -> Result<(), Failure> {
    let [cacert, cert, key] = [&context.cacert, &context.cert, &context.key].map(|file| quoted(file));
    let endpoints = context.endpoints.join(",");
    let urls = urls.join(",");
    let text = format!(
        "DUET_ENDPOINTS={endpoints}\nDUET_CACERT={cacert}\nDUET_CERT={cert}\nDUET_KEY={key}\nDUET_URLS={urls}\n"
    );
    replace(path, text.as_bytes())
}

/// A running playground, for scripts.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Summary {
    pub(crate) dir: PathBuf,
    pub(crate) env: PathBuf,
    pub(crate) endpoints: Vec<String>,
    pub(crate) api: Vec<String>,
    pub(crate) nodes: Vec<NodeSummary>,
    pub(crate) sites: Vec<SiteSummary>,
}

/// A site of a running playground.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SiteSummary {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) api: Option<String>,
    pub(crate) env: PathBuf,
    pub(crate) pid: u32,
    pub(crate) log: PathBuf,
}

/// A node of a running playground.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct NodeSummary {
    pub(crate) id: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) pid: u32,
    pub(crate) log: PathBuf,
}

/// The keys of `duetd.toml` that a playground sets.
#[derive(Serialize)]
struct Config<'a> {
    node_id: NodeId,
    cluster: &'a ClusterName,
    listen: SocketAddr,
    advertise: String,
    data_dir: &'static str,
    http: SocketAddr,
    tls: TlsFiles,
    founders: Vec<Founder>,
}

#[derive(Serialize)]
struct TlsFiles {
    ca: &'static str,
    cert: &'static str,
    key: &'static str,
}

#[derive(Serialize)]
struct Founder {
    id: NodeId,
    address: SocketAddr,
}

/// Arranges for SIGTERM at the death of `parent`, then becomes `command`. Returns only an error.
pub fn leashed(parent: i32, command: &[OsString]) -> Failure {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_pdeathsig(Signal::SIGTERM) {
        return Failure::failed(format!("the system call prctl failed: {error}"));
    }
    #[cfg(not(target_os = "linux"))]
    if let Err(error) = poll_for_parent(parent.cast_unsigned(), std::process::id()) {
        return Failure::failed(format!("cannot start /bin/sh: {error}"));
    }
    // The parent may have died before the request.
    if nix::unistd::getppid().as_raw() != parent {
        return Failure::failed("the playground has ended");
    }
    let Some((program, arguments)) = command.split_first() else { return Failure::usage("no command was given") };
    let error = std::process::Command::new(program).args(arguments).exec();
    Failure::failed(format!("cannot start {}: {error}", Path::new(program).display()))
}

/// Starts a shell that sends SIGTERM to `node` after `parent` has ended. The shell also ends with the node.
#[cfg(any(test, not(target_os = "linux")))]
fn poll_for_parent(parent: u32, node: u32) -> std::io::Result<std::process::Child> {
    let script = format!("while kill -0 {parent}; do kill -0 {node} || exit; sleep 1; done; kill {node}");
    let mut shell = std::process::Command::new("/bin/sh");
    shell.arg("-c").arg(script).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// The path of this executable; `None` for a test.
fn leash() -> Option<PathBuf> {
    std::env::current_exe().ok().filter(|exe| exe.file_name().is_some_and(|name| name == "duet"))
}

fn find_duetd() -> Result<PathBuf, Failure> {
    if let Some(path) = std::env::var_os("DUETD") {
        return Ok(path.into());
    }
    let exe = std::env::current_exe()?;
    let beside = exe.ancestors().skip(1).take(2).map(|dir| dir.join("duetd")).find(|path| path.is_file());
    beside.ok_or_else(|| {
        let dir = exe.parent().unwrap_or(&exe).display();
        Failure::failed(format!("duetd was not found in {dir}; set the variable DUETD to its path"))
    })
}

impl Layout {
    /// Reads the layout of a directory, if it has one.
    fn read(dir: &Path) -> Result<Option<Layout>, Failure> {
        let path = dir.join("playground.toml");
        let Ok(text) = fs::read_to_string(&path) else { return Ok(None) };
        toml::from_str(&text).map(Some).map_err(|e| Failure::failed(format!("{}: {e}", path.display())))
    }

    fn save(&self, dir: &Path) -> Result<(), Failure> {
        let text = toml::to_string(self).map_err(|e| Failure::failed(e.to_string()))?;
        replace(&dir.join("playground.toml"), text.as_bytes())
    }
}

fn layout(dir: &Path, options: &args::Playground, is_demo: bool) -> Result<Layout, Failure> {
    let path = dir.join("playground.toml");
    if let Some(layout) = Layout::read(dir)? {
        let nodes = layout.ports.len();
        if !(1..=9).contains(&nodes) || ![0, nodes].contains(&layout.relays.len()) {
            return Err(Failure::failed(format!(
                "{} is damaged: it lists {nodes} ports; use another --dir",
                path.display()
            )));
        }
        if is_demo && (layout.by_hand || layout.relays.is_empty()) {
            let dir = dir.display();
            return Err(Failure::usage(format!(
                "the cluster in {dir} was not made by `duet demo`; use another --dir"
            )));
        }
        if options.direct && !layout.relays.is_empty() {
            let dir = dir.display();
            return Err(Failure::usage(format!(
                "{dir} already contains a cluster with relays; omit --direct, or use another --dir"
            )));
        }
        if options.nodes.is_some_and(|n| n as usize != nodes) {
            let dir = dir.display();
            return Err(Failure::usage(format!(
                "{dir} already contains a cluster of {nodes} nodes; omit --nodes, or use another --dir"
            )));
        }
        if options.base_port.is_some_and(|p| p != 0 && layout.ports.first() != p.checked_add(1).as_ref()) {
            let dir = dir.display();
            let port = layout.ports[0].saturating_sub(1);
            return Err(Failure::usage(format!(
                "{dir} already contains a cluster with --base-port {port}; omit --base-port, or use another --dir"
            )));
        }
        return Ok(layout);
    }
    let nodes = options.nodes.unwrap_or(3) as u16;
    let by_hand = !is_demo && !options.direct && (nodes > 1 || options.sites > 0);
    let mut ports = match options.base_port {
        // The ports after those of the nodes may be meant for etcd clients, or for another playground.
        Some(1..) if by_hand => {
            let mut ports = choose_ports(nodes, options.base_port)?;
            let mut spare = choose_ports(2 * nodes, Some(0))?;
            spare.retain(|port| !ports.contains(port));
            ports.extend(&spare[..nodes.into()]);
            ports
        }
        base => choose_ports(if is_demo || by_hand { 2 * nodes } else { nodes }, base)?,
    };
    let relays = ports.split_off(nodes.into());
    let cluster = ClusterName::new("playground").map_err(|e| Failure::failed(e.to_string()))?;
    let layout = Layout { cluster, ports, relays, by_hand, etcd: Vec::new(), sites: Vec::new() };
    layout.save(dir)?;
    Ok(layout)
}

fn choose_ports(nodes: u16, base: Option<u16>) -> Result<Vec<u16>, Failure> {
    let from = |base: u16| base.checked_add(nodes).map(|last| (base + 1..=last).collect::<Vec<u16>>());
    match base {
        Some(0) => {
            // Keep the sockets open until all ports are chosen, so that the ports differ.
            let mut held = Vec::new();
            while held.len() < usize::from(nodes) {
                let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                let port = tcp.local_addr()?.port();
                if let Ok(udp) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) {
                    held.push((port, tcp, udp));
                }
            }
            Ok(held.iter().map(|(port, ..)| *port).collect())
        }
        Some(base) => from(base).ok_or_else(|| {
            Failure::usage(format!("--base-port {base} is too high: the ports after it would exceed 65535"))
        }),
        None => (7400..17400)
            .step_by(10)
            .filter_map(from)
            .find(|ports| ports.iter().all(|p| free(*p).is_ok()))
            .ok_or_else(|| Failure::failed("no free ports were found from 7400 on; choose others with --base-port")),
    }
}

/// Returns the listeners of a node's file together with that of `--etcd`, because a variable replaces the file's table.
/// If the file is invalid, the node reports that.
fn etcd_listeners(config: &str, port: u16) -> String {
    let config: toml::Table = config.parse().unwrap_or_default();
    let mut listeners =
        config.get("etcd").and_then(|etcd| etcd.get("listeners")?.as_table()).cloned().unwrap_or_default();
    listeners.entry(format!("127.0.0.1:{port}")).or_insert(ETCD_NAMESPACE.into());
    Vec::from_iter(
        listeners.iter().filter_map(|(address, namespace)| Some(format!("{address}={}", namespace.as_str()?))),
    )
    .join(",")
}

/// Returns ports for etcd clients: those after the nodes' own ports if a base was chosen, else those of
/// etcd's own examples if they are free.
fn etcd_ports(ports: &[u16], base: Option<u16>) -> Result<Vec<u16>, Failure> {
    let nodes = ports.len();
    match (base, ports.last()) {
        (Some(0), _) => return choose_ports(nodes as u16, base),
        (Some(_), Some(last)) => return choose_ports(nodes as u16, Some(*last)),
        _ => {}
    }
    let usual = (0..6).map(|at| 2379 + 10_000 * at).filter(|port| free(*port).is_ok());
    let ports: Vec<u16> = usual.chain((2380..2479).filter(|port| free(*port).is_ok())).take(nodes).collect();
    if ports.len() < nodes {
        return Err(Failure::failed("no free ports for etcd clients were found from 2379 on"));
    }
    Ok(ports)
}

/// Returns ports for the HTTP API: from 7480 on, or any free ones if a base was chosen. The ports after a base may be meant
/// for another playground.
fn api_ports(layout: &Layout, base: Option<u16>) -> Result<Vec<u16>, Failure> {
    let nodes = layout.ports.len() + layout.sites.len();
    let usual = (7480..7580).filter(|port| base.is_none() && free(*port).is_ok());
    let is_spare = |port: &u16| {
        ![&layout.ports, &layout.relays, &layout.etcd, &layout.sites].iter().any(|ports| ports.contains(port))
    };
    Ok(usual.chain(choose_ports(4 * nodes as u16, Some(0))?).filter(is_spare).take(nodes).collect())
}

fn free(port: u16) -> std::io::Result<()> {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop)
}

fn certificates(dir: &Path, layout: &Layout) -> Result<(), Failure> {
    let hosts = || vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    if !dir.join("ca.key").exists() {
        pki::init(dir, &layout.cluster, 3650)?;
    }
    for (name, role) in [("admin", Role::Admin), ("client", Role::Client)] {
        if !dir.join(format!("{name}.key")).exists() {
            pki::issue(dir, &pki::Whom::Client(name.into(), role), 3650, &dir.join(name), false)?;
        }
    }
    for node in (1..=layout.ports.len() as u32).map(NodeId) {
        let home = dir.join(format!("node{node}"));
        fs::create_dir_all(&home).map_err(about(&home))?;
        if !home.join("node.key").exists() {
            pki::issue(dir, &pki::Whom::Node(node, hosts()), 3650, &home.join("node"), false)?;
        }
    }
    Ok(())
}

async fn answers_ready(address: SocketAddr) -> bool {
    let ask = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.take(1024).read_to_end(&mut answer).await?;
        Ok::<_, std::io::Error>(answer.starts_with(b"HTTP/1.1 200"))
    };
    matches!(timeout(Duration::from_secs(2), ask).await, Ok(Ok(true)))
}

fn describe(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal().map(Signal::try_from)) {
        (Some(code), _) => format!("it exited with code {code}"),
        (None, Some(Ok(signal))) => format!("it was ended by the signal {signal}"),
        _ => "it ended".into(),
    }
}

/// The last ten lines of a log.
fn tail(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[text.len().saturating_sub(8192)..]).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(10)..].iter().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n")
}

fn index(node: NodeId) -> usize {
    (node.0 as usize).wrapping_sub(1)
}

/// Returns the thread of the relays. On a busy machine, the heartbeats of the nodes must not wait behind the demo's clients.
fn relay_runtime() -> std::io::Result<&'static Runtime> {
    static RUNTIME: LazyLock<std::io::Result<Runtime>> =
        LazyLock::new(|| runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build());
    RUNTIME.as_ref().map_err(std::io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listener_for_etcd_joins_those_of_the_file() {
        let config = "[etcd.listeners]\n\"127.0.0.1:1\" = \"carts\"";
        assert_eq!(etcd_listeners(config, 2), "127.0.0.1:1=carts,127.0.0.1:2=default");
        assert_eq!(etcd_listeners(config, 1), "127.0.0.1:1=carts");
    }

    #[test]
    fn a_shell_stops_the_node_after_its_parent() {
        let mut parent = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut node = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut shell = poll_for_parent(parent.id(), node.id()).unwrap();
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(node.try_wait().unwrap(), None);

        parent.kill().unwrap();
        parent.wait().unwrap();
        assert_eq!(describe(node.wait().unwrap()), "it was ended by the signal SIGTERM");
        shell.wait().unwrap();
    }

    #[test]
    fn ports_follow_the_base() {
        assert_eq!(choose_ports(3, Some(9000)).unwrap(), [9001, 9002, 9003]);
        assert!(choose_ports(3, Some(65_534)).is_err());
        let ports = choose_ports(9, Some(0)).unwrap();
        assert_eq!(ports.iter().collect::<std::collections::BTreeSet<_>>().len(), 9);
    }

    #[test]
    fn a_directory_remembers_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let options =
            |nodes, base_port| args::Playground { nodes, dir: dir.path().into(), base_port, ..Default::default() };
        let open = |nodes, base_port| layout(dir.path(), &options(nodes, base_port), false);
        let first = open(Some(2), Some(9100)).unwrap();
        assert_eq!(open(None, None).unwrap(), first);
        assert_eq!(open(Some(2), Some(9100)).unwrap(), first);
        assert!(open(Some(3), None).unwrap_err().message.contains("2 nodes"));
        assert!(open(None, Some(9200)).unwrap_err().message.contains("9100"));
        assert!(layout(dir.path(), &options(None, None), true).unwrap_err().message.contains("not made by"));
        assert_eq!((&first.ports[..], first.relays.len()), (&[9101, 9102][..], 2));
    }

    #[test]
    fn relays_are_remembered_and_are_what_others_are_told() {
        let dir = tempfile::tempdir().unwrap();
        let options =
            args::Playground { nodes: Some(2), dir: dir.path().into(), base_port: Some(9100), ..Default::default() };
        let first = layout(dir.path(), &options, true).unwrap();
        assert_eq!((&first.ports[..], &first.relays[..]), (&[9101, 9102][..], &[9103, 9104][..]));
        assert_eq!(layout(dir.path(), &options, false).unwrap(), first, "the nodes' files name the relays");
    }
}
