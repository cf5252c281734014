//! The file of a snapshot. It is written and read in one pass, with one block in memory, so it fits through a pipe.
//!
//! ```text
//!   magic, version ─ Header ─┬─► Begin ─ Block … ─ End, or Abandon ─┬─► Finish
//!                            └◄─────── for each namespace ◄─────────┘
//! ```
//!
//! A node compresses rows into a [`block`], and the nodes of a restore get the same bytes. The [`Writer`] and the [`Reader`]
//! apply the same checks, so a file that was written without an error can be read. `specs/snapshots.md` has the bytes.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

pub mod block;
mod check;
mod file;
#[cfg(test)]
mod tests;

pub use file::{Frame, Reader, Writer};

/// The reason why a snapshot cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file or the pipe has failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The file is of another kind.
    #[error("this is not a snapshot of Duet: {0}")]
    Foreign(&'static str),
    /// The format is unknown.
    #[error("the snapshot has format {0}, which this release cannot read; use a later release")]
    Version(u32),
    /// The end of the file is missing.
    #[error("the snapshot is incomplete: it ends after {0} bytes")]
    Truncated(u64),
    /// A frame is wrong.
    #[error("the snapshot is damaged after byte {0}: {1}")]
    Damaged(u64, Fault),
}

/// The fault of a frame or a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Fault(&'static str);

fn ensure(holds: bool, fault: &'static str) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault(fault)) }
}
