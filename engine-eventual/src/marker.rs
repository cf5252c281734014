//! Markers: how a late write travels in an eventual epoch (rule 13).
//!
//! A late write keeps its old stamp, so the index cannot list it. Its member therefore writes a *marker*: an ordinary
//! tombstone of this epoch, whose key names the late record. A push or a session sends that record inside the marker.

use bytes::Bytes;
use duet_proto::{Body, EpochId, Record, Stamp, frame, row::MARKERS};
use duet_store::{ReadError, View, read_record};

/// Returns the key of the marker for a version of a key.
pub(crate) fn key(key: &[u8], late: Stamp) -> Bytes {
    [MARKERS, &late.to_bytes(), key].concat().into()
}

/// Returns the key of the late write, if this is the key of a marker.
pub(crate) fn subject(marker: &Bytes) -> Option<Bytes> {
    Some(marker.slice_ref(marker.strip_prefix(MARKERS)?.get(Stamp::LEN..)?))
}

/// Returns the content with which a marker is sent.
pub(crate) fn pack(late: &Record) -> Body {
    Body::Value(frame::encode(late))
}

/// Returns the late record in a marker that has arrived.
pub(crate) fn unpack(marker: &Record) -> Option<Record> {
    frame::decode(marker.live()?).ok()
}

/// Returns the record of a key as it is sent. If a write of this epoch has replaced a late record, its marker stays empty.
pub(crate) fn outgoing(view: &dyn View, id: EpochId, key: &Bytes, record: Record) -> Result<Record, ReadError> {
    let Some(subject) = subject(key) else { return Ok(record) };
    let late = read_record(view, id.namespace, &subject)?.filter(|late| late.stamp.epoch < id.epoch);
    Ok(Record { body: late.as_ref().map_or(Body::Tombstone, pack), ..record })
}
