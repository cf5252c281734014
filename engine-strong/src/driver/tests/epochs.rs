//! The transition from one epoch to the next over the same data.

use super::*;
use crate::{
    Recall,
    machine::{Command, State},
};

const E2: Epoch = Epoch(2);

/// A write that the client repeats because it does not know the result.
fn again(key: &str, value: &str, sequence: u64) -> DataRequest {
    let attempt = WriteId { session: SessionId(7), sequence, answered_below: 1, seen: 0, epoch: E1 };
    let op = Op::Write { mutation: Mutation::put(key.to_owned(), value.to_owned()) };
    DataRequest { attempt: Some(attempt), ..request(op) }
}

async fn sealed(cluster: &Cluster, id: u32) -> State {
    for _ in 0..2000 {
        let state = cluster.handle(id).state(NS, E1).unwrap();
        if let Some(state) = state.filter(|state| state.sealed.is_some()) {
            return state;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the seal did not come to node {id}");
}

/// Two members have applied the seal and create the next epoch. The third member was away and gets
/// the base from them.
#[tokio::test(start_paused = true)]
async fn the_next_epoch_begins_with_the_data_of_the_previous_one() {
    let (mut cluster, leader) = three(small).await;
    let [a, away] = others(leader);
    cluster.put(leader, "a", "1").await.unwrap();
    cluster.settle(&[1, 2, 3]).await;
    cluster.isolate(away);
    let earlier = cluster.put(a, "b", "2").await.unwrap();
    cluster.handle(a).propose(NS, E1, |request| Command::Seal { request, next: E2 }, in_seconds(20)).await.unwrap();
    let refused = cluster.handle(a).call(NS, E1, again("c", "3", 3), in_seconds(20)).await;
    assert!(matches!(refused, Err(Error::Changing { .. })), "{refused:?}");
    assert_eq!(cluster.get(leader, "b").await.unwrap(), Some("2".into()), "reads go on");

    let all = [1, 2, 3].map(NodeId).into_iter().collect::<BTreeSet<_>>();
    let remembered = cluster.handle(leader).answers(NS).unwrap().unwrap();
    assert_eq!(cluster.handle(a).answers(NS).unwrap(), Some(remembered), "one table on all");
    let recall = |sequence| {
        let attempt = again("b", "2", sequence).attempt.unwrap();
        cluster.handle(a).recall(NS, E1, &attempt).unwrap()
    };
    assert_eq!(recall(2), Recall::Ran(Box::new(Ok(earlier.outcome.clone()))));
    assert_eq!(recall(3), Recall::Never, "it was refused by the seal");
    let second = |base| GroupSpec { epoch: E2, voters: all.clone(), base, ..spec(1, &[]) };
    for id in [leader, a] {
        let base = sealed(&cluster, id).await.base();
        assert_eq!(base.summary.keys, 2);
        cluster.handle(id).retire(NS, E1).await.unwrap();
        cluster.handle(id).create(second(Some(base))).await.unwrap();
    }
    let late = cluster.handle(a).call(NS, E1, again("c", "3", 3), in_seconds(20)).await;
    assert!(matches!(late, Err(Error::NotHere { .. })), "{late:?}");
    let written = cluster.handle(a).call(NS, E2, again("c", "3", 3), in_seconds(20)).await.unwrap();
    let same = cluster.handle(leader).call(NS, E2, again("c", "3", 3), in_seconds(20)).await.unwrap();
    assert_eq!(written.outcome, same.outcome, "once");
    let stale = cluster.handle(leader).call(NS, E2, again("b", "2", 2), in_seconds(20)).await.unwrap();
    assert_eq!(stale.outcome, earlier.outcome, "answered in the first epoch");

    cluster.heal();
    let old = cluster.handle(away).state(NS, E1).unwrap().unwrap();
    assert_eq!((old.sealed, old.summary.keys), (None, 1));
    cluster.handle(away).retire(NS, E1).await.unwrap();
    cluster.handle(away).create(GroupSpec { voters: BTreeSet::new(), ..second(None) }).await.unwrap();
    // Restart while the old data exists and the state does not.
    let disk = cluster.crash(away, 1);
    cluster.restart(away, disk);
    cluster.settle(&[1, 2, 3]).await;
    let read = DataRequest { consistency: Consistency::Local, ..request(Op::Get { key: "c".into() }) };
    let read = cluster.handle(away).call(NS, E2, read, in_seconds(20)).await.unwrap();
    assert!(matches!(&read.outcome, Outcome::Value(Some((_, value))) if value == "3"), "{read:?}");
}

/// At the end of an epoch, the values of a lease get a deadline. In the next epoch the lease is known
/// again before its holder has renewed it.
#[tokio::test(start_paused = true)]
async fn a_lease_continues_in_the_next_epoch() {
    let cluster = Cluster::start(&[1], |_| {}).await;
    cluster.found(1, &[1]).await;
    cluster.leader(1).await;
    let handle = cluster.handle(1);
    let lease = LeaseId(7);
    let put = |value: &str| {
        let key = "service".into();
        let value = value.to_owned().into();
        request(Op::Batch { actions: vec![Action::Put { key, value, lifetime: Lifetime::Lease(lease) }] })
    };
    let grant = Op::Lease { id: lease, change: LeaseChange::Grant { ttl_ms: 20_000 } };
    handle.call(NS, E1, request(grant), in_seconds(5)).await.unwrap();
    handle.call(NS, E1, put("1"), in_seconds(5)).await.unwrap();
    // The last write is older than the lease's time, but the lease has its full time from the seal on.
    tokio::time::sleep(Duration::from_secs(15)).await;
    handle.propose(NS, E1, |request| Command::Seal { request, next: E2 }, in_seconds(5)).await.unwrap();
    let base = sealed(&cluster, 1).await.base();
    handle.retire(NS, E1).await.unwrap();
    handle.create(GroupSpec { epoch: E2, base: Some(base), ..spec(1, &[1]) }).await.unwrap();
    tokio::time::sleep(Duration::from_secs(15)).await;
    let list = request(Op::Leases { id: Some(lease) });
    let listed = handle.call(NS, E2, list, in_seconds(5)).await.unwrap().outcome;
    let Outcome::Leases { leases, .. } = listed else { panic!("{listed:?}") };
    assert_eq!((leases[0].id, &leases[0].keys[..]), (lease, &["service".into()][..]));
    handle.call(NS, E2, put("2"), in_seconds(5)).await.unwrap();
    // Nobody renews it.
    tokio::time::sleep(Duration::from_secs(22)).await;
    assert_eq!(handle.status(NS).await.unwrap().keys, 0);
}
