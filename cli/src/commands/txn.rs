//! `duet txn`: runs a transaction from a JSON document.

mod document;

use std::path::Path;

use bytes::Bytes;
use duet_cli_common::{
    connection::open,
    entries::Row,
    failure::{Exit, Failure, about},
    output::Printer,
    prompt::standard_input,
};
use duet_client::{Client, Namespace};
use duet_proto::{ActionResult, Outcome, Stamp};
use duet_report::text::escape;
use duet_routing::Routed;
use duet_transfer::records::Name;

use self::document::Transaction;
use crate::args::Txn;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Txn, printer: Printer) -> Result<Exit, Failure> {
    let text = if args.file == Path::new("-") {
        standard_input().await?
    } else {
        std::fs::read(&args.file).map_err(about(&args.file))?
    };
    let txn =
        Transaction::parse(&text).map_err(|why| Failure::usage(format!("the transaction is not valid: {why}")))?;
    let (held, stamp, found) = commit(&open(client, &args.namespace, false)?, &txn).await?;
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

/// Runs a transaction. Returns whether its comparisons held, its version, and the values that it has read.
async fn commit(
    namespace: &Namespace,
    txn: &Transaction,
) -> Result<(bool, Stamp, Vec<Option<(Stamp, Bytes)>>), Failure> {
    match namespace.routing().run(txn.op()).await?.outcome {
        Outcome::Transaction(result) => Ok((result.held, result.stamp, result.reads)),
        Outcome::Batch(mut batch) => {
            let held = batch.results.first() == Some(&ActionResult::If { held: true });
            let reads = batch.results.split_off(batch.results.len().saturating_sub(txn.reads.len()));
            let reads = reads.into_iter().map(|read| match read {
                ActionResult::Read { mut entries, .. } => entries.pop().map(|entry| (entry.stamp, entry.value)),
                _ => None,
            });
            Ok((held, batch.stamp, reads.collect()))
        }
        _ => Err(Failure::failed("the cluster has given an unexpected answer to the transaction")),
    }
}
