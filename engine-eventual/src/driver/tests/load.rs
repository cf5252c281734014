//! Many clients, many namespaces, and the same history for the same seed.

use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn many_clients_share_syncs() {
    let cluster = three(1).await;
    let before = cluster.nodes[&1].committer.stats().groups;
    let clients: Vec<_> = (0..256)
        .map(|client| {
            let handle = cluster.handle(1);
            tokio::spawn(async move {
                for i in 0..10 {
                    let call = request(put_op(&format!("k{client}-{i}"), "v"), None);
                    handle.call(NS, E1, call, in_seconds(30)).await.unwrap();
                }
            })
        })
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    let syncs = cluster.nodes[&1].committer.stats().groups - before;
    assert!(syncs <= 40, "2560 writes took {syncs} syncs");
    cluster.settle(&[1, 2, 3]).await;
    let metrics = cluster.handle(1).metrics();
    assert!(metrics.frames_out < 200, "messages of a step share a frame: {metrics:?}");
    assert_eq!((metrics.writes, metrics.dropped), (2560, 0));
}

/// One client writes after another. Each write takes a step and a sync on its own node, but shares
/// frames, steps and syncs on the others.
#[tokio::test(start_paused = true)]
async fn pushes_without_waiting_clients_share_frames_and_syncs() {
    for (copies, shared) in [(1, true), (2, false)] {
        let cluster = three(copies).await;
        let count = |id| cluster.handle(id).metrics();
        let before = (count(1), count(2));
        for i in 0..100 {
            cluster.put(1, &format!("k{i}"), "v").await.unwrap();
        }
        cluster.settle(&[1, 2, 3]).await;
        let frames = count(1).frames_out - before.0.frames_out;
        let there = count(1).commits - before.0.commits;
        let elsewhere = count(2).commits - before.1.commits;
        assert!(there >= 100, "{there}");
        assert_eq!(frames < 150, shared, "with {copies} copies {frames} frames to two for {there} commits");
        assert_eq!(elsewhere < 50, shared, "with {copies} copies {elsewhere} commits for {there}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_push_without_a_waiting_client_leaves_soon_and_before_a_shutdown() {
    let cluster = three(1).await;
    let seen = async |value: &'static str| {
        let began = Instant::now();
        while cluster.get(2, "k").await.unwrap().is_none_or(|held| held != value) {
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
        began.elapsed()
    };
    cluster.put(1, "k", "first").await.unwrap();
    let first = seen("first").await;
    assert!(first <= Duration::from_millis(10), "five of waiting, a sync and the way: {first:?}");
    // The first write after a silence is sent together with a report.
    tokio::time::sleep(Duration::from_secs(30)).await;
    cluster.put(1, "k", "second").await.unwrap();
    seen("second").await;
    cluster.put(1, "k", "last").await.unwrap();
    cluster.handle(1).shutdown().await;
    timeout(Duration::from_secs(1), seen("last")).await.expect("nobody else has it");
}

#[tokio::test(start_paused = true)]
async fn idle_namespaces_cause_almost_no_work() {
    let cluster = Cluster::start(&[1, 2, 3], |_| {});
    for namespace in 1..=300 {
        cluster.found(namespace, &[1, 2, 3], 1).await;
    }
    cluster.put(1, "k", "v").await.unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    let before: Vec<_> = (1..=3).map(|id| cluster.handle(id).metrics()).collect();
    tokio::time::sleep(Duration::from_secs(100)).await;
    for (id, before) in (1..=3).zip(before) {
        let after = cluster.handle(id).metrics();
        assert_eq!((after.commits - before.commits, after.open), (0, 0), "nothing is written");
        let steps = after.steps - before.steps;
        let frames = after.frames_out - before.frames_out;
        assert!(steps <= 300 * 5 * 4, "{steps} steps, a few per namespace in each 20 s");
        assert!(frames <= 100 * 2 + 400, "{frames} frames, most of them beats");
    }
}

/// The replicas share the space for waiting messages, and one message may be larger than a share.
#[tokio::test(start_paused = true)]
async fn the_largest_values_arrive_among_many_namespaces() {
    let cluster = Cluster::start(&[1, 2], |_| {});
    for namespace in 1..=70 {
        cluster.found(namespace, &[1, 2], 1).await;
    }
    for key in 0..4 {
        cluster.put(1, &key.to_string(), vec![b'x'; duet_proto::limits::VALUE_DEFAULT]).await.unwrap();
    }
    cluster.settle(&[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_step_handles_a_limited_amount_of_writes() {
    let cluster = Cluster::start(&[1], |config| (config.step_bytes, config.pending_bytes) = (10_000, 50_000));
    cluster.found(1, &[1], 1).await;
    let clients: Vec<_> = (0..100)
        .map(|i| {
            let handle = cluster.handle(1);
            let call = request(put_op(&format!("k{i}"), vec![b'x'; 1000]), None);
            tokio::spawn(async move { handle.call(NS, E1, call, in_seconds(30)).await })
        })
        .collect();
    let mut done = 0;
    let mut overloaded = 0;
    for client in clients {
        match client.await.unwrap() {
            Ok(_) => done += 1,
            Err(Error::Overloaded { .. }) => overloaded += 1,
            Err(other) => panic!("{other:?}"),
        }
    }
    assert!(done >= 46 && done + overloaded == 100, "{done} done");
    assert!(cluster.nodes[&1].committer.stats().groups > 4);
}

/// The frames and writes depend on the seed alone.
#[test]
fn the_same_seed_gives_the_same_history() {
    let history = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut cluster = three(2).await;
            let disk = cluster.crash(3, 1);
            for i in 0..100 {
                cluster.put(1 + i % 2, &format!("k{i}"), vec![0; 500]).await.unwrap();
            }
            cluster.restart(3, disk);
            cluster.settle(&[1, 2, 3]).await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            let metrics: Vec<_> = (1..=3).map(|id| cluster.handle(id).metrics()).collect();
            (cluster.begin.elapsed(), metrics, cluster.status(1).await)
        })
    };
    assert_eq!(history(), history());
}

/// The nodes have one, two and three drivers, and now and then all drivers get a frame.
#[tokio::test(start_paused = true)]
async fn each_message_concerns_one_driver() {
    let cluster = three(1).await;
    for namespace in 2..=6 {
        cluster.found(namespace, &[1, 2, 3], 1).await;
    }
    for round in 0..50 {
        for namespace in 1..=6 {
            let call = request(put_op("k", vec![round]), None);
            cluster.handle(1).call(NamespaceId(namespace), E1, call, in_seconds(5)).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let metrics = [1, 2, 3].map(|node| cluster.handle(node).metrics());
    assert_eq!(metrics.map(|node| node.unknown), [0; 3]);
    let received = metrics.iter().map(|node| node.frames_in);
    let sent = metrics.iter().map(|node| node.frames_out);
    assert!(received.sum::<u64>() <= sent.sum(), "{metrics:?}");
}
