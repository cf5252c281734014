//! The conflicts in the report. They are the price of eventual mode, and no fault of the cluster.

use duet_proto::{NamespaceName, limits, readable::counted};

use super::Report;
use crate::text::some_of;

impl Report {
    /// Adds the lengths of the members' lists.
    pub fn add_conflicts(&mut self, counts: impl Iterator<Item = (NamespaceName, u64)>) {
        for (name, count) in counts.filter(|(_, count)| *count > 0) {
            let known = self.conflicts.entry(name.to_string()).or_default();
            *known = count.max(*known);
        }
        if let names @ [first, ..] = &Vec::from_iter(self.conflicts.keys())[..] {
            let mut all = counted(self.conflicts.values().sum(), "conflict");
            // A full list drops its oldest conflicts.
            if self.conflicts.values().any(|count| *count >= limits::CONFLICTS as u64) {
                all += " or more";
            }
            self.notes.push(format!(
                "{all} in {}; to see the writes that have lost, run: duet conflicts {first}",
                some_of(names)
            ));
        }
    }
}
