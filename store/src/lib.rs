//! The store that both engines share.
//!
//! A node has one ordered store of bytes with one write-ahead log. The engines read it through
//! [`View`]. They write directly to it if a crash may lose the write. If a client or peer will rely
//! on the write, it goes through the [`Committer`]:
//!
//! ```text
//!  raft groups ──┐ submit                           ┌─ RocksStore   (the daemon)
//!                ├───────► Committer ─► write, sync ─┤
//!  eventual   ───┘ ◄───────── durable, in order      └─ MemoryStore  (the simulation)
//!      │ write: visible now, durable with the next sync     ▲
//!      └────────────────────────────────────────────────────┘
//! ```
//!
//! **The log is ordered.** A prefix of all writes survives a crash. So a sync covers every earlier
//! write, also those that did not pass the committer.
//!
//! **The first failure is the last.** After a failed write or sync, the state of the disk is
//! unknown. The store then refuses all writes, and the node stops.
//!
//! Both engines change records through a [`Table`], which keeps their lists, summary and size.
//!
//! The crate also has the functions that a node needs around its store: the identity of the data
//! directory ([`open_node`]), a clock that does not jump ([`NodeClock`]), and the reserve that
//! keeps the disk from filling up ([`DiskGuard`]). [`layout`] has the format of all keys.
//!
//! The crate does not know log entries or sessions. Its only tasks are the committer and
//! the reads that load rows into memory in advance ([`prefetch()`], [`read_ahead`]). It also has the changes of each
//! namespace in memory ([`Feed`]), which both engines publish. Only `rocks.rs` and the files
//! in `rocks/` use RocksDB. Without the feature `rocks`, they are not compiled.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod batch;
mod blocking_wait;
mod busy;
mod clock;
mod committer;
pub mod conflicts;
mod copies;
mod counts;
mod disk;
pub mod disk_space;
mod drivers;
mod error;
mod expiring;
mod feed;
mod identity;
pub mod intake;
mod latencies;
pub mod layout;
pub mod memory;
mod page;
mod pause;
mod prefetch;
mod records;
#[cfg(feature = "rocks")]
pub mod rocks;
#[cfg(feature = "rocks")]
mod row_cache;
pub mod stages;
mod store;
mod table;
pub mod throttle;

pub use batch::{Batch, Edit, Family};
pub use blocking_wait::lock_across_writes;
pub use busy::{Busy, BusyTime};
pub use clock::{NodeClock, Reading, SharedTime, Standing, SystemClock, Uptime, WallClock};
pub use committer::{CommitStats, Committed, Committer, Rider, Submission};
pub use copies::{Copies, Remaining};
pub use counts::{Count, Counts};
pub use disk::{DiskFull, DiskGuard, only_deletes};
pub use drivers::Drivers;
pub use error::StoreError;
pub use expiring::{expiring_keys, provisional_keys};
pub use feed::{Commit, End, Feed, Feeds, Gap, Part, Prepared, Update, Wait};
pub use identity::{
    Founders, NodeIdentity, Start, check_refusal, founders_batch, founding_batch, generation_batch, level_batch,
    open_node, read_identity, refusal_batch,
};
pub use latencies::DiskLatencies;
pub use page::scan_page;
pub use pause::{Pause, pausable};
pub use prefetch::{prefetch, prefetch_later, prefetch_soon, read_ahead};
pub use records::{
    Found, Overlay, Records, count_first, count_plain, count_plain_with, plain_records, records, records_reverse,
};
pub use store::{FamilyTables, Level, RowRange, Scan, Snapshot, Store, StoreStats, Tables, View, Visitor};
pub use table::{
    ReadError, SideCache, Table, Tallies, Tally, exact_size, live_size, put_size, read_record, recount, stored_size,
};
