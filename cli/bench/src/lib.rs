//! The load generator: runs the workloads of YCSB and simple ones against any key-value store.
//!
//! ```text
//! Load ─▶ Client × n ─ Workload: which kind ─ Choice: which key ─▶ Target ─▶ Duet | etcd | redis
//!              │                                                     │
//!              └── Record: histograms that clients share ◀───────────┘
//!                     │
//!                     ├─▶ Glimpse   each second, for a progress line
//!                     └─▶ Report    at the end, for a table or JSON
//! ```
//!
//! **Two loops.** In the closed loop, a client sends its next request after each answer. It shows
//! the latency for a waiting caller, and the maximum throughput. In the open loop, requests are due
//! at a fixed rate, and each latency counts from the time when the request was due. A stall
//! therefore shows in full, although no request can be sent during it.
//!
//! **The generator must be cheap**, because it runs on the same machine as the store. Each client
//! is one task, values are slices of a pool, and clients share a few histograms.
//!
//! `duet bench` and the benchmarks in `tests/benchmarks` use it.
//!
//! The generator does not support load from several machines, or values of different sizes.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod choice;
mod duet;
mod load;
mod report;
mod seen;
mod target;
mod workload;

pub use choice::{Choice, Spread};
pub use duet::Duet;
pub use load::{Glimpse, Load, LoadError, fill, is_key, key, run};
pub use report::{Latency, Report, RequestStats};
pub use target::{Failure, Target};
pub use workload::{Kind, Workload};
