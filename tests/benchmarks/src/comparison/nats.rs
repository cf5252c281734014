//! Three servers of NATS, and their key-value buckets.

use std::{collections::BTreeMap, fs, process::Command, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use async_nats::{Client, ConnectOptions, HeaderMap, Subscriber};
use bytes::Bytes;
use duet_bench::{Failure, Target};
use duet_kit::{Port, go_program};
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use super::server::Server;

/// The code of the error "no message found".
const NOT_FOUND: u32 = 10037;
/// The codes of the error "wrong last sequence". The second one says that another write of the key is under way.
const CHANGED: [u32; 2] = [10071, 10164];
/// The time limit of a request, as for the clients of Duet in a comparison.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Without a leader, a server may ignore a request to create a bucket. The request is repeated after this time.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// Three servers on loopback, which sync every write. They stop when this value is dropped.
pub(crate) struct Nats {
    servers: Vec<Server>,
    _folder: TempDir,
    ports: Vec<Ports>,
}

struct Ports {
    clients: Port,
    peers: Port,
}

impl Nats {
    /// Starts the servers. Each account has a user of the same name.
    pub(crate) fn start(accounts: &[&str]) -> Result<Nats> {
        let program = go_program("nats-server")?;
        let version = Command::new(&program).arg("--version").output()?.stdout;
        println!("starting three nodes of {} …", String::from_utf8_lossy(&version).trim());

        let folder = TempDir::with_prefix("duet-bench-nats-")?;
        let claim = |_| Ok(Ports { clients: Port::claim()?, peers: Port::claim()? });
        let ports = (0..3).map(claim).collect::<Result<Vec<_>>>()?;
        let routes: Vec<_> = ports.iter().map(|ports| format!("nats://{}", ports.peers.address())).collect();
        let account = |name| json!({ "jetstream": "enabled", "users": [{ "user": name, "password": name }] });
        let accounts: BTreeMap<_, _> = accounts.iter().map(|name| (name, account(name))).collect();

        let mut servers = Vec::new();
        for (index, ports) in ports.iter().enumerate() {
            let data = folder.path().join(index.to_string());
            let config = json!({
                "server_name": index.to_string(),
                "listen": ports.clients.address(),
                "jetstream": { "store_dir": data, "sync_interval": "always" },
                "cluster": { "name": "bench", "listen": ports.peers.address(), "routes": routes },
                "accounts": accounts,
            });
            let file = data.with_extension("conf");
            fs::write(&file, serde_json::to_string_pretty(&config)?)?;

            let mut command = Command::new(&program);
            command.arg("--config").arg(file);
            servers.push(Server::start("nats-server", "nats-server", command, data.with_extension("log"))?);
        }
        Ok(Nats { servers, _folder: folder, ports })
    }

    /// Creates a bucket with three replicas: a stream that keeps the last message of each subject.
    pub(crate) async fn create(&mut self, account: &'static str, name: &str) -> Result<BucketAddress> {
        let subject = format!("$JS.API.STREAM.CREATE.KV_{name}");
        let config = json!({
            "name": format!("KV_{name}"),
            "subjects": [format!("$KV.{name}.>")],
            "num_replicas": 3,
            "storage": "file",
            "max_msgs_per_subject": 1,
            "discard": "new",
            "allow_rollup_hdrs": true,
            "allow_direct": true,
            "deny_delete": true,
        });

        let first = self.ports[0].clients.address();
        let create = async || {
            let client = connect(&first, account).await?;
            let reply = timeout(RETRY_AFTER, client.request(subject.clone(), config.to_string().into())).await??;
            let reply: Value = serde_json::from_slice(&reply.payload)?;
            ensure!(reply["config"]["num_replicas"] == 3, "the bucket {name} was not created: {reply}");
            Ok(reply["cluster"]["leader"].as_str().context("the bucket has no leader")?.parse::<usize>()?)
        };
        let leader = self.servers[0].until(create).await?;
        Ok(BucketAddress { account, name: name.into(), leader: self.ports[leader].clients.address() })
    }
}

/// Connects to one server, as a user whose password is its name.
async fn connect(address: &str, user: &str) -> Result<Client> {
    let options = ConnectOptions::with_user_and_password(user.into(), user.into());
    Ok(options.request_timeout(Some(TIMEOUT)).ignore_discovered_servers().connect(address).await?)
}

/// The way to a bucket.
#[derive(Clone)]
pub(crate) struct BucketAddress {
    account: &'static str,
    name: Arc<str>,
    leader: String,
}

/// A bucket, through a connection to its first leader.
#[derive(Clone)]
pub(crate) struct Bucket {
    client: Client,
    name: Arc<str>,
}

impl Bucket {
    /// Opens buckets of one account. Like a client of Duet, they share one connection to each server.
    pub(crate) async fn open_all(addresses: &[BucketAddress]) -> Result<Vec<Bucket>> {
        let mut clients: BTreeMap<&String, Client> = BTreeMap::new();
        let mut buckets = Vec::new();
        for BucketAddress { account, name, leader } in addresses {
            let client = match clients.get(leader) {
                Some(client) => client.clone(),
                None => connect(leader, account).await?,
            };
            clients.insert(leader, client.clone());
            buckets.push(Bucket { client, name: name.clone() });
        }
        Ok(buckets)
    }

    /// Reads a key, and writes it if it has not changed since. Returns whether it has written.
    pub(crate) async fn replace(&self, key: &[u8], value: Bytes) -> Result<bool> {
        let read = self.read(key).await?.message.context("the key is missing")?;
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Expected-Last-Subject-Sequence", read.seq.to_string());

        let reply = self.client.request_with_headers(self.subject(key), headers, value).await?;
        let Some(error) = serde_json::from_slice::<Reply>(&reply.payload)?.error else { return Ok(true) };
        ensure!(CHANGED.contains(&error.err_code), "{}", error.description);
        Ok(false)
    }

    /// Returns the later writes of all keys. As in the clients of NATS, a consumer in memory pushes them.
    pub(crate) async fn watch(&self) -> Result<Subscriber> {
        let inbox = self.client.new_inbox();
        let writes = self.client.subscribe(inbox.clone()).await?;
        let stream = format!("KV_{}", self.name);
        let config = json!({
            "deliver_subject": inbox,
            "deliver_policy": "new",
            "ack_policy": "none",
            "mem_storage": true,
            "num_replicas": 1,
        });
        let create = json!({ "stream_name": stream, "config": config }).to_string();
        if let Some(error) = self.request(format!("$JS.API.CONSUMER.CREATE.{stream}"), create.into()).await?.error {
            bail!("the watch was refused: {}", error.description);
        }
        Ok(writes)
    }

    /// Reads from the leader, which is the closest that NATS has to a linearizable read.
    async fn read(&self, key: &[u8]) -> Result<Reply, Failure> {
        let subject = format!("$JS.API.STREAM.MSG.GET.KV_{}", self.name);
        let query = json!({ "last_by_subj": self.subject(key) }).to_string();
        self.request(subject, query.into()).await
    }

    fn subject(&self, key: &[u8]) -> String {
        format!("$KV.{}.{}", self.name, String::from_utf8_lossy(key))
    }

    async fn request(&self, subject: String, payload: Bytes) -> Result<Reply, Failure> {
        let reply = self.client.request(subject, payload).await;
        let reply = reply.map_err(|error| Failure::unknown(error.kind().to_string()))?;
        serde_json::from_slice(&reply.payload).map_err(|_| Failure::unknown("unexpected"))
    }
}

impl Target for Bucket {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        match self.request(self.subject(&key), value).await? {
            Reply { error: Some(error), .. } => Err(Failure::unknown(error.description)),
            Reply { seq: Some(_), .. } => Ok(()),
            _ => Err(Failure::unknown("unexpected")),
        }
    }

    async fn get(&self, key: Bytes) -> Result<bool, Failure> {
        match self.read(&key).await?.error {
            None => Ok(true),
            Some(error) if error.err_code == NOT_FOUND => Ok(false),
            Some(error) => Err(Failure::refused(error.description)),
        }
    }
}

#[derive(Deserialize)]
struct Reply {
    /// The position of a put in its stream.
    seq: Option<u64>,
    /// The value that a read has found.
    message: Option<Message>,
    error: Option<ApiError>,
}

#[derive(Deserialize)]
struct Message {
    seq: u64,
}

#[derive(Deserialize)]
struct ApiError {
    err_code: u32,
    description: String,
}
