//! One module for each command.

mod audit;
mod balance;
mod bench;
mod cas;
mod completion;
mod conflicts;
mod context;
mod deferred;
mod del;
mod departure;
mod get;
mod invitations;
mod join;
mod lock;
mod loss;
mod node;
mod ns;
mod pki;
mod put;
mod quotas;
mod recover;
mod rights;
mod scan;
mod sites;
mod status;
mod switch;
mod timestamp;
mod top;
mod txn;
mod typed;
mod upgrade;
mod verify;
mod watch;
mod web;

use std::time::Duration;

use duet_client::Client;
use duet_command::{
    args::Globals,
    connection::connect,
    contexts,
    failure::{Exit, Failure},
    output::{Printer, say},
    session::Session,
};
use duet_demo::{demo, playground};
use duet_transfer::{args::Snapshot, backup, export, import, restore, rewind, snapshot};

use crate::args::Command;

/// Runs a command.
///
/// # Errors
/// All that the command can end with.
pub(crate) async fn run(command: Command, globals: &Globals, printer: Printer) -> Result<Exit, Failure> {
    match command {
        Command::Context(args) => return context::run(args, globals, printer).map(|()| Exit::Done),
        Command::Version => {
            let document = serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "build": env!("DUET_BUILD") });
            return printer.answer(&document, || concat!("duet ", env!("DUET_BUILD")).into()).map(|()| Exit::Done);
        }
        Command::Join(args) => return join::run(&args, globals, printer).await.map(|()| Exit::Done),
        Command::Pki(command) => return pki::run(command, printer),
        Command::Playground(options) => return playground::run(&options, printer).await,
        Command::Demo(options) => return demo::run(&options, globals).await,
        Command::Completion { shell } => return completion::run(shell, printer).map(|()| Exit::Done),
        Command::Guard { lock, grace_ms } => return lock::guard(lock, Duration::from_millis(grace_ms)).await,
        Command::Leashed { parent, command } => return Err(playground::leashed(parent, &command)),
        Command::Import(import) if import.dry_run => {
            return import::dry_run(&import, printer).await.map(|()| Exit::Done);
        }
        Command::Audit(args) if !args.files.is_empty() => return audit::of_files(&args, printer).await,
        Command::Snapshot(Snapshot::Verify { file }) => return snapshot::verify(&file, printer).map(|()| Exit::Done),
        Command::Top(options) => top::fits(&options, printer)?,
        _ => {}
    }
    let globals = &contexts::apply(globals.clone())?;
    let client = connect(globals).await?;
    join::keep_current(&client, globals).await;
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
    done.map_err(|failure| with_advice(failure, globals))
}

/// Adds the next step to a failure that the global options have caused.
fn with_advice(mut failure: Failure, globals: &Globals) -> Failure {
    let advice = match failure.code {
        "token_not_covered" if globals.session.is_some() => {
            "Try again when the other replicas are in reach, or add --no-session to accept older data"
        }
        "unreachable" if !globals.only_nodes.is_empty() => {
            "--only-nodes must name a running node with a replica; `duet ns list` shows the replicas"
        }
        _ => return failure,
    };
    failure.message = format!("{}. {advice}", failure.message);
    failure
}

pub(crate) async fn with_cluster(
    command: Command,
    client: &Client,
    globals: &Globals,
    printer: Printer,
) -> Result<Exit, Failure> {
    let done = match command {
        Command::Get(args) => get::run(client, &args, printer).await,
        Command::Put(args) => put::run(client, &args, printer).await,
        Command::Del(args) => del::run(client, &args, printer).await,
        Command::Scan(args) => scan::run(client, &args, printer).await,
        Command::Add(args) => typed::add(client, &args, printer).await,
        Command::Set(args) => typed::set(client, &args, printer).await,
        Command::Map(args) => typed::map(client, &args, printer).await,
        Command::Expire(args) => typed::expire(client, &args, printer).await,
        Command::Cas(args) => cas::run(client, &args, printer).await,
        Command::Import(args) => import::run(client, &args, printer).await,
        Command::Rewind(args) => return rewind::run(client, &args, printer).await,
        Command::Export(args) => export::run(client, &args, printer).await,
        Command::Backup(args) => backup::run(client, &args, printer).await,
        Command::Restore(args) => restore::run(client, &args, printer).await,
        Command::Snapshot(args) => Box::pin(snapshot::run(client, &args, printer)).await,
        Command::Recover(args) => Box::pin(recover::run(client, &args, printer)).await,
        Command::Node(args) => return node::run(client, args, printer).await,
        Command::Client(args) => invitations::clients(client, args, printer).await,
        Command::Site(args) => sites::run(client, args, printer).await,
        Command::Invitation(args) => invitations::run(client, args, printer).await,
        Command::Balance(args) => return balance::run(client, &args, printer).await,
        Command::Grant(args) => rights::grant(client, *args, printer).await,
        Command::Revoke(args) => rights::revoke(client, args, printer).await,
        Command::Whoami => rights::whoami(client, printer).await,
        Command::User(args) => rights::user(client, args, printer).await,
        Command::Role(args) => rights::role(client, args, printer).await,
        Command::Audit(args) => return audit::of_cluster(client, &args, printer).await,
        Command::Timestamp(args) => timestamp::run(client, &args, printer).await,
        Command::Conflicts(args) => conflicts::run(client, &args, printer).await,
        Command::Deferred(args) => return deferred::run(client, &args, printer).await,
        Command::Watch(args) => watch::run(client, &args, printer).await,
        Command::Lock(args) => return lock::run(client, &args, printer).await,
        Command::Txn(args) => return txn::run(client, &args, printer).await,
        Command::Ns(args) => return ns::run(client, args, printer).await,
        Command::Status(args) => return status::run(client, args, printer).await,
        Command::Upgrade(args) => return upgrade::run(client, &args, globals.timeout, printer).await,
        Command::Top(args) => return top::run(client, &args, printer).await,
        Command::Web(args) => web::run(client, &args, printer).await,
        Command::Bench(args) => return bench::run(client, &args, globals, printer).await,
        // `run` has handled them.
        Command::Pki(_)
        | Command::Join(_)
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
