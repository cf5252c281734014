//! A cluster of real daemons.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use duet_client::Client;
use duet_proto::{ClusterName, NodeId, Role};
use duet_transport::{CertificateAuthority, Identity, Issued, Tls, Udp, Validity};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

use super::{Direct, PATIENCE, Relayed, binary, port::Port, until};

/// The place where a node runs.
#[derive(Clone, Debug)]
pub struct Host {
    /// The address on which it listens.
    pub address: IpAddr,
    /// The network namespace in which it runs. `None` for that of the test.
    pub namespace: Option<String>,
    /// The relay through which it is reached.
    pub relay: Option<Arc<Relayed>>,
    /// The folder for its data. `None` for one in the cluster's folder.
    pub data: Option<PathBuf>,
    /// Lines for the beginning of its configuration file.
    pub settings: String,
    /// Another program than the `duetd` under test.
    pub program: Option<PathBuf>,
}

impl Host {
    /// Returns a host on loopback, with its data in the cluster's folder.
    #[must_use]
    pub fn local() -> Host {
        Host {
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            namespace: None,
            relay: None,
            data: None,
            settings: String::new(),
            program: None,
        }
    }
}

/// The nodes to start.
#[derive(Clone, Debug)]
pub struct Layout {
    /// One host for each node. The ids begin with 1.
    pub hosts: Vec<Host>,
}

impl Layout {
    /// Returns a layout with a number of nodes on loopback.
    #[must_use]
    pub fn local(nodes: usize) -> Layout {
        Layout { hosts: vec![Host::local(); nodes] }
    }
}

/// A cluster of daemons, which end when this is dropped.
pub struct Cluster {
    folder: TempDir,
    name: ClusterName,
    authority: CertificateAuthority,
    founders: BTreeMap<u32, SocketAddr>,
    nodes: BTreeMap<u32, Process>,
}

struct Process {
    host: Host,
    http: SocketAddr,
    /// Keeps the ports of `listen` and `http` reserved.
    _ports: [Port; 2],
    child: Option<Child>,
}

impl Process {
    /// Reserves the ports of a node. Also returns its address.
    fn on(host: Host) -> Result<(Process, SocketAddr)> {
        let ports = [Port::claim()?, Port::claim()?];
        let port = host.relay.as_ref().map_or(&ports[0], |relay| &relay.outside);
        let address = SocketAddr::new(host.address, port.number());
        let http = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), ports[1].number());
        Ok((Process { host, http, _ports: ports, child: None }, address))
    }
}

impl Cluster {
    /// Starts all nodes, and waits until they are ready.
    ///
    /// # Errors
    /// If a node does not become ready. The error contains its log.
    pub fn start(layout: Layout) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(layout)?;
        cluster.revive_all()?;
        Ok(cluster)
    }

    /// Writes certificates and configurations without starting a node.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn prepare(layout: Layout) -> Result<Cluster> {
        Cluster::prepare_as(&ClusterName::new("test")?, layout)
    }

    /// The same for a cluster with another name than `test`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn prepare_as(name: &ClusterName, layout: Layout) -> Result<Cluster> {
        let folder = TempDir::with_prefix("duet-test-")?;
        let authority = CertificateAuthority::generate(name, Validity::days(30))?;
        let founders = BTreeMap::new();
        let nodes = BTreeMap::new();
        let mut cluster = Cluster { folder, name: name.clone(), authority, founders, nodes };
        fs::write(cluster.path("ca.pem"), cluster.authority.cert())?;
        cluster.certify_client("ops", Role::Admin)?;
        for (id, host) in (1..).zip(layout.hosts) {
            let (process, address) = Process::on(host)?;
            cluster.founders.insert(id, address);
            cluster.nodes.insert(id, process);
        }
        for id in cluster.ids() {
            cluster.configure(id)?;
        }
        Ok(cluster)
    }

    /// Changes the address of a founder in the configurations of all nodes.
    ///
    /// # Errors
    /// If the address is not valid, or a file cannot be written.
    pub fn move_founder(&mut self, id: u32, address: &str) -> Result<()> {
        self.founders.insert(id, address.parse()?);
        self.ids().into_iter().try_for_each(|id| self.configure(id))
    }

    /// Registers and starts a new node on the host of a removed one, as `docs/recovery.md` says. Returns its id.
    ///
    /// # Errors
    /// If the cluster refuses the node, or the node does not become ready.
    pub fn replace(&mut self, removed: u32) -> Result<u32> {
        let process = self.nodes.remove(&removed).context("no such node")?;
        let address = self.founders.remove(&removed).context("no founder")?;
        self.join(process, address)
    }

    /// Starts the node that `duet node replace` has registered, on the host of the lost node.
    ///
    /// # Errors
    /// If the node does not become ready.
    pub fn start_successor(&mut self, lost: u32, id: u32) -> Result<()> {
        let process = self.nodes.remove(&lost).context("no such node")?;
        let address = self.founders.remove(&lost).context("no founder")?;
        self.nodes.insert(id, process);
        self.configure_at(id, address)?;
        self.revive(id)
    }

    /// Registers and starts a further node. Returns its id.
    ///
    /// # Errors
    /// If the cluster refuses the node, or the node does not become ready.
    pub fn grow(&mut self, host: Host) -> Result<u32> {
        let (process, address) = Process::on(host)?;
        self.join(process, address)
    }

    fn join(&mut self, process: Process, address: SocketAddr) -> Result<u32> {
        let added = self.duet(None, &["--timeout", "60s", "node", "add", &address.to_string()])?.output()?;
        let id = String::from_utf8_lossy(&added.stdout).trim().parse().with_context(|| format!("{added:?}"))?;
        self.nodes.insert(id, process);
        self.configure_at(id, address)?;
        self.revive(id).map(|()| id)
    }

    fn configure(&mut self, id: u32) -> Result<()> {
        self.configure_at(id, *self.founders.get(&id).context("no founder")?)
    }

    fn configure_at(&mut self, id: u32, mut listen: SocketAddr) -> Result<()> {
        let folder = self.node_folder(id);
        fs::create_dir_all(&folder)?;
        self.certify_node(id, id, Validity::days(30))?;
        let process = self.nodes.get(&id).context("no such node")?;
        let data = process.host.data.clone().unwrap_or_else(|| folder.join("data"));
        let http = process.http;
        let mut settings = process.host.settings.clone();
        if let Some(relay) = &process.host.relay {
            settings.insert_str(0, &format!("advertise = \"{listen}\"\n"));
            listen.set_port(relay.inside.number());
        }
        let mut text = format!(
            "node_id = {id}\ncluster = \"{}\"\nlisten = \"{listen}\"\nhttp = \"{http}\"\ndata_dir = {data:?}\n{}\n\
             [tls]\nca = {:?}\ncert = \"cert.pem\"\nkey = \"key.pem\"\n",
            self.name,
            settings,
            self.path("ca.pem"),
        );
        for (id, address) in &self.founders {
            text += &format!("\n[[founders]]\nid = {id}\naddress = \"{address}\"\n");
        }
        fs::write(folder.join("duetd.toml"), text)?;
        Ok(())
    }

    /// Gives the node `id` a new certificate, in which its id is `subject`.
    ///
    /// # Errors
    /// If the files cannot be written.
    pub fn certify_node(&mut self, id: u32, subject: u32, validity: Validity) -> Result<()> {
        let issued = self.authority.issue(&Identity::node(self.name.clone(), NodeId(subject)), validity, &[])?;
        fs::write(self.node_folder(id).join("cert.pem"), issued.cert)?;
        Ok(fs::write(self.node_folder(id).join("key.pem"), issued.key)?)
    }

    /// Writes `NAME.pem` and `NAME.key` of a client into the cluster's folder.
    ///
    /// # Errors
    /// If the files cannot be written.
    pub fn certify_client(&mut self, name: &str, role: Role) -> Result<()> {
        let issued = self.issue(name, role, Validity::days(30))?;
        fs::write(self.path(&format!("{name}.pem")), issued.cert)?;
        Ok(fs::write(self.path(&format!("{name}.key")), issued.key)?)
    }

    /// Makes a new authority, which issues from now on, and returns its certificate. `ca.pem` stays as it is.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn change_authority(&mut self) -> Result<String> {
        self.authority = CertificateAuthority::generate(&self.name, Validity::days(100))?;
        Ok(self.authority.cert().to_owned())
    }

    /// Runs a test with a new cluster. If the test fails, the error contains the logs of the nodes.
    ///
    /// # Errors
    /// Those of the test.
    pub async fn with(mut layout: Layout, test: impl AsyncFnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
        // Nodes with several threads divide their work differently, so every machine tests both kinds.
        for (host, threads) in layout.hosts.iter_mut().zip([3, 1].into_iter().cycle()) {
            host.settings.insert_str(0, &format!("threads = {threads}\n"));
        }
        let mut cluster = Cluster::start(layout)?;
        let result = test(&mut cluster).await;
        result.map_err(|error| error.context(cluster.logs()))
    }

    /// Returns the ids of the nodes, in order.
    #[must_use]
    pub fn ids(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    /// Returns a path in the cluster's folder.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the folder of a node. It contains `duetd.toml`, `cert.pem`, `key.pem`, `log` and,
    /// unless the host has another place for it, `data`.
    #[must_use]
    pub fn node_folder(&self, id: u32) -> PathBuf {
        self.path(&format!("node{id}"))
    }

    /// Gives each node another address, also in its configuration. No node may be running.
    ///
    /// # Errors
    /// If no port is free, or a file cannot be written.
    pub fn move_all(&mut self) -> Result<()> {
        for (id, process) in &mut self.nodes {
            let port = Port::claim()?;
            self.founders.insert(*id, SocketAddr::new(process.host.address, port.number()));
            process._ports[0] = port;
        }
        self.ids().into_iter().try_for_each(|id| self.configure(id))
    }

    /// Adds a node with the identity and a copy of the data of another node, at its own address.
    /// The copied node must be down.
    ///
    /// # Errors
    /// If the files cannot be copied.
    pub fn copy(&mut self, of: u32, id: u32) -> Result<()> {
        let [from, to] = [of, id].map(|id| self.node_folder(id));
        let copied = Command::new("cp").arg("-a").args([&from, &to]).status()?;
        ensure!(copied.success(), "cp: {copied}");
        let ports = [Port::claim()?, Port::claim()?];
        let [listen, http] = ports.each_ref().map(|port| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port.number()));
        let config = fs::read_to_string(from.join("duetd.toml"))?;
        let original = &self.nodes[&of];
        let config =
            config.replace(&format!("listen = \"{}\"", self.founders[&of]), &format!("listen = \"{listen}\""));
        let config = config.replace(&format!("http = \"{}\"", original.http), &format!("http = \"{http}\""));
        let data = [&from, &to].map(|folder| format!("data_dir = {:?}", folder.join("data")));
        fs::write(to.join("duetd.toml"), config.replace(&data[0], &data[1]))?;
        fs::write(to.join("log"), "")?;
        self.nodes.insert(id, Process { host: Host::local(), http, _ports: ports, child: None });
        Ok(())
    }

    /// Lets a node run another program from its next start on. `None` stands for the `duetd` under
    /// test.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn install(&mut self, id: u32, program: Option<PathBuf>) -> Result<()> {
        self.nodes.get_mut(&id).context("no such node")?.host.program = program;
        Ok(())
    }

    /// Runs `duet` as an administrator of the cluster. `program` names another build of it.
    ///
    /// # Errors
    /// If the program does not exist.
    pub fn duet(&self, program: Option<&Path>, arguments: &[&str]) -> Result<Command> {
        let mut command = Command::new(program.map_or_else(|| binary("duet"), |program| Ok(program.to_owned()))?);
        command
            .env("DUET_ENDPOINTS", self.endpoints().join(","))
            .env("DUET_CACERT", self.path("ca.pem"))
            .env("DUET_CERT", self.path("ops.pem"))
            .env("DUET_KEY", self.path("ops.key"))
            .args(arguments);
        Ok(command)
    }

    /// Starts a node that is down, without waiting for it.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn spawn(&mut self, id: u32) -> Result<()> {
        self.spawn_with(id, &[], &[])
    }

    /// The same with flags and environment variables.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn spawn_with(&mut self, id: u32, flags: &[&str], variables: &[(&str, &str)]) -> Result<()> {
        let folder = self.node_folder(id);
        let process = self.nodes.get_mut(&id).context("no such node")?;
        let daemon = process.host.program.clone().map_or_else(|| binary("duetd"), Ok)?;
        ensure!(process.child.is_none(), "node {id} is already running");
        let log = File::options().create(true).append(true).open(folder.join("log"))?;
        let mut command = match &process.host.namespace {
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(daemon);
                command
            }
            None => Command::new(daemon),
        };
        command.arg("--config").arg(folder.join("duetd.toml")).args(flags);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"DUETD_")) {
            command.env_remove(name);
        }
        command.env("DUETD_FAILPOINT", format!("@{}", folder.join("failpoint").display()));
        // Most tests use clients without grants. `tests/setup/access.rs` tests the default.
        command.env("DUETD_NEW_CLUSTER", "open");
        // A `Direct` connection is not renewed like those of clients, so it must be allowed to
        // last.
        command.env("DUETD_TIMING_CONNECTION_AGE_S", "3600").envs(variables.iter().copied());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        process.child = Some(command.spawn().context("starting duetd")?);
        Ok(())
    }

    /// Starts a node that is down, and waits until it is ready.
    ///
    /// # Errors
    /// If it does not become ready.
    pub fn revive(&mut self, id: u32) -> Result<()> {
        self.spawn(id)?;
        self.wait_ready(id)
    }

    /// Starts all nodes, and waits until they are ready.
    ///
    /// # Errors
    /// If one does not become ready.
    pub fn revive_all(&mut self) -> Result<()> {
        self.ids().into_iter().try_for_each(|id| self.spawn(id))?;
        self.ids().into_iter().try_for_each(|id| self.wait_ready(id))
    }

    /// Makes a node die at a failpoint, a place in the code (`router/src/failpoint.rs`), once. With
    /// `hold` before the name, the node waits there until it gets another instruction. The node may
    /// be running or not. Release builds have no failpoints.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_failpoint(&self, id: u32, word: &str) -> Result<()> {
        let folder = self.node_folder(id);
        let _ = fs::remove_file(folder.join("failpoint.held"));
        // Renaming replaces the file in one step, because the node may be reading it.
        fs::write(folder.join("failpoint.new"), word)?;
        Ok(fs::rename(folder.join("failpoint.new"), folder.join("failpoint"))?)
    }

    /// Removes the failpoint of a node. Returns `false` if the node has reached it, and so has died or is about to.
    #[must_use]
    pub fn remove_failpoint(&self, id: u32) -> bool {
        fs::remove_file(self.node_folder(id).join("failpoint")).is_ok()
    }

    /// Returns whether a node waits at its failpoint.
    #[must_use]
    pub fn waits_at_failpoint(&self, id: u32) -> bool {
        self.node_folder(id).join("failpoint.held").exists()
    }

    /// Waits until `/readyz` answers 200.
    ///
    /// # Errors
    /// If the node ends or takes too long. The error contains its log.
    pub fn wait_ready(&mut self, id: u32) -> Result<()> {
        match self.ready_or_ended(id)? {
            Some(status) => bail!("node {id} ended with {status}:\n{}", self.log(id)),
            None => Ok(()),
        }
    }

    /// Waits until a node is ready, or has ended by itself. Returns its exit status in the second
    /// case.
    ///
    /// # Errors
    /// If neither happens.
    pub fn ready_or_ended(&mut self, id: u32) -> Result<Option<ExitStatus>> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.ended(id)? {
                return Ok(Some(status));
            }
            match self.http(id, "/readyz") {
                Ok((200, _)) => return Ok(None),
                state if Instant::now() > deadline => bail!("node {id} is not ready: {state:?}\n{}", self.log(id)),
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    /// Kills a node, as a crash of its process would.
    ///
    /// # Errors
    /// If it is not running.
    pub fn kill(&mut self, id: u32) -> Result<()> {
        self.signal(id, Signal::SIGKILL)?;
        self.wait_end(id).map(drop)
    }

    /// Asks a node to stop, and waits for its end.
    ///
    /// # Errors
    /// If it is not running or does not end.
    pub fn stop(&mut self, id: u32) -> Result<ExitStatus> {
        self.signal(id, Signal::SIGTERM)?;
        self.wait_end(id)
    }

    /// Waits until the process of a node has ended.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn wait_end(&mut self, id: u32) -> Result<ExitStatus> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.ended(id)? {
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "node {id} does not end:\n{}", self.log(id));
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns the exit status of a node if it has ended by itself.
    ///
    /// # Errors
    /// If it was not running.
    pub fn ended(&mut self, id: u32) -> Result<Option<ExitStatus>> {
        let status = self.child(id)?.try_wait()?;
        if status.is_some() {
            self.nodes.entry(id).and_modify(|process| process.child = None);
        }
        Ok(status)
    }

    /// Sends a signal to a node. `SIGSTOP` and `SIGCONT` pause it.
    ///
    /// # Errors
    /// If it is not running.
    pub fn signal(&mut self, id: u32, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child(id)?.id())?;
        Ok(kill(Pid::from_raw(pid), signal)?)
    }

    fn child(&mut self, id: u32) -> Result<&mut Child> {
        let process = self.nodes.get_mut(&id).context("no such node")?;
        process.child.as_mut().with_context(|| format!("node {id} is not running"))
    }

    /// Returns the log of a node.
    #[must_use]
    pub fn log(&self, id: u32) -> String {
        fs::read_to_string(self.node_folder(id).join("log")).unwrap_or_default()
    }

    /// Returns the ends of all logs.
    #[must_use]
    pub fn logs(&self) -> String {
        let end = |id| {
            let log = self.log(id);
            let from = log.len().saturating_sub(4000);
            format!("--- node {id}:\n{}", String::from_utf8_lossy(&log.as_bytes()[from..]))
        };
        self.ids().into_iter().map(end).collect::<Vec<_>>().join("\n")
    }

    /// Sends a request to a node's HTTP server, and returns the status and the body.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn http(&self, id: u32, path: &str) -> Result<(u16, String)> {
        let process = self.nodes.get(&id).context("no such node")?;
        let mut answer = String::new();
        match &process.host.namespace {
            // The loopback address of another network namespace can only be reached from there.
            Some(namespace) => {
                let host = process.http.ip();
                let port = process.http.port();
                let script = format!(
                    "exec 3<>/dev/tcp/{host}/{port}; printf 'GET {path} HTTP/1.1\\r\\nHost: localhost\\r\\nConnection: \
                     close\\r\\n\\r\\n' >&3; cat <&3"
                );
                let asked = Command::new("ip").args(["netns", "exec", namespace, "bash", "-c", &script]).output()?;
                answer = String::from_utf8_lossy(&asked.stdout).into_owned();
            }
            None => {
                let mut stream = TcpStream::connect_timeout(&process.http, Duration::from_secs(1))?;
                stream.set_read_timeout(Some(Duration::from_secs(5)))?;
                write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
                stream.read_to_string(&mut answer)?;
            }
        }
        let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).context("no HTTP answer")?;
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok((status, body.to_owned()))
    }

    /// Waits until a node's HTTP server answers a request with a status.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn wait_http(&self, id: u32, path: &str, status: u16) -> Result<()> {
        let answers = || Ok(self.http(id, path).is_ok_and(|(found, _)| found == status));
        until(&format!("node {id} answers {path} with {status}"), answers).with_context(|| self.log(id))
    }

    /// Returns the value in one line of a node's metrics, such as `duet_namespace_keys{namespace="orders"}`.
    #[must_use]
    pub fn metric(&self, id: u32, line: &str) -> Option<f64> {
        let (_, text) = self.http(id, "/metrics").ok()?;
        text.lines().find_map(|found| found.strip_prefix(line)?.strip_prefix(' ')?.parse().ok())
    }

    /// Waits until a metric of a node has a wanted value.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn wait_metric(&self, id: u32, line: &str, wanted: impl Fn(f64) -> bool) -> Result<()> {
        until(&format!("{line} of node {id} changes"), || Ok(self.metric(id, line).is_some_and(&wanted)))
            .with_context(|| format!("it is {:?}", self.metric(id, line)))
    }

    /// Waits until the log of a node contains a text.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn wait_log(&self, id: u32, text: &str) -> Result<()> {
        until(&format!("node {id} logs {text:?}"), || Ok(self.log(id).contains(text))).with_context(|| self.log(id))
    }

    /// Returns the process id of a running node.
    ///
    /// # Errors
    /// If it is not running.
    pub fn pid(&mut self, id: u32) -> Result<u32> {
        Ok(self.child(id)?.id())
    }

    /// Returns the address at which clients reach a node.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn address(&self, id: u32) -> Result<String> {
        Ok(self.founders.get(&id).context("no such node")?.to_string())
    }

    /// Returns the addresses at which clients reach the nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.founders.values().map(ToString::to_string).collect()
    }

    /// Issues a certificate for a client, in PEM.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn issue(&mut self, name: &str, role: Role, validity: Validity) -> Result<Issued> {
        let identity = Identity::client(self.name.clone(), name, role)?;
        Ok(self.authority.issue(&identity, validity, &[])?)
    }

    /// Returns the certificate of a client.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn client_tls(&mut self, name: &str, role: Role) -> Result<Tls> {
        let issued = self.issue(name, role, Validity::days(30))?;
        let authority = self.authority.cert().as_bytes().to_vec();
        Ok(Tls::from_pem(&authority, issued.cert.as_bytes(), issued.key.as_bytes())?)
    }

    /// Connects to one node as an administrator.
    ///
    /// # Errors
    /// If it does not answer for too long.
    pub async fn direct(&mut self, id: u32) -> Result<Direct> {
        let address = self.address(id)?;
        let tls = self.client_tls("direct", Role::Admin)?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            match Direct::connect(&address, tls.clone()).await {
                Ok(direct) => return Ok(direct),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    /// Connects a client as an administrator.
    ///
    /// # Errors
    /// If it cannot connect.
    pub async fn client(&mut self) -> Result<Client> {
        let tls = self.client_tls("test", Role::Admin)?;
        let builder = Client::builder().endpoints(self.endpoints()).tls(tls).network(Arc::new(Udp));
        Ok(builder.timeout(Duration::from_secs(20)).connect().await?)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.nodes.values_mut() {
            if let Some(child) = &mut process.child {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        if std::thread::panicking() {
            let _ = writeln!(io::stderr(), "{}", self.logs());
        }
    }
}
