//! Three nodes of Duet.

use anyhow::{Context, Result};
use duet_client::{Admin, Builder, Client, NewNamespace, Retention, Role};
use duet_kit::{Cluster, Host, Layout, PATIENCE, Port, binary, leader};
use duet_proto::ClusterName;
use std::{path::PathBuf, process::Command};

use duet_bench::Duet;

/// Three nodes of Duet on loopback, with clients. They stop when this value is dropped.
pub(crate) struct Nodes {
    cluster: Cluster,
    clients: Vec<Client>,
    ports: Vec<Port>,
}

impl Nodes {
    /// Starts the nodes.
    ///
    /// # Errors
    /// If they do not become ready.
    pub(crate) async fn start(connections: u32) -> Result<Nodes> {
        Nodes::start_as(connections, Layout::local(3), Vec::new()).await
    }

    /// Starts nodes with at least two threads, so that their engines have several drivers.
    pub(super) async fn start_parallel(connections: u32) -> Result<Nodes> {
        // On larger machines, the daemon itself chooses several.
        let settings = if std::thread::available_parallelism()?.get() <= 2 { "threads = 2" } else { "" };
        let host = |_| Host { settings: settings.into(), ..Host::local() };
        Nodes::start_as(connections, Layout { hosts: (0..3).map(host).collect() }, Vec::new()).await
    }

    /// Starts nodes that also serve etcd's API, each on a port of its own. Clients get this
    /// namespace there. `settings` are further lines for the configuration.
    ///
    /// # Errors
    /// If they do not become ready.
    pub(crate) async fn start_for_etcd(namespace: &str, settings: &str) -> Result<Nodes> {
        Nodes::start_program(None, namespace, settings).await
    }

    /// Does the same with another `duetd`, if one is given.
    pub(crate) async fn start_program(program: Option<PathBuf>, namespace: &str, settings: &str) -> Result<Nodes> {
        let ports = (0..3).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
        let host = |port: &Port| Host {
            settings: format!("etcd.listeners = {{ \"127.0.0.1:{}\" = \"{namespace}\" }}\n{settings}", port.number()),
            program: program.clone(),
            ..Host::local()
        };
        let layout = Layout { hosts: ports.iter().map(host).collect() };
        Nodes::start_as(1, layout, ports).await
    }

    /// Starts nodes that serve etcd's API for several namespaces, each on a port of its own.
    ///
    /// # Errors
    /// If they do not become ready.
    pub(crate) async fn start_for_tenants(namespaces: &[&str]) -> Result<Nodes> {
        let ports = (0..3 * namespaces.len()).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
        let host = |node: usize| {
            let own = ports.iter().skip(node).step_by(3).zip(namespaces);
            let listeners: Vec<_> =
                own.map(|(port, name)| format!("\"127.0.0.1:{}\" = \"{name}\"", port.number())).collect();
            Host { settings: format!("etcd.listeners = {{ {} }}", listeners.join(", ")), ..Host::local() }
        };
        Nodes::start_as(1, Layout { hosts: (0..3).map(host).collect() }, ports).await
    }

    /// Returns the settings for a further client, which connects in the runtime that needs it.
    ///
    /// # Errors
    /// If it gets no certificate.
    pub(crate) fn tenant(&mut self, user: &str) -> Result<Builder> {
        Ok(Client::builder().endpoints(self.cluster.endpoints()).tls(self.cluster.client_tls(user, Role::Client)?))
    }

    /// Returns a handle for administration.
    ///
    /// # Errors
    /// If there is no client.
    pub(crate) fn admin(&self) -> Result<Admin> {
        Ok(self.client()?.admin().timeout(PATIENCE))
    }

    /// Returns the first client.
    pub(crate) fn client(&self) -> Result<&Client> {
        self.clients.first().context("there is no client")
    }

    /// Returns the command `duet` as an administrator of these nodes, without arguments.
    pub(crate) fn command(&self) -> Result<Command> {
        self.cluster.duet(None, &[])
    }

    /// Returns the node that leads a strong namespace, as an index into [`Nodes::urls`].
    pub(crate) async fn leader(&self, namespace: &str) -> Result<usize> {
        Ok(leader(self.client()?, namespace).await? as usize - 1)
    }

    /// Starts nodes on some hosts. `ports` are those that their settings name.
    pub(crate) async fn start_as(connections: u32, layout: Layout, ports: Vec<Port>) -> Result<Nodes> {
        let program = layout.hosts.first().and_then(|host| host.program.clone());
        println!("starting three nodes of {} …", program.map_or_else(|| binary("duetd"), Ok)?.display());
        let mut cluster = Cluster::prepare_as(&ClusterName::new("bench")?, layout)?;
        for id in cluster.ids() {
            cluster.spawn(id)?;
        }
        for id in cluster.ids() {
            cluster.wait_ready(id)?;
        }
        let mut clients = Vec::new();
        for _ in 0..connections.max(1) {
            clients.push(cluster.client().await?);
        }
        Ok(Nodes { cluster, clients, ports })
    }

    /// Creates a namespace and opens it through each client.
    ///
    /// # Errors
    /// If it cannot be created.
    pub(crate) async fn namespace(&self, name: &str, new: NewNamespace) -> Result<Vec<Duet>> {
        self.admin()?.create_namespace(name, new).await?;
        let open = |client: &Client| Ok(Duet(client.namespace(name)?));
        self.clients.iter().map(open).collect()
    }

    /// Creates a strong namespace that keeps the changes of ten minutes, as etcd's API needs it.
    ///
    /// # Errors
    /// If it cannot be created.
    pub(crate) async fn namespace_for_etcd(&self, name: &str) -> Result<()> {
        let admin = self.admin()?;
        admin.create_namespace(name, NewNamespace::strong()).await?;
        admin.set_history(name, Some(Retention::Millis(600_000))).await?;
        Ok(())
    }

    /// Returns the URL of each node. With several namespaces, each has three in a row.
    #[must_use]
    pub(crate) fn urls(&self) -> Vec<String> {
        self.ports.iter().map(|port| format!("http://127.0.0.1:{}", port.number())).collect()
    }

    /// Returns the sum of the terms of all namespaces. It rises with each election.
    pub(crate) async fn terms(&self) -> Result<u64> {
        let status = self.client()?.status().await?;
        let of_node = |status: duet_client::NodeStatus| status.namespaces.iter().map(|replica| replica.term).sum();
        status.nodes.into_iter().flat_map(|node| node.status).map(of_node).max().context("no node answers")
    }

    /// Returns the metrics of each node.
    ///
    /// # Errors
    /// If a node does not answer.
    pub(crate) fn metrics(&self) -> Result<Vec<String>> {
        self.cluster.ids().into_iter().map(|id| Ok(self.cluster.http(id, "/metrics")?.1)).collect()
    }

    /// Returns the process of each node.
    ///
    /// # Errors
    /// If a node has ended.
    pub(crate) fn processes(&mut self) -> Result<Vec<u32>> {
        self.cluster.ids().into_iter().map(|id| self.cluster.pid(id)).collect()
    }
}

impl Drop for Nodes {
    /// Stops the nodes cleanly, because an instrumented daemon writes its profile only then.
    fn drop(&mut self) {
        for id in self.cluster.ids() {
            let _ = self.cluster.stop(id);
        }
    }
}
