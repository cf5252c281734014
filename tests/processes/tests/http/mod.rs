//! The HTTP API of real nodes, with curl and with the packages for Python and JavaScript.

mod conventions;
mod deferred;
mod forks;
mod forwarded;
mod generated;
mod installs;
mod javascript;
mod lists;
mod programs;
mod proxy;
mod python;
mod released;
mod safety;
mod scenarios;
mod shop;

use std::{
    fs,
    io::{BufRead, BufReader, Lines, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Cluster, Layout, Port, root, tools};
use serde_json::Value;

const ANONYMOUS: &str = "api.anonymous = \"admin\"";
const TLS: &str = "api.cert = \"../api.pem\"\napi.key = \"../api.key\"";

/// Nodes that serve the API. The user `ops` with the password `secret` is an administrator.
struct Served {
    cluster: Cluster,
    urls: Vec<String>,
    _ports: Vec<Port>,
}

impl Served {
    fn start(layout: Layout, settings: &str) -> Result<Served> {
        let mut served = Served::prepare(layout, settings)?;
        served.cluster.revive_all()?;
        served.set_up()?;
        Ok(served)
    }

    /// Writes the files of the nodes without starting them.
    fn prepare(mut layout: Layout, settings: &str) -> Result<Served> {
        let mut urls = Vec::new();
        let mut ports = Vec::new();
        for host in &mut layout.hosts {
            let port = Port::claim()?;
            let address = format!("{}:{}", host.address, port.number());
            host.settings += &format!("\napi.listen = \"{address}\"\napi.admins = \"ops\"\n{settings}");
            urls.push(format!("{}://{address}", if settings.contains(TLS) { "https" } else { "http" }));
            ports.push(port);
        }
        let issued = rcgen::generate_simple_self_signed(Vec::from_iter(
            layout.hosts.iter().map(|host| host.address.to_string()),
        ))?;
        let served = Served { cluster: Cluster::prepare(layout)?, urls, _ports: ports };
        fs::write(served.cluster.path("api.pem"), issued.cert.pem())?;
        fs::write(served.cluster.path("api.key"), issued.signing_key.serialize_pem())?;
        fs::write(served.cluster.path("password"), "secret\n")?;
        Ok(served)
    }

    /// Waits until the nodes are ready, raises the feature level, and adds the user.
    fn set_up(&mut self) -> Result<()> {
        for node in self.cluster.ids() {
            self.cluster.wait_ready(node)?;
        }
        self.duet("upgrade --raise")?;
        self.duet("user add ops --password")?;
        Ok(())
    }

    fn duet(&self, words: &str) -> Result<String> {
        let mut command = self.cluster.duet(None, &["--timeout", "30s"])?;
        output(command.args(words.split(' ')).stdin(fs::File::open(self.cluster.path("password"))?))
    }

    /// Sends `METHOD PATH [BODY]` to a node. The path is below `/v1/`.
    fn send(&self, node: usize, request: &str, options: &[&str]) -> Reply {
        let trust = self.cluster.path("api.pem");
        curl(&self.urls[node - 1], request, &[&["--cacert", trust.to_str().unwrap()], options].concat())
    }

    /// Runs lines `REQUEST -> STATUS PART OF THE BODY` through the first node.
    #[track_caller]
    fn script(&self, options: &[&str], lines: &str) {
        for line in lines.trim().lines() {
            let (request, expected) = line.trim().split_once(" -> ").unwrap();
            self.send(1, request, options).has(expected);
        }
    }
}

struct Reply {
    request: String,
    head: String,
    body: String,
}

impl Reply {
    fn is(&self, expected: &str) -> bool {
        let (status, part) = expected.split_once(' ').unwrap_or((expected, ""));
        self.head.split(' ').nth(1) == Some(status) && self.body.contains(part)
    }

    #[track_caller]
    fn has(self, expected: &str) -> Reply {
        assert!(self.is(expected), "{}: expected {expected}, not {}\n{}", self.request, self.head, self.body);
        self
    }

    fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }

    fn field(&self, name: &str) -> String {
        serde_json::from_str::<Value>(&self.body).unwrap()[name].as_str().unwrap().to_owned()
    }
}

fn curl(url: &str, request: &str, options: &[&str]) -> Reply {
    let mut parts = request.splitn(3, ' ');
    let mut command = Command::new("curl");
    command.args(["-sSig", "--path-as-is", "--noproxy", "*", "-HExpect:", "-X", parts.next().unwrap()]).args(options);
    command.arg(format!("{url}/v1/{}", parts.next().unwrap())).args(parts.flat_map(|body| ["--data-binary", body]));
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or(("", &text));
    Reply { request: request.into(), head: head.into(), body: body.into() }
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "{command:?}:\n{text}{errors}");
    Ok(text.into())
}

/// Returns Python with the package, the example and the tools for tests.
pub(crate) fn python() -> Result<Command> {
    output(Command::new(root().join("tools/languages")).arg("install"))?;
    let folders =
        [root().join("client/python/src"), root().join("client/python/examples"), tools()?.join("languages/python")];
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", std::env::join_paths(folders)?).env("no_proxy", "*");
    Ok(command)
}

/// A program that prints lines. It ends with this value.
struct Program {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    fn start(command: &mut Command) -> Result<Program> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        Ok(Program { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child })
    }

    fn ask(&mut self, line: &str) -> Result<String> {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}")?;
        self.after("").with_context(|| line.to_owned())
    }

    /// Returns the rest of the next line that has a prefix.
    fn after(&mut self, prefix: &str) -> Result<String> {
        self.lines.find_map(|line| Some(line.ok()?.strip_prefix(prefix)?.to_owned())).context("the program has ended")
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}
