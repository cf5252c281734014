//! One library, on one way to the nodes, in one mode.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use duet_client::{Client, Mode, Role};
use duet_kit::{PATIENCE, until};
use tokio::{runtime::Handle, time::timeout};

use super::{
    driver::{Driver, Package},
    script::{Repeat, Scenario, Step},
    testbed::Testbed,
    wire::Wire,
    witness::Witness,
};
use crate::http::proxy::{Proxy, ProxyKind};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Way {
    Rust,
    Http(Package, Option<ProxyKind>),
}

pub(super) struct Participant {
    /// A name such as `javascript-nginx-strong`. The names of its namespaces begin with it.
    pub(super) name: String,
    pub(super) way: Way,
    mode: Mode,
    driver: Driver,
    proxy: Option<Proxy>,
    wire: Wire,
    witness: Witness,
    /// The last value that the watch has shown for each key.
    watched: BTreeMap<String, String>,
    runtime: Handle,
}

impl Participant {
    pub(super) fn start(testbed: &mut Testbed, way: Way, mode: Mode) -> Result<Participant> {
        let runtime = testbed.runtime.handle().clone();
        let wire = Wire::default();
        let mut proxy = None;

        let driver = match way {
            Way::Rust => {
                let cluster = &mut testbed.served.cluster;
                let network = runtime.block_on(wire.open_udp(cluster.endpoints()))?;
                let tls = cluster.client_tls("scenarios", Role::Admin)?;
                let builder = Client::builder().endpoints(cluster.endpoints()).tls(tls).network(network);
                Driver::rust(runtime.block_on(builder.timeout(PATIENCE / 2).connect())?, &runtime)?
            }
            Way::Http(package, kind) => {
                let entrances = wire.open_tcp(testbed)?;
                proxy = kind.map(|kind| Proxy::start(kind, &entrances)).transpose()?;
                let urls = proxy.as_ref().map_or(entrances, |proxy| vec![proxy.url.clone()]);
                Driver::package(package, &urls, &testbed.served.cluster.path("api.pem"))?
            }
        };

        let name = match way {
            Way::Rust => format!("rust-{mode}"),
            Way::Http(package, None) => format!("{package:?}-{mode}").to_lowercase(),
            Way::Http(package, Some(kind)) => format!("{package:?}-{kind:?}-{mode}").to_lowercase(),
        };
        let witness = Witness::new(testbed.client.clone())?;
        Ok(Participant { name, way, mode, driver, proxy, wire, witness, watched: BTreeMap::new(), runtime })
    }

    pub(super) fn runs(&self, scenario: &Scenario) -> bool {
        scenario.modes.contains(&self.mode) && !(scenario.is_http_only && matches!(self.way, Way::Rust))
    }

    pub(super) fn has_proxy(&self) -> bool {
        self.proxy.is_some()
    }

    /// Creates the namespace of a scenario, and waits until all replicas serve it.
    pub(super) fn set_up(&mut self, scenario: &Scenario) -> Result<()> {
        let namespace = format!("{}-{}", self.name, scenario.line);
        let lines = [
            format!("create_namespace {namespace} {} ~> ok | error namespace_exists", self.mode),
            format!("!use {namespace} ~> ok"),
            format!("use {namespace} ~> ok"),
        ];
        self.run(&lines.map(|text| Step::parse(scenario.line, &text)))
    }

    pub(super) fn tear_down(&mut self) -> Result<()> {
        self.watched.clear();
        let lines = ["close", "wire reach all", "!close", "!delete_namespace ~> ok | error namespace_not_found"];
        self.run(&lines.map(|text| Step::parse(0, text)))
    }

    pub(super) fn restart_proxy(&mut self) -> Result<()> {
        self.proxy.as_mut().map_or(Ok(()), Proxy::restart)
    }

    pub(super) fn run(&mut self, steps: &[Step]) -> Result<()> {
        for step in steps {
            if step.mode.is_none_or(|mode| mode == self.mode) {
                self.check(step).with_context(|| format!("line {}: {}", step.line, step.command))?;
            }
        }
        Ok(())
    }

    fn check(&mut self, step: &Step) -> Result<()> {
        let mut answer = String::new();
        let result = until("a right answer", || {
            answer = self.ask(&step.command)?;
            // The message of an error follows its code.
            let without_message = answer.split(": ").next().unwrap();
            let is_right = step.expected.iter().any(|expected| expected == without_message);
            let may_repeat = match step.repeat {
                Repeat::Never => false,
                Repeat::AfterError => answer.starts_with("error "),
                Repeat::Always => true,
            };
            ensure!(is_right || may_repeat, "the answer is wrong");
            Ok(is_right)
        });
        result.with_context(|| format!("expected {:?}, not {answer:?}", step.expected.join(" | ")))
    }

    fn ask(&mut self, command: &str) -> Result<String> {
        if let Some(command) = command.strip_prefix('!') {
            return Ok(self.runtime.block_on(async { timeout(PATIENCE, self.witness.ask(command)).await })?);
        }
        match command.split_once(' ').unwrap_or((command, "")) {
            ("wire", rest) => self.wire.apply(rest, &self.runtime).map(|()| "ok".into()),
            ("begin", rest) => self.driver.begin(rest).map(|()| "ok".into()),
            ("finish", _) => self.driver.finish(),
            ("next", _) if self.mode == Mode::Eventual => self.next_new_event(),
            _ => self.driver.ask(command),
        }
    }

    /// Returns the next event that does not repeat the last change of its key, as an eventual watch may.
    fn next_new_event(&mut self) -> Result<String> {
        loop {
            let event = self.driver.ask("next")?;
            let Some((key, value)) = event.split_once(' ').and_then(|(_, entry)| entry.split_once('=')) else {
                return Ok(event);
            };
            if self.watched.insert(key.into(), value.into()).is_none_or(|last| last != value) {
                return Ok(event);
            }
        }
    }
}
