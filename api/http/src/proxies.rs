//! The parts of the API that exist for proxies and load balancers.

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, Method},
};

use crate::{
    ServingNode,
    answer::{Answer, document},
    call::Call,
    problem::Problem,
};

/// The parameter with which a POST stands for a PUT or a DELETE. After a broken connection, nginx sends those two again, to
/// another node. An eventual write would then run twice.
pub(crate) const METHOD: &str = "_method";

/// The header with the node that has answered, or that must answer.
pub(crate) const NODE: HeaderName = HeaderName::from_static("duet-node");

/// Refuses a request that a load balancer has sent to another node than its client needs. Only one node knows the order and
/// the retries of its deferred writes.
pub(crate) fn check_node(call: &Call) -> Result<(), Problem> {
    let Some(wanted) = call.header(&NODE)? else { return Ok(()) };
    let wanted: u32 =
        wanted.parse().map_err(|_| Problem::invalid("the header Duet-Node must be the id of a node"))?;
    match call.node().map(ServingNode::id) {
        Some(id) if id.0 != wanted => {
            Err(Problem::passing("not_here", format!("this is node {id}, not node {wanted}")))
        }
        _ => Ok(()),
    }
}

/// Gives a POST the method that it stands for.
pub(crate) fn restore_method(request: &mut Request) -> Result<(), Problem> {
    let pairs =
        request.uri().query().unwrap_or_default().split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut named = pairs.filter(|(name, _)| *name == METHOD).map(|(_, method)| method.to_ascii_uppercase());
    let method = match (request.method(), named.next().as_deref(), named.next()) {
        (_, None, _) => return Ok(()),
        (&Method::POST, Some("PUT"), None) => Method::PUT,
        (&Method::POST, Some("DELETE"), None) => Method::DELETE,
        _ => {
            return Err(Problem::invalid(
                "only a POST takes the parameter _method, once, and it must be PUT or DELETE",
            ));
        }
    };
    *request.method_mut() = method;
    Ok(())
}

/// Returns whether a proxy has marked a request. Its client can then be on any machine.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    let is_mark = |name: &str| matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-");
    headers.keys().any(|name| is_mark(name.as_str()))
}

/// Returns the versions in `If-Match` or `If-None-Match`. A proxy that compresses an answer makes its `ETag` weak, or appends
/// the coding. The tag still names one version.
pub(crate) fn versions(tags: &str) -> impl Iterator<Item = &str> {
    tags.split(',').map(|tag| {
        let tag = tag.trim().trim_start_matches("W/").trim_matches('"');
        ["-gzip", "-br", "-zstd"].iter().find_map(|coding| tag.strip_suffix(coding)).unwrap_or(tag)
    })
}

/// Answers a check of health. It has no user, so it learns no reason.
pub(crate) fn probe(node: Option<&dyn ServingNode>, needs_majority: bool) -> Answer {
    match node {
        Some(node) if node.is_ready(needs_majority) => document(serde_json::json!({ "ok": true })),
        Some(_) => Err(Problem::passing("unavailable", "this node fails the check; duet status names the reason")),
        None => Err(Problem::not_found("node on this port")),
    }
}
