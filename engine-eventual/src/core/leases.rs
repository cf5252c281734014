//! Leases. The members know no lease, only values that one holder renews together
//! ([`Expiry::Renewable`]).
//!
//! A renewal [changes the TTL](super::retime) of each of them, so any write of another client wins against it. It reaches only
//! the values that its member has. The holder of a lease therefore sends its writes and its renewals to the same member.
//!
//! A lease that holds a lock of an earlier strong epoch needs a majority for its renewal. Otherwise a holder that is cut off
//! would keep the lock, while a switch without its member gives the lock to another client.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{Body, Error, Expiry, Hlc, LeaseChange, LeaseId, Lifetime, Outcome, Stamp, StampWindow, lock_queue};
use duet_store::{ReadError, StoreError, Update, expiring_keys};

use super::{Step, write::Writer};

/// The keys of the values of each lease.
#[derive(Debug, Default)]
pub(super) struct Leased {
    /// `None` until the first renewal.
    keys: Option<Keys>,
}

type Keys = BTreeMap<LeaseId, BTreeSet<Bytes>>;

fn lease(body: Option<&Body>) -> Option<LeaseId> {
    match body?.attributes().expiry? {
        Expiry::Renewable { lease, .. } => Some(lease),
        Expiry::At(_) | Expiry::Lease(_) => None,
    }
}

fn follow(leased: &mut Keys, updates: &[Update]) {
    for Update { key, old, new, .. } in updates {
        let old = lease(old.as_ref());
        let new = lease(new.as_ref());
        if old == new {
            continue;
        }
        if let Some(old) = old
            && let Some(keys) = leased.get_mut(&old)
        {
            keys.remove(key);
            if keys.is_empty() {
                leased.remove(&old);
            }
        }
        if let Some(new) = new {
            leased.entry(new).or_default().insert(key.clone());
        }
    }
}

/// Returns whether a lease has a key in the queue of a lock. Only a strong epoch writes such a key, so it has revisions.
pub(super) fn holds_lock(writer: &mut Writer<'_, '_>, id: LeaseId) -> Result<bool, StoreError> {
    let mut keys = writer.own.leased.keys_of(writer.step, id)?;
    keys.retain(|key| lock_queue::split(key).is_some_and(|(_, named)| named == id));
    Ok(keys.iter().any(|key| {
        let record = writer.step.registers.get(key).ok().flatten();
        record.is_some_and(|record| record.body.attributes().revisions.is_some())
    }))
}

/// Changes a lease. An inner error means that nothing was done.
pub(super) fn change(
    writer: &mut Writer<'_, '_>,
    id: LeaseId,
    change: LeaseChange,
    window: StampWindow,
) -> Result<Result<(Stamp, Outcome), Error>, StoreError> {
    let mut stamp = Stamp { epoch: writer.step.state.epoch, hlc: Hlc::ZERO, node: writer.step.state.config.node };
    let mut full_ms = match change {
        LeaseChange::Grant { ttl_ms } | LeaseChange::Create { ttl_ms } => {
            return Ok(Ok((stamp, Outcome::Lease { ttl_ms, revision: 0 })));
        }
        LeaseChange::Renew | LeaseChange::Revoke => 0,
    };
    for key in writer.own.leased.keys_of(writer.step, id)? {
        let Ok(Some(record)) = writer.step.registers.get(&key) else { continue };
        let Some(expiry @ Expiry::Renewable { lease, ttl_ms, .. }) = record.body.attributes().expiry else {
            continue;
        };
        if lease != id {
            continue;
        }
        let written = match change {
            LeaseChange::Renew if expiry.is_barred() => return Ok(Err(Error::LeaseNotFound { lease })),
            LeaseChange::Renew => {
                full_ms = ttl_ms;
                writer.retime(key, record, Lifetime::Renewable { lease, ttl_ms }, window)?
            }
            _ => writer.stamp_and_merge(key, None, window)?,
        };
        match written {
            Ok(written) => stamp = written,
            Err(error) if stamp.hlc > Hlc::ZERO => {
                let why = format!("some values of the lease were written, and then: {error}");
                return Ok(Err(Error::OutcomeUnknown { why }));
            }
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok((stamp, Outcome::Lease { ttl_ms: full_ms, revision: 0 })))
}

impl Leased {
    /// Follows the changes of a step.
    pub(super) fn follow(&mut self, updates: &[Update]) {
        if let Some(keys) = &mut self.keys {
            follow(keys, updates);
        }
    }

    /// Returns the keys of a lease. The first call reads all values that end.
    fn keys_of(&mut self, step: &Step<'_>, id: LeaseId) -> Result<BTreeSet<Bytes>, StoreError> {
        if self.keys.is_none() {
            let mut leased = Keys::new();
            for key in expiring_keys(step.cx.view, step.state.namespace)? {
                let key = key?;
                match step.registers.get(&key) {
                    Ok(Some(record)) => {
                        let lease = lease(Some(&record.body));
                        lease.map(|lease| leased.entry(lease).or_default().insert(key));
                    }
                    Ok(None) | Err(ReadError::Record(_)) => {}
                    Err(ReadError::Store(error)) => return Err(error),
                }
            }
            // Those of this step are not in the list yet.
            follow(&mut leased, &step.registers.updates);
            self.keys = Some(leased);
        }
        let mut keys = self.keys.as_ref().and_then(|leased| leased.get(&id)).cloned().unwrap_or_default();
        let written = step.registers.updates.iter().filter(|update| lease(update.new.as_ref()) == Some(id));
        keys.extend(written.map(|update| update.key.clone()));
        Ok(keys)
    }
}
