//! The files of a certificate authority, and of the certificates that it issues.
//!
//! Only their owner can read the key files. No existing file is overwritten unasked, because a lost
//! authority would make all its certificates useless.

use std::{
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use duet_proto::{ClusterName, NodeId, Role};
use duet_transport::{
    CertificateAuthority, Identity, Tls, Validity,
    enrolment::{Access, Presented, replace_file},
};

use crate::{
    failure::{Failure, about},
    output::{left, say},
};

const DAY_S: i64 = 24 * 3600;

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whom {
    /// A node, with its host names and addresses.
    Node(NodeId, Vec<String>),
    /// A client, with its name and role.
    Client(String, Role),
}

/// The files of a new certificate.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Written {
    /// The identity in the certificate.
    pub identity: String,
    /// The certificate.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The end of the certificate, in milliseconds since 1970.
    pub expires_ms: u64,
}

/// Refuses a machine whose clock was never set.
///
/// # Errors
/// The time that the clock shows.
pub fn check_clock() -> Result<(), Failure> {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    if duet_proto::Present::is_set(now_ms) {
        return Ok(());
    }
    let shown = duet_proto::readable::moment(now_ms);
    Err(Failure::failed(format!("the clock of this machine shows {shown}; set it, and repeat this command")))
}

/// Creates an authority: `dir/ca.pem` and `dir/ca.key`.
///
/// # Errors
/// If the files exist or cannot be written.
pub fn init(dir: &Path, cluster: &ClusterName, days: u32) -> Result<Written, Failure> {
    check_clock()?;
    let validity = Validity::days(days);
    let authority = CertificateAuthority::generate(cluster, validity).map_err(failed)?;
    fs::create_dir_all(dir).map_err(about(dir))?;
    let written = Written::at(&dir.join("ca"), format!("duet://{cluster}/authority"), validity);
    written.check_free("a new authority needs another --dir")?;
    written.create(authority.cert(), &authority.key())
}

/// Loads the authority in a folder.
pub fn authority(dir: &Path) -> Result<CertificateAuthority, Failure> {
    let read = |name: &str| {
        let path = dir.join(name);
        fs::read_to_string(&path).map_err(about(&path))
    };
    CertificateAuthority::load(&read("ca.pem")?, &read("ca.key")?).map_err(failed)
}

/// Issues a certificate by the authority in `dir`: `out.pem` and `out.key`.
///
/// # Errors
/// If the authority is missing, a name is invalid, or a file exists that it may not `replace`.
pub fn issue(dir: &Path, whom: &Whom, days: u32, out: &Path, replace: bool) -> Result<Written, Failure> {
    let mut authority = authority(dir)?;
    let cluster = authority.cluster().clone();
    let (identity, names) = match whom {
        Whom::Node(NodeId(0), _) => return Err(Failure::usage("the node id must be 1 or higher")),
        Whom::Node(node, names) => (Identity::node(cluster, *node), names.as_slice()),
        Whom::Client(name, role) => {
            let identity = Identity::client(cluster, name, *role).map_err(|e| Failure::usage(e.to_string()))?;
            (identity, &[][..])
        }
    };
    check_clock()?;
    let validity = Validity::days(days);
    let issued = authority.issue(&identity, validity, names).map_err(failed)?;
    // A certificate is useless after its authority has expired. An expired authority makes this
    // fail.
    let tls = Tls::from_pem(authority.cert().as_bytes(), issued.cert.as_bytes(), issued.key.as_bytes());
    let early = validity.until - tls.map_err(failed)?.authority_expires();
    if early >= DAY_S {
        let left = left(i64::from(days) * DAY_S - early);
        say(format!(
            "the certificate can be used for only {left} instead of {days} days, because its authority expires then"
        ));
    }

    let written = Written::at(out, identity.to_string(), validity);
    if !replace {
        written.check_free("to renew a certificate under its name, add --replace")?;
        return written.create(&issued.cert, &issued.key);
    }
    let old = Presented::parse(&fs::read(&written.cert).unwrap_or_default()).unwrap_or_default();
    if old.first().and_then(Presented::identity) != Some(identity) {
        written.check_free("--replace replaces only a certificate with the same identity")?;
    }
    replace_file(&written.key, issued.key.as_bytes(), Access::PRIVATE).map_err(about(&written.key))?;
    replace_file(&written.cert, issued.cert.as_bytes(), Access::PUBLIC).map_err(about(&written.cert))?;
    Ok(written)
}

impl Written {
    fn at(out: &Path, identity: String, validity: Validity) -> Written {
        let with = |extension: &str| {
            let mut path = out.as_os_str().to_owned();
            path.push(extension);
            PathBuf::from(path)
        };
        Written { identity, cert: with(".pem"), key: with(".key"), expires_ms: validity.until as u64 * 1000 }
    }

    fn check_free(&self, advice: &str) -> Result<(), Failure> {
        let taken = [&self.key, &self.cert].into_iter().find(|path| path.exists());
        taken.map_or(Ok(()), |path| Err(failed(format!("{} exists already; {advice}", path.display()))))
    }

    fn create(self, cert: &str, key: &str) -> Result<Written, Failure> {
        create(&self.key, key, crate::files::PRIVATE)?;
        // A key without its certificate would stop the next attempt, or be used with another
        // certificate.
        create(&self.cert, cert, crate::files::PUBLIC).inspect_err(|_| drop(fs::remove_file(&self.key)))?;
        Ok(self)
    }
}

/// Writes a new file. Removes it again if that fails halfway.
fn create(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(about(path))?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(path))).map_err(about(path))
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::failed(error.to_string())
}
