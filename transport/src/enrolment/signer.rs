//! The signer's side of enrolment.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_proto::{
    Error,
    enrolment::{Application, Certified},
    frame,
};
use parking_lot::Mutex;
use quinn::{Connection, SendStream};
use tokio::{sync::mpsc, time::timeout};

use super::{
    APPLICATION_BYTES, Dialer, Presented,
    handshake::{Credentials, Trust},
};
use crate::{
    Refusal, Tls, TlsError,
    service::LAST_FRAMES_TIMEOUT,
    tls,
    wire::{FrameReader, write_frame},
};

/// The applicants that wait for the node.
const WAITING: usize = 256;

/// The part of an endpoint that receives applicants. It refuses all of them unless the node signs.
#[derive(Debug)]
pub(crate) struct Reception {
    pub(crate) is_open: AtomicBool,
    current: Mutex<(Tls, Arc<quinn::ServerConfig>)>,
    dialer: Dialer,
    waiting: mpsc::Sender<Applicant>,
}

/// A request for a certificate.
#[derive(Debug)]
pub struct Applicant {
    /// The address of the sender.
    pub remote: SocketAddr,
    /// The certificate whose private key the sender has.
    pub certificate: Presented,
    /// The request.
    pub application: Application,
    send: SendStream,
    dialer: Dialer,
    tls: Tls,
}

impl Reception {
    pub(crate) fn new(tls: &Tls, dialer: Dialer) -> Result<(Reception, mpsc::Receiver<Applicant>), TlsError> {
        let (waiting, applicants) = mpsc::channel(WAITING);
        let current = Mutex::new((tls.clone(), Credentials::from(tls).server()?.into()));
        Ok((Reception { is_open: false.into(), current, dialer, waiting }, applicants))
    }

    pub(crate) fn renew(&self, tls: &Tls) -> Result<(), TlsError> {
        *self.current.lock() = (tls.clone(), Credentials::from(tls).server()?.into());
        Ok(())
    }

    /// Returns the configuration for the handshake, if the node signs.
    pub(crate) fn config(&self) -> Option<Arc<quinn::ServerConfig>> {
        self.is_open.load(Relaxed).then(|| self.current.lock().1.clone())
    }

    /// Reads the request on a new connection, and queues it for the node.
    pub(crate) async fn admit(&self, connection: &Connection) -> Result<(), Refusal> {
        let der = tls::remote_certificates(connection).into_iter().next().ok_or(Refusal::NoCertificate)?;
        let certificate = Presented::read(der).map_err(|_| Refusal::Malformed)?;

        let (send, receive) = connection.accept_bi().await.map_err(|_| Refusal::Interrupted)?;
        let request = FrameReader::new(receive, APPLICATION_BYTES).next().await?.ok_or(Refusal::Interrupted)?;
        let applicant = Applicant {
            remote: connection.remote_address(),
            certificate,
            application: frame::decode(&request).map_err(|_| Refusal::Malformed)?,
            send,
            dialer: self.dialer.clone(),
            tls: self.current.lock().0.clone(),
        };
        self.waiting.try_send(applicant).map_err(|_| Refusal::TooMany)
    }
}

impl Applicant {
    /// The time in which a signer should answer.
    pub const PATIENCE: Duration = Duration::from_secs(8);

    /// Returns whether the node's list of revoked certificates has the applicant's.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.tls.revoked().holds(std::slice::from_ref(&self.certificate.facts))
    }

    /// Checks that an address leads to the applicant. It uses a new port, for which no firewall has seen an earlier packet.
    ///
    /// # Errors
    /// The reason why it does not.
    pub async fn is_at(&self, address: &str) -> Result<(), String> {
        let client = Credentials::from(&self.tls).client(Trust::Key(self.certificate.key()));
        self.dialer.connect(&client.map_err(|error| error.to_string())?, address).await.map(drop)
    }

    /// Sends the answer, and waits for a short time until it has arrived.
    pub async fn answer(mut self, answer: &Result<Certified, Error>) {
        let deliver = async {
            write_frame(&mut self.send, frame::encode(answer)).await.ok()?;
            self.send.finish().ok()?;
            self.send.stopped().await.ok()
        };
        timeout(LAST_FRAMES_TIMEOUT, deliver).await.ok();
    }
}
