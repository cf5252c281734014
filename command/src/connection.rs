//! The connection to a cluster, as the global options describe it.

use std::{io, net::SocketAddr, sync::Arc};

use duet_client::{Builder, Client, Consistency, Error, Namespace};
use duet_proto::NamespaceName;
use duet_transport::{AbsentPorts, AsyncUdpSocket, BoxFuture, Network, Part, Udp};

use crate::{
    args::{Globals, Writing},
    failure::Failure,
};

/// Connects to the first node that answers.
pub async fn connect(globals: &Globals) -> Result<Client, Failure> {
    let client = builder(globals)?.connect().await?;
    if globals.only_nodes.is_empty() {
        return Ok(client);
    }

    // The first client only finds the addresses of the nodes.
    let topology = client.topology().await?;
    let mut endpoints = Vec::new();
    for &node in &globals.only_nodes {
        let known = topology.nodes.iter().find(|known| known.id == node).ok_or(Error::NodeNotFound { node })?;
        endpoints.push(known.address.clone());
    }
    let site = Arc::new(Site { addresses: endpoints.clone() });
    Ok(builder(&Globals { endpoints, ..globals.clone() })?.network(site).connect().await?)
}

/// The network of `--only-nodes`, in which the addresses of all other nodes are unknown.
#[derive(Debug)]
struct Site {
    addresses: Vec<String>,
}

impl Network for Site {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Udp.bind(address)
    }

    fn bind_reporting(&self, address: SocketAddr, absent: &AbsentPorts) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Udp.bind_reporting(address, absent)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        if self.addresses.iter().any(|known| known == address) {
            return Udp.resolve(address);
        }
        Box::pin(async { Err(io::Error::other("--only-nodes leaves this node out")) })
    }
}

/// The settings of a client.
pub fn builder(globals: &Globals) -> Result<Builder, Failure> {
    globals.complete()?;
    let (Some(ca), Some(cert), Some(key)) = (&globals.cacert, &globals.cert, &globals.private_key) else {
        return Err(Failure::usage("set --cacert, --cert and --key"));
    };
    let tls = duet_transport::Tls::load(ca, cert, key).map_err(|error| {
        let file = match error.unnamed_file() {
            None => return Failure::failed(error.to_string()),
            Some(Part::Authority) => ca,
            Some(Part::Key) => key,
            Some(_) => cert,
        };
        Failure::failed(error.to_string()).context(file.display())
    })?;
    let endpoints = globals.endpoints.iter().map(|endpoint| endpoint.trim()).filter(|endpoint| !endpoint.is_empty());
    let zone = duet_client::Zone::from_label(globals.zone.as_deref().unwrap_or_default())
        .map_err(|error| Failure::usage(format!("--zone: {error}")))?;
    let mut builder = Client::builder();
    if let Some(zone) = zone {
        builder = builder.zone(zone);
    }
    Ok(builder.endpoints(endpoints).tls(tls).timeout(globals.timeout).session(!globals.no_session))
}

/// A handle on a namespace. With `local`, any member of a strong namespace may answer.
pub fn open(client: &Client, name: &NamespaceName, local: bool) -> Result<Namespace, Failure> {
    let namespace = client.namespace(name.as_str())?;
    Ok(if local { namespace.consistency(Consistency::Local) } else { namespace })
}

impl Writing {
    /// Returns a handle for these writes.
    pub fn open(self, client: &Client, name: &NamespaceName) -> Result<Namespace, Failure> {
        Ok(client.namespace(name.as_str())?.copies(self.copies.unwrap_or_default()))
    }
}

impl Globals {
    /// Checks that the options for a connection are there.
    ///
    /// # Errors
    /// Names all that are missing.
    pub fn complete(&self) -> Result<(), Failure> {
        self.complete_or_advise(
            "Set these options or variables, or choose a context, as in: duet context use playground",
        )
    }

    /// Checks the same as [`Self::complete`], and ends the error with `advice`.
    pub fn complete_or_advise(&self, advice: &str) -> Result<(), Failure> {
        let missing: Vec<&str> = [
            (self.endpoints.iter().all(|endpoint| endpoint.trim().is_empty()), "--endpoints (DUET_ENDPOINTS)"),
            (self.cacert.is_none(), "--cacert (DUET_CACERT)"),
            (self.cert.is_none(), "--cert (DUET_CERT)"),
            (self.private_key.is_none(), "--key (DUET_KEY)"),
        ]
        .into_iter()
        .filter_map(|(missing, name)| missing.then_some(name))
        .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::usage(format!("missing {}. {advice}", missing.join(", "))))
    }
}
