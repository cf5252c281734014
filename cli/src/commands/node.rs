//! `duet node`: lists, adds, drains, replaces and removes nodes.

use std::time::Duration;

use duet_client::{Client, Error, NodeId, Role};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, counted, say, table},
    prompt::agree,
};
use duet_proto::{Class, NodeInfo, enrolment::server_admin};
use duet_report::{
    balance::{obstacles, standstill},
    collect,
    text::some_of,
};
use serde_json::json;

use super::departure::Departure;
use crate::args::Node;

/// The time in which the other nodes notice that one has crashed.
const NOTICE_TIME: Duration = Duration::from_secs(15);

/// Runs the command.
pub(crate) async fn run(client: &Client, args: Node, printer: Printer) -> Result<Exit, Failure> {
    let done = match args {
        Node::Invite(args) => {
            if let Some(node) = args.replace {
                let departure = Departure::of(client, node).await?;
                if args.lost && departure.answers() {
                    return Err(Failure::failed(format!(
                        "node {node} still runs, so it is not lost; leave out --lost"
                    )));
                }
                departure.confirm_deferred(args.yes)?;
                if args.no_signer {
                    departure.confirm_signer(args.yes)?;
                }
            }
            super::invitations::invite_node(client, &args, printer).await
        }
        Node::List => {
            let topology = client.topology().await?;
            let list = &topology.nodes;
            let cells = |n: &NodeInfo| vec![n.id.to_string(), n.address.clone(), n.boot.to_string()];
            printer
                .answer(&json!({ "nodes": list }), || table(&[">NODE", "ADDRESS", ">STARTS"], list.iter().map(cells)))
        }
        Node::Add { address } => {
            let node = client.admin().add_node(address).await?;
            printer.answer(&node, || node.id.to_string())
        }
        Node::Remove { node, yes } => {
            Departure::of(client, node).await?.confirm(yes)?;
            if client.whoami().await.is_ok_and(|me| me.user == server_admin(node)) {
                return Err(Failure::failed(format!(
                    "your context ends with node {node}; run this on another machine, or first get an identity of your \
                     own: duet client invite NAME --role admin"
                )));
            }
            let admin = client.admin();
            // If the node itself took the request, it may end before its answer arrives. Another node
            // answers the second request, which does no harm.
            match admin.remove_node(node).await {
                Err(error) if error.class() == Class::Unknown => admin.remove_node(node).await?,
                result => result?,
            }
            printer.answer(&json!({ "removed": node }), String::new)
        }
        Node::Drain { node, cancel, no_wait } => {
            client.admin().drain_node(node, !cancel).await?;
            if !cancel && !no_wait {
                return await_drain(client, node, printer).await;
            }
            printer.answer(&json!({ "node": node, "draining": !cancel }), String::new)
        }
        Node::Replace { node, address, yes } => {
            Departure::of(client, node).await?.confirm(yes)?;
            let admin = client.admin().timeout(client.options().timeout.max(NOTICE_TIME));
            let new = admin.replace_node(node, address).await?;
            say(format!(
                "start node {} at {} with an empty data directory; duet balance shows how it takes over",
                new.id, new.address
            ));
            printer.answer(&new, || new.id.to_string())
        }
        Node::Stoppable { node } => return stoppable(client, node, printer).await,
        Node::Forget { node, yes } => forget(client, node, yes, printer).await,
    };
    done.map(|()| Exit::Done)
}

async fn await_drain(client: &Client, node: NodeId, printer: Printer) -> Result<Exit, Failure> {
    let balance = super::balance::wait(client, |balance| {
        balance.running.retain(|running| running.from.contains(&node));
        balance.planned.retain(|planned| planned.from.contains(&node));
        balance.blocked.retain(|blocked| blocked.node == node);
    })
    .await?;
    let left = balance.nodes.iter().find(|share| share.node.id == node).map_or(0, |share| share.replicas);
    printer.answer(
        &json!({ "node": node, "draining": true, "replicas": left, "blocked": balance.blocked }),
        || {
            if left == 0 {
                return format!("node {node} has no replicas; stop it, or remove it: duet node remove {node}");
            }
            let reasons =
                obstacles(&balance.blocked).into_iter().chain(standstill(&balance)).map(|why| format!("✗ {why}\n"));
            format!(
                "{}node {node} still has {}; the drain continues when it can, until: duet node drain {node} --cancel",
                String::from_iter(reasons),
                counted(left, "replica")
            )
        },
    )?;
    Ok(if left == 0 { Exit::Done } else { Exit::Unhealthy })
}

async fn stoppable(client: &Client, node: NodeId, printer: Printer) -> Result<Exit, Failure> {
    // Other clients may not see all namespaces.
    let has = client.whoami().await?.certificate;
    if has != Role::Admin {
        return Err(Error::Unauthorized { needed: Role::Admin, has }.into());
    }
    let verdict = collect::stoppable(client, node).await?;
    printer.answer(&verdict, || verdict.render())?;
    Ok(if verdict.stoppable { Exit::Done } else { Exit::Unhealthy })
}

async fn forget(client: &Client, node: NodeId, yes: bool, printer: Printer) -> Result<(), Failure> {
    let balance = client.admin().balance().await?;
    if balance.nodes.iter().all(|share| share.node.id != node) {
        return Err(Error::NodeNotFound { node }.into());
    }
    let waiting = balance.blocked.iter().filter(|blocked| blocked.node == node && blocked.awaits_writes);
    let names = Vec::from_iter(waiting.map(|blocked| &blocked.namespace));
    if !names.is_empty() && !yes {
        say(format!(
            "This gives up all writes to {} that only node {node} has, although they were acknowledged.",
            some_of(&names)
        ));
        agree("Is its disk lost for good?")?;
    }
    for name in &names {
        client.admin().forget(name.as_str(), node).await.map_err(|error| Failure::from(error).context(name))?;
    }
    printer.answer(&json!({ "forgotten": node, "namespaces": names }), || match names.is_empty() {
        true => format!("no move waits for writes of node {node}; there is nothing to forget"),
        false => format!("the writes of node {node} are no longer awaited in {}", some_of(&names)),
    })
}
