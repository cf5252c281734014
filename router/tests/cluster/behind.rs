//! Switches while a member is behind, away, or has an unreadable replica.

use std::time::Duration;

use duet_engine_eventual::{Base, EventualReplicaSpec, Start};
use duet_proto::{Admin, Epoch, EpochId, LateState, Mode, NodeId, Response, Stamp};
use duet_store::layout::namespace_key;
use tokio::time::{Instant, sleep};

use super::{
    harness::{Cluster, name},
    switch::{agree, ask, delete, replica, show, switched},
};

/// Creates a namespace whose third member has writes that no other member has. The switch to strong
/// completes without it, so it may have late writes of epoch 1.
async fn left_out(key: &str) -> Cluster {
    let cluster = Cluster::start(3).await;
    cluster.create_eventual(1, "n", &[], 1).await;
    cluster.put(1, "n", "a", "1").await;
    cluster.reads(3, "n", "a", "1").await;
    cluster.isolate(3, true);
    cluster.put(3, "n", key, "late").await;
    ask(&cluster, 1, Mode::Strong, &[3]).await;
    switched(&cluster, &[1, 2], Mode::Strong).await;
    cluster
}

/// Deletes a key and waits until the group has deleted the tombstone. Then switches to eventual and
/// back, while the third member is still away.
async fn owed_anew(cluster: &Cluster, key: &str) {
    delete(cluster, 1, key).await;
    let deadline = Instant::now() + Duration::from_secs(30);
    while replica(cluster, 1).await.tombstones + replica(cluster, 2).await.tombstones > 0 {
        assert!(Instant::now() < deadline, "tombstones are kept");
        sleep(Duration::from_millis(10)).await;
    }
    ask(cluster, 1, Mode::Eventual, &[]).await;
    switched(cluster, &[1, 2], Mode::Eventual).await;
    ask(cluster, 1, Mode::Strong, &[3]).await;
    switched(cluster, &[1, 2], Mode::Strong).await;
    assert_eq!(cluster.get(1, "n", key).await, Ok(None));
    assert_eq!(show(cluster, 1).await.owed, [(NodeId(3), Epoch(3))]);
}

/// Waits until no member has late writes any more. Returns the state of the third member's late
/// writes.
async fn settled(cluster: &Cluster) -> Vec<LateState> {
    let done = |cluster: &Cluster, at: u32| {
        let view = cluster.nodes[&at].router.view();
        view.namespace(&name("n")).is_some_and(|entry| entry.record.epoch == Epoch(4) && entry.record.owed.is_empty())
    };
    cluster.until(|cluster| (1..=3).all(|at| done(cluster, at))).await;
    agree(cluster, &[1, 2, 3]).await;
    let Response::Late(late) = cluster.admin(3, Admin::ListLate { name: name("n"), limit: 100 }).await.unwrap()
    else {
        panic!("no list of late writes");
    };
    late.iter().map(|late| late.state).collect()
}

/// An operator has given up the member's writes of epoch 1. In epoch 4 the namespace waits for it
/// again, for epoch 3.
#[tokio::test(start_paused = true)]
async fn writes_that_were_given_up_do_not_return_with_a_later_list() {
    let cluster = left_out("k").await;
    cluster.info(1, Admin::Forget { name: name("n"), node: NodeId(3) }).await.unwrap();
    owed_anew(&cluster, "k").await;
    cluster.isolate(3, false);
    assert_eq!(settled(&cluster).await, [LateState::Refused]);
    assert_eq!(cluster.get(1, "n", "k").await, Ok(None), "a delete is undone");
}

/// The member has delivered its writes of epoch 1 and fails before it has recorded that.
#[tokio::test(start_paused = true)]
async fn delivered_writes_are_not_delivered_again_two_epochs_later() {
    let mut cluster = left_out("k").await;
    cluster.isolate(3, false);
    let taken = |cluster: &Cluster| {
        let view = cluster.nodes[&1].router.view();
        view.namespace(&name("n")).is_some_and(|entry| entry.record.owed.is_empty())
    };
    while !taken(&cluster) {
        sleep(Duration::from_micros(50)).await;
    }
    cluster.crash(3);
    cluster.reads(1, "n", "k", "late").await;
    owed_anew(&cluster, "k").await;
    cluster.run(3);
    cluster.ready(3).await;
    assert_eq!(settled(&cluster).await, [LateState::Brought]);
    assert_eq!(cluster.get(1, "n", "k").await, Ok(None), "a delete is undone");
}

/// The leader fails when no member has late writes any more and the group still has most of its
/// tombstones.
#[tokio::test(start_paused = true)]
async fn the_next_leader_drops_the_remaining_tombstones() {
    let mut cluster = left_out("k").await;
    for n in 0..3000 {
        delete(&cluster, 1, &format!("k{n}")).await;
    }
    cluster.isolate(3, false);
    let brought = |cluster: &Cluster| {
        let view = cluster.nodes[&2].router.view();
        view.namespace(&name("n")).is_some_and(|entry| entry.record.owed.is_empty())
    };
    while !brought(&cluster) {
        sleep(Duration::from_micros(50)).await;
    }
    let leader = replica(&cluster, 2).await.leader.unwrap().0;
    cluster.crash(leader);
    let others: Vec<u32> = (1..=3).filter(|at| *at != leader).collect();
    for at in &others {
        assert!(replica(&cluster, *at).await.tombstones > 1024, "there is something to forget");
    }
    let deadline = Instant::now() + Duration::from_secs(30);
    for at in others {
        while replica(&cluster, at).await.tombstones > 0 {
            assert!(Instant::now() < deadline, "node {at} keeps tombstones for nobody");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// A member has created its group, and has not retired the eventual replica under it when it learns of the next epoch.
#[tokio::test(start_paused = true)]
async fn a_replica_under_a_group_leaves_it_the_records() {
    let cluster = Cluster::start(3).await;
    let id = cluster.create_eventual(1, "n", &[], 1).await.id;
    cluster.put(1, "n", "a", "1").await;
    ask(&cluster, 1, Mode::Strong, &[]).await;
    switched(&cluster, &[1, 2, 3], Mode::Strong).await;
    sleep(Duration::from_secs(10)).await;
    cluster.isolate(3, true);
    ask(&cluster, 1, Mode::Eventual, &[]).await;
    switched(&cluster, &[1, 2], Mode::Eventual).await;
    let third = &cluster.nodes[&3];
    let state = third.engine.state(id, Epoch(2)).unwrap().unwrap();
    let spec = EventualReplicaSpec {
        namespace: id,
        epoch: Epoch(1),
        name: name("n"),
        start: Start::Founder,
        members: third.router.view().by_id(id).unwrap().1.engine_members(),
        base: Some(Base { last: Stamp::default(), summary: state.summary }),
    };
    third.eventual.create(spec).await.unwrap();
    third.eventual.fence(EpochId { namespace: id, epoch: Epoch(1) }, 1).await.unwrap();
    cluster.isolate(3, false);
    switched(&cluster, &[1, 2, 3], Mode::Eventual).await;
    cluster.reads(3, "n", "a", "1").await;
}

/// While members wait for an absent one, they do not reconcile the namespace until something
/// happens.
#[tokio::test(start_paused = true)]
async fn waiting_for_one_that_is_away_costs_nothing() {
    let cluster = left_out("k").await;
    cluster.create_eventual(1, "settling", &[], 1).await;
    cluster.set_members(1, "settling", &[1, 2]).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let looks = |at: u32| cluster.nodes[&at].router.metrics().looks;
    let before = [looks(1), looks(2)];
    sleep(Duration::from_secs(60)).await;
    assert_eq!([looks(1), looks(2)], before);
    assert_eq!(show(&cluster, 1).await.owed, [(NodeId(3), Epoch(1))]);
}

/// A member cannot read the state of its replica at the end of the epoch, for example because of an
/// I/O error. After a restart it can.
#[tokio::test(start_paused = true)]
async fn a_failed_replica_is_not_built_over_while_its_late_writes_are_owed() {
    let mut cluster = Cluster::start(3).await;
    let info = cluster.create_eventual(1, "n", &[], 1).await;
    cluster.put(1, "n", "a", "1").await;
    cluster.reads(3, "n", "a", "1").await;
    cluster.isolate(3, true);
    cluster.put(3, "n", "alone", "late").await;
    sleep(Duration::from_secs(1)).await;
    let state = namespace_key(info.id, 0x20, &info.epoch.0.to_be_bytes());
    cluster.crash(3);
    cluster.damage(3, &state);
    cluster.run(3);
    cluster.isolate(3, false);
    cluster.ready(3).await;
    ask(&cluster, 1, Mode::Strong, &[3]).await;
    switched(&cluster, &[1, 2, 3], Mode::Strong).await;
    cluster.put(1, "n", "b", "2").await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(show(&cluster, 1).await.owed, [(NodeId(3), Epoch(1))]);
    cluster.crash(3);
    cluster.damage(3, &state);
    cluster.run(3);
    cluster.ready(3).await;
    for at in 1..=3 {
        cluster.reads(at, "n", "alone", "late").await;
        cluster.reads(at, "n", "b", "2").await;
    }
    agree(&cluster, &[1, 2, 3]).await;
}

/// The same, but an operator gives up its writes, and it joins without data.
#[tokio::test(start_paused = true)]
async fn a_failed_replica_that_is_forgotten_begins_anew() {
    let mut cluster = Cluster::start(3).await;
    let info = cluster.create_eventual(1, "n", &[], 1).await;
    cluster.put(1, "n", "a", "1").await;
    cluster.reads(3, "n", "a", "1").await;
    cluster.crash(3);
    cluster.damage(3, &namespace_key(info.id, 0x20, &info.epoch.0.to_be_bytes()));
    cluster.run(3);
    cluster.ready(3).await;
    ask(&cluster, 1, Mode::Strong, &[3]).await;
    switched(&cluster, &[1, 2, 3], Mode::Strong).await;
    cluster.info(1, Admin::Forget { name: name("n"), node: NodeId(3) }).await.unwrap();
    cluster.put(1, "n", "b", "2").await;
    agree(&cluster, &[1, 2, 3]).await;
}

/// Writes data that takes a while to copy, while the third member is away.
async fn much(cluster: &Cluster) {
    let value = "v".repeat(16 << 10);
    for n in 0..4000 {
        cluster.put(1 + n % 2, "n", &format!("k{n}"), &value).await;
    }
}

/// Returns the longest duration of a write while `on`.
async fn longest(cluster: &Cluster, mut on: impl FnMut(&Cluster) -> bool) -> Duration {
    let mut longest = Duration::ZERO;
    while on(cluster) {
        let began = Instant::now();
        cluster.put(1, "n", "a", "2").await;
        longest = longest.max(began.elapsed());
        sleep(Duration::from_millis(1)).await;
    }
    longest
}

fn is_eventual(cluster: &Cluster) -> bool {
    cluster.nodes[&1].router.view().namespace(&name("n")).unwrap().record.mode == Mode::Eventual
}

/// Writes continue until a member that has just started, or was cut off, has all missing data. It
/// does not report before.
#[tokio::test(start_paused = true)]
async fn a_member_that_does_not_know_its_gaps_does_not_report() {
    for crashes in [true, false] {
        let mut cluster = Cluster::start(3).await;
        cluster.create_eventual(1, "n", &[], 1).await;
        cluster.put(1, "n", "a", "1").await;
        agree(&cluster, &[1, 2, 3]).await;
        if crashes {
            cluster.crash(3)
        } else {
            cluster.isolate(3, true)
        }
        much(&cluster).await;
        ask(&cluster, 1, Mode::Strong, &[]).await;
        sleep(Duration::from_secs(2)).await;
        if crashes {
            cluster.run(3)
        } else {
            cluster.isolate(3, false)
        }
        let longest = longest(&cluster, is_eventual).await;
        assert!(longest <= Duration::from_millis(50), "{longest:?}, crashes: {crashes}");
    }
}

/// A report of a member that has left since does not count.
#[tokio::test(start_paused = true)]
async fn old_reports_must_be_repeated() {
    let cluster = Cluster::start(3).await;
    cluster.create_eventual(1, "n", &[], 1).await;
    cluster.put(1, "n", "a", "1").await;
    agree(&cluster, &[1, 2, 3]).await;
    cluster.isolate(3, true);
    ask(&cluster, 1, Mode::Strong, &[]).await;
    sleep(Duration::from_secs(3)).await;
    // Another member leaves for good. Then the first one returns.
    cluster.isolate(2, true);
    sleep(Duration::from_secs(5)).await;
    cluster.isolate(3, false);
    let until = Instant::now() + Duration::from_secs(10);
    let longest = longest(&cluster, |_| Instant::now() < until).await;
    assert!(is_eventual(&cluster) && longest <= Duration::from_millis(50), "{longest:?}");
}

/// The value of `copies` in a strong namespace applies to a switch: there are always at least that
/// many members.
#[tokio::test(start_paused = true)]
async fn members_of_a_strong_one_can_give_its_copies() {
    let cluster = Cluster::start(3).await;
    cluster.create_eventual(1, "n", &[], 3).await;
    cluster.put(1, "n", "a", "1").await;
    ask(&cluster, 1, Mode::Strong, &[]).await;
    switched(&cluster, &[1, 2, 3], Mode::Strong).await;
    let refused = cluster.set_members(1, "n", &[1, 2]).await.unwrap_err();
    assert_eq!(refused.code(), "invalid_request", "{refused}");
    cluster.info(1, Admin::SetCopies { name: name("n"), copies: 2 }).await.unwrap();
    cluster.set_members(1, "n", &[1, 2]).await.unwrap();
    let moved = |cluster: &Cluster| {
        let view = cluster.nodes[&1].router.view();
        view.namespace(&name("n")).is_some_and(|entry| entry.record.members.len() == 2)
    };
    cluster.until(moved).await;
    ask(&cluster, 1, Mode::Eventual, &[]).await;
    switched(&cluster, &[1, 2], Mode::Eventual).await;
    assert_eq!(show(&cluster, 1).await.namespace.copies, 2);
    cluster.put(1, "n", "a", "3").await;
}
