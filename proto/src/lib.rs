//! The types that all other crates of Duet share.
//!
//! A client creates a [`Request`] and sends it in a [`frame`]. The node routes it by
//! [`NamespaceName`] to an engine, which stores a [`Record`] with a [`Stamp`]. The answer is a
//! [`Response`], which may be a typed [`Error`]. Only [`wire`] knows the versions of the protocol.
//!
//! This crate has no I/O, clocks, randomness, tasks or locks: functions that need the time take it
//! as an argument. Catalog entries are in `router`, Raft messages in `engine-strong`, and
//! anti-entropy messages in `engine-eventual`.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod activity;
mod address;
mod admin;
mod as_batch;
pub mod audit;
mod batch;
mod bounded;
mod clock_steps;
mod conflict;
pub mod deferred;
mod digest;
pub mod enrolment;
mod error;
pub mod founding;
pub mod frame;
mod freshness;
mod hlc;
pub mod idempotency;
mod ids;
mod into_bytes;
mod level;
pub mod limits;
mod link;
mod list;
mod local;
pub mod lock_queue;
mod op;
pub mod origin;
mod payload;
mod placement;
mod planted;
mod policy;
pub mod portion;
mod present;
mod range;
pub mod readable;
pub mod receipt;
mod record;
pub mod recovery;
mod report;
mod request;
mod requester;
mod response;
pub mod revision;
mod rights;
pub mod row;
mod rules;
mod settings;
pub mod sites;
pub mod snapshot;
mod stamp;
mod status;
mod switch;
mod tagged;
mod trace;
mod typed;
mod watch;
pub mod wire;

pub use activity::Activity;
pub use address::{InvalidAddress, check_address};
pub use admin::Admin;
pub use as_batch::Actions;
pub use batch::{
    Action, ActionResult, BatchResult, BatchWork, Comparison, Condition, History, LeaseId, LeaseInfo, Lifetime,
    Parts, Retention, Test, parts,
};
pub use clock_steps::{ClockStep, ClockSteps, SMALLEST_STEP_MS};
pub use conflict::{
    Conflict, ConflictCause, ConflictId, ConflictScan, ConflictWrite, new_conflict, truncate_conflict,
};
pub use digest::{Digest, Summary, fnv64a};
pub use error::{Class, Error, QuorumView, Resource};
pub use freshness::{Age, Freshness};
pub use hlc::{ClockFault, Hlc, HlcState};
pub use ids::{
    Boot, ClusterName, DiskId, Epoch, EpochId, InvalidName, NamespaceId, NamespaceName, NodeId, Process, Role, Zone,
};
pub use into_bytes::IntoBytes;
pub use level::{Build, Level, NodeBuild, UpgradeInfo};
pub use link::{Flow, FlowMeter, FrameSink, RoundTrips};
pub use list::{KeyPage, KeyScan, Listed};
pub use local::{LocalNamespace, LocalTerm};
pub use op::{Change, Compare, Cursor, Expect, KeyRange, LeaseChange, Mutation, Op, ScanLimit};
pub use placement::{Balance, BlockedMove, Move, NodeFacts, NodePhase, NodeShare, Placement, Site};
pub use planted::WayInBug;
pub use policy::{
    Amount, DefaultQuota, Hidden, NamespacePolicy, Quota, QuotaLimit, RecentClient, RecentRequests, Recorded,
    Recording, Safeguards, Storage, Usage, WhenFull,
};
pub use present::Present;
pub use range::{escape, next_key, unescape};
pub use record::{Attributes, Body, Expiry, Record, RecordError, Retimed, Revisions};
pub use report::{CopyProgress, NodeReport, Problem, ProblemKind};
pub use request::{
    Consistency, DataRequest, HeldState, Query, Request, RequestOptions, SessionId, StampWindow, Token, WriteId,
};
pub use requester::{Guest, Proof, Requester, Who};
pub use response::{Answer, Entry, Meta, NamespaceInfo, NodeInfo, Outcome, Phase, Response, Topology, TxnResult};
pub use rights::{
    Denial, Grant, Grantee, Missing, NamedRightsTable, PasswordHash, Pattern, Right, RightsChange, RightsFault,
    RightsTable, Ungranted, User, Whoami,
};
pub use rules::Rules;
pub use settings::{NamespaceSettings, SettingGroup, SettingsPatch};
pub use stamp::Stamp;
pub use status::{
    Answered, Certificate, CertificateEnd, CertificateStatus, EventualCounters, EventualStatus, GroupRole,
    MemberProgress, NamespaceStatus, NodeStatus, PeerStatus, QuorumHealth,
};
pub use switch::{BaseInfo, LateState, LateWrite, SwitchInfo, SwitchPast, SwitchProgress, SwitchStep};
pub use tagged::Unknown;
pub use trace::{SlowRequest, Stage, StageTimes, TraceParent};
pub use typed::{Check, Cleared, Element, ElementChange, Item, ItemPage, ItemScan, Kind, TypedAction, number};
pub use watch::{KeyChange, LocalPlace, Watch, WatchCursor, WatchEvent, WatchPage, WatchPosition, WatchStart};

/// The mode of a namespace: how its members are kept consistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// A Raft group: linearizable, and it refuses requests without a quorum.
    Strong,
    /// Last-writer-wins registers: every side of a partition accepts writes, and the members
    /// converge afterwards.
    Eventual,
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Mode::Strong => "strong",
            Mode::Eventual => "eventual",
        })
    }
}

impl std::str::FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "strong" => Ok(Mode::Strong),
            "eventual" => Ok(Mode::Eventual),
            other => Err(format!("the mode {other:?} is unknown; use strong or eventual")),
        }
    }
}
