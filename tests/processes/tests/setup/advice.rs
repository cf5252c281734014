//! The commands that messages, alerts and the console suggest exist, and do what the messages promise.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use duet_kit::{binary, root};

use super::{Machine, pasts::advised};

const SOURCES: [&str; 10] =
    ["api", "cli", "client", "command", "node", "packaging/prometheus", "proto", "router", "store", "transport"];

/// Collects the commands that follow a backtick or a colon in the texts of a folder.
fn collect(folder: &Path, commands: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("node_modules") && !path.ends_with("tests") {
            collect(&path, commands)?;
        } else if path.extension().is_some_and(|ending| ["rs", "js", "yml"].iter().any(|known| ending == *known)) {
            let text = fs::read_to_string(&path)?;
            for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
                let starts = line.match_indices("duet").map(|(at, _)| line.split_at(at));
                let starts = starts.filter(|(before, _)| before.ends_with('`') || before.ends_with(": "));
                let ends = ['`', '"', ';', ',', '\\', '.', '|', ')'];
                commands.extend(starts.filter_map(|(_, rest)| rest.split(ends).next()).map(str::to_owned));
            }
        }
    }
    Ok(())
}

#[test]
fn each_advised_command_has_its_subcommands_and_options() -> Result<()> {
    let mut commands = BTreeSet::new();
    SOURCES.iter().try_for_each(|folder| collect(&root().join(folder), &mut commands))?;
    commands.retain(|command| command.starts_with("duet ") || command.starts_with("duetd "));
    ensure!(commands.len() > 80, "{commands:?}");

    let help = |words: &[&str]| -> Result<String> {
        let all = (words == ["duet"]).then_some("--all");
        Ok(String::from_utf8(
            Command::new(binary(words[0])?).args(&words[1..]).arg("--help").args(all).output()?.stdout,
        )?)
    };
    let general = help(&["duet"])?;
    let mut faults = Vec::new();
    for command in &commands {
        let words = Vec::from_iter(command.split(' '));
        let mut text = help(&words[..1])?;
        for (at, word) in words.iter().enumerate().skip(1) {
            let has_subcommands = text.lines().any(|line| line.starts_with("Usage:") && line.ends_with("<COMMAND>"));
            let is_listed = text.contains(&format!("\n  {word} "));
            if command == "duet help --all" {
                break;
            } else if word.starts_with("--") {
                if !text.contains(word) && !general.contains(word) {
                    faults.push(format!("{command}: {word}"));
                }
            } else if is_listed && at < 3 {
                text = help(&words[..=at])?;
            } else if has_subcommands && word.starts_with(char::is_lowercase) {
                faults.push(format!("{command}: {word}"));
            }
        }
    }
    ensure!(faults.is_empty(), "{faults:#?}");
    Ok(())
}

#[test]
fn advice_works_after_init() -> Result<()> {
    let mut a = Machine::new()?;
    a.set_up("duetd init $LOOPBACK")?;
    follow_advice(&a)
}

#[test]
fn advice_works_after_a_setup_by_hand() -> Result<()> {
    follow_advice(&Machine::by_hand()?)
}

/// Runs commands that fail, then the commands that their errors suggest, and then the first ones again.
fn follow_advice(a: &Machine) -> Result<()> {
    a.run("duet ns create pinned; duet ns pin pinned; duet ns create kept; duet ns protect kept")?;
    for (command, advice) in [
        ("duet ns switch pinned --to eventual --yes", "duet ns unpin"),
        ("duet ns delete kept --yes", "duet ns unprotect"),
    ] {
        let failed = a.attempt(command)?;
        ensure!(!failed.status.success(), "{command}");
        a.run(advised(&String::from_utf8(failed.stderr)?, advice)?.trim())?;
        a.run(command)?;
    }

    let advice = advised(&a.run("duet status")?, "duet snapshot save")?;
    a.run(advice.lines().next().unwrap_or_default())?;
    Ok(())
}
