//! One measurement of a load, with all that the run has drawn for it.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::load::Op;

/// The instructions for all clients of one measurement. The programs in other languages get them as JSON.
#[derive(Debug, Serialize)]
pub(super) struct Job {
    pub(super) before: Vec<Step>,
    pub(super) steps: Vec<Step>,
    pub(super) clients: u32,
    pub(super) namespace: &'static str,
    /// The name of the lock, the set or the map.
    pub(super) name: String,
    /// The beginning of all keys: the name and a slash. The keys of the lock have it, too.
    pub(super) prefix: String,
    pub(super) size: u64,
    /// The number of the first new key. Without it, each turn chooses a number below `size`.
    pub(super) first_new_key: Option<u64>,
    pub(super) value_bytes: usize,
    pub(super) history_start: HistoryStart,
    /// The duration of the warm-up, if there is one. In each phase, every client takes at least one turn.
    pub(super) warm_up_seconds: Option<f64>,
    pub(super) seconds: f64,
    pub(super) seed: u32,
    /// The text that values are slices of.
    #[serde(skip)]
    pub(super) pool: Bytes,
}

/// An operation, and the number of records that it must find.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Step {
    pub(super) op: Op,
    pub(super) expected: Option<u64>,
}

/// The position before the changes that a watch replays.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct HistoryStart {
    /// The position for etcd's API.
    pub(super) revision: i64,
    /// The position for Duet's own interfaces.
    pub(super) cursor: String,
}

/// The key and the value of one turn. In a set or a map, the key is the member or the field.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) value: Bytes,
}

impl Record {
    pub(super) fn text(&self) -> &str {
        str::from_utf8(&self.value).unwrap_or_default()
    }
}

/// The result of a job.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Sample {
    pub(super) turns: u64,
    pub(super) seconds: f64,
    /// Only the programs in other languages have a process of their own, which reports this.
    pub(super) client_processor_seconds: Option<f64>,
}

impl Job {
    /// Returns the record with a number. Keys sort by their numbers.
    pub(super) fn record(&self, number: u64) -> Record {
        // Neighbours get distant slices, or else a store could compress them.
        let offset = (number.wrapping_mul(104_729) % (self.pool.len() - self.value_bytes) as u64) as usize;
        let value = self.pool.slice(offset..offset + self.value_bytes);
        Record { key: format!("{}{number:015}", self.prefix), value }
    }

    /// Returns a TTL with which a lease outlasts the job without a renewal.
    pub(super) fn lease_ttl(&self) -> Duration {
        Duration::from_secs(60 + 2 * self.seconds as u64)
    }
}
