//! Asks every node for its state.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime},
};

use duet_client::{Client, ClientError, SwitchInfo, Topology};
use duet_proto::{Mode, NamespaceId, NamespaceName, NodeId, NodeStatus, Phase, Query, Request, Response};
use duet_routing::Routed;
use futures::{StreamExt, future::join_all, stream};

use crate::{plan::Plan, status::Report, stoppable::Stoppable};

/// The number of namespaces whose switches are requested at the same time.
const SIDE_BY_SIDE: usize = 16;
/// A problem that may be passing is reported after so many looks, with this pause between them.
const LOOKS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(300);

/// Returns the whole report. If a problem may be passing, it looks again first.
pub async fn settled(client: &Client) -> Result<Report, ClientError> {
    let mut report = report(client).await?;
    let (differences, behind) = (report.differences(), report.behind.clone());
    // Members follow a switch one by one. Until the last one has, they seem to contradict each
    // other.
    for _ in 1..LOOKS {
        if !report.following()
            && !report.connecting()
            && !report.moving()
            && report.differences().is_empty()
            && report.still_behind(&behind).is_empty()
        {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        report = self::report(client).await?;
    }
    report.add_differences(&differences);
    report.add_problems(report.still_behind(&behind));
    report.add_switches(&switches(client, &report).await);
    report.add_level(client.upgrade().await.ok());
    Ok(report)
}

/// The switches of namespaces, present and past. Empty for a client that may not read them.
pub async fn switches(client: &Client, report: &Report) -> BTreeMap<NamespaceId, SwitchInfo> {
    let admin = client.admin();
    let told = report.namespaces.iter().filter(|row| row.phase == Phase::Switching || row.epoch > 1);
    // With the closures in the stream's type, the compiler could not prove that the future is `Send`.
    let ask = Vec::from_iter(told.map(|row| {
        let admin = admin.clone();
        async move { Some((NamespaceId(row.id), admin.switch(&row.name).await.ok()?)) }
    }));
    stream::iter(ask).buffer_unordered(SIDE_BY_SIDE).filter_map(std::future::ready).collect().await
}

/// Asks all nodes and compares their answers.
pub async fn report(client: &Client) -> Result<Report, ClientError> {
    let (answers, ends, usage, storage) =
        tokio::join!(answers(client), client.certificates(), client.usage(None), client.storage(None));
    let ((topology, answers), ends) = (answers?, ends?);
    let up = answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(node, _)| *node);
    let ask = |request: Request| {
        join_all(up.clone().map(move |node| {
            let request = request.clone();
            async move { (node, client.routing().ask(node, request).await) }
        }))
    };
    let (conflicts, snapshots, links, problems, nodes) = tokio::join!(
        ask(Query::ConflictCounts.into()),
        ask(Query::LastSnapshot.into()),
        ask(Query::Peers.into()),
        ask(Query::Problems.into()),
        ask(Query::Nodes.into())
    );
    let nodes = nodes
        .into_iter()
        .filter_map(|(_, answer)| if let Ok(Response::Nodes(nodes)) = answer { Some(nodes) } else { None });
    // A node that is cut off takes all others for silent.
    let nodes = nodes.max_by_key(|nodes| nodes.iter().filter(|node| node.silent_ms.is_none()).count());
    let links = links.into_iter().filter_map(|(node, answer)| match answer {
        Ok(Response::Peers(peers)) => Some((node, peers)),
        _ => None,
    });
    let mut report = Report::new(&topology, &answers);
    report.add_links(&links.collect());
    report.add_nodes(&nodes.unwrap_or_default());
    report.add_conflicts(
        conflicts.into_iter().flat_map(|(_, answer)| {
            if let Ok(Response::ConflictCounts(counts)) = answer { counts } else { Vec::new() }
        }),
    );
    report.add_usage(&usage?, &storage?);
    for (node, answer) in problems {
        if let Ok(Response::Problems(problems)) = answer {
            report.add_problems(problems.iter().map(|why| format!("node {node}: {why}")));
        }
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    report.last_snapshot_ms = snapshots
        .into_iter()
        .filter_map(|(_, answer)| if let Ok(Response::LastSnapshot(time)) = answer { time } else { None })
        .max();
    let age = report
        .last_snapshot_ms
        .map(|time_ms| duet_proto::readable::span((now.as_millis() as u64).saturating_sub(time_ms)));
    report.notes.extend(age.map(|age| format!("the last complete snapshot is {age} old")));
    if report.namespaces.iter().any(|row| row.quorum == duet_proto::QuorumHealth::Lost)
        && report.nodes.iter().any(|node| !node.reachable)
    {
        report.notes.push("start the missing nodes; if they are lost for good, see: duet recover --help".into());
    }
    report.add_certificates(&answers, &ends, i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    Ok(report)
}

/// Asks all nodes for their status, and returns the newest catalog that any of them has. A member that is
/// cut off may not know that the others have switched a namespace. A node without an answer has the reason
/// instead.
pub async fn answers(
    client: &Client,
) -> Result<(Topology, BTreeMap<NodeId, Result<NodeStatus, String>>), ClientError> {
    let status = client.status().await?;
    let answers = status.nodes.into_iter().map(|node| (node.info.id, node.status.map_err(|e| silence(&e))));
    let mut answers: BTreeMap<_, _> = answers.collect();
    let up = answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(node, _)| *node);
    let catalogs = join_all(up.map(|node| client.routing().ask(node, Query::Topology.into()))).await.into_iter();
    let catalogs = catalogs.filter_map(|answer| match answer {
        Ok(Response::Topology(topology)) => Some(topology),
        _ => None,
    });
    let topology =
        catalogs.fold(status.topology, |newest, other| if other.version > newest.version { other } else { newest });
    for node in &topology.nodes {
        let why = || Err("the node that was asked first does not know it yet; try again".to_owned());
        answers.entry(node.id).or_insert_with(why);
    }
    Ok((topology, answers))
}

/// Returns whether a node may be stopped now. Under load a member is behind for moments, so it looks again before it refuses.
pub async fn stoppable(client: &Client, node: NodeId) -> Result<Stoppable, ClientError> {
    let mut looks = 0;
    loop {
        let (topology, answers) = answers(client).await?;
        if topology.nodes.iter().all(|known| known.id != node) {
            return Err(duet_proto::Error::NodeNotFound { node }.into());
        }
        let verdict = Stoppable::new(node, &topology, &answers);
        looks += 1;
        if verdict.stoppable || looks == LOOKS {
            return Ok(verdict);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Predicts a switch from the present state of the members.
pub async fn plan(client: &Client, name: &NamespaceName, to: Mode, without: &[NodeId]) -> Result<Plan, ClientError> {
    let (_, answers) = answers(client).await?;
    // The round trip to the catalog determines how long a transaction on it takes.
    let asked = Instant::now();
    let info = client.admin().switch(name.as_str()).await?;
    let mut plan = Plan::new(&info, &answers, to, without, asked.elapsed().max(Duration::from_millis(1)));
    if info.namespace.mode != to && client.admin().safeguards(name.as_str()).await.is_ok_and(|it| it.pinned) {
        plan.blocks
            .push(format!("the namespace is pinned to its mode; to allow switches, run: duet ns unpin {name}"));
    }
    if (info.namespace.mode, to) == (Mode::Strong, Mode::Eventual) {
        plan.notes.extend(crate::costs::costs(client, name).await);
    }
    if info.namespace.mode != to {
        let up = answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(node, _)| *node).collect();
        plan.notes.extend(crate::advice::advice(client, &info.namespace, up).await);
    }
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
