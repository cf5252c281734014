//! The listeners, and the connections until a service takes them.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use duet_proto::{NamespaceName, enrolment::Fingerprint};
use duet_transport::{RefusedKeys, WebTls};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{interval, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use crate::{
    Caller, LocalClients,
    certificates::{Certificates, TlsError, TlsFiles},
    connections::Connections,
    users::{Access, AccessError, Users},
};

/// The open connections of a service, if the process may open enough files.
pub const CONNECTIONS: usize = 10_000;
/// Displaced connections that may still be closing.
const CLOSING: usize = 16;
/// Connections that the kernel has accepted, and the service has not taken yet.
const BACKLOG: u32 = 1024;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Certificates and passwords are looked at this often.
const LOOK: Duration = Duration::from_secs(10);
/// The time for clients to end their requests when the node stops.
const STOP: Duration = Duration::from_secs(1);

/// An address for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The address.
    pub address: SocketAddr,
    /// The namespace of connections whose host name selects none.
    pub namespace: Option<NamespaceName>,
}

/// The settings of a service.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The section of the configuration. It names the service in messages.
    pub section: &'static str,
    /// The protocols that clients can choose from with TLS (ALPN).
    pub protocols: &'static [&'static [u8]],
    /// The addresses.
    pub listeners: Vec<Listener>,
    /// The certificates. Without them, all addresses must be of this machine alone.
    pub tls: Option<TlsFiles>,
    /// The users of this machine who may connect, if there are no certificates.
    pub local_clients: LocalClients,
    /// The rules for namespaces.
    pub access: Access,
    /// The file with the users' passwords.
    pub passwords: Option<PathBuf>,
    /// The name or address of this host for clients.
    pub host: String,
    /// The most open connections.
    pub connections: usize,
}

/// The reason why a service did not start.
#[derive(Debug, thiserror::Error)]
pub enum FrontError {
    /// An address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The passwords cannot be used.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// An address that others can reach has no certificates.
    #[error(
        "{address} can be reached from other machines, so it needs a certificate: set `{section}.cert` and \
         `{section}.key`"
    )]
    Plain {
        /// The address.
        address: SocketAddr,
        /// The section of the configuration.
        section: &'static str,
    },
}

/// The two directions of a connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// A service for connections.
pub trait Protocol: Send + Sync + 'static {
    /// Serves a connection until the client leaves, or must leave because its certificate is no longer valid:
    /// then `revoked` ends. When `stop` has a value, requests that are under way may still end.
    fn serve(
        &self,
        stream: impl Stream,
        caller: Caller,
        revoked: impl Future<Output = ()> + Send,
        stop: watch::Receiver<bool>,
    ) -> impl Future<Output = ()> + Send;

    /// Tells a client that its certificate was revoked. By default, the connection just ends.
    fn refuse_revoked(&self, _stream: impl Stream) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// The bound listeners of a service.
#[derive(Debug)]
pub struct Front {
    settings: Settings,
    listeners: Vec<(TcpListener, Listener)>,
    certificates: Option<Arc<Certificates>>,
    users: Arc<Users>,
}

impl Settings {
    /// Checks the certificates and passwords.
    ///
    /// # Errors
    /// [`FrontError`].
    pub fn check(&self) -> Result<(), FrontError> {
        let (certificates, _) = self.load()?;
        Ok(certificates.map_or(Ok(()), |certificates| certificates.current().check_period())?)
    }

    fn load(&self) -> Result<(Option<Arc<Certificates>>, Access), FrontError> {
        let load = |files| Certificates::load(files, self.section, self.protocols);
        let certificates = self.tls.clone().map(load).transpose()?.map(Arc::new);
        if certificates.is_none()
            && let Some(open) = self.listeners.iter().find(|listener| !listener.address.ip().is_loopback())
        {
            return Err(FrontError::Plain { address: open.address, section: self.section });
        }
        let access = match &self.passwords {
            Some(path) => self.access.clone().with_passwords(path)?,
            None => self.access.clone(),
        };
        Ok((certificates, access))
    }

    /// Returns the URLs at which clients reach a namespace on this node.
    #[must_use]
    pub fn urls(&self, namespace: &NamespaceName) -> Vec<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let named = self.access.hosts.iter().find(|(_, of)| *of == namespace).map(|(host, _)| host);
        let by_user = self.access.users.values().any(|of| of == namespace);
        let url = |listener: &Listener| {
            let ip = listener.address.ip();
            let host = match named {
                Some(host) => host.clone(),
                None if listener.namespace.as_ref() != Some(namespace) && !by_user => return None,
                None if ip.is_unspecified() => self.host.clone(),
                None => match ip {
                    IpAddr::V4(ip) => ip.to_string(),
                    IpAddr::V6(ip) => format!("[{ip}]"),
                },
            };
            Some(format!("{scheme}://{host}:{}", listener.address.port()))
        };
        self.listeners.iter().filter_map(url).collect()
    }
}

impl Front {
    /// Reads the certificates and passwords, and binds the addresses.
    ///
    /// # Errors
    /// [`FrontError`].
    pub async fn bind(settings: Settings) -> Result<Front, FrontError> {
        let (certificates, access) = settings.load()?;
        // The clock of a machine that has just booted may be wrong. Clients have their own clocks.
        if let Some(Err(error)) = certificates.as_ref().map(|certificates| certificates.current().check_period()) {
            tracing::warn!(%error, "clients of {} may refuse its certificate", settings.section);
        }

        let mut listeners = Vec::new();
        for listener in &settings.listeners {
            let address = listener.address;
            let bound = listen(address).map_err(|source| FrontError::Bind { address, source })?;
            listeners.push((bound, listener.clone()));
        }
        Ok(Front { settings, listeners, certificates, users: Arc::new(Users::new(access)) })
    }

    /// Returns the users. They have new passwords soon after the file is written.
    #[must_use]
    pub fn users(&self) -> Arc<Users> {
        self.users.clone()
    }

    /// Returns whether the connections have TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.certificates.is_some()
    }

    /// Gives connections to the service until `stop` has a value.
    pub async fn run(self, protocol: impl Protocol, refused: RefusedKeys, mut stop: watch::Receiver<bool>) {
        let Front { settings, listeners, certificates, users } = self;
        let section = settings.section;
        let connections = Connections::new(settings.connections);
        let sockets = settings.connections + CLOSING + listeners.len();
        let slots = Arc::new(Semaphore::new(sockets));
        let local_clients = settings.local_clients;
        let shared = Arc::new(Shared {
            section,
            local_clients,
            protocol,
            connections,
            certificates,
            refused,
            users,
            stop: stop.clone(),
        });
        let mut tasks = JoinSet::new();
        for (bound, listener) in listeners {
            tracing::info!(address = %listener.address, "serving clients of {section}");
            tasks.spawn(accept(shared.clone(), slots.clone(), bound, listener));
        }
        tasks.spawn(look(shared, settings));
        stop.wait_for(|stop| *stop).await.ok();
        tasks.shutdown().await;
        // Connections end by themselves, or with the process.
        timeout(STOP, slots.acquire_many(sockets as u32)).await.ok();
    }
}

/// Opens a port. On `[::]`, it serves IPv4 as well, whatever the default of the system is.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
    if address.is_ipv6() {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

struct Shared<S> {
    section: &'static str,
    local_clients: LocalClients,
    protocol: S,
    connections: Connections,
    certificates: Option<Arc<Certificates>>,
    refused: RefusedKeys,
    users: Arc<Users>,
    stop: watch::Receiver<bool>,
}

/// Reads certificates and passwords again when their files have changed.
async fn look<S: Protocol>(shared: Arc<Shared<S>>, settings: Settings) {
    let mut look = interval(LOOK);
    let mut passwords = None;
    loop {
        look.tick().await;
        if let Some(certificates) = &shared.certificates {
            certificates.look();
        }
        let Some(path) = &settings.passwords else { continue };
        let written = path.metadata().and_then(|data| data.modified()).ok();
        if passwords.replace(written).is_none_or(|last| last == written) {
            continue;
        }
        match settings.access.clone().with_passwords(path) {
            Ok(access) => shared.users.renew(access),
            Err(error) => tracing::error!(%error, "the new passwords cannot be used; the old ones stay in use"),
        }
    }
}

async fn accept<S: Protocol>(shared: Arc<Shared<S>>, slots: Arc<Semaphore>, bound: TcpListener, listener: Listener) {
    loop {
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        let (stream, address) = match bound.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Mostly, there are too many open files.
                tracing::warn!(%error, "cannot accept a connection for {}", shared.section);
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let shared = shared.clone();
        let mut caller = Caller::new(address, listener.namespace.clone());
        let (place, displaced) = shared.connections.add();
        caller.slot = Some(Arc::new(place));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = shared.connect(stream, caller) => {}
                _ = displaced => tracing::warn!(%address, "closed a connection, because {} has too many", shared.section),
            }
            drop(slot);
        });
    }
}

impl<S: Protocol> Shared<S> {
    /// Completes the handshake of a connection, and gives it to the service.
    async fn connect(&self, stream: TcpStream, mut caller: Caller) {
        let address = caller.address;
        let section = self.section;
        let stop = self.stop.clone();
        stream.set_nodelay(true).ok();
        let Some(certificates) = &self.certificates else {
            let Ok(own) = stream.local_addr() else { return };
            if !self.local_clients.admits(address, own).await {
                tracing::debug!(%address, "refused a client of {section} that runs as another user");
                timeout(HANDSHAKE, refuse_other_user(stream)).await.ok();
                return;
            }
            return self.protocol.serve(stream, caller, std::future::pending(), stop).await;
        };
        let tls = certificates.current();
        let handshake = TlsAcceptor::from(tls.config()).accept(stream);
        let stream = match timeout(HANDSHAKE, handshake).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if WebTls::has_unknown_key_type(&error) => {
                return tracing::warn!(
                    %address,
                    "a client of {section} supports no signature of the key in `{section}.key`; browsers refuse Ed25519, so \
                     use a certificate with ECDSA or RSA (docs/certificates.md)"
                );
            }
            Ok(Err(error)) => {
                return tracing::debug!(%error, %address, "the handshake of a client of {section} has failed");
            }
            Err(_) => return,
        };
        let (_, session) = stream.get_ref();
        if let Some(namespace) = session.server_name().and_then(|host| self.users.access().host(host).cloned()) {
            caller.namespace = Some(namespace);
        }
        let chain: Vec<_> =
            session.peer_certificates().unwrap_or_default().iter().map(|der| der.clone().into_owned()).collect();
        let identity = tls.cluster_client(&chain);
        let name = identity.as_ref().map(|identity| identity.name.clone());
        caller.certified = name.or_else(|| tls.common_name(chain.first()?)).map(Into::into);
        caller.identity.clone_from(&identity);
        caller.has_tls = true;
        let key = chain.first().and_then(WebTls::public_key).map(Fingerprint::of);
        if self.refused.refuses(&chain) {
            tracing::debug!(%address, "refused a client of {section} whose key or certificate was revoked");
            timeout(HANDSHAKE, self.protocol.refuse_revoked(stream)).await.ok();
            return;
        }
        caller.key = key.map(|key| key.0);
        caller.certificates = chain.iter().map(|der| bytes::Bytes::copy_from_slice(der)).collect();

        let chain = &chain;
        let invalid = async move {
            while certificates.accept(chain) && certificates.current().cluster_client(chain) == identity {
                sleep(LOOK).await;
            }
        };
        let revoked = async move {
            tokio::select! {
                () = invalid => {}
                () = self.refused.wait_for(chain) => {}
            }
            tracing::info!(
                %address,
                "closed the connection of a client of {section} whose certificate is no longer valid"
            );
        };
        self.protocol.serve(stream, caller, revoked, stop).await;
    }
}

/// Tells a client why it is refused. All protocols on these ports are based on HTTP.
async fn refuse_other_user(mut stream: TcpStream) -> io::Result<()> {
    let answer = format!("HTTP/1.1 403 Forbidden\r\nconnection: close\r\n\r\n{}\n", LocalClients::REFUSAL);
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with an unread request would reset the connection, and the client could miss the answer.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}
