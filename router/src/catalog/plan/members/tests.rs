//! Changes of members while replicas write, acknowledge, exchange data, report and learn of changes
//! in any order.

use duet_proto::{Admin, Hlc, NodeId, origin};
use proptest::prelude::*;

use super::*;
use crate::catalog::plan::{
    plan,
    tests::{Store, create_eventual, name, nodes},
};

/// A replica, as far as rule 8 concerns it.
#[derive(Clone, Debug, Default)]
struct Replica {
    /// The id under which it stamps its writes. A node that returns gets another one.
    origin: NodeId,
    members: duet_engine_eventual::Members,
    whole: bool,
    moved: Frontier,
    frontier: Frontier,
}

/// A write, and the nodes that have had it, each with the version that it followed then.
#[derive(Debug)]
struct Write {
    origin: NodeId,
    hlc: Hlc,
    holders: BTreeSet<(NodeId, u64)>,
    /// The version at which the write was acknowledged, and the nodes with copies.
    acknowledged: Option<(u64, BTreeSet<NodeId>)>,
}

impl Write {
    /// Returns whether the write was acknowledged and at least one disk of that moment still
    /// exists.
    fn is_promised(&self, lost: &BTreeSet<NodeId>) -> bool {
        self.acknowledged.as_ref().is_some_and(|(_, copies)| !copies.is_subset(lost))
    }
}

struct World {
    store: Store,
    replicas: BTreeMap<NodeId, Replica>,
    writes: Vec<Write>,
    /// Nodes whose disks are lost.
    lost: BTreeSet<NodeId>,
}

#[derive(Clone, Debug)]
enum Step {
    Members(BTreeSet<u32>),
    Copies(u32),
    /// A node applies the latest entry.
    Learn(u32),
    Write(u32),
    /// The first node copies the data of the second.
    Pull(u32, u32),
    /// The origin of a write acknowledges it if it has enough copies.
    Acknowledge(u32),
    Report(u32),
    /// A node loses its disk.
    Lose(u32),
    /// An operator gives up a lost node.
    Forget(u32),
}

fn steps() -> impl Strategy<Value = Step> {
    let node = || 1u32..6;
    prop_oneof![
        1 => prop::collection::btree_set(node(), 1..5).prop_map(Step::Members),
        1 => (1u32..4).prop_map(Step::Copies),
        6 => node().prop_map(Step::Learn),
        4 => node().prop_map(Step::Write),
        12 => (node(), node()).prop_map(|(a, b)| Step::Pull(a, b)),
        4 => node().prop_map(Step::Acknowledge),
        6 => node().prop_map(Step::Report),
        1 => node().prop_map(Step::Lose),
        2 => node().prop_map(Step::Forget),
    ]
}

impl World {
    fn new(copies: u32) -> World {
        let mut store = Store::founded();
        for node in 4..6 {
            store.admin(&Admin::AddNode { address: format!("n{node}:1") }).unwrap();
            store.register(node, 1);
        }
        store.admin(&create_eventual("e", &[1, 2, 3], copies)).unwrap();
        World { store, replicas: BTreeMap::new(), writes: Vec::new(), lost: BTreeSet::new() }
    }

    fn record(&self) -> NamespaceRecord {
        self.store.record("e")
    }

    /// Whether the node's latest report completed a change.
    fn take(&mut self, step: &Step) {
        match step {
            Step::Members(members) => {
                let members = members.iter().copied().map(NodeId).collect();
                self.ask(&Admin::SetMembers { name: name("e").unwrap(), members });
            }
            Step::Copies(copies) => self.ask(&Admin::SetCopies { name: name("e").unwrap(), copies: *copies }),
            Step::Learn(node) => self.learn(NodeId(*node)),
            Step::Write(node) => self.write(NodeId(*node)),
            Step::Pull(to, from) => self.pull(NodeId(*to), NodeId(*from)),
            Step::Acknowledge(node) => self.acknowledge(NodeId(*node)),
            Step::Report(node) => self.report(NodeId(*node)),
            Step::Lose(node) => self.lose(NodeId(*node)),
            Step::Forget(node) => self.forget(NodeId(*node)),
        }
        for (node, replica) in &self.replicas {
            for write in self.writes.iter_mut().filter(|w| w.hlc <= replica.frontier.get(w.origin)) {
                write.holders.insert((*node, replica.members.version));
            }
        }
    }

    fn ask(&mut self, admin: &Admin) {
        if let Ok(plan) = plan(&self.store.view(), admin, 0, &[]) {
            assert!(self.store.commit(&plan));
        }
    }

    fn learn(&mut self, node: NodeId) {
        let record = self.record();
        if !record.holds(node) || self.lost.contains(&node) {
            self.replicas.remove(&node);
            return;
        }
        let members = record.engine_members();
        let origin = record.origin(node);
        let fresh = Replica { origin, members: members.clone(), whole: record.starts(node), ..Replica::default() };
        self.replicas.retain(|other, replica| *other != node || replica.origin == origin);
        let replica = self.replicas.entry(node).or_insert(fresh);
        if replica.members.version < members.version {
            (replica.members, replica.moved) = (members, replica.frontier.clone());
        }
    }

    fn write(&mut self, node: NodeId) {
        let hlc = Hlc(self.writes.len() as u64 + 1);
        if let Some(replica) = self.replicas.get_mut(&node)
            && replica.whole
            && replica.members.nodes.contains(&replica.origin)
        {
            replica.frontier.raise(replica.origin, hlc);
            self.writes.push(Write { origin: replica.origin, hlc, holders: BTreeSet::new(), acknowledged: None });
        }
    }

    fn pull(&mut self, to: NodeId, from: NodeId) {
        let Some(sender) = self.replicas.get(&from).cloned() else { return };
        if let Some(replica) = self.replicas.get_mut(&to)
            && sender.whole
            && sender.members.hears(replica.origin)
            && replica.members.hears(sender.origin)
        {
            replica.frontier.join(&sender.frontier);
            replica.whole = true;
        }
    }

    fn acknowledge(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get(&node) else { return };
        let members = &replica.members;
        for write in self.writes.iter_mut().filter(|w| w.origin == replica.origin && w.acknowledged.is_none()) {
            let holds = |node: &NodeId| write.holders.contains(&(*node, members.version));
            let copies: BTreeSet<_> = members.nodes.iter().copied().map(origin::node).filter(holds).collect();
            if copies.len() >= members.copies as usize {
                write.acknowledged = Some((members.version, copies));
            }
        }
    }

    fn report(&mut self, node: NodeId) {
        let (entry, Some(replica)) = (self.store.entry("e"), self.replicas.get(&node)) else { return };
        let stand = MembershipReport {
            version: replica.members.version,
            whole: replica.whole,
            moved: replica.moved.clone(),
            frontier: replica.frontier.clone(),
        };
        let Some(plan) = report_membership(&name("e").unwrap(), &entry, node, &stand) else { return };
        assert!(self.store.commit(&plan), "planned on what is there");
        let before = &entry.record;
        let after = self.record();
        assert!(after.version == before.version || after.version == before.version + 1);
        if before.state != NamespaceState::Stable && after.state == NamespaceState::Stable {
            let earlier = |w: &&Write| w.acknowledged.as_ref().is_some_and(|(version, _)| *version < before.version);
            for write in self.writes.iter().filter(earlier).filter(|w| w.is_promised(&self.lost)) {
                // A member may have lost its disk after its report.
                for member in after.members.iter().filter(|member| !self.lost.contains(member)) {
                    let held = self.replicas.get(member).map_or(Hlc::ZERO, |r| r.frontier.get(write.origin));
                    assert!(held >= write.hlc, "{member} lacks {write:?}");
                }
            }
        }
    }

    /// Loses a disk, if another current member remains.
    fn lose(&mut self, node: NodeId) {
        let whole = |member: &NodeId| *member != node && self.replicas.get(member).is_some_and(|r| r.whole);
        if self.record().members.iter().any(whole) {
            self.replicas.remove(&node);
            self.lost.insert(node);
        }
    }

    fn forget(&mut self, node: NodeId) {
        if self.lost.contains(&node) {
            self.ask(&Admin::Forget { name: name("e").unwrap(), node });
        }
    }

    /// Acts like an operator after a loss: replaces the lost members, then gives them up.
    fn replace(&mut self) {
        let record = self.record();
        if target(&record).nodes.iter().any(|node| self.lost.contains(node)) {
            let fit = |node: &NodeId| !self.lost.contains(node) && !record.left.contains(node);
            let members = record.involved().into_iter().filter(fit).collect();
            self.ask(&copies(1));
            self.ask(&Admin::SetMembers { name: name("e").unwrap(), members });
        }
        self.lost.clone().into_iter().for_each(|node| self.forget(node));
    }

    /// Checks that each acknowledged write is on a node that keeps its replica.
    fn nothing_lost(&self) {
        let record = self.record();
        for write in self.writes.iter().filter(|w| w.is_promised(&self.lost)) {
            let kept = self
                .replicas
                .iter()
                .any(|(node, replica)| record.holds(*node) && replica.frontier.get(write.origin) >= write.hlc);
            assert!(kept, "{write:?} is nowhere any more: {record:?}");
        }
    }

    /// When all remaining nodes are connected, every change completes and the lost nodes can leave.
    fn settle(&mut self) {
        let mut rounds = 0;
        while self.record().state != NamespaceState::Stable || !self.record().involved().is_disjoint(&self.lost) {
            rounds += 1;
            assert!(rounds < 20, "this does not end: {:?}, without {:?}", self.record(), self.lost);
            self.replace();
            for node in 1..6 {
                self.take(&Step::Learn(node));
                (1..6).for_each(|from| self.take(&Step::Pull(node, from)));
                self.take(&Step::Report(node));
            }
            self.nothing_lost();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn no_acknowledged_write_is_lost_to_a_change(
        copies in 1u32..4,
        steps in prop::collection::vec(steps(), 1..250),
    ) {
        let mut world = World::new(copies);
        (1..4).for_each(|node| world.learn(NodeId(node)));
        for step in &steps {
            world.take(step);
            world.nothing_lost();
        }
        world.settle();
    }
}

fn stand(store: &Store, frontier: &[(u32, u64)]) -> MembershipReport {
    let frontier: Frontier = frontier.iter().map(|(node, hlc)| (NodeId(*node), Hlc(*hlc))).collect();
    MembershipReport { version: store.record("e").version, whole: true, moved: frontier.clone(), frontier }
}

fn say(store: &mut Store, node: u32, stand: &MembershipReport) -> bool {
    let plan = report_membership(&name("e").unwrap(), &store.entry("e"), NodeId(node), stand);
    plan.is_some_and(|plan| store.commit(&plan))
}

fn set(members: &[u32]) -> Admin {
    Admin::SetMembers { name: name("e").unwrap(), members: nodes(members) }
}

fn copies(copies: u32) -> Admin {
    Admin::SetCopies { name: name("e").unwrap(), copies }
}

#[test]
fn a_new_member_is_filled_before_it_counts_and_an_old_one_goes_when_it_is_not_needed() {
    let mut store = World::new(1).store;
    store.admin(&set(&[1, 2, 4])).unwrap();
    let record = store.record("e");
    assert_eq!((record.version, &record.members), (2, &nodes(&[1, 2, 3])), "in force as before");
    let seen = record.engine_members();
    assert!(seen.leaving.contains(&NodeId(4)) && !seen.nodes.contains(&NodeId(4)), "4 hears and takes no writes");
    assert!((1..=4).all(|node| record.holds(NodeId(node))) && !record.starts(NodeId(4)));

    let blank = MembershipReport { whole: false, ..stand(&store, &[]) };
    assert!(!say(&mut store, 4, &blank), "it has no copy yet");
    let old = MembershipReport { version: 1, ..stand(&store, &[]) };
    assert!(!say(&mut store, 4, &old), "of another version");
    let whole = stand(&store, &[]);
    assert!(!say(&mut store, 2, &whole), "nobody waits for 2");
    assert!(say(&mut store, 4, &whole));
    let record = store.record("e");
    assert_eq!((record.version, &record.members), (3, &nodes(&[1, 2, 4])));
    assert_eq!(record.engine_members().leaving, [NodeId(3)].into());
    assert!(record.holds(NodeId(3)), "what it acknowledged alone is owed");

    for (node, frontier) in [(1, [(1, 5)]), (2, [(2, 6)]), (3, [(3, 7)])] {
        let said = stand(&store, &frontier);
        assert!(say(&mut store, node, &said));
        assert!(!say(&mut store, node, &said), "nothing new");
        assert!(matches!(store.record("e").state, NamespaceState::Settling { .. }));
    }
    let all = stand(&store, &[(1, 5), (2, 6), (3, 8)]);
    for node in [1, 2] {
        assert!(say(&mut store, node, &all));
        assert!(matches!(store.record("e").state, NamespaceState::Settling { .. }), "4 lacks some");
    }
    let lacking = stand(&store, &[(1, 5), (2, 6), (3, 6)]);
    assert!(!say(&mut store, 4, &lacking));
    assert!(say(&mut store, 4, &all));
    let record = store.record("e");
    assert_eq!((record.version, &record.state, &record.left), (4, &NamespaceState::Stable, &nodes(&[3])));
    assert!(!record.holds(NodeId(3)));
}

#[test]
fn with_copies_a_change_needs_not_everyone_before_it() {
    let mut store = World::new(2).store;
    store.admin(&set(&[1, 2])).unwrap();
    let all = stand(&store, &[(1, 5)]);
    assert!(say(&mut store, 1, &all));
    assert!(say(&mut store, 2, &all));
    // When node 1 reported first, the required frontier was not known yet.
    assert!(say(&mut store, 1, &all));
    assert_eq!(store.record("e").state, NamespaceState::Stable, "3 is away, and had to be one of two");
}

/// The members 1, 2 and 3 are replaced after node 3 has lost its disk.
fn replaced(copies: u32, by: &[u32]) -> Store {
    let mut store = World::new(copies).store;
    store.admin(&set(by)).unwrap();
    let early = plan(&store.view(), &forget(3), 0, &[]).unwrap_err();
    assert!(early.to_string().contains("until the new members have their first copies"), "{early}");
    let whole = stand(&store, &[]);
    by.iter().filter(|node| **node > 3).for_each(|node| assert!(say(&mut store, *node, &whole)));
    store
}

fn forget(node: u32) -> Admin {
    Admin::Forget { name: name("e").unwrap(), node: NodeId(node) }
}

#[test]
fn a_change_ends_without_a_member_whose_disk_is_lost() {
    let mut store = replaced(1, &[1, 2, 4]);
    let all = stand(&store, &[(1, 5), (2, 6)]);
    for node in [1, 2, 4, 1, 2] {
        say(&mut store, node, &all);
    }
    let remove = Admin::RemoveNode { node: NodeId(3) };
    let refused = plan(&store.view(), &remove, 0, &[]).unwrap_err();
    assert!(refused.to_string().contains("duet ns forget e 3"), "{refused}");
    assert!(
        matches!(store.record("e").state, NamespaceState::Settling { .. }),
        "3 may have acknowledged writes alone"
    );
    store.admin(&forget(3)).unwrap();
    assert_eq!(plan(&store.view(), &forget(3), 0, &[]).unwrap().transaction(), None, "again");
    let all = stand(&store, &[(1, 5), (2, 6)]);
    for node in [1, 2, 4] {
        say(&mut store, node, &all);
    }
    let record = store.record("e");
    assert_eq!(
        (&record.state, &record.members, &record.left),
        (&NamespaceState::Stable, &nodes(&[1, 2, 4]), &nodes(&[3]))
    );
    let told = record.history.last().unwrap();
    assert_eq!((told.epoch, &told.forgotten, told.is_switch()), (record.epoch, &nodes(&[3]), false), "on record");
    assert_eq!(
        plan(&store.view(), &forget(3), 0, &[]).unwrap_err().code(),
        "invalid_request",
        "nothing waits for it"
    );
    store.admin(&remove).unwrap();
}

/// The frontier that the lost node reported does not count, because other members cannot get those
/// writes.
#[test]
fn a_member_lost_after_its_report_can_be_given_up() {
    let mut store = replaced(1, &[1, 2, 4]);
    let alone = stand(&store, &[(3, 9)]);
    let others = stand(&store, &[(1, 5)]);
    assert!(say(&mut store, 3, &alone));
    for node in [1, 2, 4, 1, 2] {
        say(&mut store, node, &others);
    }
    assert!(matches!(store.record("e").state, NamespaceState::Settling { .. }), "3 alone has 9");
    store.admin(&forget(3)).unwrap();
    for node in [1, 2, 4] {
        say(&mut store, node, &others);
    }
    assert_eq!(store.record("e").state, NamespaceState::Stable);
}

/// With two copies, node 2 may have the second copy of a write that node 3 acknowledged.
#[test]
fn a_lost_member_does_not_count_as_moved() {
    let mut store = replaced(2, &[1, 4, 5]);
    store.admin(&forget(3)).unwrap();
    let all = stand(&store, &[(1, 5)]);
    for node in [1, 4, 5, 1] {
        say(&mut store, node, &all);
    }
    assert!(matches!(store.record("e").state, NamespaceState::Settling { .. }));
    for node in [2, 1, 4, 5] {
        say(&mut store, node, &all);
    }
    assert_eq!(store.record("e").state, NamespaceState::Stable);
}

#[test]
fn a_target_can_be_changed_on_the_way() {
    let mut store = World::new(1).store;
    store.admin(&set(&[1, 2, 4])).unwrap();
    store.admin(&set(&[1, 2, 3])).unwrap();
    let record = store.record("e");
    assert_eq!((record.version, &record.state), (3, &NamespaceState::Stable), "4 never came, and nothing is owed");
    store.admin(&set(&[1, 2])).unwrap();
    store.admin(&set(&[1, 5])).unwrap();
    let whole = stand(&store, &[]);
    assert!(say(&mut store, 5, &whole));
    let record = store.record("e");
    let before: Vec<_> = record.before().iter().map(|electorate| electorate.nodes.clone()).collect();
    assert_eq!((before, &record.members), (vec![nodes(&[1, 2, 3]), nodes(&[1, 2])], &nodes(&[1, 5])));
    store.admin(&set(&[1, 2, 3])).unwrap();
    let record = store.record("e");
    assert!(record.holds(NodeId(3)) && record.holds(NodeId(5)), "3 has kept its replica and may stay");
    assert_eq!(record.left, nodes(&[4]));
    assert_eq!(
        plan(&store.view(), &Admin::RemoveNode { node: NodeId(5) }, 0, &[]).unwrap_err().code(),
        "invalid_request"
    );
}

#[test]
fn copies_are_changed_in_two_phases_too() {
    let mut store = World::new(1).store;
    assert_eq!(plan(&store.view(), &copies(4), 0, &[]).unwrap_err().code(), "invalid_request");
    store.admin(&copies(1)).unwrap();
    let same = plan(&store.view(), &copies(1), 0, &[]).unwrap();
    assert_eq!(same.transaction(), None);
    store.admin(&copies(3)).unwrap();
    let record = store.record("e");
    assert_eq!((record.copies, record.version), (3, 2));
    assert_eq!(
        plan(&store.view(), &set(&[1, 2]), 0, &[]).unwrap_err().code(),
        "invalid_request",
        "they cannot give three"
    );
    let all = stand(&store, &[]);
    for node in [1, 2, 3, 1, 2] {
        assert!(say(&mut store, node, &all), "{node}");
    }
    assert_eq!(store.record("e").state, NamespaceState::Stable);
    store.admin(&copies(1)).unwrap();
    let Goal::Gone(..) = store.admin(&Admin::DeleteNamespace { name: name("e").unwrap() }).unwrap() else {
        panic!("it can be deleted whatever it waits for")
    };
    assert_eq!(plan(&store.view(), &copies(2), 0, &[]).unwrap_err().code(), "changing");
}
