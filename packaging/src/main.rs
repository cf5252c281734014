//! `duet-pages FOLDER`: writes the manual pages and the completions of `duet` and `duetd`. It reads the
//! definitions of their command lines, and the table of `duetd`'s keys.
//!
//! ```text
//! FOLDER/man1/duet.1, duet-put.1, …    a page for each command   bash/   duet, duetd
//!        man5/duetd.toml.5             the keys                  zsh/    _duet, _duetd
//!        man8/duetd.8                  the daemon                fish/   duet.fish, duetd.fish
//! ```
//!
//! This is a program of its own, so that the installed programs do not contain the code for it.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod manual;

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Command;
use clap_complete::Shell;

fn main() -> ExitCode {
    let folder = std::env::args_os().nth(1).map(PathBuf::from);
    let result = match &folder {
        Some(folder) => write(folder),
        None => Err(io::Error::other("a directory is missing; usage: duet-pages DIRECTORY")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If this fails, there is no other place for the message.
            let _ = writeln!(io::stderr(), "duet-pages: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write(folder: &Path) -> io::Result<()> {
    let man = |section: &str| fs::create_dir_all(folder.join(section)).map(|()| folder.join(section));
    manual::client(duet(), &man("man1")?)?;
    fs::write(man("man8")?.join("duetd.8"), manual::daemon(duetd())?)?;
    manual::setup(duetd(), &man("man8")?)?;
    fs::write(man("man5")?.join("duetd.toml.5"), manual::configuration()?)?;
    for (shell, name) in [(Shell::Bash, "bash"), (Shell::Zsh, "zsh"), (Shell::Fish, "fish")] {
        complete(&folder.join(name), shell, "duet", duet())?;
        complete(&folder.join(name), shell, "duetd", duetd())?;
    }
    Ok(())
}

fn duet() -> Command {
    duet_cli::command()
}

fn duetd() -> Command {
    duet_node::config::command(duet_node::daemon::VERSION.into())
}

/// Writes a completion script under the name that the shell looks for.
fn complete(folder: &Path, shell: Shell, program: &str, mut command: Command) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, program, &mut script);
    let name = match shell {
        Shell::Zsh => format!("_{program}"),
        Shell::Fish => format!("{program}.fish"),
        _ => program.to_owned(),
    };
    fs::write(folder.join(name), script)
}
