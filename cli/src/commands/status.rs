//! `duet status`: compares the reports of all nodes.

use duet_client::Client;
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, on_terminal},
};
use duet_report::{collect, status::Extent};

use crate::args::Status;

/// Runs the command.
pub(super) async fn run(client: &Client, args: Status, printer: Printer) -> Result<Exit, Failure> {
    let report = collect::settled(client).await?;
    let extent = match args.brief {
        true => Extent::Verdict,
        false if on_terminal() => Extent::Screen,
        false => Extent::Lines,
    };
    printer.answer(&report, || if args.all { report.render() } else { report.summary(extent) })?;
    Ok(if report.healthy { Exit::Done } else { Exit::Unhealthy })
}
