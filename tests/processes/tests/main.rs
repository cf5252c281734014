//! Tests with real processes, and of the files that are shipped. `specs/testing.md` lists their content.

#![allow(clippy::print_stdout, reason = "the output shows what a run has measured")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bench_command;
mod benchmarks;
mod command_line;
mod commands;
mod conflicts;
mod console;
mod coordination;
mod crashes;
mod daemon;
mod defaults;
mod deferred_commands;
mod demo;
mod disasters;
mod disk;
mod documents;
mod endurance;
mod etcd;
mod etcd_clients;
mod etcd_server;
mod eventual;
mod everyday_commands;
mod http;
mod kubernetes;
mod late_writes;
mod packaging;
mod partitions;
mod placement;
mod programs;
mod questions;
mod refusals;
mod released;
mod released_after_kills;
mod released_commands;
mod saved_files;
mod setup;
mod shipped;
mod switch;
mod teams;
mod tutorials;
mod types;
mod upgrade;
