//! Both stores, and the committer.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod committer;
mod conformance;
#[cfg(feature = "rocks")]
mod rocks;
