//! The fields and columns that say when a value expires.

use std::time::Duration;

use duet_proto::readable::parse_lifetime;
use duet_report::text::{Cell, shorten};

/// Times in `expires_ms` that are plausible: from 1973 to 2286. Seconds are below them, and microseconds above.
const PLAUSIBLE_MS: std::ops::Range<u64> = 100_000_000_000..10_000_000_000_000;

/// A TTL of this length, almost 32 years, is more likely a time in seconds since 1970.
const SUSPICIOUS_TTL: Duration = Duration::from_secs(1_000_000_000);

const EXPECTED_TIME: &str = "\"expires_ms\" must be a number of milliseconds since 1970, such as 4102444800000";

/// A field or a column with an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryField {
    /// Milliseconds since 1970.
    ExpiresMs,
    /// Seconds from the import on, or a time with a unit.
    Ttl,
    /// Milliseconds from the import on.
    TtlMs,
}

/// The expiry of one record. At most one of the fields is set.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expiry {
    pub(super) at_ms: Option<u64>,
    pub(super) ttl: Option<Duration>,
}

impl ExpiryField {
    /// Returns the field of this name, in upper or lower case.
    pub(super) fn named(name: &[u8]) -> Option<ExpiryField> {
        match &name.trim_ascii().to_ascii_lowercase()[..] {
            b"expires_ms" => Some(ExpiryField::ExpiresMs),
            b"ttl" => Some(ExpiryField::Ttl),
            b"ttl_ms" => Some(ExpiryField::TtlMs),
            _ => None,
        }
    }

    /// Reads a cell of a table. An empty cell means no expiry, and so does the TTL -1 of Redis.
    pub(super) fn parse(self, cell: &[u8]) -> Result<Expiry, String> {
        let text = String::from_utf8_lossy(cell.trim_ascii());
        let ttl = match (self, &*text) {
            (_, "") | (ExpiryField::Ttl | ExpiryField::TtlMs, "-1") => return Ok(Expiry::default()),
            (ExpiryField::ExpiresMs, text) => {
                return Ok(Expiry { at_ms: Some(text.parse().map_err(|_| EXPECTED_TIME)?), ttl: None });
            }
            (ExpiryField::Ttl, text) => parse_lifetime(text),
            (ExpiryField::TtlMs, text) => parse_lifetime(&format!("{text}ms")),
        };

        match ttl {
            Ok(ttl) if ttl < SUSPICIOUS_TTL => Ok(Expiry { at_ms: None, ttl: Some(ttl) }),
            _ => Err(format!(
                "the TTL is {}; expected a time above 0 and below 31 years, or -1 for none. A date belongs in \
                 \"expires_ms\", as milliseconds since 1970",
                shorten(cell, 40)
            )),
        }
    }

    /// Reads a field of a JSON record.
    pub(super) fn parse_json(self, cell: &Cell) -> Result<Expiry, String> {
        match (self, cell) {
            (_, Cell::Null) => Ok(Expiry::default()),
            (ExpiryField::ExpiresMs, Cell::Number(ms)) => self.parse(ms.floor().to_string().as_bytes()),
            (_, Cell::Number(number)) => self.parse(number.to_string().as_bytes()),
            (_, Cell::Text(text)) => self.parse(text),
            (_, other) => self.parse(other.kind().as_bytes()),
        }
    }
}

/// Refuses a time that has another unit than milliseconds. The record would otherwise count as expired.
pub(super) fn check_unit(expires_ms: u64) -> Result<(), String> {
    if PLAUSIBLE_MS.contains(&expires_ms) {
        return Ok(());
    }
    Err(format!("{expires_ms} seems to have another unit: {EXPECTED_TIME}"))
}
