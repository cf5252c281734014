//! `duet lock`: runs a command while this machine holds a lock.

mod job;
mod processes;

use std::{future::pending, os::unix::process::ExitStatusExt, time::Duration};

use duet_client::{Client, Lock};
use duet_command::{
    connection::open,
    failure::{Exit, Failure},
    output::{Printer, say},
    signals::Stop,
};
use futures::FutureExt;
use tokio::time::sleep;

pub(super) use self::job::guard;
use self::job::{Job, exit};
use crate::args;

/// The variable with the lock's token.
const TOKEN: &str = "DUET_LOCK_TOKEN";

/// Runs the command.
pub(super) async fn run(client: &Client, args: &args::Lock, printer: Printer) -> Result<Exit, Failure> {
    let mut stop = Stop::new()?;
    let owner = args.value.clone().unwrap_or_else(this_process);
    let lock = open(client, &args.namespace, false)?.lock(args.name.clone()).value(owner).lease_time(args.lease);
    let mut interrupted = false;
    let lock = if args.no_wait {
        lock.try_acquire().await?
    } else {
        let given_up = async {
            tokio::select! {
                biased;
                () = stop.asked() => interrupted = true,
                () = wait_at_most(args.wait) => {}
            }
        };
        lock.acquire_unless(given_up).await?
    };
    if interrupted {
        return Err(Failure::failed("interrupted before the lock was free"));
    }
    let Some(lock) = lock else {
        let holder = open(client, &args.namespace, false)?.lock_holder(args.name.clone()).await?;
        // The key of an etcd client has no value.
        let holder = holder
            .filter(|holder| !holder.value.is_empty())
            .map_or_else(String::new, |holder| format!(" by {}", duet_report::text::escape(&holder.value)));
        return Err(Failure::not_found(format!("the lock {} is held{holder}", args.name)));
    };
    if args.command.is_empty() {
        printer.answer(&serde_json::json!({ "token": lock.token() }), || lock.token().to_string())?;
        tokio::select! {
            biased;
            () = stop.asked() => {}
            () = lock.lost() => return Err(lost()),
        }
        lock.release().await?;
        return Ok(Exit::Done);
    }
    // A signal that came while this process took the lock.
    if stop.asked().now_or_never().is_some() {
        lock.release().await?;
        return Err(Failure::failed("interrupted before the command was started"));
    }
    run_command(args, lock, &mut stop, printer).await
}

/// Runs the command while this process has the lock. Nothing of it runs on when another process can
/// get the lock.
async fn run_command(args: &args::Lock, lock: Lock, stop: &mut Stop, printer: Printer) -> Result<Exit, Failure> {
    // The command has the last quarter of the lease to end.
    let grace = args.lease / 4;
    let mut job = Job::start(&args.command, (TOKEN, lock.token().to_string()), grace, printer)?;
    let mut asked = false;
    let mut too_late = false;
    let status = loop {
        tokio::select! {
            biased;
            status = job.wait() => break status?,
            () = stop.asked() => {
                asked = true;
                job.ask()?;
            }
            () = ends_within(&lock, grace), if !too_late => {
                too_late = true;
                say("the lock cannot be renewed; stopping the command");
                job.end(grace).await?;
            }
        }
    };
    // The guard has ended the processes of a command that was killed. If it was killed itself, they
    // are still there. What other commands leave behind is meant to stay.
    if asked || status.signal().is_some() {
        job.end(grace).await?;
    }
    if too_late {
        if !lock.is_lost() {
            // If the cluster can be reached again, other processes need not wait for the end of the lease.
            let _ = lock.release().await;
        }
        return Err(lost());
    }
    lock.release().await?;
    Ok(exit(status))
}

/// Waits until the lock may end within this time, because it was not renewed.
async fn ends_within(lock: &Lock, time: Duration) {
    while let Some(end) = lock.lasts_until() {
        let Some(pause) = end.checked_duration_since(std::time::Instant::now() + time) else { return };
        tokio::select! {
            () = sleep(pause) => {}
            () = lock.lost() => {}
        }
    }
}

async fn wait_at_most(time: Option<Duration>) {
    match time {
        Some(time) => sleep(time).await,
        None => pending().await,
    }
}

/// Returns the name of the machine and the id of this process.
fn this_process() -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    format!("{}/{}", host.to_string_lossy(), std::process::id())
}

fn lost() -> Failure {
    Failure::failed("the lock was lost, so another process may hold it")
}
