//! Compares the scenarios with the guarantees of `docs/modes.md`.

use std::fs;

use anyhow::{Context, Result, ensure};
use duet_client::Mode;
use duet_kit::root;

use super::script;

/// A row of a table that compares the modes, or a paragraph on sessions.
struct Guarantee {
    /// The first cell of the row, or the paragraph.
    text: String,
    mode: Mode,
    is_row: bool,
}

impl Guarantee {
    fn is_named_by(&self, quotation: &str) -> bool {
        if self.is_row { self.text == quotation } else { self.text.starts_with(quotation) }
    }
}

#[test]
fn each_guarantee_has_a_scenario_with_a_fault_for_all_libraries() -> Result<()> {
    let mut scenarios = script::load()?;
    scenarios.retain(|scenario| scenario.has_fault() && !scenario.is_http_only);

    for guarantee in guarantees()? {
        let in_mode = scenarios.iter().filter(|scenario| scenario.modes.contains(&guarantee.mode));
        let mut quotations = in_mode.flat_map(|scenario| &scenario.guarantees);
        ensure!(
            quotations.any(|quotation| guarantee.is_named_by(quotation)),
            "no {} scenario with a fault has the line \"@ {}\"",
            guarantee.mode,
            guarantee.text
        );
    }
    Ok(())
}

#[test]
fn each_quotation_is_in_the_manual() -> Result<()> {
    let guarantees = guarantees()?;
    for quotation in script::load()?.iter().flat_map(|scenario| &scenario.guarantees) {
        let is_known = guarantees.iter().any(|guarantee| guarantee.is_named_by(quotation));
        ensure!(is_known, "docs/modes.md has no guarantee \"{quotation}\"");
    }
    Ok(())
}

fn guarantees() -> Result<Vec<Guarantee>> {
    let manual = fs::read_to_string(root().join("docs/modes.md"))?;
    let mut guarantees = Vec::new();

    let tables = manual.split("\n\n").filter(|block| block.starts_with("| | strong | eventual |"));
    for row in tables.flat_map(|table| table.lines().skip(2)) {
        let cell = row.split('|').nth(1).context("a row has no cell")?;
        for mode in [Mode::Strong, Mode::Eventual] {
            guarantees.push(Guarantee { text: plain_text(cell), mode, is_row: true });
        }
    }

    let sessions = manual.split("\n## ").find_map(|section| section.strip_prefix("Sessions\n"));
    for paragraph in sessions.context("the section on sessions is missing")?.trim().split("\n\n") {
        guarantees.push(Guarantee { text: plain_text(paragraph), mode: Mode::Eventual, is_row: false });
    }
    Ok(guarantees)
}

fn plain_text(markdown: &str) -> String {
    use pulldown_cmark::{Event, Parser};

    let pieces = Parser::new(markdown).filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(text.into_string()),
        Event::SoftBreak => Some(" ".into()),
        _ => None,
    });
    pieces.collect()
}
