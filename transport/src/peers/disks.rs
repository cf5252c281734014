//! The positions of the nodes' disks, which show that a disk has gone back in time.
//!
//! A machine may be restored from a snapshot, its storage may lose the last writes, or its disk may
//! confirm writes that a power failure undoes. Such a node has forgotten promises on which the
//! others rely:
//!
//! ```text
//!   {1,2,3}: 1 and 3 store a write, 2 is behind ─ 3 goes back to a snapshot, 1 is cut off
//!   3 votes for 2: the write is lost
//! ```
//!
//! The position of a disk's log rises with every write, and an honest disk never loses a position
//! that was synced. So each node tells its peers how far its log is synced, before every message
//! that may depend on it. A node that starts tells them where its log began this time. If another
//! process of the node had synced more, they refuse the node. They pass on what they know in each
//! greeting, and save it from time to time, so it outlives the restart of all of them.
//!
//! A node that has run on from an old disk soon passes the lost position. So it also tells where each of its earlier starts has ended.

use std::collections::BTreeMap;

use duet_proto::{DiskId, NodeId, Process, limits::NODES};
use serde::{Deserialize, Serialize};

/// Disks of which a node remembers positions. A node that has lost its disk may try several others.
const DISKS: usize = 4 * NODES;

/// A start of a node, and the position at which its log began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beginning {
    pub(super) disk: DiskId,
    pub(super) process: Process,
    pub(super) opened: u64,
    /// Whether the catalog contains this start.
    pub(super) registered: bool,
}

/// The position up to which a process of a node has synced its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub(super) node: NodeId,
    pub(super) disk: DiskId,
    pub(super) process: Process,
    pub(super) synced: u64,
}

/// The known positions. For each disk, the highest position of each of two processes is enough: a
/// process is compared with the others only.
#[derive(Debug, Default)]
pub(super) struct Disks(BTreeMap<(NodeId, DiskId), Vec<(Process, u64)>>);

impl FromIterator<Position> for Disks {
    fn from_iter<I: IntoIterator<Item = Position>>(positions: I) -> Disks {
        let mut disks = Disks::default();
        positions.into_iter().for_each(|position| disks.note(position));
        disks
    }
}

impl Disks {
    /// Records a position.
    pub(super) fn note(&mut self, Position { node, disk, process, synced }: Position) {
        if self.0.len() >= DISKS && !self.0.contains_key(&(node, disk)) {
            return;
        }
        let known = self.0.entry((node, disk)).or_default();
        match known.iter_mut().find(|(of, _)| *of == process) {
            Some((_, before)) => *before = synced.max(*before),
            None => known.push((process, synced)),
        }
        known.sort_by_key(|(_, synced)| std::cmp::Reverse(*synced));
        known.truncate(2);
    }

    /// Returns all known positions, for other nodes.
    pub(super) fn positions(&self) -> Vec<Position> {
        let of = |(&(node, disk), known): (&(NodeId, DiskId), &Vec<(Process, u64)>)| {
            known.clone().into_iter().map(move |(process, synced)| Position { node, disk, process, synced })
        };
        self.0.iter().flat_map(of).collect()
    }

    /// Returns the position that the disk of a node had reached, if this start of the node lacks it.
    ///
    /// Two processes may run from copies of one disk. A registered one is not refused because of a
    /// later start, as otherwise both would end.
    pub(super) fn lost(&self, node: NodeId, start: &Beginning) -> Option<u64> {
        let known = self.0.get(&(node, start.disk))?;
        let others = known.iter().filter(|(process, _)| {
            *process != start.process && (process.boot < start.process.boot || !start.registered)
        });
        others.map(|(_, synced)| *synced).find(|synced| *synced > start.opened)
    }

    /// Returns whether an earlier start of a node has synced more than its disk remembers.
    pub(super) fn contradict(&self, node: NodeId, disk: DiskId, earlier_starts: &[(Process, u64)]) -> bool {
        let mut known = self.0.get(&(node, disk)).into_iter().flatten();
        known.any(|(process, synced)| earlier_starts.iter().any(|(start, ended)| start == process && ended < synced))
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Boot;
    use proptest::prelude::*;

    use super::*;

    const NODE: NodeId = NodeId(3);
    const DISK: DiskId = DiskId(7);

    fn process(boot: u64, word: u64) -> Process {
        Process { boot: Boot(boot), word }
    }

    fn start(process: Process, opened: u64) -> Beginning {
        Beginning { disk: DISK, process, opened, registered: false }
    }

    fn note(disks: &mut Disks, process: Process, synced: u64) {
        disks.note(Position { node: NODE, disk: DISK, process, synced });
    }

    #[test]
    fn a_restored_disk_is_noticed_and_a_restart_is_not() {
        let mut disks = Disks::default();
        note(&mut disks, process(4, 1), 100);
        assert_eq!(disks.lost(NODE, &start(process(5, 2), 100)), None, "all synced data is there");
        assert_eq!(disks.lost(NODE, &start(process(5, 2), 99)), Some(100));
        assert_eq!(disks.lost(NODE, &start(process(2, 2), 50)), Some(100), "a copy that is several starts old");
        assert_eq!(disks.lost(NODE, &start(process(4, 1), 20)), None, "it connects again");
        assert_eq!(disks.lost(NodeId(4), &start(process(5, 2), 0)), None);
        let other = Beginning { disk: DiskId(8), ..start(process(1, 2), 0) };
        assert_eq!(disks.lost(NODE, &other), None, "the catalog knows the disks of the nodes");
    }

    #[test]
    fn a_restored_disk_is_noticed_after_further_starts() {
        let mut disks = Disks::default();
        note(&mut disks, process(4, 1), 100);
        assert!(!disks.contradict(NODE, DISK, &[(process(4, 1), 100), (process(5, 2), 900)]));
        assert!(disks.contradict(NODE, DISK, &[(process(4, 1), 99), (process(5, 2), 900)]));
        assert!(!disks.contradict(NODE, DISK, &[(process(4, 7), 99)]), "the position is that of a refused copy");
    }

    #[test]
    fn of_two_copies_the_registered_one_stays() {
        let mut disks = Disks::default();
        let original = process(5, 1);
        let copy = process(6, 2);
        note(&mut disks, original, 300);
        note(&mut disks, copy, 200);
        let registered = Beginning { registered: true, ..start(original, 100) };
        assert_eq!(disks.lost(NODE, &registered), None);
        assert_eq!(disks.lost(NODE, &start(copy, 150)), Some(300));
    }

    proptest! {
        /// Each start of an honest disk begins at or beyond every synced position, in whatever order
        /// the positions become known.
        #[test]
        fn an_honest_disk_is_never_refused(
            steps in prop::collection::vec((0u64..20, 0u64..20), 1..12),
            order in any::<prop::sample::Index>(),
        ) {
            let mut at = 0;
            let mut told = Vec::new();
            let mut starts = Vec::new();
            for (boot, (synced, unsynced)) in steps.iter().enumerate() {
                let process = process(boot as u64 + 1, 9);
                starts.push(start(process, at));
                at += synced;
                told.push((process, at));
                // A part of the unsynced end may survive.
                at += unsynced / 2;
            }
            let last = starts[starts.len() - 1];
            let count = told.len();
            told.rotate_left(order.index(count));
            let mut disks = Disks::default();
            for (process, synced) in told {
                note(&mut disks, process, synced);
                prop_assert_eq!(disks.lost(NODE, &last), None);
            }
            prop_assert!(disks.positions().len() <= 2);
        }
    }
}
