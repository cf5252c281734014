//! Reads and writes during failures.

use super::*;
use crate::machine::Command;

#[tokio::test(start_paused = true)]
async fn any_replica_takes_reads_and_writes() {
    let (mut cluster, leader) = three(|_| {}).await;
    for at in 1..=3 {
        let answer = cluster.put(at, &format!("k{at}"), "v").await.unwrap();
        assert_eq!(answer.meta.leader, (at != leader).then_some(NodeId(leader)));
        assert!(answer.meta.position > 0);
        for reader in 1..=3 {
            assert_eq!(cluster.get(reader, &format!("k{at}")).await.unwrap().unwrap(), "v");
        }
    }
    let scan = Op::Scan { range: KeyRange::all(), limit: ScanLimit::default(), cursor: None };
    let Outcome::Page { entries, next: None } =
        cluster.handle(2).call(NS, E1, request(scan), in_seconds(5)).await.unwrap().outcome
    else {
        panic!("a page")
    };
    assert_eq!(entries.len(), 3);
    let cas = Op::CompareAndSet { expect: Expect::Stamp(Stamp::default()), mutation: Mutation::put("k1", "x") };
    let result = cluster.handle(1).call(NS, E1, request(cas), in_seconds(5)).await;
    assert!(matches!(result, Err(Error::CompareFailed { found: Some(_) })));
    let unknown = cluster.handle(1).call(NS, Epoch(2), request(Op::Get { key: "k".into() }), in_seconds(5)).await;
    assert!(matches!(unknown, Err(Error::NotHere { .. })));
}

#[tokio::test(start_paused = true)]
async fn writes_under_way_survive_a_change_of_leader_exactly_once() {
    let (cluster, leader) = three(|_| {}).await;
    let [a, _] = others(leader);
    let mut cluster = cluster;
    cluster.put(a, "counter", "0").await.unwrap();
    let mut calls = Vec::new();
    for sequence in 1..=200u64 {
        let attempt = WriteId { session: SessionId(9), sequence, answered_below: 0, seen: 0, epoch: E1 };
        let op = Op::Transaction {
            compares: vec![],
            then: vec![Mutation::put(format!("once{sequence}"), "x")],
            otherwise: vec![],
            reads: vec![],
        };
        let call = DataRequest { attempt: Some(attempt), ..request(op) };
        let handle = cluster.handle(a);
        calls.push(tokio::spawn(async move { handle.call(NS, E1, call, in_seconds(30)).await }));
        if sequence == 100 {
            tokio::time::sleep(Duration::from_micros(500)).await;
            cluster.crash(leader, 5);
        }
    }
    for call in calls {
        assert!(call.await.unwrap().is_ok());
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let metrics = cluster.handle(a).metrics();
    assert!(metrics.reproposed > 0, "the crash hit nothing: {metrics:?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_without_a_session_is_proposed_once() {
    let (mut cluster, leader) = three(|_| {}).await;
    let [a, b] = others(leader);
    cluster.isolate(leader);
    // The follower forwards the write to a leader that does not receive it.
    let op = Op::Write { mutation: Mutation::put("k", "v") };
    let began = Instant::now();
    let result = cluster.handle(a).call(NS, E1, request(op), in_seconds(60)).await;
    assert!(matches!(result, Err(Error::OutcomeUnknown { .. })), "{result:?}");
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    assert_eq!(cluster.get(b, "k").await.unwrap(), None);
    cluster.put(b, "k", "w").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_the_truth_is_told_in_time() {
    let (mut cluster, leader) = three(|_| {}).await;
    cluster.put(leader, "k", "before").await.unwrap();
    cluster.isolate(leader);
    // The write is proposed before the leader notices the partition, so it may be in a log.
    let result = cluster.put(leader, "k", "doubtful").await;
    assert!(matches!(result, Err(Error::OutcomeUnknown { .. })), "{result:?}");
    let [a, b] = others(leader);
    cluster.put(a, "k", "after").await.unwrap();
    // From now on the leader knows that it has no quorum.
    let began = Instant::now();
    let write = cluster.put(leader, "other", "never").await;
    assert!(matches!(&write, Err(Error::NoQuorum { seen, .. }) if seen.reachable == [NodeId(leader)]), "{write:?}");
    let read = cluster.get(leader, "k").await;
    assert!(matches!(read, Err(Error::NoQuorum { .. })), "{read:?}");
    assert!(began.elapsed() <= Duration::from_millis(3400), "{:?}", began.elapsed());
    let status = cluster.handle(leader).status(NS).await.unwrap();
    assert_eq!(status.quorum, QuorumHealth::Lost);
    // Only local reads may be stale.
    let call = DataRequest { consistency: Consistency::Local, ..request(Op::Get { key: "k".into() }) };
    assert!(cluster.handle(leader).call(NS, E1, call, in_seconds(5)).await.is_ok());
    cluster.heal();
    cluster.settle(&[1, 2, 3]).await;
    assert_eq!(cluster.get(leader, "other").await.unwrap(), None, "NoQuorum means that it was never done");
    assert!(["after", "doubtful"].map(Bytes::from).contains(&cluster.get(b, "k").await.unwrap().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_read_delayed_by_a_partition_sees_later_writes() {
    let (mut cluster, leader) = three(|_| {}).await;
    let [a, _] = others(leader);
    cluster.put(leader, "k", "old").await.unwrap();
    for round in 0..10 {
        cluster.isolate(a);
        let old = cluster.handle(a);
        let call = request(Op::Get { key: "k".into() });
        let read = tokio::spawn(async move { old.call(NS, E1, call, in_seconds(20)).await });
        let leader = cluster.leader(1).await;
        let at = if leader == a { others(a)[0] } else { leader };
        cluster.put(at, "k", format!("new{round}")).await.unwrap();
        cluster.heal();
        match read.await.unwrap() {
            Ok(Answer { outcome: Outcome::Value(Some((_, value))), .. }) => {
                // A read that began before the write may see either value. Later reads must see the
                // new one.
                assert!(value == format!("new{round}") || round == 0 || value == format!("new{}", round - 1));
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}"),
        }
        cluster.settle(&[1, 2, 3]).await;
        assert_eq!(cluster.get(a, "k").await.unwrap().unwrap(), format!("new{round}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_refuses_writes_and_serves_reads() {
    let (mut cluster, leader) = three(|_| {}).await;
    let [a, _] = others(leader);
    cluster.put(leader, "k", "v").await.unwrap();
    cluster.nodes[&leader].store.set_free_space(RESERVE - 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let refused = cluster.put(leader, "k", "w").await;
    assert!(matches!(refused, Err(Error::DiskFull { reserve: RESERVE, .. })), "{refused:?}");
    assert_eq!(cluster.get(leader, "k").await.unwrap().unwrap(), "v");
    let delete = Op::Write { mutation: Mutation::delete("k") };
    cluster.handle(leader).call(NS, E1, request(delete), in_seconds(20)).await.unwrap();
    assert_eq!(cluster.get(leader, "k").await.unwrap(), None, "a delete makes room");
    cluster.put(a, "k", "w").await.unwrap();
    cluster.nodes[&leader].store.set_free_space(RESERVE + 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.put(leader, "k", "x").await.unwrap();
}

/// Room on one disk does not help, because each write needs another disk, which is full.
#[tokio::test(start_paused = true)]
async fn a_node_with_room_does_not_write_for_two_without() {
    let (mut cluster, leader) = three(|_| {}).await;
    cluster.found(0, &[1, 2, 3]).await;
    cluster.put(leader, "k", "v").await.unwrap();
    for roomy in 1..=3 {
        let full = others(roomy);
        let set = |cluster: &Cluster, free| full.iter().for_each(|id| cluster.nodes[id].store.set_free_space(free));
        set(&cluster, RESERVE / 2);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let refused = cluster.put(roomy, "k", "w").await;
        assert!(matches!(refused, Err(Error::DiskFull { free, .. }) if free == RESERVE / 2), "{refused:?}");
        let delete = Op::Write { mutation: Mutation::delete("other") };
        cluster.handle(roomy).call(NS, E1, request(delete), in_seconds(20)).await.unwrap();
        for id in 1..=3 {
            assert_eq!(cluster.get(id, "k").await.unwrap().unwrap(), "v");
            // The deletion of a namespace is a write to the system namespace, which is still
            // allowed.
            let op = Op::Write { mutation: Mutation::put("catalog", "v") };
            cluster.handle(id).call(NamespaceId::SYSTEM, E1, request(op), in_seconds(20)).await.unwrap();
        }
        set(&cluster, RESERVE * 2);
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.put(roomy, "k", "v").await.unwrap();
    }
}

/// Two of three members are a majority, and one of the two has no room.
#[tokio::test(start_paused = true)]
async fn a_full_disk_is_spared_when_it_is_needed_for_a_majority() {
    let (mut cluster, leader) = three(|_| {}).await;
    let [gone, full] = others(leader);
    cluster.nodes[&full].store.set_free_space(RESERVE / 2);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.put(leader, "k", "v").await.unwrap();
    cluster.crash(gone, 1);
    cluster.put(leader, "k", "w").await.unwrap();
    tokio::time::sleep(Duration::from_secs(12)).await;
    let refused = cluster.put(leader, "k", "x").await;
    assert!(matches!(refused, Err(Error::DiskFull { node, .. }) if node == NodeId(full)), "{refused:?}");
}

/// The same seed gives the same messages and writes.
#[test]
fn the_same_seed_gives_the_same_history() {
    let history = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (mut cluster, leader) = three(small).await;
            let disk = cluster.crash(leader, 1);
            let [a, b] = others(leader);
            let began = Instant::now();
            for i in 0..100 {
                cluster.put(if i % 2 == 0 { a } else { b }, &format!("k{i}"), vec![0; 500]).await.unwrap();
            }
            cluster.restart(leader, disk);
            cluster.settle(&[1, 2, 3]).await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            let metrics: Vec<_> = (1..=3).map(|id| cluster.handle(id).metrics()).collect();
            let status = cluster.handle(a).status(NS).await.unwrap();
            (leader, began.elapsed(), metrics, status)
        })
    };
    assert_eq!(history(), history());
}

#[tokio::test(start_paused = true)]
async fn subscribers_hear_of_every_change() {
    let (mut cluster, leader) = three(|_| {}).await;
    let [a, _] = others(leader);
    let handle = cluster.handle(a);
    let mut changes = handle.subscribe(NS);
    for round in 0..20 {
        cluster.put(leader, "k", format!("{round}")).await.unwrap();
        loop {
            changes.changed().await.unwrap();
            let (position, records) = handle.records(NS).unwrap();
            assert!(position > 0);
            if records.iter().any(|(_, r)| r.live().is_some_and(|v| *v == format!("{round}"))) {
                break;
            }
        }
    }
}

/// Ranges that are reserved on different nodes follow each other, and so do the stamps of writes.
/// No record changes.
#[tokio::test(start_paused = true)]
async fn timestamps_rise_across_the_group() {
    let (mut cluster, leader) = three(|_| {}).await;
    let [a, _] = others(leader);
    cluster.put(leader, "k", "v").await.unwrap();
    cluster.settle(&[1, 2, 3]).await;
    let digest = cluster.handle(a).status(NS).await.unwrap().digest;
    let mut last = Hlc::ZERO;
    for node in [leader, a, leader, a] {
        let reserve = |request| Command::Timestamps { request, proposed: Hlc(7), count: 5 };
        let stamp = cluster.handle(node).propose(NS, E1, reserve, in_seconds(5)).await.unwrap();
        assert!(stamp.hlc > last, "{} after {last}", stamp.hlc);
        last = Hlc(stamp.hlc.0 + 4);
    }
    assert_eq!(cluster.handle(a).status(NS).await.unwrap().digest, digest);
    let written = cluster.put(a, "k", "w").await.unwrap().outcome;
    assert!(matches!(written, Outcome::Written(stamp) if stamp.hlc > last), "{written:?} after {last}");
}

/// Runs writes side by side.
async fn all(cluster: &Cluster, leader: u32, ops: impl Iterator<Item = Op>) {
    let calls = ops.map(|op| {
        let handle = cluster.handle(leader);
        tokio::spawn(async move { handle.call(NS, E1, request(op), in_seconds(20)).await })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap().unwrap();
    }
}

/// Whatever ends at the same time: nothing is more than two seconds late, and no write waits for a second.
#[tokio::test(start_paused = true)]
async fn thousands_of_leases_and_values_end_at_once() {
    const LEASES: u64 = 5_000;
    /// In tests, one command deletes only two values.
    const VALUES: u64 = 300;
    let (mut cluster, leader) = three(|_| {}).await;
    let put = |key: String, lifetime| Action::Put { key: key.into(), value: Bytes::new(), lifetime };
    let ends = Instant::now() + Duration::from_secs(30);
    all(
        &cluster,
        leader,
        (1..=LEASES).map(|id| Op::Lease { id: LeaseId(id), change: LeaseChange::Grant { ttl_ms: 30_000 } }),
    )
    .await;
    all(
        &cluster,
        leader,
        (1..=LEASES)
            .map(|id| Op::Batch { actions: vec![put(format!("service/{id}"), Lifetime::Lease(LeaseId(id)))] }),
    )
    .await;
    let ttl_ms = (ends - Instant::now()).as_millis() as u64;
    all(
        &cluster,
        leader,
        (0..VALUES / 100).map(|page| {
            let keys = page * 100..(page + 1) * 100;
            Op::Batch { actions: keys.map(|n| put(format!("login/{n}"), Lifetime::Millis(ttl_ms))).collect() }
        }),
    )
    .await;
    assert_eq!(cluster.handle(leader).status(NS).await.unwrap().keys, LEASES + VALUES);
    tokio::time::sleep_until(ends).await;
    loop {
        let asked = Instant::now();
        cluster.put(leader, "meanwhile", "x").await.unwrap();
        assert!(asked.elapsed() < Duration::from_secs(1), "{:?}", asked.elapsed());
        if cluster.handle(leader).status(NS).await.unwrap().keys == 1 {
            break;
        }
        // The last lease was granted a little later than the first.
        assert!(ends.elapsed() < Duration::from_secs(2) + Duration::from_secs(1), "{:?}", ends.elapsed());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
