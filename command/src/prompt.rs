//! Input from the terminal or a pipe: values, passwords and confirmations.

use std::{
    ffi::OsString,
    io::{BufRead, IsTerminal, Read},
};

use bytes::Bytes;
use duet_proto::{NamespaceName, Resource, limits};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

use crate::{args::Escapes, failure::Failure, output::say};

/// The bytes that the largest value or transaction can need as text.
pub const INPUT_BYTES: usize = 4 * limits::VALUE_MAX;

/// The value that an argument stands for.
pub async fn value(argument: &OsString, escapes: Escapes) -> Result<Bytes, Failure> {
    if argument == "-" && !escapes.literal {
        Ok(standard_input().await?.into())
    } else {
        Ok(escapes.bytes(argument)?)
    }
}

/// All of standard input, up to what the largest value or transaction can need.
pub async fn standard_input() -> Result<Vec<u8>, Failure> {
    let most = INPUT_BYTES as u64;
    let read = move || {
        let input = std::io::stdin();
        if input.is_terminal() {
            say("type the input; end it with Ctrl-D");
        }
        let mut bytes = Vec::new();
        input.lock().take(most + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = tokio::task::spawn_blocking(read).await.map_err(|e| Failure::failed(e.to_string()))??;
    let size = bytes.len() as u64;
    if size > most {
        return Err(
            duet_proto::Error::TooLarge { what: Resource::Value, size, limit: limits::VALUE_MAX as u64 }.into()
        );
    }
    Ok(bytes)
}

/// Asks for the name of the namespace before a command deletes or overwrites its data. `what` says
/// what will happen.
pub fn confirm(name: &NamespaceName, what: &str) -> Result<(), Failure> {
    let input = std::io::stdin();
    if !input.is_terminal() {
        say(what);
        return Err(Failure::usage("nothing was done; add --yes to confirm"));
    }
    say(format!("{what}\nType the name of the namespace to confirm:"));
    let mut line = String::new();
    input.lock().read_line(&mut line)?;
    if line.trim() == name.as_str() {
        Ok(())
    } else {
        Err(Failure::failed("the name does not match; nothing was done"))
    }
}

/// Names the losses that a command would cause, and asks `question` if there are any and `yes` has not accepted them.
///
/// This is the rule for all commands: the loss decides whether to ask. Without a terminal, the command fails instead.
pub fn accept(losses: &[String], yes: bool, question: &str) -> Result<(), Failure> {
    losses.iter().for_each(|loss| say(format!("warning: {loss}")));
    if losses.is_empty() || yes { Ok(()) } else { agree(question) }
}

/// Asks a question that needs a yes.
pub fn agree(question: &str) -> Result<(), Failure> {
    let input = std::io::stdin();
    if !input.is_terminal() {
        return Err(Failure::usage("nothing was done; add --yes to confirm"));
    }
    say(format!("{question} [y/N]"));
    let mut line = String::new();
    input.lock().read_line(&mut line)?;
    if ["y", "yes"].iter().any(|yes| line.trim().eq_ignore_ascii_case(yes)) {
        Ok(())
    } else {
        Err(Failure::failed("nothing was done"))
    }
}

/// Reads the first line of standard input as a password. A terminal asks twice, and shows nothing.
pub fn password() -> Result<String, Failure> {
    let input = std::io::stdin();
    let read = || {
        let mut line = String::new();
        input
            .lock()
            .take(4096)
            .read_line(&mut line)
            .map_err(|error| Failure::usage(format!("cannot read the password: {error}")))?;
        let password = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        if password.is_empty() { Err(Failure::usage("the password is empty")) } else { Ok(password.to_owned()) }
    };
    let Ok(shown) = tcgetattr(&input) else { return read() };
    let mut hidden = shown.clone();
    // Without signals, Ctrl-C cannot leave the terminal in this state.
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    tcsetattr(&input, SetArg::TCSANOW, &hidden).map_err(std::io::Error::from)?;
    let ask = |question| {
        say(question);
        read()
    };
    let both = ask("Password (an empty one cancels):").and_then(|first| Ok((first, ask("The same again:")?)));
    tcsetattr(&input, SetArg::TCSANOW, &shown).map_err(std::io::Error::from)?;
    let (first, second) = both?;
    if first == second { Ok(first) } else { Err(Failure::usage("the passwords differ; nothing was done")) }
}
