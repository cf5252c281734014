//! Existing programs with etcd clients, unchanged, against Duet. `DUET_ETCD_REFERENCE=1` runs them against etcd.

mod curl;
mod etcdctl;
mod patroni;
mod rust;
mod switches;

use std::{
    io::{BufRead, BufReader},
    process::{Child, ChildStdout, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{EtcdApi, go_program, installed, root};

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

/// A running command.
struct Running {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn start(mut command: Command) -> Result<Running> {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("standard output")?).lines();
        Ok(Running { child, lines })
    }

    fn next(&mut self) -> Result<String> {
        Ok(self.lines.next().context("the command has ended")??)
    }

    /// Reads as many lines as are expected, and compares them.
    fn expect(&mut self, expected: &[&str]) -> Result<()> {
        for expected in expected {
            let line = self.next()?;
            ensure!(line == *expected, "the command prints {line:?} instead of {expected:?}");
        }
        Ok(())
    }

    /// Reads until so many lines have begun with a word.
    fn skip(&mut self, word: &str, mut times: usize) -> Result<()> {
        while times > 0 {
            times -= usize::from(self.next()?.starts_with(word));
        }
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn programs_with_the_go_client() -> Result<()> {
    let program = go_program("clients")?;
    EtcdApi::with(|api| {
        let mut command = Command::new(program);
        command.env("ETCD_ENDPOINTS", api.endpoints().join(",")).arg("-test.timeout=4m");
        // It prints only the tests that fail, so that a shortened log still has them.
        let run = command.output()?;
        ensure!(run.status.success(), "{}:\n{}{}", run.status, text(&run.stdout), text(&run.stderr));
        Ok(())
    })
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn programs_with_the_go_client_outlive_members() -> Result<()> {
    let program = go_program("clients")?;
    EtcdApi::with(|api| {
        let folder = tempfile::tempdir()?;
        let mut command = Command::new(program);
        command.env("ETCD_ENDPOINTS", api.endpoints().join(",")).env("ETCD_UNTIL", folder.path().join("end"));
        command.args(["-test.run=TestCountingSurvivesLostMembers", "-test.timeout=4m"]);
        let mut running = Running::start(command)?;
        for member in 0..api.endpoints().len() {
            running.skip("count", 50)?;
            api.kill(member)?;
            running.skip("count", 50)?;
            api.revive(member)?;
        }
        std::fs::write(folder.path().join("end"), "")?;
        running.skip("PASS", 1)
    })
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn random_requests_have_the_answers_of_etcd() -> Result<()> {
    let program = go_program("clients")?;
    let etcd = EtcdApi::etcd()?;
    EtcdApi::with(|api| {
        let mut command = Command::new(program);
        command.env("ETCD_ENDPOINTS", etcd.endpoints().join(","));
        command.env("ETCD_OTHER_ENDPOINTS", api.endpoints().join(","));
        let run = command.args(["-test.v", "-test.run=TestBothGiveTheSameAnswers", "-test.timeout=4m"]).output()?;
        println!("{}", text(&run.stdout));
        ensure!(run.status.success(), "{}:\n{}{}", run.status, text(&run.stdout), text(&run.stderr));
        Ok(())
    })
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn programs_with_a_python_client() -> Result<()> {
    let python = installed("debian-python3")?;
    let program = root().join("tests/etcd/python/client.py");
    EtcdApi::with(|api| {
        let run = Command::new(python).arg("-B").arg(program).arg(api.endpoints().join(",")).output()?;
        ensure!(run.status.success(), "{}", text(&run.stderr));
        println!("{}", text(&run.stderr));
        Ok(())
    })
}
