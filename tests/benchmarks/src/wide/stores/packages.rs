//! The jobs of Python and JavaScript. A program in that language runs a whole job, and prints its sample.

use std::{env, path::PathBuf, process::Command};

use anyhow::{Context, Result};
use duet_kit::{node_script, root, tools};
use tokio::sync::OnceCell;

use super::program::Program;
use crate::wide::{
    job::{Job, Sample},
    way::Way,
};

#[derive(Clone, Copy)]
pub(in crate::wide) enum Language {
    Python,
    Asyncio,
    JavaScript,
}

impl Language {
    pub(in crate::wide) fn of(way: Way) -> Language {
        match way {
            Way::Asyncio | Way::RedisAsyncio => Language::Asyncio,
            Way::JavaScript | Way::RedisJavaScript => Language::JavaScript,
            _ => Language::Python,
        }
    }

    /// Runs a job. The scheme of the URL selects Duet's package or the client of Redis.
    pub(in crate::wide) async fn measure(self, url: &str, job: &Job) -> Result<Sample> {
        let program = match self {
            Language::Python => python("threads").await?,
            Language::Asyncio => python("asyncio").await?,
            Language::JavaScript => javascript()?,
        };
        let output = program.run(&[url, &serde_json::to_string(job)?]).await?;
        serde_json::from_str(&output).with_context(|| format!("the program printed no sample: {output}"))
    }
}

async fn python(concurrency: &str) -> Result<Program> {
    static INSTALLED: OnceCell<String> = OnceCell::const_new();
    let installer = Program(Command::new(root().join("tools/languages")));
    INSTALLED.get_or_try_init(|| installer.run(&["install"])).await?;

    let languages = tools()?.join("languages");
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", env::join_paths([packages().join("python/src"), languages.join("python")])?);
    // Python compiles the libraries only once, and leaves no files beside their sources.
    command.env("PYTHONPYCACHEPREFIX", languages.join("bytecode")).env("PYTHONDONTWRITEBYTECODE", "");
    command.arg(root().join("tests/benchmarks/python/load.py")).arg(concurrency);
    Ok(Program(command))
}

fn javascript() -> Result<Program> {
    let mut command = node_script(&root().join("tests/benchmarks/javascript/load.mjs"))?;
    command.arg(packages().join("javascript/src/index.js"));
    Ok(Program(command))
}

/// Returns the folder with the sources of both packages. `DUET_CLIENT_DIR` can name that of another checkout.
fn packages() -> PathBuf {
    env::var_os("DUET_CLIENT_DIR").map_or_else(|| root().join("client"), PathBuf::from)
}
