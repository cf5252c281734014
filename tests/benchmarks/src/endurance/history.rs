//! The history of one key, which grows while its clients run.

use std::{fs, path::Path, time::Instant};

use anyhow::{Result, bail};
use duet_kit::checker::{self, Key, Operation, Step, Verdict, linearizable};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

/// The only key of a history.
pub(super) const KEY: Key = 0;
/// The number of operations at which a history is full.
const OPERATIONS: usize = 500;
/// The same for unknown outcomes. Each of them can double the time of the checker.
const UNKNOWN_OUTCOMES: usize = 4;

/// The operations on a key that was absent at first.
pub(super) struct History {
    began: Instant,
    recorded: Mutex<checker::History>,
}

impl History {
    pub(super) fn new() -> History {
        History { began: Instant::now(), recorded: Mutex::default() }
    }

    /// Returns the time of an operation, in nanoseconds.
    pub(super) fn now(&self) -> i64 {
        self.began.elapsed().as_nanos() as i64
    }

    /// Adds an operation whose answer has just arrived.
    pub(super) fn answered(&self, client: usize, called: i64, step: Step) {
        self.add(client, called, Some(self.now()), step);
    }

    /// Adds a write that may take effect at any time after its call, or never.
    pub(super) fn unknown(&self, client: usize, called: i64, step: Step) {
        self.add(client, called, None, step);
    }

    fn add(&self, client: usize, called: i64, returned: Option<i64>, step: Step) {
        self.recorded.lock().push(Operation { client: client as u32, called, returned, step, stamp: None });
    }

    pub(super) fn is_full(&self) -> bool {
        let recorded = self.recorded.lock();
        let unknown = recorded.operations().iter().filter(|operation| operation.returned.is_none()).count();
        recorded.operations().len() >= OPERATIONS || unknown >= UNKNOWN_OUTCOMES
    }

    /// Returns whether the history is linearizable. If it is not, `file` gets the operations up to the first wrong answer.
    pub(super) async fn is_linearizable(&self, file: &Path) -> Result<bool> {
        let recorded = self.recorded.lock().clone();
        match spawn_blocking(move || linearizable(&recorded)).await? {
            Verdict::Linearizable => Ok(true),
            Verdict::Broken(operations) => Ok(fs::write(file, operations.join("\n")).map(|()| false)?),
            Verdict::Undecided => bail!("the checker cannot decide on a history"),
        }
    }
}
