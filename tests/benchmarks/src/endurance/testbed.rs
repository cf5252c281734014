//! The cluster of the run, with its sites, relays and namespaces.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use duet_client::{Client, Namespace, NewNamespace, NodeId, Retention};
use duet_kit::{Cluster, PATIENCE, Port, Relays};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use super::{
    insist,
    shops::{SHOPS, Shop},
    way::{Protocol, TIMEOUT, Way},
};

pub(super) const STRONG: &str = "strong";
pub(super) const SWITCHED: &str = "switched";
pub(super) const NAMESPACES: [&str; 3] = [STRONG, "eventual", SWITCHED];
pub(super) const NODES: u32 = 4;
pub(super) const REPLICAS: usize = 3;
/// The node that is never killed and keeps its replicas, so that its leaks add up.
pub(super) const SURVIVOR: u32 = 1;
/// A small budget, so that the caches are full early in the run.
pub(super) const MEMORY_BYTES: u64 = 512 << 20;

/// The latest process of each node.
pub(super) type Processes = Arc<Mutex<BTreeMap<u32, Process>>>;

#[derive(Clone)]
pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) data: PathBuf,
}

pub(super) struct Testbed {
    cluster: Cluster,
    shops: BTreeMap<u32, Shop>,
    relays: Relays,
    client: Client,
    listeners: Vec<Listeners>,
    processes: Processes,
}

impl Testbed {
    pub(super) async fn start() -> Result<Testbed> {
        let relays = Relays::open(NODES)?;
        relays.cut_forwarded_requests();
        let listeners = (0..NODES).map(|_| Listeners::claim()).collect::<Result<Vec<_>>>()?;
        let mut layout = relays.layout();
        for (host, listeners) in layout.hosts.iter_mut().zip(&listeners) {
            host.settings = format!("limits.memory_bytes = {MEMORY_BYTES}\n{}", listeners.settings());
        }
        let mut cluster = Cluster::start(layout)?;
        let client = cluster.client().await?;

        let admin = client.admin().timeout(PATIENCE);
        for name in NAMESPACES {
            let new = if name == STRONG { NewNamespace::strong() } else { NewNamespace::eventual() };
            let members = (SURVIVOR..).take(REPLICAS).map(NodeId).collect();
            admin.create_namespace(name, NewNamespace { members, ..new }).await?;
            // In strong mode, etcd's API needs a history.
            insist("the history begins", || admin.set_history(name, Some(Retention::Millis(30_000)))).await?;
        }

        let mut shops = BTreeMap::new();
        for id in SHOPS {
            let shop = Shop::prepare(id, &mut cluster, &client).await?;
            relays.add_site(id, shop.cluster.address(1)?.parse::<std::net::SocketAddr>()?.port());
            shops.insert(id, shop);
        }

        let mut testbed = Testbed { cluster, shops, relays, client, listeners, processes: Processes::default() };
        for node in 1..=NODES {
            testbed.register(node)?;
        }
        SHOPS.into_iter().try_for_each(|id| testbed.revive(id))?;
        Ok(testbed)
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn relays(&self) -> &Relays {
        &self.relays
    }

    pub(super) fn processes(&self) -> Processes {
        self.processes.clone()
    }

    /// Opens a namespace in a new session.
    pub(super) fn session(&self, name: &str) -> Result<Namespace> {
        Ok(self.client.namespace(name)?.new_session().timeout(TIMEOUT))
    }

    /// Returns a client for each protocol. The clients begin at different nodes.
    pub(super) fn ways(&self, name: &str, protocols: &[Protocol]) -> Result<Vec<Way>> {
        let mut ways = Vec::new();
        for (number, &protocol) in protocols.iter().enumerate() {
            let nodes = self.listeners.iter().cycle().skip(number).take(self.listeners.len());
            let ports = nodes.map(|node| if protocol == Protocol::Etcd { &node.etcd[name] } else { &node.http });
            ways.push(Way::new(protocol, self.session(name)?, ports.map(Port::address).collect()));
        }
        Ok(ways)
    }

    pub(super) fn shop(&mut self, id: u32) -> Result<&mut Shop> {
        self.shops.get_mut(&id).context("no such site")
    }

    pub(super) fn kill(&mut self, id: u32) -> Result<()> {
        let (cluster, node) = self.locate(id);
        cluster.kill(node)
    }

    pub(super) fn revive(&mut self, id: u32) -> Result<()> {
        let (cluster, node) = self.locate(id);
        cluster.spawn(node)?;
        self.register(id)?;
        let (cluster, node) = self.locate(id);
        cluster.wait_ready(node)
    }

    pub(super) fn signal(&mut self, node: u32, signal: Signal) -> Result<()> {
        self.cluster.signal(node, signal)
    }

    /// Saves a snapshot with `duet`, verifies it, and deletes it.
    pub(super) async fn snapshot(&self) -> Result<()> {
        let file = self.cluster.path("endurance.snapshot");
        for step in ["save", "verify"] {
            let mut command = self.cluster.duet(None, &["--timeout", "60s", "snapshot", step])?;
            command.arg(&file);
            let output = spawn_blocking(move || command.output()).await??;
            ensure!(output.status.success(), "duet snapshot {step}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(fs::remove_file(file)?)
    }

    pub(super) fn check_running(&mut self) -> Result<()> {
        for id in (1..=NODES).chain(SHOPS) {
            let (cluster, node) = self.locate(id);
            if let Some(status) = cluster.ended(node)? {
                bail!("node {id} has ended by itself, with {status}; see its log");
            }
        }
        Ok(())
    }

    pub(super) fn save_logs(&mut self, folder: &Path) -> Result<()> {
        for id in (1..=NODES).chain(SHOPS) {
            let (cluster, node) = self.locate(id);
            fs::copy(cluster.node_folder(node).join("log"), folder.join(format!("node{id}.log")))?;
        }
        Ok(())
    }

    /// Returns the cluster of a node or a site, and its id there.
    fn locate(&mut self, id: u32) -> (&mut Cluster, u32) {
        self.shops.get_mut(&id).map_or((&mut self.cluster, id), |shop| (&mut shop.cluster, 1))
    }

    fn register(&mut self, id: u32) -> Result<()> {
        let (cluster, node) = self.locate(id);
        let pid = cluster.pid(node)?;
        let data = cluster.node_folder(node).join("data");
        self.processes.lock().insert(id, Process { pid, data });
        Ok(())
    }
}

/// The ports of a node's APIs.
struct Listeners {
    http: Port,
    /// One port for each namespace.
    etcd: BTreeMap<&'static str, Port>,
}

impl Listeners {
    fn claim() -> Result<Listeners> {
        let etcd = NAMESPACES.into_iter().map(|name| Ok((name, Port::claim()?))).collect::<Result<_>>()?;
        Ok(Listeners { http: Port::claim()?, etcd })
    }

    fn settings(&self) -> String {
        let http = self.http.address();
        let etcd: Vec<_> =
            self.etcd.iter().map(|(name, port)| format!("\"{}\" = \"{name}\"", port.address())).collect();
        format!("api.listen = \"{http}\"\napi.anonymous = \"client\"\netcd.listeners = {{ {} }}", etcd.join(", "))
    }
}
