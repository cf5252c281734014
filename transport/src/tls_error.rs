//! Reasons why certificates cannot be used.

use duet_proto::ClusterName;
use jiff::Timestamp;

use crate::InvalidIdentity;

/// One of the files that a member of a cluster needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The authority's certificate.
    Authority,
    /// The member's own certificate.
    Certificate,
    /// Its private key.
    Key,
    /// The list of revoked certificates.
    Revoked,
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Part::Authority => "CA certificate",
            Part::Certificate => "certificate",
            Part::Key => "private key",
            Part::Revoked => "list of revoked certificates",
        })
    }
}

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{part} {path}: {source}{}", permission(.path, .source))]
    Read {
        /// The purpose of the file.
        part: Part,
        /// The file.
        path: String,
        /// The error of the system.
        source: std::io::Error,
    },
    /// A file does not contain what it should.
    #[error("the {part} cannot be used: {why}")]
    Invalid {
        /// The purpose of the file.
        part: Part,
        /// The file, the cause, and the command that helps.
        why: String,
    },
    /// A certificate outside its validity period.
    #[error("the {part} {}", validity(*.from, *.until, *.now))]
    NotNow {
        /// Whose certificate it is.
        part: Part,
        /// The beginning of the period, in seconds since the Unix epoch.
        from: i64,
        /// The end of the period, in seconds since the Unix epoch.
        until: i64,
        /// The current time, in seconds since the Unix epoch.
        now: i64,
    },
    /// An intermediate authority outside its validity period.
    #[error("the intermediate authority {name:?} in the certificate's file {}", validity(*.from, *.until, *.now))]
    IntermediateNotNow {
        /// The name of the authority.
        name: String,
        /// The beginning of the period, in seconds since the Unix epoch.
        from: i64,
        /// The end of the period, in seconds since the Unix epoch.
        until: i64,
        /// The current time, in seconds since the Unix epoch.
        now: i64,
    },
    /// The certificate names no member of a Duet cluster.
    #[error(transparent)]
    Identity(#[from] InvalidIdentity),
    /// The certificate was not issued by the authority.
    #[error("the certificate was not issued by the configured authority: {why}")]
    OtherAuthority {
        /// The missing certificate, and the command that adds it.
        why: String,
    },
    /// The certificate, or an authority in its chain, lacks an extended key usage.
    #[error("the certificate {name:?} lacks the extended key usage {usage}, so {}", usage_advice(.usage, *.is_node))]
    MissingUsage {
        /// The certificate that lacks it.
        name: String,
        /// The usage: `serverAuth` or `clientAuth`.
        usage: &'static str,
        /// Whether a node needs the certificate, which is server and client, or a client.
        is_node: bool,
    },
    /// The key belongs to another certificate.
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
    /// The certificate itself is revoked.
    #[error("the certificate has been revoked: it is in the list of revoked certificates")]
    Revoked,
    /// The certificate belongs to another client than the one before.
    #[error("the new certificate is for {found}, but the previous one was for {expected}")]
    WrongClient {
        /// The client of the certificate before.
        expected: String,
        /// The client of this certificate.
        found: String,
    },
    /// The certificate belongs to another cluster.
    #[error("the certificate belongs to cluster {found}, but this is cluster {expected}")]
    WrongCluster {
        /// The expected cluster.
        expected: ClusterName,
        /// The cluster in the certificate.
        found: ClusterName,
    },
}

impl TlsError {
    /// Returns the part whose file the message does not name, so that a caller can add it. Errors
    /// of [`Tls::load`](crate::Tls::load) name the file where they can.
    #[must_use]
    pub fn unnamed_file(&self) -> Option<Part> {
        match self {
            TlsError::Read { .. } | TlsError::Invalid { .. } | TlsError::OtherAuthority { .. } => None,
            TlsError::NotNow { part, .. } => Some(*part),
            TlsError::KeyMismatch => Some(Part::Key),
            _ => Some(Part::Certificate),
        }
    }
}

fn permission(path: &str, error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => format!(". `namei -l {path}` shows who may read it"),
        _ => String::new(),
    }
}

fn usage_advice(usage: &str, is_node: bool) -> String {
    let (consequence, needed) = match (is_node, usage) {
        (true, "serverAuth") => ("no client or other node could connect to this node", "serverAuth, clientAuth"),
        (true, _) => ("this node could not connect to the others", "serverAuth, clientAuth"),
        (false, _) => ("no node would accept it", "clientAuth"),
    };
    format!(
        "{consequence}. Issue it again with this line in the extension file of openssl: extendedKeyUsage = {needed}"
    )
}

fn validity(from: i64, until: i64, now: i64) -> String {
    let (from, until, now, early) = (date(from), date(until), date(now), now < from);
    if early {
        format!("is not valid before {from}, and it is {now} now. Is the clock right?")
    } else {
        format!("expired at {until}, and it is {now} now. Issue another one")
    }
}

/// Returns a time in seconds since the Unix epoch as a date (RFC 3339, UTC).
pub(crate) fn date(seconds: i64) -> String {
    Timestamp::from_second(seconds).map_or_else(|_| format!("second {seconds}"), |at| at.to_string())
}
