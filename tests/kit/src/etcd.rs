//! Three members that speak the API of etcd: Duet, or etcd itself.
//!
//! Programs with etcd clients must not notice a difference. With `DUET_ETCD_REFERENCE=1`, the same
//! programs run against etcd, which shows that they demand no more than etcd gives. Another value is
//! the path of the etcd to start.

use std::{
    env,
    fs::{self, File},
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use super::{Cluster, Host, Layout, PATIENCE, go_program, port::Port};

/// The namespace that etcd clients get.
const NAMESPACE: &str = "programs";

/// A set of servers, which end when this is dropped.
pub struct EtcdApi {
    clients: Vec<Port>,
    servers: Servers,
}

enum Servers {
    Duet(Box<Cluster>),
    Etcd(Reference),
}

impl EtcdApi {
    /// Runs a test with three members. If the test fails, the error contains the ends of their
    /// logs.
    ///
    /// # Errors
    /// Those of the test, or that a member does not become ready.
    pub fn with(test: impl FnOnce(&mut EtcdApi) -> Result<()>) -> Result<()> {
        let mut members = EtcdApi::start()?;
        let result = members.wait_ready().and_then(|()| test(&mut members));
        result.map_err(|error| error.context(members.logs()))
    }

    fn start() -> Result<EtcdApi> {
        let clients = (0..3).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
        let servers = match env::var_os("DUET_ETCD_REFERENCE").filter(|value| value != "0") {
            Some(_) => Servers::Etcd(Reference::start(&etcd_program()?, &clients)?),
            None => {
                let host = |port: &Port| Host {
                    settings: format!("etcd.listeners = {{ \"127.0.0.1:{}\" = \"{NAMESPACE}\" }}", port.number()),
                    ..Host::local()
                };
                let cluster = Cluster::start(Layout { hosts: clients.iter().map(host).collect() })?;
                let create = ["--timeout", "20s", "ns", "create", NAMESPACE, "--history", "10m"];
                let created = cluster.duet(None, &create)?.output()?;
                ensure!(created.status.success(), "{created:?}");
                Servers::Duet(Box::new(cluster))
            }
        };
        Ok(EtcdApi { clients, servers })
    }

    /// Starts one member of etcd, to compare its answers with those of Duet.
    ///
    /// # Errors
    /// If it does not become ready.
    pub fn etcd() -> Result<EtcdApi> {
        let clients = vec![Port::claim()?];
        let servers = Servers::Etcd(Reference::start(&etcd_program()?, &clients)?);
        let mut member = EtcdApi { clients, servers };
        member.wait_ready()?;
        Ok(member)
    }

    /// Waits until all members answer linearizable reads.
    fn wait_ready(&mut self) -> Result<()> {
        let began = Instant::now();
        for port in &self.clients {
            loop {
                match post(port, "/v3/kv/range", r#"{"key":"AA=="}"#) {
                    Ok((200, _)) => break,
                    answer if began.elapsed() > PATIENCE => bail!("a member does not serve etcd clients: {answer:?}"),
                    _ => sleep(Duration::from_millis(50)),
                }
            }
        }
        Ok(())
    }

    /// Returns the addresses for clients: `127.0.0.1:PORT` of each member.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.clients.iter().map(|port| format!("127.0.0.1:{}", port.number())).collect()
    }

    /// Returns whether the members run Duet.
    #[must_use]
    pub fn are_duet(&self) -> bool {
        matches!(self.servers, Servers::Duet(_))
    }

    /// Switches the namespace to `strong` or `eventual`, and waits for the end of the switch.
    ///
    /// # Errors
    /// If the switch fails. etcd always refuses it.
    pub fn switch(&self, mode: &str) -> Result<()> {
        let Servers::Duet(cluster) = &self.servers else { bail!("etcd has no mode") };
        let switched = cluster.duet(None, &["ns", "switch", NAMESPACE, "--to", mode, "--yes"])?.output()?;
        ensure!(switched.status.success(), "{switched:?}");
        Ok(())
    }

    /// Returns the cluster, unless the members are those of etcd.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        if let Servers::Duet(cluster) = &self.servers { Some(cluster) } else { None }
    }

    /// Kills a member, as a crash would. The first one has the number 0.
    ///
    /// # Errors
    /// If it is not running.
    pub fn kill(&mut self, member: usize) -> Result<()> {
        match &mut self.servers {
            Servers::Duet(cluster) => cluster.kill(u32::try_from(member)? + 1),
            Servers::Etcd(reference) => {
                let child = &mut reference.members.get_mut(member).context("no such member")?.1;
                child.kill()?;
                child.wait()?;
                Ok(())
            }
        }
    }

    /// Starts a member that was killed, and waits until it serves.
    ///
    /// # Errors
    /// If it does not become ready.
    pub fn revive(&mut self, member: usize) -> Result<()> {
        match &mut self.servers {
            Servers::Duet(cluster) => cluster.revive(u32::try_from(member)? + 1)?,
            Servers::Etcd(reference) => {
                let (command, child) = reference.members.get_mut(member).context("no such member")?;
                *child = command.spawn()?;
            }
        }
        self.wait_ready()
    }

    /// Returns the ends of all logs.
    fn logs(&self) -> String {
        let log = |member: usize| match &self.servers {
            Servers::Duet(cluster) => cluster.log(member as u32 + 1),
            Servers::Etcd(reference) => fs::read_to_string(reference.log(member)).unwrap_or_default(),
        };
        let end = |member| {
            let log = log(member);
            let from = log.len().saturating_sub(3000);
            format!("--- member {member}:\n{}", String::from_utf8_lossy(&log.as_bytes()[from..]))
        };
        (0..self.clients.len()).map(end).collect::<Vec<_>>().join("\n")
    }
}

/// Returns the program that `DUET_ETCD_REFERENCE` names, or compiles a current etcd.
///
/// # Errors
/// If etcd does not compile.
pub fn etcd_program() -> Result<PathBuf> {
    match env::var_os("DUET_ETCD_REFERENCE") {
        Some(program) if program.len() > 1 => Ok(program.into()),
        _ => go_program("etcd"),
    }
}

/// The nodes of etcd.
struct Reference {
    members: Vec<(Command, Child)>,
    folder: TempDir,
    _peers: Vec<Port>,
}

impl Reference {
    fn start(program: &Path, clients: &[Port]) -> Result<Reference> {
        let folder = TempDir::with_prefix("duet-etcd-")?;
        let peers = clients.iter().map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
        let url = |port: &Port| format!("http://127.0.0.1:{}", port.number());
        let cluster = (0..).zip(&peers).map(|(member, port)| format!("m{member}={}", url(port)));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let mut reference = Reference { members: Vec::new(), folder, _peers: peers };
        for (member, port) in clients.iter().enumerate() {
            let name = format!("m{member}");
            let client = url(port);
            let peer = url(&reference._peers[member]);
            let log = File::options().create(true).append(true).open(reference.log(member))?;
            let mut command = Command::new(program);
            command.args(["--name", &name]).arg("--data-dir").arg(reference.folder.path().join(&name));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &cluster, "--initial-cluster-state", "new"]);
            command.args(["--logger", "zap", "--log-level", "warn"]);
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            let child = command.spawn().with_context(|| format!("starting {}", program.display()))?;
            reference.members.push((command, child));
        }
        Ok(reference)
    }

    fn log(&self, member: usize) -> PathBuf {
        self.folder.path().join(format!("m{member}.log"))
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        for (_, child) in &mut self.members {
            // The process may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Sends a JSON document to a port of loopback, and returns the status and the body.
///
/// # Errors
/// If the server does not answer.
pub fn post(port: &Port, path: &str, body: &str) -> Result<(u16, String)> {
    exchange(port, &format!("POST {path}"), &[], body)
}

/// Sends a `GET` with some headers to a port of loopback, and returns the status and the body.
///
/// # Errors
/// If there is no answer.
pub fn get(port: &Port, path: &str, headers: &[(&str, &str)]) -> Result<(u16, String)> {
    exchange(port, &format!("GET {path}"), headers, "")
}

fn exchange(port: &Port, request: &str, headers: &[(&str, &str)], body: &str) -> Result<(u16, String)> {
    let headers = String::from_iter(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number()));
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let length = body.len();
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\nContent-Length: \
         {length}\r\n\r\n{body}"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).context("no HTTP answer")?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_owned()))
}
