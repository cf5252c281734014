//! Order, grouping and failures of the committer, and crashes of the in-memory twin.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use duet_store::{
    Batch, Committer, Family, Store, StoreError, View,
    memory::{Fault, MemoryStore},
};
use proptest::prelude::*;

const PATIENCE: Duration = Duration::from_secs(60);

fn one(n: u32) -> Batch {
    let mut batch = Batch::new();
    batch.put(Family::Data, n.to_be_bytes().to_vec(), "v");
    batch
}

fn held(store: &dyn Store) -> Vec<u32> {
    let scan = store.scan(Family::Data, b"", None).unwrap();
    scan.map(|e| u32::from_be_bytes(e.unwrap().0.as_ref().try_into().unwrap())).collect()
}

#[tokio::test(start_paused = true)]
async fn waiting_batches_share_one_sync_and_complete_in_order() {
    let store = MemoryStore::new();
    let committer = Committer::start_task(store.clone(), || Duration::from_millis(5));
    let order = Arc::new(Mutex::new(Vec::new()));
    for n in 0..100 {
        let order = order.clone();
        let store = store.clone();
        committer.submit_with(one(n), move |result| {
            assert_eq!(result, Ok(()));
            assert_eq!(store.unsynced(), 0, "told only what is durable");
            order.lock().unwrap().push(n);
        });
    }
    committer.submit(Batch::new()).await.unwrap();
    assert_eq!(*order.lock().unwrap(), (0..100).collect::<Vec<_>>());
    let stats = committer.stats();
    assert_eq!((stats.batches, stats.groups, stats.queued), (101, 1, 0));
    assert_eq!((stats.busy_us, stats.took_ms[3]), (5000, 1), "five milliseconds lie in the bucket up to eight");
    assert_eq!((stats.held[7], stats.held.iter().sum()), (1, 1), "101 batches lie in the bucket up to 128");
    assert_eq!(store.stats().syncs, 1);
}

#[tokio::test(start_paused = true)]
async fn an_empty_batch_makes_direct_writes_durable() {
    let store = MemoryStore::new();
    let committer = Committer::start_task(store.clone(), || Duration::from_millis(1));
    store.write(one(1)).unwrap();
    committer.submit(Batch::new()).await.unwrap();
    assert_eq!(held(&*store.crash(0)), [1]);
}

#[tokio::test(start_paused = true)]
async fn submitters_that_write_share_a_sync_and_write_nothing_after_the_stop() {
    let store = MemoryStore::new();
    let committer = Committer::start_task(store.clone(), || Duration::from_millis(5)).submitters_write(true);
    let first = committer.submit(one(1));
    let second = committer.submit(one(2));
    assert_eq!((held(&*store), store.unsynced()), (vec![1, 2], 2));
    assert_eq!((first.await, second.await), (Ok(()), Ok(())));
    assert_eq!((store.unsynced(), store.stats().syncs, committer.stats().bytes), (0, 1, 10));
    committer.stop().await;
    assert_eq!(committer.submit(one(3)).await, Err(StoreError::Closed));
    assert_eq!(held(&*store), [1, 2]);
}

#[tokio::test]
async fn a_panic_is_reported_as_a_failure() {
    let store = MemoryStore::new();
    let committer = Committer::start_thread(store).unwrap();
    committer.submit_with(one(1), |_| panic!("planted"));
    let failure = tokio::time::timeout(Duration::from_secs(10), committer.failed()).await.unwrap();
    assert!(matches!(failure, StoreError::Io { .. }), "{failure}");
    assert_eq!(committer.submit(one(2)).await, Err(failure));
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_reported_to_all_and_ends_all_writes() {
    for (fault, themselves) in
        [Fault::Write, Fault::Sync, Fault::Full].into_iter().flat_map(|fault| [(fault, false), (fault, true)])
    {
        let store = MemoryStore::new();
        let committer =
            Committer::start_task(store.clone(), || Duration::from_millis(1)).submitters_write(themselves);
        committer.submit(one(0)).await.unwrap();
        let watcher = tokio::spawn({
            let committer = committer.clone();
            async move { committer.failed().await }
        });
        tokio::task::yield_now().await;
        store.fail(fault);
        let a = committer.submit(one(1));
        let b = committer.submit(one(2));
        let first = a.await.unwrap_err();
        match b.await {
            // The second batch was a write of its own, after the failure.
            second if themselves && fault != Fault::Sync => {
                assert!(matches!(second, Err(StoreError::Poisoned { .. })))
            }
            second => assert_eq!(second, Err(first.clone())),
        }
        assert!(matches!(first, StoreError::Io { .. } | StoreError::Full { .. }), "{first}");
        assert_eq!(watcher.await.unwrap(), first);
        assert_eq!(committer.failed().await, first, "whoever asks later is told too");
        for n in 3..5 {
            assert!(matches!(committer.submit(one(n)).await, Err(StoreError::Poisoned { .. })));
        }
        assert!(matches!(store.poisoned(), Some(StoreError::Poisoned { .. })));
        let after = held(&*store.crash(7));
        assert!(after.contains(&0) && !after.contains(&3) && !after.contains(&4), "{after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_during_a_sync_closes_the_old_handle() {
    let store = MemoryStore::new();
    let committer = Committer::start_task(store.clone(), || Duration::from_millis(10));
    assert_eq!(committer.under_way(), Duration::ZERO);
    let pending = committer.submit(one(1));
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(committer.under_way(), Duration::from_millis(5));
    assert_eq!(held(&*store), [1], "written, not yet durable");
    let after = store.crash(0);
    assert_eq!(pending.await, Err(StoreError::Closed));
    assert_eq!(store.write(one(2)), Err(StoreError::Closed));
    assert_eq!(store.get(Family::Data, b"absent"), Err(StoreError::Closed));
    let kept = held(&*after);
    assert!(kept.is_empty() || kept == [1], "{kept:?}");
}

#[tokio::test]
async fn the_thread_commits_everything_and_stops() {
    let store = MemoryStore::new();
    let committer = Committer::start_thread(store.clone()).unwrap();
    let order = Arc::new(Mutex::new(Vec::new()));
    for n in 0..1000 {
        let order = order.clone();
        committer.submit_with(one(n), move |_| order.lock().unwrap().push(n));
    }
    tokio::time::timeout(PATIENCE, committer.stop()).await.expect("it stops");
    assert_eq!(*order.lock().unwrap(), (0..1000).collect::<Vec<_>>());
    assert_eq!(Arc::strong_count(&store), 1, "the thread has let go of the store");
    assert_eq!(committer.submit(one(1)).await, Err(StoreError::Closed));
    assert_eq!(committer.stats().queued, 0);
    assert_eq!(held(&*store.crash(0)).len(), 1000);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// A crash leaves a prefix of the writes with everything synced, and the same seed leaves the
    /// same prefix.
    #[test]
    fn a_crash_leaves_a_prefix(synced in 0u32..20, unsynced in 0u32..20, seed in any::<u64>()) {
        let run = || {
            let store = MemoryStore::new();
            for n in 0..synced {
                store.write(one(n)).unwrap();
            }
            store.sync().unwrap();
            for n in synced..synced + unsynced {
                store.write(one(n)).unwrap();
            }
            held(&*store.crash(seed))
        };
        let kept = run();
        prop_assert_eq!(&kept, &(0..kept.len() as u32).collect::<Vec<_>>());
        prop_assert!(kept.len() as u32 >= synced && kept.len() as u32 <= synced + unsynced);
        prop_assert_eq!(run(), kept);
    }
}

#[test]
fn a_crash_loses_all_some_or_none_of_the_unsynced_writes() {
    let mut seen = [false; 11];
    for seed in 0..400 {
        let store = MemoryStore::new();
        (0..10).for_each(|n| store.write(one(n)).unwrap());
        seen[held(&*store.crash(seed)).len()] = true;
    }
    assert_eq!(seen, [true; 11]);
}

#[test]
fn a_kill_loses_nothing_and_free_space_survives() {
    let store = MemoryStore::new();
    store.write(one(1)).unwrap();
    store.set_free_space(17);
    let after = store.kill();
    assert_eq!(held(&*after), [1]);
    assert_eq!(after.free_space(), Ok(17));
}
