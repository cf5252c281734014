//! The verdict: compares the answers that clients got with the data.

use std::time::Duration;

use duet_client::Client;
use duet_command::{
    failure::Failure,
    output::{count, table},
};
use duet_report::{collect, status::Report};
use tokio::time::{Instant, sleep};

use super::{
    PATIENCE, detail,
    load::{Found, Load, Tally},
    print,
    watch::{Stall, Watched},
};

/// The totals of all loads, and the comparison with the data.
pub(super) struct Verdict {
    tally: Tally,
    found: Found,
}

impl Verdict {
    /// Stops the loads and compares their ledgers with the data: once through the namespace, and
    /// once on each member.
    ///
    /// # Errors
    /// If a client got an error that no client should get, or a read fails.
    pub(super) async fn of(client: &Client, loads: Vec<(&'static str, Load)>) -> Result<Verdict, Failure> {
        let mut tally = Tally::default();
        for (_, load) in &loads {
            tally = tally.plus(load.stop().await?);
        }
        let report = in_step(client).await?;
        let mut found = Found::default();
        for (name, load) in loads {
            let namespace = client.namespace(name)?;
            let here = load.verify(&namespace).await?;
            found = found.plus(here);
            for node in report.nodes.iter().map(|row| row.id) {
                let there = load.verify(&namespace.on(node)).await?;
                if there != here {
                    return Err(Failure::failed(format!(
                        "node {node} returns other data than the cluster: {there:?} instead of {here:?}"
                    )));
                }
            }
        }
        Ok(Verdict { tally, found })
    }

    /// Prints the verdict.
    ///
    /// # Errors
    /// If an acknowledged write is missing, a deleted key is back, or a read was wrong.
    pub(super) fn print(&self, switches: &[Watched]) -> Result<(), Failure> {
        summary(switches);
        let Verdict { tally, found } = self;
        let row = |what: &str, number: u64, more: &str| {
            detail(format!("{what:<20}{:>10}   {more}", count(number)).trim_end());
        };
        let codes: Vec<String> = tally.errors.iter().map(|(code, number)| format!("{number} {code}")).collect();
        let unknown = if tally.unknown == 0 { "" } else { "in progress when a node crashed; the clients were told" };
        let kept = format!(
            "on each replica: {} keys with their last value, {} deleted",
            count(found.held),
            count(found.gone)
        );
        detail("");
        row("acknowledged writes", tally.acknowledged, "");
        row("found", found.writes(), &kept);
        row("lost", found.lost + found.back, "");
        row("outcome unknown", tally.unknown, unknown);
        row("errors", tally.errors.values().sum(), &codes.join(", "));
        row("reads", tally.reads, &format!("{} of them wrong", tally.wrong));
        let longest =
            |stall: fn(&Watched) -> Stall| switches.iter().map(|s| stall(s).longest).max().unwrap_or_default();
        detail(&format!(
            "longest stall       {:>10}   of writes; of reads {}",
            ms(longest(Watched::writes)),
            ms(longest(Watched::reads))
        ));
        found.check()?;
        if found.writes() != tally.acknowledged {
            return Err(Failure::failed("the number of writes found differs from the number acknowledged"));
        }
        if tally.wrong > 0 {
            return Err(Failure::failed(format!("{} reads returned a wrong value", tally.wrong)));
        }
        Ok(())
    }
}

/// Prints the delays that each switch caused for writes and reads.
fn summary(switches: &[Watched]) {
    let rows = switches.iter().map(|switch| {
        let writes = switch.writes();
        let reads = switch.reads();
        vec![
            format!("   {}", switch.name),
            switch.to.to_string(),
            ms(switch.took()),
            ms(writes.longest),
            ms(writes.slowest),
            ms(reads.longest),
            ms(reads.slowest),
        ]
    });
    let headers = ["   SWITCH", "TO", ">TOOK", ">NO WRITE FOR", ">SLOWEST WRITE", ">NO READ FOR", ">SLOWEST READ"];
    print(&table(&headers, rows));
}

fn ms(time: Duration) -> String {
    format!("{} ms", count(time.as_millis() as u64))
}

/// Waits until the cluster is healthy and all members of each namespace have the same data.
pub(super) async fn in_step(client: &Client) -> Result<Report, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let report = collect::report(client).await?;
        let same = report.namespaces.iter().all(|row| {
            let mut members = row.members.iter().map(|member| member.replica.as_ref().map(|r| (r.lag, &r.digest)));
            let first = members.next().flatten();
            first.is_some_and(|(lag, _)| lag == 0) && members.all(|member| member == first)
        });
        if report.healthy && same {
            return Ok(report);
        }
        if Instant::now() > deadline {
            return Err(Failure::failed(format!("the cluster did not become healthy in time:\n{}", report.render())));
        }
        sleep(Duration::from_millis(50)).await;
    }
}
