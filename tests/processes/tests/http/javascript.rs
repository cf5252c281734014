//! The tests that only the JavaScript package has. They are the programs `tests/clients/*.mjs`.

use std::process::Command;

use anyhow::Result;
use duet_kit::{Layout, root};

use super::{Served, output};

#[test]
#[ignore = "make test-all: needs other programs"]
fn each_argument_is_obeyed_or_refused() -> Result<()> {
    output(&mut node("arguments.mjs")).map(drop)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn calls_end_in_time_and_follow_abandoned_writes() -> Result<()> {
    output(&mut node("calls.mjs")).map(drop)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn watches_mirrors_and_locks_survive_broken_connections() -> Result<()> {
    output(&mut node("streams.mjs")).map(drop)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn lists_updates_sessions_mirrors_and_locks_work_with_a_node() -> Result<()> {
    let served = Served::start(Layout::local(1), "")?;
    output(node("habits.mjs").env("DUET_URLS", &served.urls[0])).map(drop)
}

/// Returns the command for a program. The program also fails if a call hangs, or if a timer keeps the process alive.
fn node(program: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args(["180", "node", "--expose-gc", "--test-reporter=spec"]);
    command.arg(root().join("tests/clients").join(program));
    command
}
