//! The certificates of the listeners. They can be replaced while connections are open.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use duet_transport::{WebClients, WebTls};
use parking_lot::RwLock;
use rustls_pki_types::CertificateDer;

pub use duet_transport::TlsError;

/// The files of a listener's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate with its intermediate ones.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The certificates that clients may show.
    pub clients: WebClients,
}

impl TlsFiles {
    fn load(&self, protocols: &[&[u8]]) -> Result<WebTls, TlsError> {
        WebTls::load(&self.cert, &self.key, &self.clients, protocols)
    }

    /// Returns the times at which the files were written.
    fn written(&self) -> Vec<Option<SystemTime>> {
        let WebClients { required, cluster_authorities, .. } = &self.clients;
        let files = [Some(&self.cert), Some(&self.key), required.as_ref(), Some(cluster_authorities)];
        files.into_iter().flatten().map(|path| path.metadata().and_then(|data| data.modified()).ok()).collect()
    }
}

/// The certificates in use.
#[derive(Debug)]
pub(crate) struct Certificates {
    files: TlsFiles,
    /// The service, for messages.
    section: &'static str,
    protocols: &'static [&'static [u8]],
    current: RwLock<Loaded>,
}

#[derive(Clone, Debug)]
struct Loaded {
    tls: Arc<WebTls>,
    written: Vec<Option<SystemTime>>,
}

impl Certificates {
    pub(crate) fn load(
        files: TlsFiles,
        section: &'static str,
        protocols: &'static [&'static [u8]],
    ) -> Result<Certificates, TlsError> {
        let written = files.written();
        let tls = Arc::new(files.load(protocols)?);
        Ok(Certificates { files, section, protocols, current: RwLock::new(Loaded { tls, written }) })
    }

    pub(crate) fn current(&self) -> Arc<WebTls> {
        self.current.read().tls.clone()
    }

    /// Reads the files again if they were written since the last time.
    pub(crate) fn look(&self) {
        let written = self.files.written();
        let mut current = self.current.write();
        if current.written == written {
            return;
        }
        let section = self.section;
        match self.files.load(self.protocols).and_then(|tls| tls.check_period().map(|()| tls)) {
            Ok(tls) => {
                *current = Loaded { tls: Arc::new(tls), written };
                tracing::info!("loaded the new certificates for clients of {section}");
            }
            Err(error) => {
                // The clock may be wrong, so the next look tries again.
                if !matches!(error, TlsError::NotNow { .. }) {
                    current.written = written;
                }
                tracing::error!(%error, "the new certificates for clients of {section} cannot be used; the old ones stay in use");
            }
        }
    }

    /// Returns whether a client that connected with these certificates may stay.
    pub(crate) fn accept(&self, certificates: &[CertificateDer<'_>]) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        self.current().accepts(certificates, now)
    }
}
