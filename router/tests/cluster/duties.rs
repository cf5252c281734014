//! Duties outlive the node that has them: the leader of a namespace fails at each moment of a change,
//! and the others complete what it had begun.

use std::time::Duration;

use duet_proto::{
    Admin, DataRequest, Epoch, Error, Mode, Mutation, NamespaceInfo, NodeId, Op, Response, Retention, SettingsPatch,
};
use tokio::time::{Instant, sleep};

use super::{
    harness::{Cluster, name, request},
    switch::{agree, ask, delete, replica, switched},
};

/// The moments at which the leader fails, in steps of a sync after the request. They cover the whole
/// change, and the first work of the new leader.
const MOMENTS: u32 = 40;

async fn start(nodes: u32) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    cluster.until(|cluster| (1..=nodes).all(|at| cluster.nodes[&at].router.ready())).await;
    cluster
}

async fn keep_history(cluster: &Cluster) {
    let history = Some(Retention::Revisions(100));
    let patch = Box::new(SettingsPatch { retention: Some(history), ..SettingsPatch::default() });
    let set = cluster.admin(1, Admin::ChangeSettings { name: name("n"), patch }).await;
    assert!(matches!(set, Ok(Response::Settings(settings, _)) if settings.retention == history));
}

/// Returns whether a node has applied the setting of the history.
fn keeps_history(cluster: &Cluster, at: u32, info: &NamespaceInfo) -> bool {
    let timeline = cluster.nodes[&at].engine.timeline(info.id).unwrap();
    timeline.is_some_and(|timeline| timeline.history.is_some())
}

/// Returns the leader of the strong epoch, or the node that stands for election first.
fn leader(cluster: &Cluster, info: &NamespaceInfo) -> u32 {
    let view = cluster.nodes[&1].router.view();
    let Some(entry) = view.namespace(&name("n")) else { panic!("no such namespace") };
    let group = cluster.nodes[&1].engine.group(info.id, entry.record.epoch);
    let first = entry.record.members[info.id.0 as usize % entry.record.members.len()];
    group.and_then(|group| group.leader).unwrap_or(first).0
}

/// Switches a namespace of three nodes, whose leader fails so many milliseconds later. Returns the failed node,
/// and the others when they are in the new mode.
async fn switch_without_leader(
    cluster: &mut Cluster,
    info: &NamespaceInfo,
    mode: Mode,
    moment: u32,
) -> (u32, Vec<u32>) {
    ask(cluster, 1, mode, &[]).await;
    sleep(Duration::from_millis(1) * moment).await;
    let failed = leader(cluster, info);
    cluster.crash(failed);
    let others: Vec<u32> = (1..=3).filter(|at| *at != failed).collect();
    switched(cluster, &others, mode).await;
    (failed, others)
}

#[tokio::test(start_paused = true)]
async fn a_namespace_becomes_strong_whenever_its_leader_fails() {
    for moment in 0..MOMENTS {
        let mut cluster = start(3).await;
        let info = cluster.create_eventual(1, "n", &[], 2).await;
        keep_history(&cluster).await;
        for key in ["a", "b"] {
            cluster.put(1, "n", key, "1").await;
        }
        delete(&cluster, 2, "b").await;
        let (failed, others) = switch_without_leader(&mut cluster, &info, Mode::Strong, moment).await;
        cluster.until(|cluster| others.iter().all(|at| keeps_history(cluster, *at, &info))).await;
        cluster.put(others[0], "n", "c", "2").await;
        cluster.run(failed);
        cluster.ready(failed).await;
        switched(&cluster, &[failed], Mode::Strong).await;
        cluster.reads(failed, "n", "c", "2").await;
        // No member owes late writes any more, so the tombstones are deleted.
        let settled = |cluster: &Cluster, at: u32| {
            cluster.nodes[&at].router.view().namespace(&name("n")).is_some_and(|entry| entry.record.owed.is_empty())
        };
        cluster.until(|cluster| (1..=3).all(|at| settled(cluster, at) && keeps_history(cluster, at, &info))).await;
        agree(&cluster, &[1, 2, 3]).await;
        for at in 1..=3 {
            for _ in 0..1000 {
                if replica(&cluster, at).await.tombstones == 0 {
                    break;
                }
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(replica(&cluster, at).await.tombstones, 0, "node {at}, moment {moment}");
        }
    }
}

/// The test above would notice a duty that is lost with its leader.
#[cfg(debug_assertions)]
#[tokio::test(start_paused = true)]
async fn settings_that_only_the_first_leader_knows_are_lost() {
    for moment in 0..MOMENTS {
        let mut cluster = Cluster::prepare(3);
        cluster.planted = Some(duet_router::Planted::SettingsOfFirstLeader);
        (1..=3).for_each(|id| cluster.run(id));
        cluster.until(|cluster| (1..=3).all(|at| cluster.nodes[&at].router.ready())).await;
        let info = cluster.create_eventual(1, "n", &[], 2).await;
        keep_history(&cluster).await;
        let (_, others) = switch_without_leader(&mut cluster, &info, Mode::Strong, moment).await;
        cluster.put(others[0], "n", "a", "1").await;
        sleep(Duration::from_secs(10)).await;
        if !keeps_history(&cluster, others[0], &info) {
            return;
        }
    }
    panic!("the bug was not noticed");
}

#[tokio::test(start_paused = true)]
async fn a_strong_epoch_ends_whenever_its_leader_fails() {
    for moment in 0..MOMENTS / 2 {
        let mut cluster = start(3).await;
        let info = cluster.create(1, "n", &[]).await.unwrap();
        cluster.put(1, "n", "a", "1").await;
        let (failed, others) = switch_without_leader(&mut cluster, &info, Mode::Eventual, moment).await;
        cluster.put(others[0], "n", "b", "2").await;
        cluster.run(failed);
        for at in 1..=3 {
            cluster.reads(at, "n", "b", "2").await;
        }
        agree(&cluster, &[1, 2, 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_change_and_settings_apply_whenever_the_leader_fails() {
    for moment in 0..MOMENTS / 2 {
        let mut cluster = start(4).await;
        let info = cluster.create(1, "n", &[1, 2, 3]).await.unwrap();
        cluster.put(1, "n", "a", "1").await;
        keep_history(&cluster).await;
        // Node 4 replaces a member that does not fail.
        let failed = leader(&cluster, &info);
        let left = failed % 3 + 1;
        let members: Vec<u32> = (1..=4).filter(|at| *at != left).collect();
        cluster.set_members(1, "n", &members).await.unwrap();
        sleep(Duration::from_millis(1) * moment).await;
        cluster.crash(failed);
        let others: Vec<u32> = members.iter().copied().filter(|at| *at != failed).collect();
        let moved = |cluster: &Cluster, at: u32| {
            let view = cluster.nodes[&at].router.view();
            view.namespace(&name("n")).is_some_and(|entry| entry.record.members.contains(&NodeId(4)))
        };
        cluster
            .until(|cluster| others.iter().all(|at| moved(cluster, *at) && keeps_history(cluster, *at, &info)))
            .await;
        cluster.put(others[0], "n", "b", "2").await;
        cluster.run(failed);
        cluster.reads(failed, "n", "b", "2").await;
    }
}

/// The clock is virtual, so the time does not depend on the machine.
#[tokio::test(start_paused = true)]
async fn a_member_that_missed_a_switch_lets_the_client_ask_another() {
    let cluster = start(5).await;
    cluster.create(3, "n", &[1, 2, 3, 4, 5]).await.unwrap();
    cluster.put(3, "n", "a", "1").await;
    [1, 2].into_iter().for_each(|at| cluster.isolate(at, true));
    ask(&cluster, 3, Mode::Eventual, &[]).await;
    switched(&cluster, &[3, 4, 5], Mode::Eventual).await;
    let op = Op::Write { mutation: Mutation::put("a", "2") };
    let write = DataRequest { epoch: Epoch(2), ..request("n", op) };
    for at in [1, 2] {
        let began = Instant::now();
        let refused = cluster.ask(at, write.clone()).await;
        assert!(matches!(refused, Err(Error::Unavailable { .. })), "{refused:?}");
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    }
    assert!(cluster.ask(3, write).await.is_ok());
}
