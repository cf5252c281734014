//! Ordinary TLS, for services on TCP whose clients check host names. They do not know the identities of a
//! cluster.

use std::{path::Path, sync::Arc, time::Duration};

use rustls::{
    RootCertStore, ServerConfig,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{
    Part, TlsError,
    chain::{Chain, in_time},
    source::{self, Source},
    tls::own_pair,
    x509::Facts,
};

/// The certificates of a service.
#[derive(Clone, Debug)]
pub struct WebTls {
    config: Arc<ServerConfig>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
}

impl WebTls {
    /// Returns the common name in a client's certificate, if it has exactly one.
    #[must_use]
    pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let mut names = certificate.subject().iter_common_name();
        let name = names.next()?.as_str().ok().filter(|name| !name.is_empty())?;
        names.next().is_none().then(|| name.to_owned())
    }

    /// Returns the public key in a client's certificate, as its `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
        Some(x509_parser::parse_x509_certificate(certificate).ok()?.1.tbs_certificate.subject_pki.raw)
    }

    /// Reads a certificate and its private key, in the forms that [`Tls::load`](crate::Tls::load) accepts. If there is a
    /// file with authorities for `clients`, each client needs a certificate of one of them.
    ///
    /// # Errors
    /// [`TlsError`] says which file, and what is wrong with it.
    pub fn load(cert: &Path, key: &Path, clients: Option<&Path>, alpn: &[&[u8]]) -> Result<WebTls, TlsError> {
        let invalid = |part, why: &dyn ToString| TlsError::Invalid { part, why: why.to_string() };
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
        in_time(Part::Certificate, &found[own].1)?;
        let chain = Chain::new(found, own).into_certificates();
        let clients = match clients {
            None => None,
            Some(path) => {
                let bytes = source::read(Part::Authority, path)?;
                let authorities = Source { part: Part::Authority, path: Some(path), bytes: &bytes };
                let mut roots = RootCertStore::empty();
                for der in authorities.certificates()? {
                    roots.add(der).map_err(|why| authorities.invalid(why))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build();
                Some(verifier.map_err(|why| invalid(Part::Authority, &why))?)
            }
        };
        let config =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().and_then(|config| {
                match &clients {
                    Some(clients) => config.with_client_cert_verifier(clients.clone()),
                    None => config.with_no_client_auth(),
                }
                .with_single_cert(chain, key)
            });
        let mut config = config.map_err(|why| invalid(Part::Certificate, &why))?;
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        Ok(WebTls { config: Arc::new(config), clients })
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
        let Some(clients) = &self.clients else { return true };
        let Some((own, others)) = certificates.split_first() else { return false };
        clients.verify_client_cert(own, others, UnixTime::since_unix_epoch(since_1970)).is_ok()
    }
}
