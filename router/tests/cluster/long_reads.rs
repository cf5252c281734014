//! Reads whose work grows with the namespace do not run on the threads that serve requests.

use std::sync::Arc;

use bytes::Bytes;
use duet_proto::{ActionResult, Admin, KeyRange, Op, Outcome, Retention, ScanLimit, SettingsPatch};
use duet_store::{Batch, Family, Scan, Snapshot, Store, StoreError, StoreStats, View, memory::MemoryStore};
use tokio::{runtime::Builder, sync::oneshot, task::spawn_blocking};

use crate::harness::{Cluster, name};

/// A store in memory that claims to read from a disk.
struct Blocking(Arc<MemoryStore>);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl View for Blocking {
    forward! {
        get(family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
        scan(family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError>;
        scan_reverse(family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError>;
    }
}

impl Store for Blocking {
    forward! {
        write(batch: Batch) -> Result<(), StoreError>;
        sync() -> Result<(), StoreError>;
        opened() -> u64;
        synced() -> u64;
        snapshot() -> Arc<dyn Snapshot>;
        free_space() -> Result<u64, StoreError>;
        stats() -> StoreStats;
        poisoned() -> Option<StoreError>;
    }

    fn reads_block(&self) -> bool {
        true
    }
}

#[test]
fn a_write_overtakes_the_count_of_a_range() {
    Builder::new_current_thread().enable_time().max_blocking_threads(1).build().unwrap().block_on(async {
        let mut cluster = Cluster::prepare(1);
        cluster.wrap_store = |store| Arc::new(Blocking(store));
        cluster.run(1);
        cluster.ready(1).await;
        cluster.until(|cluster| cluster.nodes[&1].router.upgrade().level == duet_proto::Level::NEWEST).await;
        cluster.create(1, "orders", &[]).await.unwrap();
        let history = Some(Retention::Revisions(100));
        let patch = Box::new(SettingsPatch { retention: Some(history), ..SettingsPatch::default() });
        cluster.admin(1, Admin::ChangeSettings { name: name("orders"), patch }).await.unwrap();
        let batch = async |op| match cluster.call(1, "orders", op).await?.outcome {
            Outcome::Batch(result) => Ok::<_, duet_proto::Error>(result),
            other => panic!("{other:?}"),
        };
        let limit = ScanLimit { entries: 1, ..ScanLimit::default() };
        let count = |revision| Op::Past { range: KeyRange::all(), limit, revision, count: true };
        cluster.put(1, "orders", "beyond the page", "v").await;
        // The history begins a moment after its setting.
        let revision = loop {
            cluster.put(1, "orders", "first", "v").await;
            let revision = batch(Op::Batch { actions: Vec::new() }).await.unwrap().revision;
            if batch(count(revision)).await.is_ok() {
                break revision;
            }
        };

        // The only other thread is taken, so the count lasts until the test lets it go.
        let (release, released) = oneshot::channel::<()>();
        spawn_blocking(|| released.blocking_recv());
        let mut counting = Box::pin(batch(count(revision)));
        tokio::select! {
            biased;
            _ = &mut counting => panic!("the count has run on the serving thread"),
            () = cluster.put(1, "orders", "second", "v") => drop(release),
        }
        assert!(matches!(counting.await.unwrap().results[..], [ActionResult::Read { total: Some(2), .. }]));
    });
}
