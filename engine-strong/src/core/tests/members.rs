//! Elections during a change of the members.

use super::*;

impl Script {
    fn voters(&self, id: u32) -> BTreeSet<NodeId> {
        match self.nodes[&id].host.groups.get(&ID) {
            Some(Slot::Running(group)) if group.conf().voters_outgoing.is_empty() => {
                super::super::members::all(group.conf()).collect()
            }
            _ => BTreeSet::new(),
        }
    }

    /// Nodes 4 and 5 replace 2 and 3. Node 2 acts in one of `pace` turns, and loses its power after
    /// `writes` of its writes. Returns whether it made that many.
    fn replace(&mut self, pace: u64, writes: usize) -> bool {
        let after: BTreeSet<_> = [1, 4, 5].map(NodeId).into();
        let mut seen = 0;
        for turn in 0..400 {
            let voters = after.clone();
            self.command(1, |reply| Command::SetMembers {
                id: ID,
                target: crate::Membership { voters, ..Default::default() },
                reply,
            });
            for id in self.ids().into_iter().filter(|id| *id != 2 || turn % pace == 0) {
                self.step(id, &mut String::new());
                while self.persist(id, &mut String::new()) {
                    seen += usize::from(id == 2);
                    if id == 2 && seen == writes {
                        let node = self.nodes.remove(&2).unwrap();
                        self.boot(2, node.store.crash(turn), node.boot + 1);
                        self.cut.insert(2);
                    }
                }
            }
            // Advance the time only when no message is on its way.
            if self.net.is_empty() {
                self.tick();
            }
            while self.deliver() {}
            if self.voters(1) == after {
                return seen >= writes;
            }
        }
        panic!("{:?} after all", self.voters(1));
    }
}

/// With the members before the first change, node 2 would need only one vote of a removed member.
#[test]
fn a_removed_member_cannot_be_elected_by_earlier_members() {
    let mut held = 0;
    for (pace, writes) in (1..=12).flat_map(|pace| (1..=4).map(move |writes| (pace, writes))) {
        let mut script = Script::new();
        for id in 1..=5 {
            script.create(id, if id > 3 { &[] } else { &[1, 2, 3] });
        }
        script.run_all(&mut String::new());
        script.command(1, |reply| Command::Campaign { id: ID, reply });
        script.run_all(&mut String::new());
        if !script.replace(pace, writes) {
            continue;
        }
        held += 1;
        // The new members continue without the removed ones.
        script.cut = [1, 4, 5].into();
        let mut out = String::new();
        for _ in 0..40 {
            script.tick();
            script.command(2, |reply| Command::Campaign { id: ID, reply });
            script.run_all(&mut out);
        }
        assert!(!out.contains("2 -> 3 MsgAppend"), "it leads after {writes} writes, one in {pace} turns:\n{out}");
    }
    assert!(held > 20, "{held}");
}
