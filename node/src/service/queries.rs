//! The answers to questions about the node and the cluster.

use std::time::Duration;

use duet_gate::ClientContext;
use duet_proto::{Error, NodeReport, NodeStatus, Query, Response, Topology, WayInBug};
use tokio::time::timeout;

use crate::Node;

/// The time for which a report waits for the disk. A node whose disk hangs must still report that.
const DISK_PATIENCE: Duration = Duration::from_millis(300);

pub(super) async fn answer(node: &Node, query: &Query) -> Result<Response, Error> {
    let router = node.router();
    Ok(match query {
        Query::Report => Response::Report(Box::new(report(node).await)),
        Query::Topology => Response::Topology(router.topology()),
        Query::Status => Response::Status(Box::new(node.status().await)),
        Query::Problems => Response::Problems(node.problems()),
        Query::Upgrade => Response::Upgrade(Box::new(router.upgrade())),
        Query::Peers => Response::Peers(node.endpoint().peers().status()),
        Query::Nodes => Response::Nodes(router.nodes()),
        Query::Certificates => Response::Certificates(node.certificates().ends()),
        Query::Usage(name) => Response::Usage(router.usage(name.as_ref())),
        Query::Storage(name) => Response::Storage(router.storage(name.as_ref()).await?),
        Query::ConflictCounts => Response::ConflictCounts(router.conflict_counts()),
        Query::LastSnapshot => Response::LastSnapshot(router.metrics().last_snapshot_ms),
        Query::EtcdUrls(name) => Response::Urls(node.etcd_urls(name)),
        Query::Term(name) => Response::Term(node.term_for_peer(name)?),
        Query::RecentRequests(name) => Response::RecentRequests(router.gate().recent_requests(name)),
        Query::Outbox(name, request) => Response::Outbox(router.outbox(name, node.config().node, *request).await?),
        Query::Tickets(name, of, request) => {
            Response::Tickets(Box::new(router.outbox(name, *of, *request).await?.into()))
        }
        Query::Whoami | Query::Site(_) => return Err(super::local::internal(node, "the request has no client")),
    })
}

async fn report(node: &Node) -> NodeReport {
    let router = node.router();
    let (status, storage) = tokio::join!(node.status(), timeout(DISK_PATIENCE, router.storage(None)));
    let (storage, storage_error) = match storage {
        Ok(Ok(storage)) => (storage, None),
        // The message could name a key.
        Ok(Err(error)) => (router.last_storage(), Some(format!("the measurement fails with {}", error.code()))),
        Err(_) => (router.last_storage(), Some("the measurement takes too long".into())),
    };
    NodeReport {
        status,
        problems: if WayInBug::ReportsNoProblems.is_planted() { Vec::new() } else { node.problems() },
        topology: Some(router.topology()),
        upgrade: Some(router.upgrade()),
        peers: node.endpoint().peers().status(),
        nodes: router.nodes(),
        certificates: node.certificates().ends(),
        usage: router.usage(None),
        storage,
        storage_error,
        conflicts: router.conflict_counts(),
        last_snapshot_ms: router.metrics().last_snapshot_ms,
        held_back: router.held_back(),
        outboxes: router.outboxes(),
        cut_off_since_ms: node.cut_off_since_ms(),
        wanted_members: router.wanted_members(),
        signs: node.certificates().authority().is_some(),
        renewal_fault: node.certificates().renewal_fault(),
        copies: node.copies(),
        slow_requests: node.slow_requests().list(),
        is_open: router.view().is_open(),
        api_url: node.config().api_url(),
        date_ms: node.clock().confirmed_ms().map(|_| node.clock().date_ms()),
        clock_change: node.clock().steps().last_change(),
        uplink: node.uplink_status(),
        sites: node.contacts().list(&router.view()),
        tunnel: node.config().tunnel_address(),
        unknown: Default::default(),
    }
}

/// Removes the namespaces that a client may not know of.
pub(super) fn filter_visible(client: &ClientContext, mut response: Response) -> Response {
    match &mut response {
        Response::Report(report) => filter_report(client, report),
        Response::Status(status) => filter_status(client, status),
        Response::Topology(Topology { namespaces, .. }) | Response::Namespaces(namespaces) => {
            namespaces.retain(|info| client.sees(&info.name));
        }
        Response::Storage(all) => all.retain(|storage| client.sees(&storage.namespace)),
        Response::ConflictCounts(all) => all.retain(|(name, _)| client.sees(name)),
        Response::Usage(all) => all.retain(|usage| client.sees(&usage.namespace)),
        _ => {}
    }
    response
}

fn filter_report(client: &ClientContext, report: &mut NodeReport) {
    // All fields are named, so the compiler asks whether a new one reveals a namespace.
    let NodeReport {
        status,
        topology,
        usage,
        storage,
        conflicts,
        held_back,
        outboxes,
        wanted_members,
        copies,
        slow_requests,
        uplink,
        sites,
        tunnel: _,
        signs: _,
        is_open: _,
        api_url: _,
        date_ms: _,
        clock_change: _,
        renewal_fault: _,
        cut_off_since_ms: _,
        problems: _,
        upgrade: _,
        peers: _,
        nodes: _,
        certificates: _,
        last_snapshot_ms: _,
        storage_error: _,
        unknown: _,
    } = report;
    filter_status(client, status);
    if let Some(topology) = topology {
        topology.namespaces.retain(|info| client.sees(&info.name));
    }
    usage.retain(|usage| client.sees(&usage.namespace));
    storage.retain(|storage| client.sees(&storage.namespace));
    wanted_members.retain(|(name, _)| client.sees(name));
    copies.retain(|(name, _)| client.sees(name));
    slow_requests.retain(|request| client.sees(&request.namespace));
    held_back.retain(|(name, _)| client.sees(name));
    outboxes.retain(|outbox| client.sees(&outbox.namespace));
    conflicts.retain(|(name, _)| client.sees(name));
    uplink.iter_mut().for_each(|uplink| uplink.copies.retain(|copy| client.sees(&copy.namespace)));
    sites.retain(|_| client.requester().rules_cluster());
}

fn filter_status(client: &ClientContext, status: &mut NodeStatus) {
    status.namespaces.retain(|replica| client.sees(&replica.name));
    status.expected.retain(|(name, _)| client.sees(name));
    status.answered.retain(|answered| client.sees(&answered.namespace));
}
