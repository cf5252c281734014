//! The way of a site whose network blocks UDP: each datagram of its connection travels as one message of a WebSocket.
//!
//! ```text
//!   site: QUIC ──► loopback port ══ WebSocket with TLS, perhaps through a proxy ══► tunnel.listen ──► the node's UDP port
//! ```
//!
//! QUIC's own TLS inside proves both sides and hides all data. The outer TLS only makes the connection look like others on port
//! 443, so a site accepts any certificate there: that of a node, of a reverse proxy, or of a firewall.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_front::{Caller, Protocol, Stream};
use duet_proto::sites::TUNNEL_SCHEME;
use duet_transport::{AbsentPorts, AsyncUdpSocket, BoxFuture, Limits, Network, Udp};
use futures::{SinkExt, StreamExt};
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{
    net::{TcpStream, UdpSocket},
    sync::watch,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_tungstenite::{
    WebSocketStream, accept_async_with_config, client_async_with_config,
    tungstenite::{Message, protocol::WebSocketConfig},
};

use crate::signer::host_of;

/// The protocols of the listener (ALPN).
pub(crate) const PROTOCOLS: &[&[u8]] = &[b"http/1.1"];
/// The path that a site asks for. A proxy can route by it.
const PATH: &str = "/duet/tunnel";
/// The largest datagram.
const DATAGRAM: usize = 2048;
/// The time for the handshakes, and then for the first datagram.
const HANDSHAKE: Duration = Duration::from_secs(6);

/// The centre's end of the tunnels.
pub(crate) struct Exit {
    /// The UDP address on which the node listens.
    pub(crate) node: SocketAddr,
}

impl Protocol for Exit {
    async fn serve(
        &self,
        stream: impl Stream,
        caller: Caller,
        _: impl Future<Output = ()> + Send,
        mut stop: watch::Receiver<bool>,
    ) {
        let serve = async {
            let accepted = timeout(HANDSHAKE, accept_async_with_config(stream, Some(settings()))).await?;
            let web = accepted.map_err(io::Error::other)?;
            let mut node = self.node;
            if node.ip().is_unspecified() {
                node.set_ip(if node.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
            }
            let udp = match UdpSocket::bind((node.ip(), 0)).await {
                // A port for IPv6 serves IPv4 as well, and a container may lack the loopback address of IPv6.
                Err(_) if self.node.ip().is_unspecified() => {
                    node.set_ip(Ipv4Addr::LOCALHOST.into());
                    UdpSocket::bind((node.ip(), 0)).await?
                }
                bound => bound?,
            };
            udp.connect(node).await?;
            relay(web, &udp).await
        };
        tokio::select! {
            Err(error) = serve => tracing::debug!(address = %caller.address, %error, "a tunnel has ended"),
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }
}

/// UDP, and tunnels. The lookup of a tunnel's address opens it, and returns a loopback port for one connection.
#[derive(Clone, Copy, Debug)]
pub struct Tunnels;

impl Network for Tunnels {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Udp.bind(address)
    }

    fn bind_reporting(&self, address: SocketAddr, absent: &AbsentPorts) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Udp.bind_reporting(address, absent)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        let Some(address) = address.strip_prefix(TUNNEL_SCHEME) else { return Udp.resolve(address) };
        Box::pin(async move {
            let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no answer over TCP");
            Ok(vec![timeout(HANDSHAKE, open(address)).await.map_err(late)??])
        })
    }
}

async fn open(address: &str) -> io::Result<SocketAddr> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let provider = crypto::aws_lc_rs::default_provider();
    let verifier = AnyCertificate(provider.signature_verification_algorithms);
    let tls = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    let host = ServerName::try_from(host_of(address).to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(tls)).connect(host, stream).await?;

    let url = format!("{TUNNEL_SCHEME}{address}{PATH}");
    let refused = |error| io::Error::other(format!("no tunnel answers at {PATH}: {error}"));
    let (web, _) = client_async_with_config(url, stream, Some(settings())).await.map_err(refused)?;

    let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = udp.local_addr()?;
    tokio::spawn(async move {
        udp.connect(timeout(HANDSHAKE, udp.peek_sender()).await??).await?;
        relay(web, &udp).await
    });
    Ok(port)
}

/// Passes datagrams in both directions, until one side has ended or has been silent for too long.
async fn relay(web: WebSocketStream<impl Stream>, udp: &UdpSocket) -> io::Result<()> {
    let idle = Limits::default().for_sites().idle;
    let (mut sink, mut messages) = web.split();
    let inward = async {
        while let Some(message) = timeout(idle, messages.next()).await? {
            if let Message::Binary(datagram) = message.map_err(io::Error::other)? {
                udp.send(&datagram).await?;
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    };
    let outward = async {
        let mut buffer = [0; DATAGRAM];
        let mut patience = HANDSHAKE;
        loop {
            let mut size = Some(timeout(patience, udp.recv(&mut buffer)).await??);
            patience = idle;
            // The datagrams that have arrived together leave in one write.
            while let Some(datagram) = size.map(|size| Bytes::copy_from_slice(&buffer[..size])) {
                sink.feed(Message::Binary(datagram)).await.map_err(io::Error::other)?;
                size = udp.try_recv(&mut buffer).ok();
            }
            sink.flush().await.map_err(io::Error::other)?;
        }
    };
    tokio::select! { ended = inward => ended, ended = outward => ended }
}

fn settings() -> WebSocketConfig {
    let limited = WebSocketConfig::default().max_message_size(Some(DATAGRAM)).max_frame_size(Some(DATAGRAM));
    limited.read_buffer_size(8 * DATAGRAM).write_buffer_size(8 * DATAGRAM).max_write_buffer_size(32 * DATAGRAM)
}

/// Checks only that the server has the key of its certificate.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

type Verdict = Result<HandshakeSignatureValid, rustls::Error>;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        of: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Verdict {
        crypto::verify_tls12_signature(message, of, dss, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        of: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Verdict {
        crypto::verify_tls13_signature(message, of, dss, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
