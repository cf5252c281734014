//! The built-in certificate authority. It issues a certificate for each node and client of one
//! cluster.
//!
//! The keys are ECDSA with P-256, because browsers accept no Ed25519. Keys from a seed are Ed25519, whose signatures have a fixed
//! size: in the simulation, the same seed must always give packets of the same size.

use std::net::IpAddr;

use duet_proto::{ClusterName, enrolment::Fingerprint};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha20Rng;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SanType, SerialNumber,
    SubjectPublicKeyInfo,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use time::{Duration, OffsetDateTime};

use crate::{
    Calendar, Identity, Part, Principal, Tls,
    enrolment::Presented,
    source::{self, Source},
    x509::{LINEAGE_BYTES, RENEWABLE, is_signed_by},
};

/// The reason why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// The library for certificates reports an error.
    #[error("cannot create the certificate: {0}")]
    Make(#[from] rcgen::Error),
    /// The authority's files are not those of a Duet authority.
    #[error("these files are not a Duet certificate authority: {why}")]
    NotAnAuthority {
        /// The fault.
        why: String,
    },
    /// The identity belongs to another cluster than the authority.
    #[error("the authority belongs to cluster {ours} and cannot issue certificates for {theirs}")]
    OtherCluster {
        /// The authority's cluster.
        ours: ClusterName,
        /// The identity's.
        theirs: ClusterName,
    },
    /// An alternative name is neither an IP address nor a host name.
    #[error("{name:?} is neither an IP address nor a host name")]
    AlternativeName {
        /// The name.
        name: String,
    },
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The beginning, in seconds since the Unix epoch.
    pub from: i64,
    /// The end, in seconds since the Unix epoch.
    pub until: i64,
}

impl Validity {
    /// Returns a period of `days` from now on. It begins an hour ago, as clocks differ.
    #[must_use]
    pub fn days(days: u32) -> Validity {
        let now = unix_now();
        Validity { from: now - 3600, until: now + i64::from(days) * 86_400 }
    }

    /// Returns a period of `seconds` from the time `now` on. It begins an eighth of that earlier, but at most an hour.
    #[must_use]
    pub fn seconds(seconds: u32, now: i64) -> Validity {
        Validity { from: now - i64::from(seconds / 8).min(3600), until: now + i64::from(seconds) }
    }

    /// From 1970 on, without an end as in RFC 5280, section 4.1.2.5. No wrong clock can shorten it.
    pub const ALWAYS: Validity = Validity { from: 0, until: 253_402_300_799 };

    /// From 2000 to 2100, for simulations with a clock of their own.
    pub const CENTURY: Validity = Validity { from: 946_684_800, until: 4_102_444_800 };
}

pub(crate) fn unix_now() -> i64 {
    Calendar::default().now().likely
}

/// A certificate and its private key, in PEM.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate.
    pub cert: String,
    /// Its private key (PKCS #8). Only its owner may read it.
    pub key: String,
}

/// The private key of a newcomer, which has no certificate yet.
#[derive(Debug)]
pub struct PrivateKey {
    pub(crate) pair: KeyPair,
    own: Presented,
}

impl PrivateKey {
    /// Creates a key. A seed is only for simulations.
    ///
    /// # Errors
    /// [`PkiError::Make`].
    pub fn generate(seed: Option<u64>) -> Result<PrivateKey, PkiError> {
        PrivateKey::of(new_key(seed.map(ChaCha20Rng::seed_from_u64).as_mut())?)
    }

    /// Reads the text of [`PrivateKey::pem`].
    ///
    /// # Errors
    /// [`PkiError::Make`].
    pub fn from_pem(text: &str) -> Result<PrivateKey, PkiError> {
        PrivateKey::of(KeyPair::from_pem(text)?)
    }

    fn of(pair: KeyPair) -> Result<PrivateKey, PkiError> {
        let own = params("Duet newcomer".into(), Validity::CENTURY, None).self_signed(&pair)?;
        let own = Presented::read(own.der().clone()).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        Ok(PrivateKey { pair, own })
    }

    /// Returns the key in PEM. Only its owner may read it.
    #[must_use]
    pub fn pem(&self) -> String {
        self.pair.serialize_pem()
    }

    /// Returns the self-signed certificate that carries the public key.
    #[must_use]
    pub fn certificate(&self) -> &Presented {
        &self.own
    }
}

/// The authority of one cluster.
#[derive(Debug)]
pub struct CertificateAuthority {
    cluster: ClusterName,
    issuer: Issuer<'static, KeyPair>,
    cert: String,
    /// The source of keys and serial numbers. `None` takes them from the system.
    random: Option<ChaCha20Rng>,
}

impl CertificateAuthority {
    /// Creates a new authority.
    ///
    /// # Errors
    /// [`PkiError::Make`].
    pub fn generate(cluster: &ClusterName, validity: Validity) -> Result<Self, PkiError> {
        Self::make(cluster, validity, None)
    }

    /// Creates an authority from a seed. The same seed gives the same authority, which issues the
    /// same certificates in the same order. This is only for tests and simulations, as the seed
    /// reveals all keys.
    ///
    /// # Errors
    /// [`PkiError::Make`].
    pub fn from_seed(cluster: &ClusterName, seed: u64) -> Result<Self, PkiError> {
        Self::make(cluster, Validity::CENTURY, Some(ChaCha20Rng::seed_from_u64(seed)))
    }

    fn make(cluster: &ClusterName, validity: Validity, mut random: Option<ChaCha20Rng>) -> Result<Self, PkiError> {
        let key = new_key(random.as_mut())?;
        let mut params = params(format!("Duet {cluster} authority"), validity, random.as_mut());
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.subject_alt_names = vec![SanType::URI(authority_uri(cluster).try_into()?)];
        let cert = params.self_signed(&key)?.pem();
        Ok(Self { cluster: cluster.clone(), issuer: Issuer::new(params, key), cert, random })
    }

    /// Loads an authority from its certificate and key.
    ///
    /// # Errors
    /// [`PkiError::NotAnAuthority`] if these are not the certificate and key of one authority.
    pub fn load(cert: &str, key: &str) -> Result<Self, PkiError> {
        Self::read(cert, &Source { part: Part::Key, path: None, bytes: key.as_bytes() })
    }

    /// Loads the one of a node's trusted authorities whose key is in a file.
    ///
    /// # Errors
    /// [`PkiError::NotAnAuthority`].
    pub fn of_signer(tls: &Tls, path: &std::path::Path) -> Result<Self, PkiError> {
        let bytes =
            source::read(Part::Key, path).map_err(|error| PkiError::NotAnAuthority { why: error.to_string() })?;
        Self::read(&crate::enrolment::authorities(tls), &Source { part: Part::Key, path: Some(path), bytes: &bytes })
    }

    fn read(cert: &str, key: &Source<'_>) -> Result<Self, PkiError> {
        let not = |why: String| PkiError::NotAnAuthority { why };
        let certificates = Source { part: Part::Authority, path: None, bytes: cert.as_bytes() };
        let certificates = certificates.certificates().map_err(|e| not(e.to_string()))?;
        let keys = key.keys().map_err(|e| not(e.to_string()))?;
        let key = KeyPair::try_from(&keys[0]).map_err(|e| not(format!("key: {e}")))?;
        let all: Vec<_> = certificates.into_iter().map(Presented::read).collect::<Result<_, _>>().map_err(not)?;
        let own = all.iter().find(|one| one.facts.public_key == key.public_key_raw());
        let Presented { der, facts } = own.ok_or_else(|| not("the key does not belong to the certificate".into()))?;
        let cluster = facts.uris.iter().find_map(|uri| uri.strip_prefix("duet://")?.strip_suffix("/authority"));
        let cluster = cluster
            .ok_or_else(|| not("the certificate does not contain the identity duet://CLUSTER/authority".into()))?;
        let cluster = ClusterName::new(cluster).map_err(|e| not(e.to_string()))?;
        let issuer = Issuer::from_ca_cert_der(der, key)?;
        Ok(Self { cluster, issuer, cert: cert.to_owned(), random: None })
    }

    /// Returns the cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the authority's certificate in PEM, which every node and client trusts.
    #[must_use]
    pub fn cert(&self) -> &str {
        &self.cert
    }

    /// Returns the authority's private key in PEM. Its owner can create any certificate.
    #[must_use]
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a key and a certificate for `identity`. The certificate also contains `names`, which
    /// are IP addresses and host names. Duet itself uses only the identity.
    ///
    /// # Errors
    /// [`PkiError`] if the identity belongs to another cluster, or a name is not valid.
    pub fn issue(&mut self, identity: &Identity, validity: Validity, names: &[String]) -> Result<Issued, PkiError> {
        let key = new_key(self.random.as_mut())?;
        let mut params = self.describe(identity, validity, names)?;
        params.serial_number = Some(serial(&[], self.random.as_mut()));
        Ok(Issued { cert: params.signed_by(&key, &self.issuer)?.pem(), key: key.serialize_pem() })
    }

    /// Issues a certificate that renews itself, for the key in another certificate. Returns it in PEM.
    ///
    /// # Errors
    /// Those of [`CertificateAuthority::issue`].
    pub fn certify(
        &self,
        owner: &Presented,
        identity: &Identity,
        validity: Validity,
        names: &[String],
    ) -> Result<String, PkiError> {
        let mut params = self.describe(identity, validity, names)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, RENEWABLE);
        params.serial_number = Some(serial(&owner.key().0[..LINEAGE_BYTES], None));
        Ok(params.signed_by(&SubjectPublicKeyInfo::from_der(&owner.facts.key_info)?, &self.issuer)?.pem())
    }

    /// Returns whether it has issued a certificate, which may have expired.
    #[must_use]
    pub fn has_issued(&self, certificate: &Presented) -> bool {
        is_signed_by(&certificate.der, &self.issuer.key().subject_public_key_info()) == Some(true)
    }

    /// Returns the fingerprint of its key.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.issuer.key().subject_public_key_info())
    }

    fn describe(
        &self,
        identity: &Identity,
        validity: Validity,
        names: &[String],
    ) -> Result<CertificateParams, PkiError> {
        if identity.cluster != self.cluster {
            let theirs = identity.cluster.clone();
            return Err(PkiError::OtherCluster { ours: self.cluster.clone(), theirs });
        }
        let (name, usages) = match &identity.principal {
            Principal::Node(node) => (
                format!("Duet {} node {node}", self.cluster),
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            ),
            Principal::Client { name, .. } => {
                (format!("Duet {} client {name}", self.cluster), vec![ExtendedKeyUsagePurpose::ClientAuth])
            }
        };
        let mut params = params(name, validity, None);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into()?)];
        for name in names {
            params.subject_alt_names.push(match name.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => {
                    let wrong = |_| PkiError::AlternativeName { name: name.clone() };
                    SanType::DnsName(name.as_str().try_into().map_err(wrong)?)
                }
            });
        }
        Ok(params)
    }
}

fn authority_uri(cluster: &ClusterName) -> String {
    format!("duet://{cluster}/authority")
}

fn params(name: String, validity: Validity, random: Option<&mut ChaCha20Rng>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let at = |seconds| OffsetDateTime::UNIX_EPOCH + Duration::seconds(seconds);
    params.not_before = at(validity.from);
    params.not_after = at(validity.until);
    params.serial_number = Some(serial(&[], random));
    params
}

/// Returns a serial number with a beginning, and at least eight random bytes.
fn serial(beginning: &[u8], random: Option<&mut ChaCha20Rng>) -> SerialNumber {
    let mut serial = vec![0; 16.max(beginning.len() + 8)];
    match random {
        Some(random) => random.fill_bytes(&mut serial),
        None => rand::rng().fill_bytes(&mut serial),
    }
    serial[..beginning.len()].copy_from_slice(beginning);
    // A first byte from 0x40 to 0x7f gives serial numbers a fixed length in DER.
    serial[0] = 0x40 | (serial[0] & 0x3f);
    SerialNumber::from_slice(&serial)
}

/// Creates a key. One from a seed is in PKCS #8 version 1 (RFC 8410): a fixed header and 32 random bytes.
fn new_key(random: Option<&mut ChaCha20Rng>) -> Result<KeyPair, rcgen::Error> {
    let Some(random) = random else { return KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256) };
    let mut der = vec![0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    let mut seed = [0u8; 32];
    random.fill_bytes(&mut seed);
    der.extend_from_slice(&seed);
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der), &PKCS_ED25519)
}

#[cfg(test)]
mod tests {
    use duet_proto::{NodeId, Role};

    use super::*;

    fn cluster(name: &str) -> ClusterName {
        ClusterName::new(name).unwrap()
    }

    #[test]
    fn an_authority_survives_its_files() {
        let first = CertificateAuthority::generate(&cluster("c1"), Validity::days(30)).unwrap();
        let mut again = CertificateAuthority::load(first.cert(), &first.key()).unwrap();
        assert_eq!(again.cluster(), &cluster("c1"));
        let identity = Identity::client(cluster("c1"), "ops", Role::Admin).unwrap();
        let issued = again.issue(&identity, Validity::days(1), &["localhost".into(), "::1".into()]).unwrap();
        let tls = crate::Tls::from_pem(first.cert().as_bytes(), issued.cert.as_bytes(), issued.key.as_bytes());
        assert_eq!(tls.unwrap().identity(), &identity);
    }

    #[test]
    fn other_files_are_refused() {
        let mut ca = CertificateAuthority::generate(&cluster("c1"), Validity::days(30)).unwrap();
        let other = CertificateAuthority::generate(&cluster("c1"), Validity::days(30)).unwrap();
        let leaf = ca.issue(&Identity::node(cluster("c1"), NodeId(1)), Validity::days(1), &[]).unwrap();
        for (cert, key) in [(ca.cert(), other.key()), (&leaf.cert, leaf.key.clone()), ("", String::new())] {
            let refused = CertificateAuthority::load(cert, &key);
            assert!(matches!(refused, Err(PkiError::NotAnAuthority { .. })), "{refused:?}");
        }
        let foreign = Identity::node(cluster("c2"), NodeId(1));
        assert!(matches!(ca.issue(&foreign, Validity::days(1), &[]), Err(PkiError::OtherCluster { .. })));
    }

    #[test]
    fn a_seed_gives_the_same_certificates() {
        let make = |seed| {
            let mut ca = CertificateAuthority::from_seed(&cluster("c1"), seed).unwrap();
            let node = ca.issue(&Identity::node(cluster("c1"), NodeId(1)), Validity::CENTURY, &[]).unwrap();
            (ca.cert().to_owned(), node.cert, node.key)
        };
        assert_eq!(make(7), make(7));
        assert_ne!(make(7), make(8));
        assert_eq!(make(7).1.len(), make(8).1.len());
    }
}
