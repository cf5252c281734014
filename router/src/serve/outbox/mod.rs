//! The outboxes of this node: the writes that it has deferred, for each name of a namespace (`specs/deferred.md`).
//!
//! | module | task |
//! | --- | --- |
//! | `intake` | receives the writes that may be deferred |
//! | `fresh` | runs them at once while the outbox is empty |
//! | `immediate` | answers the eventual writes of a site by what it shows |
//! | `draft` | turns a write into an entry, with what the node has seen |
//! | `overlay`, `lists`, `watches` | the values of the replica, with the waiting writes on top |
//! | `tickets` | lists the entries, tells their fates, and dismisses them |
//! | `dismissals` | tells a site of the dismissals at its centre |
//! | `replay` | runs the waiting writes when there is a quorum |
//! | `second_runs` | brings back the writes of a site that its centre has lost |
//! | `rows` | the rows on the disk, which outlive replicas and namespaces |

mod dismissals;
mod draft;
mod fresh;
mod immediate;
mod intake;
mod lists;
mod lives;
mod now;
mod overlay;
mod replay;
mod rows;
mod second_runs;
mod series;
mod tickets;
mod ttls;
mod watches;

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use duet_proto::{
    Error, Level, Mode, NamespaceId, NamespaceName, NodeId, Problem, ProblemKind, WriteId,
    deferred::{Mark, MarkId, OutboxStatus, check_present},
    readable::{counted, span},
    sites::Series,
};
use duet_store::{Batch, StoreError};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};

use self::{
    intake::Queued,
    rows::{Rows, Totals},
};
pub(crate) use self::{
    intake::{acknowledge, write},
    overlay::{error_of, read},
    replay::run,
    rows::Attempt,
    tickets::{answer, read_all},
};
use super::Serving;
use crate::{
    Planted,
    catalog::{NamespaceRecord, NamespaceState, View},
    cluster::{
        Cluster,
        calls::{self, Question, Reply},
        copies::{History, SiteCopy},
        engines, monitor,
    },
};

/// A replay that has decided no write for this long is a problem.
const STALLED: Duration = Duration::from_secs(15);
/// The series whose marks a site asks for at a time. They are replayed one after the other.
const OPEN_SERIES: usize = 16;
/// The time that nodes nearby get to tell whether their outbox is empty.
const PATIENCE: Duration = Duration::from_millis(1500);

/// All outboxes of this node. A name gets one with its first write that may be deferred.
#[derive(Default)]
pub(crate) struct Outboxes {
    all: Mutex<BTreeMap<NamespaceName, Arc<Outbox>>>,
    /// Those that have no task for their replay yet.
    new: Mutex<Vec<Arc<Outbox>>>,
    wake: Notify,
}

struct Outbox {
    rows: Rows,
    /// Held while the rows change, and while fresh writes are under way.
    turn: tokio::sync::Mutex<Numbers>,
    progress: watch::Sender<Progress>,
    /// The writes that wait for their turn.
    queue: Mutex<Vec<Queued>>,
    has_queued: Notify,
    /// The last time at which the replay has made progress, and its last obstacle. `None` while it has nothing to do, or no link.
    stall: Mutex<Option<(Instant, String)>>,
    questions: dismissals::Questions,
}

/// The state from which new writes get their numbers.
#[derive(Default)]
struct Numbers {
    /// The last number that the disk has reserved for fresh writes.
    reserved: u64,
    /// The latest series of tickets.
    issued: Option<RangeInclusive<u64>>,
    /// The namespace whose copied refusals have lower numbers than all new writes.
    above_copies_of: Option<NamespaceId>,
    /// The mark after the last fresh write.
    mark: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    totals: Totals,
    /// The last number that is durable. A crash could give a later one to another write, so those must not run yet.
    synced: u64,
    /// The time at which the last waiting entry has left.
    emptied_ms: u64,
    /// Whether the last replay was answered.
    is_draining: bool,
    /// Whether the waiting entries have terms. All of them share one mark, so only an empty outbox can change that.
    has_terms: bool,
    /// At a site, the series of new writes, once this start has one.
    series: Option<Series>,
    /// The namespace of the centre to which that series belongs.
    central: Option<NamespaceId>,
    /// The first series of this process, and the highest number that it has sent.
    first_series: Option<Series>,
    sent: u64,
    /// At a site, the history of the centre that has all kept writes.
    history: Option<History>,
}

impl Outboxes {
    /// Opens the outboxes on a disk.
    pub(crate) fn load(&self, store: &dyn duet_store::View, clock: &duet_store::NodeClock) -> Result<(), StoreError> {
        for (name, mut totals) in rows::all_totals(store)? {
            let outbox = self.open(&name);
            // Fresh writes may have used all reserved numbers.
            totals.last = totals.last.max(outbox.rows.reserved(store)?);
            let first = outbox.rows.waiting(store, totals.first)?.next();
            let has_terms = first.is_some_and(|first| first.is_ok_and(|first| first.terms.is_some()));
            // A TTL that had ended before the last write must not end that one, too.
            clock.note_running(outbox.rows.last_running_ms(store)?);
            let history = outbox.rows.history(store)?;
            outbox.progress.send_replace(Progress {
                totals,
                synced: totals.last,
                has_terms,
                history,
                ..Progress::default()
            });
        }
        Ok(())
    }

    /// Returns the number of writes that wait in a namespace.
    pub(crate) fn waiting(&self, name: &NamespaceName) -> u64 {
        self.get(name).map_or(0, |outbox| outbox.totals().waiting)
    }

    fn get(&self, name: &NamespaceName) -> Option<Arc<Outbox>> {
        self.all.lock().get(name).cloned()
    }

    fn open(&self, name: &NamespaceName) -> Arc<Outbox> {
        let new = || {
            let rows = Rows::new(name.clone());
            let outbox = Arc::new(Outbox {
                rows,
                turn: Default::default(),
                progress: Default::default(),
                queue: Mutex::default(),
                has_queued: Notify::new(),
                stall: Mutex::default(),
                questions: Default::default(),
            });
            self.new.lock().push(outbox.clone());
            self.wake.notify_one();
            outbox
        };
        self.all.lock().entry(name.clone()).or_insert_with(new).clone()
    }

    fn totals(&self) -> BTreeMap<NamespaceName, Totals> {
        self.all.lock().iter().map(|(name, outbox)| (name.clone(), outbox.totals())).collect()
    }
}

impl Outbox {
    fn totals(&self) -> Totals {
        self.progress.borrow().totals
    }

    /// Returns whether a new entry gets terms.
    fn has_terms(&self, cluster: &Cluster) -> bool {
        let Progress { totals, has_terms, .. } = *self.progress.borrow();
        if totals.waiting > 0 { has_terms } else { knows_terms(cluster) }
    }

    /// Writes rows with their new totals. The caller has the turn. The rows are visible at once, and durable after [`Outbox::sync`].
    fn write(&self, cluster: &Cluster, mut batch: Batch, totals: Totals) -> Result<(), StoreError> {
        self.rows.put_totals(&mut batch, &totals);
        cluster.strong.store().write(batch)?;
        self.progress.send_modify(|progress| {
            if progress.totals.waiting > 0 && totals.waiting == 0 {
                progress.emptied_ms = cluster.clock.now_ms();
            }
            progress.totals = totals;
        });
        Ok(())
    }

    /// Makes all earlier changes durable, also if the caller does not wait.
    fn sync(&self, cluster: &Cluster) -> impl Future<Output = Result<(), StoreError>> + use<> {
        let last = self.totals().last;
        let progress = self.progress.clone();
        let (answer, synced) = oneshot::channel();
        cluster.committer.submit_with(Batch::new(), move |result| {
            if result.is_ok() {
                progress.send_modify(|progress| progress.synced = progress.synced.max(last));
            }
            let _ = answer.send(result);
        });
        async { synced.await.unwrap_or(Err(StoreError::Closed)) }
    }
}

/// Returns whether this node defers the writes of a namespace when it has no quorum.
pub(crate) fn accepts(cluster: &Cluster, view: &View, record: &NamespaceRecord) -> bool {
    (view.settings_of(record.id).deferred || cluster.copy_by_id(record.id).is_some())
        && record.mode == Mode::Strong
        && !matches!(record.state, NamespaceState::Deleting { .. })
        && engines::serves(cluster, record)
        && !cluster.config.site.tie_breaker
}

/// Returns the outboxes that have writes, or would get some without a quorum.
pub(crate) fn statuses(serving: &Serving) -> Vec<OutboxStatus> {
    let cluster = &*serving.cluster;
    let view = cluster.view();
    let accepts_name =
        |name: &NamespaceName| view.namespace(name).is_some_and(|entry| accepts(cluster, &view, &entry.record));
    let mut all = serving.outboxes.totals();
    all.retain(|_, totals| totals.waiting + totals.refused > 0);
    for (name, _) in view.namespaces.iter().filter(|(_, entry)| accepts(cluster, &view, &entry.record)) {
        all.entry(name.clone()).or_default();
    }

    let status = |(namespace, totals): (NamespaceName, Totals)| OutboxStatus {
        accepts: accepts_name(&namespace),
        namespace,
        waiting: totals.waiting,
        refused: totals.refused,
        bytes: totals.bytes,
        oldest_ms: totals.oldest_ms,
    };
    all.into_iter().map(status).collect()
}

/// Returns the last number of a site's outbox, and the series whose marks say which writes its copy contains.
pub(crate) fn open_series(serving: &Serving, name: &NamespaceName) -> Result<(u64, Vec<Series>), StoreError> {
    let Some(outbox) = serving.outboxes.get(name) else { return Ok((0, Vec::new())) };
    let Progress { totals, series, .. } = *outbox.progress.borrow();
    let store = &**serving.cluster.strong.store();

    let mut open = Vec::new();
    let mut from = totals.first;
    while open.len() < OPEN_SERIES
        && let Some(entry) = outbox.rows.waiting(store, from)?.next().transpose()?
    {
        open.push(Series::of(entry.number));
        from = Series::of(entry.number).end();
    }
    // A fresh write has no entry yet, but may get one.
    open.extend(series.map(|_| Series::of(totals.last)).filter(|present| open.last() != Some(present)));
    Ok((totals.last, open))
}

/// Wakes the outbox of a site if its copy has shown another history of the centre.
pub(crate) fn check_history(serving: &Serving, name: &NamespaceName) {
    if let Some(outbox) = serving.outboxes.get(name).filter(|outbox| outbox.is_in_doubt(&serving.cluster)) {
        outbox.progress.send_modify(|_| ());
    }
}

/// Refuses the second run of a write that a site no longer lists. A restore may just have brought its first run back.
pub(crate) fn check_listed(serving: &Serving, copy: &SiteCopy, named: NamespaceId, number: u64) -> Result<(), Error> {
    let cluster = &*serving.cluster;
    let name = &copy.name;
    let outbox = serving.outboxes.open(name);
    check_present(named, copy.origin()?)?;
    if outbox.is_in_doubt(cluster) {
        return Err(engines::changing(name, "this site is looking for the writes that its centre has lost"));
    }
    let entry = outbox.rows.entry(&**cluster.strong.store(), number).map_err(|error| error.at(cluster.config.me))?;
    match entry.and_then(|entry| entry.refusal) {
        Some(_) => Ok(()),
        None => Err(Error::InvalidRequest { why: "the write has run, or was dismissed".into() }),
    }
}

/// Returns the record with which the copy of a site says up to which number it contains the writes of the outbox.
pub(crate) fn mark_of_copy(cluster: &Cluster, namespace: NamespaceId, number: u64) -> (bytes::Bytes, bytes::Bytes) {
    (Mark::key(mark_id(cluster, namespace, true), cluster.config.me), Mark { number, ..Mark::default() }.value())
}

/// Returns what a site has noted of a client's write.
pub(crate) fn attempt(serving: &Serving, name: &NamespaceName, id: &WriteId) -> Result<Option<Attempt>, StoreError> {
    serving.outboxes.open(name).rows.attempt(&**serving.cluster.strong.store(), id)
}

/// Notes the number under which a site sends a client's write to its centre. The note is durable once the future is complete.
pub(crate) fn note_attempt(
    serving: &Serving,
    name: &NamespaceName,
    id: &WriteId,
    attempt: &Attempt,
) -> Result<impl Future<Output = Result<(), StoreError>> + use<>, StoreError> {
    let cluster = &*serving.cluster;
    let outbox = serving.outboxes.open(name);
    let mut batch = Batch::new();
    outbox.rows.note_attempt(&mut batch, id, cluster.clock.latest_ms(), attempt);
    cluster.strong.store().write(batch)?;
    Ok(outbox.sync(cluster))
}

/// Returns the replays that make no progress although the node has a link.
pub(crate) fn problems(serving: &Serving) -> Vec<Problem> {
    let problem = |outbox: &Arc<Outbox>| {
        let (since, why) = outbox.stall.lock().clone().filter(|(since, _)| since.elapsed() >= STALLED)?;
        let message = format!(
            "the replay of {} to {} has made no progress for {}: {why}",
            counted(outbox.totals().waiting, "deferred write"),
            outbox.rows.name,
            span(since.elapsed().as_millis() as u64)
        );
        Some(Problem { stops_writes: false, unready: false, ..Problem::new(ProblemKind::Other, message) })
    };
    serving.outboxes.all.lock().values().filter_map(problem).collect()
}

/// Returns whether all nodes can apply the replays of feature level 6.
fn knows_terms(cluster: &Cluster) -> bool {
    cluster.view().cluster_level().level > Level::OLDEST_SERVED
}

fn mark_id(cluster: &Cluster, namespace: NamespaceId, has_terms: bool) -> MarkId {
    let is_own = has_terms && !cluster.has_planted(Planted::MarksOfAnyDisk);
    MarkId::of(namespace, is_own.then_some(cluster.config.start.disk))
}

/// Returns whether the node knows that it reaches no other member of a namespace, and needs one.
fn is_cut_off(cluster: &Cluster, record: &NamespaceRecord) -> bool {
    if let Some(copy) = cluster.copy_by_id(record.id) {
        return !copy.uplink.is_up();
    }
    let away = monitor::away(cluster, &cluster.view());
    let is_reached = |member| member != cluster.config.me && !away.contains(&member);
    2 * record.members.iter().filter(|member| away.contains(member)).count() > record.members.len()
        && !record.members.iter().copied().any(is_reached)
}

/// Refuses a switch to eventual while deferred writes may wait. They need their conditions, which eventual mode cannot check.
pub(crate) async fn check_empty(cluster: &Cluster, name: &NamespaceName, deadline: Instant) -> Result<(), Error> {
    let view = cluster.view();
    let Some(record) = view.namespace(name).map(|entry| &entry.record) else { return Ok(()) };
    if !view.settings_of(record.id).deferred || record.mode != Mode::Strong {
        return Ok(());
    }

    let deadline = deadline.min(Instant::now() + PATIENCE + cluster.catalog.margin());
    let nodes = Vec::from_iter(view.started());
    let ask = |node: &NodeId| calls::ask(cluster, *node, Question::Waiting(name.clone()), deadline);
    let replies = join_all(nodes.iter().map(ask)).await;
    for (node, reply) in nodes.into_iter().zip(replies) {
        let had_replica = record.holds(node) || record.extension.displaced.contains_key(&node);
        let obstacle = match reply {
            Some(Reply::Waiting(0)) => continue,
            Some(Reply::Waiting(count)) => format!("node {node} still has {}", counted(count, "deferred write")),
            _ if had_replica => format!("node {node} does not answer, and may have deferred writes"),
            _ => continue,
        };
        let why = format!(
            "{name} cannot become eventual now: {obstacle}. To have them refused instead, first run: duet ns set-deferred {name} off"
        );
        return Err(Error::InvalidRequest { why });
    }
    Ok(())
}
