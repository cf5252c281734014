//! `duet timestamp`: prints numbers that are unique in the cluster and rise over time.

use duet_client::Client;
use duet_command::{failure::Failure, output::Printer};
use serde::Serialize;

use crate::args::Timestamp;

/// The JSON document. The numbers are text, because they need 63 bits and many JSON parsers keep
/// only 53.
#[derive(Serialize)]
struct Timestamps {
    timestamps: Vec<String>,
}

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Timestamp, printer: Printer) -> Result<(), Failure> {
    let numbers = client.timestamps(args.count).await?;
    let timestamps = Timestamps { timestamps: numbers.map(|number| number.to_string()).collect() };
    printer.answer(&timestamps, || timestamps.timestamps.join("\n"))
}
