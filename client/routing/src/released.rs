//! Requests of protocol 5 for which a node up to 0.3.0 needs several of its own.

use std::cmp::Reverse;

use duet_proto::{
    Admin, Error, History, Level, NamespaceName, NamespaceSettings, NodeId, NodeReport, Problem, ProblemKind, Query,
    Response, SettingsPatch, content,
};
use futures::future::join_all;

use crate::{AdminHandle, ClientError, Cluster};

/// Returns whether a request was not sent, because its node lacks protocol 5.
pub(crate) fn is_cause_of(error: &ClientError) -> bool {
    matches!(error.cluster(), Some(Error::NeedsUpgrade { needs: Level::TAGGED, .. }))
}

/// Returns an error that does not claim that nothing was done.
pub(crate) fn after_a_change(error: ClientError) -> ClientError {
    Error::OutcomeUnknown { why: format!("a node of an earlier release has made a change, and then: {error}") }.into()
}

/// Returns the default for a feature that the node lacks. Any other error stays.
fn or_lacking<T: Default>(answer: Result<T, ClientError>) -> Result<T, ClientError> {
    match answer {
        Err(error) if error.needs_upgrade() => Ok(T::default()),
        answer => answer,
    }
}

pub(crate) async fn read_settings(
    admin: &AdminHandle,
    name: &NamespaceName,
) -> Result<NamespaceSettings, ClientError> {
    let (history, policy, storage, safeguards, placement) = tokio::join!(
        admin.run(Admin::ShowHistory { name: name.clone() }),
        admin.run(Admin::ShowTerms { name: name.clone() }),
        admin.cluster.ask_any(Query::Storage(Some(name.clone())).into()),
        admin.run(Admin::ShowSafeguards { name: name.clone() }),
        admin.run(Admin::ShowPlacement { name: name.clone() }),
    );
    let retention = or_lacking(history.and_then(|answer| answer.content(content!(History))))?;
    let policy = or_lacking(policy.and_then(|answer| answer.content(content!(Policy))))?;
    let storage = or_lacking(storage.and_then(|answer| answer.content(content!(Storage))))?;
    let safeguards = or_lacking(safeguards.and_then(|answer| answer.content(content!(Safeguards))))?;
    let placement = or_lacking(placement.and_then(|answer| answer.content(content!(Placement))))?;

    let history = retention.map(|keep| History { keep, compact_to: 0 });
    let max_disk = storage.first().and_then(|storage| storage.quota);
    Ok(NamespaceSettings::of_parts(history, *policy, max_disk, safeguards.pinned, placement))
}

/// Replaces one group after the other, as the `duet` of those releases does. Their nodes have no way to do it in one step.
pub(crate) async fn change_settings(
    admin: &AdminHandle,
    name: &NamespaceName,
    patch: &SettingsPatch,
) -> Result<NamespaceSettings, ClientError> {
    let after = read_settings(admin, name).await?.patched(patch);
    let mut groups = Vec::from_iter(patch.groups());
    // If the cluster lacks a feature, the first request fails, and nothing has changed.
    groups.sort_by_key(|group| Reverse(group.needs().0));

    for (done, group) in groups.into_iter().enumerate() {
        let part = after.patch_for(group);
        let is_off = part == NamespaceSettings::default().patch_for(group);
        let changed = admin.run(Admin::ChangeSettings { name: name.clone(), patch: part.into() }).await.map(drop);
        let changed = if is_off { or_lacking(changed) } else { changed };
        changed.map_err(|error| if done > 0 { after_a_change(error) } else { error })?;
    }
    Ok(after)
}

/// Asks a node for each part of its report. If one answer is missing, there is no report.
pub(crate) async fn report(cluster: &Cluster, node: NodeId) -> Result<NodeReport, ClientError> {
    let queries = [
        Query::Status,
        Query::Problems,
        Query::Topology,
        Query::Upgrade,
        Query::Peers,
        Query::Nodes,
        Query::Certificates,
        Query::Usage(None),
        Query::Storage(None),
        Query::ConflictCounts,
        Query::LastSnapshot,
    ];
    let mut report = NodeReport::default();
    for answer in join_all(queries.map(|query| cluster.ask(node, query.into()))).await {
        let Some(part) = or_lacking(answer.map(Some))? else { continue };
        match part {
            Response::Status(status) => report.status = *status,
            Response::Problems(problems) => report.problems = problems,
            Response::Topology(topology) => report.topology = Some(topology),
            Response::Upgrade(upgrade) => report.upgrade = Some(*upgrade),
            Response::Peers(peers) => report.peers = peers,
            Response::Nodes(nodes) => report.nodes = nodes,
            Response::Certificates(ends) => report.certificates = ends,
            Response::Usage(usage) => report.usage = usage,
            Response::Storage(storage) => report.storage = storage,
            Response::ConflictCounts(counts) => report.conflicts = counts,
            Response::LastSnapshot(time_ms) => report.last_snapshot_ms = time_ms,
            _ => {
                return Err(ClientError::Unexpected {
                    from: format!("node {node}"),
                    what: "no part of a report".into(),
                });
            }
        }
    }
    if report.status.disk_full {
        report.problems.push(Problem::new(ProblemKind::DiskFull, "the disk is full"));
    }
    Ok(report)
}
