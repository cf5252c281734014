//! The way in for programs that do not speak Duet's own protocol.
//!
//! ```text
//!  TCP ──► listener ──► TLS ──► Caller: from where, which namespace ──► Service, such as etcd's API
//!            │           │                                                │
//!            address     host name, client certificate                    user and password ──► token
//! ```
//!
//! A service gets each connection with its [`Caller`], and asks [`Users`] for the user and the namespace of a request.
//! With them it passes the gate. It knows neither certificates nor files. This crate knows no protocol above TLS.

mod caller;
mod certificates;
mod listener;
mod tokens;
mod users;

pub use caller::Caller;
pub use certificates::{TlsError, TlsFiles};
pub use listener::{Front, FrontError, Listener, Service, Settings, Stream};
pub use users::{Access, AccessError, Denied, Users, person};
