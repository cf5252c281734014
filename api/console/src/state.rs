//! The state of the cluster, and of the namespace that the page shows.

use std::{collections::BTreeMap, slice, sync::Arc, time::Duration};

use duet_client::{Client, ClientError};
use duet_proto::{NamespaceName, NodeId, Whoami};
use duet_report::{
    collect, past,
    status::{NamespaceRow, NodeRow, Report, used},
    traffic::{self, Traffic},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::failure::Failure;

/// The tabs of a user share a sample of this age.
const FRESH: Duration = Duration::from_millis(500);
/// Rates over a longer time say nothing of the present.
const STALE: Duration = Duration::from_secs(30);
/// The time for members to follow a switch, before their differences count as problems.
const FOLLOW: Duration = Duration::from_millis(300);

#[derive(Deserialize)]
pub(crate) struct StateQuery {
    namespace: Option<NamespaceName>,
}

/// Takes samples of the cluster. Rates are the differences between two of them.
#[derive(Debug, Default)]
pub(crate) struct Observer(Mutex<Option<Arc<Sample>>>);

#[derive(Debug)]
struct Sample {
    at: Instant,
    report: Report,
    me: Whoami,
    by_namespace: Option<BTreeMap<String, Traffic>>,
    /// The requests per second.
    by_node: BTreeMap<NodeId, f64>,
}

impl Observer {
    pub(crate) async fn state(
        &self,
        client: &Client,
        StateQuery { namespace }: StateQuery,
    ) -> Result<Value, Failure> {
        let sample = self.sample(client).await?;
        let Sample { report, me, by_namespace, by_node, .. } = &*sample;
        let traffic =
            |row: &NamespaceRow| by_namespace.as_ref().map(|all| all.get(&row.name).copied().unwrap_or_default());
        let node = |node: &NodeRow| {
            let members =
                report.namespaces.iter().flat_map(|row| &row.members).filter(|member| member.node == node.id);
            let replicas: Vec<_> = members.map(|member| member.replica.as_ref()).collect();
            json!({
                "row": node,
                "requests": by_node.get(&node.id),
                "replicas": replicas.len(),
                "leads": report.namespaces.iter().filter(|row| row.leader == Some(node.id)).count(),
                "lag_entries": replicas.iter().flatten().map(|replica| replica.lag).max(),
                "lag_ms": replicas.iter().flatten().filter_map(|replica| Some(replica.eventual.as_ref()?.lag_ms)).max(),
                "certificate_s": node.certificate_ends,
            })
        };
        let line = |row: &NamespaceRow| {
            let replicas = || row.members.iter().filter_map(|member| member.replica.as_ref());
            json!({
                "name": row.name, "mode": report.mode_of(row), "phase": row.phase,
                "members": row.members.len(), "answering": replicas().count(),
                "keys": replicas().map(|replica| replica.keys).max(),
                "traffic": traffic(row),
            })
        };
        let shown =
            report.namespaces.iter().find(|row| namespace.as_ref().is_some_and(|name| name.as_str() == row.name));
        Ok(json!({
            "cluster": report.cluster,
            "me": me,
            "verdict": report.verdict(by_namespace.as_ref()),
            "conflicts": report.conflicts,
            "problems": report.problems,
            "notes": report.notes,
            "deferred": report.deferred,
            "refused_at_sites": report.refused_at_sites,
            "centre": report.centre,
            "nodes": Vec::from_iter(report.nodes.iter().map(node)),
            "namespaces": Vec::from_iter(report.namespaces.iter().map(line)),
            "namespace": shown.map(|row| json!({ "row": row, "mode": report.mode_of(row), "traffic": traffic(row) })),
        }))
    }

    async fn sample(&self, client: &Client) -> Result<Arc<Sample>, ClientError> {
        let mut last = self.0.lock().await;
        if let Some(sample) = last.as_ref().filter(|sample| sample.at.elapsed() < FRESH) {
            return Ok(sample.clone());
        }
        let mut at = Instant::now();
        let (report, me) = tokio::join!(collect::report(client), client.whoami());
        let mut report = report?;
        if report.following() {
            sleep(FOLLOW).await;
            at = Instant::now();
            report = collect::report(client).await?;
        }
        let mut by_namespace = None;
        let mut by_node = BTreeMap::new();
        if let Some(before) = last.as_ref().filter(|before| at - before.at < STALE) {
            let between = |now| traffic::between(&before.report.nodes, now, at - before.at);
            by_namespace = between(&report.nodes);
            by_node.extend(report.nodes.iter().filter_map(|node| {
                Some((
                    node.id,
                    between(slice::from_ref(node))?.values().map(|traffic| traffic.per_second).sum::<f64>(),
                ))
            }));
            report.compare_with(&before.report);
        }
        let me = me?;
        Ok(last.insert(Arc::new(Sample { at, report, me, by_namespace, by_node })).clone())
    }
}

#[derive(Deserialize)]
pub(crate) struct DetailsQuery {
    namespace: NamespaceName,
}

/// Returns the present and the earlier switches of a namespace.
pub(crate) async fn switches(client: &Client, DetailsQuery { namespace }: DetailsQuery) -> Result<Value, Failure> {
    Ok(json!(past::Document::of(&client.admin().switch(namespace.as_str()).await?)))
}

/// Returns the settings of a namespace. Each part is null if the user may not see it, or if no node tells it.
pub(crate) async fn details(client: &Client, DetailsQuery { namespace: name }: DetailsQuery) -> Value {
    let admin = client.admin().or_local();
    let (switches, history, usage, storage) = tokio::join!(
        admin.switch(name.as_str()),
        admin.history(name.as_str()),
        client.usage(Some(name.as_str())),
        client.storage(Some(name.as_str()))
    );
    let usage = usage.unwrap_or_default();
    let storage = storage.unwrap_or_default();
    let (quota, used) = used(&usage, &storage).remove(&name).unzip();
    let told = || usage.values().flatten().flatten();
    json!({
        "switches": switches.ok().as_ref().map(past::Document::of),
        "history": history.ok().map(|kept| json!({ "kept": kept })),
        "terms": told().next().map(|usage| usage.terms),
        "quota": quota,
        "used": used,
        "watches": told().map(|usage| usage.watches).reduce(u64::saturating_add),
    })
}
