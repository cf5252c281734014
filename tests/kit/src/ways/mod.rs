//! One client for each way in. All take the same [`Call`], and give the same [`Reply`].
//!
//! The clients open no connection. So the simulation can call a node in its own process, and other tests a real one.

pub mod etcd;
pub mod http;
pub mod library;

use std::time::Duration;

use bytes::Bytes;
use duet_client::{Class, Stamp};
use duet_proto::LeaseId;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::checker::Value;

/// The name of the lock.
pub const LOCK: &str = "ways/lock";
/// The time for which a client waits for the lock.
const LOCK_WAIT: Duration = Duration::from_secs(1);
/// The number of a value that no client has written.
const DAMAGED: Value = Value::MAX;

/// A request.
#[derive(Clone, Debug)]
pub enum Call {
    /// Reads a key.
    Get(String),
    /// Writes a key.
    Put(String, Value),
    /// Replaces the expected value in a transaction, or else reads the key. It needs [`Values::Decimal`].
    Swap {
        /// The key.
        key: String,
        /// Its value, or `None` if it must be absent.
        expected: Option<Value>,
        /// The new value.
        value: Value,
    },
    /// Writes a key if it still has the version that the same way has read.
    Replace(String, Version, Value),
    /// Begins a lease.
    Grant(Duration),
    /// Renews a lease.
    Renew(LeaseId),
    /// Ends a lease.
    Revoke(LeaseId),
    /// Waits a moment for [`LOCK`].
    Lock(LeaseId),
}

/// The answer to any call.
#[derive(Debug, Default)]
pub struct Reply {
    /// Whether the comparison has held, or the lock is taken.
    pub held: bool,
    /// The value that was read.
    pub value: Option<Value>,
    /// Its version, after [`Call::Get`].
    pub version: Option<Version>,
    /// The new lease.
    pub lease: LeaseId,
    /// The token of the session, if the way has one.
    pub session: String,
}

/// The version of a value, as each way knows it.
#[derive(Clone, Debug)]
pub enum Version {
    /// In the library.
    Stamp(Stamp),
    /// In the HTTP API.
    Etag(String),
    /// In etcd's API.
    Revision(i64),
}

/// The reason why a call has failed.
#[derive(Debug)]
pub struct Failure {
    /// The class, which tells whether the call may have run.
    pub class: Class,
    /// A word under which equal failures are counted.
    pub code: String,
    /// The whole message.
    pub text: String,
}

impl Failure {
    /// Returns a failure.
    pub fn new(class: Class, code: impl Into<String>, text: impl ToString) -> Failure {
        Failure { class, code: code.into(), text: text.to_string() }
    }

    /// Returns the failure for an answer that no node should give.
    fn unexpected(text: impl ToString) -> Failure {
        Failure::new(Class::Fatal, "unexpected", text)
    }

    fn foreign_version() -> Failure {
        Failure::unexpected("the version comes from another way in")
    }
}

/// The bytes that stand for the numbers of values.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    /// The number as text.
    Decimal,
    /// So many bytes, at least eight. All follow from the number, and cannot be compressed.
    Random(usize),
}

impl Values {
    /// Returns the value with a number.
    #[must_use]
    pub fn bytes(self, number: Value) -> Bytes {
        let Values::Random(length) = self else { return number.to_string().into() };
        let mut value = vec![0; length];
        ChaCha8Rng::seed_from_u64(number).fill_bytes(&mut value);
        value[..8].copy_from_slice(&number.to_be_bytes());
        value.into()
    }

    /// Returns the number of a value. Other bytes become a number that no client writes, so a checker reports them.
    #[must_use]
    pub fn number(self, value: &[u8]) -> Value {
        let number = match self {
            Values::Decimal => str::from_utf8(value).ok().and_then(|text| text.parse().ok()),
            Values::Random(_) => value.first_chunk().copied().map(Value::from_be_bytes),
        };
        number.filter(|number| self.bytes(*number) == value).unwrap_or(DAMAGED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_or_shortened_value_is_damaged() {
        let values = Values::Random(100);
        let mut value = values.bytes(7).to_vec();
        assert_eq!(values.number(&value), 7);
        assert_eq!(values.number(&value[..99]), DAMAGED);

        value[50] ^= 1;
        assert_eq!(values.number(&value), DAMAGED);
        assert_eq!([Values::Decimal.number(b"12"), Values::Decimal.number(b"12x")], [12, DAMAGED]);
    }
}
