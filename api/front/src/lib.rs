//! The way in for programs that do not speak Duet's own protocol.
//!
//! ```text
//!  TCP ──► listener ──► TLS ──► Caller: from where, which namespace ──► Protocol ──► Host::call
//!            │           │                                                │
//!            address     host name, client certificate                    user and password ──► token
//! ```
//!
//! A [`Protocol`], such as etcd's API, gets each connection with its [`Caller`]. It asks [`Logins`] for the user of a
//! request, and then calls its [`Host`], directly or through one of the [`Sessions`]. It knows neither certificates nor files.
//! This crate knows no protocol above TLS.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod caller;
mod certificates;
mod connections;
mod host;
mod listener;
mod local_clients;
mod logins;
mod sessions;
mod tied_roots;
mod tokens;
mod users;

pub use caller::Caller;
pub use certificates::{TlsError, TlsFiles};
pub use duet_transport::{RefusedKeys, WebClients};
pub use host::{Call, Host, Origin, Route};
pub use listener::{CONNECTIONS, Front, FrontError, Listener, Protocol, Settings, Stream};
pub use local_clients::LocalClients;
pub use logins::Logins;
pub use sessions::Sessions;
pub use tied_roots::tie;
pub use users::{Access, AccessError, Denied, PASSWORD_BYTES, Users};
