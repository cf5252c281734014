//! The planner, on a model of a cluster in which moves take time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use duet_proto::{Mode, NamespaceId, NodePhase, Placement, Site};
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    replicas::{CLUSTER_SLOTS, NODE_SLOTS, slots},
    *,
};
use crate::catalog::{Electorate, NamespaceRecord, NamespaceState};

struct Model {
    facts: Facts,
    rng: ChaCha8Rng,
}

impl Model {
    /// Each character is a node in that zone. `-` has no zone, and `t` is a tie-breaker.
    fn new(zones: &str, seed: u64) -> Model {
        let node = |zone: char| Node {
            site: Site { zone: zone.to_string().parse().ok().filter(|_| zone != '-'), tie_breaker: zone == 't' },
            ..Node::default()
        };
        let nodes = (1..).map(NodeId).zip(zones.chars().map(node)).collect();
        Model { facts: Facts { nodes, namespaces: Vec::new() }, rng: ChaCha8Rng::seed_from_u64(seed) }
    }

    fn node(&mut self, id: u32) -> &mut Node {
        self.facts.nodes.get_mut(&NodeId(id)).unwrap()
    }

    fn add(&mut self, mode: Mode, members: &[u32], bytes: u64, load: u64) -> &mut NamespaceRecord {
        let id = self.facts.namespaces.len();
        let record = NamespaceRecord::new(NamespaceId(id as u64 + 1), mode, ids(members), 1);
        let name = format!("n{id}").parse().unwrap();
        self.facts.namespaces.push(Namespace {
            name,
            record: record.into(),
            rules: Placement { automatic: true, leader_zone: None },
            anchor: Anchor::default(),
            bytes,
            load,
            leader: None,
            current: Vec::new(),
            resting: false,
        });
        Arc::make_mut(&mut self.facts.namespaces[id].record)
    }

    /// Elects leaders where that is needed and possible, and plans.
    fn plan(&mut self) -> Moves {
        for namespace in &mut self.facts.namespaces {
            let record = &namespace.record;
            let nodes = &self.facts.nodes;
            namespace.current = record.members.iter().copied().filter(|member| !nodes[member].is_silent()).collect();
            let can_elect = record.mode == Mode::Strong && 2 * namespace.current.len() > record.members.len();
            let leader = namespace.leader.filter(|leader| namespace.current.contains(leader));
            namespace.leader = leader.or(namespace.current.first().copied()).filter(|_| can_elect);
        }
        plan(&self.facts, Horizon::Now)
    }

    /// Carries out plans until one is empty, and checks each move. Returns the number of moved replicas.
    fn settle(&mut self) -> usize {
        let mut moved = 0;
        let mut states = BTreeSet::new();
        loop {
            let moves = self.plan();
            moves.replicas.iter().for_each(|step| self.begin(step));
            self.check_slots();
            for Step { namespace, from, to, .. } in &moves.leaders {
                let namespace = &mut self.facts.namespaces[*namespace];
                assert!(namespace.leader.replace(*to) == Some(*from) && namespace.current.contains(to));
            }
            moved += moves.replicas.len();
            let is_idle = moves.replicas.is_empty() && moves.leaders.is_empty();
            assert!(is_idle || states.insert(self.fingerprint()), "the planner oscillates: {moves:?}");
            let moving = self.facts.namespaces.iter_mut().filter(|namespace| namespace.newcomers().next().is_some());
            let moving = Vec::from_iter(moving.map(|namespace| Arc::make_mut(&mut namespace.record)));
            if is_idle && moving.is_empty() {
                return moved;
            }
            for record in moving.into_iter().filter(|_| self.rng.random_bool(0.8)) {
                record.members = record.target().to_vec();
                record.state = NamespaceState::Stable;
            }
        }
    }

    fn begin(&mut self, step: &Step) {
        let nodes = &self.facts.nodes;
        let namespace = &mut self.facts.namespaces[step.namespace];
        assert!(namespace.rules.automatic || nodes[&step.from].phase != NodePhase::Serving, "fixed: {step:?}");
        assert_eq!((nodes[&step.to].health, nodes[&step.to].phase), (Health::Live, NodePhase::Serving));
        let before = namespace.record.target();
        let to = Vec::from_iter(BTreeSet::from_iter(
            before.iter().copied().filter(|member| *member != step.from).chain([step.to]),
        ));
        let live = |members: &[NodeId]| members.iter().filter(|member| !nodes[member].is_silent()).count();
        assert!(to.len() == before.len() && live(&to) >= live(before), "fewer copies: {step:?}");
        Arc::make_mut(&mut namespace.record).state = NamespaceState::Moving { to, also: Vec::new() };
    }

    fn check_slots(&self) {
        let mut used = BTreeMap::<NodeId, u64>::new();
        for namespace in &self.facts.namespaces {
            for end in namespace.newcomers().flat_map(|to| [to, namespace.source().unwrap()]) {
                *used.entry(end).or_default() += slots(namespace);
            }
        }
        assert!(
            used.values().all(|used| *used <= NODE_SLOTS) && used.values().sum::<u64>() <= 2 * CLUSTER_SLOTS,
            "{used:?}"
        );
    }

    fn fingerprint(&self) -> u64 {
        let nodes = self
            .facts
            .namespaces
            .iter()
            .flat_map(|namespace| namespace.record.target().iter().chain(&namespace.leader));
        nodes.fold(1, |hash: u64, node| hash.wrapping_mul(1_000_003).wrapping_add(node.0.into()))
    }

    /// Returns the greatest distance of a live node's share from the mean, in percent.
    fn spread(&self, share: impl Fn(&Namespace, &NodeId) -> u64) -> u64 {
        let live = self.facts.nodes.iter().filter(|(_, node)| !node.is_silent() && node.phase == NodePhase::Serving);
        let sums = Vec::from_iter(
            live.map(|(id, _)| self.facts.namespaces.iter().map(|namespace| share(namespace, id)).sum::<u64>()),
        );
        let mean = sums.iter().sum::<u64>() / sums.len() as u64;
        sums.iter().map(|sum| 100 * sum.abs_diff(mean) / mean).max().unwrap()
    }

    fn members(&self, at: usize) -> Vec<u32> {
        self.facts.namespaces[at].record.members.iter().map(|node| node.0).collect()
    }
}

fn ids(nodes: &[u32]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

#[test]
#[ignore = "make test-all: takes long"]
fn sixty_four_nodes_with_thousands_of_namespaces_end_even() {
    // `make soak` has 10,000, which take ten times as long.
    let count = std::env::var("DUET_PLACED").map_or(2500, |count| count.parse().unwrap());
    let mut model = Model::new(&"abcd".repeat(16), 1);
    for at in 0..count {
        // Eight nodes are new, and one namespace of ten was placed without regard to zones.
        let zones = if at % 10 == 0 { vec![1, 5, 2] } else { (1..=4).sample(&mut model.rng, 3) };
        let step = if at % 10 == 0 { 8 } else { 4 };
        let members = Vec::from_iter(zones.iter().map(|first| first + step * model.rng.random_range(0..56 / step)));
        let bytes = 1 << model.rng.random_range(10..25);
        model.add([Mode::Strong, Mode::Strong, Mode::Eventual][at % 3], &members, bytes, 0);
        model.facts.namespaces[at].anchor = Anchor::Nothing;
    }
    model.node(7).health = Health::Dead;
    model.node(12).phase = NodePhase::Draining;
    let moved = model.settle();
    let bytes = model.spread(|namespace, node| namespace.bytes * u64::from(namespace.record.members.contains(node)));
    let leaders = model.spread(|namespace, node| (namespace.leader == Some(*node)).into());
    println!("{moved} moves; bytes within {bytes} %, leaders within {leaders} %");
    assert!(bytes <= 11 && leaders <= 6 && moved < count * 6 / 10);
    for members in (0..count).map(|at| model.members(at)) {
        assert!(!members.contains(&7) && !members.contains(&12));
        assert_eq!(BTreeSet::from_iter(members.iter().map(|node| node % 4)).len(), 3);
    }
    // Sizes that change by a few percent move little.
    for namespace in &mut model.facts.namespaces {
        namespace.bytes = namespace.bytes * model.rng.random_range(97..=103) / 100;
    }
    assert!(model.settle() < 30);
}

#[test]
fn the_moves_of_any_cluster_end_and_keep_its_copies() {
    let mut moved = 0;
    for seed in 0..400 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes = rng.random_range(1..=if seed % 20 == 0 { 64 } else { 9 });
        let mut model =
            Model::new(&String::from_iter((0..nodes).filter_map(|_| "aaabbc-t".chars().choose(&mut rng))), seed);
        for _ in 0..rng.random_range(0..60) {
            let mode = if rng.random() { Mode::Strong } else { Mode::Eventual };
            let replicas = rng.random_range(1..=5);
            let members = (1..=nodes).sample(&mut rng, replicas);
            model.add(mode, &members, 1 << rng.random_range(0..34), 1 << rng.random_range(0..16));
            let Namespace { rules, anchor, .. } = model.facts.namespaces.last_mut().unwrap();
            *anchor = [Anchor::Nothing, Anchor::Nothing, Anchor::Zones, Anchor::Nodes][rng.random_range(0..4)];
            rules.automatic = rng.random_bool(0.8);
            rules.leader_zone = "b".parse().ok().filter(|_| rng.random_bool(0.3));
        }
        for _ in 0..4 {
            let node = model.node(rng.random_range(1..=nodes));
            node.health =
                [Health::Live, Health::Unsteady, Health::Full, Health::Silent, Health::Dead][rng.random_range(0..5)];
            node.phase = [NodePhase::Serving, NodePhase::Draining, NodePhase::ReplacedBy(NodeId(nodes))]
                [rng.random_range(0..3)];
            model.node(rng.random_range(1..=nodes)).free = Some(1 << rng.random_range(20..40));
            moved += model.settle();
        }
    }
    assert!(moved > 10_000, "{moved}");
}

#[test]
fn an_outage_stops_all_moves_until_an_operator_gives_its_nodes_up() {
    for (zones, dead) in [("abcbc", &[1][..]), ("------", &[1, 6])] {
        let mut model = Model::new(zones, 0);
        model.add(Mode::Strong, &[1, 2, 3], 0, 0);
        dead.iter().for_each(|node| model.node(*node).health = Health::Silent);
        model.node(2).phase = NodePhase::Draining;
        assert_eq!(model.settle(), 0);
        model.node(2).phase = NodePhase::Serving;
        model.node(1).phase = NodePhase::Draining;
        assert_eq!((model.settle(), model.members(0)), (1, vec![2, 3, 4]));
    }
}

#[test]
fn a_node_that_was_dead_before_is_no_part_of_an_outage() {
    let mut model = Model::new("-----", 0);
    model.node(4).health = Health::Silent;
    model.node(5).health = Health::Dead;
    assert_eq!(outage(&model.facts.nodes), None);
}

#[test]
fn a_tie_breaker_completes_two_zones_and_does_not_lead() {
    let mut model = Model::new("taabb", 0);
    model.add(Mode::Strong, &[2, 3, 4], 0, 0);
    model.facts.namespaces.last_mut().unwrap().rules.leader_zone = "b".parse().ok();
    model.add(Mode::Strong, &[1], 0, 0);
    model.add(Mode::Strong, &[1, 3, 5], 0, 0);
    model.settle();
    assert!(model.members(0).contains(&1) && model.members(1) != [1]);
    assert_eq!(model.facts.namespaces[0].leader, Some(NodeId(4)));
    assert_ne!(model.facts.namespaces[2].leader, Some(NodeId(1)));
}

/// Returns the members of a namespace on the first three nodes, beside many that make other nodes look light.
fn settled(zones: &str, anchor: Anchor, change: impl FnOnce(&mut Model)) -> Vec<u32> {
    let mut model = Model::new(zones, 0);
    for at in 0..8 {
        model.add(Mode::Strong, &[1, 2, 3], 1 << 20, 0);
        model.facts.namespaces[at].anchor = anchor;
        model.facts.namespaces[at].rules.automatic = at == 0;
    }
    change(&mut model);
    model.settle();
    model.members(0)
}

#[test]
fn a_zone_keeps_its_majority_and_a_namespace_that_defers_keeps_its_nodes() {
    let zones_of = |zones: &str, anchor| {
        let mut found =
            Vec::from_iter(settled(zones, anchor, |_| {}).iter().map(|id| zones.as_bytes()[*id as usize - 1]));
        found.sort_unstable();
        String::from_utf8(found).unwrap()
    };
    assert_eq!(zones_of("aabcd", Anchor::Zones), "aab");
    assert_eq!(zones_of("aaabb", Anchor::Zones), "aab");
    assert_eq!(zones_of("aabt", Anchor::Zones), "abt");
    assert_eq!(zones_of("aatb", Anchor::Zones), "abt");
    assert_eq!(zones_of("aabc", Anchor::Nothing), "abc");

    // Within a zone, replicas still move to lighter nodes.
    assert!(settled("aaba", Anchor::Zones, |_| {}).contains(&4));
    for zones in ["aaba", "aabt", "abcd", "----"] {
        assert_eq!(settled(zones, Anchor::Nodes, |_| {}), [1, 2, 3], "{zones}");
    }
}

#[test]
fn a_repair_keeps_the_zones_if_it_can_and_is_undone_otherwise() {
    let kill = |node| move |model: &mut Model| model.node(node).health = Health::Dead;
    assert_eq!(settled("aabca", Anchor::Zones, kill(2)), [1, 3, 5]);
    assert!(settled("aabca", Anchor::Nothing, kill(2)).contains(&4));
    assert_eq!(settled("abcdc", Anchor::Nodes, kill(3)), [1, 2, 5]);

    let mut model = Model::new("aabc", 0);
    model.add(Mode::Strong, &[1, 3, 4], 0, 0).extension.displaced.insert(NodeId(2), NodeId(4));
    assert_eq!((model.settle(), model.members(0)), (1, vec![1, 2, 3]));
}

#[test]
fn the_home_zone_keeps_the_majority_of_the_voters() {
    let home = "a".parse().ok();
    for (zones, dead, expected) in [
        ("aabcd", None, &[1, 2, 3][..]),
        ("aabcda", None, &[1, 2, 3, 4, 6]),
        ("aabcda", Some(2), &[1, 3, 6]),
        ("aabcd", Some(2), &[1, 3, 4, 5]),
    ] {
        let mut model = Model::new(zones, 0);
        dead.iter().for_each(|node| model.node(*node).health = Health::Dead);
        let current = BTreeSet::from_iter(ids(&[1, 2, 3]));
        let voters = choose_voters(&model.facts.nodes, &current, NodeId(1), &ids(dead.as_slice()), home.as_ref());
        assert_eq!(Vec::from_iter(voters), ids(expected), "{zones}");
    }
}

#[test]
fn load_counts_and_a_small_disk_is_not_filled() {
    let mut model = Model::new("---", 0);
    for (node, load) in [(1, 50_000), (1, 50_000), (2, 0), (2, 0)] {
        model.add(Mode::Eventual, &[node], 1 << 30, load);
    }
    model.add(Mode::Eventual, &[1], 1 << 30, 0);
    model.add(Mode::Eventual, &[2], 1 << 30, 0);
    model.node(3).free = Some(1 << 30);
    model.settle();
    assert_ne!(model.members(0), model.members(1));
    assert!((0..6).all(|at| model.members(at) != [3]));
}

#[test]
fn a_copy_to_a_silent_node_is_called_off() {
    let mut model = Model::new("-----", 0);
    model.add(Mode::Strong, &[1, 2, 3], 0, 0).state =
        NamespaceState::Moving { to: ids(&[1, 2, 4]), also: Vec::new() };
    model.node(4).health = Health::Silent;
    assert_eq!(
        model.plan().replicas,
        [Step { namespace: 0, from: NodeId(4), to: NodeId(3), reason: Reason::CopyFailed }]
    );
    model.node(3).phase = NodePhase::Draining;
    assert_eq!(model.plan().replicas[0].to, NodeId(5));
}

#[test]
fn only_an_operator_gives_up_single_copies() {
    let mut model = Model::new("----", 0);
    for copies in [1, 2] {
        let before = vec![Electorate { nodes: ids(&[1, 2, 3]), copies }];
        model.add(Mode::Eventual, &[2, 3, 4], 0, 0).state =
            NamespaceState::Settling { before, moved: Vec::new(), held: Vec::new() };
    }
    model.node(1).health = Health::Dead;
    let blocked = model.plan().blocked;
    assert!(matches!(&blocked[..], [one] if one.awaits_writes && one.namespace.as_str() == "n0"), "{blocked:?}");
}

#[test]
fn voters_spread_over_zones_and_then_stay() {
    for (zones, current, away, expected) in [
        ("-------", &[1, 6, 7][..], &[2][..], &[1, 3, 4, 6, 7][..]),
        ("aaaabbc", &[1, 2, 3, 4, 5], &[], &[1, 2, 5, 6, 7]),
        ("aaabc", &[1, 2, 3], &[], &[1, 4, 5]),
        ("aabbcc", &[1, 2, 3, 5, 6], &[5, 6], &[1, 2, 3, 4, 5]),
        ("---", &[1, 2, 3], &[3], &[1, 2, 3]),
    ] {
        let mut model = Model::new(zones, 0);
        away.iter().for_each(|node| model.node(*node).health = Health::Silent);
        for current in [current, expected] {
            let voters =
                choose_voters(&model.facts.nodes, &BTreeSet::from_iter(ids(current)), NodeId(1), &ids(away), None);
            assert_eq!(Vec::from_iter(voters), ids(expected), "{zones}");
        }
    }
}

#[test]
fn a_node_that_returns_gets_its_replica_back() {
    let mut model = Model::new("----", 1);
    model.add(Mode::Eventual, &[1, 2, 4], 1000, 0).extension.displaced.insert(NodeId(3), NodeId(4));
    model.node(3).health = Health::Dead;
    assert_eq!(model.settle(), 0);

    model.node(3).health = Health::Live;
    assert_eq!((model.settle(), model.members(0)), (1, vec![1, 2, 3]));
}

#[test]
fn drained_and_dead_nodes_give_up_their_votes() {
    // Nodes serve, are drained, are silent or are dead.
    for (states, expected) in [
        ("sssd", &[1, 2, 3][..]),
        ("sxsxs", &[1, 3, 5]),
        ("ds", &[2]),
        ("sds", &[1, 2, 3]),
        // Without the drained nodes, no majority would run.
        ("s--dd", &[1, 2, 3, 4, 5]),
    ] {
        let mut model = Model::new(&"-".repeat(states.len()), 0);
        for (node, state) in model.facts.nodes.values_mut().zip(states.chars()) {
            match state {
                'd' => *node = Node { phase: NodePhase::Draining, is_empty: true, ..Node::default() },
                '-' => node.health = Health::Silent,
                'x' => node.health = Health::Dead,
                _ => {}
            }
        }
        let nodes = &model.facts.nodes;
        let away = Vec::from_iter(nodes.keys().copied().filter(|id| nodes[id].is_silent()));
        let voters = choose_voters(nodes, &nodes.keys().copied().collect(), NodeId(1), &away, None);
        assert_eq!(Vec::from_iter(voters), ids(expected), "{states}");
    }
}
