//! The memory of answers, from the engine until their client has read them.
//!
//! An answer outlives its request: a protocol assembles it from pages, encodes it, and waits for a slow reader. So its size is tied
//! to its buffers. It counts for its namespace until the last of them is dropped, wherever that happens.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use duet_proto::{Error, NamespaceName, Outcome, readable::size};

use crate::Memory;

/// Smaller answers are not counted. The limits of each connection bound them.
pub(crate) const SMALL_BYTES: usize = 16 << 10;
/// A namespace that holds less is not the cause of a shortage, and is served until all answers take half as much again as they should.
const LITTLE_BYTES: usize = 2 << 20;

/// The answers of one namespace that are in memory.
#[derive(Debug)]
pub(crate) struct HeldAnswers {
    bytes: AtomicUsize,
    /// The same for all namespaces.
    of_node: Arc<AtomicUsize>,
}

impl HeldAnswers {
    pub(crate) fn new(of_node: Arc<AtomicUsize>) -> Arc<HeldAnswers> {
        Arc::new(HeldAnswers { bytes: AtomicUsize::new(0), of_node })
    }

    /// Refuses another large answer if the budget has no room for it.
    pub(crate) fn check_room(&self, name: &NamespaceName, memory: &dyn Memory) -> Result<(), Error> {
        let held = self.bytes.load(Relaxed);
        let of_node = self.of_node.load(Relaxed);
        let is_full = if held < LITTLE_BYTES {
            of_node / 3 >= memory.answer_bytes() / 2
        } else {
            of_node >= memory.answer_bytes() || memory.shortage().is_some()
        };
        if !is_full {
            return Ok(());
        }
        let [held, of_node] = [held, of_node].map(|bytes| size(bytes as u64));
        let why = format!(
            "unread answers take {of_node} of the node's memory (`limits.memory_bytes`), and those of {name} take {held}; \
             ask for smaller pages, and read them sooner"
        );
        Err(Error::Overloaded { why })
    }

    /// Counts the rows of an answer. Each run of rows is tied to its last one, so a reader frees them bit by bit.
    pub(crate) fn hold_rows(self: &Arc<Self>, outcome: &mut Outcome) {
        let mut run = 0;
        outcome.visit_rows(&mut |bytes, buffer| {
            run += bytes;
            if run >= SMALL_BYTES {
                *buffer = self.hold(std::mem::take(buffer), std::mem::take(&mut run));
            }
        });
    }

    /// Returns the same data. Until it is dropped, it counts as so many `bytes`.
    pub(crate) fn hold(self: &Arc<Self>, data: Bytes, bytes: usize) -> Bytes {
        self.bytes.fetch_add(bytes, Relaxed);
        self.of_node.fetch_add(bytes, Relaxed);
        Bytes::from_owner(HeldBuffer { data, bytes, answers: self.clone() })
    }
}

struct HeldBuffer {
    data: Bytes,
    bytes: usize,
    answers: Arc<HeldAnswers>,
}

impl AsRef<[u8]> for HeldBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for HeldBuffer {
    fn drop(&mut self) {
        self.answers.bytes.fetch_sub(self.bytes, Relaxed);
        self.answers.of_node.fetch_sub(self.bytes, Relaxed);
    }
}
