//! Clients that other tools make from the OpenAPI document.

use std::{env, fs, process::Command};

use anyhow::Result;
use duet_kit::{Layout, root, tools};
use tempfile::TempDir;

use super::{ANONYMOUS, Served, output, python};

#[test]
#[ignore = "make test-all: needs other programs"]
fn generated_clients_run_a_put_an_addition_and_a_transaction() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    let tools = tools()?.join("languages");
    let project = TempDir::new()?;
    fs::write(project.path().join("openapi.json"), served.send(1, "GET openapi.json", &[]).has("200").body)?;
    // The hooks only format the code.
    fs::write(project.path().join("generator.yml"), "post_hooks: []")?;

    let libraries = env::join_paths([tools.join("generator"), project.path().to_owned()])?;
    let run = |command: &mut Command| {
        command.env("PYTHONPATH", &libraries).env("NODE_PATH", tools.join("node_modules"));
        output(command.env("DUET_URLS", &served.urls[0]).current_dir(&project))
    };

    // The generator warns of each route or schema that it leaves out.
    let mut generator = python()?;
    generator.args(["-m", "openapi_python_client", "generate", "--fail-on-warning", "--meta=none"]);
    run(generator.args(["--path=openapi.json", "--config=generator.yml", "--output-path=duet_api"]))?;

    run(python()?.arg("-P").arg(root().join("tests/clients/generated.py")))?;
    run(Command::new("node").arg(root().join("tests/clients/generated.mjs")))?;
    Ok(())
}
