//! Rights, quotas and the audit log.
//!
//! While the faults last, an administrator grants and revokes, a team writes and deletes at its quota, and a stranger tries
//! to get in. Afterwards, the counts must be those of the data, and the log must have one entry for each change.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_client::{
    Admin, Client, ClientError, Error, Grant, Grantee, KeyRange, Namespace, NamespacePolicy, NewNamespace, Quota,
    QuotaLimit, Right,
    audit::{AuditEvent, Chain},
};
use duet_proto::{NodeId, Role};
use duet_routing::Routed;
use futures::{TryStreamExt, future::join_all};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tokio::time::{sleep, timeout};

use super::{Feature, Run, plain::OBSERVER};
use crate::sim::{RECOVERY, text, until};

/// The numbers of the clients.
const TEAM: u32 = 121;
const VISITOR: u32 = 122;
const STRANGER: u32 = 123;
const KEYS: u64 = 12;
/// The time within which a watch must end after its right.
const WATCH_ENDS: Duration = Duration::from_secs(10);

/// A team in the first namespace, and a visitor whose rights change.
pub(super) struct Teams {
    team: Namespace,
    visitor: Namespace,
}

/// Gives a client the rights to all keys.
async fn allow(admin: &Admin, number: u32) -> Result<(), String> {
    retry(async || admin.grant(user(number), grant("space-*", "")?).await).await.map(drop)
}

impl Teams {
    /// Closes the cluster or sets a quota, and starts the clients.
    pub(super) async fn set_up(run: &mut Run<'_>) -> Result<Teams, String> {
        let (plan, space, operator) = (run.plan, run.spaces[0].clone(), run.operator.clone());
        let (admin, name, stop) = (operator.admin(), &space.name, run.clients.stop.clone());
        let mut open = async |number| run.world.client(number, Role::Client).await?.namespace(name).map_err(text);
        let (team, visitor, stranger) = (open(TEAM).await?, open(VISITOR).await?, open(STRANGER).await?);
        if plan.has(Feature::Rights) {
            retry(async || admin.grant(user(TEAM), grant("space-*", "team/")?).await).await?;
            // The clients of the shared keys, and those that start after the cluster is closed.
            for number in (1..=plan.base.clients).chain([OBSERVER]).chain(plan.client_numbers()) {
                allow(&admin, number).await?;
            }
            retry(async || admin.set_closed(None, true).await).await?;
            // A node that is cut off decides by its last view.
            until(async || {
                let knows = async |node| operator.routing().ask(NodeId(node), duet_proto::Query::Whoami.into()).await;
                let all = join_all((1..=plan.base.nodes).map(knows)).await;
                let is_closed = all.iter().all(|me| matches!(me, Ok(duet_proto::Response::Whoami(me)) if me.closed));
                is_closed.then_some(()).ok_or("the cluster is not closed".into())
            })
            .await?;
            let changes = change_rights(admin.clone(), name.clone(), run.task(0).rng, stop.clone());
            run.spawn(Feature::Rights, changes);
            let intrusions = intrude([stranger, team.clone()], run.task(0).rng, stop.clone());
            run.spawn(Feature::Rights, intrusions);
        }
        if plan.has(Feature::Quotas) {
            // The other clients get some room, too.
            let keys = KEYS * (plan.features.len() as u64).saturating_sub(5).max(1) / 2;
            retry(async || admin.set_quota(name, Quota { keys: Some(keys), ..Quota::default() }).await).await?;
            for member in space.members() {
                let writes = work(team.on(member), run.task(0).rng, stop.clone());
                run.spawn(Feature::Quotas, writes);
            }
        }
        Ok(Teams { team, visitor })
    }

    /// Checks the counts, the quota, the end of watches and the audit log. This empties and deletes the namespace.
    pub(super) async fn judge(&self, run: &Run<'_>) -> Result<(), String> {
        let (admin, name, members) = (run.operator.admin(), &run.spaces[0].name, &run.spaces[0].members());
        if run.plan.has(Feature::Quotas) {
            let has_receipts = run.plan.has(Feature::RepeatedAdditions);
            // A scan does not show the rows of typed values.
            if !run.plan.has(Feature::Typed) && !run.plan.has(Feature::Imports) {
                until(async || counts_are_right(&run.operator, name, members, has_receipts).await).await?;
            }
            fill_at_once(&run.operator, &self.team.on(members[0]), members, has_receipts).await?;
        }
        if run.plan.has(Feature::Rights) {
            watches_end(&admin, &self.visitor, members).await?;
            until(async || log_is_complete(&admin, name).await).await?;
            name_is_used_again(&admin, &self.visitor).await?;
        }
        Ok(())
    }
}

/// Writes and deletes twice as many keys as the quota has. Returns the number of refusals.
async fn work(namespace: Namespace, mut rng: ChaCha8Rng, stop: Arc<AtomicBool>) -> Result<usize, String> {
    let mut refused = 0;
    while !stop.load(Ordering::Relaxed) {
        let (key, value) = (format!("team/{}", rng.random_range(0..2 * KEYS)), vec![0; rng.random_range(0..50)]);
        let kind = rng.random_range(0..6);
        let done = match kind {
            0 => namespace.delete(key).await.map(drop),
            1 => namespace
                .batch()
                .put_for(key, value, Duration::from_millis(rng.random_range(100..2000)))
                .run()
                .await
                .map(drop),
            _ => namespace.put(key, value).await.map(drop),
        };
        match done.as_ref().err().and_then(ClientError::cluster) {
            Some(Error::QuotaExceeded { quota: QuotaLimit::Keys(_), .. }) if kind > 0 => refused += 1,
            Some(error @ (Error::QuotaExceeded { .. } | Error::Denied(_))) => {
                return Err(format!("the team was refused: {error}"));
            }
            _ => {}
        }
        sleep(Duration::from_millis(rng.random_range(1..80))).await;
    }
    Ok(refused)
}

async fn change_rights(
    admin: Admin,
    name: String,
    mut rng: ChaCha8Rng,
    stop: Arc<AtomicBool>,
) -> Result<usize, String> {
    while let (false, Ok(grant)) = (stop.load(Ordering::Relaxed), grant(&name, "team/")) {
        // Any outcome will do: the log must agree with the table.
        let _ = if rng.random() {
            admin.grant(user(VISITOR), grant).await
        } else {
            admin.revoke(user(VISITOR), grant).await
        };
        sleep(Duration::from_millis(rng.random_range(1..300))).await;
    }
    Ok(0)
}

/// Asks for keys to which neither client has a right. Returns the number of refusals.
async fn intrude(clients: [Namespace; 2], mut rng: ChaCha8Rng, stop: Arc<AtomicBool>) -> Result<usize, String> {
    let mut denied = 0;
    while !stop.load(Ordering::Relaxed) {
        let client = &clients[rng.random_range(0..2)];
        let done = match rng.random_range(0..3) {
            0 => client.put("team", "x").await.map(drop),
            1 => client.scan(KeyRange::prefix("t")).try_collect::<Vec<_>>().await.map(drop),
            _ => client.watch(KeyRange::all()).start().await.map(drop),
        };
        let error = done.err().ok_or("a request without a right has succeeded")?;
        denied += usize::from(error.code() == "permission_denied");
        sleep(Duration::from_millis(rng.random_range(1..100))).await;
    }
    Ok(denied)
}

/// Returns the number of keys, if each member has counted the entries that it has. The receipts of additions are counted,
/// too, but neither a scan nor the quota sees them.
async fn counts_are_right(
    operator: &Client,
    name: &str,
    members: &[NodeId],
    has_receipts: bool,
) -> Result<u64, String> {
    let (mut usage, mut most) = (operator.usage(Some(name)).await.map_err(text)?, 0);
    for member in members {
        let scan = operator.namespace(name).map_err(text)?.on(*member).scan(KeyRange::all());
        let entries: Vec<_> = scan.try_collect().await.map_err(text)?;
        let bytes = entries.iter().map(|entry| (entry.key.len() + entry.value.len()) as u64).sum();
        let counted = usage
            .remove(member)
            .and_then(|usage| usage.ok()?.pop()?.amount)
            .map(|amount| (amount.keys, amount.bytes));
        let shown = Some((entries.len() as u64, Some(bytes)));
        if counted < shown || counted > shown && !has_receipts {
            return Err(format!(
                "node {member} has counted {counted:?}, but has {} keys with {bytes} bytes",
                entries.len()
            ));
        }
        most = most.max(entries.len() as u64);
    }
    Ok(most)
}

/// Empties the namespace, and sends ten times its quota to one member at once.
async fn fill_at_once(
    operator: &Client,
    team: &Namespace,
    members: &[NodeId],
    has_receipts: bool,
) -> Result<(), String> {
    let name = team.name().as_str();
    let count = async || counts_are_right(operator, name, members, has_receipts).await;
    let left = until(async || {
        operator.namespace(name).map_err(text)?.delete_range(KeyRange::all()).await.map_err(text)?;
        Some(count().await?)
            .filter(|keys| *keys == 0 || has_receipts)
            .ok_or("the namespace does not become empty".into())
    })
    .await?;
    let quota = left + KEYS;
    retry(async || operator.admin().set_quota(name, Quota { keys: Some(quota), ..Quota::default() }).await).await?;
    // The member must know the quota, and the team must have noticed a restart of the member.
    retry(async || team.get("team/0").await).await?;
    sleep(Duration::from_secs(2)).await;
    let written = join_all((0..left + 10 * KEYS).map(|number| team.put(format!("team/new {number}"), "x"))).await;
    let (acknowledged, keys) = (written.iter().flatten().count() as u64, until(count).await?);
    if acknowledged == 0 || acknowledged.max(keys) > quota {
        return Err(format!(
            "with a quota of {quota} keys, {acknowledged} writes were acknowledged, and {keys} are stored: {:?}",
            written[0]
        ));
    }
    Ok(())
}

/// Revokes a right that a watch on each member uses.
async fn watches_end(admin: &Admin, visitor: &Namespace, members: &[NodeId]) -> Result<(), String> {
    let grant = grant(visitor.name().as_str(), "team/").map_err(text)?;
    retry(async || admin.grant(user(VISITOR), grant.clone()).await).await?;
    let mut watches = Vec::new();
    for member in members {
        let mut watch =
            retry(async || visitor.on(*member).watch(KeyRange::prefix("team/quiet")).start().await).await?;
        watches.push(tokio::spawn(async move { watch.next().await }));
    }
    sleep(Duration::from_secs(1)).await;
    retry(async || match admin.revoke(user(VISITOR), grant.clone()).await {
        Err(ClientError::Cluster(Error::Rights(_))) => Ok(()),
        revoked => revoked,
    })
    .await?;
    for ended in timeout(WATCH_ENDS, join_all(watches)).await.map_err(|_| "a watch outlives its right")? {
        if !matches!(ended, Ok(Some(Err(ClientError::Cluster(Error::Denied(_)))))) {
            return Err(format!("a watch has ended with {ended:?} instead of its right"));
        }
    }
    Ok(())
}

/// Returns the number of changes of the namespace's realm, if the log has an entry for each.
async fn log_is_complete(admin: &Admin, name: &str) -> Result<u64, String> {
    let (end, mut chain, mut events) = (admin.audit_end().await.map_err(text)?, Chain::default(), Vec::new());
    while chain.number < end.number {
        for line in admin.audit(chain.number + 1).await.map_err(text)? {
            if Chain::before(&line) != Some(chain) {
                return Err(format!("the chain of the log breaks after entry {}", chain.number));
            }
            chain = Chain::after(chain.number + 1, &line);
            events.push(serde_json::from_slice::<AuditEvent>(&line).map_err(text)?);
        }
    }
    let of_realm = |event: &&AuditEvent| ["grant", "revoke"].contains(&&*event.action) && event.namespace.is_some();
    let entries = events.iter().filter(of_realm).count() as u64;
    let changes = admin.rights(Some(name)).await.map_err(text)?.pop().map_or(0, |part| part.realm.revision);
    if entries != changes {
        return Err(format!("the log has {entries} entries for {changes} changes"));
    }
    let is_refusal = |event: &AuditEvent| event.outcome == "permission_denied" && event.action == "watch";
    events.iter().any(is_refusal).then_some(changes).ok_or("the log has no refusal".into())
}

/// The next namespace with a name has neither the grants nor the quotas of the last one.
async fn name_is_used_again(admin: &Admin, visitor: &Namespace) -> Result<(), String> {
    let name = visitor.name().as_str();
    retry(async || admin.grant(user(VISITOR), grant(name, "")?).await).await?;
    retry(async || visitor.get("k").await).await?;
    let admin = admin.timeout(RECOVERY);
    admin.delete_namespace(name).await.map_err(text)?;
    admin.create_namespace(name, NewNamespace::strong()).await.map_err(text)?;
    if retry(async || admin.terms(name).await).await? != NamespacePolicy::default() {
        return Err("a new namespace has the quota of a deleted one".into());
    }
    until(async || match visitor.get("k").await {
        Err(ClientError::Cluster(Error::Denied(_))) => Ok(()),
        other => Err(format!("a new namespace has the grants of a deleted one: {other:?}")),
    })
    .await
}

fn user(number: u32) -> Grantee {
    Grantee::User(format!("client-{number}"))
}

fn grant(namespaces: &str, prefix: &'static str) -> Result<Grant, ClientError> {
    Ok(Grant::new(namespaces, [Right::Read, Right::Write])?.of(KeyRange::prefix(prefix)))
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T, ClientError>) -> Result<T, String> {
    until(async || attempt().await.map_err(text)).await
}
