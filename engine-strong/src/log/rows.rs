//! The bytes of a group's rows.

use bytes::{BufMut, Bytes, BytesMut};
use duet_proto::{EpochId, NamespaceName};
use duet_store::{Batch, Family, StoreError, View, layout};
use prost::Message;
use raft::eraftpb::{ConfState, Entry, HardState};

use super::LogPosition;

const GROUP: u8 = 1;
const HARD: u8 = 2;
const CONF: u8 = 3;
const BASE: u8 = 4;
const HANDED_OVER: u8 = 5;
const SUSPENDED: u8 = 6;

/// A group and its name, or the error if the name is damaged.
pub(crate) type Listed = (EpochId, Result<NamespaceName, StoreError>);

/// The row that shows that a group exists, with its name.
pub(crate) struct Row;

impl Row {
    pub(crate) fn put(batch: &mut Batch, id: EpochId, name: &NamespaceName) {
        put(batch, id, GROUP, name.as_str().as_bytes());
    }

    /// Returns all groups in the store.
    pub(crate) fn list(view: &dyn View) -> Result<Vec<Listed>, StoreError> {
        let mut groups = Vec::new();
        for row in view.scan(Family::RaftState, &[], None)? {
            let (key, value) = row?;
            if key.get(12..) != Some(&[GROUP]) {
                continue;
            }
            let (namespace, epoch) = layout::split_group(&key)?;
            let name = layout::unguard(&key, &value).and_then(|name| {
                let name = std::str::from_utf8(&name).ok().and_then(|name| NamespaceName::new(name).ok());
                name.ok_or_else(|| StoreError::corrupt("a group has no valid name"))
            });
            groups.push((EpochId { namespace, epoch }, name));
        }
        Ok(groups)
    }

    /// Records that the next epoch owns the records.
    pub(crate) fn hand_over(batch: &mut Batch, id: EpochId) {
        put(batch, id, HANDED_OVER, &[]);
    }

    /// Returns whether the next epoch owns the records.
    pub(crate) fn is_handed_over(view: &dyn View, id: EpochId) -> Result<bool, StoreError> {
        Ok(view.get(Family::RaftState, &layout::state_key(id.namespace, id.epoch, HANDED_OVER, &[]))?.is_some())
    }

    /// Deletes the log and all rows of a group.
    pub(crate) fn destroy(batch: &mut Batch, id: EpochId) {
        let (from, to) = layout::prefix_range(layout::group_prefix(id.namespace, id.epoch));
        batch.delete_range(Family::RaftLog, from.clone(), to.clone());
        batch.delete_range(Family::RaftState, from, to);
    }
}

fn put(batch: &mut Batch, id: EpochId, kind: u8, payload: &[u8]) {
    let key = layout::state_key(id.namespace, id.epoch, kind, &[]);
    let value = layout::guard(&key, payload);
    batch.put(Family::RaftState, key, value);
}

fn get(view: &dyn View, id: EpochId, kind: u8) -> Result<Bytes, StoreError> {
    let key = layout::state_key(id.namespace, id.epoch, kind, &[]);
    match view.get(Family::RaftState, &key)? {
        Some(value) => layout::unguard(&key, &value),
        None => Err(StoreError::corrupt(format!("row {kind} of group {id} is missing"))),
    }
}

pub(super) fn put_hard(batch: &mut Batch, id: EpochId, hard: &HardState) {
    put(batch, id, HARD, &hard.encode_to_vec());
}

pub(super) fn put_conf(batch: &mut Batch, id: EpochId, conf: &ConfState) {
    put(batch, id, CONF, &conf.encode_to_vec());
}

pub(super) fn put_base(batch: &mut Batch, id: EpochId, base: LogPosition) {
    let mut payload = [0; 16];
    payload[..8].copy_from_slice(&base.index.to_be_bytes());
    payload[8..].copy_from_slice(&base.term.to_be_bytes());
    put(batch, id, BASE, &payload);
}

pub(super) fn put_suspended(batch: &mut Batch, id: EpochId, term: u64) {
    put(batch, id, SUSPENDED, &term.to_be_bytes());
}

pub(super) fn suspended(view: &dyn View, id: EpochId) -> Result<u64, StoreError> {
    let key = layout::state_key(id.namespace, id.epoch, SUSPENDED, &[]);
    let Some(row) = view.get(Family::RaftState, &key)? else { return Ok(0) };
    layout::unguard(&key, &row)?[..]
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| StoreError::corrupt(format!("row {SUSPENDED} of group {id} has another size")))
}

/// Returns the stored entries of a group after an index.
pub(crate) fn entries_after(
    view: &dyn View,
    id: EpochId,
    index: u64,
) -> Result<impl Iterator<Item = Result<Entry, StoreError>>, StoreError> {
    let key = |index| layout::log_key(id.namespace, id.epoch, index);
    Ok(view
        .scan(Family::RaftLog, &key(index + 1), Some(&key(u64::MAX)))?
        .map(|row| row.and_then(|(key, value)| decode_entry(&key, &value))))
}

/// Returns the hard state, the members and the base of a group.
pub(super) fn state(view: &dyn View, id: EpochId) -> Result<(HardState, ConfState, LogPosition), StoreError> {
    let malformed = |what: &str| StoreError::corrupt(format!("{what} of group {id} cannot be read"));
    let hard = HardState::decode(get(view, id, HARD)?).map_err(|_| malformed("the hard state"))?;
    let conf = decode_conf(&get(view, id, CONF)?)?;
    let base = get(view, id, BASE)?;
    let Some((index, term)) = base.split_first_chunk::<8>() else { return Err(malformed("the log's base")) };
    let term: [u8; 8] = term.try_into().map_err(|_| malformed("the log's base"))?;
    Ok((hard, conf, LogPosition { index: u64::from_be_bytes(*index), term: u64::from_be_bytes(term) }))
}

/// Returns the members of a group as bytes, for the header of a snapshot.
pub(crate) fn stored_conf(view: &dyn View, id: EpochId) -> Result<Bytes, StoreError> {
    get(view, id, CONF)
}

pub(crate) fn decode_conf(bytes: &[u8]) -> Result<ConfState, StoreError> {
    ConfState::decode(bytes).map_err(|_| StoreError::corrupt("the members of a group cannot be read"))
}

/// Returns the row of an entry. The value is equal to that of [`layout::guard`], but the entry is
/// copied only once.
pub(super) fn encode_entry(id: EpochId, entry: &Entry) -> (Bytes, Bytes) {
    let key = layout::log_key(id.namespace, id.epoch, entry.index);
    let mut value = BytesMut::with_capacity(4 + entry.encoded_len());
    value.put_u32(0);
    // Encoding fails only if the buffer is full, and this one grows.
    let _ = entry.encode(&mut value);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&key), &value[4..]);
    value[..4].copy_from_slice(&checksum.to_be_bytes());
    (key, value.freeze())
}

pub(super) fn decode_entry(key: &Bytes, value: &Bytes) -> Result<Entry, StoreError> {
    let (_, _, index) = layout::split_log_key(key)?;
    match Entry::decode(layout::unguard(key, value)?) {
        Ok(entry) if entry.index == index => Ok(entry),
        _ => Err(StoreError::corrupt(format!("the log entry {} cannot be read", key.escape_ascii()))),
    }
}
