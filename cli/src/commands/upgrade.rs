//! `duet upgrade`: shows, raises or holds the cluster's feature level.

use std::time::Duration;

use duet_client::Client;
use duet_command::{
    failure::{Exit, Failure},
    output::Printer,
};
use duet_report::upgrade::Plan;
use tokio::time::{Instant, sleep};

use crate::args::Upgrade;

/// The pause between two requests while the level rises.
const LOOK: Duration = Duration::from_millis(100);

/// Runs the command.
pub(super) async fn run(
    client: &Client,
    args: &Upgrade,
    timeout: Duration,
    printer: Printer,
) -> Result<Exit, Failure> {
    let mut plan = Plan::new(match (args.hold, args.raise) {
        (false, false) => client.upgrade().await?,
        (hold, _) => client.admin().hold_level(hold).await?,
    });
    let until = Instant::now() + timeout;
    while args.raise && !plan.is_final() && Instant::now() < until {
        sleep(LOOK).await;
        plan = Plan::new(client.upgrade().await?);
    }
    printer.answer(&plan, || plan.render())?;
    Ok(if args.raise && plan.next.is_some() { Exit::Unhealthy } else { Exit::Done })
}
