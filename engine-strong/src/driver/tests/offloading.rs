//! Groups whose entries another task applies.

use duet_store::{Family, View};

use super::*;
use crate::Offload;

fn offload<const DELAY_MS: u64>(config: &mut Config) {
    config.offload = Some(Offload { bytes: 0, delay: Duration::from_millis(DELAY_MS) });
}

fn start_put(handle: Handle, key: &'static str) -> tokio::task::JoinHandle<Result<Answer, Error>> {
    let put = request(Op::Write { mutation: Mutation::put(key, "v") });
    tokio::spawn(async move { handle.call(NS, E1, put, in_seconds(20)).await })
}

/// Returns a single node whose machine is offloaded for a put, and will be until someone asks for it. Raft's
/// next tick is far.
async fn offloaded() -> Cluster {
    let cluster = Cluster::start(&[1], |config| {
        offload::<300>(config);
        config.tick = Duration::from_secs(1);
    })
    .await;
    cluster.found(1, &[1]).await;
    cluster.leader(1).await;
    let put = start_put(cluster.handle(1), "k");
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!put.is_finished());
    cluster
}

fn rows(cluster: &Cluster, family: Family) -> usize {
    cluster.nodes[&1].store.scan(family, &[], None).unwrap().count()
}

#[tokio::test(start_paused = true)]
#[ignore = "make test-all: takes long"]
async fn reads_see_all_writes_however_late_the_task_is() {
    for configure in [offload::<0>, offload::<3>, offload::<{ 1 << 30 }>] {
        let (mut cluster, leader) = three(configure).await;
        // There are always further entries, so the machine is offloaded again as soon as it is back.
        let handle = cluster.handle(leader);
        let load = tokio::spawn(async move {
            loop {
                start_put(handle.clone(), "other");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        for round in 0..9 {
            cluster.put(1 + round % 3, "k", round.to_string()).await.unwrap();
            assert_eq!(cluster.get(1 + round / 3, "k").await.unwrap(), Some(round.to_string().into()));
        }
        load.abort();
        cluster.settle(&[1, 2, 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_grows_while_the_task_applies() {
    let cluster = offloaded().await;
    let entries = rows(&cluster, Family::RaftLog);
    let put = start_put(cluster.handle(1), "next");
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!((rows(&cluster, Family::RaftLog), rows(&cluster, Family::Data)), (entries + 1, 0));
    put.await.unwrap().unwrap();
    assert_eq!(rows(&cluster, Family::Data), 2);
}

#[tokio::test(start_paused = true)]
async fn the_status_and_local_reads_take_the_machine_back() {
    assert_eq!(offloaded().await.handle(1).status(NS).await.unwrap().keys, 1);
    let get = DataRequest { consistency: Consistency::Local, ..request(Op::Get { key: "k".into() }) };
    let answer = offloaded().await.handle(1).call(NS, E1, get, in_seconds(5)).await.unwrap();
    assert!(matches!(answer.outcome, Outcome::Value(Some(_))));
}

#[tokio::test(start_paused = true)]
async fn the_job_of_a_removed_replica_writes_nothing() {
    let cluster = offloaded().await;
    cluster.handle(1).remove(NS, E1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!((rows(&cluster, Family::Data), rows(&cluster, Family::Namespace)), (0, 0));
}
