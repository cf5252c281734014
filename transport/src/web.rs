//! Ordinary TLS, for services on TCP whose clients check host names. A client may have a certificate of any authority
//! that the service trusts, or one of the cluster.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use duet_proto::{ClusterName, Role};
use rustls::{
    DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::CryptoProvider,
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{
    Calendar, Part, Principal, TlsError,
    calendar::unix_time,
    chain::{Chain, in_time},
    source::{self, Source},
    tls::own_pair,
    x509::Facts,
};

/// The certificates that a service accepts from its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebClients {
    /// A file with authorities. If there is one, each client needs a certificate of one of them.
    pub required: Option<PathBuf>,
    /// Whether a client may show a certificate of the cluster, although it needs none.
    pub is_optional: bool,
    /// The cluster.
    pub cluster: ClusterName,
    /// The file with the cluster's authorities.
    pub cluster_authorities: PathBuf,
}

/// The identity of a client whose certificate the cluster's authority has issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterClient {
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// The expiry of its certificate, in seconds since 1970.
    pub until_s: i64,
}

/// The certificates of a service.
#[derive(Clone, Debug)]
pub struct WebTls {
    config: Arc<ServerConfig>,
    own: Facts,
    required: Option<Arc<dyn ClientCertVerifier>>,
    cluster: ClusterName,
    of_cluster: Arc<dyn ClientCertVerifier>,
}

impl WebTls {
    /// Returns the common name in a client's certificate, if it has exactly one and a required authority has issued it.
    #[must_use]
    pub fn common_name(&self, certificate: &CertificateDer<'_>) -> Option<String> {
        // The handshake checks the issuer only if a certificate is required.
        self.required.as_ref()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let mut names = certificate.subject().iter_common_name();
        let name = names.next()?.as_str().ok().filter(|name| !name.is_empty())?;
        names.next().is_none().then(|| name.to_owned())
    }

    /// Returns the identity of a client of the cluster. Other authorities cannot give one, whatever their certificates claim.
    ///
    /// A certificate that the cluster renews may have expired. The caller must then check that its key is still enrolled.
    #[must_use]
    pub fn cluster_client(&self, certificates: &[CertificateDer<'_>]) -> Option<ClusterClient> {
        let (own, others) = certificates.split_first()?;
        let facts = Facts::read(own).ok()?;
        let time = unix_time(facts.owner_checks_at(Calendar::default().now()));
        self.of_cluster.verify_client_cert(own, others, time).ok()?;

        let identity = facts.identity().ok().filter(|identity| identity.cluster == self.cluster)?;
        let Principal::Client { name, role } = identity.principal else { return None };
        Some(ClusterClient { name, role, until_s: facts.until })
    }

    /// Returns the public key in a client's certificate, as its `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
        Some(x509_parser::parse_x509_certificate(certificate).ok()?.1.tbs_certificate.subject_pki.raw)
    }

    /// Reads a certificate and its private key, in the forms that [`Tls::load`](crate::Tls::load) accepts. The certificate may be
    /// outside its validity period.
    ///
    /// # Errors
    /// [`TlsError`] says which file, and what is wrong with it.
    pub fn load(cert: &Path, key: &Path, clients: &WebClients, alpn: &[&[u8]]) -> Result<WebTls, TlsError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let [cert_bytes, key_bytes] = [source::read(Part::Certificate, cert)?, source::read(Part::Key, key)?];
        let cert = Source { part: Part::Certificate, path: Some(cert), bytes: &cert_bytes };
        let key = Source { part: Part::Key, path: Some(key), bytes: &key_bytes };
        let mut found = Vec::new();
        for der in cert.certificates()? {
            let facts = Facts::read(&der).map_err(|why| cert.invalid(why))?;
            found.push((der, facts));
        }
        let (own, key) = own_pair(&found, &key, &provider)?.ok_or(TlsError::KeyMismatch)?;
        let chain = Chain::new(found, own);
        let own = chain.facts[0].clone();
        let chain = chain.into_certificates();

        let required = clients.required.as_deref().map(|path| verifier(path, &provider)).transpose()?;
        let of_cluster = verifier(&clients.cluster_authorities, &provider)?;
        let in_handshake = match &required {
            Some(required) => required.clone(),
            None if clients.is_optional => Arc::new(AnyIssuer(of_cluster.clone())),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_client_cert_verifier(in_handshake).with_single_cert(chain, key))
            .map_err(|why| TlsError::Invalid { part: Part::Certificate, why: why.to_string() })?;
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        Ok(WebTls { config: Arc::new(config), own, required, cluster: clients.cluster.clone(), of_cluster })
    }

    /// Checks the validity period of the service's certificate by the machine's clock.
    ///
    /// # Errors
    /// [`TlsError::NotNow`].
    pub fn check_period(&self) -> Result<(), TlsError> {
        in_time(Part::Certificate, &self.own, Calendar::default().now())
    }

    /// Returns whether a handshake has failed because the client cannot check signatures of the service's key.
    #[must_use]
    pub fn has_unknown_key_type(error: &std::io::Error) -> bool {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        cause == Some(&rustls::Error::PeerIncompatible(rustls::PeerIncompatible::NoSignatureSchemesInCommon))
    }

    /// Returns the configuration for new connections.
    #[must_use]
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }

    /// Returns whether a client with these certificates would be accepted now. Connections may last longer than the
    /// certificates with which they began.
    #[must_use]
    pub fn accepts(&self, certificates: &[CertificateDer<'_>], since_1970: Duration) -> bool {
        let Some(clients) = &self.required else { return true };
        let Some((own, others)) = certificates.split_first() else { return false };
        clients.verify_client_cert(own, others, UnixTime::since_unix_epoch(since_1970)).is_ok()
    }
}

/// Returns the check for certificates of the authorities in a file.
fn verifier(path: &Path, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let bytes = source::read(Part::Authority, path)?;
    let authorities = Source { part: Part::Authority, path: Some(path), bytes: &bytes };
    let mut roots = RootCertStore::empty();
    for der in authorities.certificates()? {
        roots.add(der).map_err(|why| authorities.invalid(why))?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    verifier.map_err(|why| TlsError::Invalid { part: Part::Authority, why: why.to_string() })
}

/// A handshake that asks for a certificate, and checks only that the client has its key. [`WebTls::cluster_client`] checks
/// the issuer. So a program that shows an unrelated certificate to every server can still use a password.
#[derive(Debug)]
struct AnyIssuer(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AnyIssuer {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
