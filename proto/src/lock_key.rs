//! The keys of locks. Each client in the queue has one: the name of the lock, `/`, and its lease as a hexadecimal number.

use crate::LeaseId;

/// Returns the name of the lock with its `/`, and the lease, if a key has that form.
#[must_use]
pub fn split(key: &[u8]) -> Option<(&[u8], LeaseId)> {
    let (name, lease) = key.split_at(key.iter().rposition(|byte| *byte == b'/')? + 1);
    let lease = u64::from_str_radix(str::from_utf8(lease).ok()?, 16).ok()?;
    Some((name, LeaseId(lease)))
}
