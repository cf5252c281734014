//! `duet status`: compares the reports of all nodes.

use duet_client::Client;
use duet_report::collect;

use crate::{
    failure::{Exit, Failure},
    output::Printer,
};

/// Runs the command.
pub(super) async fn run(client: &Client, printer: Printer) -> Result<Exit, Failure> {
    let report = collect::settled(client).await?;
    printer.answer(&report, || report.render())?;
    Ok(if report.healthy { Exit::Done } else { Exit::Unhealthy })
}
