//! A company's own authority: a root, intermediate authorities, and certificates with any names,
//! usages and validity periods.

#![allow(unreachable_pub)]

use duet_transport::{Issued, Tls, TlsError, Validity};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Usage, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ED25519,
    RevokedCertParams, SanType, SerialNumber,
};
use time::OffsetDateTime;

pub const NODE: &str = "duet://c1/node/1";
pub const BOTH: &[Usage] = &[Usage::ServerAuth, Usage::ClientAuth];

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

fn params(name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let at = |seconds| OffsetDateTime::from_unix_timestamp(seconds).unwrap();
    (params.not_before, params.not_after) = (at(validity.from), at(validity.until));
    params
}

fn key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).unwrap()
}

fn authority(name: &str, validity: Validity) -> CertificateParams {
    let mut params = params(name, validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

impl Authority {
    pub fn root(name: &str) -> Authority {
        let (key, params) = (key(), authority(name, Validity::days(3650)));
        let pem = params.self_signed(&key).unwrap().pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    /// An intermediate authority.
    pub fn intermediate(&self, name: &str, validity: Validity) -> Authority {
        self.numbered(name, validity, None)
    }

    /// An intermediate authority whose certificate has a serial number.
    pub fn numbered(&self, name: &str, validity: Validity, serial: Option<u64>) -> Authority {
        let (key, mut params) = (key(), authority(name, validity));
        params.serial_number = serial.map(SerialNumber::from);
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    pub fn issue(&self, uri: &str, usages: &[Usage], validity: Validity) -> Issued {
        self.issue_numbered(uri, usages, validity, None)
    }

    pub fn issue_numbered(&self, uri: &str, usages: &[Usage], validity: Validity, serial: Option<&[u8]>) -> Issued {
        let (key, mut params) = (key(), params("somebody", validity));
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        params.extended_key_usages = usages.to_vec();
        params.serial_number = serial.map(SerialNumber::from_slice);
        Issued { cert: params.signed_by(&key, &self.issuer).unwrap().pem(), key: key.serialize_pem() }
    }

    /// A node's certificate for a month.
    pub fn node(&self) -> Issued {
        self.issue(NODE, BOTH, Validity::days(30))
    }

    pub fn client(&self, name: &str) -> Issued {
        self.issue(&format!("duet://c1/client/{name}"), &[Usage::ClientAuth], Validity::days(30))
    }

    /// A revocation list, in PEM and in DER.
    pub fn revoke(&self, serials: &[&[u8]], until: i64) -> (String, Vec<u8>) {
        let now = OffsetDateTime::now_utc();
        let revoked = |serial: &&[u8]| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: OffsetDateTime::from_unix_timestamp(1_000_000_000).unwrap(),
            next_update: OffsetDateTime::from_unix_timestamp(until).unwrap(),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        (list.pem().unwrap(), list.der().to_vec())
    }
}

pub fn load(ca: &str, cert: &str, key: &str) -> Result<Tls, TlsError> {
    Tls::from_pem(ca.as_bytes(), cert.as_bytes(), key.as_bytes())
}

/// Returns the text of an error.
pub fn refused<T: std::fmt::Debug>(result: Result<T, TlsError>) -> String {
    result.unwrap_err().to_string()
}
