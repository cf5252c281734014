//! Programs for earlier releases of the packages for Python and JavaScript work with the packages of this build.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use duet_processes::{Layout, contest, root};
use tokio::runtime::Runtime;

use super::{Served, output, python};

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_program_for_each_release_of_the_python_package_runs() -> Result<()> {
    run_programs("py", python)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_program_for_each_release_of_the_javascript_package_runs() -> Result<()> {
    run_programs("mjs", || Ok(Command::new("node")))
}

/// Runs each program in `tests/programs` that has this extension, with a cluster of its own.
fn run_programs(extension: &str, interpreter: fn() -> Result<Command>) -> Result<()> {
    let mut programs = Vec::new();
    for entry in fs::read_dir(root().join("tests/programs"))? {
        programs.push(entry?.path());
    }
    programs.retain(|path| path.extension().is_some_and(|found| found == extension));
    ensure!(!programs.is_empty(), "no program ends in .{extension}");

    for program in programs {
        let served = start_with_conflicts()?;

        // Node.js finds a package by its name only in a folder beside the program.
        let copy = served.cluster.path("").join(program.file_name().context("a name")?);
        let packages = served.cluster.path("node_modules");
        fs::copy(&program, &copy)?;
        fs::create_dir(&packages)?;
        std::os::unix::fs::symlink(root().join("client/javascript"), packages.join("duet-client"))?;

        output(interpreter()?.arg(copy).env("DUET_URLS", served.urls.join(",")))?;
    }
    Ok(())
}

/// Starts the cluster that the programs expect.
fn start_with_conflicts() -> Result<Served> {
    let mut served = Served::start(Layout::local(3), "")?;
    served.duet("ns create past --history 1h")?;
    served.duet("ns create contested --mode eventual --copies 3")?;
    Runtime::new()?.block_on(async {
        let contested = served.cluster.client().await?.namespace("contested")?;
        for key in ["a", "b", "c", "d"] {
            contest(&contested, key.into()).await?;
        }
        anyhow::Ok(())
    })?;
    Ok(served)
}
