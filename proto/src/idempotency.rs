//! The numbers of writes with an idempotency key. Every node derives the same ones, in all releases.

use sha2::{Digest, Sha256};

use crate::{Op, SessionId, frame};

/// Returns the session that belongs to some facts, such as a user and a secret.
#[must_use]
pub fn session(parts: &[&[u8]]) -> SessionId {
    SessionId(hash(parts))
}

/// Returns the number of a write in its session.
#[must_use]
pub fn sequence(key: &[u8], op: &Op) -> u64 {
    hash(&[key, &frame::encode(op)]) as u64
}

fn hash(parts: &[&[u8]]) -> u128 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().iter().take(16).fold(0, |number, byte| number << 8 | u128::from(*byte))
}
