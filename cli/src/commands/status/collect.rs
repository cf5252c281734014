//! Asks every node for its state.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use duet_client::{Client, ClientError, SwitchInfo, Topology};
use duet_proto::{NamespaceId, NodeId, NodeStatus, Phase, Request, Response};
use futures::{StreamExt, future::join_all, stream};

use super::Report;
use crate::{
    failure::{Exit, Failure},
    output::Printer,
};

/// The number of namespaces whose switches are requested at the same time.
const SIDE_BY_SIDE: usize = 16;
/// A problem that may be passing is reported after so many looks, with this pause between them.
const LOOKS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(300);

/// Runs the command.
pub(crate) async fn run(client: &Client, printer: Printer) -> Result<Exit, Failure> {
    let mut report = report(client).await?;
    let differences = report.differences();
    // Members follow a switch one by one. Until the last one has, they seem to contradict each
    // other.
    for _ in 1..LOOKS {
        if !report.following() && !report.connecting() && report.differences().is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        report = self::report(client).await?;
    }
    report.tell_of_differences(&differences);
    report.tell_of(&switches(client, &report).await);
    report.tell_of_level(client.upgrade().await.ok());
    printer.answer(&report, || report.render())?;
    Ok(if report.healthy { Exit::Done } else { Exit::Unhealthy })
}

/// The switches of namespaces, present and past. Empty for a client that may not read them.
pub(crate) async fn switches(client: &Client, report: &Report) -> BTreeMap<NamespaceId, SwitchInfo> {
    let admin = client.admin();
    let told = report.namespaces.iter().filter(|row| row.phase == Phase::Switching || row.epoch > 1);
    let ask = told.map(|row| {
        let admin = admin.clone();
        async move { Some((NamespaceId(row.id), admin.switch(&row.name).await.ok()?)) }
    });
    stream::iter(ask).buffer_unordered(SIDE_BY_SIDE).filter_map(std::future::ready).collect().await
}

/// Asks all nodes and compares their answers.
pub(crate) async fn report(client: &Client) -> Result<Report, Failure> {
    let (answers, ends, usage) = tokio::join!(answers(client), client.certificates(), client.usage(None));
    let ((topology, answers), ends) = (answers?, ends?);
    let up = answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(node, _)| *node);
    let links = join_all(up.map(|node| async move { (node, client.ask(node, Request::Peers).await) })).await;
    let links = links.into_iter().filter_map(|(node, answer)| match answer {
        Ok(Response::Peers(peers)) => Some((node, peers)),
        _ => None,
    });
    let mut report = Report::new(&topology, &answers);
    report.tell_of_links(&links.collect());
    report.tell_of_usage(&usage?);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    report.tell_of_certificates(&answers, &ends, i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    Ok(report)
}

/// Asks all nodes for their status, and returns the newest catalog that any of them has. A member that is
/// cut off may not know that the others have switched a namespace. A node without an answer has the reason
/// instead.
pub(crate) async fn answers(
    client: &Client,
) -> Result<(Topology, BTreeMap<NodeId, Result<NodeStatus, String>>), Failure> {
    let status = client.status().await?;
    let answers = status.nodes.into_iter().map(|node| (node.info.id, node.status.map_err(|e| silence(&e))));
    let mut answers: BTreeMap<_, _> = answers.collect();
    let up = answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(node, _)| *node);
    let catalogs = join_all(up.map(|node| client.ask(node, Request::Topology))).await.into_iter();
    let catalogs = catalogs.filter_map(|answer| match answer {
        Ok(Response::Topology(topology)) => Some(topology),
        _ => None,
    });
    let topology = catalogs.chain([status.topology]).max_by_key(|catalog| catalog.version);
    let topology = topology.ok_or_else(|| Failure::failed("no node has returned the catalog"))?;
    for node in &topology.nodes {
        let why = || Err("the node that was asked first does not know it yet; try again".to_owned());
        answers.entry(node.id).or_insert_with(why);
    }
    Ok((topology, answers))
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
