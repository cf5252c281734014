//! Rights, quotas and the audit log in whole nodes, under the faults and the switches of a [`SwitchPlan`].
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
use futures::{TryStreamExt, future::join_all};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{sleep, timeout};

use super::{Bug, Finding, RECOVERY, SwitchPlan, World, crossing, merging::until, simulate, switcher, text};

/// The numbers of the clients.
const ADMIN: u32 = 130;
const TEAM: u32 = 131;
const VISITOR: u32 = 132;
const STRANGER: u32 = 133;
const KEYS: u64 = 12;
/// The time within which a watch must end after its right.
const WATCH_ENDS: Duration = Duration::from_secs(10);

/// The result of a run without errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shared {
    /// The changes of rights that were found in the audit log.
    pub changes: u64,
    /// The requests that lacked a right.
    pub denied: u64,
    /// The writes that a quota has refused.
    pub over_quota: u64,
    /// The completed switches.
    pub switches: u32,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run_teams(seed: u64, planted: Option<Bug>) -> Result<Shared, Finding> {
    let mut plan = SwitchPlan::draw(seed);
    plan.base.first_release = false;
    plan.spaces.truncate(1);
    simulate(seed, drive(&plan, planted))
}

async fn drive(plan: &SwitchPlan, planted: Option<Bug>) -> Result<Shared, String> {
    let mut world = World::start(&plan.base, planted).await?;
    (1..).zip(&plan.drift_ppm).for_each(|(node, ppm)| world.drift(node, *ppm));
    let spaces = crossing::create(&mut world, plan).await?;
    let (name, members) = (&spaces[0].name, &spaces[0].members);
    let operator = world.client(ADMIN, Role::Admin).await?;
    let admin = operator.admin();
    retry(async || admin.grant(user(TEAM), grant("space-*", "team/")?).await).await?;
    retry(async || admin.set_quota(name, Quota { keys: Some(KEYS), ..Quota::default() }).await).await?;
    retry(async || admin.set_closed(None, true).await).await?;
    // A node that is cut off decides by its last view.
    until(async || {
        let knows = async |node: &NodeId| operator.ask(*node, duet_proto::Request::Whoami).await;
        let all = join_all(members.iter().map(knows)).await;
        all.iter()
            .all(|me| matches!(me, Ok(duet_proto::Response::Whoami(me)) if me.closed))
            .then_some(())
            .ok_or("not closed".into())
    })
    .await?;
    let mut open = async |number| world.client(number, Role::Client).await?.namespace(name).map_err(text);
    let (team, visitor, stranger) = (open(TEAM).await?, open(VISITOR).await?, open(STRANGER).await?);
    let (stop, rng) =
        (Arc::new(AtomicBool::new(false)), |number| ChaCha8Rng::seed_from_u64(plan.base.seed * 1000 + number));
    let writers =
        members.iter().map(|member| tokio::spawn(work(team.on(*member), rng(member.0.into()), stop.clone())));
    let writers: Vec<_> = writers.collect();
    let changes = tokio::spawn(change_rights(admin.clone(), name.clone(), rng(100), stop.clone()));
    let intrusions = tokio::spawn(intrude([stranger, team.clone()], rng(101), stop.clone()));
    let switching = switcher::start(&mut world, plan, &spaces).await?;
    world.run_faults(&plan.base).await?;
    let mut switches = switching.finish().await?;
    stop.store(true, Ordering::Relaxed);
    let mut shared = Shared { denied: intrusions.await.map_err(text)??, ..Shared::default() };
    for writer in writers {
        shared.over_quota += writer.await.map_err(text)??;
    }
    changes.await.map_err(text)?;
    world.heal().await?;
    world.set_clocks(0);
    switcher::wait_for_switches(&mut world, &spaces[0], RECOVERY, &mut switches).await?;
    switcher::there_and_back(&mut world, &spaces[0], RECOVERY, &mut switches).await?;
    until(async || counts_are_right(&operator, name, members).await).await?;
    fill_at_once(&operator, &team.on(members[0]), members).await?;
    watches_end(&admin, &visitor, members).await?;
    shared.changes = until(async || log_is_complete(&admin, name).await).await?;
    name_is_used_again(&admin, &visitor).await?;
    world.stop();
    Ok(Shared { switches: switches.completed, ..shared })
}

/// Writes and deletes twice as many keys as the quota has. Returns the number of refusals.
async fn work(namespace: Namespace, mut rng: ChaCha8Rng, stop: Arc<AtomicBool>) -> Result<u64, String> {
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
            Some(Error::QuotaExceeded { quota: QuotaLimit::Keys(KEYS), .. }) if kind > 0 => refused += 1,
            Some(error @ (Error::QuotaExceeded { .. } | Error::Denied(_))) => {
                return Err(format!("the team was refused: {error}"));
            }
            _ => {}
        }
        sleep(Duration::from_millis(rng.random_range(1..80))).await;
    }
    Ok(refused)
}

async fn change_rights(admin: Admin, name: String, mut rng: ChaCha8Rng, stop: Arc<AtomicBool>) {
    while let (false, Ok(grant)) = (stop.load(Ordering::Relaxed), grant(&name, "team/")) {
        // Any outcome will do: the log must agree with the table.
        let _ = if rng.random() {
            admin.grant(user(VISITOR), grant).await
        } else {
            admin.revoke(user(VISITOR), grant).await
        };
        sleep(Duration::from_millis(rng.random_range(1..300))).await;
    }
}

/// Asks for keys to which neither client has a right. Returns the number of refusals.
async fn intrude(clients: [Namespace; 2], mut rng: ChaCha8Rng, stop: Arc<AtomicBool>) -> Result<u64, String> {
    let mut denied = 0;
    while !stop.load(Ordering::Relaxed) {
        let client = &clients[rng.random_range(0..2)];
        let done = match rng.random_range(0..3) {
            0 => client.put("team", "x").await.map(drop),
            1 => client.scan(KeyRange::prefix("t")).try_collect::<Vec<_>>().await.map(drop),
            _ => client.watch(KeyRange::all()).start().await.map(drop),
        };
        let error = done.err().ok_or("a request without a right has succeeded")?;
        denied += u64::from(error.code() == "permission_denied");
        sleep(Duration::from_millis(rng.random_range(1..100))).await;
    }
    Ok(denied)
}

/// Returns the number of keys, if each member has counted the entries that it has.
async fn counts_are_right(operator: &Client, name: &str, members: &[NodeId]) -> Result<u64, String> {
    let (mut usage, mut most) = (operator.usage(Some(name)).await.map_err(text)?, 0);
    for member in members {
        let scan = operator.namespace(name).map_err(text)?.on(*member).scan(KeyRange::all());
        let entries: Vec<_> = scan.try_collect().await.map_err(text)?;
        let bytes = entries.iter().map(|entry| (entry.key.len() + entry.value.len()) as u64).sum();
        let counted = usage
            .remove(member)
            .and_then(|usage| usage.ok()?.pop()?.amount)
            .map(|amount| (amount.keys, amount.bytes));
        if counted != Some((entries.len() as u64, Some(bytes))) {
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
async fn fill_at_once(operator: &Client, team: &Namespace, members: &[NodeId]) -> Result<(), String> {
    let count = async || counts_are_right(operator, team.name().as_str(), members).await;
    until(async || {
        team.delete_range(KeyRange::prefix("team/")).await.map_err(text)?;
        Some(count().await?).filter(|keys| *keys == 0).ok_or("the namespace does not become empty".into())
    })
    .await?;
    let written = join_all((0..10 * KEYS).map(|number| team.put(format!("team/new {number}"), "x"))).await;
    let (acknowledged, keys) = (written.iter().flatten().count() as u64, until(count).await?);
    if acknowledged == 0 || acknowledged.max(keys) > KEYS {
        return Err(format!(
            "with a quota of {KEYS} keys, {acknowledged} writes were acknowledged, and {keys} are stored"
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
