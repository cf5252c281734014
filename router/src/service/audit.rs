//! The entries of the audit log in the catalog. The entry of a change is part of its transaction, so no change exists without
//! one.

use std::time::Duration;

use duet_gate::{describe, escaped, lines};
use duet_proto::{
    Admin, Error, Level, Mutation, Op, Requester,
    audit::{self, AuditEvent},
    planted_bug,
};
use tokio::time::{Instant, sleep};

use super::{RouterState, reconcile::PLAN_TIMEOUT};
use crate::catalog::{Key, View, plan::Plan};

/// The pause between two transactions with refusals.
const PAUSE: Duration = Duration::from_millis(200);
/// The refusals in one transaction.
const REFUSALS: usize = 256;

impl RouterState {
    /// Returns the transaction of a plan with its entry, or `None` if there is nothing to change. `asked` is the request of a
    /// client. Without one, this node takes a step of its own.
    pub(super) fn audited(&self, plan: &Plan, asked: Option<(&Requester, &Admin)>) -> Option<Op> {
        let (mut op, view) = (plan.transaction()?, self.view());
        planted_bug!(
            self,
            ChangesWithoutEntry,
            if asked.is_some() {
                return Some(op);
            }
        );
        let Op::Transaction { then, .. } = &mut op else { return Some(op) };
        if view.cluster_level().level < Level::TEAMS {
            return Some(op);
        }
        let mut event = match asked {
            Some((requester, admin)) => {
                let (action, detail) = describe(admin);
                // The deletion of a cluster's user also changes the rights tables of namespaces.
                let changed = plan.keys().find_map(|key| match Key::decode(key)? {
                    Key::Rights(id) => view.by_id.get(&id).filter(|name| !name.is_system()),
                    _ => None,
                });
                AuditEvent { detail, ..self.gate.event(requester, admin.namespace().or(changed), action) }
            }
            None => self.own_step(&view, plan),
        };
        let mut keys = plan.keys().map(|key| escaped(key));
        (event.key, event.more_keys) = (keys.next(), keys.map(|key| (key, None)).collect());
        then.push(Mutation::put(audit::HEAD, lines(&[event])));
        Some(op)
    }

    fn own_step(&self, view: &View, plan: &Plan) -> AuditEvent {
        let (name, action) = match plan.keys().next().and_then(|key| Key::decode(key)) {
            Some(Key::Namespace(name)) => (Some(name), "report replica"),
            Some(Key::Revision(id)) => (view.by_id.get(&id).cloned(), "report replica"),
            Some(Key::Level) => (None, "advance level"),
            _ => (None, "register node"),
        };
        self.gate.event(&Requester::node(self.config.me), name.as_ref(), action)
    }
}

/// Appends the refusals of this node's gate to the log. Runs until the router ends.
pub(super) async fn write_refusals(inner: &RouterState) -> Error {
    loop {
        for events in inner.gate.refusals().await.chunks(REFUSALS) {
            let then = vec![Mutation::put(audit::HEAD, lines(events))];
            let op = Op::Transaction { compares: Vec::new(), then, otherwise: Vec::new(), reads: Vec::new() };
            while inner.view().cluster_level().level >= Level::TEAMS {
                let written = inner.commit(op.clone(), Instant::now() + PLAN_TIMEOUT).await;
                sleep(PAUSE).await;
                match written {
                    Ok(_) => break,
                    Err(error) => tracing::debug!(%error, "cannot write refusals to the audit log yet"),
                }
            }
        }
    }
}
