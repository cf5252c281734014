//! Programs for earlier releases of the client library work with this build.

use std::fs;

use anyhow::{Result, ensure};
use duet_processes::{Cluster, Layout, root, test_binary};

#[test]
fn a_program_for_each_release_of_the_client_library_runs() -> Result<()> {
    let cluster = Cluster::start(Layout::local(3))?;
    let raised = cluster.duet(None, &["--timeout", "30s", "upgrade", "--raise"])?.output()?;
    ensure!(raised.status.success(), "{raised:?}");

    let mut names = Vec::new();
    for file in fs::read_dir(root().join("tests/programs"))? {
        let name = file?.file_name().display().to_string();
        names.extend(name.strip_suffix(".rs").filter(|name| name.starts_with("release_")).map(str::to_owned));
    }
    ensure!(!names.is_empty(), "there is no program");
    for name in names {
        let program = test_binary(&format!("examples/{name}"))?;
        let output = cluster.duet(Some(&program), &[])?.output()?;
        ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
