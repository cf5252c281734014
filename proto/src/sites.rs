//! The messages between a *site* and its *centre*. `specs/sites.md` has the rules.
//!
//! A site is a cluster of one node. To its centre, it is a client with the role `site`.
//!
//! ```text
//!   site ── Listen, held ──► any node ──► members     which of my copies are behind?
//!   site ── Fetch ─────────► any node ──► a member    the changes since my cursor, and the differences in some spans
//!   site ── Op::Replay ────► any node ──► a member    the next writes of my outbox
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ClockSteps, Error, KeyRange, LocalPlace, Mode, NamespaceId, NamespaceName, NodeId, Stamp, WatchPosition,
    bounded::list,
    deferred::Era,
    enrolment::Fingerprint,
    frame, limits,
    op::{MANY, check},
    tagged::tagged,
};

/// The copy of a refusal with which a site or a node of its centre dismisses a write that a client has run again.
pub const DISMISSED_AS_RUN: Bytes = Bytes::new();
/// The lowest id of a site. The ids of nodes never get so high.
const FIRST_ID: u32 = 1 << 31;
/// The number of these ids. Those above them are left to the [writers](crate::deferred::writer_of) of sites.
const IDS: u32 = 1 << 30;
/// The bits of a ticket's number that count the writes of one start.
const COUNTING_BITS: u32 = 24;

/// The beginning of an address at which a site reaches its centre over TCP.
pub const TUNNEL_SCHEME: &str = "wss://";

/// Checks an address of a centre: `HOST:PORT` for UDP, or `wss://HOST:PORT` for a tunnel.
///
/// # Errors
/// If it is neither.
pub fn check_centre(address: &str) -> Result<(), crate::InvalidAddress> {
    crate::check_address(address.strip_prefix(TUNNEL_SCHEME).unwrap_or(address))
}

/// Returns the id under which the centre keeps the marks and refusals of a site. No two sites of a centre share one.
#[must_use]
pub fn id_of(name: &str) -> NodeId {
    let [a, b, c, d, ..] = Fingerprint::of(name.as_bytes()).0;
    NodeId(FIRST_ID + u32::from_be_bytes([a, b, c, d]) % IDS)
}

/// Returns whether the owner of an outbox is a site.
#[must_use]
pub fn is_site(owner: NodeId) -> bool {
    owner.0 >= FIRST_ID
}

/// The writes of one start of a site. Each series has a mark of its own, and is the high part of its tickets' numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Series(pub u64);

impl Series {
    /// Returns the series of a number.
    #[must_use]
    pub fn of(number: u64) -> Series {
        Series(number >> COUNTING_BITS)
    }

    /// Returns the number before its first one.
    #[must_use]
    pub fn base(self) -> u64 {
        self.0 << COUNTING_BITS
    }

    /// Returns the base of the next series, which is above all of its own numbers.
    #[must_use]
    pub fn end(self) -> u64 {
        Series(self.0 + 1).base()
    }

    /// Returns a later series. Two starts from the same disk get the same one with a probability of 2^-26.
    #[must_use]
    pub fn after(self, random: u64) -> Series {
        Series(self.0 + 1 + random % (1 << 26))
    }
}

/// A request of a site, or of the node that serves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteRequest {
    /// Waits until a copy or the grants are outdated.
    Listen(Listen),
    /// Reads what a copy lacks.
    Fetch(Fetch),
    /// One part of `Listen`, for a member. Only nodes may send it.
    Check(Check),
    /// Lists the refusals of a site that were dismissed.
    Dismissals(Dismissals),
}

/// The answer to the [`SiteRequest`] with the same position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteAnswer {
    /// The news.
    Heard(Heard),
    /// A page.
    Fetched(Page),
    /// A later cursor for the same copy, or `None` if the copy is outdated.
    Checked(Option<CopyCursor>),
    /// The first numbers, each with whether a client has run its write again.
    Dismissed(Vec<(u64, bool)>),
}

/// The question which refusals of a site an operator of the centre has dismissed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dismissals {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The id of the site. The node that knows the site sets it.
    pub site: NodeId,
    /// The first number.
    pub from: u64,
}

tagged! {
    /// The state of a site, and its wish to hear of changes.
    pub struct Listen {
        /// Its report.
        optional 1 => report: SiteReport,
        /// The [digest](Grants::digest) of the grants that it knows.
        optional 2 => grants: u64,
        /// The cursors of its copies.
        optional 3 => cursors: Vec<(NamespaceName, CopyCursor)>,
        /// The time for which the centre may hold the request, in milliseconds.
        optional 4 => hold_ms: u32,
    }
}

tagged! {
    /// The news for a site.
    pub struct Heard {
        /// Its grants, if it does not know the present ones.
        optional 1 => grants: Option<Grants>,
        /// For each cursor of the request, a later one if the copy is current.
        optional 2 => cursors: Vec<Option<CopyCursor>>,
        /// These copies were current this many milliseconds after the request had arrived.
        optional 3 => held_ms: u64,
        /// The time of the cluster, if the node knows it.
        optional 4 => now_ms: Option<u64>,
    }
}

tagged! {
    /// The facts that a site tells about itself.
    pub struct SiteReport {
        /// Its version.
        optional 1 => version: String,
        /// Its writes that wait.
        optional 2 => waiting: u64,
        /// Its refused writes that no client has dismissed.
        optional 3 => refused: u64,
        /// The time of its first waiting write, in milliseconds since 1970.
        optional 4 => oldest_ms: Option<u64>,
        /// The random number of its start. Two starts that run at the same time are clones.
        optional 5 => start: u64,
    }
}

/// The last contact between a node and one start of a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The name of the site.
    pub site: String,
    /// The date of the first contact, in milliseconds since 1970.
    pub first_ms: u64,
    /// The date of the last one.
    pub last_ms: u64,
    /// Whether the node holds a request of the site, or has just answered one.
    pub is_connected: bool,
    /// The last report.
    pub report: SiteReport,
}

tagged! {
    /// The state of a site's link to its centre.
    pub struct UplinkStatus {
        /// The name of the site at its centre.
        optional 1 => site: String,
        /// The address to which it is connected.
        optional 2 => connected_to: Option<String>,
        /// The reason why the last attempt to connect has failed.
        optional 3 => fault: Option<String>,
        /// Its copies.
        optional 4 => copies: Vec<CopyStatus>,
    }
}

/// The state of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// The namespace.
    pub namespace: NamespaceName,
    /// Its mode at the centre, or `None` before the first copy is complete.
    pub mode: Option<Mode>,
    /// The age of the copy in milliseconds, if it is known.
    pub age_ms: Option<u64>,
}

/// All that a site may hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    /// The namespaces, ordered by name.
    pub namespaces: Vec<(NamespaceName, GrantedKeys)>,
    /// The steps that give the time of the centre its dates.
    pub steps: ClockSteps,
    /// The addresses of the centre's nodes. The site must find the centre after all nodes of its invitation have left.
    pub nodes: Vec<String>,
}

impl Grants {
    /// Returns a number that changes with the grants.
    #[must_use]
    pub fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&frame::encode(self))
    }
}

/// The keys of one namespace that a site may use. Both lists are sorted, with a gap between any two ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantedKeys {
    /// The keys that it holds.
    pub read: Vec<KeyRange>,
    /// The keys that it may write.
    pub write: Vec<KeyRange>,
}

/// The position up to which a copy has all changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCursor {
    /// The namespace at the centre.
    pub namespace: NamespaceId,
    /// Its history.
    pub era: Era,
    /// The position for each member.
    pub place: WatchPosition,
    /// The position in the feed of the member that has answered.
    pub local: LocalPlace,
    /// In a strong epoch, the index of an applied entry. It limits the retries of the site's writes.
    pub log_index: u64,
}

impl CopyCursor {
    /// Returns the mode of the namespace.
    #[must_use]
    pub fn mode(&self) -> Mode {
        match self.place {
            WatchPosition::Revision { .. } => Mode::Strong,
            WatchPosition::Frontier(_) => Mode::Eventual,
        }
    }
}

/// The question whether a copy is current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The keys of the copy.
    pub ranges: Vec<KeyRange>,
    /// Its cursor.
    pub since: CopyCursor,
    /// The time for which the member waits for a change, in milliseconds. With 0, it first confirms its own replica.
    pub hold_ms: u32,
}

/// A request for one [`Page`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The keys of the copy.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub ranges: Vec<KeyRange>,
    /// The cursor of the last page.
    pub since: Option<CopyCursor>,
    /// The parts of the copy that may differ.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub spans: Vec<Span>,
    /// The site. The node that knows the client sets it.
    pub site: NodeId,
    /// The series whose marks it needs.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub series: Vec<Series>,
}

/// Some adjacent [places](Copied::place) of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The places.
    pub places: KeyRange,
    /// The entries that the site has there.
    pub probe: Probe,
}

/// A description of the entries in a [`Span`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// Their number, and the sum of their hashes.
    Digest(u32, [u8; 8]),
    /// The hash of each, in order.
    Hashes(#[serde(deserialize_with = "list::<_, _, MANY>")] Vec<[u8; 8]>),
}

/// The result of the comparison of a [`Span`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The digest fits.
    Same,
    /// The digest does not fit.
    Differs,
    /// The answer to hashes.
    Patch {
        /// The entries that the site lacks.
        new: Vec<Copied>,
        /// The indices of the hashes that belong to no entry, or to one in the rest.
        unknown: Vec<u32>,
        /// The first place that is not compared yet, if the page is full.
        rest: Option<Bytes>,
    },
}

/// The state of a namespace at one moment, as far as a site has asked for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The cursor for the next request.
    pub cursor: CopyCursor,
    /// The version of the namespace.
    pub version: Stamp,
    /// The changes since the cursor of the request, or `None` if the member does not know all of them.
    pub changes: Option<Changes>,
    /// The verdicts for the first spans. There are none if the changes are unknown.
    pub verdicts: Vec<Verdict>,
    /// The highest of the requested marks.
    pub mark: u64,
}

/// The present state of some changed places.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The keys whose typed values consist only of the entries below.
    pub cleared: Vec<Bytes>,
    /// The places without an entry.
    pub gone: Vec<Bytes>,
    /// The entries.
    pub entries: Vec<Copied>,
}

/// A plain value, an element, or the TTL of a typed value, as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The key of the value, the prefix of the element's rows, or the key of the lifetime.
    pub place: Bytes,
    /// The version.
    pub stamp: Stamp,
    /// The value.
    pub value: Bytes,
    /// The end of a plain value or a lifetime, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
}

impl Copied {
    /// Returns a hash of all fields.
    #[must_use]
    pub fn hash(&self) -> [u8; 8] {
        let head = xxhash_rust::xxh3::xxh3_64(&frame::encode(&(&self.place, self.stamp, self.deadline_ms)));
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.value, head).to_le_bytes()
    }

    /// Returns about its size in a message.
    #[must_use]
    pub fn size(&self) -> usize {
        self.place.len() + self.value.len() + 2 * Stamp::LEN
    }
}

impl SiteRequest {
    /// Returns the time for which a node may hold the request, in milliseconds.
    #[must_use]
    pub fn hold_ms(&self) -> u32 {
        match self {
            SiteRequest::Listen(Listen { hold_ms, .. }) | SiteRequest::Check(Check { hold_ms, .. }) => *hold_ms,
            SiteRequest::Fetch(_) | SiteRequest::Dismissals(_) => 0,
        }
    }
}

impl Listen {
    /// Checks the request against the limits.
    ///
    /// # Errors
    /// [`Error::TooLarge`].
    pub fn validate(&self) -> Result<(), Error> {
        check(crate::Resource::TransactionOps, self.cursors.len(), limits::SITE_NAMESPACES)?;
        check(crate::Resource::Value, frame::encode(&self.report).len(), limits::SITE_REPORT)
    }
}
