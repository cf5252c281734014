//! The keys that the cluster has revoked, and the certificates in `tls.revoked`. All ports of a node share them.

use std::collections::BTreeSet;

use duet_proto::enrolment::Fingerprint;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use crate::{Tls, x509::Facts};

/// The keys of [`Endpoint::refuse_keys`](crate::Endpoint::refuse_keys), and the endpoint's revoked certificates. A clone sees
/// later changes.
#[derive(Clone, Debug)]
pub struct RefusedKeys(watch::Sender<Refused>);

#[derive(Debug)]
struct Refused {
    keys: BTreeSet<Fingerprint>,
    tls: Tls,
}

impl RefusedKeys {
    pub(crate) fn new(tls: Tls) -> RefusedKeys {
        RefusedKeys(watch::Sender::new(Refused { keys: BTreeSet::new(), tls }))
    }

    /// Returns whether a client with these certificates is refused. Its own comes first.
    #[must_use]
    pub fn refuses(&self, chain: &[CertificateDer<'static>]) -> bool {
        read(chain).is_none_or(|chain| self.0.borrow().refuses(&chain))
    }

    /// Waits until a client with these certificates is refused.
    pub async fn wait_for(&self, chain: &[CertificateDer<'static>]) {
        let Some(chain) = read(chain) else { return };
        // The channel cannot close, because `self` is a sender.
        self.0.subscribe().wait_for(|refused| refused.refuses(&chain)).await.ok();
    }

    pub(crate) fn contains(&self, key: Fingerprint) -> bool {
        self.0.borrow().keys.contains(&key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().keys.is_empty()
    }

    /// Returns whether the keys have changed.
    pub(crate) fn replace(&self, new: BTreeSet<Fingerprint>) -> bool {
        self.0.send_if_modified(|refused| std::mem::replace(&mut refused.keys, new) != refused.keys)
    }

    pub(crate) fn renew(&self, tls: Tls) {
        self.0.send_modify(|refused| refused.tls = tls);
    }
}

/// Returns `None` if a certificate cannot be read. It might be a revoked one.
fn read(chain: &[CertificateDer<'static>]) -> Option<Vec<Facts>> {
    chain.iter().map(|certificate| Facts::read(certificate).ok()).collect()
}

impl Refused {
    fn refuses(&self, chain: &[Facts]) -> bool {
        let Some(own) = chain.first() else { return false };
        let revoked = self.tls.revoked();
        let is_of_cluster = self.tls.inner.chain.facts.iter().any(|ours| ours.issuer == own.issuer);
        self.keys.contains(&own.key())
            || if is_of_cluster { revoked.holds(chain) } else { revoked.holds_foreign(chain) }
    }
}
