//! The bulk of the data: each writer replaces its own keys in a circle.
//!
//! A writer reads each acknowledged value before it replaces the value. So a later write cannot hide a loss.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use tokio::time::sleep;

use super::{
    PATIENCE, insist,
    progress::{Activity, Progress},
    testbed::STRONG,
    way::Way,
};

/// The number of a missing key.
const ABSENT: u64 = 0;

/// Returns the folder with the keys of a writer.
pub(super) fn folder(writer: usize) -> String {
    format!("values/{writer}")
}

pub(super) struct Writer {
    folder: String,
    way: Way,
    puts: Activity,
    gets: Activity,
    /// The number of the latest value or key. Each writer has its own range.
    number: u64,
}

struct Slot {
    key: String,
    /// The last acknowledged value.
    value: u64,
    /// The value of a later put whose outcome is unknown.
    uncertain: Option<u64>,
}

impl Writer {
    pub(super) fn new(id: usize, way: Way, progress: &Arc<Progress>) -> Writer {
        let puts = progress.activity(format!("{way}: puts"));
        let gets = progress.activity(format!("{way}: gets"));
        Writer { folder: folder(id), way, puts, gets, number: id as u64 * 1_000_000_000_000 }
    }

    pub(super) async fn run(mut self, keys: usize, period: Duration) -> Result<()> {
        let may_lag = self.way.namespace().name().as_str() != STRONG;
        let mut slots: VecDeque<Slot> = (0..keys).map(|_| self.new_slot()).collect();
        while self.puts.next_step(period).await {
            self.check(&slots[0], may_lag).await?;
            self.replace(&mut slots[0]).await?;
            slots.rotate_left(1);
        }

        tokio::join!(self.puts.finish(), self.gets.finish());
        for slot in slots.iter().filter(|slot| slot.value != ABSENT) {
            self.check(slot, false).await?;
        }
        Ok(())
    }

    fn new_slot(&mut self) -> Slot {
        self.number += 1;
        // Keys in random order make compactions rewrite their tables.
        let key = format!("{}/{:016x}", self.folder, self.number.reverse_bits());
        Slot { key, value: ABSENT, uncertain: None }
    }

    /// Reads a key. If replicas may lag, the only copy of the value can be on a node that has yet to return.
    async fn check(&mut self, slot: &Slot, may_lag: bool) -> Result<()> {
        let Slot { key, value, uncertain } = slot;
        let began = Instant::now();
        loop {
            let outcome = self.gets.count(self.way.get(key).await);
            let is_late = began.elapsed() > PATIENCE;
            match outcome.map(|found| found.map_or(ABSENT, |found| found.number)) {
                Ok(found) if found == *value || Some(found) == *uncertain => return Ok(()),
                Ok(found) if may_lag && found < *value && !is_late => {}
                Ok(found) => bail!("{}: {key} has the value {found}, but {value} was acknowledged", self.way),
                Err(failure) => ensure!(!is_late, "{}: {key} cannot be read: {failure}", self.way),
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn replace(&mut self, slot: &mut Slot) -> Result<()> {
        // The uncertain put may still arrive and replace a newer value, so its key is given up.
        if slot.uncertain.is_some() {
            insist("a key is deleted", || self.way.namespace().delete(slot.key.clone())).await?;
            *slot = self.new_slot();
        }

        self.number += 1;
        let began = Instant::now();
        let outcome = self.way.put(&slot.key, self.number).await;
        self.puts.record_latency(began.elapsed());
        match self.puts.count(outcome) {
            Ok(()) => slot.value = self.number,
            Err(failure) if failure.unknown => slot.uncertain = Some(self.number),
            Err(_) => {}
        }
        Ok(())
    }
}
