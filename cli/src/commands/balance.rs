//! `duet balance` and `duet ns place`: the work of the placement driver, and its rules.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Balance, Class, Client, NamespaceName, Placement, Settings, SettingsChange, Zone};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, say, table},
};
use duet_proto::{NodeId, NodePhase};
use duet_report::{
    balance::{is_idle, problems, progress, render, standstill},
    collect,
    copies::{self, CopyRow},
    text::some_of,
};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{args, args::Place};

/// The pause between two looks. Each one asks all nodes.
const PAUSE: Duration = Duration::from_secs(1);
/// A wait ends after so many looks in a row without a move, or without an answer. One look can meet an election.
const LOOKS: u32 = 3;
/// A wait shows the progress of long copies this often.
const COPIES_EVERY: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    balance: &'a Balance,
    copies: &'a [CopyRow],
    problems: &'a [String],
}

/// Runs `duet balance`.
pub(super) async fn run(client: &Client, args: &args::Balance, printer: Printer) -> Result<Exit, Failure> {
    if args.hold || args.resume {
        client.admin().hold_balance(args.hold).await?;
    }
    let balance = if args.wait { wait(client, |_| {}).await? } else { client.admin().balance().await? };
    let reports = collect::reports_of_heard(client, &balance).await;
    let copies = copies::of(&reports);
    let problems = problems(&reports);
    let document = Document { balance: &balance, copies: &copies, problems: &problems };
    printer.answer(&document, || render(&balance, &copies, &problems))?;

    let is_stuck = balance.outage.is_some() || !balance.blocked.is_empty() || args.wait && !is_idle(&balance);
    // A script must not take a hold for failed because of the outage that it is for.
    Ok(if is_stuck && (args.wait || !(args.hold || args.resume)) { Exit::Unhealthy } else { Exit::Done })
}

/// Shows the progress of the moves that `select` keeps, until they have ended or cannot begin.
pub(super) async fn wait(client: &Client, select: impl Fn(&mut Balance)) -> Result<Balance, Failure> {
    let mut shown = String::new();
    let mut said = Instant::now();
    let mut still = 0;
    let mut failed = 0;
    loop {
        match client.admin().balance().await {
            Ok(mut balance) => {
                select(&mut balance);
                still = if is_idle(&balance) || standstill(&balance).is_some() { still + 1 } else { 0 };
                failed = 0;
                if still == LOOKS {
                    return Ok(balance);
                }
                if still == 0 && shown != progress(&balance) {
                    shown = progress(&balance);
                    say(&shown);
                    said = Instant::now();
                } else if still == 0 && said.elapsed() >= COPIES_EVERY {
                    copies::of(&collect::reports_of_heard(client, &balance).await)
                        .iter()
                        .for_each(|copy| say(copy.to_string()));
                    said = Instant::now();
                }
            }
            Err(error) if error.class() == Class::Retry && failed + 1 < LOOKS => failed += 1,
            Err(error) => return Err(error.into()),
        }
        sleep(PAUSE).await;
    }
}

#[derive(Serialize)]
struct Placed {
    name: NamespaceName,
    #[serde(flatten)]
    rules: Placement,
    spread: bool,
}

/// Runs `duet ns place`.
pub(super) async fn place(client: &Client, args: &Place, printer: Printer) -> Result<(), Failure> {
    let admin = client.admin();
    if let Some(zone) = &args.leader_zone {
        check_zone(client, zone).await?;
    }
    let names = match &args.name {
        Some(name) => vec![name.clone()],
        None => {
            admin.namespaces().await?.into_iter().map(|info| info.name).filter(|name| !name.is_system()).collect()
        }
    };
    let mut change = SettingsChange::default();
    if args.leader_zone.is_some() || args.any_zone {
        change = change.leader_zone(args.leader_zone.clone());
    }
    if args.automatic || args.fixed {
        change = change.automatic(args.automatic);
    }
    if args.spread || args.keep_zones {
        change = change.spread(args.spread);
    }

    let mut placed = Vec::new();
    for name in names {
        let Settings { placement: rules, spread, .. } = admin.change_settings(name.as_str(), change.clone()).await?;
        if let Some(zone) = args.leader_zone.as_ref().filter(|_| !rules.automatic) {
            let members = admin.namespace(name.as_str()).await?.members;
            if !client
                .nodes()
                .await?
                .iter()
                .any(|node| members.contains(&node.id) && node.site.zone.as_ref() == Some(zone))
            {
                say(format!(
                    "warning: the replicas of {name} are fixed, and none is in zone {zone}; add --automatic"
                ));
            }
        }
        placed.push(Placed { name, rules, spread });
    }
    let row = |Placed { name, rules, spread }: &Placed| {
        vec![
            name.to_string(),
            match (rules.automatic, spread) {
                (true, true) => "automatic, spread",
                (true, false) => "automatic",
                (false, _) => "fixed",
            }
            .into(),
            rules.leader_zone.as_ref().map_or("–".into(), ToString::to_string),
        ]
    };
    printer.answer(&json!({ "namespaces": placed }), || {
        table(&["NAMESPACE", "REPLICAS", "LEADER ZONE"], placed.iter().map(row))
    })
}

/// Refuses a zone in which no node can lead, because it is probably mistyped.
async fn check_zone(client: &Client, zone: &Zone) -> Result<(), Failure> {
    let nodes = client.nodes().await?.into_iter().filter(|node| !node.site.tie_breaker);
    let zones = Vec::from_iter(BTreeSet::from_iter(nodes.filter_map(|node| node.site.zone)));
    if zones.contains(zone) {
        return Ok(());
    }
    let remedy = if zones.is_empty() {
        "set `zone` in duetd.toml".into()
    } else {
        format!("choose among {}", some_of(&zones))
    };
    Err(Failure::not_found(format!("no node can lead in zone {zone}; {remedy}")))
}

/// Warns of named members that the placement driver will replace at once.
pub(super) async fn warn_of_drains(client: &Client, members: &[NodeId]) {
    let nodes = if members.is_empty() { Vec::new() } else { client.nodes().await.unwrap_or_default() };
    for node in nodes.iter().filter(|node| members.contains(&node.id) && node.phase != NodePhase::Serving) {
        say(format!(
            "warning: node {0} is out of service, so another one will take its place; to keep it: \
             duet node drain {0} --cancel",
            node.id
        ));
    }
}
