//! The TLS configurations of enrolment.

use std::sync::Arc;

use duet_proto::enrolment::Fingerprint;
use quinn::{
    ConnectionId,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs::default_provider, verify_tls13_signature},
    server::danger::{ClientCertVerified, ClientCertVerifier},
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};

use super::ANSWER_BYTES;
use crate::{Calendar, Limits, Part, PrivateKey, Tls, TlsError, chain::verify_server, tls::invalid, x509::Facts};

const ALPN: &[u8] = b"duet-enrol/1";
/// The beginning of the first connection id. A server must choose its configuration before it can read the ALPN.
const MARK: &[u8; 8] = b"duetenrl";

pub(crate) fn is_enrolment(incoming: &quinn::Incoming) -> bool {
    incoming.orig_dst_cid().starts_with(MARK)
}

/// The certificates and the key of one side.
pub(super) struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl From<&PrivateKey> for Credentials {
    fn from(key: &PrivateKey) -> Credentials {
        let chain = vec![key.certificate().der.clone()];
        Credentials { chain, key: PrivatePkcs8KeyDer::from(key.pair.serialize_der()).into() }
    }
}

/// The chain includes the authorities, because a newcomer knows only a fingerprint.
impl From<&Tls> for Credentials {
    fn from(Tls { inner, .. }: &Tls) -> Credentials {
        let chain = [&inner.chain.certificates[..], &inner.authorities.certificates].concat();
        Credentials { chain, key: inner.key.clone_key() }
    }
}

/// The servers that a client accepts.
#[derive(Debug)]
pub(super) enum Trust {
    /// Those with a valid certificate of an authority that has one of these keys.
    Authorities(Vec<Fingerprint>, Calendar),
    /// The one with this key.
    Key(Fingerprint),
}

impl Credentials {
    /// Returns the configuration of a server that accepts every client with any key.
    pub(super) fn server(self) -> Result<quinn::ServerConfig, TlsError> {
        let provider = Arc::new(default_provider());
        let verifier = Arc::new(AnyKey(provider.clone()));
        let mut tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .and_then(|tls| tls.with_client_cert_verifier(verifier).with_single_cert(self.chain, self.key))
            .map_err(unusable)?;
        tls.alpn_protocols = vec![ALPN.into()];
        tls.send_tls13_tickets = 0;

        let mut tokens = quinn::ValidationTokenConfig::default();
        tokens.sent(0);
        let mut config =
            quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).map_err(unusable)?));
        config.transport_config(transport()).migration(false).validation_token_config(tokens);
        Ok(config)
    }

    pub(super) fn client(self, trust: Trust) -> Result<quinn::ClientConfig, TlsError> {
        let provider = Arc::new(default_provider());
        let verifier = Arc::new(Pinned { trust, signatures: AnyKey(provider.clone()) });
        let mut tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(self.chain, self.key)
            .map_err(unusable)?;
        tls.alpn_protocols = vec![ALPN.into()];
        tls.resumption = rustls::client::Resumption::disabled();
        tls.enable_sni = false;

        let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(unusable)?));
        let marked = || ConnectionId::new(&[&MARK[..], &rand::random::<[u8; 12]>()].concat());
        config.transport_config(transport()).initial_dst_cid_provider(Arc::new(marked));
        Ok(config)
    }
}

/// Returns settings with which a stranger can take little memory.
fn transport() -> Arc<quinn::TransportConfig> {
    let limits = Limits::default();
    let mut config = quinn::TransportConfig::default();
    config
        .max_concurrent_bidi_streams(1_u32.into())
        .max_concurrent_uni_streams(0_u32.into())
        .receive_window((ANSWER_BYTES as u32 / 64).into())
        .datagram_receive_buffer_size(None)
        .initial_rtt(std::time::Duration::from_millis(50))
        .max_idle_timeout(limits.idle.try_into().ok())
        .keep_alive_interval(Some(limits.keep_alive));
    Arc::new(config)
}

fn unusable(why: impl ToString) -> TlsError {
    invalid(Part::Certificate, why)
}

type Verdict = Result<HandshakeSignatureValid, Error>;

/// Checks only that the other side has the private key of its certificate.
#[derive(Debug)]
struct AnyKey(Arc<CryptoProvider>);

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verdict {
        Err(rustls::PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Verdict {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Checks a server by a fingerprint.
#[derive(Debug)]
struct Pinned {
    trust: Trust,
    signatures: AnyKey,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let key_of = |certificate| Facts::read(certificate).ok().map(|facts| facts.key());
        match &self.trust {
            Trust::Key(key) if key_of(own) == Some(*key) => {}
            Trust::Key(_) => return Err(CertificateError::UnknownIssuer.into()),
            Trust::Authorities(keys, calendar) => {
                let root = others.iter().filter(|other| key_of(other).is_some_and(|key| keys.contains(&key)));
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(root.cloned());
                // A signer has its certificate from the root itself.
                verify_server(own, &[], &roots, &self.signatures.0, calendar.time_for(own))?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Verdict {
        self.signatures.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Verdict {
        self.signatures.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}
