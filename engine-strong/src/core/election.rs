//! Elections. Their timeouts come from the engine's seed, so that a simulation can be repeated, and grow with the distance
//! between the voters.

use std::time::Duration;

use duet_proto::EpochId;
use raft::{
    RawNode, StateRole,
    eraftpb::{Message, MessageType},
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::group::raft_message;
use crate::{
    Config,
    log::{FOUNDED, Log},
};

#[derive(Debug)]
pub(super) struct ElectionTimer {
    rng: ChaCha8Rng,
    /// Raft's term, role and leader when the timeout was last set.
    set_for: (u64, StateRole, u64),
    /// The part of the margin that no tick has been left out for yet.
    owed: Duration,
}

impl ElectionTimer {
    pub(super) fn new(config: &Config, id: EpochId) -> ElectionTimer {
        let mix = (id.namespace.0 << 20 ^ u64::from(id.epoch.0)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ElectionTimer {
            rng: ChaCha8Rng::seed_from_u64(config.seed ^ mix),
            set_for: (u64::MAX, StateRole::Follower, 0),
            owed: Duration::ZERO,
        }
    }

    /// Advances Raft's clock by one tick. raft-rs fixes the range of its timeout, so some ticks count only for heartbeats.
    /// The shortest timeout is then longer by `margin`.
    pub(super) fn tick(&mut self, raw: &mut RawNode<Log>, config: &Config, margin: Duration) {
        // The rest of an earlier, larger margin must not stop the clock.
        self.owed = self.owed.min(config.tick * config.election.start + margin) + margin;
        if let Some(rest) = self.owed.checked_sub(config.tick * config.election.start + margin) {
            self.owed = rest;
            raw.raft.election_elapsed = raw.raft.election_elapsed.saturating_sub(1);
        }
        raw.tick();
        self.update(raw, config);
    }

    /// Replaces the timeout that Raft drew from its own generator. Raft draws whenever its term,
    /// role or leader changes.
    pub(super) fn update(&mut self, raw: &mut RawNode<Log>, config: &Config) {
        let now = (raw.raft.term, raw.raft.state, raw.raft.leader_id);
        if now != self.set_for {
            self.set_for = now;
            self.draw(raw, config);
        }
    }

    /// Sets a new timeout.
    pub(super) fn draw(&mut self, raw: &mut RawNode<Log>, config: &Config) {
        raw.raft.set_randomized_election_timeout(self.rng.random_range(config.election.clone()) as usize);
    }
}

/// Lets a replica stand for election now.
///
/// A pre-vote protects a leader from candidates with a higher term. The first term that a group elects is never higher, so
/// distant voters save that round trip.
pub(super) fn campaign(raw: &mut RawNode<Log>, is_distant: bool) -> raft::Result<()> {
    // raft-rs would let a learner win.
    if !raw.raft.promotable() {
        return Ok(());
    }
    // A candidate is about to get its votes. A new campaign would only delay that.
    if raw.raft.state == StateRole::Candidate {
        if is_distant {
            repeat_requests(raw);
        }
        return Ok(());
    }
    raw.raft.pre_vote = !is_distant || raw.raft.term > FOUNDED.term;
    let result = raw.campaign();
    raw.raft.pre_vote = true;
    result
}

/// Asks for the votes again. A voter may not have had its replica when the first request arrived.
fn repeat_requests(raw: &mut RawNode<Log>) {
    let voters = raw.store().conf.voters.clone();
    let raft = &mut raw.raft;
    let from = raft.id;
    let term = raft.term;
    let index = raft.raft_log.last_index();
    let log_term = raft.raft_log.last_term();
    let request = |to| Message { to, from, term, index, log_term, ..raft_message(MessageType::MsgRequestVote) };
    raft.msgs.extend(voters.into_iter().filter(|voter| *voter != from).map(request));
}
