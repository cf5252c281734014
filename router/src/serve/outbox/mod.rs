//! The outboxes of this node: the writes that it has deferred, for each name of a namespace (`specs/deferred.md`).
//!
//! | module | task |
//! | --- | --- |
//! | `intake` | decides whether a write is deferred, and stores it |
//! | `overlay` | the values of the replica, with the waiting writes on top |
//! | `replay` | runs the waiting writes when there is a quorum |
//! | `rows` | the rows on the disk, which outlive replicas and namespaces |

mod intake;
mod overlay;
mod replay;
mod rows;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duet_proto::{
    Error, Mode, NamespaceName, NodeId,
    deferred::{DeferredWrite, OutboxPage, OutboxRequest, OutboxStatus, Ticket},
    portion::{PAGE_BYTES, Portion},
    readable::counted,
};
use duet_store::{Batch, StoreError};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};

use self::rows::{Entry, Rows, Totals};
pub(crate) use self::{intake::write, overlay::read, replay::run};
use super::Serving;
use crate::{
    catalog::{NamespaceRecord, NamespaceState, View},
    cluster::{
        Cluster,
        calls::{self, Question, Reply},
        engines,
    },
};

/// The writes in one page of a list.
const LISTED: Portion = Portion::new("listed deferred writes", 1000, 2);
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
    /// Held while the rows change.
    turn: tokio::sync::Mutex<()>,
    progress: watch::Sender<Progress>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    totals: Totals,
    /// The last number that is durable. A crash could give a later one to another write, so those must not run yet.
    synced: u64,
    /// Whether the last replay was answered.
    is_draining: bool,
}

impl Outboxes {
    /// Opens the outboxes on a disk.
    pub(crate) fn load(&self, store: &dyn duet_store::View) -> Result<(), StoreError> {
        for (name, totals) in rows::all_totals(store)? {
            self.open(&name).progress.send_replace(Progress { totals, synced: totals.last, is_draining: false });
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
            let outbox = Arc::new(Outbox { rows, turn: Default::default(), progress: Default::default() });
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

    /// Writes rows with their new totals. The caller has the turn. The rows are visible at once, and durable after [`Outbox::sync`].
    fn write(&self, cluster: &Cluster, mut batch: Batch, totals: Totals) -> Result<(), StoreError> {
        self.rows.put_totals(&mut batch, &totals);
        cluster.strong.store().write(batch)?;
        self.progress.send_modify(|progress| progress.totals = totals);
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
    view.settings_of(record.id).deferred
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

/// Lists or dismisses writes. The node that knows the client checks its permissions.
pub(crate) async fn answer(
    serving: &Serving,
    name: &NamespaceName,
    request: OutboxRequest,
) -> Result<OutboxPage, Error> {
    let cluster = &*serving.cluster;
    let Some(outbox) = serving.outboxes.get(name) else { return Ok(OutboxPage::default()) };
    let me = cluster.config.me;
    match request {
        OutboxRequest::List { from, limit, only_refused } => {
            let most = LISTED.get().min(limit.max(1) as usize);
            engines::off_thread(cluster, move |strong| {
                let last_refused = only_refused.then(|| outbox.totals().last_refused);
                Ok(list(
                    &*strong.store().snapshot(),
                    &outbox.rows,
                    Ticket { node: me, number: from },
                    most,
                    last_refused,
                ))
            })
            .await?
            .map_err(|error| error.at(me))
        }
        OutboxRequest::Find(number) => {
            let entry = outbox.rows.entry(&**cluster.strong.store(), number).map_err(|error| error.at(me))?;
            Ok(OutboxPage { writes: Vec::from_iter(entry.map(|entry| listed(me, entry))), next: None })
        }
        OutboxRequest::Dismiss(number) => {
            dismiss(cluster, &outbox, number).await?;
            outbox.sync(&serving.cluster).await.map_err(|error| error.at(me))?;
            Ok(OutboxPage::default())
        }
    }
}

/// Returns a page. With `last_refused`, it has only refused writes.
fn list(
    store: &dyn duet_store::View,
    rows: &Rows,
    from: Ticket,
    most: usize,
    last_refused: Option<u64>,
) -> Result<OutboxPage, StoreError> {
    let mut page = OutboxPage::default();
    let mut bytes = 0;
    for entry in rows.entries(store, from.number)? {
        let entry = entry?;
        if last_refused.is_some_and(|last| entry.number > last) {
            break;
        }
        if page.writes.len() == most || bytes >= PAGE_BYTES.get() as u64 {
            page.next = Some(entry.number);
            break;
        }
        bytes += entry.size();
        if last_refused.is_none() || entry.refusal.is_some() {
            page.writes.push(listed(from.node, entry));
        }
    }
    Ok(page)
}

/// Passes all writes on a disk to `take`, in pages.
pub(crate) fn read_all<E: From<StoreError>>(
    store: &dyn duet_store::View,
    node: NodeId,
    mut take: impl FnMut(&NamespaceName, Vec<DeferredWrite>) -> Result<(), E>,
) -> Result<(), E> {
    for (name, totals) in rows::all_totals(store)? {
        let rows = Rows::new(name);
        let mut next = (totals.waiting + totals.refused > 0).then_some(0);
        while let Some(number) = next {
            let page = list(store, &rows, Ticket { node, number }, LISTED.get(), None)?;
            take(&rows.name, page.writes)?;
            next = page.next;
        }
    }
    Ok(())
}

fn listed(node: NodeId, entry: Entry) -> DeferredWrite {
    let user = entry.requester().user().map(ToOwned::to_owned);
    DeferredWrite::new(Ticket { node, number: entry.number }, user, entry.deferred_ms, entry.intent, entry.refusal)
}

async fn dismiss(cluster: &Cluster, outbox: &Outbox, number: u64) -> Result<(), Error> {
    let me = cluster.config.me;
    let _turn = outbox.turn.lock().await;
    let Some(entry) = outbox.rows.entry(&**cluster.strong.store(), number).map_err(|error| error.at(me))? else {
        return Ok(());
    };
    if entry.refusal.is_none() {
        let why = format!("the write {} still waits, and may have run", Ticket { node: me, number });
        return Err(Error::InvalidRequest { why });
    }

    let mut batch = Batch::new();
    let mut totals = outbox.totals();
    outbox.rows.delete(&mut batch, &entry, &mut totals);
    outbox.write(cluster, batch, totals).map_err(|error| error.at(me))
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
