//! Clients in five languages while their namespace is switched to eventual and back. What each of them does is in
//! `docs/etcd.md`.
//!
//! The programs do the same: they count in a key, read and watch it, keep a value with a lease, and hold a lock that
//! another session tries to get. They print a line for each success, such as `put 17`, and for each error.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, Sender, channel},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail, ensure};
use duet_kit::{EtcdApi, PATIENCE, go_program, libraries, node_script};
use etcd_client::{Client as EtcdClient, Error, Event, WatchOptions};
use tokio::runtime::Runtime;
use tonic::Code;

use super::rust;

/// Starts a client's program.
type Start = fn(&[String], &Sender<String>) -> Result<Process>;

/// What a client tells a program about a switch.
struct Client {
    name: &'static str,
    start: Start,
    /// The error at the end of a watch.
    watch: &'static str,
}

const CLIENTS: [Client; 5] = [
    Client { name: "go", start: go, watch: "compacted" },
    Client { name: "java", start: java, watch: "compacted" },
    Client { name: "node", start: node, watch: "Watcher canceled" },
    Client { name: "python", start: python, watch: "Compacted" },
    Client { name: "rust", start: crate_etcd_client, watch: "compact_revision" },
];

#[test]
#[ignore = "make test-all: needs other programs"]
fn clients_continue_after_switches_of_the_mode() -> Result<()> {
    EtcdApi::with(|api| {
        let mut programs = Vec::new();
        for client in &CLIENTS {
            let (sender, lines) = channel();
            let process = (client.start)(&api.endpoints(), &sender).context(client.name)?;
            programs.push(Program { client, lines, errors: BTreeSet::new(), _process: process });
        }
        for program in &mut programs {
            program.works("lock refused")?;
        }
        if !api.are_duet() {
            return Ok(());
        }
        for (mode, lock) in [("eventual", "error lock"), ("strong", "lock refused")] {
            api.switch(mode)?;
            for program in &mut programs {
                program.works(lock).with_context(|| format!("after the switch to {mode}"))?;
            }
        }
        programs.iter().try_for_each(Program::check)
    })
}

/// Clients with several addresses read from one member and watch on the next one, which cannot know what they have seen.
#[test]
fn a_watch_finds_the_member_that_has_told_its_revision() -> Result<()> {
    EtcdApi::with(|api| {
        if !api.are_duet() {
            // etcd has no eventual mode.
            return Ok(());
        }
        api.switch("eventual")?;
        Runtime::new()?.block_on(async {
            let mut teller = EtcdClient::connect([&api.endpoints()[0]], None).await?;
            teller.put("a", "1", None).await?;
            let told = teller.get("a", None).await?.header().context("a header")?.revision();
            let after = || Some(WatchOptions::new().with_start_revision(told + 1));
            for other in &api.endpoints()[1..] {
                let mut other = EtcdClient::connect([other], None).await?;
                // The client tries the next member then.
                let ended = async { other.watch("a", after()).await?.message().await }.await;
                let unavailable =
                    |error: &Error| matches!(error, Error::GRpcStatus(why) if why.code() == Code::Unavailable);
                ensure!(ended.as_ref().is_err_and(unavailable), "{ended:?}");
                // It has no other one.
                let mut watch = other.watch("a", after()).await?;
                ensure!(watch.message().await?.context("an answer")?.created());
                let end = watch.message().await?.context("an end")?;
                ensure!(end.canceled() && end.compact_revision() > 0, "{end:?}");
            }
            let mut watch = teller.watch("a", after()).await?;
            ensure!(watch.message().await?.context("an answer")?.created());
            teller.put("a", "2", None).await?;
            let answer = watch.message().await?.context("an event")?;
            let value = answer.events().last().and_then(Event::kv).map(|kv| kv.value().to_vec());
            ensure!(!answer.canceled() && value.is_some(), "{answer:?}");
            anyhow::Ok(())
        })
    })
}

/// A program that runs.
struct Program {
    client: &'static Client,
    lines: Receiver<String>,
    errors: BTreeSet<String>,
    _process: Process,
}

impl Program {
    /// Waits until the program has succeeded in all that it does, from now on.
    fn works(&mut self, lock: &str) -> Result<()> {
        // What is left from before says nothing.
        while let Ok(line) = self.lines.try_recv() {
            self.note(&line)?;
        }
        let (mut put, mut missing) = (None, BTreeSet::from(["put", "get", "watch", "lease", lock]));
        // One task may have ended while the others keep printing.
        let deadline = Instant::now() + 2 * PATIENCE;
        while !missing.is_empty() {
            let left = deadline.checked_duration_since(Instant::now());
            let Some(line) = left.and_then(|left| self.lines.recv_timeout(left).ok()) else {
                bail!("{}: {missing:?} do not happen; errors: {:#?}", self.client.name, self.errors)
            };
            self.note(&line)?;
            let (what, result) = line.split_once(' ').unwrap_or_default();
            let number = result.parse::<u64>().ok();
            match what {
                "put" => put = put.or(number),
                // A value from before the switch does not show that the program is up to date.
                "get" | "watch" if put.is_none() || number < put => continue,
                _ => {}
            }
            missing.retain(|expected| *expected != what && !line.starts_with(expected));
        }
        Ok(())
    }

    #[allow(clippy::print_stdout, reason = "what a client reports belongs to the output")]
    fn note(&mut self, line: &str) -> Result<()> {
        ensure!(!line.starts_with("lock stolen"), "{}: two sessions have the lock", self.client.name);
        if let Some(error) = line.strip_prefix("error ")
            && self.errors.insert(error.to_owned())
        {
            println!("{}: {error}", self.client.name);
        }
        Ok(())
    }

    /// Checks that the errors are those that the documentation names.
    fn check(&self) -> Result<()> {
        let Client { name, watch, .. } = self.client;
        let told =
            |what: &str, why: &str| self.errors.iter().any(|error| error.starts_with(what) && error.contains(why));
        ensure!(told("watch", watch), "{name}: no watch has ended with {watch:?}: {:#?}", self.errors);
        ensure!(told("lock", "eventual"), "{name}: no lock was refused: {:#?}", self.errors);
        let other = self.errors.iter().find(|error| !error.starts_with("watch") && !error.starts_with("lock"));
        ensure!(other.is_none(), "{name}: {other:?}");
        Ok(())
    }
}

/// Ends the program when it is dropped.
enum Process {
    Child(Child),
    Tasks(Option<Runtime>),
}

impl Process {
    fn spawn(mut command: Command, lines: &Sender<String>) -> Result<Process> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().context("standard output")?);
        let lines = lines.clone();
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
        Ok(Process::Child(child))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        match self {
            Process::Child(child) => {
                // It may have ended by itself.
                let _ = child.kill();
                let _ = child.wait();
            }
            Process::Tasks(runtime) => runtime.take().map_or((), Runtime::shutdown_background),
        }
    }
}

fn go(endpoints: &[String], lines: &Sender<String>) -> Result<Process> {
    let program = go_program("switches")?;
    let mut command = Command::new(program);
    command.arg(endpoints.join(","));
    Process::spawn(command, lines)
}

fn java(endpoints: &[String], lines: &Sender<String>) -> Result<Process> {
    let folder = libraries(&source("java"), "pom.xml", |source, target| {
        let mut command = cached("mvn");
        command.args(["--quiet", "--batch-mode", "dependency:build-classpath", "--file"]).arg(source.join("pom.xml"));
        command.arg(format!("-Dmdep.outputFile={}", target.join("classpath").display()));
        command
    })?;
    let mut command = Command::new("java");
    command.arg("-cp").arg(fs::read_to_string(folder.join("classpath"))?);
    command.arg(source("java").join("Switches.java")).arg(endpoints.join(",")).stderr(Stdio::null());
    Process::spawn(command, lines)
}

fn node(endpoints: &[String], lines: &Sender<String>) -> Result<Process> {
    let mut command = node_script(&source("node").join("switches.js"))?;
    command.arg(endpoints.join(","));
    Process::spawn(command, lines)
}

fn python(endpoints: &[String], lines: &Sender<String>) -> Result<Process> {
    let folder = libraries(&source("python"), "requirements.txt", |source, target| {
        let mut command = cached("python3");
        command.args(["-m", "pip", "install", "--quiet", "--upgrade", "--target"]);
        command.arg(target).arg("--requirement").arg(source.join("requirements.txt"));
        command
    })?;
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", folder).arg("-B").arg(source("python").join("switches.py")).arg(endpoints.join(","));
    Process::spawn(command, lines)
}

fn crate_etcd_client(endpoints: &[String], lines: &Sender<String>) -> Result<Process> {
    Ok(Process::Tasks(Some(rust::start(endpoints, lines)?)))
}

/// Returns the command for a package manager that writes only into the project's cache.
fn cached(program: &str) -> Command {
    let mut command = Command::new(duet_kit::root().join("tools/cached"));
    command.arg(program);
    command
}

/// The folder with the programs in a language.
fn source(language: &str) -> PathBuf {
    duet_kit::root().join("tests/etcd").join(language)
}
