//! A kube-apiserver, and clients that act as its kubelets and controllers.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use anyhow::Result;
use axum::body::Body;
use bytes::Bytes;
use duet_bench::{Failure, Target};
use duet_kit::{KUBE_TOKEN, Port, kube_apiserver};
use futures::StreamExt;
use hyper::{Request, http::request::Builder};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{Http, server::Server};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// The API server has no cache of events, so their lists and watches reach the store. Each event has a lease of the store.
const NEW_EVENTS: &str = "/api/v1/namespaces/default/events";
const LISTED_EVENTS: &str = "/api/v1/namespaces/kube-public/events";
/// One of this many writes creates an event. The others renew the `Lease` of a node.
const WRITES_PER_EVENT: u64 = 4;

/// An API server. It stops when this value is dropped.
pub(crate) struct ApiServer {
    watchers: JoinSet<()>,
    notified: Arc<AtomicU64>,
    _server: Server,
    folder: TempDir,
    port: Port,
}

impl ApiServer {
    /// Starts the server, and waits until it has created its namespaces.
    pub(crate) async fn start(store_urls: &[String]) -> Result<ApiServer> {
        let (folder, port) = (TempDir::with_prefix("duet-bench-kubernetes-")?, Port::claim()?);
        let command = kube_apiserver(folder.path(), &port, store_urls)?;
        let mut server = Server::start("kube-apiserver", "kubernetes-server", command, folder.path().join("log"))?;
        let namespaces =
            ["default", "kube-public", "kube-node-lease"].map(|name| format!("/api/v1/namespaces/{name}"));
        for path in namespaces.iter().map(String::as_str).chain(["/readyz"]) {
            server
                .until(async || Ok(connect(&folder, &port).await?.send(request("GET", path), Body::empty()).await?))
                .await?;
        }
        Ok(ApiServer { watchers: JoinSet::new(), notified: Arc::default(), _server: server, folder, port })
    }

    /// Opens a connection for each client. The cluster has this many `nodes`.
    pub(crate) async fn clients(&self, number: u32, nodes: u64) -> Result<Vec<KubeClient>> {
        let (mut clients, writes) = (Vec::new(), Arc::<AtomicU64>::default());
        for _ in 0..number {
            clients.push(KubeClient {
                http: connect(&self.folder, &self.port).await?,
                writes: writes.clone(),
                nodes,
            });
        }
        Ok(clients)
    }

    /// Starts some watchers of one `Lease` each, and some controllers that watch all leases and new events.
    pub(crate) async fn watch(&mut self, single: u64, controllers: usize) -> Result<()> {
        let one = |node| format!("{LEASES}?watch=1&fieldSelector=metadata.name%3D{}", name(&duet_bench::key(node)));
        let all = [LEASES, NEW_EVENTS].repeat(controllers).into_iter().map(|path| format!("{path}?watch=1"));
        for path in (0..single).map(one).chain(all) {
            let (http, notified) = (connect(&self.folder, &self.port).await?, self.notified.clone());
            let mut changes = http.begin(request("GET", &path), Body::empty()).await?.into_data_stream();
            self.watchers.spawn(async move {
                while let Some(Ok(lines)) = changes.next().await {
                    notified.fetch_add(lines.split(|byte| *byte == b'\n').count() as u64 - 1, Relaxed);
                }
            });
        }
        Ok(())
    }

    /// Returns the number of changes that the watchers have got, and the number of watchers that the server has ended.
    pub(crate) fn watched(&mut self) -> (u64, usize) {
        (self.notified.load(Relaxed), std::iter::from_fn(|| self.watchers.try_join_next()).count())
    }
}

/// A client. Each key of a load stands for a node.
#[derive(Clone)]
pub(crate) struct KubeClient {
    http: Http,
    writes: Arc<AtomicU64>,
    nodes: u64,
}

#[derive(Deserialize)]
struct Page {
    metadata: Value,
    items: Vec<IgnoredAny>,
}

impl KubeClient {
    async fn write(&self, method: &str, path: &str, object: Value) -> Result<(), Failure> {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        self.http.send(request(method, path).header("content-type", kind), object.to_string().into()).await.map(drop)
    }
}

impl Target for KubeClient {
    async fn put(&self, key: Bytes, _: Bytes) -> Result<(), Failure> {
        let number = self.writes.fetch_add(1, Relaxed);
        if number.is_multiple_of(WRITES_PER_EVENT) {
            return self.write("POST", NEW_EVENTS, event("default", &format!("{}.{number}", name(&key)))).await;
        }
        self.write("PATCH", &format!("{LEASES}/{}", name(&key)), json!({ "spec": { "leaseTransitions": number } }))
            .await
    }

    async fn get(&self, _: Bytes) -> Result<bool, Failure> {
        Err(Failure::unsupported())
    }

    /// Lists one event for each node. `entries` is the size of a page.
    async fn scan(&self, _from: Bytes, entries: u32) -> Result<u64, Failure> {
        let (mut listed, mut next) = (0, Some(String::new()));
        while let Some(token) = next {
            let path = format!("{LISTED_EVENTS}?limit={entries}&continue={token}");
            let page = self.http.send(request("GET", &path), Body::empty()).await?;
            let page: Page = serde_json::from_slice(&page).map_err(|_| Failure::refused("unreadable"))?;
            listed += page.items.len() as u64;
            next = page.metadata["continue"].as_str().map(str::to_owned);
        }
        if listed == self.nodes { Ok(listed) } else { Err(Failure::refused("incomplete")) }
    }

    async fn fill(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Failure> {
        for node in entries.iter().map(|(key, _)| name(key)).collect::<Vec<_>>() {
            let spec = json!({ "holderIdentity": node, "leaseDurationSeconds": 40 });
            self.write("POST", LEASES, json!({ "metadata": { "name": node }, "spec": spec })).await?;
            self.write("POST", LISTED_EVENTS, event("kube-public", &node)).await?;
        }
        Ok(())
    }
}

async fn connect(folder: &TempDir, port: &Port) -> Result<Http> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_file_iter(folder.path().join("apiserver.crt"))?.flatten());
    let config = ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
    Http::open(&port.address(), Some(&Arc::new(config).into())).await
}

fn request(method: &str, path: &str) -> Builder {
    Request::builder().method(method).uri(path).header("authorization", format!("Bearer {KUBE_TOKEN}"))
}

fn name(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn event(namespace: &str, name: &str) -> Value {
    json!({
        "metadata": { "name": name },
        "involvedObject": { "kind": "Pod", "namespace": namespace, "name": name },
        "reason": "Started", "message": "The container has started.", "type": "Normal",
    })
}
