//! The `root` of a namespace that has no password.
//!
//! Each team sets up its namespace as it did its etcd: with a certificate whose common name is `root`. The name cannot tell
//! two teams apart, so a `root` that has added itself is tied to the key of its certificate. A renewed certificate often has
//! another key. The key therefore counts only while some other namespace has a `root` with a different one.

use duet_gate::{Gate, Policy};
use duet_proto::{Guest, NamespaceName, PasswordHash, Proof, Requester, RightsTable, Who, audit::AuditEvent};

use crate::Caller;

/// Returns the entry for a new user without a password, if its client is adding itself as `root`.
#[must_use]
pub fn tie(user: &str, caller: &Caller) -> Option<PasswordHash> {
    let is_itself = user == RightsTable::ROOT && caller.certified.as_deref() == Some(user);
    caller.key.as_ref().filter(|_| is_itself).map(PasswordHash::of_key)
}

/// Returns what a certificate with the name of a user proves in a namespace.
pub(crate) fn proof(policy: &dyn Policy, namespace: &NamespaceName, user: &str, key: Option<&[u8; 32]>) -> Proof {
    let Some(own) = policy.rights_table_of(namespace).and_then(|table| tied_key(table, user)) else {
        return Proof::Certificate;
    };
    let is_contested = || {
        policy.rights_tables().into_iter().filter_map(|(_, table)| tied_key(table, user)).any(|other| other != own)
    };
    if key.is_some_and(|key| PasswordHash::of_key(key) == *own) || !is_contested() {
        Proof::Password(own.fingerprint())
    } else {
        Proof::Certificate
    }
}

impl Caller {
    /// Notes in the audit log if the client's certificate names a tied user, but has another key. The client itself only gets
    /// etcd's "permission denied", whose text programs compare.
    pub(crate) fn note_other_key(&self, gate: &Gate, guest: &Guest) {
        let Some((user, Proof::Certificate)) = &guest.user else { return };
        let namespace = &guest.namespace;
        if **user != *RightsTable::ROOT
            || gate.policy().rights_table_of(namespace).and_then(|table| tied_key(table, user)).is_none()
        {
            return;
        }
        let requester = Requester { who: Who::Guest(guest.clone()), address: Some(self.address) };
        gate.note(&requester, Some(namespace), "other_key", || AuditEvent {
            detail: Some(format!("{namespace}/{user} is tied to another key than that of this certificate")),
            ..gate.event(&requester, Some(namespace), "log in")
        });
    }
}

fn tied_key<'a>(table: &'a RightsTable, user: &str) -> Option<&'a PasswordHash> {
    table.users.get(user)?.password.as_ref().filter(|hash| hash.is_of_key())
}
