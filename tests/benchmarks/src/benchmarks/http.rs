//! `make bench NAME=http`: compares the HTTP API with etcd's JSON gateway, on three nodes each. Every client has a connection of
//! its own, without TLS.

use std::path::PathBuf;

use anyhow::Result;
use axum::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use duet_bench::{Failure, Target, Workload};
use duet_client::NewNamespace;
use duet_kit::{Host, Layout, Port};
use hyper::Request;

use crate::comparison::{Bound, Case, Etcd, Figure, Http, Nodes, Of, Options, Samples, System};

const CLIENTS: u32 = 256;
const DUET: &str = "duet";
const ETCD: &str = "etcd";
const LOADS: [(&str, Workload); 2] =
    [("put, 256 clients", Workload::Put), ("linearizable get, 256 clients", Workload::Get)];

pub(crate) async fn run(options: Options) -> Result<()> {
    let etcd = Etcd::start().await?;
    let nodes = start_nodes(None).await?;
    // One connection at a time would take long to write the keys.
    let filled = options.load(Workload::Get, CLIENTS);
    System::new(DUET, nodes.namespace("bench", NewNamespace::strong()).await?).fill(&filled).await?;
    System::new(ETCD, crate::comparison::Connection::open_all(etcd.urls(), 3).await?).fill(&filled).await?;

    let cases = LOADS.map(|(name, workload)| {
        let side = |(side, urls): (_, Vec<String>)| {
            (
                System::opened(side, move || Connection::open_all(urls.clone(), side == ETCD)),
                options.load(workload, CLIENTS),
            )
        };
        Case { name, sides: [(DUET, nodes.urls()), (ETCD, etcd.urls().to_vec())].map(side).into() }
    });
    let mut samples = Samples::default();
    samples.take(options.rounds, &cases).await?;
    let figure = |(case, _)| Figure { case, of: Of::PerSecond, ours: DUET, theirs: ETCD, bound: Bound::AtLeast(3.0) };
    samples.conclude(&options, "http", &LOADS.map(figure))
}

/// Starts nodes with the HTTP API, from another `duetd` if one is given.
pub(super) async fn start_nodes(program: Option<PathBuf>) -> Result<Nodes> {
    let ports = (0..3).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
    let host = |port: &Port| Host {
        settings: format!("api.listen = \"127.0.0.1:{}\"\napi.anonymous = \"client\"", port.number()),
        program: program.clone(),
        ..Host::local()
    };
    Nodes::start_as(1, Layout { hosts: ports.iter().map(host).collect() }, ports).await
}

/// Returns the clients of the namespace `bench` on such nodes.
pub(super) fn clients(side: &'static str, nodes: &Nodes) -> System {
    let urls = nodes.urls();
    System::opened(side, move || Connection::open_all(urls.clone(), false))
}

#[derive(Clone)]
struct Connection {
    http: Http,
    is_etcd: bool,
}

impl Connection {
    async fn open_all(urls: Vec<String>, is_etcd: bool) -> Result<Vec<Connection>> {
        let mut all = Vec::new();
        for url in urls.iter().cycle().take(CLIENTS as usize) {
            all.push(Connection { http: Http::open(url.trim_start_matches("http://"), None).await?, is_etcd });
        }
        Ok(all)
    }

    async fn send(&self, method: &str, path: &str, body: Body) -> Result<Bytes, Failure> {
        self.http.send(Request::builder().method(method).uri(path), body).await
    }
}

impl Target for Connection {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        if !self.is_etcd {
            return self.send("PUT", &path(&key), value.into()).await.map(drop);
        }
        let body = format!(r#"{{"key":"{}","value":"{}"}}"#, STANDARD.encode(key), STANDARD.encode(value));
        self.send("POST", "/v3/kv/put", body.into()).await.map(drop)
    }

    async fn get(&self, key: Bytes) -> Result<bool, Failure> {
        if !self.is_etcd {
            return self.send("GET", &path(&key), Body::empty()).await.map(|_| true);
        }
        let answer =
            self.send("POST", "/v3/kv/range", format!(r#"{{"key":"{}"}}"#, STANDARD.encode(key)).into()).await?;
        Ok(String::from_utf8_lossy(&answer).contains(r#""kvs""#))
    }
}

fn path(key: &[u8]) -> String {
    format!("/v1/ns/bench/keys/{}", String::from_utf8_lossy(key))
}
