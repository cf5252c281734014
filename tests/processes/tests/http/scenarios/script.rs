//! Parses `tests/clients/scenarios.txt`.

use std::fs;

use anyhow::{Context, Result, bail};
use duet_client::Mode;
use duet_kit::root;

#[derive(Default)]
pub(super) struct Scenario {
    /// The number of its first line.
    pub(super) line: usize,
    pub(super) title: String,
    pub(super) modes: Vec<Mode>,
    pub(super) is_http_only: bool,
    /// Quotations from `docs/modes.md`.
    pub(super) guarantees: Vec<String>,
    pub(super) phases: Vec<Phase>,
}

pub(super) enum Phase {
    /// Steps that each participant runs at its own pace.
    Steps(Vec<Step>),
    /// A command for the whole cluster.
    Fault(String),
}

pub(super) struct Step {
    pub(super) line: usize,
    /// The only mode that runs this step.
    pub(super) mode: Option<Mode>,
    pub(super) command: String,
    /// The right answers.
    pub(super) expected: Vec<String>,
    pub(super) repeat: Repeat,
}

/// The other answers after which a command is repeated.
#[derive(Clone, Copy)]
pub(super) enum Repeat {
    Never,
    AfterError,
    Always,
}

pub(super) fn load() -> Result<Vec<Scenario>> {
    let file = fs::read_to_string(root().join("tests/clients/scenarios.txt"))?;
    let mut scenarios = Vec::new();
    for (line, text) in (1..).zip(file.lines()) {
        if let Some(heading) = text.strip_prefix("== ") {
            scenarios.push(Scenario::new(line, heading)?);
        } else if !text.is_empty() && !text.starts_with('#') {
            scenarios.last_mut().context("the first heading is missing")?.push(line, text);
        }
    }
    Ok(scenarios)
}

impl Scenario {
    /// Returns whether the scenario disturbs the cluster or the client's wire.
    pub(super) fn has_fault(&self) -> bool {
        self.phases.iter().any(|phase| match phase {
            Phase::Fault(_) => true,
            Phase::Steps(steps) => steps.iter().any(|step| step.command.starts_with("wire ")),
        })
    }

    fn new(line: usize, heading: &str) -> Result<Scenario> {
        let (words, title) = heading.split_once(": ").with_context(|| format!("line {line} has no title"))?;
        let mut scenario = Scenario { line, title: title.into(), ..Scenario::default() };
        for word in words.split(' ') {
            match word {
                "strong" => scenario.modes.push(Mode::Strong),
                "eventual" => scenario.modes.push(Mode::Eventual),
                "http" => scenario.is_http_only = true,
                _ => bail!("line {line}: expected strong, eventual or http, not {word}"),
            }
        }
        Ok(scenario)
    }

    fn push(&mut self, line: usize, text: &str) {
        if let Some(guarantee) = text.strip_prefix("@ ") {
            self.guarantees.push(guarantee.into());
        } else if let Some(fault) = text.strip_prefix("* ") {
            self.phases.push(Phase::Fault(fault.into()));
        } else if let Some(Phase::Steps(steps)) = self.phases.last_mut() {
            steps.push(Step::parse(line, text));
        } else {
            self.phases.push(Phase::Steps(vec![Step::parse(line, text)]));
        }
    }
}

impl Step {
    pub(super) fn parse(line: usize, text: &str) -> Step {
        let (mode, text) = match text.split_once(": ") {
            Some(("strong", rest)) => (Some(Mode::Strong), rest),
            Some(("eventual", rest)) => (Some(Mode::Eventual), rest),
            _ => (None, text),
        };

        let arrows = [(" -> ", Repeat::Never), (" ~> ", Repeat::AfterError), (" => ", Repeat::Always)];
        let (arrow, repeat) = arrows.into_iter().find(|(arrow, _)| text.contains(arrow)).unwrap_or(arrows[0]);
        let (command, expected) = text.split_once(arrow).unwrap_or((text, "ok"));
        let expected = expected.split(" | ").map(String::from).collect();
        Step { line, mode, command: command.into(), expected, repeat }
    }
}
