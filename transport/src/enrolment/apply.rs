//! The applicant's side of enrolment.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use duet_proto::{
    Class, Error,
    enrolment::{Application, Certified, Machine},
    frame,
};
use quinn::{ClientConfig, Connection};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    ANSWER_BYTES, Applicant, Token,
    handshake::{Credentials, Trust},
    with_certificate,
};
use crate::{
    Calendar, Limits, Network, PrivateKey, Refusal, Revoked, Tls, TlsError, config, tls,
    wire::{FrameReader, write_frame},
    x509::Facts,
};

/// The time after which the next node is tried as well.
const STAGGER: Duration = Duration::from_millis(50);

/// The time for the lookup of a name. The system's resolver asks its second server after 5 s.
const LOOKUP_TIME: Duration = Duration::from_secs(7);

/// The reason why an applicant has got no certificate.
#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    /// A signer has refused, and would refuse again.
    #[error("{0}")]
    Refused(String),
    /// No signer has got the request. The text has the reason for each address.
    #[error("no signer of the cluster can be reached: {0}")]
    Unreachable(String),
    /// A signer has got the request, but has not completed it. A retry with the same key is safe.
    #[error("{0}")]
    Incomplete(String),
    /// The applicant's own certificate cannot be used, or the new one.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Opens the connections of enrolment, each from a new port.
#[derive(Clone, Debug)]
pub struct Dialer {
    /// The network.
    pub network: Arc<dyn Network>,
    /// The seed for connection ids, in a simulation.
    pub seed: Option<u64>,
    /// The date by which a newcomer checks its signer. An applicant with a certificate uses the date of that.
    pub calendar: Calendar,
}

/// The port of a new node before the node runs. It shows a signer that packets arrive there, until it is dropped.
#[derive(Debug)]
pub struct ProbedPort {
    endpoint: quinn::Endpoint,
}

impl Dialer {
    /// Returns a dialer for the real network.
    #[must_use]
    pub fn udp() -> Dialer {
        Dialer { network: Arc::new(crate::Udp), seed: None, calendar: Calendar::default() }
    }

    /// Uses an invitation, for a node if there is a machine. Returns the checked certificate, and the whole answer.
    ///
    /// # Errors
    /// [`EnrolError`].
    pub async fn join(
        &self,
        token: &Token,
        key: &PrivateKey,
        machine: Option<Machine>,
    ) -> Result<(Tls, Certified), EnrolError> {
        let client =
            Credentials::from(key).client(Trust::Authorities(vec![token.authority], self.calendar.clone()))?;
        let application = match machine {
            Some(machine) => Application::Node(token.secret.clone(), machine),
            None => Application::Client(token.secret.clone()),
        };
        let answer = self.apply(&client, &token.signers, &application, &Revoked::default()).await?;
        let Certified { authorities, certificate, .. } = &answer;
        let tls = Tls::from_pem_by(
            self.calendar.clone(),
            authorities.as_bytes(),
            certificate.as_bytes(),
            key.pem().as_bytes(),
        )?;
        Ok((tls, answer))
    }

    /// Asks the signers among some nodes for the successor of a certificate.
    ///
    /// # Errors
    /// [`EnrolError`].
    pub async fn renew(&self, tls: &Tls, nodes: &[String]) -> Result<Tls, EnrolError> {
        let trust =
            Trust::Authorities(tls.inner.authorities.facts.iter().map(Facts::key).collect(), tls.calendar().clone());
        let answer =
            self.apply(&Credentials::from(tls).client(trust)?, nodes, &Application::Renew, tls.revoked()).await?;
        Ok(with_certificate(tls, &answer.certificate)?)
    }

    /// Opens the port of a new node.
    ///
    /// # Errors
    /// The error of the system.
    pub fn listen(&self, address: SocketAddr, key: &PrivateKey) -> io::Result<ProbedPort> {
        let server = Credentials::from(key).server().map_err(io::Error::other)?;
        let endpoint = self.endpoint(address, Some(server))?;
        let port = ProbedPort { endpoint: endpoint.clone() };
        tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                if super::is_enrolment(&incoming) {
                    tokio::spawn(async move { Some(incoming.await.ok()?.closed().await) });
                }
            }
        });
        Ok(port)
    }

    /// Connects to all nodes, and asks one after the other, in the order of their handshakes.
    async fn apply(
        &self,
        client: &ClientConfig,
        nodes: &[String],
        application: &Application,
        revoked: &Revoked,
    ) -> Result<Certified, EnrolError> {
        let mut connections = JoinSet::new();
        for (address, turn) in nodes.iter().cloned().zip(0..) {
            let dialer = self.clone();
            let client = client.clone();
            connections.spawn(async move {
                sleep(STAGGER * turn).await;
                (dialer.connect(&client, &address).await, address)
            });
        }

        let mut unreachable = Vec::new();
        let mut incomplete = None;
        while let Some(Ok((connection, address))) = connections.join_next().await {
            match connection.and_then(|connection| of_node(connection, revoked)) {
                Err(why) => unreachable.push(format!("{address}: {why}")),
                Ok(connection) => match ask(&connection, application).await {
                    Some(Ok(certified)) => return Ok(certified),
                    Some(Err(Error::InvalidRequest { why })) if incomplete.is_none() => {
                        return Err(EnrolError::Refused(why));
                    }
                    Some(Err(error)) if error.class() == Class::Caller && incomplete.is_none() => {
                        return Err(EnrolError::Refused(error.to_string()));
                    }
                    Some(Err(error)) => incomplete = Some(error.to_string()),
                    None => incomplete = Some(format!("the signer at {address} has not answered")),
                },
            }
        }
        Err(incomplete.map_or_else(|| EnrolError::Unreachable(unreachable.join("; ")), EnrolError::Incomplete))
    }

    /// Returns the first connection to any address of a name.
    pub(super) async fn connect(&self, client: &ClientConfig, address: &str) -> Result<Connection, String> {
        // A slow lookup must leave the handshake its whole time.
        let patience = Limits::default().handshake;
        let resolved = timeout(LOOKUP_TIME, self.network.resolve(address)).await;
        let resolved =
            resolved.map_err(|_| "the name cannot be resolved in time")?.map_err(|error| error.to_string())?;

        let mut why = "the name has no IP address".to_owned();
        let mut attempts = JoinSet::new();
        for to in resolved {
            let any = if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
            let endpoint = self.endpoint(SocketAddr::new(any, 0), None);
            match endpoint.and_then(|from| from.connect_with(client.clone(), to, "duet").map_err(io::Error::other)) {
                Ok(connecting) => drop(attempts.spawn(connecting)),
                Err(error) => why = error.to_string(),
            }
        }
        if !attempts.is_empty() {
            why = format!("no answer on UDP port {}", address.rsplit(':').next().unwrap_or_default());
        }

        let first = async {
            loop {
                match attempts.join_next().await?.ok()? {
                    Ok(connection) => return Some(connection),
                    Err(error) => why = explain(&error),
                }
            }
        };
        timeout(patience, first).await.ok().flatten().ok_or(why)
    }

    fn endpoint(&self, address: SocketAddr, server: Option<quinn::ServerConfig>) -> io::Result<quinn::Endpoint> {
        let socket = self.network.bind(address)?;
        quinn::Endpoint::new_with_abstract_socket(
            config::endpoint(self.seed, None),
            server,
            socket,
            self.network.runtime(),
        )
    }
}

impl Drop for ProbedPort {
    fn drop(&mut self) {
        self.endpoint.close(Refusal::Done.code(), &[]);
    }
}

/// Refuses a connection unless its other end is a node. A secret must reach no client of the same authority.
fn of_node(connection: Connection, revoked: &Revoked) -> Result<Connection, String> {
    let node =
        tls::remote_identity(&connection, revoked).and_then(|identity| identity.node_id().ok_or(Refusal::WrongRole));
    node.map(|_| connection).map_err(|refusal| refusal.to_string())
}

async fn ask(connection: &Connection, application: &Application) -> Option<Result<Certified, Error>> {
    let exchange = async {
        let (mut send, receive) = connection.open_bi().await.ok()?;
        write_frame(&mut send, frame::encode(application)).await.ok()?;
        frame::decode(&FrameReader::new(receive, ANSWER_BYTES).next().await.ok()??).ok()
    };
    timeout(2 * Applicant::PATIENCE, exchange).await.ok()?
}

fn explain(error: &quinn::ConnectionError) -> String {
    match Refusal::of(error) {
        _ if let Some(why) = crate::connect::node_not_valid(error) => why,
        Some(Refusal::UnknownAuthority) => "it belongs to another cluster".into(),
        Some(Refusal::Interrupted | Refusal::Handshake) => "a node answers that signs no certificates".into(),
        Some(refusal) => refusal.to_string(),
        None => error.to_string(),
    }
}
