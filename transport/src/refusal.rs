//! The reasons for which a connection is refused or closed, with their codes on the wire and their
//! names in the metrics.

use std::fmt;

use quinn::{ConnectionError, VarInt};

macro_rules! refusals {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $label:literal, $text:literal;)*) => {
        /// The reason for which a connection is refused or closed. The numbers are QUIC application
        /// error codes. Those from 256 on stand for errors of TLS, and are never sent.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Refusal { $($(#[$doc])* $name = $code,)* }

        impl Refusal {
            /// All reasons.
            pub const ALL: &[Refusal] = &[$(Refusal::$name,)*];

            /// Returns a short name for metrics.
            #[must_use]
            pub fn label(self) -> &'static str {
                match self { $(Refusal::$name => $label,)* }
            }
        }

        impl fmt::Display for Refusal {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Refusal::$name => $text,)* })
            }
        }
    };
}

refusals! {
    /// The connection ended normally.
    Done = 0, "done", "closed normally";
    /// The certificate is of another cluster.
    WrongCluster = 1, "wrong_cluster", "the certificate belongs to another cluster";
    /// A client used the protocol of nodes, or a node that of clients.
    WrongRole = 2, "wrong_role", "the certificate has the wrong role: nodes need certificates for nodes";
    /// The sender claims to be another node than its certificate says.
    ClaimedId = 3, "claimed_id", "the node id differs from the one in the certificate";
    /// The two sides have no protocol version in common.
    Version = 4, "version", "the two sides have no protocol version in common; clients and nodes both need release 0.4.0 or later";
    /// A message cannot be read.
    Malformed = 5, "malformed", "the other side sent a malformed message";
    /// A frame is larger than the limit.
    TooLarge = 6, "too_large", "a frame is larger than the limit";
    /// There are too many connections.
    TooMany = 7, "too_many", "too many connections";
    /// The client does not read its answers.
    TooSlow = 8, "too_slow", "the client did not read its answers in time";
    /// The connection has reached its greatest age.
    Aged = 9, "aged", "the connection has reached its greatest age";
    /// The same peer has opened a newer connection.
    Replaced = 10, "replaced", "a newer connection of the same node has replaced it";
    /// The node is stopping.
    Stopping = 11, "stopping", "the node is stopping";
    /// The certificate contains no Duet identity.
    NoIdentity = 12, "no_identity", "the certificate does not contain a Duet identity";
    /// The handshake or the greeting took too long.
    Timeout = 13, "timeout", "no answer in time";
    /// Another node than the expected one has answered.
    WrongNode = 14, "wrong_node", "another node than the expected one has answered";
    /// The certificate is on the list of revoked ones.
    Revoked = 15, "revoked", "the certificate was revoked";
    /// The build of one side does not support the feature level of the cluster.
    Outdated = 16, "outdated", "the build does not support the cluster's feature level";
    /// Another process with the identity of this node is running.
    Copied = 17, "copied", "another process with the identity of this node is running";
    /// The disk of the node lacks data that the node had stored before.
    Behind = 18, "behind", "the disk of the node lacks data that the node had stored before";
    /// An operator has removed the node, or declared it lost.
    Lost = 19, "lost", "the node was removed or declared lost, and the cluster has continued without it";
    /// The node has learned of a recovery, of which its next greeting tells.
    Recovered = 20, "recovered", "the cluster was recovered; connect again";
    /// The node belongs to another cluster with the same name.
    OtherFounding = 21, "other_founding", "the node belongs to another cluster with the same name; stop the nodes of the earlier one";
    /// The catalog of the node lacks another node that it should have.
    Diverged = 22, "diverged", "the node runs without a node that has joined it earlier, as after a return to an old copy of its disk";
    /// The other side presented no certificate.
    NoCertificate = 256, "no_certificate", "the other side has no certificate";
    /// The certificate was issued by another authority.
    UnknownAuthority = 257, "unknown_authority", "the certificate was issued by another authority";
    /// The certificate is no longer, or not yet, valid.
    Expired = 258, "expired", "the certificate has expired or is not valid yet; check its validity and the clock";
    /// Any other failure of the TLS handshake.
    Handshake = 259, "handshake", "the TLS handshake failed; check the certificates on both sides";
    /// One side has left during the handshake or the greeting.
    Interrupted = 260, "interrupted", "the connection ended during the handshake; the other side may be stopping or busy";
}

impl Refusal {
    pub(crate) fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }

    pub(crate) fn close(self, connection: &quinn::Connection) {
        connection.close(self.code(), self.to_string().as_bytes());
    }

    /// Returns the reason that one side gave for the end of a connection. `None` if the other side
    /// fell silent.
    #[must_use]
    pub fn of(error: &ConnectionError) -> Option<Refusal> {
        let code = match error {
            ConnectionError::ApplicationClosed(close) => {
                let code = close.error_code.into_inner();
                return Refusal::ALL.iter().copied().find(|r| *r as u64 == code && code < 256);
            }
            ConnectionError::TransportError(error) => error.code,
            ConnectionError::ConnectionClosed(close) => close.error_code,
            _ => return None,
        };
        // TLS alerts travel as QUIC errors 0x100 + alert (RFC 9001, section 4.8).
        Some(match u64::from(code) {
            0x174 => Refusal::NoCertificate,
            // unknown_ca, or decrypt_error: an authority of the same name, but with another key.
            0x130 | 0x133 => Refusal::UnknownAuthority,
            0x12d => Refusal::Expired,
            0x100..=0x1ff => Refusal::Handshake,
            // The errors of QUIC itself say nothing about certificates. The other side has left, is stopping, or was paused.
            _ => Refusal::Interrupted,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_side_that_leaves_during_the_handshake_is_no_fault_of_certificates() {
        let closed = |error_code| {
            Refusal::of(&ConnectionError::ConnectionClosed(quinn::ConnectionClose {
                error_code,
                frame_type: None,
                reason: Default::default(),
            }))
        };
        assert_eq!(closed(quinn::TransportErrorCode::APPLICATION_ERROR), Some(Refusal::Interrupted));
        assert_eq!(closed(quinn::TransportErrorCode::CONNECTION_REFUSED), Some(Refusal::Interrupted));
        assert_eq!(closed(quinn::TransportErrorCode::INVALID_TOKEN), Some(Refusal::Interrupted));
        assert_eq!(closed(quinn::TransportErrorCode::crypto(42)), Some(Refusal::Handshake));
    }
}
