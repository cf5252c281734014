//! The configuration of TLS: only version 1.3, and both sides present a certificate of a trusted
//! authority.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use duet_proto::{CertificateEnd, ClusterName};
use quinn::crypto::{
    CryptoError, HmacKey,
    rustls::{QuicClientConfig, QuicServerConfig},
};
use rustls::{
    DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider,
        tls13::{Hkdf, OkmBlock},
        verify_tls13_signature,
    },
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use crate::{
    Calendar, Identity, Part, Refusal, Revoked, TlsError,
    calendar::ByCalendar,
    chain::{Authorities, Chain, client_verifier, in_time, verify_server},
    source::{self, Source},
    x509::Facts,
};

/// Certificates, checked and ready to use. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    pub(crate) inner: Arc<Inner>,
    revoked: Revoked,
    calendar: Calendar,
    /// The file of the certificate, unless that has the key or the authorities, too.
    pub(crate) file: Option<Arc<PathBuf>>,
}

pub(crate) struct Inner {
    identity: Identity,
    pub(crate) authorities: Authorities,
    pub(crate) chain: Chain,
    pub(crate) key: PrivateKeyDer<'static>,
    ends: [CertificateEnd; 2],
    provider: Arc<CryptoProvider>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tls").field(&self.inner.identity.to_string()).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads the three files. Certificate and key may be in the same file.
    ///
    /// A client renews a certificate that comes from an invitation, even after its expiry. It stores the new one in
    /// `cert`, if it may write there and the key has a file of its own.
    ///
    /// # Errors
    /// [`TlsError`] says which file, and what is wrong with it.
    pub fn load(ca: &Path, cert: &Path, key: &Path) -> Result<Tls, TlsError> {
        Tls::load_by(Calendar::default(), ca, cert, key)
    }

    /// Like [`Tls::load`], with another date than that of the machine's clock.
    #[doc(hidden)]
    pub fn load_by(calendar: Calendar, ca: &Path, cert: &Path, key: &Path) -> Result<Tls, TlsError> {
        let read = |part, path| source::read(part, path).map(|bytes| (part, path, bytes));
        let files = [read(Part::Authority, ca)?, read(Part::Certificate, cert)?, read(Part::Key, key)?];
        let [ca, cert, key] =
            files.each_ref().map(|(part, path, bytes)| Source { part: *part, path: Some(path), bytes });
        Tls::read(calendar, &ca, &cert, &key)
    }

    /// Takes the contents of the three files and checks that they are valid now and belong
    /// together. Each may be PEM or DER, in any order, with intermediate authorities beside the
    /// certificate.
    ///
    /// There may be several authorities, so that one can replace another step by step. Authorities
    /// outside their validity period are ignored, as long as at least one is valid.
    ///
    /// # Errors
    /// [`TlsError`] says which part, and what is wrong with it.
    pub fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Tls, TlsError> {
        Tls::from_pem_by(Calendar::default(), ca, cert, key)
    }

    pub(crate) fn from_pem_by(calendar: Calendar, ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Tls, TlsError> {
        let source = |part, bytes| Source { part, path: None, bytes };
        Tls::read(calendar, &source(Part::Authority, ca), &source(Part::Certificate, cert), &source(Part::Key, key))
    }

    fn read(calendar: Calendar, ca: &Source<'_>, cert: &Source<'_>, key: &Source<'_>) -> Result<Tls, TlsError> {
        let now = calendar.now();
        let authorities = Authorities::read(ca, now)?;
        let mut found = Vec::new();
        for der in cert.certificates()? {
            let facts = Facts::read(&der).map_err(|why| cert.invalid(why))?;
            found.push((der, facts));
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let pair = own_pair(&found, key, &provider)?;
        // Without a pair, the first certificate may still show a more important fault.
        let own = pair.as_ref().map_or(0, |(own, _)| *own);
        in_time(Part::Certificate, &found[own].1, now)?;
        let identity = found[own].1.identity()?;
        let (own, key) = pair.ok_or(TlsError::KeyMismatch)?;
        let chain = Chain::new(found, own);
        chain.check(&authorities, &provider, (ca, cert), now)?;
        let ends = chain.ends(&authorities, &provider, now);
        let inner = Inner { identity, authorities, chain, key, ends, provider };
        let file = cert.path.filter(|_| cert.keys().is_err() && cert.bytes != ca.bytes);
        let file = file.and_then(|path| std::path::absolute(path).ok()).map(Arc::new);
        Ok(Tls { inner: Arc::new(inner), revoked: Revoked::default(), calendar, file })
    }

    /// Returns the same certificates, for handshakes that take their date from a calendar.
    #[doc(hidden)]
    #[must_use]
    pub fn with_calendar(self, calendar: Calendar) -> Tls {
        Tls { calendar, ..self }
    }

    /// Returns the source of the date for handshakes and renewals.
    #[doc(hidden)]
    #[must_use]
    pub fn calendar(&self) -> &Calendar {
        &self.calendar
    }

    /// Returns the same certificates with a list of revoked ones. Connections with certificates on
    /// the list are refused.
    ///
    /// # Errors
    /// [`TlsError::Revoked`] if the own certificate is on the list: every other member would refuse
    /// it. [`TlsError::Invalid`] if the list has a trusted authority, or a revocation list that no
    /// trusted authority signed.
    pub fn revoking(mut self, revoked: Revoked) -> Result<Tls, TlsError> {
        revoked.check(&self.inner.authorities.facts, &self.inner.chain.facts)?;
        self.revoked = revoked;
        Ok(self)
    }

    /// Returns the list of revoked certificates.
    #[must_use]
    pub fn revoked(&self) -> &Revoked {
        &self.revoked
    }

    /// Returns the identity in the certificate.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    /// Returns when the certificate cannot be used any more, in seconds since the Unix epoch: it
    /// has expired then, or an intermediate authority in its file.
    #[must_use]
    pub fn expires(&self) -> i64 {
        self.inner.ends[0].until
    }

    /// Returns when the authority that issued the certificate expires, in seconds since the Unix
    /// epoch.
    #[must_use]
    pub fn authority_expires(&self) -> i64 {
        self.inner.ends[1].until
    }

    /// Returns the certificates that expire first: one of the chain, and that of the authority.
    #[must_use]
    pub fn ends(&self) -> &[CertificateEnd; 2] {
        &self.inner.ends
    }

    /// Returns whether an ignored authority has become valid since these files were read, or a
    /// trusted one has expired. The files should then be read again.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.inner.authorities.have_changed(self.calendar.now())
    }

    /// Checks that the certificate belongs to `cluster`.
    ///
    /// # Errors
    /// [`TlsError::WrongCluster`].
    pub fn expect_cluster(&self, cluster: &ClusterName) -> Result<(), TlsError> {
        let found = &self.inner.identity.cluster;
        if found == cluster {
            return Ok(());
        }
        Err(TlsError::WrongCluster { expected: cluster.clone(), found: found.clone() })
    }

    /// Returns whether the certificate of the node at the other end of a connection would pass a handshake now.
    pub(crate) fn trusts(&self, connection: &quinn::Connection) -> bool {
        let Inner { authorities, provider, .. } = &*self.inner;
        let verify = |(own, others)| {
            verify_server(own, others, &authorities.roots, provider, self.calendar.time_for(own)).is_ok()
        };
        let chain = remote_certificates(connection);
        chain.split_first().is_some_and(verify) && !is_revoked(connection, &self.revoked)
    }

    /// Returns a secret key for stateless resets. It depends only on the private key of the
    /// certificate.
    pub(crate) fn reset_key(&self) -> Option<Arc<dyn HmacKey>> {
        let hkdf = self.inner.provider.cipher_suites.iter().find_map(|suite| suite.tls13())?.hkdf_provider;
        let mut secret = [0; 32];
        let private = self.inner.key.secret_der();
        hkdf.extract_from_secret(None, private).expand_slice(&[b"duet stateless reset"], &mut secret).ok()?;
        Some(Arc::new(ResetKey { hkdf, key: OkmBlock::new(&secret) }))
    }

    /// Returns the configuration for a server. It accepts the first protocol in `alpn` that the
    /// client offers.
    pub(crate) fn server(&self, alpn: &[&[u8]]) -> Result<quinn::ServerConfig, TlsError> {
        let Inner { authorities, chain, key, provider, .. } = &*self.inner;
        let roots = &authorities.roots;
        let chain = &chain.certificates;
        let verifier = client_verifier(roots, provider).map_err(|e| invalid(Part::Authority, e))?;
        let verifier = Arc::new(ByCalendar { verifier, calendar: self.calendar.clone() });
        let mut config = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .and_then(|c| c.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), key.clone_key()))
            .map_err(|e| invalid(Part::Certificate, e))?;
        config.alpn_protocols = alpn.iter().map(|p| p.to_vec()).collect();
        // Without 0-RTT and resumption, both sides prove their identity for each connection.
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        let crypto = QuicServerConfig::try_from(config).map_err(|e| invalid(Part::Certificate, e))?;
        Ok(quinn::ServerConfig::with_crypto(Arc::new(crypto)))
    }

    pub(crate) fn client(&self, alpn: &[&[u8]]) -> Result<quinn::ClientConfig, TlsError> {
        let Inner { authorities, chain, key, provider, .. } = &*self.inner;
        let roots = &authorities.roots;
        let chain = &chain.certificates;
        let verifier = AnyNode { roots: roots.clone(), provider: provider.clone(), calendar: self.calendar.clone() };
        let mut config = rustls::ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|e| invalid(Part::Certificate, e))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(|e| invalid(Part::Certificate, e))?;
        config.alpn_protocols = alpn.iter().map(|p| p.to_vec()).collect();
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        config.enable_sni = false;
        let crypto = QuicClientConfig::try_from(config).map_err(|e| invalid(Part::Certificate, e))?;
        Ok(quinn::ClientConfig::new(Arc::new(crypto)))
    }
}

/// Returns the protocol that both sides have agreed on by ALPN.
pub(crate) fn protocol(connection: &quinn::Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?.protocol
}

/// Signs stateless resets.
struct ResetKey {
    hkdf: &'static dyn Hkdf,
    key: OkmBlock,
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], out: &mut [u8]) {
        out.copy_from_slice(&self.hkdf.hmac_sign(&self.key, data).as_ref()[..out.len()]);
    }

    fn signature_len(&self) -> usize {
        // Every hash of TLS 1.3 has at least this length.
        32
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let tag = self.hkdf.hmac_sign(&self.key, data);
        if tag.as_ref().get(..32) == Some(signature) { Ok(()) } else { Err(CryptoError) }
    }
}

/// Accepts every server certificate of a trusted authority, whatever its host. The identity is
/// checked after the handshake, when a refusal can have a reason.
#[derive(Debug)]
struct AnyNode {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    calendar: Calendar,
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _machine_time: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let now = self.calendar.time_for(end_entity);
        verify_server(end_entity, intermediates, &self.roots, &self.provider, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported; use TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the certificate and the private key that belong together, if there are any.
pub(crate) fn own_pair(
    found: &[(CertificateDer<'static>, Facts)],
    source: &Source<'_>,
    provider: &CryptoProvider,
) -> Result<Option<(usize, PrivateKeyDer<'static>)>, TlsError> {
    for key in source.keys()? {
        let signer = provider.key_provider.load_private_key(key.clone_key()).map_err(|_| {
            source.invalid(
                "the key is damaged, or of a type that is not supported. Supported are Ed25519, ECDSA (P-256, P-384, \
                 P-521) and RSA from 2048 bits on. Make another one: openssl genpkey -algorithm ed25519 -out new.key",
            )
        })?;
        let public = signer.public_key();
        let own = |(_, facts): &(_, Facts)| public.as_ref().is_none_or(|key| key.as_ref() == &facts.key_info[..]);
        if let Some(own) = found.iter().position(own) {
            return Ok(Some((own, key)));
        }
    }
    Ok(None)
}

/// Returns the identity of the other end of a connection whose certificates were verified.
pub(crate) fn remote_identity(connection: &quinn::Connection, revoked: &Revoked) -> Result<Identity, Refusal> {
    let chain = remote_chain(connection);
    let own = chain.first().ok_or(Refusal::NoIdentity)?;
    if revoked.holds(&chain) { Err(Refusal::Revoked) } else { own.identity().map_err(|_| Refusal::NoIdentity) }
}

/// Returns whether the certificate of the other end is revoked, or an authority in its chain.
pub(crate) fn is_revoked(connection: &quinn::Connection, revoked: &Revoked) -> bool {
    revoked.holds(&remote_chain(connection))
}

/// Reads the certificates that the other end sent, its own first. There is none if one of them
/// cannot be read: it could be the one that is revoked.
pub(crate) fn remote_chain(connection: &quinn::Connection) -> Vec<Facts> {
    remote_certificates(connection).iter().map(Facts::read).collect::<Result<_, _>>().unwrap_or_default()
}

pub(crate) fn remote_certificates(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|chain| chain.downcast().ok()).map_or(Vec::new(), |chain| *chain)
}

pub(crate) fn invalid(part: Part, why: impl ToString) -> TlsError {
    TlsError::Invalid { part, why: why.to_string() }
}

#[cfg(test)]
mod tests {
    use duet_proto::NodeId;

    use super::*;
    use crate::{CertificateAuthority, Issued, Validity};

    fn setup() -> (CertificateAuthority, Issued) {
        let mut ca = CertificateAuthority::generate(&ClusterName::new("c1").unwrap(), Validity::days(9)).unwrap();
        let issued = node(&mut ca, Validity::days(1));
        (ca, issued)
    }

    fn node(ca: &mut CertificateAuthority, validity: Validity) -> Issued {
        ca.issue(&Identity::node(ca.cluster().clone(), NodeId(1)), validity, &[]).unwrap()
    }

    fn tls(ca: &str, cert: &str, key: &str) -> Result<Tls, TlsError> {
        Tls::from_pem(ca.as_bytes(), cert.as_bytes(), key.as_bytes())
    }

    #[test]
    fn a_good_set_is_taken() {
        let (ca, one) = setup();
        let tls = tls(ca.cert(), &one.cert, &one.key).unwrap();
        assert_eq!(tls.identity().to_string(), "duet://c1/node/1");
        tls.expect_cluster(ca.cluster()).unwrap();
        let other = ClusterName::new("c2").unwrap();
        assert!(matches!(tls.expect_cluster(&other), Err(TlsError::WrongCluster { .. })));
        tls.server(&[b"x"]).unwrap();
        tls.client(&[b"x"]).unwrap();
    }

    #[test]
    fn each_fault_is_named() {
        let (mut ca, one) = setup();
        let (other, two) = setup();
        let old = node(&mut ca, Validity { from: 0, until: 1000 });
        type Check = fn(&TlsError) -> bool;
        let cases: [(_, _, _, Check); 7] = [
            ("", &one.cert, &one.key, |e| matches!(e, TlsError::Invalid { part: Part::Authority, .. })),
            (ca.cert(), &one.key, &one.key, |e| matches!(e, TlsError::Invalid { part: Part::Certificate, .. })),
            (ca.cert(), &one.cert, &one.cert, |e| matches!(e, TlsError::Invalid { part: Part::Key, .. })),
            (ca.cert(), &one.cert, &two.key, |e| matches!(e, TlsError::KeyMismatch)),
            (other.cert(), &one.cert, &one.key, |e| matches!(e, TlsError::OtherAuthority { .. })),
            (ca.cert(), &old.cert, &old.key, |e| matches!(e, TlsError::NotNow { part: Part::Certificate, .. })),
            (ca.cert(), &ca.cert().to_owned(), &ca.key(), |e| matches!(e, TlsError::Identity(_))),
        ];
        for (ca, cert, key, check) in cases {
            let error = tls(ca, cert, key).unwrap_err();
            assert!(check(&error), "{error}");
        }
    }
}
