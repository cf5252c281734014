//! Positions of watches in an eventual namespace, for the revisions that its clients know.
//!
//! A revision is only a time, so this node remembers where its feed was at some moments. A client that continues after
//! a revision gets everything since the last of these moments before it. It may get changes again, but never misses one:
//!
//! ```text
//!   changes:     a         b              c
//!   positions:        p1                       p2
//!   an answer:                 d, told 7              a watch from 8 on begins at p1, and repeats b
//! ```
//!
//! An answer may be sent long after its data was read, so its revision is taken before the read. The answer to a watch
//! waits for its changes; it gets a time before the first position that is later than its own.

use std::collections::VecDeque;

use duet_proto::{LocalPlace, WatchCursor};

/// The shortest time between two positions, in milliseconds, and their number: ten minutes in all.
const PAUSE_MS: u64 = 1000;
const POSITIONS: usize = 600;

/// The positions, and the latest time that a client knows. All times are in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    told_ms: u64,
    list: VecDeque<Position>,
}

#[derive(Debug)]
struct Position {
    /// The first time whose answers contain everything up to the position.
    from_ms: u64,
    cursor: WatchCursor,
}

impl Positions {
    /// Returns the time for an answer whose data was not read yet. It never goes back.
    pub(crate) fn issue(&mut self, now_ms: u64) -> u64 {
        self.told_ms = self.told_ms.max(now_ms);
        self.told_ms
    }

    /// Returns the time for an answer of a watch with the changes up to `known`.
    pub(crate) fn issue_known(&mut self, now_ms: u64, known: &WatchCursor) -> u64 {
        let now = self.issue(now_ms);
        let later = |position: &&Position| !is_before(&position.cursor, known);
        self.list.iter().find(later).map_or(now, |position| now.min(position.from_ms - 1))
    }

    /// Returns whether it is time for another position.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.list.back().is_none_or(|last| now_ms.abs_diff(last.from_ms) >= PAUSE_MS)
    }

    /// Adds the present position.
    pub(crate) fn add(&mut self, now_ms: u64, cursor: WatchCursor) {
        if !self.is_due(now_ms) {
            return;
        }
        // Positions of another node or start cannot be compared with this one.
        self.list.retain(|position| is_before(&position.cursor, &cursor));
        // Answers with the same time may have been read before.
        self.told_ms = self.told_ms.max(now_ms) + 1;
        self.list.push_back(Position { from_ms: self.told_ms, cursor });
        if self.list.len() > POSITIONS {
            self.list.pop_front();
        }
    }

    /// Returns a position before everything that a client may lack which knows an answer with this time. `None` if
    /// there is none, or if this node has not told such a time since its start.
    pub(crate) fn after(&self, known_ms: u64) -> Option<WatchCursor> {
        if known_ms > self.told_ms {
            return None;
        }
        self.list.iter().rev().find(|position| position.from_ms <= known_ms).map(|position| position.cursor.clone())
    }
}

/// Returns whether a position certainly has no more changes than another one.
fn is_before(one: &WatchCursor, other: &WatchCursor) -> bool {
    let place = |cursor: &WatchCursor| {
        let LocalPlace { node, boot, sequence } = cursor.local?;
        (sequence != LocalPlace::BOUND).then_some(((node, boot), sequence))
    };
    match (place(one), place(other)) {
        (Some((one_node, one)), Some((other_node, other))) => one_node == other_node && one <= other,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Boot, Epoch, NamespaceId, NodeId, Token, WatchPosition};
    use proptest::prelude::*;

    use super::*;

    fn at(sequence: u64) -> WatchCursor {
        WatchCursor {
            namespace: NamespaceId(1),
            place: WatchPosition::Frontier(Token { epoch: Epoch(1), seen: Vec::new() }),
            local: Some(LocalPlace { node: NodeId(1), boot: Boot(1), sequence }),
            seen: Vec::new(),
            scanned: None,
        }
    }

    fn sequence(cursor: Option<WatchCursor>) -> Option<u64> {
        Some(cursor?.local?.sequence)
    }

    #[test]
    fn a_client_continues_at_the_last_position_before_its_answer() {
        let mut positions = Positions::default();
        positions.add(1000, at(3));
        let known = positions.issue(1500);
        positions.add(2500, at(9));
        assert_eq!(sequence(positions.after(known)), Some(3));
        assert_eq!(sequence(positions.after(3000)), None, "this node has never told that time");
        assert_eq!(sequence(positions.after(900)), None, "a time before the first position");
    }

    #[test]
    fn an_answer_that_was_delayed_does_not_cover_a_later_position() {
        let mut positions = Positions::default();
        positions.add(1000, at(3));
        // A page with the changes up to 5 waits for its client, and meanwhile there is a position after 7.
        positions.add(2500, at(7));
        let known = positions.issue_known(2600, &at(5));
        assert_eq!(sequence(positions.after(known)), Some(3));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Change,
        Wait(i64),
        Remember,
        /// Begins an answer, and later ends one of those that have begun.
        Read,
        Watch,
        Answer(prop::sample::Index),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            3 => Just(Step::Change),
            2 => (-300i64..2000).prop_map(Step::Wait),
            2 => Just(Step::Remember),
            2 => Just(Step::Read),
            2 => Just(Step::Watch),
            3 => any::<prop::sample::Index>().prop_map(Step::Answer),
        ];
        prop::collection::vec(step, 1..80)
    }

    proptest! {
        /// The clock may also go back.
        #[test]
        fn no_client_misses_a_change(steps in steps()) {
            let mut positions = Positions::default();
            let mut now = 10_000i64;
            let mut changes = 0;
            let mut under_way: Vec<(Option<u64>, u64)> = Vec::new();
            let mut known: Vec<(u64, u64)> = Vec::new();
            for step in steps {
                let clock = now.cast_unsigned();
                match step {
                    Step::Change => changes += 1,
                    Step::Wait(ms) => now = (now + ms).max(1),
                    Step::Remember => positions.add(clock, at(changes)),
                    Step::Read => under_way.push((Some(positions.issue(clock)), changes)),
                    Step::Watch => under_way.push((None, changes)),
                    Step::Answer(index) if !under_way.is_empty() => {
                        let (told, read) = under_way.remove(index.index(under_way.len()));
                        known.push((told.unwrap_or_else(|| positions.issue_known(clock, &at(read))), read));
                    }
                    Step::Answer(_) => {}
                }
                for (told, read) in &known {
                    if let Some(begin) = sequence(positions.after(*told)) {
                        prop_assert!(begin <= *read, "a client that knew {read} changes continues after {begin}");
                    }
                }
            }
        }
    }
}
