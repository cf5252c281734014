//! Lists and counts with the waiting writes. [`Overlaid`] makes their effects look like rows, so the usual code lists them.
//!
//! The effects are sorted by their targets, like the rows. So the time for a page does not depend on the size of the outbox.

use std::{cell::RefCell, collections::BTreeSet, iter, sync::Arc};

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Answer, Attributes, BatchResult, Body, Cursor, DataRequest, Element, Entry, EpochId, Error,
    Expiry, ItemScan, KeyRange, KeyScan, Listed, Meta, Mode, NamespaceId, Op, Outcome, Record, Resource, ScanLimit,
    Stamp,
    deferred::Mark,
    limits, next_key,
    portion::PAGE_BYTES,
    row::{self, Life, Part, Slot, Writer},
};
use duet_store::View;
use duet_typed::{Fault, RowIter, Rows, Stored};
use itertools::Itertools;
use tokio::time::Instant;

use super::{
    Outbox,
    lives::WaitingLife,
    mark_id,
    overlay::{ShownEnds, WAITING, error_of, local_read, value_after},
};
use crate::{
    cluster::{Cluster, engines},
    serve::{Serving, dispatch},
};

/// Answers a list.
pub(super) async fn answer(
    serving: &Serving,
    outbox: &Arc<Outbox>,
    namespace: NamespaceId,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let mut meta = catch_up_store(serving, namespace, request, deadline).await?;

    let id = EpochId { namespace, epoch: meta.epoch };
    let store = cluster.strong.store().snapshot();
    let mark = Overlaid::open(cluster, outbox, &*store, id)?.mark;
    let ends = ShownEnds::new(cluster);
    let outbox = outbox.clone();
    let op = request.op.clone();
    let listed = engines::off_thread(cluster, move |_| {
        let rows = Overlaid::at(&outbox, &*store, id, mark, ends);
        Ok(list(&rows, &op).map(|outcome| (outcome, rows.ends.has_provisional.get())))
    });
    let (outcome, has_provisional) = listed.await?.map_err(|fault| error_of(cluster, fault))?;
    meta.has_provisional |= has_provisional;
    Ok(Answer { outcome, meta })
}

/// Lets the replica write its latest changes to the store, as it does before each scan. The result has its epoch and its age.
pub(super) async fn catch_up_store(
    serving: &Serving,
    namespace: NamespaceId,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Meta, Error> {
    let mut probe =
        local_read(request, Op::Scan { range: KeyRange::key("k"), limit: ScanLimit::default(), cursor: None });
    probe.options.namespace_id.get_or_insert(namespace);
    Ok(dispatch::run(serving, &probe, deadline).await?.meta)
}

fn list(rows: &Overlaid<'_>, op: &Op) -> Result<Outcome, Fault> {
    let mut outcome = match op {
        Op::List(scan) if scan.revision.is_none() => duet_typed::list(rows, op)?,
        Op::Items(scan) if scan.revision.is_none() => duet_typed::list(rows, op)?,
        Op::Scan { range, limit, cursor } => {
            let start =
                cursor.as_ref().map(|cursor| next_key(&cursor.last)).unwrap_or_default().max(range.start.clone());
            let scan =
                KeyScan { range: KeyRange { start, end: range.end.clone() }, limit: *limit, ..KeyScan::default() };
            let Outcome::Listed(page) = duet_typed::list(rows, &Op::List(scan.into()))? else {
                return Err(cannot_show());
            };
            let plain = |line| if let Listed::Entry(entry) = line { Some(entry) } else { None };
            // The rest begins with the key after the last one that was passed.
            let cursor = |rest: KeyRange| Cursor {
                epoch: rows.id.epoch,
                last: rest.start.slice(..rest.start.len().saturating_sub(1)),
            };
            Outcome::Page { entries: page.lines.into_iter().filter_map(plain).collect(), next: page.rest.map(cursor) }
        }
        Op::Batch { actions } => {
            let read = |action: &Action| match action {
                Action::Typed(action) => duet_typed::read(rows, action),
                Action::Read { range, limit, keys_only } => {
                    let (found, more) = rows.plain_values(range, *limit)?;
                    Ok(ActionResult::read(found, more, *keys_only))
                }
                _ => Err(cannot_show()),
            };
            let results = actions.iter().map(read).try_collect()?;
            Outcome::Batch(BatchResult { stamp: Stamp::default(), revision: 0, compacted: 0, results })
        }
        _ => return Err(cannot_show()),
    };

    // A value that a waiting write has changed has no version yet.
    let hide = |stamp: &mut Stamp| *stamp = if *stamp == WAITING { Stamp::default() } else { *stamp };
    let hide_all = |entries: &mut Vec<Entry>| entries.iter_mut().for_each(|entry| hide(&mut entry.stamp));
    match &mut outcome {
        Outcome::Page { entries, .. } => hide_all(entries),
        Outcome::Items(page) => page.items.iter_mut().for_each(|item| hide(&mut item.stamp)),
        Outcome::Listed(page) => page.lines.iter_mut().for_each(|line| match line {
            Listed::Entry(entry) => hide(&mut entry.stamp),
            Listed::Typed(item) => hide(&mut item.stamp),
            _ => {}
        }),
        Outcome::Batch(batch) => batch.results.iter_mut().for_each(|result| {
            if let ActionResult::Read { entries, .. } = result {
                hide_all(entries);
            }
        }),
        _ => {}
    }
    Ok(outcome)
}

fn cannot_show() -> Fault {
    let why = "only keys, elements, lists and watches of the present can be read with the deferred writes".into();
    Error::Unsupported { mode: Mode::Strong, why }.into()
}

/// The rows of a replica as the node shows them: with the waiting writes, and without the values whose TTL is over.
pub(super) struct Overlaid<'a> {
    outbox: &'a Outbox,
    store: &'a dyn View,
    replica: Stored<'a>,
    pub(super) ends: ShownEnds,
    id: EpochId,
    mark: u64,
    /// The typed value that was looked at last. Its rows follow each other.
    last_life: RefCell<Option<(Bytes, WaitingLife)>>,
}

impl<'a> Overlaid<'a> {
    pub(super) fn open(
        cluster: &Cluster,
        outbox: &'a Outbox,
        store: &'a dyn View,
        id: EpochId,
    ) -> Result<Self, Error> {
        let key = Mark::key(mark_id(cluster, id.namespace, outbox.has_terms(cluster)), cluster.config.me);
        let mark = Stored::new(store, id.namespace).get(&key).map_err(|fault| error_of(cluster, fault))?;
        let mark = Mark::of(mark.as_ref().and_then(Record::live))?.number;
        Ok(Overlaid::at(outbox, store, id, mark, ShownEnds::new(cluster)))
    }

    /// Returns the first plain values of a range, and whether it has more. With a limit of 0, it must not have more.
    pub(super) fn plain_values(&self, range: &KeyRange, limit: u32) -> Result<(Vec<(Bytes, Record)>, bool), Fault> {
        let most = if limit == 0 { limits::SCAN_ENTRIES } else { limit.min(limits::SCAN_ENTRIES) } as usize;
        let room = if limit == 0 { limits::TXN_BYTES } else { PAGE_BYTES.get() };
        let mut found = Vec::new();
        let mut size = 0;
        for part in row::plain_parts(range) {
            for row in self.range(&part)? {
                let (key, record) = row?;
                let Some(value) = record.live() else { continue };
                size += key.len() + value.len();
                if found.len() == most || size > room && !found.is_empty() {
                    let fitting = found.len() as u64;
                    let too_many =
                        Error::TooLarge { what: Resource::TransactionOps, size: fitting + 1, limit: fitting };
                    return if limit == 0 { Err(too_many.into()) } else { Ok((found, true)) };
                }
                found.push((key, record));
            }
        }
        Ok((found, false))
    }

    /// Returns whether a typed value has no element beside some that a write removes. Its TTL then ends.
    pub(super) fn is_empty_without(&self, key: &Bytes, removed: &BTreeSet<&Element>) -> Result<bool, Fault> {
        let limit = ScanLimit { entries: removed.len().max(1) as u32, ..ScanLimit::default() };
        let page = duet_typed::page(self, &ItemScan { limit, ..ItemScan::new(KeyRange::key(key.clone())) })?;
        Ok(page.next.is_none() && page.items.iter().all(|item| removed.contains(&item.element)))
    }

    /// Returns the amount of the site's own addition with an id.
    pub(super) fn addition(&self, element: &Element, id: &Bytes, now_ms: u64) -> Result<Option<i64>, Fault> {
        Ok(self.outbox.rows.addition(self.store, element, id, now_ms)?)
    }

    fn at(outbox: &'a Outbox, store: &'a dyn View, id: EpochId, mark: u64, ends: ShownEnds) -> Self {
        Overlaid {
            outbox,
            store,
            replica: Stored::new(store, id.namespace).at(ends.now.beside(0).unwrap_or(0)),
            ends,
            id,
            mark,
            last_life: RefCell::default(),
        }
    }

    /// Returns the row that the waiting writes give a key, an element or a TTL, if they change it.
    pub(super) fn waiting(&self, target: &Bytes) -> Result<Option<(Bytes, Record)>, Fault> {
        if row::is_life(target) {
            return Ok(self.waiting_life(target)?.map(|record| (target.clone(), record)));
        }
        let element = row::is_reserved(target).then(|| row::element_of(target));
        // Receipts are in no list.
        if element == Some(None) {
            return Ok(None);
        }
        let Some(effects) = self.outbox.rows.effects(self.store, self.id, target, self.mark)? else {
            return Ok(None);
        };

        let element = element.flatten();
        let replica = || {
            element.as_ref().map_or(Ok(None), |element| {
                Ok::<_, Fault>(duet_typed::get(&self.replica, element)?.map(|item| item.value))
            })
        };
        let value = match &element {
            Some(element) if self.life(&element.key)?.hides(Some(&effects[1])) => None,
            _ => value_after(&effects, self.mark, self.ends.now, replica)?,
        };
        let ends_ms = self.ends.of(effects[1].ends_ms.filter(|_| element.is_none() && value.is_some()));
        let part = Part { writer: Writer::default(), slot: Slot::Value };
        let key = element.map_or_else(|| target.clone(), |element| row::part_key(&element, part));
        let attributes = Attributes { expiry: ends_ms.map(Expiry::At), revisions: None };
        let record = |value| Record { stamp: WAITING, body: Body::new(value, attributes) };
        Ok(Some((key, value.map_or(Record::tombstone(WAITING), record))))
    }

    fn waiting_life(&self, life_key: &Bytes) -> Result<Option<Record>, Fault> {
        let waiting = self.life(&row::owner(life_key))?;
        if waiting == WaitingLife::default() {
            return Ok(None);
        }
        // The elements that have ended in the replica must stay hidden.
        let cut = Life::of(self.replica.get(life_key)?.as_ref().map(|record| &record.body)).cut;
        let life = Life { cut, deadline_ms: self.ends.of(waiting.end_ms), ..Life::default() };
        Ok(Some(Record { stamp: WAITING, body: life.body() }))
    }

    fn life(&self, key: &[u8]) -> Result<WaitingLife, Fault> {
        if let Some((_, life)) = self.last_life.borrow().as_ref().filter(|(last, _)| last == key) {
            return Ok(*life);
        }
        let life = WaitingLife::read((&self.outbox.rows, self.store, self.id), key, self.mark, self.ends.now)?;
        self.last_life.replace(Some((Bytes::copy_from_slice(key), life)));
        Ok(life)
    }

    /// Returns whether the waiting writes leave a row of the replica as it is.
    fn keeps(&self, key: &Bytes) -> Result<bool, Fault> {
        let element = row::split_part(key).filter(|_| row::is_reserved(key)).map(|(element, _)| element);
        if row::is_life(key) {
            return Ok(self.life(&row::owner(key))? == WaitingLife::default());
        }
        if element.is_some() && self.life(&row::owner(key))?.hides(None) {
            return Ok(false);
        }
        Ok(self.outbox.rows.effects(self.store, self.id, element.unwrap_or(key), self.mark)?.is_none())
    }

    fn merged(&self, range: &KeyRange, is_reverse: bool) -> Result<RowIter<'_>, Fault> {
        let stored = if is_reverse { self.replica.range_reverse(range)? } else { self.replica.range(range)? };
        let mut rest = range.clone();
        let targets = iter::from_fn(move || {
            let target = self.outbox.rows.outer_target(self.store, self.id, &rest, is_reverse).transpose()?;
            match &target {
                Ok(target) if is_reverse => rest.end = Some(target.clone()),
                Ok(target) => rest.start = next_key(target),
                Err(_) => rest.end = Some(Bytes::new()),
            }
            Some(target)
        });

        // A key without a record is the target of a waiting write.
        let stored = stored.map_ok(|(key, record)| (key, Some(record)));
        let targets = targets.map(|target| Ok((target?, None)));
        let both = stored.merge_by(targets, move |one, other| match (one, other) {
            (Ok((one, _)), Ok((other, _))) => (one <= other) != is_reverse,
            (one, _) => one.is_err(),
        });

        // Rows are dropped only after the merge. Otherwise its first comparison would pass all that waiting writes replace.
        let range = range.clone();
        let shown = move |(key, record): (Bytes, Option<Record>)| match record {
            Some(record) => Ok(self.keeps(&key)?.then_some((key, record))),
            None => Ok(self.waiting(&key)?.filter(|(key, _)| range.contains(key))),
        };
        Ok(Box::new(both.filter_map(move |found| found.and_then(&shown).transpose())))
    }
}

impl Rows for Overlaid<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Record>, Fault> {
        match self.waiting(key)? {
            Some((_, record)) => Ok(Some(record)),
            None => self.replica.get(key),
        }
    }

    fn range(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        self.merged(range, false)
    }

    fn range_reverse(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        self.merged(range, true)
    }
}
