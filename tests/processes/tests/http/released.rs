//! Programs for the last release of the packages for Python and JavaScript work with the packages of this build.

use std::{fs, process::Command};

use anyhow::Result;
use duet_kit::{Layout, contest, root};
use tokio::runtime::Runtime;

use super::{Served, output, python};

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_program_for_the_last_release_of_the_python_package_runs() -> Result<()> {
    run_program("py", python)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_program_for_the_last_release_of_the_javascript_package_runs() -> Result<()> {
    run_program("mjs", || Ok(Command::new("node")))
}

/// Runs the program in `tests/programs` that has this extension.
fn run_program(extension: &str, interpreter: fn() -> Result<Command>) -> Result<()> {
    let served = start_with_conflicts()?;

    // Node.js finds a package by its name only in a folder beside the program.
    let name = format!("release_caec20c.{extension}");
    let copy = served.cluster.path(&name);
    let packages = served.cluster.path("node_modules");
    fs::copy(root().join("tests/programs").join(name), &copy)?;
    fs::create_dir(&packages)?;
    std::os::unix::fs::symlink(root().join("client/javascript"), packages.join("duet-client"))?;

    output(interpreter()?.arg(copy).env("DUET_URLS", served.urls.join(","))).map(drop)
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
