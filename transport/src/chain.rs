//! The chain from a certificate to a trusted authority: whether it is complete, what it may be used
//! for, and which of its certificates expires first.

use std::sync::Arc;

use duet_proto::{Certificate, CertificateEnd, Present};
use rustls::{
    CertificateError, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    crypto::CryptoProvider,
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{
    Part, TlsError,
    calendar::unix_time,
    source::Source,
    x509::{Facts, is_signed_by},
};

/// The authorities that are valid now.
pub(crate) struct Authorities {
    pub(crate) roots: Arc<RootCertStore>,
    /// Of each root, in the same order.
    pub(crate) facts: Vec<Facts>,
    /// The authorities of the same file that were outside their validity period.
    ignored: Vec<Facts>,
    /// The certificates themselves.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

impl Authorities {
    /// Reads authorities. Those outside their validity period are ignored, as long as at least one
    /// is valid.
    pub(crate) fn read(source: &Source<'_>, now: Present) -> Result<Authorities, TlsError> {
        let mut roots = RootCertStore::empty();
        let mut valid = Vec::new();
        let mut certificates = Vec::new();
        let mut ignored = Vec::new();
        let mut fault = None;
        for authority in source.certificates()? {
            let facts = Facts::read(&authority).map_err(|why| source.invalid(why))?;
            match in_time(source.part, &facts, now) {
                Ok(()) => {
                    certificates.push(authority.clone());
                    roots.add(authority).map_err(|why| source.invalid(why))?;
                    valid.push(facts);
                }
                Err(error) => {
                    ignored.push(facts);
                    fault = Some(error);
                }
            }
        }
        match fault {
            Some(error) if roots.is_empty() => Err(error),
            _ => Ok(Authorities { roots: Arc::new(roots), facts: valid, ignored, certificates }),
        }
    }

    /// Returns whether other authorities of the file are valid now than when it was read.
    pub(crate) fn have_changed(&self, now: Present) -> bool {
        let is_valid = |facts| in_time(Part::Authority, facts, now).is_ok();
        !self.facts.iter().all(is_valid) || self.ignored.iter().any(is_valid)
    }

    /// Returns the roots whose certificates fulfil a condition. `None` if there is none.
    fn only(&self, wanted: impl Fn(&Facts) -> bool) -> Option<Arc<RootCertStore>> {
        let pairs = self.roots.roots.iter().zip(&self.facts);
        let roots: Vec<_> = pairs.filter(|(_, facts)| wanted(facts)).map(|(root, _)| root.clone()).collect();
        if roots.is_empty() { None } else { Some(Arc::new(RootCertStore { roots })) }
    }
}

/// Checks the validity period of a certificate.
pub(crate) fn in_time(part: Part, facts: &Facts, now: Present) -> Result<(), TlsError> {
    let from = facts.from;
    let until = facts.until;
    let now = facts.owner_checks_at(now);
    if (from..=until).contains(&now) { Ok(()) } else { Err(TlsError::NotNow { part, from, until, now }) }
}

/// A certificate and the intermediate authorities between it and a root.
pub(crate) struct Chain {
    /// The certificate, then its issuers.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// Of each certificate, in the same order.
    pub(crate) facts: Vec<Facts>,
}

/// The side of a connection for which a certificate is used.
#[derive(Clone, Copy)]
enum Side {
    Client,
    Server,
}

impl Chain {
    /// Puts the certificates of a file in order. Roots and certificates of others are left out: the
    /// other side of a connection does not need them.
    pub(crate) fn new(mut found: Vec<(CertificateDer<'static>, Facts)>, own: usize) -> Chain {
        let mut last = found.swap_remove(own);
        found.retain(|(_, facts)| facts.is_authority && !facts.is_root());
        let mut ordered = Vec::new();
        while let Some(at) = found.iter().position(|(_, facts)| facts.subject == last.1.issuer) {
            ordered.push(std::mem::replace(&mut last, found.remove(at)));
        }
        ordered.push(last);
        // An authority may have several certificates, of which either can be the one that is
        // needed.
        ordered.extend(found);
        let (certificates, facts) = ordered.into_iter().unzip();
        Chain { certificates, facts }
    }

    /// Returns the certificates, the own one first.
    pub(crate) fn into_certificates(self) -> Vec<CertificateDer<'static>> {
        self.certificates
    }

    /// Checks that the chain ends at a trusted authority, and that nodes can use the certificate on
    /// both sides of a connection and clients on theirs.
    pub(crate) fn check(
        &self,
        authorities: &Authorities,
        provider: &Arc<CryptoProvider>,
        (ca, cert): (&Source<'_>, &Source<'_>),
        now: Present,
    ) -> Result<(), TlsError> {
        let now = self.facts[0].owner_checks_at(now);
        for side in [Side::Client, Side::Server] {
            if matches!(side, Side::Client) || self.is_node() {
                let verified = self.verify(&authorities.roots, provider, side, now);
                verified.map_err(|error| self.explain(&error, side, now, authorities, (ca, cert)))?;
            }
        }
        Ok(())
    }

    /// Returns the certificates whose expiry ends the use of this chain: the first one of the
    /// chain, and that of the authority.
    pub(crate) fn ends(
        &self,
        authorities: &Authorities,
        provider: &Arc<CryptoProvider>,
        now: Present,
    ) -> [CertificateEnd; 2] {
        let now = self.facts[0].owner_checks_at(now);
        // An intermediate authority that is trusted as well still belongs to the chain.
        let elsewhere = |root: &Facts| self.facts.iter().all(|facts| facts.key_info != root.key_info);
        let at_end = |roots: &Arc<RootCertStore>, at| self.verify(roots, provider, Side::Client, at).is_ok();
        let roots = authorities.only(elsewhere).filter(|roots| at_end(roots, now));
        let roots = roots.unwrap_or_else(|| authorities.roots.clone());
        let mut ends: Vec<_> = self.facts.iter().filter(|facts| facts.until >= now).collect();
        ends.sort_by_key(|facts| facts.until);
        let own = &self.facts[0];
        let first = ends.into_iter().find(|facts| !at_end(&roots, facts.until + 1)).unwrap_or(own);
        // Which authority issued it: trusting that one alone is enough.
        let issuers = authorities.facts.iter().filter(|issuer| {
            let alone = authorities.only(|facts| facts.key_info == issuer.key_info);
            alone.is_some_and(|alone| at_end(&alone, now))
        });
        let authority = issuers.max_by_key(|facts| facts.until).unwrap_or(own);
        let end = |certificate, facts: &Facts| CertificateEnd {
            certificate,
            name: facts.name.clone(),
            intermediate: matches!(certificate, Certificate::Node) && !std::ptr::eq(facts, own),
            from: facts.from,
            until: facts.until,
        };
        [end(Certificate::Node, first), end(Certificate::Authority, authority)]
    }

    fn is_node(&self) -> bool {
        self.facts[0].identity().is_ok_and(|identity| identity.node_id().is_some())
    }

    fn verify(
        &self,
        roots: &Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
        side: Side,
        at: i64,
    ) -> Result<(), rustls::Error> {
        let at = unix_time(at);
        let own = &self.certificates[0];
        let others = &self.certificates[1..];
        match side {
            Side::Client => {
                let verifier = client_verifier(roots, provider).map_err(|e| rustls::Error::General(e.to_string()))?;
                verifier.verify_client_cert(own, others, at).map(drop)
            }
            Side::Server => verify_server(own, others, roots, provider, at),
        }
    }

    /// Finds the cause of a failed check.
    fn explain(
        &self,
        error: &rustls::Error,
        side: Side,
        now: i64,
        authorities: &Authorities,
        (ca, cert): (&Source<'_>, &Source<'_>),
    ) -> TlsError {
        use CertificateError as E;
        let other = |why: String| TlsError::OtherAuthority { why: cert.about(why) };
        let rustls::Error::InvalidCertificate(cause) = error else { return other(error.to_string()) };
        match cause {
            E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
                let (usage, has): (_, fn(&Facts) -> bool) = match side {
                    Side::Client => ("clientAuth", |facts| facts.client),
                    Side::Server => ("serverAuth", |facts| facts.server),
                };
                let lacking = self.facts.iter().find(|facts| !has(facts)).unwrap_or(&self.facts[0]);
                TlsError::MissingUsage { name: lacking.name.clone(), usage, is_node: self.is_node() }
            }
            E::Expired | E::ExpiredContext { .. } | E::NotValidYet | E::NotValidYetContext { .. } => {
                match self.facts.iter().find(|facts| !(facts.from..=facts.until).contains(&now)) {
                    Some(Facts { name, from, until, .. }) => {
                        TlsError::IntermediateNotNow { name: name.clone(), from: *from, until: *until, now }
                    }
                    None => other(error.to_string()),
                }
            }
            _ => other(self.missing_issuer(authorities, (ca, cert)).unwrap_or_else(|| error.to_string())),
        }
    }

    /// Finds the authority whose certificate is missing between this one and a trusted one.
    fn missing_issuer(&self, authorities: &Authorities, (ca, cert): (&Source<'_>, &Source<'_>)) -> Option<String> {
        let mut der = &self.certificates[0];
        let mut facts = &self.facts[0];
        for (next, issuer) in self.certificates.iter().zip(&self.facts).skip(1) {
            if issuer.subject == facts.issuer {
                der = next;
                facts = issuer;
            }
        }
        let name = &facts.name;
        let issuer = &facts.issuer_name;
        let mut same_name = authorities.facts.iter().filter(|root| root.subject == facts.issuer).peekable();
        if same_name.peek().is_none() {
            return Some(format!(
                "{name:?} was issued by {issuer:?}, whose certificate is missing. If it is an intermediate authority, \
                 append its certificate: {}. If it is a root, it belongs into {}",
                cert.append_command("intermediate.pem"),
                ca.argument()
            ));
        }
        if same_name.all(|root| is_signed_by(der, &root.key_info) == Some(false)) {
            return Some(format!(
                "{name:?} was issued by an authority named {issuer:?}, but the trusted authority of that name in {} \
                 has another key. Use the file of the authority that issued the certificate",
                ca.argument()
            ));
        }
        None
    }
}

/// Checks that an authority issued a certificate for a server, whatever host that is on.
pub(crate) fn verify_server(
    own: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &CryptoProvider,
    at: UnixTime,
) -> Result<(), rustls::Error> {
    let own = ParsedCertificate::try_from(own)?;
    let algorithms = provider.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&own, roots, others, at, algorithms)
}

pub(crate) fn client_verifier(
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, rustls::server::VerifierBuilderError> {
    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()
}
