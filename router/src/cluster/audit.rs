//! The entries of the audit log in the catalog. The entry of a change is part of its transaction, so no change exists without
//! one.

use std::time::Duration;

use duet_gate::{describe, describe_default_quota, describe_setting, escaped, lines};
use duet_proto::{
    Admin, Error, Mutation, NamespaceName, Op, Requester,
    audit::{self, AuditEvent},
    planted_bug,
};
use tokio::time::{Instant, sleep};

use super::{Cluster, PLAN_TIMEOUT};
use crate::{
    catalog::{
        Key, View,
        plan::{Goal, Plan},
    },
    upgrade::barrier::has_audit_log,
};

/// The pause between two transactions with refusals.
const PAUSE: Duration = Duration::from_millis(200);
/// The entries in one transaction.
pub(crate) const ENTRIES_AT_ONCE: usize = 256;

/// Executes a plan of the reconciler. Returns false if the view was behind.
pub(crate) async fn execute(cluster: &Cluster, plan: &Plan, deadline: Instant) -> Result<bool, Error> {
    match transaction(cluster, plan, None) {
        Some(op) => cluster.catalog.commit(op, deadline).await,
        None => Ok(true),
    }
}

/// Executes a plan. Returns false if it failed. The next comparison with the catalog then shows
/// what to do.
pub(crate) async fn try_once(cluster: &Cluster, plan: &Plan) -> bool {
    match execute(cluster, plan, Instant::now() + PLAN_TIMEOUT).await {
        Ok(held) => held,
        Err(error) => {
            tracing::debug!(%error, "a change of the catalog has failed and will be tried again");
            false
        }
    }
}

/// Returns the transaction of a plan with its entry, or `None` if there is nothing to change. `asked` is the request of a
/// client. Without one, this node takes a step of its own.
pub(super) fn transaction(cluster: &Cluster, plan: &Plan, asked: Option<(&Requester, &Admin)>) -> Option<Op> {
    let op = plan.transaction()?;
    let view = cluster.view();
    planted_bug!(
        cluster,
        ChangesWithoutEntry,
        if asked.is_some() {
            return Some(op);
        }
    );

    if !has_audit_log(&view) {
        return Some(op);
    }
    let Some((requester, admin)) = asked else { return with_entries(plan, vec![own_step(cluster, &view, plan)]) };

    // The deletion of a cluster's user also changes the rights tables of namespaces.
    let changed = plan.keys().find_map(|key| match Key::decode(key)? {
        Key::Rights(id) => view.by_id.get(&id).filter(|name| !name.is_system()),
        _ => None,
    });
    let name = admin.namespace().or(changed);
    let event = |(action, detail)| AuditEvent { detail, ..cluster.gate().event(requester, name, action) };
    with_entries(plan, actions(&view, admin).into_iter().map(event).collect())
}

fn own_step(cluster: &Cluster, view: &View, plan: &Plan) -> AuditEvent {
    let (name, action) = match plan.keys().next().and_then(|key| Key::decode(key)) {
        Some(Key::Namespace(name) | Key::Predecessor(name)) => (Some(name), "report replica"),
        Some(Key::Revision(id)) => (view.by_id.get(&id).cloned(), "report replica"),
        Some(Key::Level) => (None, "advance level"),
        _ => (None, "register node"),
    };
    cluster.gate().event(&Requester::node(cluster.config.me), name.as_ref(), action)
}

/// Returns the entry for a decision of this node.
pub(crate) fn own_event(cluster: &Cluster, name: Option<&NamespaceName>, action: &str, detail: String) -> AuditEvent {
    AuditEvent { detail: Some(detail), ..cluster.gate().event(&Requester::node(cluster.config.me), name, action) }
}

/// Executes a plan together with its entry. Returns whether it has changed the catalog.
pub(crate) async fn execute_as(cluster: &Cluster, plan: &Plan, event: AuditEvent) -> Result<bool, Error> {
    let Some(op) = with_entries(plan, vec![event]) else { return Ok(false) };
    cluster.catalog.commit(op, Instant::now() + PLAN_TIMEOUT).await
}

/// Plans a change on the latest catalog and executes it with its entry, until it holds.
pub(crate) async fn change(
    cluster: &Cluster,
    event: AuditEvent,
    deadline: Instant,
    mut plan: impl FnMut(&View) -> Result<Plan, Error>,
) -> Result<(), Error> {
    change_in_steps(cluster, deadline, |view| Ok((plan(view)?, event.clone()))).await
}

/// Like [`change`], with an entry of its own for each transaction.
pub(crate) async fn change_in_steps(
    cluster: &Cluster,
    deadline: Instant,
    mut step: impl FnMut(&View) -> Result<(Plan, AuditEvent), Error>,
) -> Result<(), Error> {
    let _turn = cluster.catalog.turn().await;
    loop {
        cluster.catalog.refresh(deadline).await?;
        let (plan, event) = step(&cluster.view())?;
        let Some(op) = with_entries(&plan, vec![event]) else { return Ok(()) };
        if cluster.catalog.commit(op, deadline).await? && plan.goal != Goal::Again {
            return Ok(());
        }
    }
}

/// Returns a transaction that only appends entries.
pub(crate) fn entries(events: &[AuditEvent]) -> Op {
    let then = vec![Mutation::put(audit::HEAD, lines(events))];
    Op::Transaction { compares: Vec::new(), then, otherwise: Vec::new(), reads: Vec::new() }
}

/// Returns the action and the detail of each entry for a change.
fn actions(view: &View, admin: &Admin) -> Vec<(&'static str, Option<String>)> {
    match admin {
        Admin::ChangeSettings { name, patch } if let Some(entry) = view.namespace(name) => {
            let before = view.settings_of(entry.record.id);
            let after = before.patched(patch);
            before.changed_by(patch).into_iter().map(|group| describe_setting(group, &after)).collect()
        }
        Admin::ChangeDefaultQuota { pattern, patch } => {
            vec![describe_default_quota(&patch.default_quota(pattern, view.defaults()))]
        }
        _ => vec![describe(admin)],
    }
}

fn with_entries(plan: &Plan, mut events: Vec<AuditEvent>) -> Option<Op> {
    let mut op = plan.transaction()?;
    for event in &mut events {
        let mut keys = plan.keys().map(|key| escaped(key));
        event.key = keys.next();
        event.more_keys = keys.map(|key| (key, None)).collect();
    }
    if let Op::Transaction { then, .. } = &mut op {
        then.push(Mutation::put(audit::HEAD, lines(&events)));
    }
    Some(op)
}

/// Appends the refusals of this node's gate to the log. Runs until the router ends.
pub(crate) async fn write_refusals(cluster: &Cluster) -> Error {
    loop {
        for events in cluster.gate().refusals().await.chunks(ENTRIES_AT_ONCE) {
            let op = entries(events);
            loop {
                let written = cluster.catalog.commit(op.clone(), Instant::now() + PLAN_TIMEOUT).await;
                sleep(PAUSE).await;
                match written {
                    Ok(_) => break,
                    Err(error) => tracing::debug!(%error, "cannot write refusals to the audit log yet"),
                }
            }
        }
    }
}
