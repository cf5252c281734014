//! Copies to node 4 that meet elections and pauses, while a writer keeps the log moving.

use raft::eraftpb::MessageType;

use super::*;
use crate::Membership;

const NEW: u32 = 4;
/// The log for absent members. The writer fills it within two seconds.
const KEPT_BYTES: u64 = 32 << 10;

struct BusyCopy {
    script: Script,
    /// The indices of the snapshots that the new replica was offered.
    offered: BTreeSet<u64>,
    /// Whether the new replica gets entries.
    gets_log: bool,
}

impl BusyCopy {
    /// Lets node 1 send a snapshot for eight seconds, which is not enough for all of it.
    fn begin() -> BusyCopy {
        let configure = |config: &mut Config| {
            config.keep_bytes = KEPT_BYTES;
            config.piece_bytes = 4 << 10;
        };
        let mut script = Script { configure, ..Script::new() };
        for id in 1..=3 {
            script.create(id, &[1, 2, 3]);
        }
        script.command(1, |reply| Command::Campaign { id: ID, reply });
        script.run_all(&mut String::new());
        script.fill(200, 100);
        script.run_all(&mut String::new());

        script.create(NEW, &[]);
        let target = Membership { voters: [1, 2, 3, NEW].map(NodeId).into(), ..Membership::default() };
        script.command(1, |reply| Command::SetMembers { id: ID, target, reply });
        let mut copy = BusyCopy { script, offered: BTreeSet::new(), gets_log: true };
        copy.run(8);
        assert_eq!((copy.offered.len(), copy.script.applied(NEW)), (1, 0));
        copy
    }

    /// Returns a copy whose snapshot is installed, and whose log is held back.
    fn catching_up() -> BusyCopy {
        let mut copy = BusyCopy { gets_log: false, ..BusyCopy::begin() };
        copy.run(30);
        assert!(copy.offered.contains(&copy.script.applied(NEW)));
        copy
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 20 {
            self.script.call("put", 3, Op::Write { mutation: Mutation::put("hot", vec![0; 1 << 10]) });
            self.tick();
        }
    }

    /// Delivers the messages of Raft, and one about a snapshot.
    fn tick(&mut self) {
        let script = &mut self.script;
        script.tick();
        for _ in 0..4 {
            script.turn();
            script.net.retain(|(_, to, frame)| *to != NEW || self.gets_log || !has_entries(frame));
            while !script.net.is_empty() {
                script.deliver();
            }
        }
        if let Some(Ok(Bulk::Offer { id })) = script.bulk.front().map(|(.., message)| Bulk::decode(message)) {
            self.offered.insert(id.index);
        }
        script.deliver();
    }

    fn hand_over(&mut self, from: u32, to: u32) {
        self.script.command(from, |reply| Command::Transfer { id: ID, to: NodeId(to), reply });
        self.run(1);
        assert!(self.group(to).is_leader());
    }

    fn group(&self, node: u32) -> &group::Group {
        let Slot::Running(group) = &self.script.nodes[&node].host.groups[&ID] else { panic!("it has failed") };
        group
    }

    /// Lets the copy end, and returns the number of its snapshots.
    fn finish(mut self) -> usize {
        self.gets_log = true;
        self.run(45);
        assert!(self.script.applied(NEW) + 10 > self.script.applied(3), "the copy does not end");
        assert!(self.group(2).copies.is_empty() && self.group(3).copies.is_empty());
        self.offered.len()
    }
}

fn has_entries(frame: &Bytes) -> bool {
    read(frame.clone(), |_| true).unwrap().items.iter().any(|(_, item)| {
        matches!(item, Item::Raft(message) if message.msg_type() == MessageType::MsgAppend && !message.entries.is_empty())
    })
}

#[test]
fn a_former_leader_finishes_its_snapshot() {
    let mut copy = BusyCopy::begin();
    copy.hand_over(1, 2);
    assert_eq!(copy.finish(), 1);
}

#[test]
fn a_leader_that_returns_continues_its_snapshot() {
    let mut copy = BusyCopy::begin();
    copy.hand_over(1, 2);
    copy.hand_over(2, 1);
    assert_eq!(copy.finish(), 1);
}

#[test]
fn a_snapshot_outlasts_a_short_silence_of_its_sender() {
    let mut copy = BusyCopy::begin();
    copy.script.cut.insert(1);
    copy.run(2);
    assert!(copy.group(2).is_leader() || copy.group(3).is_leader());
    copy.script.cut.clear();
    assert_eq!(copy.finish(), 1);
}

#[test]
fn the_next_leader_replaces_a_sender_that_is_gone() {
    let mut copy = BusyCopy::begin();
    copy.script.nodes.remove(&1);
    assert_eq!(copy.finish(), 2);
}

#[test]
fn the_next_leader_has_the_log_for_a_replica_that_catches_up() {
    let mut copy = BusyCopy::catching_up();
    copy.script.nodes.remove(&1);
    copy.run(15);
    assert_eq!(copy.finish(), 1);
}

#[test]
fn a_replica_that_catches_up_may_pause_for_minutes() {
    let mut copy = BusyCopy::catching_up();
    copy.script.cut.insert(NEW);
    copy.script.now += Duration::from_secs(500);
    copy.run(15);
    copy.script.cut.clear();
    assert_eq!(copy.finish(), 1);
}

#[test]
fn all_members_cut_the_log_of_an_abandoned_copy() {
    let mut copy = BusyCopy::catching_up();
    let logs = |copy: &BusyCopy| [1, 2, 3].map(|node| copy.group(node).raw.store().bytes() > 2 * KEPT_BYTES);
    assert_eq!(logs(&copy), [true; 3]);

    copy.script.cut.insert(NEW);
    copy.script.now += snapshot_send::GIVE_UP;
    copy.run(3);
    assert_eq!(logs(&copy), [false; 3]);
}
