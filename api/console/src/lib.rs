//! The web console: a page without a build step, and the calls that only this page needs.
//!
//! ```text
//!   browser ──► server ──► /v1/…    the HTTP API, through the JavaScript package: values, history, switches, login
//!                 │   └──► /api/…   Session: a client with the user's permissions
//!               page/                 ├─ state              the cluster with its verdict, and one namespace
//!                                     ├─ listing            the folders of the key browser, in both directions
//!                                     ├─ folder             counts and downloads
//!                                     ├─ deleted            the deleted keys that a history still has
//!                                     ├─ audit, quotas      the pages of these names
//!                                     ├─ recorder, load     the charts of the last hour
//!                                     └─ pulse              the timeline of a switch
//! ```
//!
//! The console decides no permissions. Each [`Session`] has a client of its own, whose requests pass the gate like all others.
//! `duet web` has one session with the caller's certificate. `duetd` has one for each user.
//! Only the [`Recorder`] has a client of the server. A user gets its samples for the namespaces that the cluster shows to this user.
//!
//! Its own calls are POSTs of JSON to `/api/NAME`. They serve only the page of the same build, and are no contract. Keys
//! travel as escaped text, as in the tables of `duet`. The page sets no cookie, so no other site can make a call in a user's name.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod audit;
mod deleted;
mod failure;
mod folder;
mod listing;
mod load;
mod pulse;
mod quotas;
mod recorder;
mod server;
mod session;
mod state;

pub use recorder::Recorder;
pub use server::{Authenticator, serve};
pub use session::Session;
