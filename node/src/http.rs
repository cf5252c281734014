//! The loopback HTTP server: `/healthz`, `/readyz`, `/metrics`.
//!
//! - `/healthz` answers 200 while the store accepts writes and the engines run. If it fails, a
//!   supervisor may restart the node.
//! - `/readyz` answers 200 while the node serves: it has applied the catalog, and either the catalog
//!   has a leader or the node has a replica of an eventual namespace. If it fails, a load balancer may
//!   leave the node out. A restart would not help.
//! - `/readyz/connected` also needs the catalog's leader if the node has an eventual namespace.
//! - `/metrics` returns the metrics in the OpenMetrics text format.
//!
//! The server has no encryption, so the configuration allows loopback addresses only. The metrics name all namespaces, so
//! web pages cannot read them, and `local_clients` can keep other users out.

use std::{future::Future, net::SocketAddr};

use axum::{
    Router,
    extract::{ConnectInfo, Request, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use duet_front::LocalClients;
use tokio::net::TcpListener;

use crate::Node;

/// Serves until `stop` is done.
pub(crate) async fn serve(listener: TcpListener, node: Node, stop: impl Future<Output = ()> + Send + 'static) {
    let routes = Router::new()
        .route("/healthz", get(async |State(node): State<Node>| probe(node.healthy())))
        .route("/readyz", get(async |State(node): State<Node>| probe(node.ready())))
        .route("/readyz/connected", get(async |State(node): State<Node>| probe(node.connected())))
        .route("/metrics", get(metrics))
        .with_state(node)
        .into_make_service_with_connect_info::<SocketAddr>();
    if let Err(error) = axum::serve(listener, routes).with_graceful_shutdown(stop).await {
        tracing::error!(%error, "the HTTP server has stopped; /healthz, /readyz and /metrics are not available");
    }
}

fn probe(state: Result<(), String>) -> Response {
    match state {
        Ok(()) => (StatusCode::OK, "ok\n").into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn metrics(
    State(node): State<Node>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    request: Request,
) -> Response {
    let refuse = |why| (StatusCode::FORBIDDEN, format!("{why}\n")).into_response();
    if let Err(why) = duet_origin::check(&request, false, false) {
        return refuse(why);
    }
    let config = node.config();
    if let Some(own) = config.http
        && !config.local_clients.admits(client, own).await
    {
        return refuse(LocalClients::REFUSAL);
    }

    match node.metrics().await {
        Ok(text) => {
            let kind = [(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")];
            (StatusCode::OK, kind, text).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}
