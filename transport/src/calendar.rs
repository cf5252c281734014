//! The source of the date by which certificates are checked, and a verifier for clients that uses it.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use duet_proto::Present;
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::x509::Facts;

/// The source of the date for certificates. The default is the machine's clock.
#[derive(Clone)]
pub struct Calendar(Arc<dyn Fn() -> Present + Send + Sync>);

impl Calendar {
    /// Reads the date from a function.
    pub fn new(now: impl Fn() -> Present + Send + Sync + 'static) -> Calendar {
        Calendar(Arc::new(now))
    }

    /// Returns the present.
    #[must_use]
    pub fn now(&self) -> Present {
        self.0()
    }

    /// Returns the time at which a handshake checks the certificate of the other side.
    pub(crate) fn time_for(&self, certificate: &CertificateDer<'_>) -> UnixTime {
        let now = self.now();
        unix_time(Facts::read(certificate).map_or(now.likely, |facts| facts.checked_at(now)))
    }
}

impl Default for Calendar {
    fn default() -> Calendar {
        Calendar::new(|| Present::at(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64))
    }
}

impl fmt::Debug for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Calendar").field(&self.now()).finish()
    }
}

pub(crate) fn unix_time(seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or_default()))
}

/// A verifier that takes its time from a calendar. rustls would give it that of the machine.
#[derive(Debug)]
pub(crate) struct ByCalendar {
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) calendar: Calendar,
}

impl ClientCertVerifier for ByCalendar {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify_client_cert(own, others, self.calendar.time_for(own))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
