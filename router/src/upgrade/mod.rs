//! Upgrades. This is the only part of the router that knows feature levels below [`Level::OLDEST_SERVED`].
//!
//! ```text
//!   levels 1 to 4 ── one transaction, by a majority ──► level 5 ── two steps, by every node ──► level 6
//!                                                    │
//!        only the catalog's group and `duet upgrade` │ barrier: all other code begins here
//! ```
//!
//! A node cannot convert its own disk. Stopped replicas have applied their logs to different positions, and Raft would
//! never repair a local rewrite. So the step passes the catalog's log, and each replica applies its old entries by their own
//! [`Rules`](duet_proto::Rules).
//!
//! | module | task |
//! | --- | --- |
//! | `barrier` | holds requests, tasks and replicas back |
//! | `rise` | reports this node's build, records the level on its disk, and raises the level |
//!
//! [`Level::OLDEST_SERVED`]: duet_proto::Level::OLDEST_SERVED

pub(crate) mod barrier;
pub(crate) mod rise;
