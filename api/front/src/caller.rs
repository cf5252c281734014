//! Who has opened a connection.

use std::{collections::VecDeque, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use duet_gate::{ClientContext, Gate};
use duet_proto::{Guest, NamespaceName, Requester, Who, audit::AuditEvent, readable::quoted};
use duet_transport::ClusterClient;
use parking_lot::Mutex;

use crate::{Denied, connections::Slot};

/// The number of users that a connection remembers. A proxy may send the requests of many.
const CONTEXTS: usize = 16;

/// Who has opened a connection. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The address of the client, or of a proxy before it.
    pub address: SocketAddr,
    /// The namespace that the host name or the listener has selected.
    pub namespace: Option<NamespaceName>,
    /// Whether the connection has TLS.
    pub has_tls: bool,
    /// The user in the client's certificate: the name of its identity in the cluster, or else its common name.
    pub certified: Option<Arc<str>>,
    /// That identity, if the cluster has issued the certificate.
    pub identity: Option<ClusterClient>,
    /// The SHA-256 of the public key in that certificate.
    pub key: Option<[u8; 32]>,
    /// The certificates that the client has shown, its own first.
    pub(crate) certificates: Arc<[Bytes]>,
    contexts: Arc<Mutex<VecDeque<Arc<ClientContext>>>>,
    /// `None` without a listener.
    pub(crate) slot: Option<Arc<Slot>>,
}

impl Caller {
    /// Returns a client without a certificate.
    #[must_use]
    pub fn new(address: SocketAddr, namespace: Option<NamespaceName>) -> Caller {
        Caller {
            address,
            namespace,
            has_tls: false,
            certified: None,
            identity: None,
            key: None,
            certificates: Arc::default(),
            contexts: Arc::default(),
            slot: None,
        }
    }

    /// Returns whether the connection has shown a right to some namespace.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.slot.as_ref().is_none_or(|slot| slot.is_known())
    }

    /// Notes that the connection has proved a user, so that connections without one are displaced first.
    pub(crate) fn note_user(&self, who: &Who) {
        if let Some(slot) = self.slot.as_ref().filter(|slot| !slot.is_known()) {
            slot.belongs_to(if let Who::Guest(guest) = who {
                guest.namespace.clone()
            } else {
                NamespaceName::system()
            });
        }
    }

    /// Notes in the audit log that the client has proved no user. `claimed` is the name that it has given.
    pub(crate) fn note_refusal(&self, gate: &Gate, action: &str, claimed: Option<&str>, denied: Denied) {
        let code = match denied {
            Denied::WrongPassword => "wrong_password",
            Denied::InvalidToken => "invalid_token",
            Denied::NoUser => "no_user",
            Denied::NoNamespace | Denied::NoUsers => return,
        };
        let namespace = self.namespace.clone().unwrap_or_else(NamespaceName::system);
        let requester = Requester { who: Who::Guest(Guest { namespace, user: None }), address: Some(self.address) };
        gate.note(&requester, self.namespace.as_ref(), code, || AuditEvent {
            detail: claimed.map(|user| format!("as {}", quoted(user.as_bytes()))),
            ..gate.event(&requester, self.namespace.as_ref(), action)
        });
    }

    /// Notes in the audit log that the client has proved a password.
    pub(crate) fn note_login(&self, gate: &Gate, who: Who) {
        let namespace = if let Who::Guest(guest) = &who { Some(guest.namespace.clone()) } else { None };
        let requester = Requester { who, address: Some(self.address) };
        gate.note(&requester, namespace.as_ref(), "ok", || gate.event(&requester, namespace.as_ref(), "log in"));
    }

    /// Returns the way through the gate for a request of this connection.
    #[must_use]
    pub fn context(&self, gate: &Arc<Gate>, guest: Guest) -> Arc<ClientContext> {
        let unknown = self.slot.as_ref().filter(|slot| !slot.is_known()).map(|slot| (slot, guest.namespace.clone()));
        let context = self.remembered_context(gate, guest);
        if let Some((slot, namespace)) = unknown.filter(|(_, namespace)| context.sees(namespace)) {
            slot.belongs_to(namespace);
        }
        context
    }

    /// Returns the same part of an answer. It counts for the namespace of the connection's newest user, until it is dropped.
    #[must_use]
    pub fn hold(&self, gate: &Gate, encoded: Bytes) -> Bytes {
        let newest = self.contexts.lock().front().cloned();
        match newest.as_ref().map(|context| &context.requester().who) {
            Some(Who::Guest(guest)) => gate.hold_encoded(&guest.namespace, encoded),
            _ => encoded,
        }
    }

    /// Returns whether the unread answers in a namespace of this connection can be a cause of a shortage.
    #[must_use]
    pub fn has_crowded_namespace(&self, gate: &Gate) -> bool {
        let contexts = self.contexts.lock().clone();
        let is_crowded = |who: &Who| matches!(who, Who::Guest(guest) if gate.is_crowded(&guest.namespace));
        contexts.iter().any(|context| is_crowded(&context.requester().who))
    }

    fn remembered_context(&self, gate: &Arc<Gate>, guest: Guest) -> Arc<ClientContext> {
        let who = Who::Guest(guest);
        let mut contexts = self.contexts.lock();
        if let Some(known) = contexts.iter().find(|context| context.requester().who == who) {
            return known.clone();
        }
        let context = gate.context(Requester { who, address: Some(self.address) });
        contexts.truncate(CONTEXTS - 1);
        contexts.push_front(context.clone());
        context
    }
}
