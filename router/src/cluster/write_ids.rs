//! Numbers for the router's own writes. They make it safe to repeat a write of unknown outcome.

use std::collections::BTreeSet;

use duet_proto::{Boot, Epoch, NodeId, SessionId, WriteId};
use parking_lot::{Mutex, MutexGuard};

/// The client session of this boot of the node.
#[derive(Debug)]
pub(super) struct WriteIds {
    session: SessionId,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    last: u64,
    sequences: BTreeSet<u64>,
}

impl WriteIds {
    /// A node and its boot counter identify the session, so it needs no random part. The high bits
    /// spell `duet`. A client's random session id starts with them with a probability of 2^-32, and
    /// must then also match the node and the boot.
    pub(super) fn new(node: NodeId, boot: Boot) -> WriteIds {
        let tag = u128::from(u32::from_be_bytes(*b"duet"));
        let session = SessionId(tag << 96 | u128::from(node.0) << 64 | u128::from(boot.0));
        WriteIds { session, open: Mutex::default() }
    }

    /// Returns the next number, which stays in use until it is dropped. `seen` is a log position
    /// that was applied before.
    pub(super) fn begin(&self, seen: u64) -> OpenWrite<'_> {
        let mut open = self.open();
        open.last += 1;
        let sequence = open.last;
        open.sequences.insert(sequence);
        let answered_below = open.sequences.first().copied().unwrap_or(sequence);
        let attempt = WriteId { session: self.session, sequence, answered_below, seen, epoch: Epoch::FIRST };
        OpenWrite { ids: self, attempt }
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock()
    }
}

/// A number in use.
#[derive(Debug)]
pub(super) struct OpenWrite<'a> {
    ids: &'a WriteIds,
    pub(super) attempt: WriteId,
}

impl Drop for OpenWrite<'_> {
    fn drop(&mut self) {
        self.ids.open().sequences.remove(&self.attempt.sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_number_is_not_forgotten() {
        let ids = WriteIds::new(NodeId(1), Boot(2));
        let first = ids.begin(0);
        let second = ids.begin(0);
        assert_eq!((first.attempt.sequence, second.attempt.sequence), (1, 2));
        assert_eq!(second.attempt.answered_below, 1);
        drop(first);
        assert_eq!(ids.begin(0).attempt.answered_below, 2);
        drop(second);
        assert_eq!(ids.begin(0).attempt.answered_below, 4, "nothing else is open");
    }
}
