//! `duetd`: reads its configuration, then runs one node until a signal or a failure ends it.
//!
//! | exit code | meaning |
//! | --- | --- |
//! | 0 | stopped cleanly |
//! | 1 | failed, at the start or later; or `init` or `join` has failed |
//! | 2 | the command line, the configuration, a certificate or the data directory cannot be used, so a restart does not help |

use std::{
    io::{self, Write},
    process::ExitCode,
};

use clap::FromArgMatches;
use duet_node::{
    config::{self, Resolved},
    daemon, log,
    probe::probe,
    setup::Setup,
};
use nix::sys::stat::{Mode, umask};

/// RocksDB allocates from it, too. It gives a quarter more puts per second than glibc's allocator.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let matches = config::command(daemon::VERSION.into()).get_matches();
    if let Ok(setup) = Setup::from_arg_matches(&matches) {
        return match setup.run() {
            Ok(summary) => say(io::stdout(), &summary, ExitCode::SUCCESS),
            Err(failure) => say(io::stderr(), &format!("duetd: {failure}"), ExitCode::FAILURE),
        };
    }
    if matches.get_flag("print-config") {
        return say(io::stdout(), config::example().trim_end(), ExitCode::SUCCESS);
    }
    if let Some(state) = matches.get_one::<String>("probe") {
        return match config::http_address(&matches)
            .map_err(|error| error.to_string())
            .and_then(|address| probe(address, state))
        {
            Ok(()) => say(io::stdout(), state, ExitCode::SUCCESS),
            Err(why) => say(io::stderr(), &format!("duetd: {why}"), ExitCode::FAILURE),
        };
    }
    let config = match Resolved::load(&matches) {
        Ok(config) => config,
        Err(error) => return refuse(&error),
    };
    if matches.get_flag("check-config") {
        return match daemon::check(&config).and_then(|summary| daemon::check_as_daemon(&config).map(|()| summary)) {
            Ok(summary) => say(io::stdout(), &summary, ExitCode::SUCCESS),
            Err(error) => refuse(&error),
        };
    }
    if matches.get_flag("dump") {
        return daemon::dump(&config).map_or_else(|error| refuse(&*error), |()| ExitCode::SUCCESS);
    }
    // RocksDB chooses the modes of its files, and a data directory that exists may be open to all users.
    umask(umask(Mode::S_IRWXO) | Mode::S_IRWXO);
    let level = log::install(&config.log);
    let reload = daemon::Reload { read: Box::new(move || Resolved::load(&matches)), level };
    match daemon::run(config, &reload) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let code = ExitCode::from(failure.exit_code());
            if !tracing::enabled!(tracing::Level::ERROR) {
                return say(io::stderr(), &format!("{}duetd: {failure}", log::error_mark()), code);
            }
            tracing::error!("{failure}");
            code
        }
    }
}

/// Prints errors that occur before the log is open. Each line of the text is an error of its own.
fn refuse(error: &dyn std::error::Error) -> ExitCode {
    let lines: Vec<String> =
        error.to_string().lines().map(|line| format!("{}duetd: {line}", log::error_mark())).collect();
    say(io::stderr(), &lines.join("\n"), ExitCode::from(2))
}

fn say(mut to: impl Write, line: &str, code: ExitCode) -> ExitCode {
    // If this fails, there is no other place for the message.
    let _ = writeln!(to, "{line}");
    code
}
