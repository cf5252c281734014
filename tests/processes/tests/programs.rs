//! Programs for earlier releases of the client library work with this build.

use std::fs;

use anyhow::{Context, Result, ensure};
use duet_processes::{Cluster, Layout, root, test_binary};

/// Each release whose data is in `tests/released` has a program in `tests/programs`.
#[test]
fn a_program_for_each_release_of_the_client_library_runs() -> Result<()> {
    let cluster = Cluster::start(Layout::local(3))?;
    let raised = cluster.duet(None, &["--timeout", "30s", "upgrade", "--raise"])?.output()?;
    ensure!(raised.status.success(), "{raised:?}");
    for release in fs::read_dir(root().join("tests/released"))? {
        let release = release?.path();
        if release.is_dir() {
            let name = release.file_name().context("a name")?.display();
            let program = test_binary(&format!("examples/release_{name}"))?;
            let output = cluster.duet(Some(&program), &[])?.output()?;
            ensure!(output.status.success(), "the program for {name}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
    Ok(())
}
