//! Three nodes of etcd.

use std::time::Duration;
use std::{env, ffi::OsString, process::Command};

use anyhow::{Context, Result, ensure};
use duet_etcd::wire::etcdserverpb::{StatusRequest, StatusResponse, maintenance_client::MaintenanceClient};
use duet_kit::{Host, Layout, Port, etcd_program};
use tempfile::TempDir;

use super::{api::Connection, server::Server};

/// Three nodes of etcd on loopback. They stop when this value is dropped.
pub(crate) struct Etcd {
    servers: Vec<Server>,
    _folder: TempDir,
    _ports: Vec<[Port; 2]>,
    urls: Vec<String>,
    leader: String,
}

impl Etcd {
    /// Starts the nodes and finds their leader.
    ///
    /// # Errors
    /// If etcd is not installed, or does not become ready.
    pub(crate) async fn start() -> Result<Etcd> {
        Etcd::start_on(&Layout::local(3), Duration::ZERO).await
    }

    /// Starts the nodes on three hosts with this round trip between them.
    pub(crate) async fn start_on(Layout { hosts }: &Layout, round_trip: Duration) -> Result<Etcd> {
        let heartbeat_ms = round_trip.as_millis().max(100);
        let program = program()?;
        println!("starting three nodes of {} …", program.display());
        let folder = TempDir::with_prefix("duet-bench-etcd-")?;
        let ports = (0..3).map(|_| Ok([Port::claim()?, Port::claim()?])).collect::<Result<Vec<_>>>()?;
        let url = |id: usize, port: &Port| format!("http://{}:{}", hosts[id - 1].address, port.number());
        let members = (1..).zip(&ports).map(|(id, [_, peers])| format!("n{id}={}", url(id, peers)));
        let members = members.collect::<Vec<_>>().join(",");
        let mut servers = Vec::new();
        for (id, [clients, peers]) in (1..).zip(&ports) {
            let (name, clients, peers) = (format!("n{id}"), url(id, clients), url(id, peers));
            let mut command = Command::new(&program);
            if let Host { namespace: Some(namespace), .. } = &hosts[id - 1] {
                command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(&program);
            }
            command.args([
                format!("--heartbeat-interval={heartbeat_ms}"),
                format!("--election-timeout={}", 10 * heartbeat_ms),
            ]);
            command.args(["--name", &name]).arg("--data-dir").arg(folder.path().join(&name));
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
            command.args(["--initial-cluster", &members, "--initial-cluster-state", "new"]);
            command.args(["--logger", "zap", "--log-level", "warn", "--quota-backend-bytes", "8589934592"]);
            let log = folder.path().join(format!("{name}.log"));
            servers.push(Server::start("etcd", "etcd-server", command, log)?);
        }
        let urls: Vec<String> = (1..).zip(&ports).map(|(id, [clients, _])| url(id, clients)).collect();
        let mut leader = None;
        for (server, url) in servers.iter_mut().zip(&urls) {
            if server.until(async || leads(url).await).await? {
                leader = Some(url.clone());
            }
        }
        let leader = leader.context("no etcd node is the leader")?;
        println!("etcd has version {}", status(&leader).await?.version);
        Ok(Etcd { servers, _folder: folder, _ports: ports, urls, leader })
    }

    /// Opens connections to the leader.
    ///
    /// # Errors
    /// If a connection fails.
    pub(crate) async fn connections(&self, number: usize) -> Result<Vec<Connection>> {
        Connection::open_all(std::slice::from_ref(&self.leader), number).await
    }

    /// Returns the URL of the leader.
    pub(crate) fn leader(&self) -> &str {
        &self.leader
    }

    /// Returns the term, which rises with each election.
    pub(crate) async fn term(&self) -> Result<u64> {
        Ok(status(&self.leader).await?.raft_term)
    }

    /// Returns the process of each node.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.servers.iter().map(Server::process).collect()
    }
    /// Returns the URL of each node.
    #[must_use]
    pub(crate) fn urls(&self) -> &[String] {
        &self.urls
    }
}

/// Returns the etcd that `ETCD` names, or a current one. Distributions have versions that are slower by far.
fn program() -> Result<OsString> {
    env::var_os("ETCD").map_or_else(|| Ok(etcd_program()?.into()), Ok)
}

async fn status(url: &str) -> Result<StatusResponse> {
    let connection = Connection::open(url).await?;
    Ok(MaintenanceClient::new(connection.channel()).status(StatusRequest {}).await?.into_inner())
}

/// Returns whether the node at `url` is the leader. Fails while there is none.
async fn leads(url: &str) -> Result<bool> {
    let status = status(url).await?;
    ensure!(status.leader != 0, "etcd has no leader yet");
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}
