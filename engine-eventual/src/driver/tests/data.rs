//! Writes and reads, and their guarantees.

use super::*;

#[tokio::test(start_paused = true)]
async fn writes_of_each_member_reach_all_others() {
    let cluster = three(1).await;
    let began = Instant::now();
    for i in 0..30 {
        cluster.put(1 + i % 3, &format!("k{i}"), format!("{i}")).await.unwrap();
    }
    cluster.delete(2, "k0").await.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    for at in 1..=3 {
        assert_eq!(cluster.get(at, "k29").await.unwrap().unwrap(), "29", "pushed at once");
        assert_eq!(cluster.get(at, "k0").await.unwrap(), None);
    }
    cluster.settle(&[1, 2, 3]).await;
    let status = cluster.status(1).await;
    let eventual = status.eventual.unwrap();
    assert_eq!((status.mode, status.keys, eventual.copies, eventual.counters.gaps), (Mode::Eventual, 29, 1, 0));
    assert!(status.digest != Digest::EMPTY && status.members.iter().all(|m| m.active));
    // The reports tell each member that the others have caught up, and the status shows how long
    // that took.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let eventual = cluster.status(1).await.eventual.unwrap();
    assert_eq!((eventual.lag_writes, eventual.lag_ms), (0, 0));
    assert_eq!(eventual.converged_ms.iter().sum::<u64>(), 10);
    assert_eq!(cluster.handle(1).metrics().malformed, 0);
    assert!(began.elapsed() < Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn the_later_of_two_writes_wins_everywhere() {
    let cluster = three(1).await;
    for round in 0..20 {
        let writes = (1..=3).map(|at| {
            let handle = cluster.handle(at);
            let call = request(put_op("k", format!("{round}-{at}")), None);
            async move { stamp(&handle.call(NS, E1, call, in_seconds(5)).await.unwrap()) }
        });
        let mut stamps = Vec::new();
        for write in writes {
            stamps.push(write.await);
        }
        cluster.settle(&[1, 2, 3]).await;
        let last = stamps.iter().max().unwrap().node;
        assert_eq!(cluster.get(1, "k").await.unwrap().unwrap(), format!("{round}-{last}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_its_copies() {
    for copies in [2, 3] {
        let cluster = three(copies).await;
        let at = cluster.put(1, "k", "v").await.unwrap();
        let holders = cluster.nodes.values().filter(|node| {
            let disk = node.store.crash(0);
            let key = layout::data_key(NS, b"k");
            let view: &dyn duet_store::View = &*disk;
            view.get(Family::Data, &key).unwrap().is_some()
        });
        assert!(holders.count() >= copies as usize, "synced on {copies}");
        assert_eq!(at.meta.token.unwrap().seen.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_reports_the_number_of_copies() {
    let cluster = three(3).await;
    cluster.isolate(3);
    let began = Instant::now();
    let refused = cluster.put(1, "k", "v").await;
    assert_eq!(refused, Err(Error::NotEnoughCopies { have: 2, need: 3 }));
    assert!(began.elapsed() <= Duration::from_secs(5), "by its deadline");
    assert_eq!(cluster.handle(1).metrics().not_enough_copies, 1);
    // The write exists nevertheless, and spreads when the link is back.
    assert_eq!(cluster.get(2, "k").await.unwrap().unwrap(), "v");
    let lag = cluster.status(1).await.eventual.unwrap();
    assert!(lag.lag_writes == 1 && lag.lag_ms >= 4000, "{lag:?}");
    cluster.heal();
    cluster.settle(&[1, 2, 3]).await;
    cluster.put(1, "k", "w").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_accept_writes_and_converge() {
    let cluster = three(1).await;
    cluster.put(1, "before", "v").await.unwrap();
    cluster.settle(&[1, 2, 3]).await;
    cluster.isolate(3);
    for i in 0..300 {
        cluster.put(1 + i % 3, &format!("k{}", i % 100), format!("{i}")).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    let apart = cluster.status(3).await;
    assert!(apart.members.iter().all(|m| !m.active && m.lag == 100), "{:?}", apart.members);
    cluster.heal();
    let began = Instant::now();
    cluster.settle(&[1, 2, 3]).await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    for at in 1..=3 {
        for i in 200..300 {
            assert_eq!(cluster.get(at, &format!("k{}", i % 100)).await.unwrap().unwrap(), format!("{i}"));
        }
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    for at in 1..=3 {
        let eventual = cluster.status(at).await.eventual.unwrap();
        assert_eq!(
            (eventual.lag_writes, eventual.counters.digest_mismatches, eventual.counters.conflicting_markers),
            (0, 0, 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_the_writes_in_its_token() {
    let cluster = three(1).await;
    cluster.isolate(1);
    let token = cluster.put(1, "k", "v").await.unwrap().meta.token;
    let get = Op::Get { key: "k".into() };
    let began = Instant::now();
    let refused = cluster.call(2, get.clone(), token.clone()).await;
    assert!(matches!(refused, Err(Error::TokenNotCovered { .. })), "{refused:?}");
    assert_eq!(began.elapsed(), Duration::from_secs(2), "the bound");
    assert_eq!(cluster.get(2, "k").await.unwrap(), None, "without a token it sees what there is");
    let handle = cluster.handle(2);
    let op = get;
    let waiting = token.clone();
    let read = tokio::spawn(async move { handle.call(NS, E1, request(op, waiting), in_seconds(5)).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.heal();
    assert_eq!(value(&read.await.unwrap().unwrap()).unwrap(), "v");
    let metrics = cluster.handle(2).metrics();
    assert_eq!((metrics.token_waits, metrics.token_not_covered, metrics.reads), (2, 1, 3));
    // The stamp of a write is higher than the stamps in its token.
    let after = cluster.call(2, put_op("k", "w"), token.clone()).await.unwrap();
    assert!(stamp(&after).hlc > token.unwrap().seen[0].1);
    let other = Token { epoch: Epoch(9), seen: after.meta.token.unwrap().seen };
    let refused = cluster.call(2, Op::Get { key: "k".into() }, Some(other)).await;
    assert!(matches!(refused, Err(Error::TokenNotCovered { .. })), "{refused:?}");
    assert_eq!(cluster.handle(2).metrics().token_waits, 2, "time does not bring another epoch");
}

#[tokio::test(start_paused = true)]
async fn reads_see_only_synced_writes() {
    let mut cluster = Cluster::start(&[], |_| {});
    cluster.latency = Duration::from_millis(80);
    cluster.boot(1, MemoryStore::new(), 1);
    cluster.found(1, &[1], 1).await;
    cluster.put(1, "k", "old").await.unwrap();
    let handle = cluster.handle(1);
    let call = request(put_op("k", "new"), None);
    let write = tokio::spawn(async move { handle.call(NS, E1, call, in_seconds(5)).await });
    tokio::time::sleep(Duration::from_millis(40)).await;
    let bytes =
        { cluster.nodes[&1].store.snapshot() }.get(Family::Data, &layout::data_key(NS, b"k")).unwrap().unwrap();
    assert!(bytes.ends_with(b"new") || bytes.windows(3).any(|w| w == b"new"), "written, but not synced");
    assert_eq!(cluster.get(1, "k").await.unwrap().unwrap(), "old");
    write.await.unwrap().unwrap();
    assert_eq!(cluster.get(1, "k").await.unwrap().unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn an_expired_write_is_not_begun() {
    let mut cluster = Cluster::start(&[], |_| {});
    cluster.latency = Duration::from_millis(800);
    cluster.boot(1, MemoryStore::new(), 1);
    cluster.found(1, &[1], 1).await;
    let handle = cluster.handle(1);
    let call = request(put_op("k", "v"), None);
    let first = tokio::spawn(async move { handle.call(NS, E1, call, in_seconds(5)).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let call = request(put_op("late", "v"), None);
    let soon = Instant::now() + Duration::from_millis(200);
    let late = cluster.handle(1).call(NS, E1, call, soon).await;
    assert!(matches!(late, Err(Error::OutcomeUnknown { .. })) && Instant::now() == soon, "{late:?}");
    first.await.unwrap().unwrap();
    cluster.put(1, "after", "v").await.unwrap();
    assert_eq!(cluster.get(1, "late").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn operations_of_strong_namespaces_are_refused() {
    let cluster = three(1).await;
    let op = Op::CompareAndSet { expect: Expect::Absent, mutation: Mutation::put("k", "v") };
    let Err(Error::Unsupported { mode: Mode::Eventual, why }) = cluster.call(1, op, None).await else { panic!() };
    assert!(why.contains("strong namespace"), "{why}");
    let op = Op::Transaction { compares: vec![], then: vec![], otherwise: vec![], reads: vec![] };
    assert!(matches!(cluster.call(1, op, None).await, Err(Error::Unsupported { .. })));
    let handle = cluster.handle(1);
    let elsewhere = handle.call(NS, Epoch(2), request(put_op("k", "v"), None), in_seconds(5)).await;
    assert_eq!(elsewhere, Err(Error::NotHere { members: Vec::new() }));
}

#[tokio::test(start_paused = true)]
async fn scans_come_in_pages_bound_to_an_epoch() {
    let cluster = three(1).await;
    for i in 0..25 {
        cluster.put(1, &format!("k{i:02}"), vec![b'x'; 100]).await.unwrap();
    }
    cluster.delete(1, "k03").await.unwrap();
    let scan = |limit, cursor| Op::Scan { range: KeyRange::all(), limit, cursor };
    for limit in [ScanLimit { entries: 7, ..ScanLimit::default() }, ScanLimit { bytes: 700, ..ScanLimit::default() }]
    {
        let mut keys = Vec::new();
        let mut cursor = None;
        let mut pages = 0;
        loop {
            let Outcome::Page { entries, next } = cluster.call(1, scan(limit, cursor), None).await.unwrap().outcome
            else {
                panic!()
            };
            assert!(entries.len() <= 7);
            keys.extend(entries.into_iter().map(|e| e.key));
            pages += 1;
            match next {
                Some(next) => cursor = Some(next),
                None => break,
            }
        }
        assert_eq!((keys.len(), pages), (24, 4));
        assert!(keys.is_sorted() && !keys.contains(&"k03".into()));
    }
    let cursor = duet_proto::Cursor { epoch: Epoch(7), last: "k05".into() };
    let refused = cluster.call(1, scan(ScanLimit::default(), Some(cursor)), None).await;
    assert!(matches!(refused, Err(Error::EpochChanged { epoch: E1, mode: Mode::Eventual, .. })), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_refuses_writes_and_serves_reads() {
    let cluster = three(1).await;
    cluster.put(1, "k", "v").await.unwrap();
    cluster.nodes[&1].store.set_free_space(RESERVE - 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let refused = cluster.put(1, "k", "w").await;
    assert!(matches!(refused, Err(Error::DiskFull { reserve: RESERVE, .. })), "{refused:?}");
    assert_eq!(cluster.get(1, "k").await.unwrap().unwrap(), "v");
    cluster.put(2, "k", "x").await.unwrap();
    cluster.settle(&[1, 2, 3]).await;
    // Data from peers has a limit too: half of the reserve.
    cluster.nodes[&1].store.set_free_space(RESERVE / 2);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.put(2, "k", "y").await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.get(1, "k").await.unwrap().unwrap(), "x");
    assert!(cluster.handle(1).metrics().disk_refused > 0);
    // Deletes free space, both here and on the peer that sends them.
    cluster.delete(2, "k").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.get(1, "k").await.unwrap(), None);
    cluster.delete(1, "k").await.unwrap();
    cluster.nodes[&1].store.set_free_space(u64::MAX);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.put(1, "k", "z").await.unwrap();
    cluster.settle(&[1, 2, 3]).await;
}

const HOUR_MS: u64 = 3_600_000;

#[tokio::test(start_paused = true)]
async fn a_clock_that_jumps_undoes_nothing() {
    let cluster = three(1).await;
    for ahead_ms in [0, HOUR_MS, 0] {
        cluster.nodes[&3].wall.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        for i in 0..100 {
            for at in [3, 1, 2] {
                cluster.put(at, "k", format!("{at} wrote {i}")).await.unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        cluster.settle(&[1, 2, 3]).await;
        assert_eq!(cluster.get(3, "k").await.unwrap().unwrap(), "2 wrote 99", "{ahead_ms} ms ahead");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_with_a_wrong_clock_takes_over_the_time_of_the_others() {
    let mut cluster = three(1).await;
    cluster.put(3, "k", "v").await.unwrap();
    cluster.settle(&[1, 2, 3]).await;
    let disk = cluster.crash(3, 1);
    cluster.wrong_ms = HOUR_MS;
    cluster.restart(3, disk);
    let refused = cluster.put(3, "k", "from the future").await;
    assert!(matches!(refused, Err(Error::Unavailable { .. })), "{refused:?}");
    cluster.put_soon(3, "k", "0").await;
    for i in 1..100 {
        cluster.put(1 + i % 3, "k", format!("{i}")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.settle(&[1, 2, 3]).await;
    assert_eq!(cluster.get(3, "k").await.unwrap().unwrap(), "99");
}

#[tokio::test(start_paused = true)]
async fn two_nodes_whose_clocks_differ_refuse_writes_until_they_agree() {
    let mut cluster = Cluster::start(&[1, 2], |_| {});
    cluster.found(1, &[1, 2], 1).await;
    cluster.put(1, "k", "v").await.unwrap();
    cluster.settle(&[1, 2]).await;
    let disks = [1, 2].map(|id| cluster.crash(id, 1));
    for (id, disk) in (1..).zip(disks) {
        cluster.restart(id, disk);
        cluster.wrong_ms = HOUR_MS;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    for id in [1, 2] {
        let refused = cluster.put(id, "k", "?").await;
        assert!(matches!(refused, Err(Error::ClockSkew(_))), "{refused:?}");
        assert!(cluster.status(id).await.eventual.unwrap().clock.is_some());
        assert!(cluster.handle(id).metrics().clock_skew > 0);
    }
    cluster.nodes[&2].wall.ahead_ms.store(0, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.put(2, "k", "w").await.unwrap();
    assert!(cluster.status(2).await.eventual.unwrap().clock.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_damaged_record_is_found_by_a_reader_and_replaced() {
    let cluster = three(1).await;
    for i in 0..20 {
        cluster.put(1, &format!("k{i}"), "v").await.unwrap();
    }
    cluster.settle(&[1, 2, 3]).await;
    for (key, scrub) in [("k3", false), ("k4", true)] {
        let before = cluster.status(2).await.eventual.unwrap().counters.healed;
        assert!(cluster.nodes[&2].store.damage(Family::Data, &layout::data_key(NS, key.as_bytes())));
        if scrub {
            cluster.handle(2).scrub(ID).await.unwrap();
        } else {
            let read = cluster.get(2, key).await;
            assert!(matches!(read, Err(Error::Corrupt { .. })), "{read:?}");
        }
        let mut healed = false;
        for _ in 0..300 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            healed |= cluster.status(2).await.eventual.unwrap().counters.healed > before;
        }
        assert!(healed);
        assert_eq!(cluster.get(2, key).await.unwrap().unwrap(), "v");
    }
    let eventual = cluster.status(2).await.eventual.unwrap();
    assert_eq!((eventual.counters.damaged, eventual.counters.healed), (2, 2));
    cluster.settle(&[1, 2, 3]).await;
    cluster.handle(2).scrub(ID).await.unwrap();
    let unknown = EpochId { namespace: NamespaceId(9), epoch: E1 };
    assert_eq!(cluster.handle(2).scrub(unknown).await, Err(EventualReplicaError::Unknown(unknown)));
}

#[tokio::test(start_paused = true)]
async fn digests_that_differ_for_long_start_anti_entropy() {
    // Each round replaces what the test has put on the board, so no round may coincide with a beat.
    let cluster = Cluster::start(&[1, 2], |config| {
        config.gossip =
            Some(crate::GossipConfig { interval: Duration::from_millis(9973), ..crate::GossipConfig::new("test") })
    });
    cluster.found(1, &[1, 2], 1).await;
    cluster.put(1, "k", "v").await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let sessions = async || cluster.status(1).await.eventual.unwrap().counters.sessions;
    let board = cluster.handle(1).board;
    let before = sessions().await;
    for (seconds, differs, expected) in [(10, true, 0), (20, false, 0), (20, true, 1)] {
        let mut namespaces = board.own_state().clone();
        namespaces.values_mut().for_each(|replica| replica.digest.0 ^= u128::from(differs));
        for _ in 0..1000 * seconds {
            board.alive().insert(
                NodeId(2),
                crate::NodeGossip { alive: true, namespaces: namespaces.clone(), ..Default::default() },
            );
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(sessions().await - before, expected, "after {seconds} s");
    }
}
