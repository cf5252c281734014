use duet_proto::{Epoch, MemberProgress, SwitchProgress, SwitchStep};

use super::*;
use crate::samples::*;

#[test]
fn agreement_is_healthy() {
    let report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(replica(2, 9, 5)), Some(replica(3, 7, 4))]);
    assert!(report.healthy && report.namespaces[0].agreed, "{:?}", report.problems);
    assert_eq!(report.namespaces[0].members[2].replica.as_ref().unwrap().lag, 2);
    assert!(report.render().ends_with("cluster test is healthy\n"));
}

#[test]
fn other_data_at_the_same_position_is_marked() {
    let report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(replica(2, 9, 6)), Some(replica(3, 9, 5))]);
    assert!(!report.healthy && !report.namespaces[0].agreed);
    assert!(report.render().contains("✗ has other data than node 1 at position 9"), "{}", report.render());
}

#[test]
fn a_lost_leader_and_node_are_told() {
    let mut two = replica(2, 9, 5);
    two.role = GroupRole::Candidate;
    two.leader = None;
    two.quorum = QuorumHealth::Lost;
    let report = cluster(Mode::Strong, [None, Some(two), None]);
    assert_eq!(report.namespaces[0].quorum, QuorumHealth::Lost);
    let text = report.render();
    assert!(
        text.contains("node 1 at host:1 is unreachable: timed out") && text.contains("orders: no quorum"),
        "{text}"
    );
}

/// As from outside a container network: the namespace works, and no disaster recovery must begin.
#[test]
fn a_leader_out_of_reach_from_here_is_no_lost_quorum() {
    let [mut two, mut three] = [replica(2, 9, 5), replica(3, 9, 5)];
    for follower in [&mut two, &mut three] {
        follower.role = GroupRole::Follower;
        follower.leader = Some(NodeId(1));
        follower.quorum = QuorumHealth::Healthy;
    }
    let report = cluster(Mode::Strong, [None, Some(two), Some(three)]);
    assert_eq!((report.namespaces[0].quorum, report.namespaces[0].leader), (QuorumHealth::Healthy, Some(NodeId(1))));
    let text = report.render();
    assert!(!report.healthy && !text.contains("no quorum"), "{text}");
    assert!(text.contains("its leader, node 1, cannot be reached from here, but node"), "{text}");
    let nothing = cluster(Mode::Strong, [None, None, None]).render();
    assert!(nothing.contains("it is not known whether it has a quorum"), "{nothing}");
}

#[test]
fn another_epoch_is_marked() {
    let mut two = replica(2, 9, 5);
    two.epoch = Epoch(2);
    let report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(two), Some(replica(3, 9, 5))]);
    assert_eq!(
        report.namespaces[0].members[1].disagrees.as_deref(),
        Some("is in epoch 2, but the catalog is in epoch 1")
    );
}

#[test]
fn a_mode_that_is_not_expected_is_a_problem() {
    let member = |node| NamespaceStatus { mode: Mode::Eventual, ..replica(node, 9, 5) };
    let replicas = || [1, 2, 3].map(|node| Some(member(node)));
    let expects = |expected| cluster_where_node_3_expects(&[expected], Mode::Eventual, replicas());
    assert!(expects(("orders", Mode::Eventual)).healthy && expects(("nowhere", Mode::Strong)).healthy);
    let report = expects(("orders", Mode::Strong));
    assert_eq!(report.problems, ["namespace orders is eventual, but the configuration of node 3 expects strong"]);
    assert_eq!((report.healthy, &report.namespaces[0].unexpected[..]), (false, &[NodeId(3)][..]));
}

#[test]
fn a_switch_and_who_is_owed_are_told_and_are_no_problem() {
    let mut report = cluster(Mode::Strong, [1, 2, 3].map(|node| Some(replica(node, 9, 5))));
    let info = SwitchInfo {
        namespace: NamespaceInfo {
            id: NamespaceId(1),
            name: "orders".parse().unwrap(),
            mode: Mode::Strong,
            epoch: Epoch(1),
            phase: Phase::Switching,
            members: vec![],
            copies: 1,
            leader: None,
        },
        progress: Some(SwitchProgress {
            to: Mode::Eventual,
            step: SwitchStep::Ending,
            attempts: 1,
            asked_ms: 5,
            without: vec![],
            done: vec![],
            waits_for: vec![],
        }),
        base: None,
        owed: vec![(NodeId(3), Epoch(1))],
        history: vec![],
    };
    report.add_switches(&BTreeMap::from([(NamespaceId(1), info)]));
    let text = report.render();
    assert!(report.healthy && text.contains("· namespace orders is being switched to eventual: ending: "), "{text}");
    assert!(text.contains("· namespace orders: node 3 may still have late writes of epoch 1;"), "{text}");
    let json = serde_json::to_value(&report).unwrap();
    assert_eq!(json["namespaces"][0]["owed"][0]["node"], 3);
}

#[test]
fn members_that_follow_a_switch_are_given_time() {
    let follows = |epoch: u32, at: u32| {
        let two = NamespaceStatus { epoch: Epoch(at), ..replica(2, 9, 5) };
        let mut report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(two), None]);
        report.namespaces[0].epoch = epoch;
        report.following()
    };
    assert!(follows(2, 2) && !follows(2, 1) && !follows(1, 2), "the first epoch follows nothing");
}

#[test]
fn a_change_that_waits_for_a_dead_member_is_noted() {
    let (mut topology, answers) = asked(Mode::Strong, [Some(replica(1, 9, 5)), Some(replica(2, 9, 5)), None]);
    assert!(Report::new(&topology, &answers).notes.is_empty());
    topology.namespaces[0].phase = Phase::Moving;
    let notes = Report::new(&topology, &answers).notes;
    assert!(notes[0].contains("orders") && notes[0].ends_with(": 3"), "{notes:?}");
}

#[test]
fn a_copy_without_progress_is_a_problem() {
    let problems = |active| {
        let member = MemberProgress { node: NodeId(3), matched: 0, lag: 9, active, snapshot: true, learner: true };
        let leader = NamespaceStatus { members: vec![member], ..replica(1, 9, 5) };
        cluster(Mode::Strong, [Some(leader), Some(replica(2, 9, 5)), Some(replica(3, 0, 0))]).problems
    };
    assert_eq!(problems(true), [""; 0]);
    let stalled =
        "namespace orders, node 3: its transfer from node 1 makes no progress; the logs of both nodes name the cause";
    assert_eq!(problems(false), [stalled]);
}
