//! The values of an eventual epoch that have lately expired.
//!
//! The end of a value keeps its stamp, so it is not among the records beyond a frontier. A watcher that comes from another
//! member finds it here.

use std::collections::VecDeque;

use bytes::Bytes;
use duet_proto::{KeyRange, Stamp, row};
use serde::{Deserialize, Serialize};

/// The memory of an end beside its key, in bytes.
const END_BYTES: usize = 64;

/// A record that may be the end of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The key.
    pub key: Bytes,
    /// The version of the value.
    pub stamp: Stamp,
    /// The deadline, or a later time, in milliseconds since 1970.
    pub time_ms: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Ends {
    latest: VecDeque<End>,
    bytes: usize,
    /// Ends up to this time may be missing.
    forgotten_ms: u64,
}

impl Ends {
    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    pub(super) fn forget(&mut self, time_ms: u64) {
        self.forgotten_ms = self.forgotten_ms.max(time_ms);
    }

    /// Adds an end, and forgets the oldest ones beyond `room` bytes.
    pub(super) fn add(&mut self, end: &End, room: usize) {
        self.bytes += END_BYTES + end.key.len();
        // The key may share its memory with a whole frame.
        self.latest.push_back(End { key: Bytes::copy_from_slice(&end.key), ..*end });
        while self.bytes > room
            && let Some(oldest) = self.latest.pop_front()
        {
            self.bytes -= END_BYTES + oldest.key.len();
            self.forget(oldest.time_ms);
        }
    }

    /// Returns the ends of a range after a time, unless some are missing.
    pub(super) fn after(&self, time_ms: u64, range: &KeyRange) -> Option<Vec<End>> {
        let later = self.latest.iter().filter(|end| end.time_ms > time_ms && range.contains(&row::owner(&end.key)));
        (self.forgotten_ms <= time_ms).then(|| later.cloned().collect())
    }
}
