//! `make bench-shares`: shows which part of a node's processor time its busiest driver and its busiest thread take.

use anyhow::Result;
use duet_bench::side::{Options, shares};
use duet_tests::process::unless_stopped;

/// The allocator of `duetd`. The load uses the same machine, so it must be cheap, too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> Result<()> {
    unless_stopped(shares(&Options::read())).await
}
