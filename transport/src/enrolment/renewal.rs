//! The successor of a certificate, in memory and in its file. The key stays, so one rename replaces the pair.

use std::{fs, io};

use super::{Access, Presented, replace_file};
use crate::{Tls, TlsError, source::to_pem};

/// Returns the authorities that a node or client trusts, in PEM.
#[must_use]
pub fn authorities(tls: &Tls) -> String {
    tls.inner.authorities.certificates.iter().map(to_pem).collect()
}

/// Returns the same key and authorities with another certificate.
///
/// # Errors
/// If they do not belong together, or the certificate has another identity.
pub fn with_certificate(tls: &Tls, certificate: &str) -> Result<Tls, TlsError> {
    let key = tls.inner.key.secret_der();
    let mut new = Tls::from_pem_by(tls.calendar().clone(), authorities(tls).as_bytes(), certificate.as_bytes(), key)?;
    if new.identity() != tls.identity() {
        return Err(TlsError::WrongClient {
            expected: tls.identity().to_string(),
            found: new.identity().to_string(),
        });
    }
    new.file.clone_from(&tls.file);
    new.revoking(tls.revoked().clone())
}

/// Writes a certificate to the file of its predecessor.
///
/// # Errors
/// If there is no such file, if it cannot be replaced, or if it has got the certificate of another key meanwhile.
pub fn store(tls: &Tls) -> io::Result<()> {
    let path = tls.file.as_deref().ok_or_else(|| io::Error::other("the certificate has no file of its own"))?;
    let new = Presented::of(tls);
    let replace = || {
        if Presented::parse(&fs::read(path)?).is_ok_and(|found| found.iter().all(|old| old.key() != new.key())) {
            return Err(io::Error::other("it has the certificate of another key"));
        }
        replace_file(path, to_pem(&new.der).as_bytes(), Access::PUBLIC)
    };
    replace().map_err(|error| io::Error::new(error.kind(), format!("cannot replace {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use duet_proto::Role;

    use super::*;
    use crate::{Calendar, CertificateAuthority, Identity, PrivateKey, Revoked, Validity};

    const LONG_AGO: Validity = Validity { from: 1_000_000_000, until: 1_000_000_060 };

    fn authority(seed: u64) -> CertificateAuthority {
        CertificateAuthority::from_seed(&"prod".parse().unwrap(), seed).unwrap()
    }

    fn certificate(key: &PrivateKey, role: Role, validity: Validity) -> String {
        let identity = Identity::client("prod".parse().unwrap(), "ada", role).unwrap();
        authority(1).certify(key.certificate(), &identity, validity, &[]).unwrap()
    }

    fn expired(key: &PrivateKey) -> Tls {
        let own = certificate(key, Role::Client, LONG_AGO);
        Tls::from_pem(authority(1).cert().as_bytes(), own.as_bytes(), key.pem().as_bytes()).unwrap()
    }

    #[test]
    fn an_expired_certificate_gets_a_successor_with_its_identity_from_its_authority() {
        let key = PrivateKey::generate(None).unwrap();
        let old = Presented::of(&expired(&key));
        assert!(
            old.is_due(Calendar::default().now()) && authority(1).has_issued(&old) && !authority(2).has_issued(&old)
        );

        let successor = |role| with_certificate(&expired(&key), &certificate(&key, role, Validity::days(1)));
        assert!(!Presented::of(&successor(Role::Client).unwrap()).is_due(Calendar::default().now()));
        assert!(successor(Role::Admin).is_err());
    }

    #[test]
    fn a_certificate_from_the_future_can_be_used_and_is_due() {
        let key = PrivateKey::generate(None).unwrap();
        let now = Calendar::default().now();
        let ahead = certificate(&key, Role::Client, Validity::seconds(3600, now.likely + 50 * 86_400));
        assert!(Presented::of(&with_certificate(&expired(&key), &ahead).unwrap()).is_due(now));
    }

    #[test]
    fn a_list_revokes_all_certificates_of_a_key() {
        let key = PrivateKey::generate(None).unwrap();
        let list = Revoked::parse(certificate(&key, Role::Client, Validity::days(1)).as_bytes()).unwrap();
        assert!(expired(&key).revoking(list.clone()).is_err());
        assert!(expired(&PrivateKey::generate(None).unwrap()).revoking(list).is_ok());
    }

    #[test]
    fn a_file_that_has_the_key_is_never_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let [ca, both] = ["ca", "both"].map(|name| folder.path().join(name));
        let key = PrivateKey::generate(None).unwrap();
        fs::write(&ca, authority(1).cert()).unwrap();
        fs::write(&both, certificate(&key, Role::Client, LONG_AGO) + &key.pem()).unwrap();

        assert!(store(&Tls::load(&ca, &both, &both).unwrap()).is_err());
        assert!(Tls::load(&ca, &both, &both).is_ok());
    }
}
