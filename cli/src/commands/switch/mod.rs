//! `duet ns switch` and `duet ns forget`: changes the mode of a namespace, and gives up lost
//! members.
//!
//! The cluster carries out a switch by itself. This command requests it, follows it (`watch`) and
//! reports the result ([`verdict`]). With `--plan` it predicts the result instead.
//! The display can end at any time, and a repeated command continues it.

pub(crate) mod verdict;
mod watch;

use std::time::{Duration, Instant};

use duet_client::{Client, ClientError, SwitchInfo};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, count, say},
    prompt::{accept, confirm},
};
use duet_proto::{Class, Error, Mode, NamespaceName, NodeId, Phase};
use duet_report::{collect, past};
use serde_json::json;

use crate::{args::Switch, commands::switch::verdict::Verdict};

/// The number of late writes of a member that are counted before the member is given up.
const COUNTED: u32 = 10_000;

/// The time after which an unreachable catalog is an error.
const AWAY: Duration = Duration::from_secs(10);

/// Runs `duet ns switch`.
pub(crate) async fn run(client: &Client, args: &Switch, printer: Printer) -> Result<Exit, Failure> {
    let name = &args.name;
    let admin = client.admin();
    if args.abort {
        return abort(client, name, printer).await;
    }
    let Some(to) = args.to else { return Err(Failure::usage("add --to strong or --to eventual")) };
    let before = admin.switch(name.as_str()).await?;
    if args.plan {
        return plan(client, args, to, printer).await;
    }
    if before.namespace.mode == to && before.progress.is_none() {
        say(format!("{name} is already {to} (epoch {}); there is nothing to do", before.namespace.epoch));
        return verdict::show(client, Verdict::already(&before), printer).await;
    }
    // A repeated command keeps the members that the first one left out, unless it names others. It
    // also takes back an abort that is not complete.
    let mut without = args.without.clone();
    if let Some(progress) = before.progress.as_ref().filter(|progress| progress.to == to) {
        say(format!("a switch of {name} to {to} is already in progress"));
        if without.is_empty() {
            without.clone_from(&progress.without);
        }
    }
    // The refusal of a pinned namespace needs no warning before it.
    if to == Mode::Eventual
        && before.progress.is_none()
        && !admin.safeguards(name.as_str()).await.is_ok_and(|it| it.pinned)
    {
        let costs = duet_report::costs::costs(client, name).await;
        accept(&costs, args.yes, &format!("Switch {name} to eventual?"))?;
    }
    let unknown = match admin.switch_mode(name.as_str(), to, without).await {
        Ok(_) => false,
        Err(error) if error.class() == Class::Unknown => {
            say(format!("{error}; checking whether the switch has started"));
            true
        }
        Err(error) => return Err(refused(error, name)),
    };
    if unknown || args.no_wait {
        let now = match look(client, name).await {
            Ok(now) => now,
            Err(error) if unknown => {
                let why = format!(
                    "it is not known whether the switch has started ({error}); it is safe to run the command again"
                );
                return Err(Failure::from(Error::OutcomeUnknown { why }));
            }
            Err(error) => {
                say(format!(
                    "the switch has started and continues by itself, but its progress cannot be read now: {error}"
                ));
                return Ok(Exit::Done);
            }
        };
        // Watching a switch that never began would report it as aborted.
        if now.progress.is_none() && now.namespace.mode != to {
            let why = "the switch does not appear in the catalog; it is safe to run the command again".into();
            return Err(Failure::from(Error::OutcomeUnknown { why }));
        }
        if !args.no_wait {
            return watched(client, &before, args, to, printer).await;
        }
        say(format!("the switch continues by itself; to see its progress: duet ns show {name}"));
        printer.answer(&past::Document::of(&now), || past::render(&now))?;
        return Ok(Exit::Done);
    }
    watched(client, &before, args, to, printer).await
}

/// Reads the state of the switch. Waits for a while if the catalog cannot be reached.
async fn look(client: &Client, name: &NamespaceName) -> Result<SwitchInfo, ClientError> {
    let begun = Instant::now();
    loop {
        match client.admin().switch(name.as_str()).await {
            Err(error) if watch::passing(&error) && begun.elapsed() < AWAY => tokio::time::sleep(watch::POLL).await,
            result => return result,
        }
    }
}

/// Watches a switch to its end, and reports the result.
async fn watched(
    client: &Client,
    before: &SwitchInfo,
    args: &Switch,
    to: Mode,
    printer: Printer,
) -> Result<Exit, Failure> {
    let ended = watch::watch(client, before, to, args.wait.flatten()).await?;
    verdict::show(client, Verdict::of(before, &ended, to)?, printer).await
}

/// Adds the next step to the refusal of a switch.
fn refused(error: ClientError, name: &NamespaceName) -> Failure {
    let changing = matches!(error.cluster(), Some(Error::Changing { .. }));
    let mut failure = Failure::from(error);
    if changing {
        failure.message += &format!("; to see the progress: duet ns show {name}");
    }
    failure
}

async fn abort(client: &Client, name: &NamespaceName, printer: Printer) -> Result<Exit, Failure> {
    let before = client.admin().switch(name.as_str()).await?;
    let info = match client.admin().abort_switch(name.as_str()).await {
        Ok(info) => info,
        Err(error) => {
            let mut failure = Failure::from(error);
            if before.progress.is_none() {
                failure.message = format!("no switch of {name} is in progress: it is {}", state(&before));
            }
            return Err(failure);
        }
    };
    // If the end of a strong epoch is in its log already, the namespace can return to strong only
    // through the next epoch.
    let through = (info.phase == Phase::Switching).then(|| before.progress.map(|progress| progress.to)).flatten();
    let document = json!({ "aborted": true, "through": through, "namespace": info });
    printer.answer(&document, || match through {
        None => format!(
            "the switch was aborted: {name} remains {} in epoch {}, and clients can write\n",
            info.mode, info.epoch
        ),
        Some(through) => format!(
            "the switch was aborted, but the end of epoch {} may already be in the log. {name} therefore \
             becomes {through} and then {} again, by itself. To see the progress: duet ns show {name}\n",
            info.epoch, info.mode
        ),
    })?;
    Ok(Exit::Done)
}

fn state(info: &SwitchInfo) -> String {
    format!("{} in epoch {}", info.namespace.mode, info.namespace.epoch)
}

async fn plan(client: &Client, args: &Switch, to: Mode, printer: Printer) -> Result<Exit, Failure> {
    let plan = collect::plan(client, &args.name, to, &args.without).await?;
    printer.answer(&plan, || plan.render())?;
    Ok(if plan.blocks.is_empty() { Exit::Done } else { Exit::Unhealthy })
}

/// Runs `duet ns forget`.
pub(crate) async fn forget(
    client: &Client,
    name: &NamespaceName,
    node: NodeId,
    yes: bool,
    printer: Printer,
) -> Result<Exit, Failure> {
    let admin = client.admin();
    let before = admin.switch(name.as_str()).await?;
    let late = before.owed.iter().find(|(owed, _)| *owed == node).map(|(_, epoch)| *epoch);
    let info = &before.namespace;
    // While the members are being changed, the namespace may wait for a former one. Only the
    // catalog knows.
    if late.is_none() && (info.phase != Phase::Moving || info.members.contains(&node)) {
        if info.members.contains(&node) {
            return Err(Failure::not_found(not_awaited(&before, node)));
        }
        let owed: Vec<_> = before.owed.iter().map(past::Owed::of).collect();
        printer.answer(&json!({ "namespace": name, "forgotten": null, "owed": owed }), || {
            format!("{}; there is nothing to forget\n", not_awaited(&before, node))
        })?;
        return Ok(Exit::Done);
    }
    let returns = match late {
        Some(_) => "If the node returns, they are refused, and it lists them",
        None => "If the node returns, it deletes them",
    };
    let what = format!(
        "This gives up all writes to {name} from epoch {} that only node {node} has, although they were \
         acknowledged. {returns}.\n{}.",
        late.unwrap_or(info.epoch),
        alone(client, &before, node).await
    );
    if !yes {
        confirm(name, &what)?;
    }
    admin.forget(name.as_str(), node).await?;
    // The member is given up, even if the rest of the state cannot be read.
    let after = admin.switch(name.as_str()).await.ok();
    let owed: Option<Vec<past::Owed>> = after.map(|after| after.owed.iter().map(past::Owed::of).collect());
    printer.answer(&json!({ "namespace": name, "forgotten": node, "owed": owed }), || {
        format!("{name} no longer waits for node {node}\n")
    })?;
    Ok(Exit::Done)
}

/// Describes the writes that would be given up, as far as the node can be asked.
async fn alone(client: &Client, switches: &SwitchInfo, node: NodeId) -> String {
    let name = &switches.namespace.name;
    let is_owed = switches.owed.iter().any(|(owed, _)| *owed == node);
    match client.admin().timeout(Duration::from_secs(2)).late(name.as_str(), node, COUNTED).await {
        Ok(_) if !is_owed => "The node answers and will deliver them by itself, unless its replica has failed".into(),
        Ok(late) if past::is_unlisted(&switches.owed, node, &late) => {
            format!("Their number is unknown, because {}", past::UNLISTED)
        }
        Ok(late) => {
            let waiting = late.iter().filter(|write| write.state == duet_proto::LateState::Waiting).count();
            format!(
                "The node answers and has {} late writes now, which it may still deliver by itself",
                count(waiting as u64)
            )
        }
        Err(_) => "The node does not answer, so their number is unknown".into(),
    }
}

fn not_awaited(info: &SwitchInfo, node: NodeId) -> String {
    let name = &info.namespace.name;
    if info.namespace.members.contains(&node) {
        return match info.namespace.phase {
            Phase::Moving => format!(
                "node {node} holds a replica of {name} until the new replicas have taken over; to see the \
                 progress: duet ns show {name}"
            ),
            _ => format!(
                "node {node} holds a replica of {name}, which does not wait for it. If the node is lost, replace it \
                 first: duet ns replicas {name} …"
            ),
        };
    }
    let waited: Vec<String> = info.owed.iter().map(|(owed, _)| owed.to_string()).collect();
    let who = if waited.is_empty() { "no node".into() } else { format!("node {}", waited.join(", ")) };
    format!("{name} does not wait for late writes of node {node}; it waits for late writes of {who}")
}
