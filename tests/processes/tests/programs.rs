//! A program for the last release of the client library works with this build.

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Layout, test_binary};

#[test]
fn the_program_for_the_last_release_of_the_client_library_runs() -> Result<()> {
    let cluster = Cluster::start(Layout::local(3))?;
    let program = test_binary("examples/release_caec20c")?;
    let output = cluster.duet(Some(&program), &[])?.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
