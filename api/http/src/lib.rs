//! The HTTP API: Duet for curl, and for every language with an HTTP client.
//!
//! ```text
//!  connection ──► service: origin, route, user ──► call: parameters, body, session ──► a handler in resources/
//!                             ▲                                                              │
//!                  routes, parameters ──► openapi              the user's client ──► gate ──► any member
//! ```
//!
//! The API decides no rights, and knows no members. It translates a request into calls of the client library, which retries
//! and follows switches. A node keeps nothing of a session or a retry: they travel in headers, so any node can continue.
//!
//! The table in `routes` dispatches requests, refuses unknown parameters, and becomes the OpenAPI document.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod answer;
mod body;
mod call;
mod connection;
mod idempotency;
mod node;
mod openapi;
mod origin;
mod parameters;
mod paths;
mod problem;
mod proxies;
mod resources;
mod routes;
mod service;
mod session;
mod users;
mod values;

pub use connection::{PROTOCOLS, serve};
pub use node::ServingNode;
pub use service::Service;
pub use users::{Authenticator, User};
