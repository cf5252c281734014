//! The client library, against nodes that follow a script.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod abandoned;
mod connecting;
mod eventual;
mod fake;
mod faults;
mod first_hour;
mod locks;
mod neighbours;
mod requests;
mod switch;
mod watches;
