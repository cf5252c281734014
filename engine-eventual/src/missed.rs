//! The changes that a watcher has missed, if it has no position in this member's feed.
//!
//! The keys come from the feed's list of writes, or else from the index. Each key is returned with its present record. Pages
//! follow the times of the writes, so the end of a page is a frontier, with which other members can continue.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use duet_proto::{EpochId, Hlc, KeyRange, NodeId, Record, Stamp, Token, limits, row};
use duet_store::{End, ReadError, StoreError, Update, View, read_record};

use crate::{
    Frontier, marker,
    rows::{Beyond, Meta},
};

/// The size of an event beside its key and value, in bytes.
const EVENT_BYTES: usize = 64;

/// A watcher that asks for its missed changes.
#[derive(Clone, Copy, Debug)]
pub struct Watcher<'a> {
    /// The writes that it knows.
    pub known: &'a Token,
    /// The position at the end of this member's feed.
    pub goal: &'a Token,
    /// Its keys.
    pub range: &'a KeyRange,
    /// The size of a page.
    pub bytes: usize,
}

/// The changes that a watcher has missed.
#[derive(Debug, PartialEq, Eq)]
pub enum Missed {
    /// With these, it has reached its goal.
    All(Vec<Update>),
    /// With these, it knows the writes up to a frontier, and more follow.
    Page(Vec<Update>, PageEnd),
    /// Too many of them are beyond this member's own frontier, where no page can end.
    Later,
    /// This member no longer knows all of them.
    Gone,
}

/// The position of a watcher between two pages.
#[derive(Debug, PartialEq, Eq)]
pub struct PageEnd {
    /// The watcher knows the writes up to here, unless a later write has replaced them.
    pub reached: Token,
    /// The writes of the next pages. They may hide earlier ones, so another member must have them before it continues.
    pub remaining: Frontier,
    /// Whether the next pages have an end whose deadline is unknown. Another member may list it before `reached`, and so cannot continue.
    pub has_inexact_end: bool,
}

/// A key that may have changed.
struct Candidate {
    time: Hlc,
    key: Bytes,
    stamp: Stamp,
    /// Whether the value with this stamp may have ended. Otherwise it was written.
    is_end: bool,
    /// The node whose write or settlement has this time. `None` for an end in the feed's list.
    origin: Option<NodeId>,
    /// Whether all members list the change with this time.
    is_exact: bool,
}

/// Returns the writes beyond a frontier, unless the index has lost one, or they are too many. No record is beyond `written`.
pub(crate) fn indexed_writes(
    view: &dyn View,
    EpochId { namespace, epoch }: EpochId,
    known: &Token,
    written: &Frontier,
) -> Result<Option<Vec<(Stamp, Bytes)>>, StoreError> {
    let known: Frontier = known.seen.iter().copied().collect();
    let is_listed =
        |trimmed: &Frontier| trimmed.iter().all(|(origin, hlc)| hlc.min(written.get(origin)) <= known.get(origin));
    if !Meta::read(view, namespace, epoch)?.is_some_and(|meta| is_listed(&meta.trimmed) && known.covers(&meta.floor))
    {
        return Ok(None);
    }

    let mut writes = Vec::new();
    let mut size = 0;
    for row in Beyond::new(view, (namespace, epoch), &known, (NodeId(0), Hlc::ZERO))? {
        let (node, hlc, key) = row?;
        size += key.len() + EVENT_BYTES;
        if size > limits::TXN_BYTES {
            return Ok(None);
        }
        writes.push((Stamp { epoch, hlc, node }, key));
    }
    Ok(Some(writes))
}

impl Watcher<'_> {
    /// Returns the first changes among some writes and ends. The view must have all of those. The ends are in the watcher's range.
    pub(crate) fn page(
        &self,
        view: &dyn View,
        id: EpochId,
        writes: impl IntoIterator<Item = (Stamp, Bytes)>,
        ends: Vec<End>,
    ) -> Result<Missed, StoreError> {
        let ended = BTreeSet::from_iter(ends.iter().map(|end| end.stamp));
        let mut candidates = Vec::from_iter(ends.into_iter().map(Candidate::end));
        let mut last_known = BTreeMap::<Bytes, Stamp>::new();
        for (stamp, written) in writes {
            let subject = marker::subject(&written);
            if !self.range.contains(&row::owner(subject.as_ref().unwrap_or(&written))) {
                continue;
            }
            if self.knows(stamp) {
                let last = last_known.entry(written).or_insert(stamp);
                *last = stamp.max(*last);
                continue;
            }
            let settled = marker::version(&written).filter(|version| version.epoch == id.epoch);
            let write = Candidate::write(subject.unwrap_or(written), stamp);
            // A settlement changes a value only if it ends it. The write of the value is listed by itself.
            candidates.push(Candidate { stamp: settled.unwrap_or(stamp), is_end: settled.is_some(), ..write });
        }

        // One candidate remains for each key: its last write, which also shows an end, or else its last end.
        candidates.sort_by_key(|it| (it.key.clone(), it.is_end, Reverse((it.stamp, it.time))));
        candidates.dedup_by(|next, kept| next.key == kept.key);
        candidates.sort_by_key(|candidate| (self.is_beyond_goal(candidate), candidate.time));

        let mut updates = Vec::new();
        let mut size = 0;
        let mut reached = None;
        for (at, candidate) in candidates.iter().enumerate() {
            let is_beyond = self.is_beyond_goal(candidate);
            match reached {
                Some(time) if size >= self.bytes && (is_beyond || time < candidate.time) => {
                    return Ok(Missed::Page(updates, self.page_end(time, &candidates[at..])));
                }
                None if size > limits::TXN_BYTES => return Ok(Missed::Later),
                _ if !is_beyond => reached = Some(candidate.time),
                _ => {}
            }

            let record = match read_record(view, id.namespace, &candidate.key) {
                Ok(record) => record,
                Err(ReadError::Store(error)) => return Err(error),
                Err(ReadError::Record(_)) => return Ok(Missed::Gone),
            };
            size += EVENT_BYTES + candidate.key.len() + record.as_ref().map_or(0, |record| record.body.size());
            // All members had the tombstone, so it was forgotten. It may be of a later write, which the watcher knows.
            let known = last_known.get(&candidate.key);
            if record.is_none() && known.is_none() && candidate.is_end && !ended.contains(&candidate.stamp) {
                // Such a write may also have come before a settlement, and then is not listed.
                return Ok(Missed::Gone);
            }
            let last = known.map_or(candidate.stamp, |known| candidate.stamp.max(*known));
            updates.extend(candidate.update(record.unwrap_or_else(|| Record::tombstone(last))));
        }
        Ok(Missed::All(updates))
    }

    pub(crate) fn knows(&self, write: Stamp) -> bool {
        write.hlc <= self.known.time_of(write.node)
    }

    fn is_beyond_goal(&self, candidate: &Candidate) -> bool {
        match candidate.origin {
            Some(origin) => self.goal.time_of(origin) < candidate.time,
            None => self.goal.seen.iter().all(|(_, hlc)| *hlc < candidate.time),
        }
    }

    /// Returns the position after all candidates up to a time, and before the `rest`.
    fn page_end(&self, time: Hlc, rest: &[Candidate]) -> PageEnd {
        let reached = |&(node, goal): &(NodeId, Hlc)| (node, self.known.time_of(node).max(time).min(goal));
        let mut remaining = Frontier::default();
        for (origin, time) in rest.iter().filter_map(|candidate| Some((candidate.origin?, candidate.time))) {
            remaining.raise(origin, time);
        }
        PageEnd {
            reached: Token { epoch: self.goal.epoch, seen: self.goal.seen.iter().map(reached).collect() },
            remaining,
            has_inexact_end: rest.iter().any(|candidate| !candidate.is_exact),
        }
    }
}

impl Candidate {
    fn write(key: Bytes, stamp: Stamp) -> Candidate {
        Candidate { time: stamp.hlc, key, stamp, is_end: false, origin: Some(stamp.node), is_exact: true }
    }

    fn end(End { key, stamp, time_ms, is_exact }: End) -> Candidate {
        Candidate { time: Hlc::from_millis(time_ms), key, stamp, is_end: true, origin: None, is_exact }
    }

    /// Returns the change for a watcher, given the present record of the key.
    fn update(&self, record: Record) -> Option<Update> {
        let key = self.key.clone();
        let stamp = self.stamp;
        if self.is_end {
            let goes_on = record.stamp == stamp && record.body.deadline().is_some();
            let has_ended = row::is_life(&key) && !goes_on || is_end_of(&key, &record, stamp);
            return has_ended.then_some(Update { key, stamp, old: None, new: None, expired: true });
        }
        let new = Some(record.body).filter(|body| body.value().is_some());
        let update = Update { key, stamp: record.stamp, old: None, new, expired: false };
        // The lifetime before is unknown, so elements may have ended or come back.
        if row::is_life(&update.key) { Some(update) } else { duet_typed::notice(update) }
    }
}

/// Returns whether a record shows that the value with a stamp has ended. A write with an earlier stamp may have replaced a
/// change of the TTL, and may have ended, too.
fn is_end_of(key: &[u8], record: &Record, stamp: Stamp) -> bool {
    *record == Record::tombstone(stamp) || row::is_plain(key) && record.live().is_none() && record.stamp <= stamp
}

#[cfg(test)]
mod tests {
    use duet_proto::{Body, Epoch, NamespaceId};
    use duet_store::{Batch, Family, Store, layout, memory::MemoryStore};

    use super::*;

    const ID: EpochId = EpochId { namespace: NamespaceId(1), epoch: Epoch(1) };

    /// Returns a stamp of node 1.
    fn stamp(time_ms: u64) -> Stamp {
        Stamp { epoch: ID.epoch, hlc: Hlc::from_millis(time_ms), node: NodeId(1) }
    }

    fn up_to(stamp: Stamp) -> Token {
        Token { epoch: ID.epoch, seen: vec![(stamp.node, stamp.hlc)] }
    }

    /// Returns the smallest page for a watcher that knows the writes up to the time 10.
    fn first_page(records: &[(Bytes, Record)], writes: &[(Stamp, Bytes)], ends: &[End]) -> Missed {
        let store = MemoryStore::new();
        let mut batch = Batch::new();
        for (key, record) in records {
            batch.put(Family::Data, layout::data_key(ID.namespace, key), record.encode(key));
        }
        store.write(batch).unwrap();

        let watcher =
            Watcher { known: &up_to(stamp(10)), goal: &up_to(stamp(90)), range: &KeyRange::all(), bytes: 1 };
        watcher.page(&*store, ID, writes.to_vec(), ends.to_vec()).unwrap()
    }

    #[test]
    fn a_forgotten_tombstone_has_the_version_of_the_last_write() {
        let stamp = |node, hlc| Stamp { epoch: ID.epoch, hlc: Hlc(hlc), node: NodeId(node) };
        let frontier = |first| Token { epoch: ID.epoch, seen: vec![(NodeId(1), Hlc(first)), (NodeId(2), Hlc(9))] };
        let watcher = Watcher { known: &frontier(0), goal: &frontier(9), range: &KeyRange::all(), bytes: 1000 };

        // The watcher knows the delete of node 2, but not the earlier put of node 1.
        let writes = [(stamp(1, 5), "k".into()), (stamp(2, 7), "k".into()), (stamp(2, 8), "known".into())];
        let missed = watcher.page(&*MemoryStore::new(), ID, writes, Vec::new()).unwrap();
        let deleted = Update { key: "k".into(), stamp: stamp(2, 7), old: None, new: None, expired: false };
        assert_eq!(missed, Missed::All(vec![deleted]));
    }

    #[test]
    fn a_page_names_what_another_member_needs_to_continue() {
        let writes = [(stamp(20), "twice".into()), (stamp(30), "once".into()), (stamp(40), "twice".into())];
        for is_exact in [true, false] {
            let end = End { key: "ended".into(), stamp: stamp(5), time_ms: 50, is_exact };
            let Missed::Page(_, end) = first_page(&[], &writes, &[end]) else { panic!("it is the only page") };

            let remaining = Frontier::from_iter(up_to(stamp(40)).seen);
            assert_eq!(end, PageEnd { reached: up_to(stamp(30)), remaining, has_inexact_end: !is_exact });
        }
    }

    #[test]
    fn a_settlement_does_not_hide_its_write() {
        let settlement = marker::key(b"settled", stamp(20));
        let writes = [(stamp(20), "settled".into()), (stamp(30), "other".into()), (stamp(40), settlement)];
        let missed = first_page(&[], &writes, &[]);
        assert!(matches!(&missed, Missed::Page(updates, _) if updates[0].key == "settled"), "{missed:?}");
    }

    #[test]
    fn a_page_passes_a_settlement_within_a_millisecond() {
        let settled = Stamp { hlc: stamp(10).hlc.next(), ..stamp(10) };
        let writes = [(settled, marker::key(b"k", stamp(5))), (stamp(20), "later".into())];
        let missed = first_page(&[("k".into(), Record::tombstone(stamp(5)))], &writes, &[]);
        assert!(matches!(&missed, Missed::Page(_, end) if end.reached == up_to(settled)), "{missed:?}");
    }

    #[test]
    fn a_settlement_is_news_only_if_it_has_ended_its_value() {
        for key in [Bytes::from("plain"), row::life_key(b"set")] {
            let settled = Record { stamp: stamp(5), body: Body::Value("v".into()).ending_at(&key, 1000) };
            let writes = [(stamp(20), marker::key(&key, stamp(5)))];
            for (record, events) in [(settled.clone(), 0), (settled.ended(&key), 1)] {
                let missed = first_page(&[(key.clone(), record)], &writes, &[]);
                assert!(matches!(&missed, Missed::All(updates) if updates.len() == events), "{missed:?}");
            }
        }
    }

    #[test]
    fn a_forgotten_tombstone_gets_the_version_of_a_settled_value_only_if_that_has_ended() {
        let writes = [(stamp(20), marker::key(b"k", stamp(5)))];
        assert_eq!(first_page(&[], &writes, &[]), Missed::Gone);

        let end = End { key: "k".into(), stamp: stamp(5), time_ms: 15, is_exact: true };
        let ended = Update { key: "k".into(), stamp: stamp(5), old: None, new: None, expired: true };
        assert_eq!(first_page(&[], &writes, &[end]), Missed::All(vec![ended]));
    }
}
