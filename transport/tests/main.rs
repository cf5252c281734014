//! The transport, over the simulated network and over real sockets.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod certificate_files;
mod certificate_revocation;
mod certificates;
mod clients;
mod common;
mod company;
mod disks;
mod distance;
mod lanes;
mod processes;
mod refusals;
