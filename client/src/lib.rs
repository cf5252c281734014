//! The client library of Duet.
//!
//! ```toml
//! [dependencies]
//! duet-client = { git = "https://example.com/duet.git" }    # or path = "../duet/client"
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! This program writes an order and reads it again. It takes addresses and certificates from the
//! [same variables](Builder::from_env) as the command `duet`:
//!
//! ```no_run
//! use duet_client::{Client, ClientError};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), ClientError> {
//!     let client = Client::from_env()?;
//!     let orders = client.namespace("orders")?;
//!     orders.put("order/1", "two coffees").await?;
//!     if let Some(order) = orders.get("order/1").await? {
//!         println!("{}", String::from_utf8_lossy(&order.value));
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Recipes
//!
//! Each of these pages has an example:
//!
//! | task | page |
//! | --- | --- |
//! | create a namespace | [`Admin`] |
//! | change quotas and other settings | [`Admin::change_settings`] |
//! | read a range of keys | [`Scan`] |
//! | change a value that others change, too | [`Namespace::update`] |
//! | read or change several keys together | [`Batch`], [`Txn`] |
//! | delete a value after some time | [`Namespace::put_for`] |
//! | delete values when their process ends | [`Lease`] |
//! | let one process at a time do something | [`NewLock`] |
//! | keep writing without a quorum | [`Batch::run_or_defer`] |
//! | handle an unknown outcome | [`ClientError::class`] |
//! | repeat eventual writes safely | [`Namespace::repeatable`] |
//! | continue a session in another process | [`SessionToken`] |
//! | get changes as they happen | [`NewWatch`] |
//! | read a namespace as it was | [`Namespace::at`] |
//! | get unique, increasing numbers | [`Client::timestamps`] |
//!
//! # How it works
//!
//! A [`Client`] is one handle for a whole cluster. It keeps thousands of requests in flight,
//! retries what is safe to retry, and reports errors that say how to react.
//!
//! **Routing.** A request for a strong namespace goes to the leader, and until the client is
//! connected to it, through another member. Local reads and eventual namespaces use any member, and
//! stay with the one that answered last. If a member holds a request for too long and a second copy
//! does no harm, the client asks another member as well. So a client survives the death of a leader
//! in less time than an election takes.
//!
//! **Retries.** The client always retries reads. It retries strong writes because each has a number:
//! the cluster remembers the answer, so a write that is sent three
//! times runs once. It retries eventual writes and administration only if no node can have carried
//! them out. Otherwise they end with `OutcomeUnknown`. A repeated eventual write would get a later
//! stamp, so it could undo a write of another client. The client never reports that nothing was
//! done if something may have been.
//!
//! **Mode switches.** A namespace may be switched while it is in use, so each request names the
//! epoch that the client knows. If a write arrives too late for its epoch, it is refused, and the
//! client sends it again in the next one. A write that may have run already keeps its number until
//! a member knows its outcome, or ends with `OutcomeUnknown`. So none runs twice. The client
//! ignores answers to reads from epochs before the latest that its session knows. Scans continue
//! after their last key and report the change ([`Scan::crossed`]). Comparisons end with
//! `Unsupported` once the namespace is eventual.
//!
//! **Sessions.** A client is a session. In eventual namespaces it reads its own writes, never goes
//! back in time, and writes on top of everything that it has read, whichever member answers. For
//! this, each request shows [`Token`]s to the member. A member that lags behind refuses the request
//! ([`Error::TokenNotCovered`]), and the client asks another one until the timeout.
//! [`Builder::session`] switches sessions off, [`Namespace::session`] does so for some requests,
//! and [`Namespace::session_token`] passes a session on to another process.
//!
//! **Limits.** The number of requests in flight ([`Options::in_flight`]), the attempts of one
//! request at a time, the time of each request, and the queues of the transport are bounded. A
//! dropped request leaves nothing behind.
//!
//! **Not included.** There is no cache of values. No background task watches the cluster: the
//! client learns the topology when it connects, and again when an answer shows a change. A strong
//! scan of several pages is a snapshot only with [`Namespace::at`].

mod admin;
mod batch;
mod builder;
mod client;
mod conflicts;
mod deferred;
mod expiry;
mod freshness;
mod items;
#[cfg(feature = "json")]
mod json;
mod lease;
mod list;
mod lock;
mod mirror;
mod namespace;
mod placement;
mod safeguards;
mod scan;
mod settings;
mod storage;
mod teams;
mod txn;
mod typed;
mod update;
mod watch;

pub use admin::{Admin, NewNamespace};
pub use batch::Batch;
pub use builder::Builder;
pub use bytes::Bytes;
pub use client::{Client, ClusterStatus, NodeReport};
pub use conflicts::Conflicts;
pub use deferred::{DeferredWrites, Refusals, Submitted};
pub use duet_proto::deferred::{Cause, DeferredWrite, Failed, Fate, Intent, InvalidTicket, Refusal, Ticket};
pub use duet_proto::{
    ActionResult, Age, Amount, Answered, Attributes, Balance, BaseInfo, BatchResult, BlockedMove, Boot, Build,
    Certificate, CertificateEnd, CertificateStatus, Change, Check, Class, Cleared, ClockFault, ClusterName, Conflict,
    ConflictCause, ConflictId, ConflictWrite, Consistency, Cursor, DefaultQuota, Denial, Digest, Element,
    ElementChange, Entry, Epoch, Error, EventualCounters, EventualStatus, Expect, Expiry, Freshness, Grant, Grantee,
    GroupRole, Hidden, Hlc, IntoBytes, InvalidName, Item, KeyChange, KeyRange, Kind, LateState, LateWrite, LeaseId,
    Level, Listed, LocalNamespace, LocalTerm, MemberProgress, Missing, Mode, Move, NamedRightsTable, NamespaceId,
    NamespaceInfo, NamespaceName, NamespacePolicy, NamespaceStatus, NodeBuild, NodeFacts, NodeId, NodeInfo,
    NodePhase, NodeShare, NodeStatus, PasswordHash, Pattern, Phase, Placement, QuorumHealth, QuorumView, Quota,
    QuotaLimit, RecentClient, Recorded, Recording, Resource, Retention, Revisions, Right, RightsChange, RightsFault,
    RightsTable, Role, Safeguards, ScanLimit, Site, Stamp, Storage, SwitchInfo, SwitchPast, SwitchProgress,
    SwitchStep, Token, Topology, TraceParent, TxnResult, Ungranted, UpgradeInfo, Usage, User, WhenFull, Whoami, Zone,
    audit, limits,
};
pub use duet_routing::{CallOptions, ClientError, EachNode, InvalidSessionToken, LocalNode, Options, SessionToken};
pub use duet_transport::{
    AsyncUdpSocket, BoxFuture, Identity, InvalidIdentity, Limits, Network, Part, Principal, Revoked, Runtime, Tls,
    TlsError, Udp,
};
pub use items::Items;
pub use lease::Lease;
pub use list::List;
pub use lock::{Holder, Lock, NewLock};
pub use mirror::Mirror;
pub use namespace::{CasResult, Namespace, Value};
pub use scan::{Crossed, Scan};
pub use settings::{Settings, SettingsChange};
pub use txn::Txn;
pub use typed::{Counter, Map, Set, Window};
pub use watch::{Changes, Event, InvalidWatchCursor, NewWatch, WatchCursor};

/// Compiles the examples of the manual.
#[cfg(doctest)]
mod manual {
    #![doc = include_str!("../../docs/client.md")]
    #![doc = include_str!("../../docs/types.md")]
}
