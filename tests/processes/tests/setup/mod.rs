//! `duetd init`, `duetd join`, invitations, and certificates that renew themselves.

mod access;
mod advice;
mod clocks;
mod growth;
mod invitations;
mod pasts;
mod renewal;
mod sites;

use std::{
    env,
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Output},
};

use anyhow::{Context, Result, ensure};
use duet_client::{Client, Tls};
use duet_kit::{Host, Port, binary, until, until_some};
use serde_json::Value;
use tempfile::TempDir;

/// A server or a laptop, with a home directory of its own.
struct Machine {
    home: TempDir,
    network: Option<String>,
    /// For `$LOOPBACK`, `$API` and `$SPARE`.
    ports: [Port; 3],
    daemon: Option<Child>,
}

impl Machine {
    fn new() -> Result<Machine> {
        Machine::on(&Host::local())
    }

    fn on(host: &Host) -> Result<Machine> {
        let ports = [Port::claim()?, Port::claim()?, Port::claim()?];
        Ok(Machine { home: TempDir::new()?, network: host.namespace.clone(), ports, daemon: None })
    }

    /// Starts a cluster of one node as `docs/certificates.md` does.
    fn by_hand() -> Result<Machine> {
        let mut a = Machine::new()?;
        let address = a.address();
        a.run("mkdir node; duet pki init --cluster prod; duet pki issue --node 1; duet pki issue --client ops --role admin")?;
        let files = "--cacert pki/ca.pem --cert pki/client-ops.pem --key pki/client-ops.key";
        a.run(&format!("duet context add prod --endpoints {address} {files}; duet context use prod"))?;
        let config = [
            format!("node_id = 1\ncluster = 'prod'\nlisten = '{address}'\nhttp = 'off'\ndata_dir = 'data'"),
            format!("founders = [{{ id = 1, address = '{address}' }}]"),
            "tls = { ca = '../pki/ca.pem', cert = '../pki/node-1.pem', key = '../pki/node-1.key' }".into(),
        ];
        fs::write(a.path("node/duetd.toml"), config.join("\n"))?;
        a.start()?;
        Ok(a)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0].number())
    }

    /// Returns a shell for one line. `$LOOPBACK` has the options for a node beside others on this machine.
    fn shell(&self, line: &str) -> Result<Command> {
        let mut shell = Command::new(if self.network.is_some() { "ip" } else { "sh" });
        if let Some(network) = &self.network {
            shell.args(["netns", "exec", network, "sh"]);
        }
        let programs = binary("duet")?.parent().context("no folder")?.to_owned();
        shell.args(["-ec", line]).current_dir(&self.home).env_clear();
        shell.env("PATH", format!("{}:{}", programs.display(), env::var("PATH")?));
        shell.env("HOME", self.home.path()).env("DUETD_DIR", self.path("node")).env("DUET_TIMEOUT", "30s");
        shell.env("LOOPBACK", format!("--listen {} --http off", self.address()));
        shell.env("API", format!("127.0.0.1:{}", self.ports[1].number()));
        shell.env("SPARE", format!("127.0.0.1:{}", self.ports[2].number()));
        if self.path("clock").is_symlink() {
            shell.env("LD_PRELOAD", self.path("wrong_clock.so")).env("CLOCK_LINK", self.path("clock"));
        }
        Ok(shell)
    }

    fn attempt(&self, line: &str) -> Result<Output> {
        Ok(self.shell(line)?.output()?)
    }

    /// Runs a line that must succeed, and returns its output.
    fn run(&self, line: &str) -> Result<String> {
        let Output { status, stdout, stderr } = self.attempt(line)?;
        let stdout = String::from_utf8(stdout)?;
        ensure!(status.success(), "{line}: {status}\n{stdout}{}", String::from_utf8_lossy(&stderr));
        Ok(stdout.trim().into())
    }

    /// Runs a line that must fail with a reason.
    fn fails(&self, line: &str, reason: &str) -> Result<()> {
        let output = self.attempt(line)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            !output.status.success() && said.contains(reason),
            "{line}: expected {reason:?}, but {}: {said}",
            output.status
        );
        Ok(())
    }

    /// Runs `init` or `join`, and starts the node as that says.
    fn set_up(&mut self, line: &str) -> Result<()> {
        let summary = self.run(line)?;
        ensure!(
            summary.ends_with(&format!("duetd --config {}", self.path("node/duetd.toml").display())),
            "{summary}"
        );
        self.start()
    }

    fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.path("log"))?;
        self.daemon = Some(self.shell("exec duetd --config node/duetd.toml")?.stderr(log).spawn()?);
        Ok(())
    }

    fn kill(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }

    /// Waits until the node ends by itself, because it cannot run here. Returns the last line of its log.
    fn await_refusal(&mut self) -> Result<String> {
        let daemon = self.daemon.as_mut().context("no node runs")?;
        let status = until_some("the node ends", || Ok(daemon.try_wait()?))?;
        let last = self.run("tail -n 1 log")?;
        ensure!(status.code() == Some(2), "{status}: {last}");
        Ok(last)
    }

    /// Waits for a status, and returns it.
    fn await_status(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let status = || {
            Ok(serde_json::from_slice(&self.attempt("duet status --json --timeout 5s")?.stdout).ok().filter(&holds))
        };
        until_some(what, status).with_context(|| self.run("duet status --all 2>&1 || tail log").unwrap_or_default())
    }

    fn await_redundancy(&self, nodes: usize) -> Result<Value> {
        self.await_status("the cluster survives a failure", |status| {
            status["healthy"] == true
                && status["nodes"].as_array().is_some_and(|all| all.len() == nodes)
                && status["redundancy"]["survives"] == 1
                && status["redundancy"]["lacking"] == serde_json::json!({})
        })
    }

    fn await_change(&self, file: &str, before: &[u8]) -> Result<()> {
        until(&format!("{file} changes"), || Ok(fs::read(self.path(file))? != before))
    }

    /// Returns the client of a service whose files are in the folder `service`.
    async fn service(&self) -> Result<Client> {
        let variables =
            self.run(". service/client.env; printf '%s\\n' $DUET_ENDPOINTS $DUET_CACERT $DUET_CERT $DUET_KEY")?;
        let [endpoints, ca, cert, key]: [&str; 4] = Vec::from_iter(variables.lines())[..].try_into()?;
        let tls = Tls::load(ca.as_ref(), cert.as_ref(), key.as_ref())?;
        Ok(Client::builder().endpoints(endpoints.split(',')).tls(tls).connect().await?)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a size of a test, which a variable can raise.
fn size(variable: &str, usual: u64) -> u64 {
    env::var(variable).map_or(usual, |text| text.parse().unwrap())
}
