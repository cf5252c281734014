//! From arguments to an exit code.

use std::{ffi::OsString, path::Path, process::ExitCode};

use clap::{
    CommandFactory, FromArgMatches, Parser,
    error::{ContextKind, ContextValue, ErrorKind},
    parser::ValueSource,
};
use duet_command::{
    args::Output,
    failure::{Exit, Failure},
    output::{Printer, say},
};

use crate::{
    args::{Cli, Command, help},
    commands,
};

/// Everything that `duet` does.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    match Vec::from_iter(arguments.iter().skip(1).map(|word| word.to_str().unwrap_or_default()))[..] {
        [] => {
            say(help::first_screen().trim_end());
            return Exit::Usage.into();
        }
        ["help" | "--help" | "-h"] => {
            let _ = Printer { format: Output::Table }.bytes(help::first_screen().as_bytes());
            return Exit::Done.into();
        }
        ["help" | "--help" | "-h", "--all"] => {
            let _ = help::for_terminal().print_long_help();
            return Exit::Done.into();
        }
        _ => {}
    }
    let mut cli = match parse(&arguments) {
        Ok(cli) => cli,
        Err(error) => return refused(error, &arguments),
    };
    // A script that writes `-- "$key" "$value"` means the value, whatever it is, and may need
    // standard input for itself.
    if arguments.iter().any(|argument| argument == "--") {
        cli.command.take_literally();
    }
    // The records of an export or a dry run are data, which needs no document around it.
    let data = match &cli.command {
        Command::Export(export) => export.file == Path::new("-"),
        Command::Snapshot(duet_transfer::args::Snapshot::Save(save)) => save.file == Path::new("-"),
        Command::Import(import) => import.dry_run,
        _ => false,
    };
    let printer = Printer { format: if data { Output::Table } else { cli.globals.output } };
    // Leave half of the processors to nodes on this machine, which a benchmark or a demonstration
    // measures.
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(printer, &error.into()),
    };
    // A playground starts its nodes from this thread. They end with their parent thread, so it must
    // live as long as the process.
    let result = runtime.block_on(commands::run(cli.command, &cli.globals, printer));
    // A thread that still reads standard input must not keep the process.
    runtime.shutdown_background();
    match result {
        Ok(exit) => exit.into(),
        Err(failure) => failed(printer, &failure),
    }
}

fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut matches = Cli::command().try_get_matches_from(arguments)?;
    // A command that names a context must not reach the cluster that the variables of its shell name.
    if matches.value_source("context") == Some(ValueSource::CommandLine) {
        let saved = ["endpoints", "cacert", "cert", "private_key", "zone"];
        let command = saved
            .into_iter()
            .fold(Cli::command(), |command, id| command.mut_arg(id, |option| option.env(None::<&str>)));
        matches = command.try_get_matches_from(arguments)?;
    }
    let mut cli = Cli::from_arg_matches_mut(&mut matches)?;
    if cli.globals.json {
        cli.globals.output = Output::Json;
    }
    Ok(cli)
}

/// Runs a command with a given client, and prints nothing. On a runtime with one thread, `import`, `backup` and `restore`
/// use no other thread and no signal, so a simulation can repeat them exactly.
///
/// # Errors
/// The message of the command.
pub async fn simulate(client: &duet_client::Client, arguments: Vec<OsString>) -> Result<(), String> {
    let cli = Cli::try_parse_from(arguments).map_err(|error| error.to_string())?;
    duet_command::output::SILENT.set(true);
    let done = commands::with_cluster(cli.command, client, &cli.globals, Printer { format: Output::Table }).await;
    match done.map_err(|failure| failure.to_string())? {
        Exit::Done => Ok(()),
        exit => Err(format!("the command has ended with {exit:?}")),
    }
}

fn failed(printer: Printer, failure: &Failure) -> ExitCode {
    if printer.json() {
        // Nothing can be done if this cannot be written either; the exit code tells.
        let _ = printer.bytes(format!("{}\n", failure.document()).as_bytes());
    }
    say(format!("duet: {failure}"));
    failure.exit.into()
}

/// Answers a request for help or the version, and reports wrong usage.
fn refused(error: clap::Error, arguments: &[OsString]) -> ExitCode {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        let _ = help::for_terminal().try_get_matches_from(arguments).err().unwrap_or(error).print();
        return Exit::Done.into();
    }
    let error = with_nested_commands(without_hidden(without_environment(error, arguments)));
    let _ = error.print();
    if json_is_asked(arguments) {
        let text = error.to_string();
        // Missing arguments stand on lines of their own, up to an empty one.
        let lines: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
        let message = lines.join(" ");
        let message = message.trim_start_matches("error: ");
        let _ =
            Printer { format: Output::Json }.bytes(format!("{}\n", Failure::usage(message).document()).as_bytes());
    }
    Exit::Usage.into()
}

/// The same error with a usage line that does not demand the options that variables have set.
fn without_environment(error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let command = Cli::command().mut_args(|argument| argument.env(None::<&str>));
    match command.try_get_matches_from(arguments) {
        Err(same) if same.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            help::for_terminal().try_get_matches_from(arguments).err().unwrap_or(same)
        }
        Err(same) if same.kind() == error.kind() => same,
        // The value of a variable is wrong.
        _ => error,
    }
}

/// The same error without the names of hidden commands.
fn without_hidden(mut error: clap::Error) -> clap::Error {
    let cli = Cli::command();
    let shown = |name: &String| !cli.find_subcommand(name).is_some_and(clap::Command::is_hide_set);
    for kind in [ContextKind::ValidSubcommand, ContextKind::SuggestedSubcommand] {
        let names = match error.remove(kind) {
            Some(ContextValue::Strings(names)) => names,
            Some(ContextValue::String(name)) => vec![name],
            _ => continue,
        };
        let names: Vec<String> = names.into_iter().filter(shown).collect();
        if !names.is_empty() {
            error.insert(kind, ContextValue::Strings(names));
        }
    }
    error
}

/// Suggests `duet ns switch` for `duet switch`, instead of a command with a similar spelling.
fn with_nested_commands(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let cli = Cli::command();
    let mut parents = cli.get_subcommands().filter(|parent| parent.find_subcommand(word).is_some());
    if let (Some(parent), None) = (parents.next(), parents.next()) {
        let command = format!("duet {} {word}", parent.get_name());
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![command]));
    }
    error
}

fn json_is_asked(arguments: &[OsString]) -> bool {
    let mut words = arguments.iter().filter_map(|a| a.to_str()).peekable();
    while let Some(word) = words.next() {
        match word {
            "--json" | "--output=json" | "-ojson" | "-o=json" => return true,
            "-o" | "--output" if words.peek() == Some(&"json") => return true,
            _ => {}
        }
    }
    std::env::var("DUET_OUTPUT").is_ok_and(|format| format == "json")
}
