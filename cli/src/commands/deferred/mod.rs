//! `duet deferred`, and the options `--defer` and `--deferred` of other commands.

mod document;

use std::{collections::BTreeMap, time::Duration};

use duet_client::{
    Batch, Client, ClientError, DeferredWrite, Error, Fate, Namespace, NodeId, Stamp, Submitted, Ticket,
};
use duet_command::{
    args::Reading,
    failure::{Exit, Failure},
    output::{Printer, counted, say},
    prompt::confirm,
};
use duet_proto::NamespaceName;
use duet_report::past::nodes;
use serde_json::{Value, json};

use crate::args::{Deferred, Deferring, WithDeferred};

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Deferred, printer: Printer) -> Result<Exit, Failure> {
    let namespace = client.namespace(args.namespace.as_str())?;
    if let Some(ticket) = args.run_again {
        run_again(&namespace, ticket, printer).await?;
    } else if let Some(ticket) = args.dismiss {
        find(&namespace, ticket).await?;
        namespace.dismiss_deferred(ticket).await?;
        print_dismissed(1, printer)?;
    } else if let Some(ticket) = args.fate {
        fate(&namespace, ticket, if args.wait { Duration::MAX } else { Duration::ZERO }, printer).await?;
    } else if args.follow {
        follow(client, &namespace, printer).await?;
    } else if args.dismiss_all {
        dismiss_all(&namespace, args, printer).await?;
    } else {
        return list(client, &namespace, args.refused, printer).await;
    }
    Ok(Exit::Done)
}

impl Deferring {
    /// Runs a batch. With `--defer`, a node without a quorum may store the batch instead.
    pub(super) async fn submit(self, batch: Batch) -> Result<Submitted, ClientError> {
        if self.defer {
            batch.run_or_defer().await.inspect_err(explain)
        } else {
            batch.run().await.map(Submitted::Committed)
        }
    }
}

/// Names the usual reason if a write with `--defer` fails for lack of a quorum.
pub(super) fn explain(error: &ClientError) {
    if let ClientError::Cluster(Error::NoQuorum { namespace, .. }) = error {
        say(format!(
            "a node defers writes only if it has a replica, and knows of: duet ns set-deferred {namespace} on"
        ));
    }
}

impl WithDeferred {
    /// Returns a handle for the reads of a command.
    pub(super) async fn open(
        self,
        reading: &Reading,
        client: &Client,
        name: &NamespaceName,
    ) -> Result<Namespace, Failure> {
        let namespace = reading.open(client, name).await?;
        Ok(if self.deferred { namespace.with_deferred() } else { namespace })
    }
}

/// Returns the version of a value. A value that a waiting write has changed has none yet.
pub(super) fn version(stamp: Stamp) -> Option<Stamp> {
    (stamp != Stamp::default()).then_some(stamp)
}

/// Prints the answer to a write that was deferred. The answer shares no field with that of a committed write.
pub(super) fn print_ticket(ticket: Ticket, printer: Printer) -> Result<(), Failure> {
    printer.answer(&json!({ "deferred": ticket.to_string() }), || format!("deferred: ticket {ticket}"))
}

/// Prints each write as soon as it arrives. In JSON, the parts form one document, which also holds a later error.
async fn list(client: &Client, namespace: &Namespace, only_refused: bool, printer: Printer) -> Result<Exit, Failure> {
    let mut writes = namespace.deferred();
    if only_refused {
        writes = writes.only_refused();
    }
    let mut next = writes.next().await.transpose()?.map(Ok);
    // The writes of a deleted namespace stay. Without any, the name is probably mistyped.
    if next.is_none() && writes.silent().is_empty() {
        check_exists(client, namespace).await?;
    }
    if printer.json() {
        printer.bytes(b"{\"writes\":[")?;
    }

    let mut waiting = 0;
    let mut refused = 0;
    while let Some(Ok(write)) = &next {
        let comma = if waiting + refused == 0 { "" } else { "," };
        let text = if printer.json() { format!("{comma}{}", document::json(write)) } else { document::line(write) };
        if !printer.more(text.as_bytes())? {
            return Ok(Exit::Done);
        }
        match write.refusal {
            Some(_) => refused += 1,
            None => waiting += 1,
        }
        next = writes.next().await;
    }

    let failure = match next {
        Some(Err(error)) => Some(Failure::from(error).context("the list is not complete")),
        _ => silence(writes.silent()),
    };
    if printer.json() {
        let silent = json!(Vec::from_iter(writes.silent().keys()));
        let error = failure.as_ref().map(|failure| format!(",\"error\":{}", error_of(failure)));
        printer.bytes(format!("],\"silent\":{silent}{}}}\n", error.unwrap_or_default()).as_bytes())?;
    } else {
        say(summary(waiting, refused, only_refused));
    }
    let Some(failure) = failure else { return Ok(Exit::Done) };
    say(format!("duet: {failure}"));
    Ok(failure.exit)
}

async fn check_exists(client: &Client, namespace: &Namespace) -> Result<(), Failure> {
    let name = namespace.name();
    match client.topology().await?.namespaces.iter().any(|info| info.name == *name) {
        true => Ok(()),
        false => Err(Error::NamespaceNotFound { name: name.clone() }.into()),
    }
}

/// Prints a line for each refusal.
async fn follow(client: &Client, namespace: &Namespace, printer: Printer) -> Result<(), Failure> {
    check_exists(client, namespace).await?;
    let mut refusals = namespace.refusals();
    loop {
        let write = refusals.next().await?;
        let line = if printer.json() { format!("{}\n", document::json(&write)) } else { document::line(&write) };
        if !printer.more(line.as_bytes())? {
            return Ok(());
        }
    }
}

async fn fate(namespace: &Namespace, ticket: Ticket, patience: Duration, printer: Printer) -> Result<(), Failure> {
    let asking = |error: duet_client::ClientError| match error.class() {
        duet_client::Class::Retry => {
            Failure::from(error).context(format!("cannot ask node {}, which has issued the ticket", ticket.node))
        }
        _ => Failure::from(error),
    };
    match namespace
        .await_fate(ticket, patience)
        .await
        .map_err(asking)?
        .ok_or_else(|| not_listed(namespace, ticket, None))?
    {
        Fate::Waiting(write) | Fate::Refused(write) => {
            printer.answer(&document::json(&write), || document::state(&write))
        }
        other => {
            printer.answer(&json!({ "ticket": ticket.to_string(), "state": other.code() }), || other.code().into())
        }
    }
}

fn not_listed(namespace: &Namespace, ticket: Ticket, fate: Option<&str>) -> Failure {
    let why = fate.map_or("its node does not know whether it has run".into(), |fate| format!("it was {fate}"));
    Failure::not_found(format!("namespace {} lists no write {ticket}; {why}", namespace.name()))
}

/// Returns the field `error` of a failure's document.
pub(super) fn error_of(failure: &Failure) -> Value {
    failure.document().parse::<Value>().unwrap_or_default()["error"].take()
}

/// Prints a write from the outbox of a disk that has left the cluster.
pub(super) fn print_lost(
    name: &NamespaceName,
    write: &DeferredWrite,
    is_decided: bool,
    printer: Printer,
) -> Result<(), Failure> {
    let json = json!({ "namespace": name, "deferred": document::json(write), "decided_since": is_decided });
    let note = if is_decided && write.refusal.is_none() {
        "\t(a write with this ticket has run since, or was refused)"
    } else {
        ""
    };
    printer.answer(&json, || format!("{name}\tdeferred\t{}{note}", document::line(write).trim_end()))
}

fn summary(waiting: u64, refused: u64, only_refused: bool) -> String {
    let mut text = counted(refused, "refused write");
    if !only_refused {
        text = format!("{}, {text}", counted(waiting, "waiting write"));
    }
    if refused > 0 {
        text += "; repeat this command with --run-again TICKET or --dismiss TICKET";
    }
    text
}

/// Returns the failure for the nodes that have not answered, if there are any.
fn silence(silent: &BTreeMap<NodeId, ClientError>) -> Option<Failure> {
    let names = Vec::from_iter(silent.keys().copied());
    let message = || format!("{} did not answer, and may have further deferred writes", nodes(&names));
    (!names.is_empty()).then(|| Failure::incomplete(message()))
}

async fn find(namespace: &Namespace, ticket: Ticket) -> Result<DeferredWrite, Failure> {
    let fate = namespace.fate(ticket).await?;
    let code = fate.as_ref().map(Fate::code);
    fate.and_then(Fate::into_write).ok_or_else(|| not_listed(namespace, ticket, code))
}

async fn run_again(namespace: &Namespace, ticket: Ticket, printer: Printer) -> Result<(), Failure> {
    let write = find(namespace, ticket).await?;
    match namespace.run_again(&write).await {
        Ok(done) => {
            if write.cause.otherwise_ran {
                say(format!(
                    "warning: the else of {ticket} had run, and its changes stay; undo them if they are wrong now"
                ));
            }
            let document = json!({ "ticket": ticket.to_string(), "version": done.stamp.to_string() });
            printer.answer(&document, || format!("the write {ticket} has run"))
        }
        Err(error @ ClientError::Cluster(Error::CompareFailed { .. })) => {
            let message = format!("the condition of {ticket} does not hold, so the write stays listed as refused");
            Err(Failure { message, ..error.into() })
        }
        Err(error) => Err(error.into()),
    }
}

async fn dismiss_all(namespace: &Namespace, args: &Deferred, printer: Printer) -> Result<(), Failure> {
    let name = &args.namespace;
    if !args.yes {
        confirm(name, &format!("This deletes all refused writes of {name}. They can then no longer be run."))?;
    }
    let mut writes = namespace.deferred().only_refused();
    let mut dismissed = 0;
    let progress = |dismissed| format!("dismissed {}", counted(dismissed, "refused write"));
    // The first ticket and the last number of each node.
    let mut ranges = BTreeMap::new();
    while let Some(DeferredWrite { ticket, .. }) = writes.next().await.transpose()? {
        ranges.entry(ticket.node).or_insert((ticket, 0)).1 = ticket.number;
    }
    for (first, last) in ranges.into_values().filter(|(first, _)| !writes.silent().contains_key(&first.node)) {
        let done = namespace.dismiss_deferred_range(first, last).await;
        dismissed += done.map_err(|error| Failure::from(error).context(progress(dismissed)))?;
    }
    match silence(writes.silent()) {
        Some(failure) => Err(failure.context(progress(dismissed))),
        None => print_dismissed(dismissed, printer),
    }
}

fn print_dismissed(number: u64, printer: Printer) -> Result<(), Failure> {
    printer.answer(&json!({ "dismissed": number }), || format!("dismissed {}", counted(number, "refused write")))
}
