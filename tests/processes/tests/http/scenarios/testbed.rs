//! The cluster of the scenarios, and its faults.

use std::{collections::BTreeSet, process::Command};

use anyhow::{Result, bail, ensure};
use duet_client::Client;
use duet_kit::{Relays, installed, root};
use nix::sys::signal::Signal;
use tokio::{runtime::Runtime, sync::watch};

use crate::http::{Served, output};

pub(super) const NODES: [u32; 3] = [1, 2, 3];

/// Three nodes behind relays. Each node has its own zone, so that a scenario can choose the leader.
pub(super) struct Testbed {
    pub(super) served: Served,
    /// The client that all witnesses share.
    pub(super) client: Client,
    /// The nodes that are not running.
    pub(super) down: watch::Sender<BTreeSet<u32>>,
    pub(super) runtime: Runtime,
    relays: Relays,
}

impl Testbed {
    pub(super) fn start(settings: &str) -> Result<Testbed> {
        let relays = Relays::open(3)?;
        let mut layout = relays.layout();
        for (node, host) in NODES.iter().zip(&mut layout.hosts) {
            host.settings = format!("zone = \"zone{node}\"");
        }

        let mut served = Served::prepare(layout, settings)?;
        relays.cut_forwarded_requests();
        for node in NODES {
            served.cluster.spawn(node)?;
        }
        served.set_up()?;

        let runtime = Runtime::new()?;
        let client = runtime.block_on(served.cluster.client())?;
        Ok(Testbed { served, client, down: watch::Sender::default(), runtime, relays })
    }

    /// Runs a line that begins with `*`, such as `kill 1 2`.
    pub(super) fn apply(&mut self, fault: &str) -> Result<()> {
        let (command, nodes) = fault.split_once(' ').unwrap_or((fault, ""));
        let nodes: Vec<u32> = nodes.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        match command {
            "meet" => {}
            "kill" => self.end(&nodes, Signal::SIGKILL)?,
            "stop" => self.end(&nodes, Signal::SIGTERM)?,
            "start" => self.revive(&nodes, &[])?,
            "start_two_hours_ahead" => self.revive(&nodes, &[("LD_PRELOAD", &self.compile_wrong_clock()?)])?,
            "pause" => self.signal(&nodes, Signal::SIGSTOP)?,
            "continue" => self.signal(&nodes, Signal::SIGCONT)?,
            "split" => self.relays.split(&nodes),
            "heal" => self.relays.heal(),
            "end_tokens" => _ = self.served.duet("user password ops")?,
            _ => bail!("there is no such fault"),
        }
        Ok(())
    }

    fn signal(&mut self, nodes: &[u32], signal: Signal) -> Result<()> {
        nodes.iter().try_for_each(|&node| self.served.cluster.signal(node, signal))
    }

    fn end(&mut self, nodes: &[u32], signal: Signal) -> Result<()> {
        self.down.send_modify(|down| down.extend(nodes));
        self.signal(nodes, signal)?;

        for &node in nodes {
            let status = self.served.cluster.wait_end(node)?;
            ensure!(status.success() || signal == Signal::SIGKILL, "node {node} has ended with {status}");
        }
        Ok(())
    }

    fn revive(&mut self, nodes: &[u32], variables: &[(&str, &str)]) -> Result<()> {
        let cluster = &mut self.served.cluster;
        for &node in nodes {
            cluster.spawn_with(node, &[], variables)?;
        }

        nodes.iter().try_for_each(|&node| cluster.wait_ready(node))?;
        self.down.send_modify(|down| down.retain(|node| !nodes.contains(node)));
        Ok(())
    }

    /// Returns the path of the library. The build of Duet needs the C compiler, too.
    fn compile_wrong_clock(&self) -> Result<String> {
        let library = self.served.cluster.path("wrong_clock.so");
        if !library.exists() {
            let source = root().join("tests/processes/tests/http/wrong_clock.c");
            output(Command::new(installed("cc")?).args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source))?;
        }
        Ok(library.display().to_string())
    }
}
