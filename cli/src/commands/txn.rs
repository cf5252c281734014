//! `duet txn`: runs a transaction from a JSON document.

mod document;

use std::{fs::File, path::Path};

use bytes::Bytes;
use duet_client::Client;
use duet_command::{
    connection::open,
    entries::Row,
    failure::{Exit, Failure, about},
    files::read_at_most,
    output::Printer,
    prompt::{INPUT_BYTES, standard_input},
};
use duet_proto::{ActionResult, Outcome, Stamp};
use duet_report::text::escape;
use duet_routing::Routed;
use duet_transfer::records::Name;

use self::document::Transaction;
use super::deferred::print_ticket;
use crate::args::Txn;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Txn, printer: Printer) -> Result<Exit, Failure> {
    let text = if args.file == Path::new("-") {
        standard_input().await?
    } else {
        File::open(&args.file).and_then(|file| read_at_most(file, INPUT_BYTES)).map_err(about(&args.file))?
    };
    let txn =
        Transaction::parse(&text).map_err(|why| Failure::usage(format!("the transaction is not valid: {why}")))?;
    let namespace = open(client, &args.namespace, false)?;
    let answer = if args.deferring.defer {
        namespace.routing().run_or_defer(txn.batch()).await.inspect_err(super::deferred::explain)?
    } else {
        namespace.routing().run(txn.op()).await?
    };
    if let Outcome::Deferred(ticket) = answer.outcome {
        return print_ticket(ticket, printer).map(|()| Exit::Done);
    }

    let Committed { held, stamp, found } = Committed::of(answer.outcome, &txn)?;
    let reads = txn.reads.into_iter().zip(found).map(|(name, found)| {
        let (stamp, value) = found.unzip();
        match name {
            Name::Key(key) => Row::new(key, value, stamp),
            Name::Element(element) => Row::element(element, value, stamp),
        }
    });
    let rows: Vec<Row> = reads.collect();
    let document = serde_json::json!({ "held": held, "version": stamp.to_string(), "reads": rows });
    printer.answer(&document, || {
        let mut text = format!("{} {stamp}\n", if held { "then" } else { "else" });
        for row in &rows {
            let cells = row.cells().chain(row.version.is_none().then(|| "(no value)".into()));
            text += &format!("{}\t{}\n", escape(&row.key.0), cells.collect::<Vec<_>>().join("\t"));
        }
        text
    })?;
    Ok(if held { Exit::Done } else { Exit::NotFound })
}

/// The result of a transaction that has run.
struct Committed {
    /// Whether its comparisons held.
    held: bool,
    stamp: Stamp,
    /// The values that it has read.
    found: Vec<Option<(Stamp, Bytes)>>,
}

impl Committed {
    fn of(outcome: Outcome, txn: &Transaction) -> Result<Committed, Failure> {
        match outcome {
            Outcome::Transaction(result) => {
                Ok(Committed { held: result.held, stamp: result.stamp, found: result.reads })
            }
            Outcome::Batch(mut batch) => {
                let held = batch.results.first() == Some(&ActionResult::If { held: true });
                let reads = batch.results.split_off(batch.results.len().saturating_sub(txn.reads.len()));
                let reads = reads.into_iter().map(|read| match read {
                    ActionResult::Read { mut entries, .. } => entries.pop().map(|entry| (entry.stamp, entry.value)),
                    _ => None,
                });
                Ok(Committed { held, stamp: batch.stamp, found: reads.collect() })
            }
            _ => Err(Failure::failed("the cluster has given an unexpected answer to the transaction")),
        }
    }
}
