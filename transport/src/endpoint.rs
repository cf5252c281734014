//! The UDP port of a node. It checks each new connection, and hands it to the peers or to the
//! client service.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use duet_proto::{
    enrolment::Fingerprint,
    frame::{ALPN_CLIENT, ALPN_PEER, ALPN_RETIRED},
    recovery::Generation,
};
use quinn::Connection;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore, TryAcquireError, mpsc},
    time::timeout,
};

use crate::{
    ClientConnection, Config, Disk, Identity, Limits, Peers, Principal, Refusal, RefusedKeys, Stats, Tls, TlsError,
    config,
    enrolment::{Applicant, Dialer, Reception, is_enrolment},
    peers::{PeerTls, PeersConfig},
    service::{self, ClientService},
    stats::{Counters, add},
    tls,
};

/// Connected clients that wait for [`Endpoint::accept`].
const MAX_WAITING_CLIENTS: usize = 256;
/// Packets that are buffered for a handshake until the endpoint processes it, in bytes.
const EARLY_PACKETS: u64 = 64 << 10;
/// The time for sending the last packets of a closed endpoint.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why an endpoint does not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The port is not available.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The certificate belongs to another node or cluster.
    #[error("this node is configured as {configured}, but its certificate is for {certificate}")]
    Identity {
        /// The identity in the configuration.
        configured: Identity,
        /// The identity in the certificate.
        certificate: Identity,
    },
    /// The certificate belongs to a client.
    #[error("the certificate is for {0}; a node needs a certificate for a node")]
    NotANode(Identity),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The endpoint of a node. It accepts peers and clients on one UDP port, and connects to the peers
/// that [`Peers::set`] names. Dropping it closes all connections.
#[derive(Debug)]
pub struct Endpoint {
    shared: Arc<Shared>,
    clients: Mutex<mpsc::Receiver<ClientConnection>>,
    applicants: Mutex<mpsc::Receiver<Applicant>>,
}

/// The state that all handshakes share.
#[derive(Debug)]
struct Shared {
    endpoint: quinn::Endpoint,
    me: Identity,
    limits: Limits,
    /// The certificates for connections to peers.
    peer_tls: Arc<PeerTls>,
    peers: Peers,
    service: ClientService,
    reception: Reception,
    for_sites: parking_lot::Mutex<Arc<quinn::ServerConfig>>,
    /// The keys that get no connection as clients.
    refused_keys: RefusedKeys,
    /// Closed once the endpoint accepts no further connections.
    handshakes: Arc<Semaphore>,
    most_handshakes: usize,
    patience: Duration,
    counters: Arc<Counters>,
    /// `None` once the endpoint is closed.
    accepted: parking_lot::Mutex<Option<mpsc::Sender<ClientConnection>>>,
}

impl Endpoint {
    /// Opens the port and starts to listen. This needs a tokio runtime.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(config: Config) -> Result<Endpoint, StartError> {
        Endpoint::with_disk(config, Disk::default())
    }

    /// The same for a node with a disk. The peers refuse the node if its disk has gone back in time.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn with_disk(config: Config, disk: Disk) -> Result<Endpoint, StartError> {
        let Config { me, listen, tls, limits, rng_seed, network, build, process, clock } = config;
        if tls.identity() != &me {
            return Err(StartError::Identity { configured: me, certificate: tls.identity().clone() });
        }
        let node = me.node_id().ok_or_else(|| StartError::NotANode(me.clone()))?;
        let server = server_config(&tls, &limits)?;
        let for_sites = config_for_sites(&server, &limits).into();
        let peer_tls = Arc::new(PeerTls::new(&tls, &limits)?);
        let failed = |source| StartError::Listen { address: listen, source };
        let socket = network.bind(listen).map_err(failed)?;
        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            config::endpoint(rng_seed, tls.reset_key()),
            Some(server),
            socket,
            network.runtime(),
        )
        .map_err(failed)?;
        let counters = Arc::new(Counters::default());
        let (accepted, clients) = mpsc::channel(MAX_WAITING_CLIENTS);
        let dialer = Dialer { network: network.clone(), seed: rng_seed, calendar: tls.calendar().clone() };
        let (reception, applicants) = Reception::new(&tls, dialer)?;
        let shared = Arc::new(Shared {
            reception,
            for_sites,
            refused_keys: RefusedKeys::new(tls.clone()),
            peers: Peers::new(PeersConfig {
                me: node,
                cluster: me.cluster.clone(),
                endpoint: endpoint.clone(),
                tls: peer_tls.clone(),
                network,
                limits,
                seed: rng_seed,
                counters: counters.clone(),
                build,
                process,
                disk,
            }),
            service: ClientService::new(limits, rng_seed, counters.clone(), clock),
            endpoint,
            me,
            limits,
            peer_tls,
            handshakes: Arc::new(Semaphore::new(limits.handshakes)),
            most_handshakes: limits.handshakes,
            patience: limits.handshake,
            counters,
            accepted: Some(accepted).into(),
        });
        tokio::spawn(accept_all(shared.clone()));
        Ok(Endpoint { shared, clients: Mutex::new(clients), applicants: Mutex::new(applicants) })
    }

    /// Returns the address of the port.
    ///
    /// # Errors
    /// The error of the system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.endpoint.local_addr()
    }

    /// Returns the connections to the other nodes.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// Returns the next client, or `None` once the endpoint is closed.
    pub async fn accept(&self) -> Option<ClientConnection> {
        self.clients.lock().await.recv().await
    }

    /// Begins or ceases to accept requests for certificates.
    pub fn accept_applicants(&self, accept: bool) {
        self.shared.reception.is_open.store(accept, Ordering::Relaxed);
    }

    /// Returns the next request for a certificate.
    pub async fn applicant(&self) -> Option<Applicant> {
        self.applicants.lock().await.recv().await
    }

    /// Returns the certificates in use.
    #[must_use]
    pub fn tls(&self) -> Tls {
        self.shared.peer_tls.current()
    }

    /// Disconnects and refuses the clients with these keys.
    pub fn refuse_keys(&self, keys: BTreeSet<Fingerprint>) {
        let shared = &self.shared;
        if !shared.refused_keys.replace(keys) {
            return;
        }
        for connection in shared.service.connections().iter().filter(|connection| shared.refuses_key(connection)) {
            shared.counters.refused(Refusal::Revoked);
            Refusal::Revoked.close(connection);
        }
    }

    /// Returns the refused keys, for the other ports of the node.
    #[must_use]
    pub fn refused_keys(&self) -> RefusedKeys {
        self.shared.refused_keys.clone()
    }

    /// Returns the counters of the endpoint.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared.counters.read(self.shared.peers.status())
    }

    /// Uses other certificates from now on. It closes the connections whose certificates are on the
    /// new list of revoked ones. Each other connection is replaced before it reaches
    /// [`Limits::max_age`], with the new certificates.
    ///
    /// # Errors
    /// [`StartError`]. The endpoint then keeps the previous certificates.
    pub fn renew(&self, tls: &Tls) -> Result<(), StartError> {
        let shared = &self.shared;
        if tls.identity() != &shared.me {
            return Err(StartError::Identity { configured: shared.me.clone(), certificate: tls.identity().clone() });
        }
        let server = server_config(tls, &shared.limits)?;
        if let Some(warning) = tls.revoked().lifts_all_of(&shared.peer_tls.revoked()) {
            tracing::warn!("{warning}");
        }
        shared.peer_tls.renew(tls, &shared.limits)?;
        shared.reception.renew(tls)?;
        shared.refused_keys.renew(tls.clone());
        *shared.for_sites.lock() = config_for_sites(&server, &shared.limits);
        shared.endpoint.set_server_config(Some(server));
        for connection in shared.peers.connections().into_iter().chain(shared.service.connections()) {
            if tls::is_revoked(&connection, tls.revoked()) {
                tracing::warn!(
                    remote = %connection.remote_address(),
                    "closed a connection because its certificate was revoked"
                );
                shared.counters.refused(Refusal::Revoked);
                Refusal::Revoked.close(&connection);
            }
        }
        Ok(())
    }

    /// Refuses the lost nodes of a later generation. The clients must connect again, and thereby learn of it.
    pub fn fence(&self, generation: &Generation) {
        if self.shared.peers.fence(generation) {
            self.shared.service.connections().iter().for_each(|connection| Refusal::Recovered.close(connection));
        }
    }

    /// Asks the clients to connect again, because the time has jumped. No request is lost.
    pub fn announce_time(&self) {
        self.shared.service.ask_all_to_reconnect();
    }

    /// Accepts no further connections, and asks the clients to leave. It serves them until they
    /// have left, but for a second at most. This is the first step of a clean stop.
    pub fn stop_accepting(&self) {
        self.shared.handshakes.close();
        self.shared.service.ask_all_to_leave();
    }

    /// Ends all connections after the outstanding answers to clients and the queued messages to
    /// peers have arrived. This takes as long as the requests under way. Each [`ClientConnection`]
    /// must either be read or have been dropped.
    pub async fn shutdown(&self) {
        self.stop_accepting();
        tokio::join!(self.shared.service.all_left(), self.shared.peers.finish());
        self.close();
        timeout(CLOSE_TIMEOUT, self.shared.endpoint.wait_idle()).await.ok();
    }

    fn close(&self) {
        self.shared.accepted.lock().take();
        self.shared.peers.stop();
        self.shared.endpoint.close(Refusal::Stopping.code(), Refusal::Stopping.to_string().as_bytes());
    }
}

impl Shared {
    fn refuses_key(&self, connection: &Connection) -> bool {
        let keys = &self.refused_keys;
        !keys.is_empty() && tls::remote_chain(connection).first().is_some_and(|own| keys.contains(own.key()))
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.close();
    }
}

/// Returns the configuration for incoming connections.
fn server_config(tls: &Tls, limits: &Limits) -> Result<quinn::ServerConfig, TlsError> {
    let mut server = tls.server(&[[ALPN_PEER, ALPN_CLIENT], ALPN_RETIRED].concat())?;
    let mut tokens = quinn::ValidationTokenConfig::default();
    tokens.sent(0);
    server
        .transport_config(config::transport(limits, true))
        .migration(false)
        .max_incoming(limits.handshakes)
        .incoming_buffer_size(EARLY_PACKETS)
        .incoming_buffer_size_total(EARLY_PACKETS * limits.handshakes as u64)
        .validation_token_config(tokens);
    Ok(server)
}

/// Returns the same for sites. A NAT may give them another port at any time.
fn config_for_sites(usual: &quinn::ServerConfig, limits: &Limits) -> Arc<quinn::ServerConfig> {
    let mut server = usual.clone();
    server.transport_config(config::quiet_transport(limits, false)).migration(true);
    Arc::new(server)
}

async fn accept_all(shared: Arc<Shared>) {
    while let Some(incoming) = shared.endpoint.accept().await {
        add(&shared.counters.handshakes, 1);
        let permit = match shared.handshakes.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(error) => {
                let stopping = error == TryAcquireError::Closed;
                shared.counters.refused(if stopping { Refusal::Stopping } else { Refusal::TooMany });
                incoming.refuse();
                continue;
            }
        };
        let crowded = shared.handshakes.available_permits() < shared.most_handshakes / 2;
        if crowded && incoming.may_retry() {
            // A sender with a forged address cannot answer this.
            incoming.retry().ok();
            continue;
        }
        tokio::spawn(accept_connection(shared.clone(), incoming, permit));
    }
}

/// Completes one handshake, or logs why it was refused.
async fn accept_connection(shared: Arc<Shared>, incoming: quinn::Incoming, permit: OwnedSemaphorePermit) {
    let remote = incoming.remote_address();
    let accepted = complete_handshake(&shared, incoming).await;
    drop(permit);
    if let Err(refusal) = accepted {
        shared.counters.refused(refusal);
        match refusal {
            Refusal::Interrupted | Refusal::Done => {}
            // A short command connects to several nodes, and ends after the first answer.
            Refusal::Timeout => tracing::debug!(%remote, "a connection has not completed its handshake"),
            _ => tracing::warn!(%remote, reason = refusal.label(), "refused a connection: {refusal}"),
        }
    }
}

async fn complete_handshake(shared: &Shared, incoming: quinn::Incoming) -> Result<(), Refusal> {
    let handshake = |e: quinn::ConnectionError| Refusal::of(&e).unwrap_or(Refusal::Interrupted);
    let is_applicant = is_enrolment(&incoming);
    let is_site = incoming.orig_dst_cid().starts_with(config::SITE_MARK);
    let connecting = match is_applicant {
        true => incoming.accept_with(shared.reception.config().ok_or(Refusal::Interrupted)?),
        false if is_site => incoming.accept_with(shared.for_sites.lock().clone()),
        false => incoming.accept(),
    };
    let connecting = connecting.map_err(handshake)?;
    let connection = timeout(shared.patience, connecting).await.map_err(|_| Refusal::Timeout)?.map_err(handshake)?;

    let admit = async {
        if is_applicant { shared.reception.admit(&connection).await } else { admit(shared, &connection).await }
    };
    let admitted = timeout(shared.patience, admit).await.unwrap_or(Err(Refusal::Timeout));
    if let Err(refusal) = admitted {
        refusal.close(&connection);
    }
    admitted
}

/// Checks the identity of the other side after the TLS handshake, and hands its connection over.
async fn admit(shared: &Shared, connection: &Connection) -> Result<(), Refusal> {
    let identity = tls::remote_identity(connection, &shared.peer_tls.revoked())?;
    if identity.cluster != shared.me.cluster {
        return Err(Refusal::WrongCluster);
    }
    shared.peers.knows_cluster().await;
    let protocol = tls::protocol(connection).unwrap_or_default();
    match (&protocol[..], &identity.principal) {
        (ALPN_PEER, Principal::Node(node)) => shared.peers.admit(connection, *node).await,
        // Nodes are clients, too: for namespaces that they do not have, they ask a member.
        (ALPN_CLIENT, _) => {
            let generation = shared.peers.generation();
            if identity.node_id().is_some_and(|node| generation.is_lost(node)) {
                return Err(Refusal::Lost);
            }
            if shared.refuses_key(connection) {
                return Err(Refusal::Revoked);
            }
            let fields = shared.peers.greeting_fields();
            let client = service::admit(&shared.service, connection, identity, &generation, &fields).await?;
            if shared.peers.generation() != generation {
                return Err(Refusal::Recovered);
            }
            // `renew` does not see clients whose greeting was still under way.
            if tls::is_revoked(connection, &shared.peer_tls.revoked()) || shared.refuses_key(connection) {
                return Err(Refusal::Revoked);
            }
            if shared.handshakes.is_closed() {
                return Err(Refusal::Stopping);
            }
            let accepted = shared.accepted.lock().clone();
            accepted.ok_or(Refusal::Stopping)?.try_send(client).map_err(|_| Refusal::TooMany)
        }
        (ALPN_PEER, _) => Err(Refusal::WrongRole),
        _ => Err(Refusal::Version),
    }
}
