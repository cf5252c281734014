//! The connections over which a newcomer gets its first certificate, and any member a later one.
//!
//! Neither may have a valid certificate, so these connections have a TLS configuration of their own. It proves only that the
//! *applicant* has a certain private key. The *signer* proves its cluster, as on every connection.
//!
//! ```text
//!   applicant ── handshake, Application ──► signer's port ──► Endpoint::applicant ──► the node decides
//!   a new node's own port ◄── handshake ─── Applicant::is_at
//!   applicant ◄── Certified, or an error ── Applicant::answer
//! ```
//!
//! Such a connection carries one request, and never reaches the peers or the service for clients. `specs/enrolment.md` has the rules.

mod apply;
mod files;
mod handshake;
mod renewal;
mod signer;
mod token;

use duet_proto::{Present, enrolment::Fingerprint};
use rustls_pki_types::CertificateDer;

pub use self::{
    apply::{Dialer, EnrolError, ProbedPort},
    files::{Access, replace_file},
    renewal::{authorities, store, with_certificate},
    signer::Applicant,
    token::{InvalidToken, Purpose, Token},
};
pub(crate) use self::{handshake::is_enrolment, signer::Reception};
use crate::{Identity, Part, Tls, TlsError, source::Source, x509::Facts};

/// The largest request, and the largest answer.
const APPLICATION_BYTES: usize = 8 << 10;
const ANSWER_BYTES: usize = 1 << 20;

/// A certificate whose issuer and validity are not checked.
#[derive(Clone, Debug)]
pub struct Presented {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) facts: Facts,
}

impl Presented {
    pub(crate) fn read(der: CertificateDer<'static>) -> Result<Presented, String> {
        Ok(Presented { facts: Facts::read(&der)?, der })
    }

    /// Reads all certificates in the contents of a file. There is at least one.
    ///
    /// # Errors
    /// [`TlsError::Invalid`].
    pub fn parse(bytes: &[u8]) -> Result<Vec<Presented>, TlsError> {
        let source = Source { part: Part::Certificate, path: None, bytes };
        source
            .certificates()?
            .into_iter()
            .map(|der| Presented::read(der).map_err(|why| source.invalid(why)))
            .collect()
    }

    /// Returns the certificates in a file, or none if it is missing or damaged.
    #[must_use]
    pub fn in_file(path: &std::path::Path) -> Vec<Presented> {
        crate::source::read(Part::Certificate, path).and_then(|bytes| Presented::parse(&bytes)).unwrap_or_default()
    }

    /// Returns the own certificate of a node or client.
    #[must_use]
    pub fn of(tls: &Tls) -> Presented {
        let chain = &tls.inner.chain;
        Presented { der: chain.certificates[0].clone(), facts: chain.facts[0].clone() }
    }

    /// Returns the fingerprint of its key.
    #[must_use]
    pub fn key(&self) -> Fingerprint {
        self.facts.key()
    }

    /// Returns the identity that it claims.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        self.facts.identity().ok()
    }

    /// Returns its host names and IP addresses.
    #[must_use]
    pub fn hosts(&self) -> &[String] {
        &self.facts.hosts
    }

    /// Returns whether it names a host, in any spelling.
    #[must_use]
    pub fn is_for(&self, host: &str) -> bool {
        let host = host.parse::<std::net::IpAddr>().map_or_else(|_| host.to_owned(), |ip| ip.to_string());
        self.hosts().iter().any(|named| named.eq_ignore_ascii_case(&host))
    }

    /// Returns whether it comes from an invitation or a renewal.
    #[must_use]
    pub fn is_renewable(&self) -> bool {
        self.facts.is_renewable
    }

    /// Returns the seconds until its expiry.
    #[must_use]
    pub fn left_s(&self, now: Present) -> i64 {
        self.facts.until - now.likely
    }

    /// Returns whether half of its validity period has passed, or a clock that was ahead has issued it. Browsers would refuse
    /// such a certificate, and it would last too long.
    #[must_use]
    pub fn is_due(&self, now: Present) -> bool {
        2 * self.left_s(now) <= self.facts.until - self.facts.from || now.likely < self.facts.from
    }
}
