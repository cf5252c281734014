//! Models of the mode switch that a program explores completely.
//!
//! A namespace changes its engine while clients write, members fail and coordinators race. Faults
//! in such a protocol depend on the order of events. There are too many orders to think through,
//! and the harmful ones are too rare for tests. So the protocol is written here a second time, as
//! small as possible, and [stateright] tries every order. Each reachable state must have the
//! properties, which are sentences (`"no acknowledged write is lost"`).
//!
//! ```text
//!             to_strong ── the base, late writes ──► late ── tombstones, forgetting, the next switch
//!  eventual ◄───────────► strong
//!             to_eventual ── the seal in the log      retry ── exactly once, over three epochs
//!                                                     token ── sessions and scans
//! ```
//!
//! A single model would be too large to explore and to understand. Each of the five models covers
//! one topic. Its introduction says what it leaves out, and why that loses nothing. [`settings`]
//! has the bounds. Two further models cover the catalog's [`voters`], and the [`recovery`] of a group.
//! Four small ones cover a node that is cut off: its [`deferred`] writes and their retries
//! ([`deferred_retry`]), its [`unconfirmed_time`], and the [`range_deletes`] that its late writes meet.
//! The last one covers [`ttl_changes`] that race with other writes.
//!
//! **Rules can be removed.** Every rule of `specs/switch-rules.md` is a [`Rule`](rules::Rule), and
//! the models ask for it where the protocol depends on it. For each rule there is a counterexample
//! without it: `tests/models.rs` asserts which property breaks, and `timelines` prints the events.
//! If a rule could be removed without effect, it would be unnecessary, or the model would not show
//! its purpose.
//!
//! **Completion is a property, too.** From every reachable state, the switch must be able to
//! complete, and the namespace must be able to accept writes again without the return of an absent
//! member. Stateright cannot check that, so [`explore`] does, on the graph of all states.
//!
//! ```text
//! make model                                          everything, exhaustively
//! cargo run -p duet-model -- small                    what continuous integration explores
//! cargo run -p duet-model -- timelines                what happens without each rule
//! ```
//!
//! The models and the code do not depend on each other. `specs/switch-rules.md` connects them, and
//! the simulation checks the same properties in the real code.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

pub mod deferred;
pub mod deferred_retry;
pub mod deferred_rivals;
pub mod explore;
pub mod late;
pub mod range_deletes;
pub mod recovery;
pub mod retry;
pub mod rules;
pub mod set;
pub mod settings;
pub mod to_eventual;
pub mod to_strong;
pub mod token;
pub mod ttl_changes;
pub mod unconfirmed_time;
pub mod voters;
