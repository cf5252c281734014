//! The second step of a request: it refuses all that must not run in this epoch, or on this node now. Nothing has had an
//! effect yet, so a refusal is certain.

use duet_proto::{
    Action, DataRequest, Error, LeaseChange, Lifetime, Mode, NamespaceName, Op, QuorumView,
    deferred::Replay,
    readable::{quoted, span},
};
use duet_store::Standing;
use tokio::time::Instant;

use super::{
    epoch_check::{EpochCheck, check_epoch},
    locate::Located,
};
use crate::{
    catalog::{Entry, HeldLocks, Holder, NamespaceRecord, NamespaceState, View, plan::predecessor},
    cluster::{Cluster, audit, engines::changing, monitor},
};

/// Returns the token with which a request may run, or the answer of a write that has run in an earlier epoch.
pub(super) async fn request(
    cluster: &Cluster,
    Located { view, record }: &Located,
    request: &DataRequest,
    deadline: Instant,
) -> Result<EpochCheck, Error> {
    // A replaced namespace of this name may still take writes, or have holders of locks.
    let name = &request.namespace;
    if let Some(earlier) = predecessor::awaited(view, name)
        && !cluster.has_planted(crate::Planted::SuccessorWithoutFence)
    {
        return Err(changing(name, &predecessor::explain(&earlier)));
    }
    if let Some(locks) = view.held_locks.get(name) {
        Box::pin(check_earlier_locks(cluster, locks, request, deadline)).await?;
    }

    // A write that has run keeps its answer, even if it would be refused now.
    let checked = check_epoch(cluster, record, request)?;
    if let EpochCheck::Serve(_) = checked {
        if let Op::Replay(replay) = &request.op {
            check_era(record, name, replay)?;
        }
        check_copies(cluster, record, request)?;
        check_time(cluster, view, record, request)?;
    }
    Ok(checked)
}

/// Holds a request that would take an earlier holder's lock. If the request revokes that holder's lease, it frees the lock.
async fn check_earlier_locks(
    cluster: &Cluster,
    locks: &Entry<HeldLocks>,
    request: &DataRequest,
    deadline: Instant,
) -> Result<(), Error> {
    let name = &request.namespace;
    let now_ms = cluster.clock.now_ms();
    if let Op::Lease { id, change: LeaseChange::Revoke } = request.op
        && HeldLocks::clone(&locks.record).release(id)
    {
        let plan = predecessor::change_locks(&cluster.view(), name, now_ms, |locks| _ = locks.release(id));
        // After a failure, the lock ends with its time.
        let _ = audit::execute(cluster, &plan, deadline).await;
    }

    for action in request.op.actions() {
        if let Action::Put { key, lifetime: Lifetime::Lease(lease), .. } = action
            && let Some(new) = Holder::of(key).filter(|new| new.lease == *lease)
            && let Some((until_ms, earlier)) = locks.record.blocks(new, now_ms)
        {
            let or_revoked = earlier.map(|lease| format!(", or until its lease {lease} is revoked"));
            let why = format!(
                "the lock of {} may have a holder in the earlier namespace of this name, for {}{}",
                quoted(key),
                span(until_ms - now_ms),
                or_revoked.unwrap_or_default()
            );
            return Err(changing(name, &why));
        }
    }
    Ok(())
}

/// Lets a replay run only in its own era. A later one may have refused its writes. Its mark can be read from then on.
/// The request names the id of its namespace, so no successor gets it.
fn check_era(record: &NamespaceRecord, name: &NamespaceName, replay: &Replay) -> Result<(), Error> {
    let era = record.era();
    if era < replay.era {
        return Err(changing(name, "this node is reading the catalog"));
    }
    if !replay.writes.is_empty() && !replay.copies_refusals() && (era != replay.era || record.mode != Mode::Strong) {
        return Err(Error::InvalidRequest {
            why: "the replay belongs to an earlier history of the namespace".into(),
        });
    }
    Ok(())
}

/// Refuses a write that cannot get its copies. Otherwise it would wait, and then have an unknown outcome.
fn check_copies(cluster: &Cluster, record: &NamespaceRecord, request: &DataRequest) -> Result<(), Error> {
    let copies = request.options.copies;
    let members = record.members.len();
    if copies as usize > members {
        let why = format!("the write asks for {copies} copies, but {} has only {members} members", request.namespace);
        return Err(Error::InvalidRequest { why });
    }

    let needed = copies.max(record.copies) as usize;
    if needed > 1 && record.mode == Mode::Eventual && record.state == NamespaceState::Stable && request.op.is_write()
    {
        let reachable =
            Vec::from_iter(record.members.iter().copied().filter(|node| !monitor::is_gone(cluster, *node)));
        if reachable.len() < needed {
            let seen = QuorumView { voters: record.members.clone(), reachable, ..QuorumView::default() };
            return Err(Error::NoQuorum { namespace: request.namespace.clone(), seen });
        }
    }
    Ok(())
}

/// Refuses a strong write with a TTL on a node that has started alone. Its time is behind, so the value would end early.
fn check_time(cluster: &Cluster, view: &View, record: &NamespaceRecord, request: &DataRequest) -> Result<(), Error> {
    // A site must serve its own namespaces through a week without its centre's time.
    let is_known = || cluster.clock.standing() != Standing::Silent || cluster.config.uplink.is_some();
    if record.mode == Mode::Eventual || !request.op.has_lifetime() || is_known() {
        return Ok(());
    }
    let voters = Vec::from_iter(view.started());
    let away = monitor::away(cluster, view);
    if away.is_empty() && cluster.clock.awaits_time_service() {
        let why = "it has just booted, and waits for a time service before it accepts a TTL".into();
        return Err(Error::Unavailable { node: cluster.config.me, why });
    }
    let reachable = voters.iter().copied().filter(|node| !away.contains(node)).collect();
    Err(Error::NoQuorum {
        namespace: request.namespace.clone(),
        seen: QuorumView { voters, reachable, ..QuorumView::default() },
    })
}
