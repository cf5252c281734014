//! The keys of locks. Each client in the queue has one: the name of the lock, `/`, and its lease as a hexadecimal number.
//!
//! The ids of etcd are signed, so its clients write the upper half of the ids with a minus sign, and all without leading zeros.

use crate::LeaseId;

/// The first byte with which the number of a lease can begin.
pub const FIRST_BYTE: u8 = b'-';

/// Returns the name of the lock with its `/`, and the lease, if a key has that form.
#[must_use]
pub fn split(key: &[u8]) -> Option<(&[u8], LeaseId)> {
    let (name, lease) = key.split_at(key.iter().rposition(|byte| *byte == b'/')? + 1);
    let lease = str::from_utf8(lease).ok()?;
    let signed = || i64::from_str_radix(lease, 16).map(i64::cast_unsigned);
    Some((name, LeaseId(u64::from_str_radix(lease, 16).or_else(|_| signed()).ok()?)))
}
