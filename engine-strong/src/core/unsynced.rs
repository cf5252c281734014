//! The parts of a group's state that are not durable yet.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// The number of finished writes whose time is remembered.
const REMEMBERED: usize = 16;

/// The `Ready`s of Raft that wait for the disk. A ticket names the write of one step.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    readies: VecDeque<Waiting>,
    /// The end and the duration of finished writes. Each took longer than all later ones.
    slowest: VecDeque<(Instant, Duration)>,
    /// The write that makes the current term and vote durable.
    vote: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    ticket: u64,
    /// The number of the `Ready`.
    ready: u64,
    since: Instant,
}

impl Unsynced {
    pub(super) fn is_empty(&self) -> bool {
        self.readies.is_empty()
    }

    /// Adds a `Ready` that is written with `ticket`.
    pub(super) fn add(&mut self, ticket: u64, ready: u64, now: Instant) {
        self.readies.push_back(Waiting { ticket, ready, since: now });
    }

    /// Adds a `Ready` that writes nothing. It counts as durable when the ones before it are.
    /// Returns false if they already are.
    pub(super) fn follow(&mut self, ready: u64) -> bool {
        let Some(&last) = self.readies.back() else { return false };
        self.readies.push_back(Waiting { ready, ..last });
        true
    }

    /// The term or the vote changes with the write `ticket`.
    pub(super) fn add_vote(&mut self, ticket: u64) {
        self.vote = Some(ticket);
    }

    /// Returns the write for which a message must wait. If the term and the vote are not durable,
    /// all messages wait. `promises`: the message promises that this node has stored something.
    pub(super) fn blocks(&self, promises: bool) -> Option<u64> {
        self.last().filter(|_| promises || self.vote.is_some())
    }

    /// Removes everything up to the write `ticket`. Returns the last `Ready` that is durable now.
    pub(super) fn durable(&mut self, ticket: u64, now: Instant) -> Option<u64> {
        let mut last = None;
        while let Some(waiting) = self.readies.pop_front_if(|waiting| waiting.ticket <= ticket) {
            self.remember(now, now - waiting.since);
            last = Some(waiting.ready);
        }
        self.vote = self.vote.filter(|vote| *vote > ticket);
        last
    }

    /// Returns the longest time between `since` and `now` for which the group has waited for one write.
    pub(super) fn longest_wait(&self, since: Instant, now: Instant) -> Duration {
        let under_way = self.readies.front().map(|waiting| (now, now - waiting.since));
        let finished = self.slowest.iter().rev().copied().take_while(|(end, _)| *end > since);
        finished.chain(under_way).map(|(end, took)| took.min(end - since)).max().unwrap_or_default()
    }

    fn remember(&mut self, end: Instant, took: Duration) {
        while self.slowest.pop_back_if(|(_, earlier)| *earlier <= took).is_some() {}
        // Writes that share a sync end together, and the first one has waited longest.
        if self.slowest.back().is_some_and(|(last, _)| *last == end) {
            return;
        }
        if self.slowest.len() == REMEMBERED {
            self.slowest.pop_front();
        }
        self.slowest.push_back((end, took));
    }

    fn last(&self) -> Option<u64> {
        self.readies.back().map(|waiting| waiting.ticket)
    }
}
