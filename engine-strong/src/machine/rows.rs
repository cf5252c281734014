//! The rows of a namespace beside its records. Each is a version byte and postcard, with the
//! store's checksum over key and value.

use bytes::Bytes;
use duet_proto::{Epoch, Expiry, LeaseId, NamespaceId, Record, escape, unescape};
use duet_store::{Batch, Family, StoreError, Table, View, layout};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::State;

const VERSION: u8 = 1;
/// The key of the machine's [`State`].
const STATE: u8 = 0x10;
/// The keys of answers. The [`Position`] follows.
const ANSWER: u8 = 0x11;
/// The key of the progress of an installation.
const INSTALL: u8 = 0x12;
/// The key of the list of answers at the end of an epoch.
const ENDED: u8 = 0x13;
/// The key of the [`Timeline`](super::Timeline).
const TIMELINE: u8 = 0x14;
/// The keys of leases. The lease follows.
const LEASE: u8 = 0x15;
/// The keys of replaced records. The escaped user's key and the revision follow.
const HISTORY: u8 = 0x16;
/// The keys that list the changes by revision. The revision and the user's key follow.
const REVISION: u8 = 0x17;
/// The keys that list the values of a lease. The lease and the user's key follow.
const LEASED: u8 = 0x18;
/// This bit marks the namespace id under which a snapshot is staged. The catalog counts ids from
/// one.
const STAGING: u64 = 1 << 63;

/// A position in the history of a namespace: an epoch, and an index in the log of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The epoch.
    pub epoch: Epoch,
    /// The index in that epoch's log.
    pub index: u64,
}

impl Position {
    const LEN: usize = 12;

    pub(crate) fn next(self) -> Position {
        Position { index: self.index + 1, ..self }
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..4].copy_from_slice(&self.epoch.0.to_be_bytes());
        bytes[4..].copy_from_slice(&self.index.to_be_bytes());
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Position> {
        let bytes: &[u8; Self::LEN] = bytes.try_into().ok()?;
        let (epoch, index) = bytes.split_first_chunk::<4>()?;
        Some(Position { epoch: Epoch(u32::from_be_bytes(*epoch)), index: u64::from_be_bytes(index.try_into().ok()?) })
    }
}

/// Returns the namespace id under which a snapshot of `namespace` is staged.
pub(crate) fn staging(namespace: NamespaceId) -> NamespaceId {
    NamespaceId(namespace.0 | STAGING)
}

pub(crate) fn state_key(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, STATE, &[])
}

pub(crate) fn install_key(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, INSTALL, &[])
}

/// Returns the key of the marker of an installation that writes its records in place.
pub(crate) fn in_place_key(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, INSTALL, &[1])
}

/// Returns the key of the answers at a position. For the beginning of a position, returns where the
/// answers from there on begin.
pub(crate) fn answer_key(namespace: NamespaceId, position: &[u8]) -> Bytes {
    layout::namespace_key(namespace, ANSWER, position)
}

pub(crate) fn timeline_key(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, TIMELINE, &[])
}

/// Returns the key of the revisions that restores have left out of the history.
pub(crate) fn gaps_key(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, TIMELINE, &[1])
}

pub(crate) fn lease_key(namespace: NamespaceId, lease: LeaseId) -> Bytes {
    layout::namespace_key(namespace, LEASE, &lease.0.to_be_bytes())
}

/// Returns the lease in a key of [`lease_key`].
pub(crate) fn split_lease_key(key: &[u8]) -> Result<LeaseId, StoreError> {
    let id = key.get(9..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes);
    id.map(LeaseId).ok_or_else(|| StoreError::corrupt("the row of a lease has an invalid key"))
}

/// Returns the key that lists a value of a lease. For an empty key, returns where the list begins.
pub(crate) fn leased_key(namespace: NamespaceId, lease: LeaseId, key: &[u8]) -> Bytes {
    layout::namespace_key(namespace, LEASED, &[&lease.0.to_be_bytes(), key].concat())
}

/// Returns the key that lists a record by its lease, if the lease decides when it ends.
pub(crate) fn leased_row(namespace: NamespaceId, key: &[u8], record: &Record) -> Option<Bytes> {
    match record.body.attributes().expiry? {
        Expiry::Lease(lease) => Some(leased_key(namespace, lease, key)),
        Expiry::At(_) | Expiry::Renewable { .. } => None,
    }
}

pub(crate) fn lease_range(namespace: NamespaceId) -> (Bytes, Bytes) {
    layout::prefix_range(layout::namespace_key(namespace, LEASE, &[]))
}

/// Returns the key of the record that was replaced at a revision. The user's key is escaped, so that
/// the rows of one key are together, and in the order of the keys.
pub(crate) fn history_key(namespace: NamespaceId, key: &[u8], revision: u64) -> Bytes {
    let mut rest = Vec::with_capacity(key.len() + 10);
    escape(key, &mut rest);
    rest.extend(revision.to_be_bytes());
    layout::namespace_key(namespace, HISTORY, &rest)
}

pub(crate) fn history_prefix(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, HISTORY, &[])
}

/// Splits a key of [`history_key`] into the user's key and the revision.
pub(crate) fn split_history_key(row: &[u8]) -> Result<(Bytes, u64), StoreError> {
    let split = row.get(9..).and_then(unescape);
    let split = split
        .and_then(|(key, revision)| Some((key.into_owned().into(), u64::from_be_bytes(revision.try_into().ok()?))));
    split.ok_or_else(|| StoreError::corrupt("a row of the history has an invalid key"))
}

/// Returns the key that lists a change under its revision. For an empty key, returns where the
/// changes of the revision begin.
pub(crate) fn revision_key(namespace: NamespaceId, revision: u64, key: &[u8]) -> Bytes {
    layout::namespace_key(namespace, REVISION, &[&revision.to_be_bytes(), key].concat())
}

/// Splits a key of [`revision_key`] into the revision and the user's key.
pub(crate) fn split_revision_key(row: &Bytes) -> Result<(u64, Bytes), StoreError> {
    let revision = row.get(9..17).and_then(|revision| revision.try_into().ok()).map(u64::from_be_bytes);
    let revision = revision.ok_or_else(|| StoreError::corrupt("a row of the history has an invalid key"))?;
    Ok((revision, row.slice(17..)))
}

/// Returns the user's key in a key of [`revision_key`].
pub(crate) fn key_of_change(row: &[u8]) -> Option<&[u8]> {
    row.get(17..)
}

/// Returns the range of the list of changes.
pub(crate) fn history_range(namespace: NamespaceId) -> (Bytes, Bytes) {
    layout::prefix_range(layout::namespace_key(namespace, REVISION, &[]))
}

/// Deletes the history.
pub(crate) fn drop_history(batch: &mut Batch, namespace: NamespaceId) {
    batch.delete_range(Family::Namespace, history_prefix(namespace), history_range(namespace).1);
}

/// Returns the range of the rows that no other section of a snapshot has and that cannot be derived
/// from the records: the timeline, the leases and the history.
pub(crate) fn extra_range(namespace: NamespaceId) -> (Bytes, Bytes) {
    (layout::namespace_key(namespace, TIMELINE, &[]), layout::namespace_key(namespace, LEASED, &[]))
}

fn ended_key(namespace: NamespaceId) -> Bytes {
    layout::namespace_key(namespace, ENDED, &[])
}

/// Stores the positions of all answers at the end of an epoch. After that no answers are added.
/// With the list, readers need not scan the range, where the store would visit each deleted row.
pub(crate) fn note_answers<'a>(
    batch: &mut Batch,
    namespace: NamespaceId,
    epoch: Epoch,
    positions: impl Iterator<Item = &'a Position>,
) {
    put(batch, ended_key(namespace), &(epoch, positions.collect::<Vec<_>>()));
}

/// Returns the rows of all answers, in order.
pub(crate) fn answers(
    view: &dyn View,
    namespace: NamespaceId,
) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> + '_, StoreError> {
    let noted = get::<(Epoch, Vec<Position>)>(view, &ended_key(namespace))?;
    // The list may be from an earlier epoch.
    let state = get::<State>(view, &state_key(namespace))?.filter(|state| state.sealed.is_some());
    let noted = noted.filter(|(epoch, _)| state.is_some_and(|state| state.applied.epoch == *epoch));
    let all = match &noted {
        Some(_) => None,
        None => {
            let (from, to) = layout::prefix_range(answer_key(namespace, &[]));
            Some(view.scan(Family::Namespace, &from, Some(&to))?)
        }
    };
    // An entry after the seal may have deleted a row.
    let some = noted.into_iter().flat_map(|(_, positions)| positions).filter_map(move |position| {
        let key = answer_key(namespace, &position.to_bytes());
        let row = view.get(Family::Namespace, &key).transpose()?;
        Some(row.map(|value| (key, value)))
    });
    Ok(all.into_iter().flatten().chain(some))
}

/// Returns the position in the key of an answer, as bytes.
pub(crate) fn answer_position(key: &Bytes) -> Result<Bytes, StoreError> {
    match key.len().checked_sub(Position::LEN) {
        Some(at) => Ok(key.slice(at..)),
        None => Err(StoreError::corrupt(format!("the key {} is not the key of a stored answer", key.escape_ascii()))),
    }
}

/// Returns the payload of a row.
pub(crate) fn encode<T: Serialize>(row: &T) -> Vec<u8> {
    // Most rows fit without growing the buffer.
    let mut payload = Vec::with_capacity(256);
    payload.push(VERSION);
    duet_proto::frame::append(row, payload)
}

/// Reads the payload of a row.
pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, StoreError> {
    match decode_first(payload)? {
        (row, []) => Ok(row),
        _ => Err(StoreError::corrupt("a row has extra bytes at its end")),
    }
}

/// Reads the beginning of a payload, and returns the rest with it.
pub(super) fn decode_first<T: DeserializeOwned>(payload: &[u8]) -> Result<(T, &[u8]), StoreError> {
    match payload.split_first() {
        Some((&VERSION, body)) => postcard::take_from_bytes(body)
            .map_err(|error| StoreError::corrupt(format!("a row cannot be read: {error}"))),
        Some((version, _)) => {
            Err(StoreError::corrupt(format!("a row has version {version}, but this release supports only {VERSION}")))
        }
        None => Err(StoreError::corrupt("a row is empty")),
    }
}

pub(crate) fn put<T: Serialize>(batch: &mut Batch, key: Bytes, row: &T) {
    let value = layout::guard(&key, &encode(row));
    batch.put(Family::Namespace, key, value);
}

pub(crate) fn get<T: DeserializeOwned>(view: &dyn View, key: &[u8]) -> Result<Option<T>, StoreError> {
    let Some(bytes) = view.get(Family::Namespace, key)? else { return Ok(None) };
    decode(&layout::unguard(key, &bytes)?).map(Some)
}

/// Deletes all answers of a namespace.
pub(crate) fn drop_answers(batch: &mut Batch, namespace: NamespaceId) {
    let (from, to) = layout::prefix_range(answer_key(namespace, &[]));
    batch.delete_range(Family::Namespace, from, to);
    batch.delete(Family::Namespace, ended_key(namespace));
}

/// Deletes the timeline, the history, the leases and the list of their values.
pub(crate) fn clear_leases(batch: &mut Batch, namespace: NamespaceId) {
    let to = layout::after_prefix(&layout::namespace_key(namespace, LEASED, &[]));
    batch.delete_range(Family::Namespace, timeline_key(namespace), to);
}

/// Deletes all records, the lists of them, and all answers, revisions and leases of a namespace.
pub(crate) fn clear(batch: &mut Batch, namespace: NamespaceId) {
    Table::clear(namespace, batch);
    clear_leases(batch, namespace);
    drop_answers(batch, namespace);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn history_is_in_the_order_of_the_keys(
            one in (prop::collection::vec(0u8..3, 1..5), 0u64..3),
            other in (prop::collection::vec(0u8..3, 1..5), 0u64..3),
            bytes in prop::collection::vec(any::<u8>(), 0..30),
        ) {
            let row = |(key, revision): &(Vec<u8>, u64)| history_key(NamespaceId(1), key, *revision);
            prop_assert_eq!(row(&one).cmp(&row(&other)), one.cmp(&other));
            prop_assert_eq!(split_history_key(&row(&one)), Ok((one.0.clone().into(), one.1)));
            let _ = (split_history_key(&bytes), split_revision_key(&bytes.into()));
        }
    }
}
