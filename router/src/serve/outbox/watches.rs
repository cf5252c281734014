//! Watches with the waiting writes. A watcher gets the shown value of a target whenever a write to it arrives, is refused, or runs,
//! and when its TTL is over.
//!
//! An ordinary watch of the replica runs beside that. Its cursor also carries a [`Position`] in the outbox.
//!
//! Only the log ends values, so a node that is cut off *assumes* their ends. The other side may have renewed a TTL. For a plain
//! value, that is an event of the replica. For a typed value it is none, so its watcher begins again when the link is back.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use duet_proto::{
    Answer, Attributes, DataRequest, ElementChange, EpochId, Error, Hlc, KeyChange, NamespaceId, NodeId, Op, Outcome,
    Stamp, Watch, WatchCursor, WatchEvent, WatchPage, WatchStart, deferred::writer_of, limits, planted_bug,
    portion::PAGE_BYTES, row,
};
use duet_store::{Family, StoreError, View, layout};
use duet_typed::{Fault, Rows};
use itertools::Itertools;
use tokio::time::Instant;

use super::{
    Outbox,
    lists::{Overlaid, catch_up_store},
    lives::{self, WaitingLife},
    now::{Now, RUNNING_MS},
    overlay::{Target, WAITING, error_of, local_read},
    rows::{Entry, Totals},
};
use crate::serve::{
    Serving, dispatch,
    watch::{compacted, has_contact},
};

/// Stands for the last entry that was returned, while the waiting writes follow the present entries of the replica.
const REPLICA_DONE: &[u8] = &[u8::MAX; 8];
/// The writers under which a cursor has its position. The cursor of a strong epoch has no other use for writers.
const WRITERS: [NodeId; 5] =
    [NodeId(u32::MAX - 4), NodeId(u32::MAX - 3), NodeId(u32::MAX - 2), NodeId(u32::MAX - 1), NodeId(u32::MAX)];
/// The pause between two looks at the link, while the fate of an end depends on it.
const LINK_PAUSE_MS: u64 = 1000;
/// The longest wait for the log to end the values of a replay.
const ENDING_MS: u64 = 30_000;

/// What a watcher knows of an outbox.
#[derive(Clone, Copy)]
struct Position {
    /// It knows the fates of the entries before this one.
    undecided: u64,
    /// It knows the effects of the entries before this one.
    untold: u64,
    /// It knows of the TTLs that have ended before these times: that of the cluster, and the running time.
    unended_ms: [u64; 2],
    /// Whether it was told of the end of a typed value that the log had not decided.
    has_assumed_end: bool,
}

impl Position {
    fn of(cursor: &WatchCursor) -> Option<Position> {
        let seen =
            <&[_; 5]>::try_from(&cursor.seen[..]).ok().filter(|seen| seen.map(|(writer, _)| writer) == WRITERS)?;
        let [undecided, untold, time_ms, running_ms, has_assumed_end] = seen.map(|(_, Hlc(number))| number);
        Some(Position { undecided, untold, unended_ms: [time_ms, running_ms], has_assumed_end: has_assumed_end > 0 })
    }

    fn to_seen(self) -> Vec<(NodeId, Hlc)> {
        let [time_ms, running_ms] = self.unended_ms;
        let numbers = [self.undecided, self.untold, time_ms, running_ms, self.has_assumed_end.into()];
        WRITERS.into_iter().zip(numbers.map(Hlc)).collect()
    }

    fn is_behind(self, totals: Totals) -> bool {
        self.undecided < totals.first || totals.waiting > 0 && self.untold <= totals.last
    }
}

/// Answers a watch. `strong` is the namespace, if it is strong.
pub(super) async fn answer(
    serving: &Serving,
    strong: Option<NamespaceId>,
    request: &DataRequest,
    watch: &Watch,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let mut watch = watch.clone();
    let mut position = None;
    let mut begins = watch.start == WatchStart::Snapshot;
    if let WatchStart::After(cursor) = &mut watch.start
        && let Some(known) = Position::of(cursor)
    {
        if strong.is_none() || cursor.local.is_some_and(|local| local.node != cluster.config.me) {
            return Err(compacted("the watcher has seen the deferred writes of another node or epoch"));
        }
        position = Some(known);
        begins = cursor.scanned.is_some();
        cursor.scanned.take_if(|scanned| scanned == REPLICA_DONE);
        cursor.seen.clear();
    }
    let Some(namespace) = strong else {
        return dispatch::run(serving, &local_read(request, request.op.clone()), deadline).await;
    };

    let outbox = serving.outboxes.open(&request.namespace);
    let mut progress = outbox.progress.subscribe();
    let totals = outbox.totals();
    let untold = if watch.start == WatchStart::Now { totals.last + 1 } else { totals.first };
    let now = Now::of(&cluster.clock);
    let unended_ms = if begins { [0, RUNNING_MS] } else { [now.time_ms, RUNNING_MS.saturating_add(now.running_ms)] };
    let mut position =
        position.unwrap_or(Position { undecided: totals.first, untold, unended_ms, has_assumed_end: false });
    let is_settled = || {
        let is_linked = cluster.view().by_id(namespace).is_some_and(|(_, record)| has_contact(cluster, record));
        is_linked && outbox.totals().waiting == 0
    };
    planted_bug!(cluster, AssumedEndsStay, position.has_assumed_end = false);
    let fault = |fault| error_of(cluster, fault);
    let mut hides_ended = position.has_assumed_end;
    planted_bug!(cluster, WatchersSeeEndedValues, hides_ended = false);
    if position.has_assumed_end && is_settled() {
        // A new beginning would show the values that the last replays have brought, and that the log has not ended yet.
        let first_ms = first_end(&outbox, &**cluster.strong.store(), namespace, 0).map_err(fault)?;
        let emptied_ms = progress.borrow().emptied_ms;
        let is_ending = first_ms.is_some_and(|first_ms| first_ms <= emptied_ms + LINK_PAUSE_MS);
        if !(hides_ended && is_ending && now.time_ms < emptied_ms + ENDING_MS) {
            return Err(compacted("a counter, a set or a map has ended during an outage, and may have been renewed"));
        }
    }

    let mut hold_ms = if position.has_assumed_end { LINK_PAUSE_MS } else { u64::MAX };
    for from_ms in position.unended_ms {
        let next_end_ms = first_end(&outbox, &**cluster.strong.store(), namespace, from_ms).map_err(fault)?;
        if let Some((end_ms, now_ms)) = next_end_ms.zip(now.beside(from_ms)) {
            let pause_ms = if is_settled() { LINK_PAUSE_MS } else { 0 };
            hold_ms = hold_ms.min(end_ms.saturating_sub(now_ms).saturating_add(pause_ms));
        }
    }
    watch.hold_ms = watch.hold_ms.min(hold_ms.try_into().unwrap_or(u32::MAX));
    let has_types = matches!(request.op, Op::WatchAll(_));
    let of_replica = async |hold_ms| {
        let watch = Box::new(Watch { hold_ms, ..watch.clone() });
        let op = if has_types { Op::WatchAll(watch) } else { Op::Watch(watch) };
        dispatch::run(serving, &local_read(request, op), deadline).await
    };

    // Only a watch with a cursor can wait: a second request for `Now` would miss the changes in between.
    let may_wait = !begins && matches!(watch.start, WatchStart::After(_));
    let has_news = progress.wait_for(|progress| !may_wait || position.is_behind(progress.totals));
    let held = tokio::select! {
        biased;
        _ = async { has_news.await.map(drop) } => None,
        answer = of_replica(watch.hold_ms) => Some(answer),
    };
    let mut answer = match held {
        Some(answer) => answer?,
        None => of_replica(0).await?,
    };
    let Outcome::Watched(page) = &mut answer.outcome else { return Ok(answer) };

    // An older value from the store would undo an event of the replica. The deadline may have passed while the request was held.
    catch_up_store(serving, namespace, request, deadline.max(Instant::now() + Duration::from_secs(1))).await?;
    let totals = outbox.totals();
    let store = cluster.strong.store().snapshot();
    let id = EpochId { namespace, epoch: answer.meta.epoch };
    let rows = Overlaid::open(cluster, &outbox, &*store, id)?;
    let seen_writer = (position.undecided < position.untold).then(|| writer_of(cluster.config.me));
    let mut targets = BTreeSet::new();
    let mut ended = BTreeSet::new();
    if page.next.scanned.is_none() {
        targets = news(&outbox, &*store, totals, &mut position).map_err(fault)?;
        let now = Now::of(&cluster.clock);
        let mut has_more = false;
        if is_settled() {
            // The log ends these values. If the link drops first, the next request continues with the first of them.
            for unended_ms in &mut position.unended_ms {
                let now_ms = now.beside(*unended_ms).unwrap_or(0);
                let first_ms = first_end(&outbox, &*store, namespace, *unended_ms).map_err(fault)?;
                *unended_ms = first_ms.unwrap_or(now_ms).min(now_ms).max(*unended_ms);
            }
        } else {
            for unended_ms in &mut position.unended_ms {
                has_more |= add_ended(&outbox, &*store, id, now, unended_ms, &mut ended).map_err(fault)?;
            }
            position.has_assumed_end |= has_types
                && ended.iter().any(|target| matches!(target, Target::Life(key) if watch.range.contains(key)));
        }
        if begins && (has_more || position.is_behind(totals)) {
            page.next.scanned = Some(Bytes::from_static(REPLICA_DONE));
        }
    }
    targets.extend(ended.iter().cloned());
    targets.retain(|target| match target {
        Target::Key(key) => watch.range.contains(key),
        Target::Element(element) => has_types && watch.range.contains(&element.key),
        Target::Receipt(..) | Target::Life(_) => false,
    });
    if show(&rows, page, targets, &ended, seen_writer, hides_ended).map_err(fault)? {
        // The next page may have further outdated events.
        position.undecided = position.undecided.min(position.untold - 1);
    }
    page.next.seen = position.to_seen();
    Ok(answer)
}

/// Returns the targets of the next entries that have arrived or were refused, and moves the position behind them.
fn news(
    outbox: &Outbox,
    store: &dyn View,
    totals: Totals,
    position: &mut Position,
) -> Result<BTreeSet<Target>, Fault> {
    let decided = position.undecided..totals.first.min(position.untold);
    let mut targets = BTreeSet::new();
    let mut bytes = 0;
    // Returns the number at which the page is full.
    let mut collect = |from, to| -> Result<u64, Fault> {
        for write in outbox.rows.targets(store, from)? {
            let write = write?;
            if write.number >= to
                || bytes >= PAGE_BYTES.get() as u64
                || targets.len() >= limits::SCAN_ENTRIES as usize
            {
                return Ok(write.number.min(to));
            }
            bytes += write.bytes;
            targets.extend(write.targets.into_iter().filter(|target| !matches!(target, Target::Life(_))));
        }
        Ok(to)
    };
    let undecided = if decided.is_empty() { decided.end } else { collect(decided.start, decided.end)? };
    position.undecided = if undecided == decided.end { totals.first.max(position.undecided) } else { undecided };
    position.untold = collect(position.untold.max(position.undecided), totals.last + 1)?.max(position.untold);
    Ok(targets)
}

/// A value with a TTL.
enum Ending {
    /// The row of a replica: a plain value, or the TTL of a typed one.
    Row(Bytes),
    /// A value of the waiting entry with this number.
    Entry(u64),
}

/// Returns the values that end from a time on, the first end first.
fn endings<'a>(
    outbox: &Outbox,
    store: &'a dyn View,
    namespace: NamespaceId,
    from_ms: u64,
) -> Result<impl Iterator<Item = Result<(u64, Ending), StoreError>> + use<'a>, Fault> {
    let (_, to) = layout::prefix_range(layout::expiry_prefix(namespace));
    let rows = store.scan(Family::Namespace, &layout::expiry_key(namespace, from_ms, &[]), Some(&to))?;
    let rows = rows.map(|row| layout::split_expiry_key(&row?.0)).map_ok(|(end_ms, key)| (end_ms, Ending::Row(key)));
    let entries = outbox.rows.endings(store, from_ms)?.map_ok(|(end_ms, number)| (end_ms, Ending::Entry(number)));
    Ok(rows.merge_by(entries, |one, other| {
        one.as_ref().map(|one| one.0).ok() <= other.as_ref().map(|other| other.0).ok()
    }))
}

fn first_end(outbox: &Outbox, store: &dyn View, namespace: NamespaceId, from_ms: u64) -> Result<Option<u64>, Fault> {
    Ok(endings(outbox, store, namespace, from_ms)?.next().transpose()?.map(|(end_ms, _)| end_ms))
}

/// Adds the targets whose TTL is over, because the log of a node that is cut off ends none. Returns whether more are left.
/// For a typed value, these are its TTL and its elements.
fn add_ended(
    outbox: &Outbox,
    store: &dyn View,
    id: EpochId,
    now: Now,
    unended_ms: &mut u64,
    targets: &mut BTreeSet<Target>,
) -> Result<bool, Fault> {
    let source = (&outbox.rows, store, id);
    let now_ms = now.beside(*unended_ms).unwrap_or(0);
    for found in endings(outbox, store, id.namespace, *unended_ms)? {
        let (end_ms, ending) = found?;
        // A page ends only between two times.
        if end_ms > now_ms || end_ms >= *unended_ms && targets.len() >= limits::SCAN_ENTRIES as usize {
            return Ok(end_ms <= now_ms);
        }
        *unended_ms = end_ms + 1;

        match ending {
            Ending::Entry(number) => {
                for target in outbox.rows.entry(store, number)?.iter().flat_map(Entry::targets) {
                    if let Target::Life(key) = &target {
                        // A later write may have renewed the TTL.
                        if WaitingLife::read(source, key, number.saturating_sub(1), now)?.begun_by <= number {
                            continue;
                        }
                        lives::add_elements(source, key, targets)?;
                    }
                    targets.insert(target);
                }
            }
            Ending::Row(key) if row::is_life(&key) => {
                let key = Bytes::from(row::owner(&key).into_owned());
                lives::add_elements(source, &key, targets)?;
                targets.insert(Target::Life(key));
            }
            Ending::Row(key) => targets.extend(row::is_plain(&key).then_some(Target::Key(key))),
        }
    }
    Ok(false)
}

/// Gives the events of the replica their shown values, and adds one for each of `targets`. Some of these have `ended`.
///
/// `seen_writer` is that of the outbox, if the watcher has seen writes while they were waiting. Their events must not take it back
/// to earlier values. Returns whether the page had such events. With `hides_ended`, no event shows an element whose TTL is over.
fn show(
    rows: &Overlaid<'_>,
    page: &mut WatchPage,
    targets: BTreeSet<Target>,
    ended: &BTreeSet<Target>,
    seen_writer: Option<NodeId>,
    hides_ended: bool,
) -> Result<bool, Fault> {
    let mut was_outdated = false;
    for event in &mut page.events {
        let (target, stamp) = match event {
            WatchEvent::Changed(change) => (Target::Key(change.key.clone()), change.stamp),
            WatchEvent::ElementChanged(change) => (Target::Element(change.element.clone()), change.stamp),
            _ => continue,
        };
        let is_waiting = rows.waiting(&target.bytes())?.is_some();
        let is_own = Some(stamp.node) == seen_writer;
        if is_waiting || is_own || hides_ended && matches!(target, Target::Element(_)) {
            let shown = event_of(rows, target, matches!(event, WatchEvent::Changed(change) if change.expired))?;
            if is_waiting || value_of(&shown) != value_of(event) {
                was_outdated |= is_own && !is_waiting;
                *event = shown;
            }
        }
    }
    for target in targets {
        let has_ended = ended.contains(&target);
        page.events.push(event_of(rows, target, has_ended)?);
    }
    Ok(was_outdated)
}

fn value_of(event: &WatchEvent) -> Option<&Bytes> {
    match event {
        WatchEvent::Changed(change) => change.value.as_ref(),
        WatchEvent::ElementChanged(change) => change.value.as_ref(),
        _ => None,
    }
}

fn event_of(rows: &Overlaid<'_>, target: Target, has_ended: bool) -> Result<WatchEvent, Fault> {
    let split = |found: Option<(Stamp, Bytes)>| {
        let (stamp, value) = found.unzip();
        (stamp.filter(|stamp| *stamp != WAITING).unwrap_or_default(), value)
    };
    if let Target::Element(element) = target {
        let (stamp, value) = split(duet_typed::get(rows, &element)?.map(|item| (item.stamp, item.value)));
        return Ok(WatchEvent::ElementChanged(ElementChange::new(element, value, stamp, 0)));
    }
    let key = target.bytes();
    let (stamp, value) = split(rows.get(&key)?.and_then(|record| Some((record.stamp, record.live()?.clone()))));
    let none = Attributes::default();
    Ok(WatchEvent::Changed(KeyChange {
        key,
        stamp,
        expired: has_ended && value.is_none(),
        value,
        attributes: none,
        previous: None,
        previous_attributes: none,
        revision: 0,
    }))
}
