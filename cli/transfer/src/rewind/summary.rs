//! What a rewind tells its user.

use duet_command::{entries::Row, output::say};
use duet_proto::{NamespaceName, readable::count};
use duet_report::text::escape;
use serde::{Deserialize, Serialize};

use super::change::Change;
use crate::records::Name;

/// The length of the lists in the result. Standard error names all keys that were left.
const LISTED: usize = 100;

/// Numbers of plain values and elements.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) restored: u64,
    pub(super) reverted: u64,
    pub(super) removed: u64,
    pub(super) left: u64,
    pub(super) leased: u64,
    pub(super) expired: u64,
}

impl Counts {
    pub(super) fn changes(&self) -> u64 {
        self.restored + self.reverted + self.removed
    }
}

/// The result of a rewind, or its plan.
#[derive(Default, Serialize)]
pub(super) struct Summary {
    pub(super) plan: bool,
    pub(super) from_revision: u64,
    pub(super) to_revision: u64,
    #[serde(flatten)]
    pub(super) counts: Counts,
    /// The first changes of a plan.
    pub(super) changes: Vec<Listed>,
    pub(super) left_keys: Vec<Row>,
    /// The command that undoes the rewind.
    pub(super) undo: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Listed {
    change: &'static str,
    #[serde(flatten)]
    name: Row,
}

impl Summary {
    pub(super) fn add(&mut self, change: &Change) {
        let (verb, count) = match (&change.from, &change.to) {
            (None, _) => ("restore", &mut self.counts.restored),
            (_, None) => ("remove", &mut self.counts.removed),
            _ => ("revert", &mut self.counts.reverted),
        };
        *count += 1;
        if self.plan && self.changes.len() < LISTED {
            self.changes.push(Listed { change: verb, name: row(change) });
        }
    }

    pub(super) fn leave(&mut self, change: &Change, why: &str) {
        let name = row(change);
        say(format!("left {}: {why}", label(&name)));
        self.counts.left += 1;
        if self.left_keys.len() < LISTED {
            self.left_keys.push(name);
        }
    }

    pub(super) fn text(&self, namespace: &NamespaceName) -> String {
        let Summary { plan, from_revision, to_revision, counts, changes, undo, .. } = self;
        let mut lines = Vec::from_iter(changes.iter().map(|it| format!("{:8} {}", it.change, label(&it.name))));
        if *plan && counts.changes() > LISTED as u64 {
            lines.push(format!("and {} more", count(counts.changes() - LISTED as u64)));
        }

        let verb = if *plan { "would rewind" } else { "rewound" };
        lines
            .push(format!("{verb} {namespace} from revision {from_revision} to the data of revision {to_revision}:"));
        let numbers = [
            (counts.restored, "restored after a delete"),
            (counts.reverted, "reverted to the earlier value"),
            (counts.removed, "removed, because they did not exist then"),
            (counts.left, "left as they are"),
            (counts.leased, "skipped, because they have a lease"),
            (counts.expired, "skipped, because the earlier value has expired"),
        ];
        for (number, fate) in numbers.into_iter().filter(|(number, _)| *number > 0) {
            lines.push(format!("  {} {fate}", count(number)));
        }
        if counts.changes() == 0 {
            lines.push("  no changes".into());
        }
        lines.extend(undo.iter().map(|command| format!("to undo it: {command}")));
        lines.join("\n")
    }
}

fn row(change: &Change) -> Row {
    match change.name.clone() {
        Name::Key(key) => Row::new(key, None, None),
        Name::Element(element) => Row::element(element, None, None),
    }
}

fn label(row: &Row) -> String {
    Vec::from_iter([escape(&row.key.0)].into_iter().chain(row.cells())).join("\t")
}
