//! `duet del`: deletes single keys, or all keys of a range.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_client::{ActionResult, Client, ClientError, Error, KeyRange, Namespace, Stamp, Submitted, limits};
use duet_command::{
    connection::open,
    entries::{Listing, Row},
    failure::{Failure, keep_worst},
    output::{Printer, count, counted, on_terminal, say},
    prompt::{accept, confirm},
};
use duet_proto::{Action, Op, Outcome};
use duet_report::text::{escape, shorten};
use duet_routing::Routed;
use duet_transfer::import::bar;
use futures::{
    FutureExt, Stream, StreamExt, TryStreamExt,
    stream::{self, FuturesUnordered},
};
use serde::Serialize;
use tokio::time::Instant;

use super::deferred::print_ticket;
use crate::args::Del;

/// The result for a range.
#[derive(Serialize)]
struct Deleted {
    /// Keys that were deleted, or would be.
    keys: u64,
    dry_run: bool,
    seconds: f64,
}

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Del, printer: Printer) -> Result<(), Failure> {
    if args.deferring.defer && args.keys.len() != 1 {
        return Err(Failure::usage("--defer works with one key; to delete several keys, use duet txn --defer"));
    }
    if args.keys.is_empty() { range(client, args, printer).await } else { single(client, args, printer).await }
}

async fn single(client: &Client, args: &Del, printer: Printer) -> Result<(), Failure> {
    let namespace = args.writing.open(client, &args.namespace)?;
    let keys: Vec<Bytes> = args.keys.iter().map(|key| args.range.escapes.bytes(key)).collect::<Result<_, _>>()?;
    if args.dry_run {
        return printer.bytes(keys.iter().map(|key| escape(key) + "\n").collect::<String>().as_bytes());
    }
    let distinct = BTreeSet::from_iter(&keys).len() as u64;
    let mut rows: Vec<Option<Row>> = keys.iter().map(|_| None).collect();
    let mut answered = |number: usize, key: Bytes, stamp| rows[number] = Some(Row::new(key, None, Some(stamp)));
    match &keys[..] {
        [key] if args.deferring.defer => match args.deferring.submit(namespace.batch().delete(key.clone())).await? {
            Submitted::Committed(done) => answered(0, key.clone(), done.stamp),
            Submitted::Deferred(ticket) => return print_ticket(ticket, printer),
        },
        _ => delete(&namespace, stream::iter(keys.into_iter().map(Ok)), args.concurrency, answered).await?,
    }
    // The answer to a delete does not say whether the key existed. Scripts expect no output.
    let text = || {
        if on_terminal() { format!("{} deleted or already absent", counted(distinct, "key")) } else { String::new() }
    };
    printer.answer(&serde_json::json!({ "deleted": rows }), text)
}

async fn range(client: &Client, args: &Del, printer: Printer) -> Result<(), Failure> {
    let range = args.range.resolve()?;
    if !args.yes && !args.dry_run {
        // A variable that is not set makes an empty prefix.
        if range.start.is_empty() && range.end.is_none() {
            confirm(&args.namespace, &format!("This deletes all keys in {}.", args.namespace))?;
        } else {
            let loss = super::loss::of_range(&open(client, &args.namespace, false)?, &range).await?;
            accept(loss.as_slice(), false, "Delete the range?")?;
        }
    }

    let started = Instant::now();
    let listing =
        Listing::new(&open(client, &args.namespace, args.dry_run)?, range.clone(), limits::SCAN_ENTRIES, true);
    let next = async |mut listing: Listing| Ok::<_, Failure>(listing.next().await?.map(|row| (row.key.0, listing)));
    let mut keys = std::pin::pin!(stream::try_unfold(listing, next));
    let mut number = 0;
    if args.dry_run {
        while let Some(key) = keys.try_next().await? {
            number += 1;
            if !printer.json() && !printer.more((escape(&key) + "\n").as_bytes())? {
                return Ok(());
            }
        }
    } else {
        let bar = bar(None);
        let namespace = args.writing.open(client, &args.namespace)?;
        let mut note = |keys| {
            number += keys;
            bar.set_message(counted(number, "key"));
        };
        let result = match delete_in_parts(&namespace, &range, &mut note).await {
            Ok(false) => delete(&namespace, keys, args.concurrency, |_, _, _| note(1)).await,
            done => done.map(drop),
        };
        bar.finish_and_clear();
        result?;
    }
    let seconds = started.elapsed().as_secs_f64();
    let text = if args.dry_run {
        say(format!("{} would be deleted from {}; nothing was deleted", counted(number, "key"), args.namespace));
        String::new()
    } else {
        let rate = count((number as f64 / seconds.max(1e-9)) as u64);
        format!("{} deleted in {seconds:.1} s, {rate} a second", counted(number, "key"))
    };
    printer.answer(&Deleted { keys: number, dry_run: args.dry_run, seconds }, || text)
}

/// Deletes a range with few requests. Returns `false` if the user may write only parts of it.
async fn delete_in_parts(
    namespace: &Namespace,
    range: &KeyRange,
    note: &mut impl FnMut(u64),
) -> Result<bool, Failure> {
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut deleted = 0;
    loop {
        let actions = vec![Action::Delete { range: range.clone(), limit: u32::MAX }];
        let done = match namespace.routing().run(Op::Batch { actions }).await.map(|answer| answer.outcome) {
            Ok(Outcome::Batch(done)) => done,
            Err(ClientError::Cluster(Error::Denied(_))) if deleted == 0 => return Ok(false),
            Ok(_) => return Ok(false),
            Err(error) => {
                return Err(after_deletes(Failure::from(error).context("cannot delete the range"), deleted));
            }
        };
        let Some(&ActionResult::Deleted { keys, more }) = done.results.first() else { return Ok(false) };
        deleted += u64::from(keys);
        note(keys.into());

        if !more {
            return Ok(true);
        }
        if interrupted.as_mut().now_or_never().is_some() {
            return Err(after_deletes(Failure::failed("interrupted"), deleted));
        }
    }
}

/// Deletes keys side by side. `answered` gets the position, the key and the version of each one.
async fn delete(
    namespace: &Namespace,
    keys: impl Stream<Item = Result<Bytes, Failure>>,
    concurrency: u32,
    mut answered: impl FnMut(usize, Bytes, Stamp),
) -> Result<(), Failure> {
    let mut keys = std::pin::pin!(keys.enumerate());
    let mut flying = FuturesUnordered::new();
    let mut end = None;
    let mut deleted = 0;
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    while end.is_none() || !flying.is_empty() {
        tokio::select! {
            next = keys.next(), if end.is_none() && flying.len() < concurrency as usize => match next {
                Some((number, Ok(key))) => flying.push(async move {
                    let result = namespace.delete(key.clone()).await;
                    (number, key, result)
                }),
                Some((_, Err(failure))) => keep_worst(&mut end, failure),
                None => end = Some(Ok(())),
            },
            Some((number, key, result)) = flying.next() => match result {
                Ok(stamp) => {
                    deleted += 1;
                    answered(number, key, stamp);
                }
                Err(error) => {
                    let what = format!("cannot delete key {}", shorten(&key, 40));
                    keep_worst(&mut end, Failure::from(error).context(what));
                }
            },
            _ = &mut interrupted, if end.is_none() => end = Some(Err(Failure::failed("interrupted"))),
        }
    }
    end.unwrap_or(Ok(())).map_err(|failure| after_deletes(failure, deleted))
}

fn after_deletes(mut failure: Failure, deleted: u64) -> Failure {
    if deleted > 0 {
        let were = if deleted == 1 { "was" } else { "were" };
        failure.message += &format!("; {} {were} deleted", counted(deleted, "key"));
    }
    failure
}
