//! The packages for Python and JavaScript, installed into a project outside the checkout.

use std::{fs, path::Path, process::Command};

use anyhow::Result;
use duet_kit::{Layout, root, tools};
use serde_json::Value;
use tempfile::TempDir;

use super::{ANONYMOUS, Served, output};

const VERSION: &str = env!("CARGO_PKG_VERSION");

const WRITER: &str = r#"
import os
from duet_client import Client

with Client(os.environ["DUET_URLS"]) as duet:
    duet.create_namespace("orders")
    duet.namespace("orders").put("order/1", "one cake")
"#;

const READER: &str = r#"
import { Client, type Entry } from "duet-client";

declare const process: { env: Record<string, string> };
const order: Entry | null = await new Client(process.env.DUET_URLS).namespace("orders").get("order/1");
console.log(order?.text);
"#;

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_packages_install_from_the_files_of_make_dist() -> Result<()> {
    let dist = TempDir::new()?;
    sh(dist.path(), r#"make -C "$ROOT" packages DIST="$PWD""#)?;
    sh(dist.path(), "sha256sum -c ./*.whl.sha256 ./*.tgz.sha256")?;

    let folder = dist.path().display();
    let wheel = format!("{folder}/duet_client-{VERSION}-py3-none-any.whl");
    install_and_use(&wheel, &format!("{folder}/duet-client-{VERSION}.tgz"))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_packages_install_from_a_git_url() -> Result<()> {
    // Unlike the checkout's own repository, this one also has the changes that are not committed.
    let repository = TempDir::new()?;
    let sh = |script| sh(repository.path(), script);
    sh(r#"cp -R "$ROOT/.gitignore" "$ROOT/package.json" "$ROOT"/LICENSE-* "$ROOT/client" ."#)?;
    sh("git init && git add .")?;
    sh("git -c user.name=test -c user.email=test@example.com commit --no-gpg-sign --message copy")?;

    let url = format!("git+file://{}", repository.path().display());
    install_and_use(&format!("{url}#subdirectory=client/python"), &url)
}

#[test]
fn both_manifests_for_npm_describe_the_same_package() -> Result<()> {
    let read = |path| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(root().join(path))?)?);
    let for_git = read("package.json")?;
    let for_archive = read("client/javascript/package.json")?;

    assert_eq!(for_archive["version"], VERSION);
    for field in ["name", "version", "description", "license", "engines", "dependencies"] {
        assert_eq!(for_git[field], for_archive[field], "{field}");
    }
    Ok(())
}

/// Installs both packages into an empty project. Python then writes a value, and TypeScript reads it.
fn install_and_use(for_pip: &str, for_npm: &str) -> Result<()> {
    let project = TempDir::new()?;
    let sh = |script: &str| sh(project.path(), script);
    fs::write(project.path().join("package.json"), "{}")?;
    fs::write(project.path().join("writer.py"), WRITER)?;
    fs::write(project.path().join("reader.mts"), READER)?;

    sh(&format!(r#""$ROOT/tools/cached" python3 -m pip install --no-compile --target libraries '{for_pip}'"#))?;
    sh(&format!(r#""$ROOT/tools/cached" npm install '{for_npm}'"#))?;
    sh("ls libraries/duet_client/py.typed node_modules/duet-client/LICENSE-MIT")?;
    assert_eq!(sh("find node_modules -name '*.rs' -o -name '*.py' -o -type l")?, "");

    sh(r#""$ROOT/tools/languages" install"#)?;
    sh(r#""$TOOLS/languages/node_modules/.bin/tsc" --strict --module nodenext reader.mts"#)?;

    // With -S, Python sees only the project's libraries.
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    let url = &served.urls[0];
    sh(&format!("DUET_URLS={url} PYTHONPATH=libraries python3 -S writer.py"))?;
    assert_eq!(sh(&format!("DUET_URLS={url} node reader.mjs"))?, "one cake\n");
    Ok(())
}

fn sh(folder: &Path, script: &str) -> Result<String> {
    output(Command::new("sh").args(["-ec", script]).current_dir(folder).env("ROOT", root()).env("TOOLS", tools()?))
}
