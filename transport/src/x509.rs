//! The fields of a certificate that Duet uses.

use std::net::IpAddr;

use duet_proto::{Present, enrolment::Fingerprint};
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, SubjectPublicKeyInfo, X509Certificate, X509Name};

use crate::{Identity, InvalidIdentity};

/// Longest name in a message, in characters.
const NAME: usize = 100;
/// The organizational unit of a certificate that its cluster renews.
pub(crate) const RENEWABLE: &str = "renewed by Duet";
/// The serial numbers of such certificates begin with so many bytes that depend only on the key.
pub(crate) const LINEAGE_BYTES: usize = 11;

/// The fields of a certificate that Duet uses.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// When it begins to be valid, in seconds since the Unix epoch.
    pub(crate) from: i64,
    /// When it expires, in seconds since the Unix epoch.
    pub(crate) until: i64,
    /// Without leading zeros.
    pub(crate) serial: Vec<u8>,
    pub(crate) uris: Vec<String>,
    /// Its host names and IP addresses.
    pub(crate) hosts: Vec<String>,
    /// Whether its cluster renews it.
    pub(crate) is_renewable: bool,
    /// The bits of the public key.
    pub(crate) public_key: Vec<u8>,
    /// The public key and its algorithm, in DER.
    pub(crate) key_info: Vec<u8>,
    /// The owner's name, in DER.
    pub(crate) subject: Vec<u8>,
    /// The name of the authority that issued it, in DER.
    pub(crate) issuer: Vec<u8>,
    /// The owner's name for people.
    pub(crate) name: String,
    /// The authority's name for people.
    pub(crate) issuer_name: String,
    /// Whether it may issue certificates.
    pub(crate) is_authority: bool,
    /// Whether a server may use it.
    pub(crate) server: bool,
    /// Whether a client may use it.
    pub(crate) client: bool,
}

impl Facts {
    /// Reads a certificate.
    pub(crate) fn read(der: &CertificateDer<'_>) -> Result<Facts, String> {
        // A "trusted certificate" of OpenSSL has more after it.
        let (_, cert) = X509Certificate::from_der(der).map_err(|e| e.to_string())?;
        let names = cert.subject_alternative_name().map_err(|e| e.to_string())?;
        let uris = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        });
        let uris: Vec<_> = uris.collect();
        // A certificate without this extension is for every usage.
        let usages = cert.extended_key_usage().map_err(|e| e.to_string())?.map(|extension| extension.value);
        Ok(Facts {
            from: cert.validity().not_before.timestamp(),
            until: cert.validity().not_after.timestamp(),
            serial: plain(cert.raw_serial()).to_vec(),
            name: match &uris[..] {
                [uri] => uri.chars().take(NAME).collect(),
                _ => readable(cert.subject()),
            },
            uris,
            hosts: names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect(),
            is_renewable: cert.subject().iter_organizational_unit().any(|unit| unit.as_str() == Ok(RENEWABLE)),
            public_key: cert.public_key().subject_public_key.data.to_vec(),
            key_info: cert.public_key().raw.to_vec(),
            subject: cert.subject().as_raw().to_vec(),
            issuer: cert.issuer().as_raw().to_vec(),
            issuer_name: readable(cert.issuer()),
            is_authority: cert.is_ca(),
            server: usages.is_none_or(|usages| usages.server_auth),
            client: usages.is_none_or(|usages| usages.client_auth),
        })
    }

    /// Returns the one identity in it.
    pub(crate) fn identity(&self) -> Result<Identity, InvalidIdentity> {
        match &self.uris[..] {
            [uri] => uri.parse(),
            [] => {
                let why = "the certificate has no URI among its subject alternative names";
                Err(InvalidIdentity { uri: String::new(), why })
            }
            uris => Err(InvalidIdentity { uri: uris.join(" "), why: "a certificate must have exactly one URI" }),
        }
    }

    pub(crate) fn key(&self) -> Fingerprint {
        Fingerprint::of(&self.key_info)
    }

    /// Returns the time at which others check it: the first one that may be the present, and is not before its beginning.
    ///
    /// A renewable certificate is never too new. Its signer has issued it already, so only a wrong clock can make it look so.
    pub(crate) fn checked_at(&self, now: Present) -> i64 {
        let begun = now.earliest.max(self.from);
        if self.is_renewable { begun } else { begun.min(now.latest) }
    }

    /// Returns the time at which its owner checks it. After its expiry, a renewable certificate still gets a successor.
    pub(crate) fn owner_checks_at(&self, now: Present) -> i64 {
        if self.is_renewable { self.from } else { self.checked_at(now) }
    }

    /// Returns whether it is its own issuer, as the root of an authority is.
    pub(crate) fn is_root(&self) -> bool {
        self.subject == self.issuer
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).into()),
        GeneralName::IPAddress(bytes) => {
            let short = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            Some(short.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}

/// Returns whether a key signed a certificate. `None` if the algorithm is not supported.
pub(crate) fn is_signed_by(der: &CertificateDer<'_>, key_info: &[u8]) -> Option<bool> {
    let (_, cert) = X509Certificate::from_der(der).ok()?;
    let (_, key) = SubjectPublicKeyInfo::from_der(key_info).ok()?;
    match cert.verify_signature(Some(&key)) {
        Ok(()) => Some(true),
        Err(x509_parser::error::X509Error::SignatureVerificationError) => Some(false),
        Err(_) => None,
    }
}

/// Returns a name for people: the common name, or all of it if there is none.
pub(crate) fn readable(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().find_map(|name| name.as_str().ok().map(str::to_owned));
    common.unwrap_or_else(|| name.to_string()).chars().take(NAME).collect()
}

/// Returns a serial number without leading zeros: DER and people put different ones.
pub(crate) fn plain(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}
