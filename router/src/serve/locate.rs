//! The first step of a request: it finds the namespace in the view, and checks that this node serves it.

use std::{sync::Arc, time::Duration};

use duet_proto::{Consistency, DataRequest, Error, Op};
use tokio::time::Instant;

use crate::{
    catalog::{NamespaceRecord, NamespaceState, View},
    cluster::{Cluster, engines, monitor},
};

/// A request waits this long for the catalog if this node does not know its epoch yet. A node without
/// a quorum would otherwise hold the request until its deadline, while another member can serve it.
const CATALOG_WAIT: Duration = Duration::from_millis(300);

/// The namespace of a request, and the view in which it was found.
pub(super) struct Located {
    pub(super) view: Arc<View>,
    pub(super) record: Arc<NamespaceRecord>,
}

/// Returns the namespace of a request. If this node is no member, the error names the members.
pub(super) async fn namespace(cluster: &Cluster, request: &DataRequest, deadline: Instant) -> Result<Located, Error> {
    let (view, record) = find(cluster, request, deadline).await?;
    if let NamespaceState::Deleting { .. } = record.state {
        return Err(Error::NamespaceNotFound { name: request.namespace.clone() });
    }
    if !engines::serves(cluster, &record) {
        return Err(Error::NotHere { members: view.members(&record) });
    }
    Ok(Located { view, record })
}

/// Returns the entry of a namespace. If the view is behind the request, updates it first. If
/// the catalog does not know the epoch of the request either, the client means an earlier
/// namespace of this name.
async fn find(
    cluster: &Cluster,
    request: &DataRequest,
    deadline: Instant,
) -> Result<(Arc<View>, Arc<NamespaceRecord>), Error> {
    let id = request.options.namespace_id;
    let token = request.tokens.iter().map(|token| token.epoch).max().unwrap_or(request.epoch);
    let attempt = request.attempt.map_or(request.epoch, |attempt| attempt.epoch);
    let epoch = request.epoch.max(token).max(attempt);
    for fresh in [false, true] {
        if fresh {
            let known = cluster.view().namespace(&request.namespace).is_some();
            let patience =
                if known { deadline.min(Instant::now() + CATALOG_WAIT + cluster.catalog.margin()) } else { deadline };
            if let Err(error) = Box::pin(cluster.catalog.refresh(patience)).await {
                // The catalog has no quorum, which says nothing about the namespace.
                let why =
                    format!("it does not know epoch {epoch} of the namespace and cannot read the catalog: {error}");
                return Err(if known { Error::Unavailable { node: cluster.config.me, why } } else { error });
            }
        }
        let view = cluster.view();
        match view.namespace(&request.namespace).map(|entry| entry.record.clone()) {
            // Ids only rise.
            Some(record) if id.is_some_and(|id| id < record.id) => {
                let why = "the namespace was deleted or restored, and its name belongs to another one now".into();
                return Err(Error::Compacted { why, first: None });
            }
            Some(record) if record.epoch >= epoch && id.is_none_or(|id| id == record.id) => {
                return Ok((view, record));
            }
            _ => {}
        }
    }
    Err(Error::NamespaceNotFound { name: request.namespace.clone() })
}

/// Sends the client of a tie-breaker to the ordinary members, if one of them is connected. Requests for this very replica are served, and so are
/// health checks.
pub(super) fn avoid_tie_breaker(cluster: &Cluster, request: &DataRequest) -> Result<(), Error> {
    let is_check = request.consistency == Consistency::Local
        || matches!(&request.op, Op::Batch { actions } if actions.is_empty());
    let view = cluster.view();
    let Some(entry) = view.namespace(&request.namespace).filter(|_| !is_check && !request.namespace.is_system())
    else {
        return Ok(());
    };
    let mut members = view.members(&entry.record);
    let away = monitor::away(cluster, &view);
    members.retain(|(node, _)| *node != cluster.config.me && !view.placement_of(*node).site.tie_breaker);
    if members.iter().all(|(node, _)| away.contains(node)) { Ok(()) } else { Err(Error::NotHere { members }) }
}
