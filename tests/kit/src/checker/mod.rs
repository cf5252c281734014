//! Histories of operations, and their rules.
//!
//! Each value in a workload is unique, so a read identifies the write that it saw. An operation
//! with an unknown outcome never returns: it may take effect at any time after its call, or at the
//! very end, where no client sees it.

pub mod epochs;
pub mod eventual;
mod linearizable;
mod stamps;

use std::collections::BTreeMap;

use duet_proto::Stamp;

pub use linearizable::{Verdict, linearizable};
pub use stamps::stamps_rise;

/// A key of a workload.
pub type Key = u16;
/// A unique value of a workload.
pub type Value = u64;

/// A condition on the value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expected {
    /// The key has this value.
    Value(Value),
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
}

/// One atomic step: it compares, makes one of two lists of changes, and then reads.
///
/// A get has only reads, and a put only `then`. A compare-and-set has one compare and one change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// `then` is carried out if all of these hold.
    pub compares: Vec<(Key, Expected)>,
    /// The changes if all compares hold.
    pub then: Vec<(Key, Option<Value>)>,
    /// The changes if a compare fails.
    pub otherwise: Vec<(Key, Option<Value>)>,
    /// Whether the compares held, if that is known.
    pub held: Option<bool>,
    /// The values that were read after the changes.
    pub reads: Vec<(Key, Option<Value>)>,
}

/// An operation of a history.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client.
    pub client: u32,
    /// The time of the request, in any unit that rises.
    pub called: i64,
    /// The time of the answer. `None` if the outcome is unknown.
    pub returned: Option<i64>,
    /// The request and its result.
    pub step: Step,
    /// The written version, if the answer contained it.
    pub stamp: Option<Stamp>,
}

/// The operations of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
}

impl History {
    /// Adds an operation. The order does not matter.
    pub fn push(&mut self, operation: Operation) {
        self.operations.push(operation);
    }

    /// Returns the operations in the order in which they were added.
    #[must_use]
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the operations in groups that have no key in common. Each group can be checked alone
    /// (Herlihy and Wing, "Linearizability", TOPLAS 1990, section 3: locality).
    #[must_use]
    pub fn groups(&self) -> Vec<Vec<&Operation>> {
        let mut parent: BTreeMap<Key, Key> = BTreeMap::new();
        for operation in &self.operations {
            let keys = operation.step.keys();
            for pair in keys.windows(2) {
                let (a, b) = (root(&mut parent, pair[0]), root(&mut parent, pair[1]));
                parent.insert(a.max(b), a.min(b));
            }
        }
        let mut groups: BTreeMap<Key, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            if let Some(key) = operation.step.keys().first() {
                groups.entry(root(&mut parent, *key)).or_default().push(operation);
            }
        }
        groups.into_values().collect()
    }
}

fn root(parent: &mut BTreeMap<Key, Key>, key: Key) -> Key {
    let mut at = key;
    while let Some(up) = parent.get(&at).copied().filter(|up| *up != at) {
        at = up;
    }
    parent.insert(key, at);
    at
}

impl Step {
    /// Returns a read.
    #[must_use]
    pub fn read(key: Key, value: Option<Value>) -> Step {
        Step { reads: vec![(key, value)], ..Step::default() }
    }

    /// Returns a write, or a delete if there is no value.
    #[must_use]
    pub fn write(key: Key, value: Option<Value>) -> Step {
        Step { then: vec![(key, value)], ..Step::default() }
    }

    /// Returns a compare-and-set.
    #[must_use]
    pub fn compare_and_set(key: Key, expected: Expected, value: Option<Value>, held: Option<bool>) -> Step {
        Step { compares: vec![(key, expected)], then: vec![(key, value)], held, ..Step::default() }
    }

    /// Returns the values that the step may write.
    fn values(&self) -> impl Iterator<Item = Value> + '_ {
        self.then.iter().chain(&self.otherwise).filter_map(|(_, value)| *value)
    }

    /// Returns the values that the step has found: those that it read, and those that it
    /// successfully compared with.
    fn sees(&self) -> impl Iterator<Item = Value> + '_ {
        let compared =
            self.compares.iter().filter(|_| self.held == Some(true)).filter_map(|(_, expected)| match expected {
                Expected::Value(value) => Some(*value),
                Expected::Absent | Expected::Present => None,
            });
        self.reads.iter().filter_map(|(_, value)| *value).chain(compared)
    }

    /// Returns whether the step may delete a key.
    fn deletes(&self) -> bool {
        self.then.iter().chain(&self.otherwise).any(|(_, value)| value.is_none())
    }

    fn keys(&self) -> Vec<Key> {
        let changes = self.then.iter().chain(&self.otherwise).chain(&self.reads).map(|(key, _)| *key);
        self.compares.iter().map(|(key, _)| *key).chain(changes).collect()
    }
}
