//! Two teams and an administrator share a cluster of real processes, through every way in.

mod access;
mod audit;
mod certificates;
mod equal_watches;
mod memory;
mod quotas;
mod resources;
mod restores;
mod rewinds;
mod rights;
mod slow_requests;
mod switches;

use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use duet_client::Client;
use duet_kit::{Cluster, Host, Layout, PATIENCE, Port, until};
use duet_proto::Role;
use duet_transport::Validity;
use serde_json::{Value, json};

/// The namespaces of the two teams.
const NAMESPACES: [&str; 2] = ["team-a.shop", "team-b.shop"];

/// Three nodes. The users `app-a` and `app-b` have certificates, and `ops` administers the cluster.
struct Site {
    cluster: Cluster,
    /// For each node, the ports at which etcd's clients get the two namespaces.
    ports: Vec<[Port; 2]>,
}

impl Site {
    fn start() -> Result<Site> {
        let ports = (0..3).map(|_| Ok([Port::claim()?, Port::claim()?])).collect::<Result<Vec<_>>>()?;
        let host = |ports: &[Port; 2]| {
            let listeners =
                [0, 1].map(|team| format!("\"127.0.0.1:{}\" = \"{}\"", ports[team].number(), NAMESPACES[team]));
            Host { settings: format!("etcd.listeners = {{ {} }}", listeners.join(", ")), ..Host::local() }
        };
        let mut cluster = Cluster::start(Layout { hosts: ports.iter().map(host).collect() })?;
        for user in ["app-a", "app-b"] {
            cluster.certify_client(user, Role::Client)?;
        }
        let site = Site { cluster, ports };
        site.succeed("ops", "upgrade --raise")?;
        Ok(site)
    }

    /// Starts a cluster with both namespaces. Node 3 is no member of them.
    fn with_namespaces() -> Result<Site> {
        let site = Site::start()?;
        for name in NAMESPACES {
            site.succeed("ops", &format!("ns create {name} --history 10m --nodes 1,2"))?;
        }
        Ok(site)
    }

    /// Returns a command of a user, whose arguments have no spaces.
    fn command(&self, user: &str, command: &str) -> Result<Command> {
        let arguments: Vec<&str> = ["--timeout", "20s"].into_iter().chain(command.split(' ')).collect();
        let mut command = self.cluster.duet(None, &arguments)?;
        command
            .env("DUET_CERT", self.cluster.path(&format!("{user}.pem")))
            .env("DUET_KEY", self.cluster.path(&format!("{user}.key")));
        Ok(command)
    }

    /// Runs a command, with the password `secret` on its standard input. Returns its exit code and its output, and after a
    /// failure also its messages.
    fn run(&self, user: &str, command: &str) -> Result<(i32, String)> {
        let mut child = self
            .command(user, command)?
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        // Most commands end without reading it.
        let _ = child.stdin.take().context("standard input")?.write_all(b"secret\r\n");
        let output = child.wait_with_output()?;
        let messages = if output.status.success() { Vec::new() } else { output.stderr };
        Ok((output.status.code().context("killed")?, String::from_utf8([output.stdout, messages].concat())?))
    }

    fn succeed(&self, user: &str, command: &str) -> Result<String> {
        let (code, text) = self.run(user, command)?;
        ensure!(code == 0, "{user}: {command}: {code}, {text}");
        Ok(text)
    }

    /// Runs a command of the administrator that must succeed, and returns its messages.
    fn messages(&self, command: &str) -> Result<String> {
        let output = self.command("ops", command)?.stdin(Stdio::null()).output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }

    /// Makes a call of etcd's API for the first team, without a user.
    fn call(&self, node: usize, call: &str, document: &Value) -> Result<Value> {
        post(&[], &self.url(node, 0), call, document)
    }

    /// Returns the revision that an etcd client of the first team gets from a node.
    fn revision(&self, node: usize) -> Result<u64> {
        let answer = self.call(node, "kv/range", &json!({ "key": base64("none") }))?;
        Ok(answer["header"]["revision"].as_str().with_context(|| answer.to_string())?.parse()?)
    }

    fn all(&self, user: &str, commands: &[&str]) -> Result<()> {
        commands.iter().try_for_each(|command| self.succeed(user, command).map(drop))
    }

    fn json(&self, user: &str, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.succeed(user, &format!("-o json {command}"))?)?)
    }

    fn refuse(&self, user: &str, command: &str, exit: i32, part: &str) -> Result<()> {
        let (code, text) = self.run(user, command)?;
        ensure!(code == exit && text.contains(part), "{user}: {command}: {code}, {text}");
        Ok(())
    }

    async fn client(&mut self, user: &str) -> Result<Client> {
        let tls = self.cluster.client_tls(user, Role::Client)?;
        Ok(Client::builder().endpoints(self.cluster.endpoints()).tls(tls).timeout(PATIENCE).connect().await?)
    }

    /// Returns the URL at which a node serves etcd's API for a team.
    fn url(&self, node: usize, team: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[node - 1][team].number())
    }

    /// Waits until each node has applied the catalog. A request for the user makes it do so.
    fn settle(&self) -> Result<()> {
        (1..=3).try_for_each(|node| post(&[], &self.url(node, 0), "auth/status", &json!({})).map(drop))
    }
}

/// Sends a document to etcd's gateway.
fn post(options: &[&str], url: &str, call: &str, document: &Value) -> Result<Value> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "60"]).args(options);
    let output = curl.args(["--data", &document.to_string(), &format!("{url}/v3/{call}")]).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{call}: {output:?}"))
}

fn base64(text: &str) -> String {
    STANDARD.encode(text)
}
