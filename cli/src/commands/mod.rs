//! One module for each command.

mod audit;
mod balance;
mod bench;
mod cas;
mod completion;
mod conflicts;
mod context;
mod del;
mod get;
mod lock;
mod node;
mod ns;
mod pki;
mod put;
mod recover;
mod rights;
mod scan;
mod status;
mod switch;
mod terms;
mod timestamp;
mod top;
mod txn;
mod typed;
mod upgrade;
mod verify;
mod watch;
mod web;

use std::time::Duration;

use duet_cli_common::{
    args::Globals,
    connection::connect,
    contexts,
    failure::{Exit, Failure},
    output::{Printer, say},
    session::Session,
};
use duet_client::Client;
use duet_demo::{demo, playground};
use duet_transfer::{args::Snapshot, backup, export, import, restore, snapshot};

use crate::args::Command;

/// Runs a command.
///
/// # Errors
/// All that the command can end with.
pub(crate) async fn run(command: Command, globals: &Globals, printer: Printer) -> Result<Exit, Failure> {
    match command {
        Command::Context(verb) => return context::run(verb, globals, printer).map(|()| Exit::Done),
        Command::Version => {
            let document = serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "build": env!("DUET_BUILD") });
            return printer.answer(&document, || concat!("duet ", env!("DUET_BUILD")).into()).map(|()| Exit::Done);
        }
        Command::Pki(command) => return pki::run(command, printer),
        Command::Playground(options) => return playground::run(&options, printer).await,
        Command::Demo(options) => return demo::run(&options, globals).await,
        Command::Completion { shell } => return completion::run(shell, printer).map(|()| Exit::Done),
        Command::Guard { lock, grace_ms } => return lock::guard(lock, Duration::from_millis(grace_ms)).await,
        Command::Leashed { parent, command } => return Err(playground::leashed(parent, &command)),
        Command::Import(import) if import.dry_run => {
            return import::dry_run(&import, printer).await.map(|()| Exit::Done);
        }
        Command::Audit(verb) if !verb.files.is_empty() => return audit::of_files(&verb, printer).await,
        Command::Snapshot(Snapshot::Verify { file }) => return snapshot::verify(&file, printer).map(|()| Exit::Done),
        Command::Top(options) => top::fits(&options, printer)?,
        _ => {}
    }
    let globals = &contexts::apply(globals.clone())?;
    let client = connect(globals).await?;
    let session = match (&globals.session, command.namespace()) {
        (Some(file), Some(namespace)) if !globals.no_session => {
            Some(Session::resume(file, namespace.clone(), &client)?)
        }
        _ => None,
    };
    let done = with_cluster(command, &client, globals, printer).await;
    // A command that has failed may have printed data before, so the session has seen it.
    if let Some(Err(failure)) = session.map(|session| session.keep(&client)) {
        // The command keeps its own result.
        say(format!("the session file was not updated, so the next command may read older data: {failure}"));
    }
    done
}

pub(crate) async fn with_cluster(
    command: Command,
    client: &Client,
    globals: &Globals,
    printer: Printer,
) -> Result<Exit, Failure> {
    let done = match command {
        Command::Get(verb) => get::run(client, &verb, printer).await,
        Command::Put(verb) => put::run(client, &verb, printer).await,
        Command::Del(verb) => del::run(client, &verb, printer).await,
        Command::Scan(verb) => scan::run(client, &verb, printer).await,
        Command::Add(verb) => typed::add(client, &verb, printer).await,
        Command::Set(verb) => typed::set(client, &verb, printer).await,
        Command::Map(verb) => typed::map(client, &verb, printer).await,
        Command::Expire(verb) => typed::expire(client, &verb, printer).await,
        Command::Cas(verb) => cas::run(client, &verb, printer).await,
        Command::Import(verb) => import::run(client, &verb, printer).await,
        Command::Export(verb) => export::run(client, &verb, printer).await,
        Command::Backup(verb) => backup::run(client, &verb, printer).await,
        Command::Restore(verb) => restore::run(client, &verb, printer).await,
        Command::Snapshot(verb) => Box::pin(snapshot::run(client, &verb, printer)).await,
        Command::Recover(verb) => Box::pin(recover::run(client, &verb, printer)).await,
        Command::Node(verb) => return node::run(client, verb, printer).await,
        Command::Balance(verb) => return balance::run(client, &verb, printer).await,
        Command::Grant(verb) => rights::grant(client, *verb, printer).await,
        Command::Revoke(verb) => rights::revoke(client, verb, printer).await,
        Command::Whoami => rights::whoami(client, printer).await,
        Command::User(verb) => rights::user(client, verb, printer).await,
        Command::Role(verb) => rights::role(client, verb, printer).await,
        Command::Audit(verb) => return audit::of_cluster(client, &verb, printer).await,
        Command::Timestamp(verb) => timestamp::run(client, &verb, printer).await,
        Command::Conflicts(verb) => conflicts::run(client, &verb, printer).await,
        Command::Watch(verb) => watch::run(client, &verb, printer).await,
        Command::Lock(verb) => return lock::run(client, &verb, printer).await,
        Command::Txn(verb) => return txn::run(client, &verb, printer).await,
        Command::Ns(verb) => return ns::run(client, verb, printer).await,
        Command::Status(verb) => return status::run(client, verb, printer).await,
        Command::Upgrade(verb) => return upgrade::run(client, &verb, globals.timeout, printer).await,
        Command::Top(verb) => return top::run(client, &verb, printer).await,
        Command::Web(verb) => web::run(client, &verb, printer).await,
        Command::Bench(verb) => return bench::run(client, &verb, globals, printer).await,
        // `run` has handled them.
        Command::Pki(_)
        | Command::Context(_)
        | Command::Version
        | Command::Playground(_)
        | Command::Demo(_)
        | Command::Completion { .. }
        | Command::Guard { .. }
        | Command::Leashed { .. } => Ok(()),
    };
    done.map(|()| Exit::Done)
}
