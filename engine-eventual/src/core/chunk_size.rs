//! The size of the chunks of copies and sessions.
//!
//! Each chunk costs a round trip and a sync, just as the writes of a step do. With small chunks, a replica would therefore never
//! gain on busy writers. So the chunks grow while a peer asks for them in quick succession.

use duet_proto::NodeId;

use super::Step;

/// The largest chunk has so many times the configured size.
const MAX_FACTOR: usize = 8;
/// A chunk grows only up to so many records, because other namespaces wait while the receiver merges them.
const MAX_RECORDS: usize = 2048;
/// After so many quick requests, a chunk grows by the configured size.
const QUICK_REQUESTS: usize = 4;
/// The requests of a first copy may take so many times as long, because its receiver waits longer for an answer.
const COPY_PATIENCE: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkSize {
    least: usize,
    most: usize,
}

/// The recent requests of a peer for chunks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ChunkRequests {
    last_ms: u64,
    quick: usize,
}

impl ChunkSize {
    pub(super) fn fixed(bytes: usize) -> ChunkSize {
        ChunkSize { least: bytes, most: bytes }
    }

    /// Notes a request of a peer, and returns the size of its chunk.
    pub(super) fn next(step: &mut Step<'_>, peer: NodeId) -> ChunkSize {
        let config = &step.state.config;
        let receiver = step.state.peers.entry(peer).or_default();
        let patience = if receiver.is_copying(config, step.cx.now_ms) { COPY_PATIENCE } else { 1 };
        let factor = receiver.chunk_requests.note(step.cx.now_ms, patience * config.stall_ms);
        ChunkSize { least: config.chunk_bytes_for(peer), most: factor * config.chunk_bytes }
    }

    pub(super) fn is_reached(self, bytes: usize, records: usize) -> bool {
        bytes >= self.least && (bytes >= self.most || records >= MAX_RECORDS)
    }
}

impl ChunkRequests {
    /// Returns the factor for the next chunk. It must arrive well within `stall_ms`.
    fn note(&mut self, now_ms: u64, stall_ms: u64) -> usize {
        self.quick = match now_ms - std::mem::replace(&mut self.last_ms, now_ms) {
            pause_ms if pause_ms >= stall_ms => 0,
            pause_ms if pause_ms >= stall_ms / 4 => self.quick / 2,
            _ => (self.quick + 1).min((MAX_FACTOR - 1) * QUICK_REQUESTS),
        };
        1 + self.quick / QUICK_REQUESTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_on_a_fast_link_and_shrink_on_a_slow_one() {
        let mut requests = ChunkRequests::default();
        let factors = Vec::from_iter((1..=100).map(|request| requests.note(10 * request, 1000)));
        assert_eq!([factors[0], factors[3], factors[99]], [1, 2, MAX_FACTOR]);
        assert_eq!([1300, 2300].map(|now_ms| requests.note(now_ms, 1000)), [4, 1]);
    }
}
