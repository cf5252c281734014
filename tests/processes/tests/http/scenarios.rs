//! Runs `tests/clients/scenarios.txt` with each client library, and forks the Python client.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use duet_processes::{Layout, root, until};
use tokio::runtime::Runtime;

use super::{Program, Served, TLS, library::Library, output, python};

#[test]
fn rust() -> Result<()> {
    run(None)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_blocking() -> Result<()> {
    run(Some(python()?.arg(root().join("tests/clients/scenarios.py")).arg("blocking")))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_asyncio() -> Result<()> {
    run(Some(python()?.arg(root().join("tests/clients/scenarios.py")).arg("asyncio")))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn javascript() -> Result<()> {
    run(Some(Command::new("node").arg(root().join("tests/clients/scenarios.js"))))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_forks() -> Result<()> {
    for settings in ["", TLS] {
        let served = Served::start(Layout::local(1), settings)?;
        let mut command = python()?;
        command.arg(root().join("tests/clients/forks.py"));
        command.env("DUET_URLS", served.urls.join(",")).env("API_CERT", served.cluster.path("api.pem"));
        output(&mut command)?;
    }
    Ok(())
}

fn run(package: Option<&mut Command>) -> Result<()> {
    let runtime = Runtime::new()?;
    let mut served = Served::start(Layout::local(3), "")?;
    let is_rust = package.is_none();
    let mut package =
        package.map(|command| Program::start(command.env("DUET_URLS", served.urls.join(",")))).transpose()?;
    let mut connect = || runtime.block_on(served.cluster.client()).map(Library::new);
    let mut library = connect()?;
    let mut witness = connect()?;
    let mut ask = |line: &str| match line.split_once(' ').unwrap_or((line, "")) {
        ("!kill", node) => served.cluster.kill(node.parse()?).map(|()| "ok".to_owned()),
        ("!revive", node) => served.cluster.revive(node.parse()?).map(|()| "ok".into()),
        ("!end_tokens", _) => served.duet("user password ops").map(|_| "ok".into()),
        _ => match (line.strip_prefix('!'), &mut package) {
            (Some(line), _) => Ok(runtime.block_on(witness.ask(line))),
            (None, Some(package)) => package.ask(line),
            (None, None) => Ok(runtime.block_on(library.ask(line))),
        },
    };
    let text = fs::read_to_string(root().join("tests/clients/scenarios.txt"))?;
    for (number, scenario) in text.split("\n== ").enumerate().skip(1) {
        let (head, lines) = scenario.split_once('\n').unwrap();
        let (modes, title) = head.split_once(": ").unwrap();
        for mode in modes.split(' ').filter(|mode| *mode != "http" && !(is_rust && modes.ends_with("http"))) {
            for line in format!("use {mode}{number} {mode}\n!use {mode}{number}\n{lines}").lines() {
                if let Some((command, expected)) = line.split_once(" => ") {
                    until(line, || Ok(ask(command)? == expected))?;
                    continue;
                }
                let (command, expected) = line.split_once(" -> ").unwrap_or((line, "ok"));
                let answer = ask(command)?;
                ensure!(answer == expected, "{title}, {mode}: {command} has the answer {answer}, not {expected}");
            }
        }
    }
    Ok(())
}
