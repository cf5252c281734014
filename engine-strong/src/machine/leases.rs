//! Leases: values that end together unless their holder renews the lease.
//!
//! The log contains each renewal, so any member accepts it, and none is lost with a leader. Only the
//! leader measures time, and proposes the end of a lease
//! ([`Command::EndLease`](super::Command::EndLease)). The proposal names the last renewal that the
//! leader knows. If another one comes before it in the log, the lease continues.
//!
//! An eventual epoch has no leases, only values that name one ([`Expiry::Renewable`]). They become the
//! values of a lease when its holder renews it.

use std::collections::BTreeMap;

use duet_proto::{
    Action, Attributes, Error, Expiry, LeaseChange, LeaseId, LeaseInfo, Lifetime, NamespaceId, NodeId, Op, Outcome,
    Record, Stamp, limits,
};
use duet_store::{Family, StoreError, View, layout};
use serde::{Deserialize, Serialize};

use super::{
    MachineError,
    apply::ApplyRun,
    rows::{decode, lease_range, leased_key, split_lease_key},
};

/// Stands for the last renewal of a lease that cannot be renewed. No log entry has this index.
pub(super) const BARRED: u64 = 0;

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// The time after which it ends unless it is renewed, in milliseconds.
    pub(super) ttl_ms: u64,
    /// The index of the log entry that has granted or renewed it last, or [`BARRED`].
    pub(super) renewed: u64,
    /// The time of that entry, in milliseconds since 1970. Only clients that ask for it see it.
    pub(super) renewed_ms: u64,
}

/// The leases of a namespace.
#[derive(Clone, Debug)]
pub(crate) struct Leases {
    leases: BTreeMap<LeaseId, Lease>,
    /// Whether there may be values of leases that are not in `leases`.
    may_inherit: bool,
}

impl Leases {
    /// Begins without leases. `ends` says whether the namespace has values with a deadline.
    pub(super) fn new(ends: bool) -> Leases {
        Leases { leases: BTreeMap::new(), may_inherit: ends }
    }

    /// Reads the stored leases. `ends` says whether the namespace has values with a deadline.
    pub(super) fn open(view: &dyn View, namespace: NamespaceId, ends: bool) -> Result<Leases, StoreError> {
        let (from, to) = lease_range(namespace);
        let mut leases = BTreeMap::new();
        for row in view.scan(Family::Namespace, &from, Some(&to))? {
            let (key, value) = row?;
            leases.insert(split_lease_key(&key)?, decode(&layout::unguard(&key, &value)?)?);
        }
        Ok(Leases { leases, may_inherit: ends })
    }

    /// Returns each lease with its time and the index of its last renewal.
    pub(super) fn iter(&self) -> impl Iterator<Item = (LeaseId, u64, u64)> {
        self.leases.iter().map(|(id, lease)| (*id, lease.ttl_ms, lease.renewed))
    }

    /// Returns a lease, or all of them, without their keys.
    pub(super) fn list(&self, id: Option<LeaseId>) -> Vec<LeaseInfo> {
        let first = id.unwrap_or_default();
        let last = id.unwrap_or(LeaseId(u64::MAX));
        let info = |(id, lease): (&LeaseId, &Lease)| {
            let Lease { ttl_ms, renewed_ms, .. } = *lease;
            LeaseInfo { id: *id, ttl_ms, renewed_ms, keys: Vec::new() }
        };
        self.leases.range(first..=last).map(info).collect()
    }

    /// Notes how a new value ends.
    pub(super) fn note(&mut self, expiry: Option<Expiry>) {
        self.may_inherit |= matches!(expiry, Some(Expiry::Renewable { .. }));
    }

    /// Returns how a value ends in this epoch.
    pub(super) fn end(&self, expiry: Expiry) -> Expiry {
        match expiry {
            Expiry::Renewable { lease, .. } if self.contains(lease) => Expiry::Lease(lease),
            expiry => expiry,
        }
    }

    /// Returns whether there may be values of leases that are not known as leases yet.
    pub(super) fn may_inherit(&self) -> bool {
        self.may_inherit
    }

    /// Returns whether an operation needs a lease that may have to be inherited first.
    pub(super) fn lacks(&self, op: &Op) -> bool {
        self.may_inherit && needed_leases(op).any(|id| !self.contains(id))
    }

    /// Returns a barred lease that an operation would give a value. Its holder must not get a lock, not even one that it had.
    pub(super) fn barred_in(&self, op: &Op) -> Option<LeaseId> {
        written_leases(op).find(|id| self.leases.get(id).is_some_and(|lease| lease.renewed == BARRED))
    }

    pub(super) fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }
}

impl ApplyRun<'_> {
    /// Grants, renews or revokes a lease. Returns its time, or 0 if it has ended.
    pub(super) fn change_lease(
        &mut self,
        id: LeaseId,
        change: LeaseChange,
        stamp: Stamp,
    ) -> Result<Result<u64, Error>, MachineError> {
        let renewed = self.state.applied.index;
        let renewed_ms = stamp.hlc.millis();
        if matches!(change, LeaseChange::Renew | LeaseChange::Revoke) && !self.leases.contains(id) {
            self.inherit_leases(renewed_ms)?;
        }
        let lease = match (change, self.leases.leases.get(&id)) {
            (LeaseChange::Create { .. }, Some(_)) => return Ok(Err(Error::LeaseExists { lease: id })),
            (LeaseChange::Grant { .. } | LeaseChange::Create { .. }, None)
                if self.leases.leases.len() >= limits::LEASES =>
            {
                let why = format!("the namespace already has {} leases", limits::LEASES);
                return Ok(Err(Error::InvalidRequest { why }));
            }
            (LeaseChange::Grant { ttl_ms } | LeaseChange::Create { ttl_ms }, _) => {
                Lease { ttl_ms, renewed, renewed_ms }
            }
            (LeaseChange::Renew, Some(lease)) if lease.renewed != BARRED => Lease { renewed, renewed_ms, ..*lease },
            (LeaseChange::Revoke, Some(_)) => {
                self.end_lease(id, stamp, false)?;
                return Ok(Ok(0));
            }
            (LeaseChange::Renew | LeaseChange::Revoke, _) => return Ok(Err(Error::LeaseNotFound { lease: id })),
        };
        self.keep_lease(id, lease);
        Ok(Ok(lease.ttl_ms))
    }

    /// Lets no present lease be renewed again. After a recovery, the log may lack that a holder has taken or released a lock.
    pub(super) fn bar_renewals(&mut self) -> Result<Result<Outcome, Error>, MachineError> {
        if let Err(error) = self.sealed() {
            return Ok(Err(error));
        }
        self.inherit_leases(self.state.last.hlc.millis())?;
        for (id, lease) in self.leases.leases.clone() {
            self.keep_lease(id, Lease { renewed: BARRED, ..lease });
        }
        Ok(Ok(Outcome::Written(self.state.last)))
    }

    /// Turns the values that name a lease into values of it. Their stamps stay, so a late write still wins.
    fn inherit_leases(&mut self, renewed_ms: u64) -> Result<(), MachineError> {
        if !std::mem::take(&mut self.leases.may_inherit) {
            return Ok(());
        }
        let (from, to) = layout::prefix_range(layout::expiry_prefix(self.group.namespace));
        for row in self.listed(&from, &to, usize::MAX)? {
            let (_, key) = layout::split_expiry_key(&row)?;
            let Some(old) = self.load(&key)? else { continue };
            let Some(Expiry::Renewable { lease: id, ttl_ms, .. }) =
                old.body.attributes().expiry.filter(|end| !end.is_barred())
            else {
                continue;
            };
            if !self.leases.contains(id) {
                self.keep_lease(id, Lease { ttl_ms, renewed: self.state.applied.index, renewed_ms });
            }
            let new = ending(&old, Expiry::Lease(id));
            self.replace_silently(key, Some(old), Some(new));
        }
        Ok(())
    }

    /// Ends a lease, unless it was renewed after the entry `renewed`.
    pub(super) fn end_lease_unless_renewed(
        &mut self,
        id: LeaseId,
        renewed: u64,
        node: NodeId,
    ) -> Result<Result<Outcome, Error>, MachineError> {
        if let Err(error) = self.sealed() {
            return Ok(Err(error));
        }
        let stamp = self.next_stamp(self.state.last.hlc, node);
        if self.leases.leases.get(&id).is_some_and(|lease| lease.renewed == renewed) {
            self.state.last = stamp;
            self.end_lease(id, stamp, true)?;
        }
        Ok(Ok(Outcome::Written(self.state.last)))
    }

    /// Removes a lease and deletes its values.
    fn end_lease(&mut self, id: LeaseId, stamp: Stamp, expired: bool) -> Result<(), MachineError> {
        for (key, old) in self.leased(id)? {
            self.delete(key, Some(old), stamp, expired);
        }
        self.forget_lease(id);
        Ok(())
    }

    fn keep_lease(&mut self, id: LeaseId, lease: Lease) {
        self.leases.leases.insert(id, lease);
        self.changes.leases.insert(id, Some(lease));
    }

    fn forget_lease(&mut self, id: LeaseId) {
        self.leases.leases.remove(&id);
        self.changes.leases.insert(id, None);
    }

    /// Returns the values of a lease.
    fn leased(&self, id: LeaseId) -> Result<Vec<(bytes::Bytes, Record)>, MachineError> {
        let (from, to) = layout::prefix_range(leased_key(self.group.namespace, id, &[]));
        let mut leased = Vec::new();
        for row in self.listed(&from, &to, usize::MAX)? {
            let key = row.slice(from.len()..);
            let record = self.load(&key)?;
            leased.extend(record.map(|record| (key, record)));
        }
        Ok(leased)
    }

    /// Stores the revisions that the history has lent to older values with a lease. The next history would lend later ones,
    /// and clients of etcd order the keys of a lock by them.
    pub(super) fn store_leased_revisions(&mut self) -> Result<(), MachineError> {
        for id in Vec::from_iter(self.leases.leases.keys().copied()) {
            for (key, record) in self.leased(id)? {
                self.replace_silently(key, Some(record.clone()), Some(record));
            }
        }
        Ok(())
    }

    /// Gives each value with a lease a deadline instead: the full time of the lease from now on. A barred lease stays barred.
    pub(super) fn turn_leases_into_deadlines(&mut self) -> Result<(), MachineError> {
        let leases: Vec<(LeaseId, Lease)> = self.leases.leases.iter().map(|(id, lease)| (*id, *lease)).collect();
        for (id, lease) in leases {
            let deadline_ms = self.state.last.hlc.millis() + lease.ttl_ms;
            let expiry = Expiry::Renewable { at_ms: deadline_ms, lease: id, ttl_ms: lease.ttl_ms };
            let expiry = if lease.renewed == BARRED { expiry.barred() } else { expiry };
            for (key, old) in self.leased(id)? {
                let new = ending(&old, expiry);
                self.replace_silently(key, Some(old), Some(new));
            }
            self.forget_lease(id);
        }
        Ok(())
    }
}

/// Returns a record that ends differently.
pub(super) fn ending(record: &Record, expiry: Expiry) -> Record {
    let attributes = Attributes { expiry: Some(expiry), ..record.body.attributes() };
    Record { stamp: record.stamp, body: record.body.clone().with(attributes) }
}

/// Returns the leases of which an operation must know whether they exist.
pub(crate) fn needed_leases(op: &Op) -> impl Iterator<Item = LeaseId> {
    let created = if let Op::Lease { id, change: LeaseChange::Create { .. } } = op { Some(*id) } else { None };
    created.into_iter().chain(written_leases(op))
}

/// Returns the leases that an operation may give a value, in any branch.
fn written_leases(op: &Op) -> impl Iterator<Item = LeaseId> {
    op.actions().iter().filter_map(|action| match action {
        Action::Put { lifetime: Lifetime::Lease(id), .. }
        | Action::Update { lifetime: Some(Lifetime::Lease(id)), .. } => Some(*id),
        _ => None,
    })
}
