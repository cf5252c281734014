//! Writes to eventual namespaces that ended before the session learned their outcome.
//!
//! Such a write may still run: its request is on its way, or a member has it. Even so, the next
//! write of the same key must win. Two times ensure that (see
//! [`StampWindow`](duet_proto::StampWindow)):
//!
//! - each write has a time *before* which the node must stamp it;
//! - the next write of the key gets a stamp *after* that time.
//!
//! The next write first waits for the earlier answer, or until that time has passed. So no stamp is
//! ahead of the clocks.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{Answer, Class, Hlc, Outcome, Response};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::{
    connection::{ConnectionLost, PendingRequest, Reply},
    state::SharedNamespace,
    unseen::{UnseenWrite, UnseenWrites},
};

/// How long a write is remembered after its limit. By then, every correct clock gives later times
/// anyway.
pub(crate) const MEMORY: Duration = Duration::from_secs(60);
/// The number of keys from which old entries are removed, and again at each doubling.
const MANY_KEYS: usize = 1024;
/// The pause between two looks at an answer. If two writes wait for the same answer, it wakes only
/// one of them.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The longest time that a session waits for the writes of another one. A node stamps the largest
/// write within that time.
const MAX_INHERITED_WAIT: Duration = Duration::from_secs(30);

/// The key under which the delete of a range is noted. No value can have it.
pub(crate) const ANY_KEY: Bytes = Bytes::new();

/// The unsettled writes of a session, by key.
#[derive(Debug, Default)]
pub(crate) struct UnsettledWrites {
    keys: BTreeMap<Bytes, Vec<UnsettledWrite>>,
    tidy_at: usize,
    /// The limit of the writes whose keys are not known: deletes of ranges, and those of the session that this one continues.
    any_key: Option<StampLimit>,
    pub(crate) unseen: UnseenWrites,
}

/// The limit of a session's unsettled writes, for another process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnsettledLimit {
    /// Their stamps are below this.
    pub(crate) before: Hlc,
    /// The time until the nodes' clocks reach that, in milliseconds. It counts from the moment at
    /// which the other process continues, because the clocks of the two may differ.
    pub(crate) wait_ms: u64,
}

impl UnsettledLimit {
    pub(crate) fn join(self, other: UnsettledLimit) -> UnsettledLimit {
        UnsettledLimit { before: self.before.max(other.before), wait_ms: self.wait_ms.max(other.wait_ms) }
    }
}

/// A write that may run after its caller has left.
#[derive(Debug)]
struct UnsettledWrite {
    limit: StampLimit,
    /// The request, if its answer may still arrive.
    request: Option<PendingRequest>,
}

/// The time by which a node must stamp a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StampLimit {
    /// The stamp is below this.
    pub(crate) before: Hlc,
    /// When the node's clock reaches that time, on the clock of this client.
    pub(crate) passes: Instant,
}

/// The keys for which a session must remember a write that gets no answer.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    /// Those in which it could undo a later write.
    pub(crate) replaced: Vec<Bytes>,
    /// Those in which it could survive a later removal.
    pub(crate) stored: Vec<UnseenWrite>,
}

/// A write that was sent. If it is dropped before its answer, the request is withdrawn. If that is
/// too late, the session remembers the write.
#[derive(Debug)]
pub(crate) struct SentWrite<'a> {
    request: Option<PendingRequest>,
    namespace: &'a SharedNamespace,
    footprint: Footprint,
    limit: StampLimit,
}

impl UnsettledWrites {
    fn add(&mut self, key: Bytes, write: UnsettledWrite) {
        if key.is_empty() {
            return self.limit_all_keys(write.limit);
        }
        self.keys.entry(key).or_default().push(write);
        if self.keys.len() >= self.tidy_at.max(MANY_KEYS) {
            let now = Instant::now();
            self.keys.retain(|_, writes| {
                writes.retain(|write| now < write.limit.passes + MEMORY);
                !writes.is_empty()
            });
            self.tidy_at = self.keys.len() * 2;
        }
    }

    /// Returns whether unsettled writes may concern a key.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.any_key.is_some() || self.keys.contains_key(key)
    }

    /// Returns the limit of all unsettled writes, if there are some.
    pub(crate) fn limit(&self) -> Option<UnsettledLimit> {
        let now = Instant::now();
        let limits = self.keys.values().flatten().map(|write| write.limit).chain(self.any_key);
        let limits = limits.filter(|limit| now < limit.passes + MEMORY);
        limits
            .map(|limit| {
                let wait_ms = limit.passes.saturating_duration_since(now).as_millis() as u64;
                UnsettledLimit { before: limit.before, wait_ms }
            })
            .reduce(UnsettledLimit::join)
    }

    /// Respects the unsettled writes of another session.
    pub(crate) fn inherit(&mut self, limit: Option<UnsettledLimit>) {
        let Some(UnsettledLimit { before, wait_ms }) = limit else { return };
        let passes = Instant::now() + Duration::from_millis(wait_ms).min(MAX_INHERITED_WAIT);
        self.limit_all_keys(StampLimit { before, passes });
    }

    fn limit_all_keys(&mut self, StampLimit { before, passes }: StampLimit) {
        let known = self.any_key.unwrap_or(StampLimit { before, passes });
        self.any_key = Some(StampLimit { before: known.before.max(before), passes: known.passes.max(passes) });
    }

    /// Reads the answers that have arrived for a key. It is ready once no answer is worth waiting
    /// for, with the time above which the next write must be stamped.
    fn poll(&mut self, cx: &mut Context<'_>, key: &Bytes) -> Poll<Hlc> {
        let now = Instant::now();
        self.any_key = self.any_key.filter(|limit| now < limit.passes + MEMORY);
        let mut limits: Vec<StampLimit> = self.any_key.into_iter().collect();
        if let Some(writes) = self.keys.get_mut(key) {
            writes.retain_mut(|write| now < write.limit.passes + MEMORY && write.may_matter(cx));
            limits.extend(writes.iter().map(|write| write.limit));
            if writes.is_empty() {
                self.keys.remove(key);
            }
        }
        if limits.iter().any(|limit| now < limit.passes) {
            return Poll::Pending;
        }
        Poll::Ready(limits.iter().map(|limit| limit.before).max().unwrap_or_default())
    }

    /// Forgets the writes of a key below the stamp of a later one. The next stamps of the session
    /// are above it.
    pub(crate) fn overwritten(&mut self, key: &Bytes, stamp: Hlc) {
        self.any_key = self.any_key.filter(|limit| limit.before > stamp);
        if let Some(writes) = self.keys.get_mut(key) {
            writes.retain(|write| write.limit.before > stamp);
            if writes.is_empty() {
                self.keys.remove(key);
            }
        }
    }
}

impl UnsettledWrite {
    /// Returns whether the next write must respect this one. Reads its answer if that has arrived.
    fn may_matter(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(request) = &mut self.request else { return true };
        let Poll::Ready(reply) = request.poll(cx) else { return true };
        self.request = None;
        match fate(&reply) {
            Fate::DidNotRun => false,
            Fate::Stamped(stamp) => {
                // The next write gets a stamp above this one, and need not wait.
                self.limit = StampLimit { before: stamp.next(), passes: Instant::now() };
                true
            }
            Fate::Unknown => true,
        }
    }
}

/// The fate of a write, according to its answer.
enum Fate {
    DidNotRun,
    Stamped(Hlc),
    Unknown,
}

fn fate(reply: &Reply) -> Fate {
    match reply {
        Ok(Response::Data(Answer { outcome: Outcome::Written(stamp), .. })) => Fate::Stamped(stamp.hlc),
        Ok(Response::Data(Answer { outcome: Outcome::Batch(result), .. })) => Fate::Stamped(result.stamp.hlc),
        Ok(Response::Error(error)) if error.class() != Class::Unknown => Fate::DidNotRun,
        _ => Fate::Unknown,
    }
}

impl<'a> SentWrite<'a> {
    pub(crate) fn new(
        request: PendingRequest,
        namespace: &'a SharedNamespace,
        footprint: Footprint,
        limit: StampLimit,
    ) -> SentWrite<'a> {
        SentWrite { request: Some(request), namespace, footprint, limit }
    }

    /// Polls the answer. If it does not tell the fate of the write, the session remembers the
    /// write.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Reply> {
        let Some(request) = &mut self.request else { return Poll::Ready(Err(ConnectionLost)) };
        let reply = std::task::ready!(request.poll(cx));
        self.request = None;
        if let Fate::Unknown = fate(&reply) {
            self.remember(None);
        }
        Poll::Ready(reply)
    }

    fn remember(&mut self, mut request: Option<PendingRequest>) {
        let Footprint { replaced, stored } = std::mem::take(&mut self.footprint);
        let limit = self.limit;
        self.namespace.with(|state| {
            stored.into_iter().for_each(|write| state.unsettled.unseen.add(write, limit.before));
            for key in replaced {
                // The answer can tell only one later write that it need not wait.
                state.unsettled.add(key, UnsettledWrite { limit, request: request.take() });
            }
        });
    }
}

impl Drop for SentWrite<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take()
            && !request.withdraw()
        {
            self.remember(Some(request));
        }
    }
}

impl SharedNamespace {
    /// Waits until the fate of all earlier writes of a key is known, or until they cannot run any
    /// more. Returns the time above which the next write must be stamped, or `None` at the
    /// deadline.
    pub(crate) async fn settled(&self, key: &Bytes, deadline: Instant) -> Option<Hlc> {
        loop {
            let settled = poll_fn(|cx| self.with(|state| state.unsettled.poll(cx, key)));
            match timeout_at(deadline.min(Instant::now() + POLL_PAUSE), settled).await {
                Ok(after) => return Some(after),
                Err(_) if Instant::now() >= deadline => return None,
                Err(_) => (),
            }
        }
    }
}
