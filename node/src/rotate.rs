//! Replaces the certificates of a running node when their files change.
//!
//! The files are read every few seconds, and at once on SIGHUP. Valid certificates replace those in
//! use. Invalid ones change nothing and are tried again, because their validity may not have begun
//! yet. Files are replaced one after the other, so a certificate may be beside another one's key
//! for a moment. An error is therefore reported only if the next check finds it, too.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use duet_transport::{Calendar, Tls};
use tokio::time::Instant;

use crate::{
    Node,
    config::{Resolved, TlsFiles},
    daemon::{CertificateError, certificates},
};

/// The time between two checks of the files.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two warnings about a certificate that expires soon.
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The contents of the files, or `None` if a file could not be read.
type Contents = Vec<Option<Vec<u8>>>;

/// Checks the files, and remembers what it has used and reported.
pub(crate) struct Rotation {
    config: Resolved,
    /// The certificates in use.
    tls: Tls,
    /// The contents of the files from which they were read.
    known: Contents,
    /// The contents at the last check, if they were invalid.
    invalid: Option<Contents>,
    /// The last invalid contents that were reported.
    reported: Option<Contents>,
    warned: Option<Instant>,
}

impl Rotation {
    /// Reads the certificates for the start of a node. The first check notices all later changes of
    /// the files, however long the start takes.
    pub(crate) fn begin(config: Resolved, calendar: Calendar) -> Result<(Rotation, Tls), CertificateError> {
        let known = contents(&config.tls);
        let tls = certificates(&config, calendar)?;
        log_remarks(&tls);
        Ok((Rotation { config, tls: tls.clone(), known, invalid: None, reported: None, warned: None }, tls))
    }

    /// Uses the certificates in the files if they have changed and are valid. Invalid ones are
    /// tried again each time, because their validity may not have begun yet.
    pub(crate) fn check(&mut self, node: &Node) {
        let now = contents(&self.config.tls);
        if now != self.known || self.invalid.is_some() || self.tls.is_outdated() {
            self.use_files(now, node, false);
        }
        self.warn(node);
    }

    /// Reads the files that a new configuration names, even if they have not changed.
    pub(crate) fn reload(&mut self, config: Resolved, node: &Node) {
        self.config = config;
        self.use_files(contents(&self.config.tls), node, true);
        self.warned = None;
        self.warn(node);
    }

    /// Uses the certificates in the files. Invalid ones are reported once: at once if `at_once` is
    /// set, otherwise at the second check.
    fn use_files(&mut self, now: Contents, node: &Node, at_once: bool) {
        match load(&self.config, node) {
            Ok(tls) => (self.tls, self.known, self.invalid, self.reported) = (tls, now, None, None),
            Err(why) => {
                let is_second = self.invalid.as_ref() == Some(&now) && self.reported.as_ref() != Some(&now);
                if at_once || is_second {
                    refuse(node, &why);
                    self.reported = Some(now.clone());
                }
                self.invalid = Some(now);
            }
        }
    }

    fn warn(&mut self, node: &Node) {
        if self.warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        for warning in node.certificates().warnings() {
            self.warned = Some(Instant::now());
            tracing::warn!(
                "{warning}; replace its file with a new certificate, which takes effect without a restart"
            );
        }
    }
}

fn load(config: &Resolved, node: &Node) -> Result<Tls, String> {
    let tls = certificates(config, node.calendar()).map_err(|error: CertificateError| error.to_string())?;
    node.renew(&tls).map_err(|error| error.to_string())?;
    let revoked = tls.revoked().len();
    let expires_unix_s = tls.expires();
    log_remarks(&tls);
    tracing::info!(identity = %tls.identity(), expires_unix_s, revoked, "loaded the certificates from their files");
    Ok(tls)
}

/// Warns of entries in the list of revoked certificates that may not mean what their author thinks.
fn log_remarks(tls: &Tls) {
    for remark in tls.revoked().remarks() {
        tracing::warn!("{remark}");
    }
}

fn refuse(node: &Node, why: &str) {
    node.certificates().refused(why.to_owned());
    tracing::error!(why, "the certificates in the files cannot be used; the node keeps the previous ones");
}

fn contents(files: &TlsFiles) -> Contents {
    let TlsFiles { ca, cert, key, revoked, origin: _ } = files;
    let paths: [Option<&PathBuf>; 4] = [Some(ca), Some(cert), Some(key), revoked.as_ref()];
    paths.into_iter().flatten().map(|path| read(path).ok()).collect()
}

/// Reads a file, up to 32 MiB. None of these files is as large.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(32 << 20).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs, net::SocketAddr, sync::Arc};

    use duet_proto::{ClusterName, NodeId};
    use duet_store::{Committer, SystemClock, memory::MemoryStore};
    use duet_transport::{CertificateAuthority, Identity, Validity, sim::SimNet};
    use tempfile::TempDir;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::Parts;

    const USED: &str = "duet_certificate_renewals_total{outcome=\"used\"} ";
    const REFUSED: &str = "duet_certificate_renewals_total{outcome=\"refused\"} ";

    /// The files of a node's certificates.
    struct Files {
        dir: TempDir,
        ca: CertificateAuthority,
        config: Resolved,
    }

    impl Files {
        fn new() -> Files {
            let cluster = ClusterName::new("c1").unwrap();
            let ca = CertificateAuthority::generate(&cluster, Validity::days(9)).unwrap();
            let dir = tempfile::tempdir().unwrap();
            let path = |name| dir.path().join(name);
            let listen: SocketAddr = "127.0.0.1:7400".parse().unwrap();
            let founders = BTreeMap::from([(NodeId(1), listen.to_string())]);
            let mut config = Resolved::in_memory(NodeId(1), cluster, listen, founders);
            let ca_file = path("ca");
            let cert = path("cert");
            let key = path("key");
            let revoked = Some(path("revoked"));
            config.tls = TlsFiles { ca: ca_file, cert, key, revoked, origin: String::new() };
            let mut files = Files { dir, ca, config };
            files.write("ca", files.ca.cert());
            files.write("revoked", "");
            files.certify(Validity::days(1));
            files
        }

        fn write(&self, name: &str, text: &str) {
            fs::write(self.dir.path().join(name), text).unwrap();
        }

        fn certify(&mut self, validity: Validity) {
            let me = Identity::node(self.config.cluster.clone(), self.config.node);
            let issued = self.ca.issue(&me, validity, &[]).unwrap();
            self.write("cert", &issued.cert);
            self.write("key", &issued.key);
        }

        async fn start(&self, tls: Tls) -> Node {
            let store = MemoryStore::new();
            let parts = Parts {
                store: store.clone(),
                committer: Committer::start_task(store, || Duration::ZERO),
                network: Arc::new(SimNet::new(1).host(self.config.listen.ip())),
                wall: Arc::new(SystemClock),
                tls,
                site_tls: None,
                seed: Some(1),
                log_piece_bytes: None,
                drivers: None,
                offload: None,
                build: duet_proto::Build::new("test"),
                planted: None,
            };
            Node::start(self.config.clone(), parts).await.unwrap()
        }
    }

    /// Returns a validity period that begins in a moment.
    fn soon() -> Validity {
        let Validity { from, until } = Validity::days(1);
        Validity { from: from + 3600 + 2, until }
    }

    async fn count(node: &Node, metric: &str) -> u32 {
        let text = node.metrics().await.unwrap();
        text.lines().find_map(|line| line.strip_prefix(metric)).unwrap().parse().unwrap()
    }

    async fn check_until_used(rotation: &mut Rotation, node: &Node) {
        let used = async {
            while count(node, USED).await == 0 {
                rotation.check(node);
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(60), used).await.expect("the certificates are not used within a minute");
    }

    #[tokio::test]
    async fn changes_during_the_start_are_noticed() {
        let files = Files::new();
        let (mut rotation, tls) = Rotation::begin(files.config.clone(), Calendar::default()).unwrap();
        files.write("revoked", "4f1a");
        let node = files.start(tls).await;
        rotation.check(&node);
        assert_eq!(node.certificates().status().revoked, 1);
        node.kill();
    }

    #[tokio::test]
    async fn a_certificate_is_used_once_it_is_valid() {
        let mut files = Files::new();
        let (mut rotation, tls) = Rotation::begin(files.config.clone(), Calendar::default()).unwrap();
        let node = files.start(tls).await;
        files.certify(soon());
        (0..3).for_each(|_| rotation.check(&node));
        assert!(node.certificates().status().fault.is_some());
        check_until_used(&mut rotation, &node).await;
        assert_eq!(node.certificates().status().fault, None);
        assert_eq!(count(&node, REFUSED).await, 1, "the refusal is counted once");
        node.kill();
    }

    #[tokio::test]
    async fn an_authority_is_trusted_once_it_is_valid() {
        let files = Files::new();
        let next = CertificateAuthority::generate(&files.config.cluster, soon()).unwrap();
        files.write("ca", &format!("{}{}", files.ca.cert(), next.cert()));
        let (mut rotation, tls) = Rotation::begin(files.config.clone(), Calendar::default()).unwrap();
        let node = files.start(tls).await;
        rotation.check(&node);
        assert_eq!(count(&node, USED).await, 0);
        check_until_used(&mut rotation, &node).await;
        rotation.check(&node);
        assert_eq!(count(&node, USED).await, 1, "the certificates are loaded once");
        node.kill();
    }
}
