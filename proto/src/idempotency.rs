//! The numbers of writes with an idempotency key. Every node derives the same ones, in all releases.
//!
//! The session of such a write depends on the secret of the cluster, which no snapshot has. So a snapshot saves each answer under
//! the *owner* of its key: a session that depends on the user alone. Everyone can compute it, so no client may use it.

use sha2::{Digest, Sha256};

use crate::{Guest, Op, SessionId, Who, frame};

/// The first five bytes of each owner. A random session has them with a probability of 2^-40.
const OWNER_TAG: u128 = u128::from_be_bytes(*b"owner\0\0\0\0\0\0\0\0\0\0\0");
const OWNER_HASH_BITS: u32 = 88;

/// Returns the session that belongs to some facts, such as a user and a secret.
#[must_use]
pub fn session(parts: &[&[u8]]) -> SessionId {
    SessionId(hash(parts))
}

/// Returns the owner of a user's keys. It is the same in every cluster, and under every name of a namespace.
#[must_use]
pub fn owner(user: &Who) -> Option<SessionId> {
    let (kind, name) = match user {
        Who::Client { name, .. } => ("cluster", name),
        Who::Guest(Guest { user: Some((name, _)), .. }) => ("namespace", name),
        Who::Guest(_) | Who::Node(_) => return None,
    };
    Some(SessionId(OWNER_TAG | hash(&[kind.as_bytes(), name.as_bytes()]) >> (u128::BITS - OWNER_HASH_BITS)))
}

/// Returns whether a session is the owner of some user.
#[must_use]
pub fn is_owner(session: SessionId) -> bool {
    session.0 >> OWNER_HASH_BITS == OWNER_TAG >> OWNER_HASH_BITS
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NamespaceName, Proof, Role};

    #[test]
    fn an_owner_depends_on_the_user_alone() {
        let client = |name: &str, role| owner(&Who::Client { name: name.into(), role }).unwrap();
        let guest = |namespace: &str| {
            let user = Some(("ada".into(), Proof::File));
            owner(&Who::Guest(Guest { namespace: NamespaceName::new(namespace).unwrap(), user })).unwrap()
        };
        assert_eq!(client("ada", Role::Admin), client("ada", Role::Client));
        assert_eq!(guest("shop"), guest("shop-copy"));
        assert_ne!(client("ada", Role::Client), client("bob", Role::Client));
        assert_ne!(client("ada", Role::Client), guest("shop"));

        assert!(is_owner(guest("shop")));
        assert!(!is_owner(session(&[b"ada"])));
    }
}
