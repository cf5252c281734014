//! The web console: a page without a build step, and the calls behind it.
//!
//! ```text
//!   browser ──► server ──► Authenticator: token ──► Session: a client with the user's rights ──► cluster
//!                 │                                    ├─ state, affected    the cluster, and whose requests fail now
//!               page/                                  ├─ listing, entry     the key browser
//!                                                      └─ switch             a mode switch, from its plan to its end
//! ```
//!
//! The console decides no rights. Each [`Session`] has a client of its own, whose requests pass the gate like all others.
//! `duet web` has one session with the caller's certificate ([`Personal`]). `duetd` has one for each user.
//!
//! Every call is a POST of JSON to `/api/NAME`. The calls serve only the page of the same build, and are no contract. Keys
//! travel as escaped text, as in the tables of `duet`. The page sets no cookie, so no other site can make a call in a user's name.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod affected;
mod entry;
mod failure;
mod listing;
mod personal;
mod server;
mod session;
mod state;
mod switch;

pub use personal::Personal;
pub use server::{Authenticator, PROTOCOLS, serve};
pub use session::Session;
