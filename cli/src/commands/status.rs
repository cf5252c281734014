//! `duet status`: compares the reports of all nodes.

use duet_client::Client;
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, on_terminal},
};
use duet_report::collect;

use crate::args::Status;

/// Runs the command.
pub(super) async fn run(client: &Client, args: Status, printer: Printer) -> Result<Exit, Failure> {
    let report = collect::settled(client).await?;
    let is_brief = args.brief || !args.all && on_terminal();
    printer.answer(&report, || if is_brief { report.summary() } else { report.render() })?;
    Ok(if report.healthy { Exit::Done } else { Exit::Unhealthy })
}
