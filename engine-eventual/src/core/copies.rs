//! The answers to writes, while they wait until enough members have synced them.

use std::collections::BTreeMap;

use duet_proto::{Answer, Error, Hlc, NodeId, Stamp, planted_bug};

use super::{State, Step, Ticket, second_copy::SecondCopy};

/// The copies that a write needs beyond those of its namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Copies {
    /// No more.
    OfNamespace,
    /// A second one, unless the replica is alone.
    Auto,
    /// This number.
    Asked(u32),
}

impl Copies {
    /// Returns the number without which the write fails.
    fn least(self) -> u32 {
        if let Copies::Asked(copies) = self { copies } else { 1 }
    }
}

/// A write that waits for copies.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) answer: Answer,
    /// The last own write that the answer vouches for.
    pub(super) own: Hlc,
    /// The receipts of additions that the request has repeated. The answer vouches for them, too.
    pub(super) repeated: Vec<Stamp>,
    pub(super) copies: Copies,
    pub(super) deadline_ms: u64,
}

/// The writes that wait for copies.
#[derive(Debug, Default)]
pub(super) struct WaitingWrites {
    /// The writes that need the same number of copies, by their time. A member that has a write also has all earlier
    /// ones, so only the first of each queue must be checked.
    queues: BTreeMap<Copies, BTreeMap<(Hlc, Ticket), Waiting>>,
    /// The writes that depend on other origins.
    repeating: BTreeMap<(Hlc, Ticket), Waiting>,
    /// None of them times out before this time.
    until_ms: u64,
    pub(super) second_copy: SecondCopy,
}

impl WaitingWrites {
    pub(super) fn add(&mut self, ticket: Ticket, write: Waiting) {
        self.until_ms = self.until_ms.min(write.deadline_ms);
        let queue = if write.repeated.is_empty() {
            self.queues.entry(write.copies).or_default()
        } else {
            &mut self.repeating
        };
        queue.insert((write.own, ticket), write);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.repeating.is_empty() && self.queues.values().all(BTreeMap::is_empty)
    }

    /// Returns whether a write waits for more copies than the namespace has.
    pub(super) fn asks_for_copies(&self) -> bool {
        !self.repeating.is_empty() || self.queues.range(Copies::Auto..).any(|(_, queue)| !queue.is_empty())
    }

    fn has_auto(&self) -> bool {
        self.queues.get(&Copies::Auto).is_some_and(|queue| !queue.is_empty())
            || self.repeating.values().any(|write| write.copies == Copies::Auto)
    }

    /// Ends all waits, and returns the answers of the writes for which so many copies suffice.
    pub(super) fn acknowledge_all(&mut self, copies: u32) -> Vec<(Ticket, Answer)> {
        let WaitingWrites { queues, repeating, .. } = std::mem::take(self);
        let all = queues.into_values().flatten().chain(repeating);
        all.filter(|(_, write)| write.copies.least() <= copies)
            .map(|((_, ticket), write)| (ticket, write.answer))
            .collect()
    }

    /// Answers the writes that enough members have synced, and those that have timed out. `written` is the time of the last own write.
    pub(super) fn answer(&mut self, step: &mut Step<'_>, written: Hlc) {
        self.second_copy.update(step, written, self.has_auto());
        let state = &*step.state;
        let answers = &mut step.effects.answers;
        let auto = if self.second_copy.is_alone() { 1 } else { state.meta.members.nodes.len().clamp(1, 2) as u32 };
        let need = |write: &Waiting| {
            let own = if write.copies == Copies::Auto { auto } else { write.copies.least() };
            own.max(state.meta.members.copies).max(1)
        };
        let is_held = |write: &Waiting| holders(state, write).nth(need(write) as usize - 1).is_some();
        for queue in self.queues.values_mut() {
            while let Some(first) = queue.first_entry().filter(|first| is_held(first.get())) {
                answers.push((first.key().1, Ok(first.remove().answer)));
            }
        }
        answers.extend(
            self.repeating
                .extract_if(.., |_, write| is_held(write))
                .map(|((_, ticket), write)| (ticket, Ok(write.answer))),
        );
        if step.cx.now_ms < self.until_ms {
            return;
        }
        self.until_ms = u64::MAX;
        for queue in self.queues.values_mut().chain([&mut self.repeating]) {
            for ((_, ticket), write) in queue.extract_if(.., |_, write| step.cx.now_ms >= write.deadline_ms) {
                answers.push((
                    ticket,
                    Err(Error::NotEnoughCopies { have: holders(state, &write).count() as u32, need: need(&write) }),
                ));
            }
            self.until_ms = queue.values().map(|write| write.deadline_ms).fold(self.until_ms, u64::min);
        }
    }
}

/// Returns the members that have a write, beginning with this one. Only members of the same version count (rule 8).
fn holders(state: &State, write: &Waiting) -> impl Iterator<Item = NodeId> {
    let me = state.config.node;
    let members = &state.meta.members;
    let mut any_version = false;
    planted_bug!(state.config, CopiesOfAnyVersion, any_version = true);
    let peers = state
        .peers
        .iter()
        .filter(move |(node, peer)| any_version || members.nodes.contains(node) && peer.version == members.version);
    let own = members.nodes.contains(&me).then_some((me, &state.meta.frontier));
    own.into_iter()
        .chain(peers.map(|(node, peer)| (*node, &peer.frontier)))
        .filter(move |(_, frontier)| {
            frontier.get(me) >= write.own && write.repeated.iter().all(|stamp| frontier.includes(*stamp))
        })
        .map(|(node, _)| node)
}
