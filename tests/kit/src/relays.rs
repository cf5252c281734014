//! A network that can be cut without root: each node is reached through a relay on loopback.

use std::sync::Arc;

use anyhow::Result;
use duet_proto::NodeId;
use duet_transport::relay::Links;
use tokio::runtime::{Builder, Runtime};

use super::{Host, Layout, Port};

/// The ports of a node behind a relay.
#[derive(Debug)]
pub struct Relayed {
    /// The port of the relay, which peers and clients use.
    pub(crate) outside: Port,
    /// The port on which the node listens.
    pub(crate) inside: Port,
}

/// The relays of a cluster. They have their own thread, because tests block theirs.
pub struct Relays {
    links: Links,
    ports: Vec<Arc<Relayed>>,
    runtime: Option<Runtime>,
}

impl Relays {
    /// Opens one relay for each node.
    ///
    /// # Errors
    /// If no port is free.
    pub fn open(nodes: u32) -> Result<Relays> {
        let claim = |_| Ok(Arc::new(Relayed { outside: Port::claim()?, inside: Port::claim()? }));
        let ports: Vec<_> = (0..nodes).map(claim).collect::<Result<_>>()?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let relays = (1..).zip(&ports).map(|(id, ports)| (NodeId(id), ports.outside.number(), ports.inside.number()));
        let entered = runtime.enter();
        let links = Links::open(relays)?;
        drop(entered);
        Ok(Relays { links, ports, runtime: Some(runtime) })
    }

    /// Returns a layout with one node behind each relay.
    #[must_use]
    pub fn layout(&self) -> Layout {
        Layout {
            hosts: self.ports.iter().map(|ports| Host { relay: Some(ports.clone()), ..Host::local() }).collect(),
        }
    }

    /// Cuts some nodes from all others in both directions. Clients still reach both sides.
    pub fn split(&self, side: &[u32]) {
        self.links.cut(side.iter().copied().map(NodeId));
    }

    /// Lets a cut also stop the requests that a node forwards for its clients. Call this before the nodes start.
    pub fn cut_forwarded_requests(&self) {
        (1..).zip(&self.ports).for_each(|(node, ports)| self.links.add_process(NodeId(node), ports.inside.number()));
    }

    /// Lets a cut separate the site that listens on a port, under an id.
    pub fn add_site(&self, id: u32, port: u16) {
        self.links.add_process(NodeId(id), port);
    }

    /// Removes the cut.
    pub fn heal(&self) {
        self.links.heal();
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        // An asynchronous test must not wait for the end of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
