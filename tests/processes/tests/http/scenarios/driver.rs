//! Passes commands to a library, which answers each with one line.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
};

use anyhow::{Context, Result};
use duet_client::Client;
use duet_kit::{PATIENCE, root};
use tokio::{
    runtime::Handle,
    sync::mpsc::{UnboundedSender, unbounded_channel},
};

use super::library::Library;
use crate::http::python;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Package {
    PythonBlocking,
    PythonAsyncio,
    JavaScript,
}

impl Package {
    pub(super) const ALL: [Package; 3] = [Package::PythonBlocking, Package::PythonAsyncio, Package::JavaScript];
}

/// A running library. It ends with this value.
pub(super) struct Driver {
    backend: Backend,
    answers: Receiver<String>,
}

enum Backend {
    Task(UnboundedSender<String>),
    Process(Child),
}

impl Driver {
    pub(super) fn rust(client: Client, runtime: &Handle) -> Result<Driver> {
        let mut library = Library::new(client)?;
        let (commands, mut received) = unbounded_channel::<String>();
        let (sender, answers) = channel();
        runtime.spawn(async move {
            while let Some(command) = received.recv().await {
                sender.send(library.ask(&command).await).ok();
            }
        });
        Ok(Driver { backend: Backend::Task(commands), answers })
    }

    pub(super) fn package(package: Package, urls: &[String], certificate: &Path) -> Result<Driver> {
        let (mut command, arguments) = match package {
            Package::PythonBlocking => (python()?, "scenarios.py blocking"),
            Package::PythonAsyncio => (python()?, "scenarios.py asyncio"),
            Package::JavaScript => (Command::new("node"), "scenarios.js"),
        };
        command.current_dir(root().join("tests/clients")).args(arguments.split(' '));
        command.env("DUET_URLS", urls.join(",")).env("API_CERT", certificate).env("NODE_EXTRA_CA_CERTS", certificate);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;

        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (sender, answers) = channel();
        thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Driver { backend: Backend::Process(child), answers })
    }

    pub(super) fn ask(&self, command: &str) -> Result<String> {
        self.begin(command)?;
        self.finish()
    }

    pub(super) fn begin(&self, command: &str) -> Result<()> {
        match &self.backend {
            Backend::Task(commands) => commands.send(command.into())?,
            Backend::Process(child) => writeln!(child.stdin.as_ref().unwrap(), "{command}")?,
        }
        Ok(())
    }

    pub(super) fn finish(&self) -> Result<String> {
        self.answers.recv_timeout(PATIENCE).context("the library has not answered")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Backend::Process(child) = &mut self.backend {
            child.kill().and_then(|()| child.wait()).ok();
        }
    }
}
