//! Asks every node for its state.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant, SystemTime},
};

use duet_client::{Client, ClientError, Topology};
use duet_proto::{
    Admin, Balance, Class, Mode, NamespaceName, NodeId, NodeReport, NodeStatus, Phase, Response,
    enrolment::EnrolmentAdmin,
};
use duet_routing::{AdminHandle, NodeAnswer, Routed};
use futures::{StreamExt, future::join_all, stream};

use crate::{
    Reports,
    advice::advice,
    costs::costs,
    plan::Plan,
    sites::Fleet,
    status::{Report, assemble},
    statuses,
    stoppable::Stoppable,
};

/// The number of namespaces whose switches are requested at the same time.
const SIDE_BY_SIDE: usize = 16;
/// A problem that may be passing is reported after so many looks, with this pause between them.
const LOOKS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(300);

/// Returns the whole report. If a problem may be passing, it looks again first.
pub async fn settled(client: &Client) -> Result<Report, ClientError> {
    let (mut report, mut reports) = look(client).await?;
    let differences = report.differences();
    let behind = report.behind.clone();

    // Members follow a switch one by one. Until the last one has, they seem to contradict each other.
    for _ in 1..LOOKS {
        let is_changing = report.following() || report.connecting() || report.moving();
        if !is_changing && report.differences().is_empty() && !report.is_still_behind(&behind) {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        (report, reports) = look(client).await?;
    }

    report.add_differences(&differences);
    report.add_behind(&behind);
    add_switches(client, &mut report).await;
    report.add_level(newest(&reports).and_then(|newest| newest.upgrade.clone()));
    Ok(report)
}

/// Adds the switches of namespaces, present and past, if the client may read them.
pub async fn add_switches(client: &Client, report: &mut Report) {
    let admin = client.admin();
    let switched = report.namespaces.iter().filter(|row| row.phase == Phase::Switching || row.epoch > 1);
    // With the closures in the stream's type, the compiler could not prove that the future is `Send`.
    let asking = Vec::from_iter(switched.map(|row| admin.switch(row.name.clone())));
    let answers: Vec<_> = stream::iter(asking).buffer_unordered(SIDE_BY_SIDE).collect().await;

    let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
    if let Some(error) = errors.find(|error| error.class() != Class::Caller) {
        report.notes.push(format!("switches and late writes may be missing from this report: {error}"));
    }
    report.add_switches(&answers.into_iter().flatten().map(|info| (info.namespace.id, info)).collect());
}

/// Asks all nodes once, and compares their answers.
pub async fn report(client: &Client) -> Result<Report, ClientError> {
    Ok(look(client).await?.0)
}

/// Returns the same as [`report`], and the answers from which it was made.
pub async fn look(client: &Client) -> Result<(Report, Reports), ClientError> {
    let (topology, reports) = reports(client).await?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Ok((assemble(&topology, &reports, now), reports))
}

/// Asks all nodes for their reports, and returns the newest catalog that any of them has. A member that is cut off may not
/// know that the others have switched a namespace.
async fn reports(client: &Client) -> Result<(Topology, Reports), ClientError> {
    let first = client.topology().await?;
    let nodes = Vec::from_iter(first.nodes.iter().map(|node| node.id));
    let answers = join_all(nodes.iter().map(|node| client.routing().report(*node))).await;
    let answers = answers.into_iter().map(|answer| answer.map_err(|error| silence(&error)));
    let mut reports = Reports::from_iter(nodes.into_iter().zip(answers));

    let newest = newest(&reports).and_then(|report| report.topology.as_ref());
    let topology = newest.filter(|newest| newest.version > first.version).unwrap_or(&first).clone();
    for node in &topology.nodes {
        let why = || Err("the node that was asked first does not know it yet; try again".to_owned());
        reports.entry(node.id).or_insert_with(why);
    }
    Ok((topology, reports))
}

/// Returns the sites of a centre.
pub async fn sites(client: &Client) -> Result<Fleet, ClientError> {
    let list = Admin::Enrolment(EnrolmentAdmin::List.into());
    let enrolments = match AdminHandle::new(client.routing()).run(list).await? {
        NodeAnswer { response: Response::Enrolments(all), .. } => all,
        other => return Err(other.unexpected()),
    };
    Ok(Fleet::new(&enrolments, &reports(client).await?.1))
}

/// Returns the report with the newest catalog.
pub(crate) fn newest(reports: &Reports) -> Option<&NodeReport> {
    reports.values().flatten().max_by_key(|report| report.topology.as_ref().map(|topology| topology.version))
}

/// Returns the newest catalog, and the status of each node or the reason why there is none.
pub async fn answers(
    client: &Client,
) -> Result<(Topology, BTreeMap<NodeId, Result<NodeStatus, String>>), ClientError> {
    let (topology, reports) = reports(client).await?;
    Ok((topology, statuses(&reports)))
}

/// Returns whether a node may be stopped now. Under load a member is behind for moments, so it looks again before it refuses.
pub async fn stoppable(client: &Client, node: NodeId) -> Result<Stoppable, ClientError> {
    let mut looks = 0;
    loop {
        let (topology, reports) = reports(client).await?;
        if topology.nodes.iter().all(|known| known.id != node) {
            return Err(duet_proto::Error::NodeNotFound { node }.into());
        }
        let verdict = Stoppable::new(node, &topology, &reports);
        looks += 1;
        if verdict.stoppable || looks == LOOKS {
            return Ok(verdict);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the reports of the nodes that the placement driver hears.
pub async fn reports_of_heard(client: &Client, balance: &Balance) -> Reports {
    let report = async |node: NodeId| (node, client.routing().report(node).await.map_err(|error| silence(&error)));
    let heard = balance.nodes.iter().filter(|share| share.node.silent_ms.is_none());
    join_all(heard.map(|share| report(share.node.id))).await.into_iter().collect()
}

/// Returns the reports of the nodes that answer.
pub async fn reports_of(client: &Client, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeReport> {
    let answers = join_all(nodes.iter().map(|node| client.routing().report(*node))).await;
    nodes.iter().zip(answers).filter_map(|(node, report)| Some((*node, report.ok()?))).collect()
}

/// Returns the namespaces that accept deferred writes on any of these nodes.
#[must_use]
pub fn deferring(reports: &BTreeMap<NodeId, NodeReport>) -> Vec<NamespaceName> {
    let accepting = reports.values().flat_map(|report| &report.outboxes).filter(|outbox| outbox.accepts);
    BTreeSet::from_iter(accepting.map(|outbox| outbox.namespace.clone())).into_iter().collect()
}

/// Predicts a switch from the present state of the members.
pub async fn plan(client: &Client, name: &NamespaceName, to: Mode, without: &[NodeId]) -> Result<Plan, ClientError> {
    let (_, reports) = reports(client).await?;
    // The round trip to the catalog determines how long a transaction on it takes.
    let asked = Instant::now();
    let info = client.admin().switch(name.as_str()).await?;
    let mut plan = Plan::new(&info, &reports, to, without, asked.elapsed().max(Duration::from_millis(1)));
    if info.namespace.mode == to {
        return Ok(plan);
    }

    let settings = client.admin().settings(name.as_str()).await?;
    if settings.deferred && to == Mode::Eventual {
        plan.add_outboxes(&reports);
    }
    if settings.pinned {
        plan.blocks
            .push(format!("the namespace is pinned to its mode; to allow switches, run: duet ns unpin {name}"));
    }
    if to == Mode::Eventual {
        plan.costs = costs(client, name).await;
        plan.notes.extend_from_slice(&plan.costs);
    }
    plan.notes.extend(advice(client, &info.namespace, &reports).await);
    Ok(plan)
}

/// The reason why one node did not answer. The client's own message would say that no node can be
/// reached, which reads as if it meant all nodes.
fn silence(error: &ClientError) -> String {
    match error {
        ClientError::Unreachable { tried } => match &tried[..] {
            [(_, why)] => why.clone(),
            several => several.iter().map(|(at, why)| format!("{at} ({why})")).collect::<Vec<_>>().join(", "),
        },
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn that_one_node_is_silent_is_not_told_as_if_all_were() {
        let tried = |at: &[&str]| at.iter().map(|at| ((*at).to_owned(), "no answer yet".to_owned())).collect();
        let told = |at: &[&str]| silence(&ClientError::Unreachable { tried: tried(at) });
        assert_eq!(told(&["a:1"]), "no answer yet");
        assert_eq!(told(&["a:1", "b:1"]), "a:1 (no answer yet), b:1 (no answer yet)");
    }
}
