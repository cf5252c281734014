//! Followers that are far behind: what the leader sends to them, and how long it waits for them.

use duet_proto::limits::PEER_FRAME;

use super::{super::wire::Bulk, *};

/// The capacity of the transport's queue for a peer.
const LANE: usize = 8 << 20;
const MIB: usize = 1 << 20;

impl Script {
    /// Writes `count` values at the same time.
    pub(super) fn fill(&mut self, count: usize, size: usize) {
        for n in 0..count {
            let mutation = Mutation::put(format!("k{n}"), vec![b'x'; size]);
            self.call("put", 1, Op::Write { mutation });
        }
    }

    /// Adds a node to the group, whose only member is node 1.
    fn join(&mut self, id: u32) {
        self.create(id, &[]);
        let voters: BTreeSet<_> = [1, id].map(NodeId).into();
        self.command(1, |reply| Command::SetMembers {
            id: ID,
            target: crate::Membership { voters, ..Default::default() },
            reply,
        });
    }

    /// Lets every node take two steps without any delivery.
    pub(super) fn turn(&mut self) {
        for id in self.ids() {
            self.step(id, &mut String::new());
            while self.persist(id, &mut String::new()) {}
            self.step(id, &mut String::new());
        }
    }

    pub(super) fn applied(&mut self, id: u32) -> u64 {
        let host = &mut self.nodes.get_mut(&id).unwrap().host;
        host.statuses(self.now).first().map_or(0, |status| status.applied)
    }

    /// Repeats until node 3 has all entries of node 1. Returns the bytes that were sent to it.
    pub(super) fn catch_up(&mut self, turns: usize) -> usize {
        let mut sent = 0;
        for _ in 0..turns {
            self.turn();
            let frames = self.net.iter().filter(|(_, to, _)| *to == 3).map(|(_, _, frame)| frame.len());
            assert!(frames.clone().all(|size| size <= PEER_FRAME), "a frame is lost");
            let at_once: usize = frames.sum();
            assert!(at_once <= LANE, "{at_once} bytes at once");
            sent += at_once;
            // Advance the time only when no message is on its way.
            if self.net.is_empty() {
                self.tick();
            }
            while self.deliver() {}
            if self.applied(1) == self.applied(3) {
                return sent;
            }
        }
        panic!("{} of {} after {turns} turns", self.applied(3), self.applied(1));
    }
}

pub(super) fn led_by_one() -> Script {
    led_by_one_with(|_| ())
}

pub(super) fn led_by_one_with(configure: fn(&mut Config)) -> Script {
    let mut script = Script { configure, ..Script::new() };
    for id in 1..=3 {
        script.create(id, &[1, 2, 3]);
    }
    script.run_all(&mut String::new());
    script.command(1, |reply| Command::Campaign { id: ID, reply });
    script.run_all(&mut String::new());
    script
}

#[test]
fn a_follower_that_was_away_gets_no_more_at_once_than_its_lane_takes() {
    let mut script = led_by_one();
    script.cut.insert(3);
    for _ in 0..4 {
        script.fill(10, MIB);
        script.run_all(&mut String::new());
    }
    script.cut.clear();
    script.tick();
    let sent = script.catch_up(60);
    assert!(sent < 44 * MIB, "{sent} bytes for 40 MiB");
}

/// Node 3 has missed 20 MiB of values of 4 KiB.
fn far_behind(configure: fn(&mut Config)) -> Script {
    let mut script = led_by_one_with(configure);
    script.cut.insert(3);
    for _ in 0..20 {
        script.fill(256, 4 << 10);
        script.run_all(&mut String::new());
    }
    script.cut.clear();
    script.tick();
    script
}

#[test]
fn a_follower_that_catches_up_applies_little_in_each_step() {
    let mut script = far_behind(|_| ());
    while script.missing_entries() > 300 {
        script.turn();
        while script.deliver() {}
        script.tick();
    }

    let mut applied_by_step = Vec::new();
    while script.applied(3) < script.applied(1) {
        assert!(applied_by_step.len() < 1000, "it waits for a tick");
        let before = script.applied(3);
        for id in [1, 3] {
            script.step(id, &mut String::new());
            script.persist(id, &mut String::new());
        }
        while script.deliver() {}
        applied_by_step.push(script.applied(3) - before);
    }

    // An entry has about 64 KiB. The last appends find no further ones behind them.
    applied_by_step.sort_unstable();
    assert!(applied_by_step[applied_by_step.len() * 9 / 10] <= 2, "{applied_by_step:?}");
    assert!(applied_by_step.last() <= Some(&7), "{applied_by_step:?}");
}

#[test]
fn a_follower_without_room_for_early_appends_gets_each_only_once() {
    let sent = far_behind(|config| config.tails_bytes = 2 * MIB).catch_up(200);
    assert!(sent < 23 * MIB, "{sent} bytes for 20 MiB");
}

/// A group has 16 MiB, and keeps only 256 KiB of log in any case. In a rolling restart, node 3 has missed so many writes of 128 KiB.
pub(super) fn absent_from_large_group(missed: usize) -> Script {
    let mut script = led_by_one_with(|config| config.keep_bytes = 256 << 10);
    script.fill(16, MIB);
    script.catch_up(60);
    script.tick();
    script.run_all(&mut String::new());

    for id in [1, 2] {
        let store = script.nodes.remove(&id).unwrap().store;
        script.boot(id, store, 2);
    }
    script.cut.insert(3);
    script.command(1, |reply| Command::Campaign { id: ID, reply });
    script.run_all(&mut String::new());
    script.tick();

    for _ in 0..missed {
        script.fill(1, 128 << 10);
        // The leader then counts node 3 as absent.
        for _ in 0..100 {
            script.tick();
            script.run_all(&mut String::new());
        }
    }
    script.cut.clear();
    script.tick();
    script
}

#[test]
fn a_log_of_an_eighth_of_the_data_spares_an_absent_follower_a_snapshot() {
    let snapshots_after = |missed| {
        let mut script = absent_from_large_group(missed);
        script.catch_up(200);
        script.nodes[&1].host.metrics.snapshots_sent
    };
    assert_eq!([12, 18].map(snapshots_after), [0, 1]);
}

#[test]
fn much_that_is_written_at_once_is_not_sent_at_once() {
    let mut script = led_by_one();
    script.fill(40, MIB);
    let sent = script.catch_up(60);
    assert!(sent < 44 * MIB, "{sent} bytes for 40 MiB");
}

/// Node 1 has this many values of 1 MiB, and node 2 joins its group.
fn joined_by_two(values: usize) -> Script {
    let mut script = Script::new();
    script.create(1, &[1]);
    script.run_all(&mut String::new());
    for _ in 0..values / 10 {
        script.fill(10, MIB);
        script.run_all(&mut String::new());
    }
    script.join(2);
    script
}

#[test]
fn messages_to_a_failed_follower_are_not_awaited() {
    let mut script = led_by_one();
    script.cut.insert(3);
    for _ in 0..100 {
        script.fill(1, MIB / 4);
        script.run_all(&mut String::new());
    }
    for _ in 0..20 {
        script.tick();
        script.run_all(&mut String::new());
    }
    script.cut.clear();
    let back = script.now;
    while script.applied(1) != script.applied(3) {
        assert!(script.now - back < Duration::from_secs(2), "{} are there", script.applied(3));
        script.tick();
        script.run_all(&mut String::new());
    }
}

/// The sender offers a snapshot before the receiver has started.
#[test]
fn an_offer_that_is_lost_is_made_again() {
    let mut script = joined_by_two(10);
    while script.bulk.is_empty() {
        script.turn();
        while !script.net.is_empty() {
            script.deliver();
        }
        script.tick();
    }
    script.bulk.clear();
    let lost = script.now;
    while script.applied(1) != script.applied(2) {
        assert!(script.now - lost < Duration::from_secs(3), "it is waited for as if it had arrived");
        script.turn();
        while script.deliver() {}
        script.tick();
    }
}

#[test]
fn a_receiver_that_has_restarted_asks_for_the_rest() {
    let mut script = joined_by_two(30);
    while script.nodes[&2].store.stats().written_bytes < 10 << 20 {
        script.turn();
        while script.deliver() {}
        script.tick();
    }

    let store = script.nodes.remove(&2).unwrap().store;
    script.run_all(&mut String::new());
    script.boot(2, store, 2);

    let restarted = script.now;
    while script.applied(1) != script.applied(2) {
        assert!(script.now - restarted < Duration::from_secs(3), "it waits for another offer");
        script.run_all(&mut String::new());
        script.tick();
    }
}

/// Each chunk takes longer than the receiver's first timeout.
#[test]
fn a_snapshot_gets_through_a_slow_link() {
    let mut script = joined_by_two(30);
    let begun = script.now;
    let mut free = script.now;
    while script.applied(1) != script.applied(2) {
        assert!(script.now - begun < Duration::from_secs(120), "copies of pieces fill the link");
        script.turn();
        while !script.net.is_empty() {
            script.deliver();
        }
        // Messages of the receiver are small and pass the link at once.
        let (mut words, pieces): (VecDeque<_>, _) = script.bulk.drain(..).partition(|(from, ..)| *from == 2);
        words.extend(pieces);
        script.bulk = words;
        while script.bulk.front().is_some_and(|(from, ..)| *from == 2 || free <= script.now) {
            if script.bulk.front().is_some_and(|(from, ..)| *from == 1) {
                free = script.now + Duration::from_millis(1500);
            }
            script.deliver();
        }
        script.tick();
    }
    let sent = script.nodes[&1].host.metrics.snapshots_sent;
    assert_eq!(sent, 1);
}

/// The installation takes longer than the sender waits for a silent receiver.
#[test]
fn the_sender_waits_for_the_installation_of_a_large_snapshot() {
    let mut script = joined_by_two(60);
    for _ in 0..200 {
        script.turn();
        if script.bulk.is_empty() {
            script.now += Duration::from_secs(1);
            script.tick();
        }
        while script.deliver() {}
        if script.applied(1) == script.applied(2) {
            break;
        }
    }
    script.run_all(&mut String::new());
    let sent = script.nodes[&1].host.metrics.snapshots_sent;
    assert_eq!((script.applied(2), sent), (script.applied(1), 1));
}

/// Runs for a time, and returns what node 1 then reports of node 2: whether it receives a snapshot, and whether the
/// transfer advances. `link` may replace or drop each message about a snapshot.
fn transfer_after(script: &mut Script, seconds: u64, mut link: impl FnMut(Bulk) -> Option<Bulk>) -> (bool, bool) {
    let end = script.now + Duration::from_secs(seconds);
    while script.now < end {
        script.turn();
        script.bulk.retain_mut(|(_, _, message)| {
            link(Bulk::decode(message).unwrap()).map(|other| *message = other.encode()).is_some()
        });
        while script.deliver() {}
        script.tick();
    }
    let member = script.nodes.get_mut(&1).unwrap().host.statuses(script.now)[0].members[0];
    (member.snapshot, member.active)
}

#[test]
fn a_transfer_without_progress_is_reported_until_it_advances() {
    let lose_chunks = |message| Some(message).filter(|message| !matches!(message, Bulk::Chunk { .. }));
    // Each transfer gets beyond its first request, and fails at the same place.
    let refuse_later_chunks = |message| match message {
        Bulk::Want { id, point, .. } if point.number > 8 => Some(Bulk::Stop { id }),
        other => Some(other),
    };
    for link in [lose_chunks, refuse_later_chunks] {
        let mut script = Script::new();
        script.create(1, &[1]);
        script.run_all(&mut String::new());
        script.fill(40, 100);
        script.run_all(&mut String::new());
        script.join(2);
        assert!(transfer_after(&mut script, 50, link).1, "it is too early for an alarm");
        assert_eq!(transfer_after(&mut script, 20, link), (true, false));
        assert_eq!(transfer_after(&mut script, 30, Some), (false, true));
        assert_eq!(script.applied(2), script.applied(1));
    }
}

#[test]
fn answers_to_heartbeats_do_not_send_more_entries_over_a_slow_link() {
    let mut script = led_by_one();
    script.fill(20, MIB);
    let mut sent = 0;
    let has_append = |frame: &Bytes| {
        let items = crate::core::wire::read(frame.clone(), |_| true).unwrap().items;
        items.iter().any(|(_, item)| matches!(item, crate::core::wire::Item::Raft(message) if message.msg_type() == raft::eraftpb::MessageType::MsgAppend))
    };
    for _ in 0..100 {
        script.turn();
        // Heartbeats reach node 3, and its appends are still on their way.
        script.net.retain(|(_, to, frame)| {
            let is_slow = *to == 3 && has_append(frame);
            sent += if is_slow { frame.len() } else { 0 };
            !is_slow
        });
        while script.deliver() {}
        script.tick();
    }
    assert!((MIB..LANE).contains(&sent), "{sent}");
    // In fact they are lost.
    script.catch_up(200);
}

impl Script {
    /// Returns the answer that a put through a node gets before any step.
    fn immediate_answer(&mut self, at: u32) -> String {
        self.waiting.clear();
        self.call("put", at, Op::Write { mutation: Mutation::put("k", "v") });
        let mut answer = String::new();
        self.answers(&mut answer);
        answer
    }
}

#[test]
fn a_follower_that_is_far_behind_leaves_writes_to_the_others() {
    let mut script = far_behind(|_| ());
    while script.missing_entries() >= 320 {
        script.turn();
        while script.deliver() {}
        script.tick();
    }
    assert!(script.immediate_answer(3).contains("its replica of n is still catching up"));

    script.catch_up(200);
    assert_eq!(script.immediate_answer(3), "");
}

#[test]
fn a_follower_that_receives_a_snapshot_refuses_writes_until_it_loses_the_quorum() {
    let mut script = absent_from_large_group(18);
    let has_asked = |script: &Script| script.bulk.iter().any(|(from, ..)| *from == 3);
    let returned = script.now;
    while !has_asked(&script) {
        assert!(script.now - returned < Duration::from_secs(5), "it gets no snapshot");
        while script.deliver() {}
        script.tick();
        script.turn();
    }
    assert!(script.immediate_answer(3).contains("its replica of n is still catching up"));

    script.cut.insert(3);
    for _ in 0..100 {
        script.tick();
        script.run_all(&mut String::new());
    }
    assert_eq!(script.immediate_answer(3), "", "it ends with NoQuorum, so that it can be deferred");
}
