//! Recount: the digest and the counts are computed again from all records. This is necessary
//! because a lost record cannot be subtracted from them.
//!
//! A namespace may have millions of records, and many replicas share one driver. So the
//! recount reads a snapshot, one page per tick, while writes continue. The writes change the
//! claimed sum. At the end, the error of the claimed sum in the snapshot is corrected:
//!
//! ```text
//! claimed   S ──────────── + writes ──────────► S' ──► S' + (counted - S)
//! snapshot  └─ page ─ page ─ page ─► counted ─────────────┘
//! ```

use std::{collections::BTreeSet, fmt, sync::Arc};

use bytes::Bytes;
use duet_proto::{Record, Summary, next_key};
use duet_store::{Family, ReadError, Snapshot, StoreError, layout};

use super::Step;

/// A recount in progress. Only the fact that one is needed is durable.
struct Count {
    snapshot: Arc<dyn Snapshot>,
    claimed: Summary,
    counted: Summary,
    /// The beginning of the next page.
    from: Bytes,
    /// The keys of unreadable records, which are not in the sum.
    left_out: BTreeSet<Bytes>,
}

impl fmt::Debug for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Count").field("counted", &self.counted).finish_non_exhaustive()
    }
}

impl Count {
    /// Reads a page. Returns the keys of its unreadable records, and whether it was the last page.
    fn page(&mut self, to: &Bytes, rows: usize) -> Result<(Vec<Bytes>, bool), StoreError> {
        let mut read = 0;
        let mut damaged = Vec::new();
        for row in self.snapshot.scan(Family::Data, &self.from, Some(to))?.take(rows) {
            let (place, value) = row?;
            let (_, key) = layout::split_data_key(&place)?;
            match Record::decode(&key, value) {
                Ok(record) => self.counted.replace(&key, None, Some(&record)),
                Err(_) => damaged.push(key),
            }
            self.from = next_key(&place);
            read += 1;
        }
        self.left_out.extend(damaged.iter().cloned());
        Ok((damaged, read < rows))
    }
}

/// The recounts of a replica.
#[derive(Debug, Default)]
pub(super) struct Recount {
    count: Option<Count>,
    /// The damaged keys that the last recount left out.
    uncounted: BTreeSet<Bytes>,
}

impl Recount {
    /// Starts a recount, because the digest or the counts may be wrong. It begins with the durable
    /// state after this step.
    pub(super) fn begin(&mut self, step: &mut Step<'_>) {
        step.state.meta.miscounted = true;
        self.count = None;
    }

    /// Continues the recount, if one is needed.
    pub(super) fn advance(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        if !step.state.meta.miscounted || step.restored {
            return Ok(());
        }
        let (from, to) = layout::prefix_range(layout::namespace_prefix(step.state.namespace));
        let mut count = self.count.take().unwrap_or_else(|| Count {
            snapshot: (step.cx.snapshot)(),
            claimed: step.state.synced.summary,
            counted: Summary::EMPTY,
            from,
            left_out: BTreeSet::new(),
        });
        let (damaged, whole) = count.page(&to, step.state.config.count_rows)?;
        damaged.into_iter().for_each(|key| step.state.report_damage(key));
        if !whole {
            self.count = Some(count);
            return Ok(());
        }
        let Count { claimed, counted, mut left_out, .. } = count;
        let meta = &mut step.state.meta;
        let right = |now: u64, claimed: u64, counted: u64| now.saturating_add(counted).saturating_sub(claimed);
        let now = &mut meta.summary;
        now.digest.0 = now.digest.0.wrapping_sub(claimed.digest.0).wrapping_add(counted.digest.0);
        now.keys = right(now.keys, claimed.keys, counted.keys);
        now.tombstones = right(now.tombstones, claimed.tombstones, counted.tombstones);
        meta.miscounted = false;
        if claimed != counted {
            step.registers.table.forget_size();
        }
        // The other records were replaced in the meantime.
        left_out.retain(|key| matches!(step.registers.get(key), Err(ReadError::Record(_))));
        self.uncounted = left_out;
        Ok(())
    }

    /// Returns whether the recount in progress will not include the record of a damaged key. The record
    /// that replaces it must then be added.
    pub(super) fn leaves_out(&self, step: &Step<'_>, key: &Bytes) -> bool {
        let place = layout::data_key(step.state.namespace, key);
        self.count.as_ref().is_some_and(|count| place >= count.from || count.left_out.contains(key))
    }

    /// Returns whether the last recount has left a damaged key out, and forgets that.
    pub(super) fn take_uncounted(&mut self, key: &Bytes) -> bool {
        self.uncounted.remove(key)
    }
}
