//! Markers: how a record travels whose stamp the index cannot list as news.
//!
//! A late write keeps the stamp of its epoch (rule 13), and a settled value keeps the stamp of its write (rule 14). The member
//! therefore writes a *marker*: an ordinary tombstone of this epoch, whose key names that record, its *subject*. A push or a session
//! sends the subject inside the marker.

use bytes::Bytes;
use duet_proto::{Body, EpochId, Record, Stamp, frame, row::MARKERS};
use duet_store::{ReadError, View, read_record};

use crate::Frontier;

/// Returns the key of the marker for a version of a key.
pub(crate) fn key(key: &[u8], version: Stamp) -> Bytes {
    [MARKERS, &version.to_bytes(), key].concat().into()
}

/// Returns the key of the subject, if this is the key of a marker.
pub(crate) fn subject(marker: &Bytes) -> Option<Bytes> {
    Some(marker.slice_ref(marker.strip_prefix(MARKERS)?.get(Stamp::LEN..)?))
}

/// Returns the stamp of the subject, if this is the key of a marker.
pub(crate) fn version(marker: &[u8]) -> Option<Stamp> {
    Some(Stamp::from_bytes(*marker.strip_prefix(MARKERS)?.first_chunk()?))
}

/// Returns the content with which a marker is sent.
pub(crate) fn pack(subject: &Record) -> Body {
    Body::Value(frame::encode(subject))
}

/// Returns the subject in a marker that has arrived.
pub(crate) fn unpack(marker: &Record) -> Option<Record> {
    frame::decode(marker.live()?).ok()
}

/// Returns the record of a key as it is sent from a view with a frontier. If another write has replaced a subject, its marker stays empty.
pub(crate) fn outgoing(
    view: &dyn View,
    id: EpochId,
    frontier: &Frontier,
    key: &Bytes,
    record: Record,
) -> Result<Record, ReadError> {
    let Some((subject, version)) = subject(key).zip(version(key)) else { return Ok(record) };
    let subject = match read_record(view, id.namespace, &subject)? {
        stored if version.epoch < id.epoch => stored.filter(|late| late.stamp.epoch < id.epoch),
        Some(stored) => Some(stored).filter(|stored| stored.stamp == version && !stored.body.is_provisional()),
        // The value has ended, and its tombstone is forgotten.
        None => frontier.includes(version).then(|| Record::tombstone(version)),
    };
    Ok(Record { body: subject.as_ref().map_or(Body::Tombstone, pack), ..record })
}
