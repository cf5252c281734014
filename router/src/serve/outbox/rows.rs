//! The rows of an outbox. They are rows of the node, so no move of a replica and no deletion of a namespace removes them.
//!
//! ```text
//!   outbox/ t · name                                        the totals
//!   outbox/ e · name · number                               an entry
//!   outbox/ a · name · session · sequence                   the number of the entry with this attempt
//!   outbox/ p · name · session · sequence                   a note: this attempt may be in the log
//!   outbox/ k · name · id · epoch · target · number         the effect of the waiting entries on a key or an element
//! ```

use bytes::{BufMut, Bytes};
use duet_proto::{
    Condition, Epoch, EpochId, NamespaceId, NamespaceName, Requester, SessionId, Who, WriteId,
    deferred::{Intent, Refusal},
    escape, frame, unescape,
};
use duet_store::{Batch, Family, StoreError, View, layout};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::overlay::{Effect, Target};

const TOTALS: u8 = b't';
const ENTRY: u8 = b'e';
const ATTEMPT: u8 = b'a';
const PROPOSED: u8 = b'p';
const EFFECT: u8 = b'k';

/// A deferred write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) namespace: NamespaceId,
    pub(super) epoch: Epoch,
    pub(super) user: Who,
    pub(super) deferred_ms: u64,
    /// Whether that was the time of the cluster.
    pub(super) is_time_confirmed: bool,
    pub(super) attempt: Option<WriteId>,
    pub(super) owner: Option<SessionId>,
    pub(super) unchanged: Vec<Condition>,
    pub(super) unchanged_or_ended: Vec<Condition>,
    pub(super) intent: Intent,
    pub(super) refusal: Option<Refusal>,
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
        let parts = (&self.user, &self.attempt, &self.unchanged, &self.unchanged_or_ended, &self.intent);
        postcard::experimental::serialized_size(&parts).unwrap_or_default() as u64
    }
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
        Ok((name.ok_or_else(|| StoreError::corrupt("an outbox has no name"))?, decode(&key, &value)?))
    };
    store.scan(Family::Node, &from, Some(&to))?.map(|row| row.and_then(read)).collect()
}

/// Deletes the notes of attempts that were made before a time.
pub(super) fn forget_proposals(store: &dyn View, before_ms: u64, batch: &mut Batch) -> Result<(), StoreError> {
    let (from, to) = layout::prefix_range(prefix(PROPOSED));
    for row in store.scan(Family::Node, &from, Some(&to))? {
        let (key, value) = row?;
        if !decode::<u64>(&key, &value).is_ok_and(|noted_ms| noted_ms >= before_ms) {
            batch.delete(Family::Node, key);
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
        get(store, &self.entry_key(number))
    }

    /// Returns the entries from a number on.
    pub(super) fn entries<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        let rows =
            store.scan(Family::Node, &self.entry_key(from), Some(&layout::after_prefix(&self.prefix(ENTRY))))?;
        Ok(rows.map(|row| row.and_then(|(key, value)| decode(&key, &value))))
    }

    /// Returns the entries that wait, from a number on.
    pub(super) fn waiting<'a>(
        &self,
        store: &'a dyn View,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>> + use<'a>, StoreError> {
        Ok(self.entries(store, from)?.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.refusal.is_some())))
    }

    /// Adds an entry that waits.
    pub(super) fn add(&self, batch: &mut Batch, entry: &Entry, effects: &[(Target, Effect)], totals: &mut Totals) {
        put(batch, self.entry_key(entry.number), entry);
        if let Some(attempt) = &entry.attempt {
            put(batch, self.attempt_key(ATTEMPT, attempt), &entry.number);
        }
        for (target, effect) in effects {
            put(batch, self.effect_key(entry.id(), target, entry.number), effect);
        }
        totals.last = entry.number;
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
        put(batch, self.entry_key(entry.number), &Entry { refusal: Some(refusal), ..entry });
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

    // Attempts.

    /// Returns the number of the entry with an attempt.
    pub(super) fn number_of(&self, store: &dyn View, attempt: &WriteId) -> Result<Option<u64>, StoreError> {
        get(store, &self.attempt_key(ATTEMPT, attempt))
    }

    pub(super) fn note_proposal(&self, batch: &mut Batch, attempt: &WriteId, now_ms: u64) {
        put(batch, self.attempt_key(PROPOSED, attempt), &now_ms);
    }

    pub(super) fn was_proposed(&self, store: &dyn View, attempt: &WriteId) -> Result<bool, StoreError> {
        Ok(store.get(Family::Node, &self.attempt_key(PROPOSED, attempt))?.is_some())
    }

    // Effects.

    /// Returns the first and the last effect on a target above a mark. Deleted rows are below the mark, so no scan passes them.
    pub(super) fn effects(
        &self,
        store: &dyn View,
        id: EpochId,
        target: &Target,
        mark: u64,
    ) -> Result<Option<[Effect; 2]>, StoreError> {
        let from = self.effect_key(id, target, mark.saturating_add(1));
        let to = self.effect_key(id, target, u64::MAX);
        let Some(first) = store.scan(Family::Node, &from, Some(&to))?.next().transpose()? else { return Ok(None) };
        let last =
            store.scan_reverse(Family::Node, &from, Some(&to))?.next().transpose()?.unwrap_or_else(|| first.clone());
        Ok(Some([decode(&first.0, &first.1)?, decode(&last.0, &last.1)?]))
    }

    fn delete_effects(&self, batch: &mut Batch, entry: &Entry) {
        for target in entry.intent.changes.iter().flat_map(Target::of_change) {
            batch.delete(Family::Node, self.effect_key(entry.id(), &target, entry.number));
        }
    }

    // Keys.

    fn prefix(&self, kind: u8) -> Vec<u8> {
        let mut key = prefix(kind);
        escape(self.name.as_str().as_bytes(), &mut key);
        key
    }

    fn entry_key(&self, number: u64) -> Bytes {
        let mut key = self.prefix(ENTRY);
        key.put_u64(number);
        key.into()
    }

    fn attempt_key(&self, kind: u8, attempt: &WriteId) -> Bytes {
        let mut key = self.prefix(kind);
        key.put_u128(attempt.session.0);
        key.put_u64(attempt.sequence);
        key.into()
    }

    fn effect_key(&self, id: EpochId, target: &Target, number: u64) -> Bytes {
        let mut key = self.prefix(EFFECT);
        key.put_u64(id.namespace.0);
        key.put_u32(id.epoch.0);
        escape(&target.bytes(), &mut key);
        key.put_u64(number);
        key.into()
    }
}

fn prefix(kind: u8) -> Vec<u8> {
    [layout::OUTBOX, &[kind]].concat()
}

fn put(batch: &mut Batch, key: Bytes, value: &impl Serialize) {
    let value = layout::guard(&key, &frame::encode(value));
    batch.put(Family::Node, key, value);
}

fn get<T: DeserializeOwned>(store: &dyn View, key: &[u8]) -> Result<Option<T>, StoreError> {
    store.get(Family::Node, key)?.map(|value| decode(key, &value)).transpose()
}

fn decode<T: DeserializeOwned>(key: &[u8], value: &Bytes) -> Result<T, StoreError> {
    frame::decode(&layout::unguard(key, value)?)
        .map_err(|error| StoreError::corrupt(format!("a row of an outbox cannot be read: {error}")))
}
