//! The machine of a site, with one client.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use duet_client::{Client, Namespace};
use duet_node::{
    Node, Parts,
    config::{Centre, Resolved},
};
use duet_proto::{Build, ClusterName, NodeId, Role};
use duet_store::{Committer, memory::MemoryStore};
use duet_transport::{
    CertificateAuthority, Principal, Tls,
    sim::{Link, SimNet},
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::sim::{
    Bug, World, text, until,
    world::{Clock, address, tls},
};

/// The time of a packet between a shop and the office.
pub(super) const DISTANCE: Duration = Duration::from_millis(12);

pub(super) struct Shop {
    pub(super) name: String,
    pub(super) client: Client,
    pub(super) machine: Machine,
}

#[derive(Clone)]
pub(super) struct Machine {
    net: SimNet,
    config: Resolved,
    own_tls: Tls,
    pub(super) site_tls: Tls,
    pub(super) disk: Arc<MemoryStore>,
    clock: Arc<Clock>,
    rng: ChaCha8Rng,
    planted: Option<Bug>,
    /// The nodes of the centre.
    centre: u32,
    node: Option<Node>,
}

impl Shop {
    pub(super) async fn open(world: &mut World, number: u32) -> Result<Shop, String> {
        Shop::start(world, number, number, MemoryStore::new()).await
    }

    /// Starts another machine with the keys of a shop, and a copy of its disk.
    pub(super) async fn clone_of(world: &mut World, number: u32, disk: Arc<MemoryStore>) -> Result<Shop, String> {
        Shop::start(world, number, 100 + number, disk).await
    }

    async fn start(world: &mut World, number: u32, host: u32, disk: Arc<MemoryStore>) -> Result<Shop, String> {
        let name = format!("shop-{number}");
        let cluster = ClusterName::new(name.as_str()).map_err(text)?;
        let mut authority = CertificateAuthority::from_seed(&cluster, number.into()).map_err(text)?;
        let listen = SocketAddr::from(([10, 0, 2, host as u8], 7400));
        let centre = world.machines.len() as u32;
        let mut config =
            Resolved::in_memory(NodeId(1), cluster.clone(), listen, [(NodeId(1), listen.to_string())].into());
        // It learns the other addresses.
        config.centre =
            Some(Centre { addresses: vec![address(1 + number % centre).to_string()], ..Centre::default() });

        let central = world.authority.cluster().clone();
        let mut machine = Machine {
            net: world.net.clone(),
            config,
            own_tls: tls(&mut authority, &cluster, Principal::Node(NodeId(1)))?,
            site_tls: tls(
                &mut world.authority,
                &central,
                Principal::Client { name: name.clone(), role: Role::Site },
            )?,
            disk,
            clock: world.new_clock(),
            rng: ChaCha8Rng::seed_from_u64(world.rng.random()),
            planted: world.planted,
            centre,
            node: None,
        };
        let far = Link { delay: DISTANCE..DISTANCE + Duration::from_millis(1), ..world.calm.clone() };
        for (from, to) in (1..=centre).flat_map(|node| machine.ways(node)) {
            world.net.set_link(from, to, Some(far.clone()));
        }
        // The storms of the office do not reach the shop's own network.
        let till_host = IpAddr::from([10, 0, 3, host as u8]);
        for (from, to) in [(till_host, listen.ip()), (listen.ip(), till_host)] {
            world.net.set_link(from, to, Some(Link::CALM));
        }
        machine.boot().await?;

        let till = tls(&mut authority, &cluster, Principal::Client { name: "till".into(), role: Role::Client })?;
        let network = Arc::new(world.net.host(till_host));
        let builder = Client::builder().endpoints([listen.to_string()]).tls(till.with_calendar(world.calendar()));
        let builder = builder.network(network).seed(world.rng.random()).timeout(Duration::from_secs(8));
        let client = until(async || builder.clone().connect().await.map_err(text)).await?;
        Ok(Shop { name, client, machine })
    }

    pub(super) fn namespace(&self, name: &str) -> Result<Namespace, String> {
        self.client.namespace(name).map_err(text)
    }

    /// Returns the number of its waiting writes.
    pub(super) fn waiting(&self) -> u64 {
        let outboxes = self.machine.node.iter().flat_map(|node| node.router().outboxes());
        outboxes.map(|outbox| outbox.waiting).sum()
    }
}

impl Machine {
    pub(super) async fn boot(&mut self) -> Result<(), String> {
        let parts = Parts {
            store: self.disk.clone(),
            committer: Committer::start_task(self.disk.clone(), || Duration::from_millis(1)),
            network: Arc::new(self.net.host(self.config.listen.ip())),
            wall: self.clock.clone(),
            tls: self.own_tls.clone(),
            site_tls: Some(self.site_tls.clone()),
            seed: Some(self.rng.random()),
            log_piece_bytes: Some(1 << 10),
            drivers: Some(1),
            offload: None,
            build: Build::new("site"),
            planted: self.planted,
        };
        self.node = Some(Node::start(self.config.clone(), parts).await.map_err(text)?);
        Ok(())
    }

    /// Cuts the power.
    ///
    /// # Errors
    /// If the node had failed by itself.
    pub(super) fn crash(&mut self) -> Result<(), String> {
        let Some(node) = self.node.take() else { return Ok(()) };
        let health = node.healthy().map_err(|why| format!("a site has failed: {why}"));
        node.kill();
        self.net.crash(self.config.listen.ip());
        self.disk = self.disk.crash(self.rng.random());
        health
    }

    /// Starts the machine again from an earlier copy of its disk.
    pub(super) async fn roll_back(&mut self, disk: &Arc<MemoryStore>) -> Result<(), String> {
        self.crash()?;
        self.disk = disk.copy();
        self.boot().await
    }

    pub(super) fn set_clock_ahead(&self, days: i64) {
        self.clock.offset_ms.store(days * 86_400_000, Ordering::Relaxed);
    }

    /// Sets the time of a packet between the site and its centre.
    pub(super) fn set_distance(&self, delay: Duration) {
        for (from, to) in (1..=self.centre).flat_map(|node| self.ways(node)) {
            self.net.set_link(from, to, Some(Link { delay: delay..delay + Duration::from_millis(1), ..Link::CALM }));
        }
    }

    /// Lets the site reach only some nodes of the centre.
    pub(super) fn reach(&self, nodes: &[u32]) {
        for node in 1..=self.centre {
            for (from, to) in self.ways(node) {
                if nodes.contains(&node) { self.net.unblock(from, to) } else { self.net.block(from, to) }
            }
        }
    }

    pub(super) fn set_link(&self, is_up: bool) {
        self.reach(&Vec::from_iter((1..=self.centre).filter(|_| is_up)));
    }

    fn ways(&self, node: u32) -> [(IpAddr, IpAddr); 2] {
        let (own, other) = (self.config.listen.ip(), address(node).ip());
        [(own, other), (other, own)]
    }
}
