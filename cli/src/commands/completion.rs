//! `duet completion`: prints a completion script for a shell.

use duet_command::{failure::Failure, output::Printer};

use crate::args::command;

/// Runs the command.
pub(super) fn run(shell: clap_complete::Shell, printer: Printer) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "duet", &mut script);
    printer.bytes(&script)
}
