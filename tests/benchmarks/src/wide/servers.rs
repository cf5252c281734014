//! The servers of all systems. Each starts when it is first needed.

use std::collections::HashSet;

use anyhow::{Result, anyhow};
use duet_client::{Namespace, NewNamespace};
use duet_kit::{Host, Layout, Port};

use super::load::Space;
use crate::comparison::{BucketAddress, Etcd, Nats, Nodes, Redis};

/// The account and the bucket in NATS.
const BUCKET: &str = "bench";
const NODES: usize = 3;

/// The running servers. They stop when this value is dropped.
#[derive(Default)]
pub(super) struct Servers {
    duet: Lazy<Duet>,
    etcd: Lazy<Etcd>,
    nats: Lazy<(Nats, BucketAddress)>,
    redis: Lazy<Redis>,
}

impl Servers {
    /// Returns Duet's nodes, which then have a namespace of this kind.
    pub(super) async fn duet(&mut self, space: Space) -> Result<&Duet> {
        let duet = self.duet.get(Duet::start).await?;
        duet.create(space).await?;
        Ok(duet)
    }

    pub(super) async fn etcd(&mut self) -> Result<&Etcd> {
        Ok(self.etcd.get(Etcd::start).await?)
    }

    pub(super) async fn nats(&mut self) -> Result<&BucketAddress> {
        let start = async || {
            let mut nats = Nats::start(&[BUCKET])?;
            let bucket = nats.create(BUCKET, BUCKET).await?;
            Ok((nats, bucket))
        };
        Ok(&self.nats.get(start).await?.1)
    }

    pub(super) async fn redis(&mut self) -> Result<&Redis> {
        Ok(self.redis.get(async || Redis::start(false).await).await?)
    }
}

/// Three nodes that serve all interfaces.
pub(super) struct Duet {
    pub(super) nodes: Nodes,
    spaces: HashSet<Space>,
}

impl Duet {
    async fn start() -> Result<Duet> {
        let ports = (0..2 * NODES).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
        let (for_etcd, for_http) = ports.split_at(NODES);
        let host = |(etcd, http): (&Port, &Port)| {
            let settings = [
                format!("etcd.listeners = {{ \"{}\" = \"{}\" }}", etcd.address(), Space::History.name()),
                format!("api.listen = \"{}\"", http.address()),
                "api.anonymous = \"client\"".to_owned(),
            ];
            Host { settings: settings.join("\n"), ..Host::local() }
        };
        let layout = Layout { hosts: for_etcd.iter().zip(for_http).map(host).collect() };
        Ok(Duet { nodes: Nodes::start_as(1, layout, ports).await?, spaces: HashSet::new() })
    }

    async fn create(&mut self, space: Space) -> Result<()> {
        if self.spaces.contains(&space) {
            return Ok(());
        }
        let new = match space {
            Space::Strong | Space::History => NewNamespace::strong(),
            Space::Eventual => NewNamespace::eventual(),
            Space::OneCopy => NewNamespace { copies: 1, ..NewNamespace::eventual() },
        };
        if space == Space::History {
            self.nodes.namespace_for_etcd(space.name()).await?;
        } else {
            self.nodes.admin()?.create_namespace(space.name(), new).await?;
        }
        // A load without a warm-up must not wait for the first election.
        self.namespace(space)?.get("ready").await?;
        self.spaces.insert(space);
        Ok(())
    }

    pub(super) fn namespace(&self, space: Space) -> Result<Namespace> {
        Ok(self.nodes.client()?.namespace(space.name())?)
    }

    /// Returns the URL of etcd's API on the leader.
    pub(super) async fn etcd_url(&self) -> Result<String> {
        let leader = self.nodes.leader(Space::History.name()).await?;
        Ok(self.nodes.urls().swap_remove(leader))
    }

    /// Returns the URL of the HTTP API on the leader. An eventual namespace has none, and gets the first node.
    pub(super) async fn http_url(&self, space: Space) -> Result<String> {
        let node = match space {
            Space::Strong | Space::History => self.nodes.leader(space.name()).await?,
            Space::Eventual | Space::OneCopy => 0,
        };
        Ok(self.nodes.urls().swap_remove(NODES + node))
    }
}

/// A value that is made at its first use. A failure is kept, too, because each attempt can take minutes.
pub(super) struct Lazy<T>(Option<Result<T>>);

impl<T> Default for Lazy<T> {
    fn default() -> Lazy<T> {
        Lazy(None)
    }
}

impl<T> Lazy<T> {
    pub(super) async fn get(&mut self, make: impl AsyncFnOnce() -> Result<T>) -> Result<&mut T> {
        let made = match self.0.take() {
            Some(made) => made,
            None => make().await,
        };
        self.0.insert(made).as_mut().map_err(|error| anyhow!("{error:#}"))
    }
}
