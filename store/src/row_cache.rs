//! A cache of the most recently used rows in front of a store. It serves most reads, including
//! those of records that a write replaces.

mod shards;

use std::{
    fmt,
    hash::BuildHasher,
    iter::repeat_n,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::{Buf, Bytes};
use duet_proto::NamespaceId;
use parking_lot::{Mutex, RwLock};
use quick_cache::DefaultHashBuilder;

use self::shards::Shards;
use crate::{Batch, Edit, Family, SideCache, StoreError, layout, lock_across_writes};

/// The most rows that are warmed at once. More would displace each other from the processor's cache.
const WARM_ROWS: usize = 1024;
/// The number of deleted ranges that are kept separately.
const RANGES: usize = 64;
/// The number of stripes: one for each bit of a set of them.
const STRIPES: usize = u64::BITS as usize;

/// Rows of [`Family::Data`] as they are in the store. The size is limited in bytes. A scan of all
/// rows does not displace frequently used rows.
///
/// The store numbers its writes; a *position* is such a number. A cached row has been in the store
/// since some position. Each namespace belongs to a *stripe*. Writes of one stripe run one after the
/// other, so they reach the cache in the order of the log. Those of different stripes run side by side.
/// The rows of a stripe are valid up to its position `settled`. So the cache may serve
///
/// - a read of the current state, if nothing was written after `settled`;
/// - a read at a position up to `settled`, if the row is at least that old.
///
/// All other reads go to the store. If a row is written while a reader is loading it, the reader
/// finds its slot changed and stores nothing.
///
/// Rows are found by the hash of their key, and each key is stored with its value. Most of the cost
/// of a lookup is access to memory that is not in the processor's cache. Two keys with the same
/// hash displace each other.
///
/// A deleted range may have millions of rows, so it is only noted and not searched for in the
/// cache. Its rows are not served any more, and they are displaced when space is needed.
pub(crate) struct RowCache {
    rows: Shards,
    hasher: DefaultHashBuilder,
    stripes: [Stripe; STRIPES],
    deleted: RwLock<DeletedRanges>,
    /// The position of the last deleted range.
    deleted_at: AtomicU64,
    /// The number of side caches that were made.
    sides: AtomicU64,
}

/// Each stripe has its own line in the processor's cache.
#[repr(align(64))]
struct Stripe {
    writing: Mutex<()>,
    /// The position before the write in progress, or the maximum if there is none.
    settled: AtomicU64,
}

/// Returns the stripe of a key, by the last byte of its namespace.
fn stripe_of(key: &[u8]) -> usize {
    key.get(7).map_or(0, |byte| usize::from(*byte) % STRIPES)
}

/// Returns the set of stripes that an edit changes. Ranges are rare, and count for all.
fn stripes_of(edit: &Edit) -> u64 {
    match edit {
        Edit::Put(Family::Data, key, _) | Edit::Delete(Family::Data, key) => 1 << stripe_of(key),
        Edit::DeleteRange(Family::Data, ..) => u64::MAX,
        _ => 0,
    }
}

/// The deleted ranges, each with the position of its deletion.
#[derive(Default)]
struct DeletedRanges {
    ranges: Vec<(Bytes, Bytes, u64)>,
    /// Ranges deleted before this position are forgotten. Every older row may have been in one of
    /// them.
    forgotten_before: u64,
}

impl DeletedRanges {
    fn note(&mut self, from: &Bytes, to: &Bytes, at: u64) {
        if self.ranges.len() == RANGES {
            self.forgotten_before =
                self.ranges.drain(..).fold(self.forgotten_before, |all, (.., at)| all.max(at + 1));
        }
        self.ranges.push((from.clone(), to.clone(), at));
    }

    fn holds(&self, key: &[u8], since: u64) -> bool {
        let within = |(from, to, at): &(Bytes, Bytes, u64)| since <= *at && &from[..] <= key && key < &to[..];
        since < self.forgotten_before || self.ranges.iter().any(within)
    }
}

#[derive(Clone)]
struct Row {
    /// The key, followed by the value.
    bytes: Arc<[u8]>,
    key: usize,
    /// A position at which the row already existed.
    since: u64,
}

impl Row {
    /// Copies the bytes, because they may be a slice of a much larger buffer.
    fn new(key: &[u8], value: &[u8], since: u64) -> Row {
        // The bytes are allocated directly in their final place. `concat` would copy them twice.
        let mut bytes: Arc<[u8]> = repeat_n(0, key.len() + value.len()).collect();
        let (keys, values) = Arc::get_mut(&mut bytes).expect("nobody else has it yet").split_at_mut(key.len());
        keys.copy_from_slice(key);
        values.copy_from_slice(value);
        Row { bytes, key: key.len(), since }
    }

    /// Returns the value if the row has this key and already existed at the position `at`.
    fn value_at(self, key: &[u8], at: Option<u64>) -> Option<Bytes> {
        let wanted = &self.bytes[..self.key] == key && at.is_none_or(|at| self.since <= at);
        let mut value = wanted.then(|| Bytes::from_owner(self.bytes))?;
        value.advance(self.key);
        Some(value)
    }
}

impl RowCache {
    pub(crate) fn new(bytes: usize) -> RowCache {
        let stripes = [const { Stripe { writing: Mutex::new(()), settled: AtomicU64::new(u64::MAX) } }; STRIPES];
        RowCache {
            rows: Shards::new(bytes),
            hasher: DefaultHashBuilder::default(),
            stripes,
            deleted: RwLock::default(),
            deleted_at: AtomicU64::new(0),
            sides: AtomicU64::new(0),
        }
    }

    /// Returns a new side cache. Its entries compete with the rows for memory, also after it is dropped.
    pub(crate) fn side(self: &Arc<Self>) -> Arc<dyn SideCache> {
        Arc::new(Side { cache: self.clone(), number: self.sides.fetch_add(1, Ordering::Relaxed) })
    }

    /// Returns whether a row with this key is probably cached.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.rows.contains(self.hasher.hash_one(key))
    }

    /// See [`View::warm`](crate::View::warm).
    pub(crate) fn warm(&self, namespace: NamespaceId, keys: &mut dyn Iterator<Item = &Bytes>) {
        let slot = |key: &Bytes| layout::with_data_key(namespace, key, |row| self.hasher.hash_one(row));
        // A single lookup overlaps with nothing.
        if let Some((first, second)) = keys.next().zip(keys.next()) {
            self.rows.warm(&Vec::from_iter([first, second].into_iter().chain(keys).take(WARM_ROWS).map(slot)));
        }
    }

    /// Returns a row for the cache, unless it is too large.
    fn row(&self, key: &[u8], value: &[u8], since: u64) -> Option<Row> {
        self.rows.fits(key.len() + value.len()).then(|| Row::new(key, value, since))
    }

    /// Removes all rows.
    pub(crate) fn clear(&self) {
        self.rows.clear();
    }

    /// Returns the size of the cache, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.rows.bytes()
    }

    /// Returns a row as it was at the position `at`, or as it is now, from the cache or else from
    /// `read`. `latest` returns the current position of the store.
    pub(crate) fn get(
        &self,
        key: &[u8],
        at: Option<u64>,
        latest: impl Fn() -> u64,
        read: impl FnOnce() -> Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<Bytes>, StoreError> {
        let settled = || self.stripes[stripe_of(key)].settled.load(Ordering::SeqCst);
        if at.unwrap_or_else(&latest) > settled() {
            return read();
        }
        let slot = self.hasher.hash_one(key);
        match self.rows.get(slot) {
            Ok(row) if self.is_deleted(key, row.since) => {
                self.rows.set(slot, None);
                read()
            }
            Ok(row) => row.value_at(key, at).map_or_else(read, |value| Ok(Some(value))),
            Err(vacancy) => {
                let deleted_at = self.deleted_at.load(Ordering::Acquire);
                let found = read()?;
                let since = latest();
                // The row is cached only if it is certainly current at `since`. At an older
                // position, the store may have had another row. A row that was deleted with a range
                // during the read would seem newer than the deletion, if other writes followed.
                let is_current = at.is_none_or(|at| at == since)
                    && since <= settled()
                    && self.deleted_at.load(Ordering::Acquire) == deleted_at;
                if let Some(row) = found.as_ref().filter(|_| is_current).and_then(|value| self.row(key, value, since))
                {
                    self.rows.fill(vacancy, row);
                }
                Ok(found)
            }
        }
    }

    /// Returns whether a row from this position was deleted with a range since then.
    fn is_deleted(&self, key: &[u8], since: u64) -> bool {
        since <= self.deleted_at.load(Ordering::Acquire) && self.deleted.read().holds(key, since)
    }

    /// Writes a batch to the store with `write`, and then to the cache. `latest` returns the current
    /// position of the store.
    pub(crate) fn write<E>(
        &self,
        batch: &Batch,
        latest: impl Fn() -> u64,
        write: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let changed = batch.edits().iter().fold(0, |set, edit| set | stripes_of(edit));
        // All writers lock in the same order.
        let stripes = (0..STRIPES).filter(|number| changed >> number & 1 == 1).map(|number| &self.stripes[number]);
        let locked: Vec<_> = stripes.map(|stripe| (stripe, lock_across_writes(&stripe.writing))).collect();
        let settle =
            |position| locked.iter().for_each(|(stripe, _)| stripe.settled.store(position, Ordering::SeqCst));
        settle(latest());
        let written = write().map(|()| self.update(batch, latest()));
        settle(u64::MAX);
        written
    }

    /// Caches a written batch. `latest` is its position, or a later one.
    fn update(&self, batch: &Batch, latest: u64) {
        for edit in batch.edits() {
            match edit {
                // If the new row is too large, the old one is removed.
                Edit::Put(Family::Data, key, value) => {
                    self.rows.set(self.hasher.hash_one(key.as_ref()), self.row(key, value, latest))
                }
                Edit::Delete(Family::Data, key) => self.rows.set(self.hasher.hash_one(key.as_ref()), None),
                Edit::DeleteRange(Family::Data, from, to) => {
                    self.deleted.write().note(from, to, latest);
                    self.deleted_at.store(latest, Ordering::Release);
                }
                _ => {}
            }
        }
    }
}

/// Entries among the rows, which have the number of their side cache in the place of a position.
struct Side {
    cache: Arc<RowCache>,
    number: u64,
}

impl Side {
    fn slot(&self, key: &[u8]) -> u64 {
        self.cache.hasher.hash_one((self.number, key))
    }
}

impl SideCache for Side {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.cache.rows.get(self.slot(key)).ok().filter(|row| row.since == self.number)?.value_at(key, None)
    }

    fn set(&self, key: &[u8], value: Option<&[u8]>) {
        self.cache.rows.set(self.slot(key), value.and_then(|value| self.cache.row(key, value, self.number)));
    }
}

impl fmt::Debug for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Side").field(&self.number).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const KEY: &[u8] = b"key";

    fn put(value: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.put(Family::Data, KEY, value);
        batch
    }

    fn delete() -> Batch {
        let mut batch = Batch::new();
        batch.delete(Family::Data, KEY);
        batch
    }

    /// A store with one row, and its cache.
    struct SmallStore {
        cache: RowCache,
        latest: Cell<u64>,
    }

    impl SmallStore {
        fn new() -> SmallStore {
            SmallStore { cache: RowCache::new(1 << 20), latest: Cell::new(0) }
        }

        /// Applies a write to the store, and then to the cache.
        fn write(&self, batch: &Batch) {
            self.write_and(batch, || ());
        }

        /// Runs a function when the store has a write, but the cache does not.
        fn write_and(&self, batch: &Batch, meanwhile: impl FnOnce()) {
            let write = || {
                self.latest.set(self.latest.get() + 1);
                meanwhile();
                Ok::<_, ()>(())
            };
            self.cache.write(batch, || self.latest.get(), write).unwrap();
        }

        fn get(&self, stored: Option<&'static str>) -> Option<Bytes> {
            self.cache.get(KEY, None, || self.latest.get(), || Ok(stored.map(Bytes::from))).unwrap()
        }

        fn get_at(&self, at: u64, stored: Option<&'static str>) -> Option<Bytes> {
            self.cache.get(KEY, Some(at), || self.latest.get(), || Ok(stored.map(Bytes::from))).unwrap()
        }

        /// Returns the cached value. The store would return `None`, which is not cached.
        fn held(&self) -> Option<Bytes> {
            self.get(None)
        }
    }

    #[test]
    fn side_caches_see_neither_each_other_nor_the_rows() {
        let cache = Arc::new(RowCache::new(1 << 20));
        let one = cache.side();
        let other = cache.side();
        one.set(KEY, Some(b"list"));
        assert_eq!((one.get(KEY), other.get(KEY)), (Some("list".into()), None));
        assert_eq!(cache.get(KEY, None, || 0, || Ok(None)).unwrap(), None);
        one.set(KEY, Some(&vec![0; 1 << 20]));
        assert_eq!(one.get(KEY), None, "a value that does not fit still replaces the old one");
    }
    #[test]
    fn rows_are_cached_after_reads_and_writes() {
        let small = SmallStore::new();
        assert_eq!(small.held(), None);
        assert_eq!(small.get(Some("a")), Some("a".into()));
        assert_eq!(small.held(), Some("a".into()));
        small.write(&put("b"));
        assert_eq!(small.held(), Some("b".into()));
        let mut elsewhere = Batch::new();
        elsewhere.delete(Family::Origin, KEY);
        small.write(&elsewhere);
        assert_eq!(small.held(), Some("b".into()));
        small.write(&delete());
        assert_eq!(small.held(), None);
    }

    /// A reader has loaded the old row while it is replaced or deleted.
    #[test]
    fn a_slow_reader_caches_no_old_row() {
        let mut cleared = Batch::new();
        cleared.delete_range(Family::Data, "a", "z");
        for (batch, after) in [(put("new"), Some(Bytes::from("new"))), (delete(), None), (cleared, None)] {
            let one = SmallStore::new();
            let other = SmallStore::new();
            let slow = |small: &SmallStore| {
                small.write(&batch);
                Ok(Some("old".into()))
            };
            assert_eq!(one.cache.get(KEY, None, || one.latest.get(), || slow(&one)).unwrap(), Some("old".into()));
            assert_eq!(other.cache.get(KEY, Some(0), || 0, || slow(&other)).unwrap(), Some("old".into()));
            assert_eq!((one.held(), other.held()), (after.clone(), after));
        }
    }

    /// The store already has a write that the cache does not have yet. Readers of that state must
    /// go to the store.
    #[test]
    fn a_write_that_is_not_cached_yet_is_read_from_the_store() {
        let small = SmallStore::new();
        small.write(&put("old"));
        small.write_and(&put("new"), || {
            assert_eq!(small.get(Some("new")), Some("new".into()));
            assert_eq!(small.get_at(2, Some("new")), Some("new".into()));
            assert_eq!(small.get_at(1, Some("not asked")), Some("old".into()));
        });
        assert_eq!(small.held(), Some("new".into()));
    }

    #[test]
    fn a_write_of_another_namespace_stops_neither_writes_nor_the_cache() {
        let small = SmallStore::new();
        let mut other = Batch::new();
        other.put(Family::Data, crate::layout::data_key(duet_proto::NamespaceId(1), KEY), "other");
        small.write_and(&other, || {
            assert!(!small.cache.stripes[stripe_of(KEY)].writing.is_locked());
            small.write(&put("own"));
            assert_eq!(small.held(), Some("own".into()));
        });
    }

    #[test]
    fn a_read_at_a_position_returns_the_row_of_that_position() {
        let small = SmallStore::new();
        small.write(&put("one"));
        small.write(&Batch::new());
        small.write(&put("three"));
        assert_eq!(small.get_at(2, Some("one")), Some("one".into()), "read from the store");
        assert_eq!(small.get_at(3, None), Some("three".into()));
        small.write(&delete());
        assert_eq!(small.get_at(3, Some("three")), Some("three".into()), "read from the store");
        assert_eq!(small.held(), None, "what an old point was told is not what there is");
        assert_eq!(small.get_at(4, None), None);
        small.write(&Batch::new());
        assert_eq!(small.get_at(5, Some("back")), Some("back".into()));
        assert_eq!(small.held(), Some("back".into()), "nothing was written since");
        small.write(&delete());
        assert_eq!(small.get(Some("six")), Some("six".into()));
        assert_eq!(small.get_at(5, Some("back")), Some("back".into()), "six may be newer");
        assert_eq!(small.get_at(6, None), Some("six".into()));
    }

    /// Two keys have the same hash. A read of one key must not return the row of the other.
    #[test]
    fn keys_with_the_same_hash_are_distinguished() {
        let small = SmallStore::new();
        let slot = small.cache.hasher.hash_one(KEY);
        let other = || small.cache.rows.set(slot, Some(Row::new(b"ke", b"y of another", 0)));
        other();
        assert_eq!(small.get(None), None);
        assert_eq!(small.get_at(0, Some("stored")), Some("stored".into()));
        small.write(&put("new"));
        assert_eq!(small.held(), Some("new".into()));
        other();
        small.write(&delete());
        assert_eq!(small.held(), None);
    }

    fn delete_range(from: &'static str, to: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.delete_range(Family::Data, from, to);
        batch
    }

    #[test]
    fn a_deleted_range_removes_only_its_own_rows() {
        let small = SmallStore::new();
        small.write(&put("old"));
        small.write(&delete_range("a", "key"));
        small.write(&delete_range("kez", "z"));
        assert_eq!(small.held(), Some("old".into()), "in no range");
        small.write(&delete_range("key", "kez"));
        assert_eq!(small.get_at(3, Some("old")), Some("old".into()), "before it was deleted, as the store says");
        assert_eq!(small.held(), None);
        small.write(&put("new"));
        assert_eq!(small.held(), Some("new".into()));
        // More ranges than are kept separately.
        for _ in 0..=RANGES {
            small.write(&delete_range("a", "b"));
        }
        assert_eq!(small.get(Some("read")), Some("read".into()));
        assert_eq!(small.held(), None, "what was not told makes room");
        assert_eq!(small.get(Some("read")), Some("read".into()));
        assert_eq!(small.held(), Some("read".into()));
    }

    /// A range is deleted during a read, and another write follows. The loaded row would then seem
    /// newer than the deletion.
    #[test]
    fn a_reader_slower_than_two_writes_caches_no_old_row() {
        let small = SmallStore::new();
        let slow = || {
            small.write(&delete_range("a", "z"));
            small.write(&Batch::new());
            Ok(Some("old".into()))
        };
        assert_eq!(small.cache.get(KEY, None, || small.latest.get(), slow).unwrap(), Some("old".into()));
        assert_eq!(small.held(), None);
    }

    /// The new row is too large for the cache. The old one would fit, but it must not be cached
    /// after the new one was written.
    #[test]
    fn a_slow_reader_caches_no_old_row_after_one_that_is_too_large() {
        let small = SmallStore::new();
        let slow = || {
            let mut batch = Batch::new();
            batch.put(Family::Data, KEY, vec![7; 1 << 20]);
            small.write(&batch);
            Ok(Some("old".into()))
        };
        assert_eq!(small.cache.get(KEY, None, || small.latest.get(), slow).unwrap(), Some("old".into()));
        assert_eq!((small.held(), small.get_at(1, None)), (None, None));
    }

    #[test]
    fn a_failed_read_caches_nothing() {
        let small = SmallStore::new();
        let failed = || Err(StoreError::corrupt("damage"));
        small.cache.get(KEY, None, || 0, failed).unwrap_err();
        small.cache.get(KEY, Some(0), || 0, failed).unwrap_err();
        assert_eq!(small.get(Some("a")), Some("a".into()));
    }

    #[test]
    fn the_cache_is_limited_in_bytes() {
        let cache = RowCache::new(1 << 20);
        for number in 0..10_000_u32 {
            let mut batch = Batch::new();
            batch.put(Family::Data, number.to_be_bytes().to_vec(), vec![7; 1000]);
            cache.update(&batch, u64::from(number));
        }
        assert!(cache.bytes() <= 1 << 20, "{}", cache.bytes());
    }
}
