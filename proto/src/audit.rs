//! The audit log: lines of JSON, each with the hash of the line before.
//!
//! The catalog has one such log for its changes and for refusals. Each node has one for the requests of each namespace that
//! records them. `specs/teams.md` has the format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{KeyRange, NamespaceName, NodeId, digest::hex};

/// The first bytes of the keys that the log has in the catalog. They follow all other keys of the catalog.
pub const PREFIX: &str = "z/";
/// The key of the catalog with the [`Chain`]. A put of this key appends the lines in its value.
pub const HEAD: &[u8] = b"z/head";
/// The number of entries that the catalog keeps.
pub const KEPT: u64 = 100_000;

/// Returns the key of an entry in the catalog.
#[must_use]
pub fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number:020}").into()
}

/// Returns the keys of the entries from a number on.
#[must_use]
pub fn keys_from(number: u64) -> KeyRange {
    KeyRange { start: key(number), end: Some(Bytes::from_static(HEAD)) }
}

/// What an entry says. It never has a value or a password.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEvent {
    /// The time of the cluster, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that received the request.
    pub node: NodeId,
    /// The user, or `node ID`. `None` if the client has proved no name.
    pub user: Option<String>,
    /// The address of the client.
    pub address: Option<String>,
    /// The namespace.
    pub namespace: Option<NamespaceName>,
    /// The kind of the request, such as `put` or `grant`.
    pub action: String,
    /// The first key. Backslashes and bytes that are no text are escaped.
    pub key: Option<String>,
    /// The end of the range that begins with the key. It is empty if the range has no end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_end: Option<String>,
    /// All further keys, and ranges with their ends.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub more_keys: Vec<(String, Option<String>)>,
    /// `ok`, or the code of the error.
    pub outcome: String,
    /// The number of events, if the entry counts several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The change or the refusal, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The end of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The number of the last entry. The first one has number 1.
    pub number: u64,
    /// The SHA-256 of its line. It is zero before the first entry.
    pub hash: [u8; 32],
}

impl Chain {
    /// Returns the end of a log whose last line is this one.
    #[must_use]
    pub fn after(number: u64, line: &[u8]) -> Chain {
        Chain { number, hash: Sha256::digest(line).into() }
    }

    /// Returns the number in a line, and the chain before it, or `None` if the line does not begin with them.
    #[must_use]
    pub fn before(line: &[u8]) -> Option<Chain> {
        let rest = line.strip_prefix(b"{\"number\":")?;
        let (number, rest) = rest.split_at(rest.iter().position(|byte| *byte == b',')?);
        let digits = rest.strip_prefix(b",\"previous\":\"")?.get(..64)?;
        let mut hash = [0; 32];
        for (byte, pair) in hash.iter_mut().zip(digits.chunks(2)) {
            *byte = u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()?;
        }
        Some(Chain { number: str::from_utf8(number).ok()?.parse::<u64>().ok()?.checked_sub(1)?, hash })
    }

    /// Appends an [`AuditEvent`] in JSON, and returns its line.
    pub fn append(&mut self, event: &[u8]) -> Vec<u8> {
        let number = self.number.saturating_add(1);
        let link = format!("{{\"number\":{number},\"previous\":\"{}\",", self.hex());
        let line = [link.as_bytes(), event.get(1..).unwrap_or_default()].concat();
        *self = Chain::after(number, &line);
        line
    }

    /// Returns the hash in hexadecimal digits.
    #[must_use]
    pub fn hex(&self) -> String {
        hex(&self.hash)
    }

    /// Returns the value of [`HEAD`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        [&self.number.to_be_bytes()[..], &self.hash].concat().into()
    }

    /// Reads the value of [`HEAD`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Chain> {
        let (number, hash) = bytes.split_first_chunk()?;
        Some(Chain { number: u64::from_be_bytes(*number), hash: hash.try_into().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_names_the_one_before() {
        let mut chain = Chain::default();
        let first = chain.append(br#"{"action":"put"}"#);
        assert_eq!(first, format!(r#"{{"number":1,"previous":"{}","action":"put"}}"#, "0".repeat(64)).as_bytes());
        let second = chain.append(br#"{"action":"get"}"#);
        assert_eq!(Chain::before(&first), Some(Chain::default()));
        assert_eq!(Chain::before(&second), Some(Chain::after(1, &first)));
        assert_eq!(Chain::decode(&chain.encode()), Some(Chain::after(2, &second)));
        assert!((0..80).all(|cut| Chain::before(&second[..cut]).is_none()));
        // The test vector of FIPS 180-2.
        assert!(Chain::after(0, b"abc").hex().starts_with("ba7816bf8f01cfea"));
    }
}
