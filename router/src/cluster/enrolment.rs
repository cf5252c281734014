//! The catalog's part in invitations and renewals. The node has the certificates and the authority's key.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use duet_proto::{
    Error, Requester,
    audit::AuditEvent,
    enrolment::{EnrolmentAdmin, Enrolments, Fingerprint, KeyOwner, Signer},
    planted_bug,
};
use tokio::time::Instant;

use super::{Cluster, LATER, PLAN_TIMEOUT, audit, monitor};
use crate::catalog::{
    View,
    plan::{
        Plan,
        enrolment::{self as plans, Newcomer},
    },
};

/// The time for the catalog's answer about a key that this node does not know yet.
const LOOKUP_TIME: Duration = Duration::from_secs(1);

/// The invitations and enrolled keys of a cluster.
#[derive(Clone, Copy)]
pub struct KeyRegistry<'a> {
    pub(crate) cluster: &'a Cluster,
}

impl KeyRegistry<'_> {
    /// Checks that an invitation could be used now. It changes nothing, and delays no administrator.
    ///
    /// # Errors
    /// The refusal, or the reason why the catalog cannot be read.
    pub async fn check(self, newcomer: &Newcomer, deadline: Instant) -> Result<(), Error> {
        self.cluster.catalog.refresh(deadline).await?;
        self.plan(&self.cluster.view(), newcomer).map(drop)
    }

    /// Uses an invitation, and returns the identity that it gives.
    ///
    /// # Errors
    /// Those of [`KeyRegistry::check`], and an unknown outcome. A retry with the same key is safe.
    pub async fn enrol(self, newcomer: &Newcomer, from: SocketAddr, deadline: Instant) -> Result<KeyOwner, Error> {
        audit::change_in_steps(self.cluster, deadline, |view| {
            let (plan, owner) = self.plan(view, newcomer)?;
            let detail = format!("{}: {}", newcomer.invitation.id(), describe(newcomer.key, &owner));
            Ok((plan, self.event(Some(from), "use invitation", detail)))
        })
        .await?;
        self.owner(newcomer.key).await
    }

    /// Returns the owner of a key that may get a certificate. A known key needs no quorum.
    ///
    /// # Errors
    /// If the key is unknown or revoked, or its node was removed.
    pub async fn owner(self, key: Fingerprint) -> Result<KeyOwner, Error> {
        let cluster = self.cluster;
        if !cluster.view().enrolled.contains_key(&key) {
            cluster.catalog.refresh(Instant::now() + LOOKUP_TIME + cluster.catalog.margin()).await?;
        }

        let view = cluster.view();
        let refuse =
            |why| Error::InvalidRequest { why: format!("the key {} {why}; ask for an invitation", key.id()) };
        let known = &view.enrolled.get(&key).ok_or_else(|| refuse("is unknown to this cluster"))?.record;
        planted_bug!(cluster, RevokedKeysRenew, return Ok(known.owner.clone()));
        if plans::is_refused(&view, known) { Err(refuse("was revoked")) } else { Ok(known.owner.clone()) }
    }

    /// Enters a refused request into the audit log.
    pub fn note_refusal(self, from: SocketAddr, action: &str, error: &Error) {
        let event = || self.event(Some(from), action, error.to_string());
        self.cluster.gate().note(&self.requester(Some(from)), None, error.code(), event);
    }

    /// Enrols the key of this node, unless the catalog has it with this authority.
    ///
    /// # Errors
    /// If the catalog cannot be changed now.
    pub async fn note_own_key(self, key: Fingerprint, signs_for: Option<Fingerprint>) -> Result<(), Error> {
        let id = self.cluster.config.me;
        let detail = describe(key, &KeyOwner::Node { id, signs_for, forgets: None });
        self.note(detail, |view, now_ms| plans::note_node_key(view, id, key, signs_for, now_ms)).await
    }

    /// Enrols the key of a client, unless the catalog has it or has revoked it.
    ///
    /// # Errors
    /// If the catalog cannot be changed now.
    pub async fn note_client_key(self, key: Fingerprint, owner: KeyOwner) -> Result<(), Error> {
        self.note(describe(key, &owner), |view, now_ms| plans::note_client_key(view, key, owner.clone(), now_ms))
            .await
    }

    /// Returns the signers.
    #[must_use]
    pub fn signers(self) -> Vec<Signer> {
        plans::signers(&self.cluster.view())
    }

    /// Tells the keys that must get no connection as clients: at once, and after each change. It never ends.
    pub async fn follow_refused(self, mut refuse: impl FnMut(BTreeSet<Fingerprint>)) -> std::convert::Infallible {
        loop {
            let view = self.cluster.view();
            let refused = view.enrolled.iter().filter(|(_, entry)| plans::is_refused(&view, &entry.record));
            refuse(refused.map(|(key, _)| *key).collect());

            let has_changed = |now: &View| now.enrolled != view.enrolled || now.nodes != view.nodes;
            self.cluster.catalog.view.until(Instant::now() + 60 * LATER, has_changed).await;
        }
    }

    /// Returns the answer to a request of an administrator that has run.
    pub(crate) fn answer(self, request: &EnrolmentAdmin) -> Enrolments {
        let view = self.cluster.view();
        let clients = plans::clients(&view).take_while(|_| *request == EnrolmentAdmin::List);
        let now_ms = self.cluster.clock.now_ms();
        let invitations = view.invitations.iter();
        Enrolments {
            now_ms,
            signers: plans::signers(&view),
            invitations: invitations
                .map(|(secret, entry)| (*secret, plans::standing(&view, secret, &entry.record, now_ms)))
                .collect(),
            clients: clients.filter(|(_, enrolled)| !enrolled.revoked).collect(),
            ..Enrolments::default()
        }
    }

    fn plan(self, view: &View, newcomer: &Newcomer) -> Result<(Plan, KeyOwner), Error> {
        let cluster = self.cluster;
        let mut now_ms = cluster.clock.now_ms();
        planted_bug!(cluster, InvitationsLast, now_ms = 0);
        plans::enrol(view, newcomer, now_ms, &monitor::away(cluster, view))
    }

    async fn note(self, detail: String, plan: impl Fn(&View, u64) -> Plan) -> Result<(), Error> {
        let cluster = self.cluster;
        let plan = |view: &View| plan(view, cluster.clock.now_ms());
        if plan(&cluster.view()).transaction().is_none() {
            return Ok(());
        }
        if !cluster.registration.is_registered() {
            return Err(Error::Unavailable { node: cluster.config.me, why: "the catalog lacks this start".into() });
        }

        let deadline = Instant::now() + PLAN_TIMEOUT;
        cluster.barrier.pass(&cluster.catalog, deadline).await?;
        audit::change(cluster, self.event(None, "enrol key", detail), deadline, |view| Ok(plan(view))).await
    }

    fn requester(self, address: Option<SocketAddr>) -> Requester {
        Requester { address, ..Requester::node(self.cluster.config.me) }
    }

    fn event(self, from: Option<SocketAddr>, action: &str, detail: String) -> AuditEvent {
        AuditEvent { detail: Some(detail), ..self.cluster.gate().event(&self.requester(from), None, action) }
    }
}

fn describe(key: Fingerprint, owner: &KeyOwner) -> String {
    let key = key.id();
    match owner {
        KeyOwner::Node { id, signs_for: None, .. } => format!("node {id}, key {key}"),
        KeyOwner::Node { id, .. } => format!("node {id}, a signer, key {key}"),
        KeyOwner::Client { name, role } => format!("client {name} with the role {role}, key {key}"),
    }
}
