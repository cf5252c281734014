//! The lists and the fates of tickets.
//!
//! The node of a ticket knows its fate. Its namespace also has a *copy* of each refusal, which outlives that node's disk. Other
//! nodes answer from these copies.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duet_proto::{
    Error, KeyRange, NamespaceId, NamespaceName, NodeId,
    deferred::{
        DeferredWrite, DetailedPage, Handling, OutboxPage, OutboxRequest, PageSummary, Replay, ReplayedWrite, Ticket,
        check_present, refusal_key, refusal_keys,
    },
    frame, planted_bug,
    portion::{PAGE_BYTES, Portion},
    sites::{DISMISSED_AS_RUN, Series, is_site},
};
use duet_store::{Batch, StoreError, View};
use duet_typed::{Rows as _, Stored};
use itertools::Itertools;
use tokio::time::timeout;

use super::{
    Outbox, knows_terms, mark_id, replay,
    rows::{self, Departure, Entry, Rows},
};
use crate::{
    catalog::NamespaceRecord,
    cluster::{Cluster, engines},
    serve::{
        Serving,
        sites::{is_stub, was_run_again},
    },
};

/// The writes in one page of a list.
const LISTED: Portion = Portion::new("listed deferred writes", 1000, 2);
/// The time for which a list waits for the dismissals of the centre. The link may just have failed, and the client waits a second.
const DISMISSALS_WAIT: Duration = Duration::from_millis(600);

/// Answers a request for the tickets of a node. The node that knows the client checks its permissions.
pub(crate) async fn answer(
    serving: &Serving,
    name: &NamespaceName,
    node: NodeId,
    request: OutboxRequest,
) -> Result<OutboxPage, Error> {
    let cluster = &*serving.cluster;
    let me = cluster.config.me;
    let record = cluster.view().namespace(name).map(|entry| entry.record.clone());
    if node != me && !record.as_ref().is_some_and(|record| engines::serves(cluster, record)) {
        return Err(Error::Unavailable { node: me, why: format!("it has no replica of {name}") });
    }
    let tickets = Tickets { node, outbox: serving.outboxes.get(name).filter(|_| node == me), record };
    let present = || addressed(cluster, tickets.record.as_ref()?).ok();
    if let Some(outbox) = &tickets.outbox {
        let _ = timeout(DISMISSALS_WAIT, outbox.await_dismissals(cluster)).await;
    }
    let read = async |request| {
        let tickets = tickets.clone();
        let page = engines::off_thread(cluster, move |strong| Ok(tickets.read(&*strong.store().snapshot(), request)));
        page.await?.map_err(|error| error.at(me))
    };

    let (mut from, to) = match request {
        OutboxRequest::Find(_) => {
            let namespace = present().filter(|_| knows_terms(cluster));
            let mut page = read(request).await?;
            page.summary.namespace = namespace;
            return Ok(page);
        }
        OutboxRequest::Dismiss(number) | OutboxRequest::DismissAsRun(number, _) => {
            read(OutboxRequest::Find(number)).await?.writes.iter().try_for_each(DeferredWrite::check_refused)?;
            (number, number)
        }
        OutboxRequest::DismissRange { from, to } => (from, to),
        _ => return read(request).await,
    };
    if node != me && cluster.view().is_active(node) {
        return Err(Error::InvalidRequest { why: format!("only node {node} can dismiss its writes") });
    }

    let mut ran_in = if let OutboxRequest::DismissAsRun(_, namespace) = request { Some(namespace) } else { None };
    planted_bug!(cluster, DismissalsSpanRestores, ran_in = ran_in.and(present()));
    let mut dismissed = 0;
    loop {
        let limit = u32::try_from(to.saturating_sub(from).saturating_add(1)).unwrap_or(u32::MAX);
        let mut page = read(OutboxRequest::List { from, limit, only_refused: true }).await?;
        page.writes.retain(|write| write.ticket.number <= to);
        dismissed += page.writes.len() as u64;
        tickets.dismiss(cluster, name, page.writes, ran_in).await?;
        match page.next.filter(|next| *next <= to) {
            Some(next) => from = next,
            None => return Ok(summary(PageSummary { dismissed, ..PageSummary::default() })),
        }
    }
}

/// Passes all writes on a disk to `take`, in pages.
pub(crate) fn read_all<E: From<StoreError>>(
    store: &dyn View,
    node: NodeId,
    mut take: impl FnMut(&NamespaceName, OutboxPage) -> Result<(), E>,
) -> Result<(), E> {
    for (name, totals) in rows::all_totals(store)? {
        let rows = Rows::new(name);
        let mut next = (totals.waiting + totals.refused > 0).then_some(0);
        while let Some(from) = next {
            let writes = rows.entries(store, from)?.map_ok(|entry| (entry.size(), entry.listed(node)));
            let page = page_of(writes, LISTED.get(), false)?;
            next = page.next;
            take(&rows.name, page)?;
        }
    }
    Ok(())
}

/// Returns the number and the copy of a refused entry.
pub(super) fn copy_of(entry: Entry, node: NodeId) -> (u64, Option<Bytes>) {
    (entry.number, Some(frame::encode(&DetailedPage::from(OutboxPage::of(vec![entry.listed(node)])))))
}

/// Returns the id that requests name. For a site, it is that of the namespace at the centre.
fn addressed(cluster: &Cluster, record: &NamespaceRecord) -> Result<NamespaceId, Error> {
    cluster.copy_by_id(record.id).map_or(Ok(record.id), |copy| copy.origin())
}

/// Stores or deletes the copies of refusals. What holds in the `addressed` namespace may be wrong after a restore.
pub(super) async fn send_copies(
    cluster: &Cluster,
    name: &NamespaceName,
    record: &NamespaceRecord,
    addressed: NamespaceId,
    node: NodeId,
    copies: Vec<(u64, Option<Bytes>)>,
) -> Result<(), Error> {
    if copies.is_empty() || !knows_terms(cluster) {
        return Ok(());
    }
    let copy = cluster.copy(name);

    // A site whose disk has gone back learns the refusals of many replays at once.
    let mut copies = copies.into_iter().peekable();
    while copies.peek().is_some() {
        let mut writes = Vec::new();
        let mut bytes = 0;
        while writes.len() < replay::REPLAYED.get()
            && bytes < replay::REPLAYED_BYTES
            && let Some((number, copy)) = copies.next()
        {
            bytes += copy.as_ref().map_or(0, |copy| copy.len() as u64);
            writes.push(ReplayedWrite { number, handling: Handling::Copy(copy), ..ReplayedWrite::default() });
        }

        let replay = Replay { node, mark: mark_id(cluster, record.id, true), era: record.era(), after: 0, writes };
        match replay::forward(cluster, replay.into_request(name.clone(), addressed), bytes).await {
            // A site keeps its refusals also if it has lost the namespace.
            Err(Error::Denied(_) | Error::NamespaceNotFound { .. }) if copy.is_some() => break,
            sent => sent.map(drop)?,
        }
    }
    Ok(())
}

/// Returns the highest number among a node's copied refusals, or 0. A restore may have brought those of another cluster.
pub(super) fn last_copy(store: &dyn View, namespace: NamespaceId, node: NodeId) -> Result<u64, StoreError> {
    let rows = Stored::new(store, namespace);
    let last = rows.range_reverse(&refusal_keys(Ticket { node, number: 0 }, node))?;
    Ok(copies(last).next().transpose()?.map_or(0, |(_, write)| write.ticket.number))
}

/// The tickets of one node, as far as this node knows them.
#[derive(Clone)]
struct Tickets {
    node: NodeId,
    /// The outbox, if the tickets are those of this node.
    outbox: Option<Arc<Outbox>>,
    record: Option<Arc<NamespaceRecord>>,
}

/// A write with its size.
type Listed = Result<(u64, DeferredWrite), StoreError>;

impl Tickets {
    fn read(&self, store: &dyn View, request: OutboxRequest) -> Result<OutboxPage, StoreError> {
        match request {
            OutboxRequest::List { from, limit, only_refused } => {
                self.list(store, from, LISTED.get().min(limit.max(1) as usize), only_refused)
            }
            OutboxRequest::Find(number) => self.find(store, number),
            _ => Ok(summary(PageSummary { owners: self.owners(store)?, ..PageSummary::default() })),
        }
    }

    fn list(&self, store: &dyn View, from: u64, most: usize, only_refused: bool) -> Result<OutboxPage, StoreError> {
        let own = self.outbox.as_ref().map(|outbox| {
            let last = if only_refused { outbox.totals().last_refused } else { u64::MAX };
            let entries = outbox.rows.entries(store, from)?;
            let entries = entries.take_while(move |entry| !entry.as_ref().is_ok_and(|entry| entry.number > last));
            Ok::<_, StoreError>(entries.map_ok(|entry| (entry.size(), entry.listed(self.node))))
        });
        let rows = self.record.as_ref().map(|record| Stored::new(store, record.id));
        let range = refusal_keys(Ticket { node: self.node, number: from }, self.node);
        let copied = rows.as_ref().map(|rows| rows.range(&range)).transpose()?.into_iter().flat_map(copies);

        // The outbox decides about its own tickets. The copies of those are passed over only as far as the page reaches.
        let number = |write: &Listed| write.as_ref().map_or(0, |(_, write)| write.ticket.number);
        let own = own.transpose()?.into_iter().flatten().map(|write| (true, write));
        let both = own.merge_by(copied.map(|write| (false, write)), |one, other| number(&one.1) <= number(&other.1));
        let counts = |copy: &Listed| !copy.as_ref().is_ok_and(|(_, copy)| self.counts(store, copy) == Ok(false));
        page_of(both.filter(|(is_own, write)| *is_own || counts(write)).map(|(_, write)| write), most, only_refused)
    }

    fn find(&self, store: &dyn View, number: u64) -> Result<OutboxPage, StoreError> {
        if let Some(outbox) = &self.outbox
            && let Some(entry) = outbox.rows.entry(store, number)?
        {
            return Ok(OutboxPage::of(vec![entry.listed(self.node)]));
        }

        let ticket = Ticket { node: self.node, number };
        if let Some(copy) = self.first_copy(store, &refusal_keys(ticket, self.node))?
            && copy.ticket == ticket
            && self.counts(store, &copy)?
        {
            return Ok(OutboxPage::of(vec![copy]));
        }

        let was_dismissed = match (&self.outbox, &self.record) {
            (Some(outbox), _) => {
                let was_issued = outbox.rows.was_issued(store, number)?;
                match outbox.rows.departure(store, number)? {
                    Some(departure) if departure.has_run => Some(false),
                    // Before feature level 6, a second run ends with a plain dismissal. The write of a site that has run at
                    // once gets a ticket only if a restore undoes it.
                    Some(_) => (was_issued || Series::of(number) > Series::default()).then_some(true),
                    None => was_issued.then_some(false),
                }
            }
            (None, Some(record)) => {
                let stub = Stored::new(store, record.id).get(&refusal_key(ticket))?;
                stub.and_then(|stub| was_run_again(stub.live()?)).map(|has_run| !has_run)
            }
            (None, None) => None,
        };
        Ok(summary(PageSummary { was_dismissed, ..PageSummary::default() }))
    }

    fn owners(&self, store: &dyn View) -> Result<Vec<NodeId>, StoreError> {
        let mut owners = Vec::new();
        let mut next = Some(0);
        while let Some(node) = next.map(NodeId)
            && let Some(write) =
                self.first_copy(store, &refusal_keys(Ticket { node, number: 0 }, NodeId(u32::MAX)))?
        {
            owners.push(write.ticket.node);
            next = write.ticket.node.0.max(node.0).checked_add(1);
        }
        Ok(owners)
    }

    fn first_copy(&self, store: &dyn View, range: &KeyRange) -> Result<Option<DeferredWrite>, StoreError> {
        let Some(record) = &self.record else { return Ok(None) };
        let first = copies(Stored::new(store, record.id).range(range)?).next();
        Ok(first.transpose()?.map(|(_, write)| write))
    }

    /// Returns whether the copy of a refusal tells its fate. The outbox knows better, unless a restore has undone a dismissal.
    fn counts(&self, store: &dyn View, copy: &DeferredWrite) -> Result<bool, StoreError> {
        let Some((outbox, record)) = self.outbox.as_ref().zip(self.record.as_ref()) else { return Ok(true) };
        let number = copy.ticket.number;
        Ok(!outbox.rows.was_issued(store, number)?
            || outbox.rows.departure(store, number)?.is_some_and(|departure| departure.is_undone_by(copy, record.id)))
    }

    /// Deletes refused writes. Their copies go first: otherwise they would return to the list if this node were lost. But the stub
    /// of a second run must stay as long as this node lists the write, which could otherwise run once more.
    async fn dismiss(
        &self,
        cluster: &Cluster,
        name: &NamespaceName,
        writes: Vec<DeferredWrite>,
        ran_in: Option<NamespaceId>,
    ) -> Result<(), Error> {
        // The centre keeps the stubs of a site. An eventual member may not have heard of the run yet.
        let keeps_stub = ran_in.is_some() && (is_site(self.node) || cluster.copy(name).is_some());
        let stub = keeps_stub.then_some(DISMISSED_AS_RUN);
        let copies = writes.iter().map(|write| (write.ticket.number, stub.clone())).collect();
        let delete_copies = async {
            let Some(record) = &self.record else { return Ok(()) };
            self.check_run(cluster, ran_in)?;
            let addressed = ran_in.map_or_else(|| addressed(cluster, record), Ok)?;
            send_copies(cluster, name, record, addressed, self.node, copies).await
        };
        let delete_entries = self.delete_entries(cluster, writes, ran_in, keeps_stub);

        if ran_in.is_some() && !keeps_stub && !cluster.has_planted(crate::Planted::StubsGoFirst) {
            delete_entries.await?;
            return delete_copies.await;
        }
        delete_copies.await?;
        delete_entries.await
    }

    /// Refuses the dismissal after a second run that a restore may have undone.
    fn check_run(&self, cluster: &Cluster, ran_in: Option<NamespaceId>) -> Result<(), Error> {
        ran_in.zip(self.record.as_ref()).map_or(Ok(()), |(id, record)| check_present(id, addressed(cluster, record)?))
    }

    /// Deletes refused writes from the outbox, durably. A site `keeps` those that have run again.
    async fn delete_entries(
        &self,
        cluster: &Cluster,
        writes: Vec<DeferredWrite>,
        ran_in: Option<NamespaceId>,
        keeps: bool,
    ) -> Result<(), Error> {
        let Some(outbox) = &self.outbox else { return Ok(()) };
        let fault = |error: StoreError| error.at(cluster.config.me);
        let store = &**cluster.strong.store();
        let turn = outbox.turn.lock().await;
        // A site may have reviewed the next history meanwhile.
        self.check_run(cluster, ran_in)?;
        let mut batch = Batch::new();
        let mut totals = outbox.totals();
        let namespace = self.record.as_ref().map(|record| record.id).unwrap_or_default();
        for write in writes {
            let number = write.ticket.number;
            let departure = Departure::new(&write.intent, write.deferred_ms, namespace, ran_in.is_some());
            match outbox.rows.entry(store, number).map_err(fault)? {
                Some(entry) => {
                    let kept_ms = keeps.then(|| cluster.clock.latest_ms());
                    outbox.rows.dismiss(&mut batch, &entry, &departure, kept_ms, &mut totals);
                }
                None if self.counts(store, &write).map_err(fault)? => {
                    outbox.rows.note_departure(&mut batch, number, &departure)
                }
                // Another client has dismissed it meanwhile.
                None => {}
            }
        }
        outbox.write(cluster, batch, totals).map_err(fault)?;
        drop(turn);
        outbox.sync(cluster).await.map_err(fault)
    }
}

/// Reads the records of copied refusals.
fn copies(records: duet_typed::RowIter<'_>) -> impl Iterator<Item = Listed> {
    let decode = |value: &Bytes| {
        let write = frame::decode::<DetailedPage>(value).ok().and_then(|page| OutboxPage::from(page).writes.pop());
        Ok((value.len() as u64, write.ok_or_else(|| StoreError::corrupt("the copy of a refusal cannot be read"))?))
    };
    records.filter_map(move |found| match found {
        Ok((_, record)) => record.live().filter(|copy| !is_stub(copy)).map(decode),
        Err(fault) => Some(Err(fault.into())),
    })
}

fn page_of(writes: impl Iterator<Item = Listed>, most: usize, only_refused: bool) -> Result<OutboxPage, StoreError> {
    let mut page = OutboxPage::default();
    let mut bytes = 0;
    for write in writes {
        let (size, write) = write?;
        if page.writes.len() == most || bytes >= PAGE_BYTES.get() as u64 {
            page.next = Some(write.ticket.number);
            break;
        }
        bytes += size;
        if !only_refused || write.refusal.is_some() {
            page.writes.push(write);
        }
    }
    Ok(page)
}

fn summary(summary: PageSummary) -> OutboxPage {
    OutboxPage { summary, ..OutboxPage::default() }
}
