//! The rows of an outbox. They are rows of the node, so no move of a replica and no deletion of a namespace removes them.
//!
//! ```text
//!   outbox/ t · name                                        the totals
//!   outbox/ e · name · number                               an entry
//!   outbox/ a · name · session · sequence                   the number of the entry with this attempt
//!   outbox/ p · name · session · sequence                   a note: this attempt may be in the log
//!   outbox/ m · name · session · sequence                   at a site, a note: what has become of this attempt
//!   outbox/ n · name · receipt                              at a site, a note: an addition had this id
//!   outbox/ k · name · id · epoch · target · number         the effect of the waiting entries on a key or an element
//!   outbox/ r · name                                        the last number that a fresh write may have
//!   outbox/ i · name · number                               the last ticket of the series that begins with this one
//!   outbox/ d · name · number                               this write has left the list, not as it was shown
//!   outbox/ x · name · time · number                        a note: a plain value of this waiting entry ends at this time
//!   outbox/ c · name · fingerprint                          the certificates of a client whose entries wait
//!   outbox/ b · name · number                               at a site: a decided entry, with the time of that
//!   outbox/ g · name · number                               at a site: a refused entry that a client has run again, likewise
//!   outbox/ h · name                                        at a site: the history of the centre that has those
//! ```

use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes};
use duet_proto::{
    Action, Condition, Element, Epoch, EpochId, KeyRange, Lifetime, NamespaceId, NamespaceName, NodeId, Requester,
    SessionId, TypedAction, Who, WriteId,
    deferred::{Cause, DeferredWrite, Intent, Refusal, Terms, Ticket},
    enrolment::Fingerprint,
    escape, frame, limits,
    sites::Series,
    unescape,
};
use duet_store::{Batch, Family, StoreError, View, layout};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{
    now::{Now, RUNNING_MS, UNKNOWN_MS},
    overlay::{Effect, Target},
};
use crate::{
    cluster::copies::History,
    node_rows::{Reader, put},
};

const READER: Reader = Reader { owner: "an outbox" };

const TOTALS: u8 = b't';
const ENTRY: u8 = b'e';
const ATTEMPT: u8 = b'a';
const PROPOSED: u8 = b'p';
const NOTED: u8 = b'm';
const COUNTED: u8 = b'n';
const EFFECT: u8 = b'k';
const RESERVED: u8 = b'r';
const ISSUED: u8 = b'i';
const DEPARTED: u8 = b'd';
const ENDING: u8 = b'x';
const CERTIFICATES: u8 = b'c';
const KEPT: u8 = b'b';
const RUN_AGAIN: u8 = b'g';
const HISTORY: u8 = b'h';

/// The fields of an entry that feature level 6 has added.
type EntryTail = (Terms, Vec<Action>, Cause, Option<Fingerprint>, u64, bool);

/// A decided entry of a site, after the time of its decision.
type Kept = (u64, Entry, Option<EntryTail>);

/// A deferred write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) namespace: NamespaceId,
    pub(super) epoch: Epoch,
    pub(super) user: Who,
    pub(super) deferred_ms: u64,
    /// Whether its TTLs count from then: that was the time of the cluster, or they keep ends that the cluster has given. Otherwise
    /// they count by the running time.
    pub(super) is_time_confirmed: bool,
    pub(super) attempt: Option<WriteId>,
    pub(super) owner: Option<SessionId>,
    pub(super) unchanged: Vec<Condition>,
    pub(super) unchanged_or_ended: Vec<Condition>,
    pub(super) intent: Intent,
    pub(super) refusal: Option<Refusal>,
    /// What the node has seen. From feature level 6 on, this takes the place of the two lists of conditions. In the row, it follows
    /// the other fields, together with the second part of the intent and the next four.
    #[serde(skip)]
    pub(super) terms: Option<Terms>,
    #[serde(skip)]
    pub(super) cause: Cause,
    /// The fingerprint of its client's certificate.
    #[serde(skip)]
    pub(super) certificate: Option<Fingerprint>,
    /// The running time of the node at the ticket.
    #[serde(skip)]
    pub(super) running_ms: u64,
    /// At a site: whether the member of a later replay has lacked it, so that a mark may cover it without its data.
    #[serde(skip)]
    pub(super) is_skipped: bool,
}

impl Entry {
    pub(super) fn id(&self) -> EpochId {
        EpochId { namespace: self.namespace, epoch: self.epoch }
    }

    pub(super) fn requester(&self) -> Requester {
        Requester { who: self.user.clone(), address: None }
    }

    /// Returns the size in bytes. A refusal does not change it.
    pub(super) fn size(&self) -> u64 {
        fn size(part: &impl Serialize) -> u64 {
            postcard::experimental::serialized_size(part).unwrap_or_default() as u64
        }
        size(&(&self.user, &self.attempt, &self.unchanged, &self.unchanged_or_ended, &self.intent))
            + self.terms.as_ref().map_or(0, |terms| size(&(terms, &self.intent.otherwise)))
    }

    /// Returns the write as clients see it.
    pub(super) fn listed(self, node: NodeId) -> DeferredWrite {
        let user = self.requester().user().map(ToOwned::to_owned);
        let ticket = Ticket { node, number: self.number };
        let mut write = DeferredWrite::new(ticket, user, self.deferred_ms, self.intent, self.refusal);
        write.cause = self.cause;
        write
    }

    /// Returns the part that has run, or that the node expects to run.
    pub(super) fn shown_changes(&self) -> &[Action] {
        match self.refusal {
            None if self.terms.as_ref().is_none_or(|terms| terms.failed.is_none()) => &self.intent.changes,
            Some(_) if !self.cause.otherwise_ran => &[],
            _ => &self.intent.otherwise,
        }
    }

    /// Returns all targets on which it may have an effect.
    pub(super) fn targets(&self) -> impl Iterator<Item = Target> {
        self.intent.all_changes().flat_map(Target::of_change)
    }

    /// Returns the moment of its ticket.
    pub(super) fn time(&self) -> Now {
        Now { time_ms: self.deferred_ms, is_certain: true, running_ms: self.running_ms }
    }

    /// Returns the end of one of its TTLs. Before feature level 6, its row has no running time.
    pub(super) fn end_after(&self, ttl_ms: u64) -> u64 {
        match self.terms {
            _ if self.is_time_confirmed => self.deferred_ms.saturating_add(ttl_ms),
            Some(_) => RUNNING_MS.saturating_add(self.running_ms).saturating_add(ttl_ms),
            None => UNKNOWN_MS,
        }
    }

    /// Returns the times at which its values end, as far as the node shows that.
    fn ends_ms(&self) -> impl Iterator<Item = u64> {
        self.intent.all_changes().filter_map(|change| match change {
            Action::Put { lifetime: Lifetime::Millis(ms), .. }
            | Action::Typed(TypedAction::Expire { after_ms: Some(ms), .. })
                if self.terms.is_some() =>
            {
                Some(self.end_after(*ms))
            }
            _ => None,
        })
    }

    fn decode(key: &[u8], value: &Bytes) -> Result<Entry, StoreError> {
        let (entry, tail) =
            frame::decode_with_tail(&layout::unguard(key, value)?).map_err(|error| READER.unreadable(&error))?;
        Ok(Entry::with_tail(entry, tail))
    }

    /// Returns its [`EntryTail`].
    fn tail(&self) -> Option<impl Serialize> {
        let Entry { terms, intent, cause, certificate, running_ms, is_skipped, .. } = self;
        Some((terms.as_ref()?, &intent.otherwise, cause, certificate, running_ms, is_skipped))
    }

    fn with_tail(mut self, tail: Option<EntryTail>) -> Entry {
        let Some((terms, otherwise, cause, certificate, running_ms, is_skipped)) = tail else { return self };
        self.intent.otherwise = otherwise;
        Entry { terms: Some(terms), cause, certificate, running_ms, is_skipped, ..self }
    }
}

/// The note of a write that has left the list after a refusal, or has run otherwise than the node had shown it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Departure {
    pub(super) has_run: bool,
    deferred_ms: u64,
    /// The namespace that had the name then.
    namespace: NamespaceId,
    /// Watchers may have seen its effects on these.
    pub(super) targets: Vec<Target>,
}

impl Departure {
    pub(super) fn new(intent: &Intent, deferred_ms: u64, namespace: NamespaceId, has_run: bool) -> Departure {
        let targets = intent.all_changes().flat_map(Target::of_change);
        let targets = targets.filter(|target| matches!(target, Target::Key(_) | Target::Element(_))).collect();
        Departure { has_run, deferred_ms, namespace, targets }
    }

    /// Returns whether a restore has brought the refusal of this write back into a later namespace.
    pub(super) fn is_undone_by(&self, copy: &DeferredWrite, namespace: NamespaceId) -> bool {
        self.deferred_ms == copy.deferred_ms && self.namespace != namespace
    }
}

/// What a site has done with a client's write. No log of the site knows that, so it keeps these notes for retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attempt {
    /// It travels to the centre as a write that was first sent in this epoch, after this entry of the log.
    Numbered(Epoch, u64),
    /// It was acknowledged as an eventual write.
    Answered(Box<duet_proto::Outcome>),
}

/// The targets of one write, with the size of its row.
pub(super) struct WriteTargets {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) targets: Vec<Target>,
}

/// The counts of an outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Totals {
    /// The last number that was given out. It stays when the outbox is empty, so no number is used twice.
    pub(super) last: u64,
    /// No entry before this number waits.
    pub(super) first: u64,
    /// No entry after this number is refused.
    pub(super) last_refused: u64,
    pub(super) waiting: u64,
    pub(super) refused: u64,
    pub(super) bytes: u64,
    /// The time of the first entry that waits.
    pub(super) oldest_ms: Option<u64>,
}

/// The rows of one name.
#[derive(Debug)]
pub(super) struct Rows {
    pub(super) name: NamespaceName,
}

/// Returns the totals of all outboxes.
pub(super) fn all_totals(store: &dyn View) -> Result<Vec<(NamespaceName, Totals)>, StoreError> {
    let (from, to) = layout::prefix_range(prefix(TOTALS));
    let read = |(key, value): (Bytes, Bytes)| {
        let name =
            unescape(&key[from.len()..]).and_then(|(name, _)| NamespaceName::new(str::from_utf8(&name).ok()?).ok());
        Ok((name.ok_or_else(|| StoreError::corrupt("an outbox has no name"))?, READER.decode(&key, &value)?))
    };
    store.scan(Family::Node, &from, Some(&to))?.map(|row| row.and_then(read)).collect()
}

/// Deletes the notes of attempts that were made before a time.
pub(super) fn forget_proposals(store: &dyn View, before_ms: u64, batch: &mut Batch) -> Result<(), StoreError> {
    for (from, to) in [PROPOSED, NOTED, COUNTED].map(|kind| layout::prefix_range(prefix(kind))) {
        for row in store.scan(Family::Node, &from, Some(&to))? {
            let (key, value) = row?;
            let noted_ms =
                layout::unguard(&key, &value).ok().and_then(|note| postcard::from_bytes::<u64>(&note).ok());
            if noted_ms.is_none_or(|noted_ms| noted_ms < before_ms) {
                batch.delete(Family::Node, key);
            }
        }
    }
    Ok(())
}

impl Rows {
    pub(super) fn new(name: NamespaceName) -> Rows {
        Rows { name }
    }

    pub(super) fn put_totals(&self, batch: &mut Batch, totals: &Totals) {
        put(batch, self.prefix(TOTALS).into(), totals);
    }

    // Entries.

    pub(super) fn entry(&self, store: &dyn View, number: u64) -> Result<Option<Entry>, StoreError> {
        let key = self.entry_key(number);
        store.get(Family::Node, &key)?.map(|value| Entry::decode(&key, &value)).transpose()
    }

    fn put_entry(&self, batch: &mut Batch, entry: &Entry) {
        let key = self.entry_key(entry.number);
        match entry.tail() {
            Some(tail) => put(batch, key, &(entry, tail)),
            None => put(batch, key, entry),
        }
    }

    /// Returns the entries from a number on.
    pub(super) fn entries<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        let rows =
            store.scan(Family::Node, &self.entry_key(from), Some(&layout::after_prefix(&self.prefix(ENTRY))))?;
        Ok(rows.map(|row| row.and_then(|(key, value)| Entry::decode(&key, &value))))
    }

    /// Returns the entries that wait, from a number on.
    pub(super) fn waiting<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        Ok(self.entries(store, from)?.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.refusal.is_some())))
    }

    /// Returns the running time of the last entry that can be read, or 0.
    pub(super) fn last_running_ms(&self, store: &dyn View) -> Result<u64, StoreError> {
        let (from, to) = layout::prefix_range(self.prefix(ENTRY));
        let mut rows = store.scan_reverse(Family::Node, &from, Some(&to))?;
        Ok(rows
            .find_map(|row| row.and_then(|(key, value)| Entry::decode(&key, &value)).ok())
            .map_or(0, |it| it.running_ms))
    }

    /// Adds an entry that waits.
    pub(super) fn add(&self, batch: &mut Batch, entry: &Entry, effects: &[(Target, Effect)], totals: &mut Totals) {
        self.put_entry(batch, entry);
        if let Some(attempt) = &entry.attempt {
            put(batch, self.attempt_key(ATTEMPT, attempt), &entry.number);
        }
        for (target, effect) in effects {
            put(batch, self.effect_key(entry.id(), &target.bytes(), entry.number), effect);
        }
        entry.ends_ms().for_each(|end_ms| put(batch, self.ending_key(end_ms, entry.number), &(end_ms, entry.number)));
        totals.last = totals.last.max(entry.number);
        totals.waiting += 1;
        totals.bytes += entry.size();
        totals.oldest_ms.get_or_insert(entry.deferred_ms);
    }

    /// Marks an entry that waits as refused.
    pub(super) fn refuse(&self, batch: &mut Batch, entry: Entry, refusal: Refusal, totals: &mut Totals) {
        self.delete_effects(batch, &entry);
        totals.waiting = totals.waiting.saturating_sub(1);
        totals.refused += 1;
        totals.last_refused = totals.last_refused.max(entry.number);
        self.put_entry(batch, &Entry { refusal: Some(refusal), ..entry });
    }

    /// Deletes an entry that has run, or a refused one.
    pub(super) fn delete(&self, batch: &mut Batch, entry: &Entry, totals: &mut Totals) {
        batch.delete(Family::Node, self.entry_key(entry.number));
        if let Some(attempt) = &entry.attempt {
            batch.delete(Family::Node, self.attempt_key(ATTEMPT, attempt));
        }
        if entry.refusal.is_none() {
            self.delete_effects(batch, entry);
        }
        let count = if entry.refusal.is_none() { &mut totals.waiting } else { &mut totals.refused };
        *count = count.saturating_sub(1);
        totals.bytes = totals.bytes.saturating_sub(entry.size());
    }

    /// Lists a kept entry as refused. `listed` is the row that it may have already.
    pub(super) fn refuse_kept(&self, batch: &mut Batch, entry: &Entry, listed: Option<&Entry>, totals: &mut Totals) {
        totals.refused += u64::from(listed.is_none());
        totals.bytes = totals.bytes.saturating_sub(listed.map_or(0, Entry::size)) + entry.size();
        totals.last_refused = totals.last_refused.max(entry.number);
        self.put_entry(batch, entry);
    }

    // The decided entries of a site.

    pub(super) fn keep(&self, batch: &mut Batch, entry: &Entry, now_ms: u64) {
        self.keep_as(KEPT, batch, entry, now_ms);
    }

    /// Deletes a refused entry. If a client has run it again, a site keeps it from `kept_ms` on.
    pub(super) fn dismiss(
        &self,
        batch: &mut Batch,
        entry: &Entry,
        departure: &Departure,
        kept_ms: Option<u64>,
        totals: &mut Totals,
    ) {
        self.delete(batch, entry, totals);
        self.note_departure(batch, entry.number, departure);
        if let Some(now_ms) = kept_ms {
            self.keep_as(RUN_AGAIN, batch, entry, now_ms);
        }
    }

    /// Lists an entry that was run again as refused once more.
    pub(super) fn undo_run_again(&self, batch: &mut Batch, entry: &Entry, totals: &mut Totals) {
        for kind in [RUN_AGAIN, DEPARTED] {
            batch.delete(Family::Node, self.numbered_key(kind, entry.number));
        }
        self.refuse_kept(batch, entry, None, totals);
    }

    fn keep_as(&self, kind: u8, batch: &mut Batch, entry: &Entry, now_ms: u64) {
        put(batch, self.numbered_key(kind, entry.number), &(now_ms, entry, entry.tail()));
    }

    pub(super) fn forget(&self, batch: &mut Batch, number: u64) {
        batch.delete(Family::Node, self.numbered_key(KEPT, number));
    }

    /// Returns the kept entries from a number on.
    pub(super) fn kept<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        self.kept_as(KEPT, store, from)
    }

    /// Returns the refused entries that a client has run again, from a number on.
    pub(super) fn run_again<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        self.kept_as(RUN_AGAIN, store, from)
    }

    fn kept_as<'a>(
        &self,
        kind: u8,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        let rows = store.scan(
            Family::Node,
            &self.numbered_key(kind, from),
            Some(&layout::after_prefix(&self.prefix(kind))),
        )?;
        Ok(rows.map(|row| {
            let (key, value) = row?;
            let (_, entry, tail): Kept = READER.decode(&key, &value)?;
            Ok(entry.with_tail(tail))
        }))
    }

    /// Returns the highest number among the kept entries of a series, or 0.
    pub(super) fn last_kept(&self, store: &dyn View, series: Series) -> Result<u64, StoreError> {
        let [from, to] = [series.base(), series.end()].map(|number| self.numbered_key(KEPT, number));
        let last = store.scan_reverse(Family::Node, &from, Some(&to))?.next().transpose()?;
        Ok(last.and_then(|(key, _)| key.last_chunk().copied()).map_or(0, u64::from_be_bytes))
    }

    /// Returns the batch that deletes the entries which were decided before a time, or which the later ones leave no room.
    /// It reads only the expired entries, and those within the room.
    pub(super) fn forget_kept(
        &self,
        store: &dyn View,
        before_ms: u64,
        room: Option<u64>,
    ) -> Result<Batch, StoreError> {
        let mut batch = Batch::new();
        for (from, to) in [KEPT, RUN_AGAIN].map(|kind| layout::prefix_range(self.prefix(kind))) {
            let mut last = None;
            for row in store.scan(Family::Node, &from, Some(&to))? {
                let (key, value) = row?;
                if READER.decode::<Kept>(&key, &value)?.0 >= before_ms {
                    break;
                }
                last = Some(key);
            }

            if let Some(room) = room {
                let mut used = 0;
                for row in store.scan_reverse(Family::Node, &from, Some(&to))? {
                    let (key, value) = row?;
                    used += value.len() as u64;
                    if used > room {
                        last = last.max(Some(key));
                        break;
                    }
                }
            }

            if let Some(last) = last {
                batch.delete_range(Family::Node, from, layout::after_prefix(&last));
            }
        }
        Ok(batch)
    }

    pub(super) fn history(&self, store: &dyn View) -> Result<Option<History>, StoreError> {
        READER.get(store, &self.prefix(HISTORY))
    }

    pub(super) fn put_history(&self, batch: &mut Batch, history: History) {
        put(batch, self.prefix(HISTORY).into(), &history);
    }

    // Numbers.

    /// Returns the last number that fresh writes may have used. They leave no other row.
    pub(super) fn reserved(&self, store: &dyn View) -> Result<u64, StoreError> {
        Ok(READER.get(store, &self.prefix(RESERVED))?.unwrap_or(0))
    }

    pub(super) fn reserve(&self, batch: &mut Batch, last: u64) {
        put(batch, self.prefix(RESERVED).into(), &last);
    }

    /// Notes that all numbers of a series are tickets. Numbers between the series belong to fresh writes, or to none.
    pub(super) fn note_issued(&self, batch: &mut Batch, series: &RangeInclusive<u64>) {
        put(batch, self.numbered_key(ISSUED, *series.start()), series.end());
    }

    pub(super) fn was_issued(&self, store: &dyn View, number: u64) -> Result<bool, StoreError> {
        let to = layout::after_prefix(&self.numbered_key(ISSUED, number));
        let series = store.scan_reverse(Family::Node, &self.prefix(ISSUED), Some(&to))?.next().transpose()?;
        series.map_or(Ok(false), |(key, last)| Ok(number <= READER.decode(&key, &last)?))
    }

    pub(super) fn note_departure(&self, batch: &mut Batch, number: u64, departure: &Departure) {
        put(batch, self.numbered_key(DEPARTED, number), departure);
    }

    pub(super) fn departure(&self, store: &dyn View, number: u64) -> Result<Option<Departure>, StoreError> {
        READER.get(store, &self.numbered_key(DEPARTED, number))
    }

    /// Returns the numbers and the targets of all writes from a number on, except for those that have run as they were shown.
    pub(super) fn targets<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<WriteTargets, StoreError>> + use<'a>, StoreError> {
        let prefix = self.prefix(DEPARTED);
        let rows =
            store.scan(Family::Node, &self.numbered_key(DEPARTED, from), Some(&layout::after_prefix(&prefix)))?;
        let departed = rows.map(|row| {
            let (key, value) = row?;
            let number = key.last_chunk().map_or(0, |number| u64::from_be_bytes(*number));
            let targets = READER.decode::<Departure>(&key, &value)?.targets;
            Ok(WriteTargets { number, bytes: value.len() as u64, targets })
        });
        let listed = self.entries(store, from)?.map_ok(|entry| WriteTargets {
            number: entry.number,
            bytes: entry.size(),
            targets: entry.targets().collect(),
        });
        let number = |write: &Result<WriteTargets, StoreError>| write.as_ref().map_or(0, |write| write.number);
        Ok(listed.merge_by(departed, move |one, other| number(one) <= number(other)))
    }

    /// Returns `false` if the log has refused the part of a write that the node has shown.
    pub(super) fn has_run_as_shown(&self, store: &dyn View, number: u64) -> Result<bool, StoreError> {
        let Some(entry) = self.entry(store, number)? else { return Ok(self.departure(store, number)?.is_none()) };
        let has_shown_otherwise = entry.terms.is_some_and(|terms| terms.failed.is_some());
        Ok(entry.refusal.is_none() || has_shown_otherwise && entry.cause.otherwise_ran)
    }

    // Attempts.

    /// Returns the number of the entry with an attempt.
    pub(super) fn number_of(&self, store: &dyn View, attempt: &WriteId) -> Result<Option<u64>, StoreError> {
        READER.get(store, &self.attempt_key(ATTEMPT, attempt))
    }

    pub(super) fn note_proposal(&self, batch: &mut Batch, attempt: &WriteId, now_ms: u64) {
        put(batch, self.attempt_key(PROPOSED, attempt), &now_ms);
    }

    pub(super) fn was_proposed(&self, store: &dyn View, attempt: &WriteId) -> Result<bool, StoreError> {
        Ok(store.get(Family::Node, &self.attempt_key(PROPOSED, attempt))?.is_some())
    }

    pub(super) fn note_attempt(&self, batch: &mut Batch, id: &WriteId, now_ms: u64, attempt: &Attempt) {
        put(batch, self.attempt_key(NOTED, id), &(now_ms, attempt));
    }

    pub(super) fn attempt(&self, store: &dyn View, id: &WriteId) -> Result<Option<Attempt>, StoreError> {
        Ok(READER.get::<(u64, Attempt)>(store, &self.attempt_key(NOTED, id))?.map(|(_, attempt)| attempt))
    }

    /// Notes the ids in the changes of a site's entry. Its copy has no receipts.
    pub(super) fn note_additions(&self, batch: &mut Batch, entry: &Entry) {
        for change in entry.shown_changes() {
            if let Action::Typed(TypedAction::AddOnce { element, amount, id, .. }) = change {
                put(batch, self.addition_key(element, id), &(entry.deferred_ms, entry.number, amount));
            }
        }
    }

    /// Returns the amount of an addition whose id the centre knows, or will know.
    pub(super) fn addition(
        &self,
        store: &dyn View,
        element: &Element,
        id: &Bytes,
        now_ms: u64,
    ) -> Result<Option<i64>, StoreError> {
        let Some((noted_ms, number, amount)) =
            READER.get::<(u64, u64, i64)>(store, &self.addition_key(element, id))?
        else {
            return Ok(None);
        };
        let is_recent = now_ms < noted_ms.saturating_add(limits::ADDITION_ID_MS);
        Ok(self.entry(store, number)?.map_or(is_recent, |entry| entry.refusal.is_none()).then_some(amount))
    }

    // Certificates.

    /// Keeps the certificates of a client for its waiting entries, and returns their name.
    pub(super) fn note_certificates(
        &self,
        store: &dyn View,
        batch: &mut Batch,
        chain: &[Bytes],
    ) -> Result<Option<Fingerprint>, StoreError> {
        let Some(name) = chain.first().map(|own| Fingerprint::of(own)) else { return Ok(None) };
        let key = self.certificates_key(name);
        if store.get(Family::Node, &key)?.is_none() {
            put(batch, key, &chain);
        }
        Ok(Some(name))
    }

    pub(super) fn certificates(&self, store: &dyn View, name: Fingerprint) -> Result<Option<Vec<Bytes>>, StoreError> {
        READER.get(store, &self.certificates_key(name))
    }

    pub(super) fn forget_certificates(&self, store: &dyn View, batch: &mut Batch) -> Result<(), StoreError> {
        let (from, to) = layout::prefix_range(self.prefix(CERTIFICATES));
        for row in store.scan(Family::Node, &from, Some(&to))? {
            batch.delete(Family::Node, row?.0);
        }
        Ok(())
    }

    // Effects.

    /// Returns the first and the last effect on a target above a mark. Deleted rows are below the mark, so no scan passes them.
    pub(super) fn effects(
        &self,
        store: &dyn View,
        id: EpochId,
        target: &[u8],
        mark: u64,
    ) -> Result<Option<[Effect; 2]>, StoreError> {
        let from = self.effect_key(id, target, mark.saturating_add(1));
        let to = self.effect_key(id, target, u64::MAX);
        let Some(first) = store.scan(Family::Node, &from, Some(&to))?.next().transpose()? else { return Ok(None) };
        let last =
            store.scan_reverse(Family::Node, &from, Some(&to))?.next().transpose()?.unwrap_or_else(|| first.clone());
        Ok(Some([READER.decode(&first.0, &first.1)?, READER.decode(&last.0, &last.1)?]))
    }

    /// Returns the effect of one entry on a target.
    pub(super) fn effect(
        &self,
        store: &dyn View,
        entry: &Entry,
        target: &[u8],
    ) -> Result<Option<Effect>, StoreError> {
        READER.get(store, &self.effect_key(entry.id(), target, entry.number))
    }

    /// Returns the times at which values of waiting entries end, from a time on, each with the number of its entry.
    pub(super) fn endings<'a>(
        &self,
        store: &'a dyn View,
        from_ms: u64,
    ) -> Result<impl Iterator<Item = Result<(u64, u64), StoreError>> + use<'a>, StoreError> {
        let rows = store.scan(
            Family::Node,
            &self.ending_key(from_ms, 0),
            Some(&layout::after_prefix(&self.prefix(ENDING))),
        )?;
        Ok(rows.map(|row| row.and_then(|(key, value)| READER.decode(&key, &value))))
    }

    /// Returns whether an entry has an effect that only the second part of its batch explains.
    pub(super) fn shows_otherwise(&self, store: &dyn View, entry: &Entry) -> Result<bool, StoreError> {
        for target in entry.intent.otherwise.iter().flat_map(Target::of_change) {
            if self.effect(store, entry, &target.bytes())?.is_some()
                && !entry.intent.changes.iter().flat_map(Target::of_change).any(|other| other == target)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the first target with an effect in a range, or the last one.
    pub(super) fn outer_target(
        &self,
        store: &dyn View,
        id: EpochId,
        range: &KeyRange,
        is_last: bool,
    ) -> Result<Option<Bytes>, StoreError> {
        let prefix = self.effects_prefix(id);
        let from = self.effect_key(id, &range.start, 0);
        let to = range.end.as_ref().map_or_else(|| layout::after_prefix(&prefix), |end| self.effect_key(id, end, 0));
        if from >= to {
            return Ok(None);
        }
        let mut rows = match is_last {
            true => store.scan_reverse(Family::Node, &from, Some(&to))?,
            false => store.scan(Family::Node, &from, Some(&to))?,
        };
        let target = |(key, _): (Bytes, _)| Some(Bytes::copy_from_slice(&unescape(&key[prefix.len()..])?.0));
        Ok(rows.next().transpose()?.and_then(target))
    }

    fn delete_effects(&self, batch: &mut Batch, entry: &Entry) {
        entry.ends_ms().for_each(|end_ms| batch.delete(Family::Node, self.ending_key(end_ms, entry.number)));
        for target in entry.targets() {
            batch.delete(Family::Node, self.effect_key(entry.id(), &target.bytes(), entry.number));
        }
    }

    // Keys.

    fn prefix(&self, kind: u8) -> Vec<u8> {
        let mut key = prefix(kind);
        escape(self.name.as_str().as_bytes(), &mut key);
        key
    }

    fn entry_key(&self, number: u64) -> Bytes {
        self.numbered_key(ENTRY, number)
    }

    fn numbered_key(&self, kind: u8, number: u64) -> Bytes {
        let mut key = self.prefix(kind);
        key.put_u64(number);
        key.into()
    }

    fn addition_key(&self, element: &Element, id: &Bytes) -> Bytes {
        [&self.prefix(COUNTED)[..], &Target::Receipt(element.clone(), id.clone()).bytes()].concat().into()
    }

    fn certificates_key(&self, name: Fingerprint) -> Bytes {
        [&self.prefix(CERTIFICATES)[..], &name.0].concat().into()
    }

    fn ending_key(&self, end_ms: u64, number: u64) -> Bytes {
        [&self.numbered_key(ENDING, end_ms)[..], &number.to_be_bytes()].concat().into()
    }

    fn attempt_key(&self, kind: u8, attempt: &WriteId) -> Bytes {
        let mut key = self.prefix(kind);
        key.put_u128(attempt.session.0);
        key.put_u64(attempt.sequence);
        key.into()
    }

    fn effects_prefix(&self, id: EpochId) -> Vec<u8> {
        let mut key = self.prefix(EFFECT);
        key.put_u64(id.namespace.0);
        key.put_u32(id.epoch.0);
        key
    }

    fn effect_key(&self, id: EpochId, target: &[u8], number: u64) -> Bytes {
        let mut key = self.effects_prefix(id);
        escape(target, &mut key);
        key.put_u64(number);
        key.into()
    }
}

fn prefix(kind: u8) -> Vec<u8> {
    [layout::OUTBOX, &[kind]].concat()
}

#[cfg(test)]
mod tests {
    use duet_store::{Store, memory::MemoryStore};

    use super::*;

    fn entry(number: u64) -> Entry {
        let put = Action::Put { key: "k".into(), value: vec![0; 1 << 20].into(), lifetime: Lifetime::Unlimited };
        Entry {
            number,
            namespace: NamespaceId(1),
            epoch: Epoch::FIRST,
            user: Who::Node(NodeId(1)),
            deferred_ms: 0,
            is_time_confirmed: true,
            attempt: None,
            owner: None,
            unchanged: Vec::new(),
            unchanged_or_ended: Vec::new(),
            intent: Intent { changes: vec![put], ..Intent::default() },
            refusal: None,
            terms: None,
            cause: Cause::default(),
            certificate: None,
            running_ms: 0,
            is_skipped: false,
        }
    }

    #[test]
    fn kept_writes_stay_for_their_time_unless_they_lack_room() {
        let store = MemoryStore::new();
        let rows = Rows::new(NamespaceName::new("orders").unwrap());
        let mut batch = Batch::new();
        (1..=70).for_each(|number| rows.keep(&mut batch, &entry(number), 1000 * number));
        store.write(batch).unwrap();
        let first_after = |before_ms, room| {
            store.write(rows.forget_kept(&*store, before_ms, room).unwrap()).unwrap();
            rows.kept(&*store, 0).unwrap().next().map(|entry| entry.unwrap().number)
        };

        assert_eq!(first_after(1000, None), Some(1));
        assert_eq!(first_after(3000, None), Some(3));
        assert_eq!(first_after(3000, Some(10 << 20)), Some(62));
        assert_eq!(first_after(65_000, Some(10 << 20)), Some(65));
        assert_eq!(first_after(u64::MAX, None), None);
    }
}
