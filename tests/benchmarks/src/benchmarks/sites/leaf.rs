//! A hub of NATS with a bucket, and a leaf node that mirrors it. Their link has the default compression, and no TLS.

use std::fs;

use anyhow::{Context, Result, ensure};
use async_nats::Client;
use bytes::Bytes;
use duet_kit::{Host, Layout, go_program};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::machines::on;
use crate::comparison::server::Server;

/// The network namespace of the leaf node.
pub(super) const LEAF: u8 = 3;
const STREAM: &str = "KV_prices";

pub(super) struct Leaf {
    hub: Client,
    leaf: Option<Server>,
    _hub_server: Server,
    hosts: Vec<Host>,
    folder: TempDir,
}

impl Leaf {
    pub(super) async fn start_hub(Layout { hosts }: Layout) -> Result<Leaf> {
        let folder = TempDir::with_prefix("duet-bench-leaf-")?;
        let mut server = start(&hosts[0], &folder, "hub", json!({ "port": 7422 }))?;
        let bucket = json!({ "name": STREAM, "subjects": ["$KV.prices.>"], "max_msgs_per_subject": 1 });
        let hub = server.until(async || create(&hosts[0], &bucket).await).await?;
        Ok(Leaf { hub, leaf: None, _hub_server: server, hosts, folder })
    }

    pub(super) fn stop(&mut self) {
        self.leaf = None;
    }

    /// Writes at the hub, starts the leaf node, and waits until its mirror has all writes.
    pub(super) async fn catch_up(&mut self, changes: &[(String, Bytes)]) -> Result<()> {
        for part in changes.chunks(500) {
            let put = |(key, value): &(String, Bytes)| self.hub.request(format!("$KV.prices.{key}"), value.clone());
            try_join_all(part.iter().map(put)).await?;
        }
        let last = last_message(&self.hub).await?;

        let host = &self.hosts[usize::from(LEAF) - 1];
        let remotes = json!({ "remotes": [{ "url": format!("nats-leaf://{}:7422", self.hosts[0].address) }] });
        let server = self.leaf.insert(start(host, &self.folder, "leaf", remotes)?);
        let source = json!({ "name": STREAM, "external": { "api": "$JS.hub.API" } });
        let mirror = json!({ "name": STREAM, "mirror": source, "max_msgs_per_subject": 1 });
        let leaf = server.until(async || create(host, &mirror).await).await?;
        let has_all = async || {
            ensure!(last_message(&leaf).await? == last, "the mirror is behind");
            Ok(())
        };
        server.until(has_all).await
    }
}

fn start(host: &Host, folder: &TempDir, name: &str, leaves: Value) -> Result<Server> {
    let data = folder.path().join(name);
    let config =
        json!({ "server_name": name, "jetstream": { "store_dir": data, "domain": name }, "leafnodes": leaves });
    let file = data.with_extension("conf");
    fs::write(&file, serde_json::to_string_pretty(&config)?)?;
    let mut command = on(host, &go_program("nats-server")?)?;
    command.arg("--config").arg(file);
    Server::start("nats-server", "nats-server", command, data.with_extension("log"))
}

/// Creates a stream unless it exists, and returns the client.
async fn create(host: &Host, stream: &Value) -> Result<Client> {
    let client = async_nats::connect(format!("{}:4222", host.address)).await?;
    let reply = client.request(format!("$JS.API.STREAM.CREATE.{STREAM}"), stream.to_string().into()).await?;
    let reply: Value = serde_json::from_slice(&reply.payload)?;
    ensure!(reply["error"].is_null(), "the stream was not created: {reply}");
    Ok(client)
}

async fn last_message(client: &Client) -> Result<u64> {
    let reply = client.request(format!("$JS.API.STREAM.INFO.{STREAM}"), Bytes::new()).await?;
    serde_json::from_slice::<Value>(&reply.payload)?["state"]["last_seq"].as_u64().context("the stream has no state")
}
