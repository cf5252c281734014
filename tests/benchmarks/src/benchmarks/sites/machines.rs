//! The processes of the centre and of the real site, set up as an operator would.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use duet_client::{Client, KeyRange, Tls};
use duet_command::{
    inviting::{invite, invite_site},
    pki,
};
use duet_kit::{Host, Layout, PATIENCE, binary};
use duet_proto::{Grant, Right, Role, enrolment::Invitee};
use duet_transport::enrolment::Token;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::comparison::server::Server;

/// The network namespace of the site.
pub(super) const SITE: u8 = 2;
const PORTS: [u16; 3] = [7401, 7402, 7403];
/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

pub(super) struct Machines {
    pub(super) admin: Client,
    nodes: Vec<Server>,
    site: Option<Server>,
    homes: Homes,
}

struct Homes {
    hosts: Vec<Host>,
    folder: TempDir,
}

/// The resources of some processes.
pub(super) struct Use {
    pub(super) cores: f64,
    pub(super) bytes: u64,
}

/// Returns the command for a program in the network namespace of a host.
pub(super) fn on(host: &Host, program: &std::path::Path) -> Result<Command> {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", host.namespace.as_ref().context("a host has no network namespace")?]).arg(program);
    Ok(command)
}

impl Homes {
    fn set_up(&self, host: usize, port: u16, arguments: &[&str]) -> Result<Server> {
        let home = self.folder.path().join(format!("{host}-{port}"));
        if !home.exists() {
            let listen = format!("{}:{port}", self.hosts[host].address);
            let mut command = on(&self.hosts[host], &binary("duetd")?)?;
            command.args(arguments).args(["--listen", &listen, "--http", "off", "--dir"]).arg(&home);
            let output = command.env("XDG_CONFIG_HOME", &home).output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        let mut command = on(&self.hosts[host], &binary("duetd")?)?;
        command.arg("--config").arg(home.join("duetd.toml"));
        Server::start("duetd", "duet", command, home.join("log"))
    }

    async fn admin(&self, host: usize, port: u16) -> Result<Client> {
        let home = self.folder.path().join(format!("{host}-{port}"));
        if !home.join("admin.key").exists() {
            let admin = pki::Whom::Client("admin".into(), Role::Admin);
            pki::issue(&home.join("pki"), &admin, 1, &home.join("admin"), false)
                .map_err(|failure| anyhow!("{failure}"))?;
        }
        let tls = Tls::load(&home.join("pki/ca.pem"), &home.join("admin.pem"), &home.join("admin.key"))?;
        let builder = Client::builder().endpoints([format!("{}:{port}", self.hosts[host].address)]);
        Ok(builder.tls(tls).timeout(PATIENCE).connect().await?)
    }
}

impl Machines {
    /// Starts a centre of three nodes.
    pub(super) async fn start(Layout { hosts }: Layout) -> Result<Machines> {
        let homes = Homes { hosts, folder: TempDir::with_prefix("duet-bench-sites-")? };
        let mut first = homes.set_up(0, PORTS[0], &["init"])?;
        let admin = first.until(async || homes.admin(0, PORTS[0]).await).await?;
        let mut nodes = Vec::new();
        for port in &PORTS[1..] {
            let node = || Invitee::Node { signer: None, replaces: None, forgets: false };
            let invited = async || invite(&admin, node(), 1, PATIENCE).await.map_err(|failure| anyhow!("{failure}"));
            nodes.push(homes.set_up(0, *port, &["join", &first.until(invited).await?.token.to_string()])?);
        }
        nodes.push(first);
        let mut machines = Machines { admin, nodes, site: None, homes };
        machines.await_centre().await?;
        Ok(machines)
    }

    async fn await_centre(&mut self) -> Result<()> {
        let has_all = async || {
            let catalog = self.admin.admin().namespace("_system").await?;
            ensure!(catalog.members.len() == PORTS.len(), "the catalog has only {:?}", catalog.members);
            Ok(())
        };
        self.nodes[0].until(has_all).await
    }

    /// Kills and starts all nodes, which then know no earlier change.
    pub(super) async fn restart_centre(&mut self) -> Result<()> {
        self.nodes.clear();
        self.nodes = PORTS.into_iter().map(|port| self.homes.set_up(0, port, &[])).collect::<Result<_>>()?;
        self.await_centre().await
    }

    /// Invites a site that may read all prices, and write its own orders.
    pub(super) async fn invite(&self, name: &str) -> Result<Token> {
        let grants = [
            Grant { namespaces: "prices".parse()?, range: KeyRange::all(), rights: [Right::Read].into() },
            Grant {
                namespaces: "orders".parse()?,
                range: KeyRange::prefix(format!("{name}/")),
                rights: [Right::Read, Right::Write].into(),
            },
        ];
        Ok(invite_site(&self.admin, name, &grants, PATIENCE).await.map_err(|failure| anyhow!("{failure}"))?.token)
    }

    pub(super) async fn start_site(&mut self) -> Result<()> {
        let token = self.invite("real").await?.to_string();
        self.site = Some(self.homes.set_up(usize::from(SITE) - 1, PORTS[0], &["init", "--site", &token])?);
        Ok(())
    }

    pub(super) fn stop_site(&mut self) {
        self.site = None;
    }

    /// Returns an administrator of the site.
    pub(super) async fn at_site(&mut self) -> Result<Client> {
        let site = self.site.as_mut().context("the site does not run")?;
        site.until(async || self.homes.admin(usize::from(SITE) - 1, PORTS[0]).await).await
    }

    pub(super) fn site_memory(&self) -> Result<u64> {
        Ok(used_by(self.site.as_ref().context("the site does not run")?)?.1)
    }

    /// Waits for some time, and returns what the three nodes have used together.
    pub(super) async fn centre_use(&self, time: Duration) -> Result<Use> {
        let sum = || {
            self.nodes.iter().try_fold((0, 0), |sum, node| used_by(node).map(|used| (sum.0 + used.0, sum.1 + used.1)))
        };
        let (before, _) = sum()?;
        sleep(time).await;
        let (ticks, bytes) = sum()?;
        Ok(Use { cores: (ticks - before) as f64 / TICKS_PER_SECOND / time.as_secs_f64(), bytes })
    }
}

/// Returns the ticks of processor time, and the resident bytes.
fn used_by(server: &Server) -> Result<(u64, u64)> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", server.process()))?;
    let fields = Vec::from_iter(stat.split(' ').map(|field| field.parse::<u64>().unwrap_or(0)));
    Ok((fields[13] + fields[14], fields[23] * 4096))
}
