//! What etcd's clients need in eventual namespaces.
//!
//! **Revisions.** There is no common order of changes, so a revision is a time with the node that has told it:
//!
//! ```text
//!   milliseconds since 2024 · 4096 + node · 2       greater than the revisions of earlier epochs, and below 2^53
//! ```
//!
//! The last bit tells a watch from a revision on from one after it: the next number belongs to no other node.
//!
//! A client that continues a watch after a revision gets everything that this node has received since then, and maybe
//! some changes again (`positions.rs`). Another node received them in another order. It ends the stream at first, so that
//! a client with several addresses tries the next one. If that does not help, the revision counts as compacted, and the
//! client reads the present state first.
//!
//! **Leases.** The id of a lease has its time and its home, a node. Every write with the lease goes to the home, and so
//! does every renewal, which writes the values again with a later deadline. So none of the two undoes the other. If the
//! home cannot be reached, the node that was asked takes its place.
//!
//! ```text
//!   0 · number (27 bits) · home (12 bits) · time in seconds (24 bits)
//! ```
//!
//! Each home counts the numbers up, and follows its clock in milliseconds, so that it does not use the last ones again
//! after a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use duet_front::Route;
use duet_proto::{
    Action, ActionResult, Consistency, DataRequest, Error, KeyRange, LeaseChange, LeaseId, Lifetime, Mode, NodeId,
    Op, Outcome, Request, Response, Token, Watch, WatchCursor, WatchStart, limits,
    revision::{self as revisions, FIRST},
};
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{
    error,
    event_barrier::EventBarrier,
    kv::{after, lifetime, read_limit},
    namespace::{Done, EtcdNamespace, ReadPoint, read_consistency, unexpected},
    positions::Positions,
    selection::Selection,
    wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};

/// The bits of a revision, and of a lease's id, that name a node.
const NODE_BITS: u32 = revisions::LOW_BITS;
/// The bits of a lease's id for its time in seconds.
const TIME_BITS: u32 = 24;
/// Half a year, in seconds. An id with this time or a longer one stands for the longest lifetime of a value.
const LONGEST_S: u64 = (1 << TIME_BITS) - 1;
/// A client that continues from a revision on, and not after it, wants the changes that it was told with this revision.
/// They may be so much older, in milliseconds.
const DELAY_MS: u64 = 1000;
/// The time for which the delete of a range, or an event, waits for another member, and then for its writes.
const GATHER: Duration = Duration::from_millis(500);
/// How many revisions of other nodes are remembered.
const SOUGHT: usize = 10_000;

/// Returns the revision of a time.
pub(crate) fn revision(ms: u64, node: NodeId) -> u64 {
    match revisions::of_time(ms) {
        FIRST => FIRST,
        first => first | node_bits(node),
    }
}

/// Returns the end of each revision that a node tells, which is even.
fn node_bits(node: NodeId) -> u64 {
    u64::from(node.0) << 1 & ((1 << NODE_BITS) - 1)
}

/// Returns whether a revision is a time: one of an eventual epoch, or of a strong epoch after it.
pub(crate) fn is_time(revision: u64) -> bool {
    revision >= FIRST
}

/// Returns the time of a revision, in milliseconds since 1970, if this node has told the revision.
fn time_of(revision: u64, node: NodeId) -> Option<u64> {
    let told_here = revision > FIRST && revision & ((1 << NODE_BITS) - 1) == node_bits(node);
    told_here.then(|| revisions::time_of(revision))
}

/// The numbers in the ids of leases.
#[derive(Debug, Default)]
pub(crate) struct LeaseNumbers(AtomicU64);

impl LeaseNumbers {
    /// Returns a new id for a lease whose home is this node.
    pub(crate) fn next(&self, now_ms: u64, ttl_s: u64, home: NodeId) -> LeaseId {
        let next = |last: u64| now_ms.max(last + 1);
        let last = self.0.try_update(Relaxed, Relaxed, |last| Some(next(last))).unwrap_or_default();
        lease_id(next(last), ttl_s, home)
    }
}

fn lease_id(number: u64, ttl_s: u64, home: NodeId) -> LeaseId {
    let time = ttl_s.min(LONGEST_S);
    let home = u64::from(home.0) & ((1 << NODE_BITS) - 1);
    // etcd's ids are positive.
    LeaseId((number << (TIME_BITS + NODE_BITS) | home << TIME_BITS | time) & (u64::MAX >> 1))
}

/// Returns the time in the id of a lease, in seconds, and its home.
fn lease_facts(lease: LeaseId) -> (u64, NodeId) {
    let time = match lease.0 & LONGEST_S {
        LONGEST_S => limits::LIFETIME_MS / 1000,
        time => time,
    };
    (time, NodeId((lease.0 >> TIME_BITS) as u32 & ((1 << NODE_BITS) - 1)))
}

/// The state of a namespace while it is eventual.
#[derive(Debug, Default)]
pub(crate) struct Eventual {
    /// 0 if the mode is not known yet, 1 for strong, 2 for eventual.
    mode: AtomicU64,
    /// The last result of [`EtcdNamespace::first_time`].
    pub(crate) first_ms: AtomicU64,
    positions: Mutex<Positions>,
    /// Revisions of other nodes, each from the first watch that began there.
    sought: Mutex<BTreeSet<u64>>,
    /// Leases that had values at their last renewal.
    used: Mutex<BTreeSet<LeaseId>>,
    /// Leases that were granted here, each with its end if it is never renewed.
    granted: Mutex<BTreeMap<LeaseId, Instant>>,
    pub(crate) barrier: EventBarrier,
}

impl Eventual {
    pub(crate) fn note(&self, mode: Mode) {
        let mode = if mode == Mode::Strong { 1 } else { 2 };
        if self.mode.load(Relaxed) != mode {
            self.mode.store(mode, Relaxed);
        }
    }

    /// Returns whether the namespace is known to be eventual.
    pub(crate) fn is_known(&self) -> bool {
        self.mode.load(Relaxed) == 2
    }

    pub(crate) fn positions(&self) -> MutexGuard<'_, Positions> {
        self.positions.lock()
    }

    /// Notes a new lease. Returns `false` if its id was given out a moment ago.
    fn grant(&self, lease: LeaseId, now: Instant, ttl: Duration) -> bool {
        let mut granted = self.granted.lock();
        if granted.len() >= limits::LEASES {
            granted.retain(|_, end| *end > now);
        }
        if granted.get(&lease).is_some_and(|end| *end > now) {
            return false;
        }
        if granted.len() < limits::LEASES {
            granted.insert(lease, now + ttl);
        }
        true
    }

    /// Returns the full time of a lease after a renewal, or 0 if it has ended. `ttl_ms` is the time of its values, or 0 if
    /// there are none. The members know a lease only by its values, so one without any lives until it had some.
    pub(crate) fn full_time(&self, lease: LeaseId, ttl_ms: u64) -> u64 {
        let mut used = self.used.lock();
        if ttl_ms > 0 {
            if used.len() >= limits::LEASES {
                used.clear();
            }
            used.insert(lease);
            return ttl_ms;
        }
        if used.remove(&lease) { 0 } else { lease_facts(lease).0 * 1000 }
    }

    /// Forgets a lease that was revoked, or not granted after all.
    pub(crate) fn revoked(&self, lease: LeaseId) {
        self.granted.lock().remove(&lease);
    }
}

impl EtcdNamespace {
    /// Returns the mode of the namespace.
    pub(crate) async fn mode(&self) -> Result<Mode, Status> {
        match self.eventual().mode.load(Relaxed) {
            1 => Ok(Mode::Strong),
            2 => Ok(Mode::Eventual),
            _ => Ok(self.now(Consistency::Local).await?.mode),
        }
    }

    /// Returns the entries that a request needs, and the number of all in the range.
    pub(crate) async fn eventual_range(
        &self,
        request: &RangeRequest,
        mut range: KeyRange,
        now: ReadPoint,
    ) -> Result<(Vec<KeyValue>, u64), Status> {
        let needed = read_limit(request);
        let consistency = read_consistency(request.serializable);
        let mut selection = Selection::new(request);
        let mut total = 0;
        loop {
            let budget = needed.saturating_sub(total as usize);
            let keys_only = budget == 0;
            let read = Action::Read { range: range.clone(), limit: limits::SCAN_ENTRIES, keys_only };
            let Some(read) = self.batch(consistency, vec![read]).await?.results.pop() else {
                return Err(Status::internal("a read has no result"));
            };
            let more = matches!(read, ActionResult::Read { more: true, .. });
            let page = self.key_values(read, now.mode)?;
            total += page.len() as u64;
            if let Some(last) = page.last() {
                range.start = after(&last.key);
            }
            selection.add(page.into_iter().take(budget))?;
            if !self.is_current() {
                return Err(Status::unavailable("the namespace was deleted while it was read"));
            }
            if !more {
                return Ok((selection.entries, total));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the position for a watch that begins now.
    pub(crate) async fn position(&self) -> Result<WatchCursor, Status> {
        let watch = Watch { range: KeyRange::all(), start: WatchStart::Now, previous: false, bytes: 1, hold_ms: 0 };
        match self.as_monitor().run(Consistency::Local, Op::Watch(Box::new(watch))).await?.outcome {
            Outcome::Watched(page) => Ok(page.next),
            other => Err(unexpected(&other)),
        }
    }

    /// Remembers the present position of an eventual namespace, unless the last one is young. Without it, some watches
    /// have to begin with the present state.
    pub(crate) async fn remember(&self) {
        let now_ms = || self.now_ms().max(self.first_time());
        if self.eventual().is_known()
            && self.is_position_due(now_ms())
            && let Ok(position) = self.position().await
        {
            self.eventual().positions().add(now_ms(), position);
        }
    }

    fn is_position_due(&self, now_ms: u64) -> bool {
        self.eventual().positions().is_due(now_ms)
    }

    /// Makes a member receive the writes of all members that answer, and returns it.
    ///
    /// The delete of a range removes only the keys that its member has. A client with several addresses has no session, and
    /// may just have written one through another member.
    pub(crate) async fn gather(&self) -> Option<NodeId> {
        let ask = async |member, tokens| Some((member, self.token_of(member, tokens).await.ok()?));
        let tokens = join_all(self.members().into_iter().map(|member| ask(member, Vec::new()))).await;
        let tokens: BTreeMap<NodeId, Token> = tokens.into_iter().flatten().collect();
        let (&member, own) = tokens.get_key_value(&self.node()).or_else(|| tokens.first_key_value())?;
        let missing = tokens.values().filter(|token| token.epoch == own.epoch && *token != own);
        join_all(missing.map(|token| ask(member, vec![token.clone()]))).await;
        Some(member)
    }

    /// Waits until a member has the writes of some tokens, and returns its own token.
    pub(crate) async fn token_of(&self, member: NodeId, tokens: Vec<Token>) -> Result<Token, Error> {
        let request =
            DataRequest { tokens, ..DataRequest::new(self.name().clone(), Op::Batch { actions: Vec::new() }) };
        let token = match self.monitor(Route::Node(member), Request::Data(request), GATHER).await? {
            Response::Data(answer) => answer.meta.token,
            _ => None,
        };
        token.ok_or_else(|| Error::Unavailable { node: member, why: "it is not in an eventual epoch".into() })
    }

    /// Returns a position before all changes that a client lacks which wants those from the revision `first` on. `None` if
    /// this node cannot know it.
    pub(crate) fn position_before(&self, first: u64) -> Option<WatchCursor> {
        let known = time_of(first - 1, self.node());
        let known = known.or_else(|| Some(time_of(first, self.node())?.saturating_sub(DELAY_MS)));
        self.eventual().positions().after(known?)
    }

    /// Returns whether a client should look for the node that has told it a revision: the first time that it asks here.
    pub(crate) fn is_told_elsewhere(&self, first: u64) -> bool {
        if !is_time(first) || [first - 1, first].iter().any(|revision| time_of(*revision, self.node()).is_some()) {
            return false;
        }
        let mut sought = self.eventual().sought.lock();
        if sought.len() >= SOUGHT {
            sought.clear();
        }
        sought.insert(first)
    }

    /// Takes the id of a lease for a client. Returns `None` if it belongs to another one.
    pub(crate) async fn take_lease(&self, lease: LeaseId, ttl_s: u64) -> Result<Option<ReadPoint>, Status> {
        if !self.eventual().grant(lease, Instant::now(), Duration::from_secs(ttl_s)) {
            return Ok(None);
        }
        // The members know the leases of an earlier start, and those of others, by their values.
        let began = self.issue_revision_time();
        let answer = self.at_home(lease, Op::Lease { id: lease, change: LeaseChange::Renew }).await;
        let answer = answer.inspect_err(|_| self.eventual().revoked(lease))?;
        match answer.outcome {
            Outcome::Lease { ttl_ms: 0, revision } => Ok(Some(self.read_point(revision, &answer.meta, began))),
            Outcome::Lease { .. } => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// Runs a batch whose last action is a write with a lease.
    pub(crate) async fn with_lease(&self, lease: i64, mut actions: Vec<Action>) -> Result<Done, Status> {
        for _ in 0..2 {
            let mode = self.mode().await?;
            let began = self.issue_revision_time();
            let done = match mode {
                Mode::Strong => self.batch(Consistency::Linearizable, actions.clone()).await,
                Mode::Eventual => {
                    let lease = LeaseId(lease.cast_unsigned());
                    if let Some(Action::Put { lifetime, .. }) = actions.last_mut() {
                        *lifetime = renewable(lease)?;
                    }
                    self.at_home(lease, Op::Batch { actions: actions.clone() }).await.and_then(|answer| {
                        let Outcome::Batch(result) = answer.outcome else { return Err(unexpected(&answer.outcome)) };
                        Ok(Done {
                            results: result.results,
                            at: self.read_point(result.revision, &answer.meta, began),
                        })
                    })
                }
            };
            match done {
                // The namespace was switched meanwhile.
                Err(status) if status.code() == Code::Unimplemented => {
                    if self.now(Consistency::Local).await?.mode == mode {
                        return Err(status);
                    }
                    if let Some(Action::Put { lifetime: now, .. }) = actions.last_mut() {
                        *now = lifetime(lease);
                    }
                }
                done => return done,
            }
        }
        Err(error::timed_out())
    }

    /// Returns whether the id of a lease names a node of the cluster. The id of a lease from etcd has no home and no time, so
    /// only its values show that the lease exists.
    pub(crate) fn has_home(&self, lease: LeaseId) -> bool {
        self.has_node(lease_facts(lease).1)
    }

    /// Runs an operation of a lease in an eventual namespace at the home of the lease.
    pub(crate) async fn at_home(&self, lease: LeaseId, op: Op) -> Result<duet_proto::Answer, Status> {
        let (_, home) = lease_facts(lease);
        if home != self.node() && self.has_home(lease) {
            match self.ask_member(Some(home), Consistency::Local, op.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(cause @ (Error::LeaseNotFound { .. } | Error::Denied(_) | Error::QuotaExceeded { .. })) => {
                    return Err(error::status(&cause));
                }
                Err(cause) => tracing::debug!(%lease, %home, %cause, "the home of a lease cannot be reached"),
            }
        }
        self.run(Consistency::Linearizable, op).await
    }
}

/// Returns the lifetime of a value with a lease in an eventual namespace.
fn renewable(lease: LeaseId) -> Result<Lifetime, Status> {
    match lease_facts(lease) {
        (0, _) => Err(Status::failed_precondition(
            "in an eventual namespace, only leases with an id that the server has chosen can be used",
        )),
        (ttl_s, _) => Ok(Lifetime::Renewable { lease, ttl_ms: ttl_s * 1000 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_fit_a_floating_point_number() {
        let end_of_2090 = 3_818_447_999_000;
        let last = revision(end_of_2090, NodeId(u32::MAX));
        assert!(last < 1 << 53 && is_time(last) && is_time(revision(0, NodeId(1))));
        assert!(revision(revisions::time_of(0) * 2, NodeId(5)) < revision(revisions::time_of(0) * 2 + 1, NodeId(1)));
    }

    #[test]
    fn only_one_node_knows_the_position_of_a_revision() {
        let told = revision(revisions::time_of(0) * 2, NodeId(1));
        for first in [told, told + 1] {
            let knows = |node: &u32| [first - 1, first].iter().any(|told| time_of(*told, NodeId(*node)).is_some());
            assert_eq!((1..64).filter(knows).collect::<Vec<_>>(), [1], "a watch from {first} on");
        }
    }

    #[test]
    fn a_lease_without_values_has_ended_only_if_it_had_some() {
        let state = Eventual::default();
        let lease = lease_id(1, 30, NodeId(3));
        assert_eq!(
            [0, 0, 5000, 0, 0].map(|ttl_ms| state.full_time(lease, ttl_ms)),
            [30_000, 30_000, 5000, 0, 30_000]
        );
    }

    #[test]
    fn no_lease_gets_an_id_twice() {
        let node = NodeId(3);
        let mut ids = BTreeSet::new();
        // Two starts of a node, each with more leases than milliseconds.
        for begin_ms in [revisions::time_of(0), revisions::time_of(0) + 40_000] {
            let numbers = LeaseNumbers::default();
            ids.extend((0..35_000).map(|n| numbers.next(begin_ms + n / 10, 30, node)));
        }
        assert_eq!(ids.len(), 70_000);
        let state = Eventual::default();
        let now = Instant::now();
        let id = lease_id(1, 30, node);
        let grant = |after| state.grant(id, now + Duration::from_secs(after), Duration::from_secs(30));
        assert_eq!([grant(0), grant(29), grant(31)], [true, false, true]);
        state.revoked(id);
        assert!(grant(32));
    }

    #[test]
    fn a_lease_names_its_time_and_its_home() {
        let id = lease_id(u64::MAX, 30, NodeId(3));
        assert!(id.0.cast_signed() > 0);
        assert_eq!(lease_facts(id), (30, NodeId(3)));
        assert_eq!(lease_facts(lease_id(1, 9_000_000_000, NodeId(3))).0, limits::LIFETIME_MS / 1000);
    }
}
