//! The lists of conflicts (`specs/conflicts.md`).
//!
//! ```text
//!   engine ── found, with the merge ──► list of this node ◄── offer, take ──► lists of the other members
//! ```
//!
//! A list is no part of a replica. So it is the same in both modes, needs no quorum, and no switch waits for it.

mod list;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_gate::Policy;
use duet_proto::{
    Answer, ConflictId, ConflictScan, Error, Meta, NamespaceId, NodeId, Op, Outcome, Stamp, limits, planted_bug,
    portion::PAGE_BYTES,
};
use duet_store::{
    Batch, StoreError,
    conflicts::{self as rows, Listed},
};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use self::list::List;
pub(crate) use self::list::Version;
use super::Serving;
use crate::{
    catalog::NamespaceRecord,
    cluster::{
        Cluster,
        calls::{self, Question, Reply},
        monitor,
    },
};

/// The time between two looks at the lists.
const TICK: Duration = Duration::from_millis(500);
/// An engine writes the conflicts that it has found within this time.
const WRITTEN_WITHIN: Duration = Duration::from_secs(10);
/// A list without news is offered again after this time, and loses its oldest entries then.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// The time for a call to another member, and the addition for each byte.
const PATIENCE: Duration = Duration::from_secs(2);
const TIME_PER_BYTE: Duration = Duration::from_micros(10);
/// The size of the entries in one call. Quorum reads wait behind it.
const CALL_BYTES: usize = 128 << 10;
/// A list takes at most this part of a namespace's quota of bytes or disk space.
const QUOTA_DIVISOR: u64 = 10;

/// The lists of the namespaces that have had conflicts on this node.
#[derive(Default)]
pub(crate) struct ConflictLists(Mutex<BTreeMap<NamespaceId, Arc<SharedList>>>);

#[derive(Default)]
struct SharedList {
    /// The list and the time of the latest conflict that an engine has found, once they are read. It is held until a
    /// change is durable.
    list: tokio::sync::Mutex<Option<(List, u64)>>,
    open: AtomicU64,
    progress: Mutex<Progress>,
}

/// The work that a list needs.
#[derive(Default)]
struct Progress {
    /// The number of its changes.
    changes: u64,
    /// For each node, the edition that it has, and since when.
    spread: BTreeMap<NodeId, (Edition, Instant)>,
    /// When an engine has last found conflicts.
    found: Option<Instant>,
}

/// A state of the list and of the members. Between two looks, a member can leave, delete its list and return.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Edition {
    changes: u64,
    members_version: u64,
}

impl ConflictLists {
    fn of(&self, id: NamespaceId) -> Arc<SharedList> {
        self.0.lock().entry(id).or_default().clone()
    }

    /// Forgets a deleted list, unless another task waits for it. That task would otherwise change a second copy of the list.
    fn forget(&self, id: NamespaceId, list: &Arc<SharedList>) {
        let mut lists = self.0.lock();
        // The map and the caller.
        if Arc::strong_count(list) == 2 {
            lists.remove(&id);
        }
    }

    /// Notes that an engine may have found conflicts.
    pub(super) fn expect(&self, id: NamespaceId) {
        self.of(id).progress.lock().found = Some(Instant::now());
    }

    pub(crate) fn count(&self, id: NamespaceId) -> u64 {
        self.0.lock().get(&id).map_or(0, |list| list.open.load(Relaxed))
    }
}

impl Progress {
    fn edition(&self, record: &NamespaceRecord) -> Edition {
        Edition { changes: self.changes, members_version: record.version }
    }

    /// Returns the nodes of a namespace that may lack the list, including this one.
    fn behind(&mut self, record: &NamespaceRecord) -> Vec<NodeId> {
        let nodes = record.involved();
        let present = self.edition(record);
        self.spread.retain(|_, (edition, at)| *edition == present && at.elapsed() < REPEAT_AFTER);
        nodes.into_iter().filter(|node| !self.spread.contains_key(node)).collect()
    }
}

/// Answers a client's request for the list.
pub(super) async fn answer(serving: &Serving, record: &NamespaceRecord, op: &Op) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let mut is_list_full = false;
    let outcome = async {
        let list = update(serving, record.id, Vec::new()).await?;
        is_list_full = list.is_full(room(&cluster.view(), record.id));
        if let Op::Conflicts(scan) = op {
            return page(cluster, record.id, &list, scan).map(Some);
        }
        // The client has a right to this key only.
        let Op::Dismiss { key, id } = op else { return Ok(None) };
        let Some(head) = list.get(*id).filter(|head| head.key == key || !head.version.is_open) else {
            return Ok(None);
        };
        update(serving, record.id, vec![Listed::Dismissed(*id, head.version.found_ms)]).await?;
        Ok(Some(Outcome::Written(Stamp::default())))
    };
    // Another member may have it, so the client asks them all.
    let unknown = || Error::Compacted { why: "the list has no such conflict".into(), first: None };
    let outcome = outcome.await.map_err(|error| error.at(cluster.config.me))?.ok_or_else(unknown)?;
    let leader = cluster.strong.leader(record.id, record.epoch).and_then(|(leader, _)| leader);
    Ok(Answer {
        outcome,
        meta: Meta { epoch: record.epoch, mode: record.mode, leader, is_list_full, ..Meta::default() },
    })
}

fn page(cluster: &Cluster, id: NamespaceId, list: &List, scan: &ConflictScan) -> Result<Outcome, StoreError> {
    let known = BTreeSet::from_iter(&scan.known);
    let mut conflicts = Vec::new();
    let mut bytes = 0;
    for (conflict, head) in list.heads() {
        if !head.version.is_open || !scan.range.contains(&head.key) || known.contains(&conflict) {
            continue;
        }
        if bytes >= PAGE_BYTES.get() {
            return Ok(Outcome::Conflicts { conflicts, more: true });
        }
        if let Some(Listed::Open(conflict)) = rows::get(&**cluster.strong.store(), id, conflict)? {
            bytes += head.bytes;
            conflicts.push(*conflict);
        }
    }
    Ok(Outcome::Conflicts { conflicts, more: false })
}

/// Returns the offered entries that this node lacks, if it has the namespace.
pub(crate) async fn wanted(
    serving: &Serving,
    id: NamespaceId,
    offered: Vec<(ConflictId, Version)>,
) -> Option<Vec<ConflictId>> {
    let list = update_for_peer(serving, id, Vec::new()).await?;
    Some(offered.into_iter().filter(|(id, version)| list.lacks(*id, *version)).map(|(id, _)| id).collect())
}

/// Stores the entries of another member, if this node has the namespace.
pub(crate) async fn take(serving: &Serving, id: NamespaceId, entries: Vec<Listed>) -> Option<()> {
    update_for_peer(serving, id, entries).await.map(drop)
}

async fn update_for_peer(serving: &Serving, id: NamespaceId, entries: Vec<Listed>) -> Option<List> {
    serving.cluster.view().by_id(id).filter(|(_, record)| record.holds(serving.cluster.config.me))?;
    update(serving, id, entries).await.ok()
}

/// Returns the size that the list of a namespace may have, in bytes.
fn room(view: &crate::catalog::View, id: NamespaceId) -> usize {
    let quotas = view.namespace_policy(id).quota.bytes.into_iter().chain(view.settings_of(id).max_disk);
    quotas.map(|quota| quota / QUOTA_DIVISOR).fold(limits::CONFLICT_BYTES as u64, u64::min) as usize
}

/// Merges entries and the conflicts that the engines have found into the list, durably. Returns the list.
async fn update(serving: &Serving, id: NamespaceId, mut entries: Vec<Listed>) -> Result<List, StoreError> {
    let cluster = &*serving.cluster;
    let shared = serving.conflicts.of(id);
    let view = cluster.view();
    let store = &**cluster.strong.store();
    let mut batch = Batch::new();
    let mut guard = shared.list.lock().await;
    if guard.is_none() {
        let mut list = List::default();
        list.merge(rows::list(store, id)?, usize::MAX, 0);
        *guard = Some((list, 0));
    }
    let (list, latest_ms) = guard.get_or_insert_default();
    // Before that time there are only the store's markers of deleted rows.
    let from_ms = latest_ms.saturating_sub(WRITTEN_WITHIN.as_millis() as u64);
    for conflict in rows::take_found(store, id, from_ms, limits::CONFLICT_BYTES, &mut batch)? {
        *latest_ms = conflict.found_ms.max(*latest_ms).min(cluster.clock.now_ms());
        entries.push(Listed::Open(conflict.into()));
    }
    let changed = list.merge(entries, room(&view, id), cluster.clock.now_ms());
    changed.iter().for_each(|(conflict, entry)| rows::set(&mut batch, id, *conflict, entry.as_ref()));
    shared.open.store(list.count_open(), Relaxed);
    shared.progress.lock().changes += u64::from(!changed.is_empty());
    if !batch.is_empty() {
        cluster.committer.submit(batch).await?;
    }
    Ok(list.clone())
}

/// Keeps the lists of all members equal. Runs until the router ends.
pub(crate) async fn run(serving: &Serving) -> Error {
    let cluster = &*serving.cluster;
    for id in cluster.eventual.with_stash().unwrap_or_default() {
        if rows::exist(&**cluster.strong.store(), id).unwrap_or(true) {
            serving.conflicts.expect(id);
        }
    }
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    let mut due = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some((id, result)) = running.next() => {
                busy.remove(&id);
                if let Err::<(), StoreError>(error) = result {
                    tracing::warn!(namespace = %id, %error, "cannot update a list of conflicts");
                }
                continue;
            }
            () = sleep_until(due) => due = Instant::now() + TICK,
        }
        cluster.eventual.take_conflicted().into_iter().for_each(|id| serving.conflicts.expect(id));
        for id in serving.conflicts.0.lock().keys().copied().filter(|id| busy.insert(*id)) {
            running.push(async move { (id, maintain(serving, id).await) });
        }
    }
}

/// Sends a list to the members that may lack it. A former member then deletes its own.
async fn maintain(serving: &Serving, id: NamespaceId) -> Result<(), StoreError> {
    let cluster = &*serving.cluster;
    let shared = serving.conflicts.of(id);
    let view = cluster.view();
    let me = cluster.config.me;
    let Some((_, record)) = view.by_id(id) else {
        return if view.is_deleted(id) { remove(serving, id, &shared).await } else { Ok(()) };
    };
    if shared.progress.lock().found.is_some_and(|at| at.elapsed() < WRITTEN_WITHIN) {
        update(serving, id, Vec::new()).await?;
    }
    let (edition, mut behind) = {
        let mut progress = shared.progress.lock();
        planted_bug!(cluster, ListsIgnoreMembers, {
            progress.spread.values_mut().for_each(|(edition, _)| edition.members_version = record.version);
        });
        (progress.edition(record), progress.behind(record))
    };
    if behind.is_empty() {
        return if record.holds(me) { Ok(()) } else { remove(serving, id, &shared).await };
    }
    let away = monitor::away(cluster, &view);
    behind.retain(|node| !away.contains(node));
    planted_bug!(cluster, ConflictsNotSpread, behind.clear());
    if !behind.is_empty() {
        let list = &update(serving, id, Vec::new()).await?;
        let shared = &shared;
        let spread = |node| async move {
            if node == me || send(cluster, id, list, node).await.is_some() {
                shared.progress.lock().spread.insert(node, (edition, Instant::now()));
            }
        };
        join_all(behind.into_iter().map(spread)).await;
    }
    Ok(())
}

async fn send(cluster: &Cluster, id: NamespaceId, list: &List, to: NodeId) -> Option<()> {
    let ask = |question, bytes: usize| {
        calls::ask(
            cluster,
            to,
            question,
            Instant::now() + PATIENCE + cluster.catalog.margin() + TIME_PER_BYTE * bytes as u32,
        )
    };
    let offered = Vec::from_iter(list.heads().into_iter().map(|(id, head)| (id, head.version)));
    if offered.is_empty() {
        return Some(());
    }
    let Reply::Wanted(mut wanted) = ask(Question::OfferConflicts(id, offered), 0).await? else { return None };
    while !wanted.is_empty() {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < CALL_BYTES
            && let Some(conflict) = wanted.pop()
        {
            bytes += list.get(conflict)?.bytes;
            entries.extend(rows::get(&**cluster.strong.store(), id, conflict).ok()?);
        }
        ask(Question::TakeConflicts(id, entries), bytes).await?;
    }
    Some(())
}

/// Deletes the list of this node, unless the list or the members have changed while it waited for the lock.
async fn remove(serving: &Serving, id: NamespaceId, shared: &Arc<SharedList>) -> Result<(), StoreError> {
    let cluster = &*serving.cluster;
    let mut list = shared.list.lock().await;
    let is_needed = |record: &NamespaceRecord| {
        record.holds(cluster.config.me) || !shared.progress.lock().behind(record).is_empty()
    };
    if cluster.view().by_id(id).is_some_and(|(_, record)| is_needed(record)) {
        return Ok(());
    }

    let mut batch = Batch::new();
    rows::clear(&mut batch, id);
    cluster.committer.submit(batch).await?;
    *list = None;
    shared.open.store(0, Relaxed);
    serving.conflicts.forget(id, shared);
    Ok(())
}
