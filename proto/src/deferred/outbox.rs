//! The questions to an outbox, and its answers.

use std::mem::take;

use serde::{Deserialize, Serialize};

use super::{Intent, Refusal, Ticket};
use crate::{Action, Error, NamespaceId, NamespaceName, NodeId};

/// A write in an outbox: one that waits, or one that was refused. A write that has run is in no list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeferredWrite {
    /// Its ticket.
    pub ticket: Ticket,
    /// Its user, if the client had one.
    pub user: Option<String>,
    /// The time at which it was deferred, in milliseconds since 1970.
    pub deferred_ms: u64,
    /// Its conditions and changes.
    pub intent: Intent,
    /// The reason why it was refused, or `None` while it waits.
    pub refusal: Option<Refusal>,
    /// More about a refusal. It travels beside the other fields.
    #[serde(skip)]
    pub cause: Cause,
}

/// The details of a refusal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// The part of the write that has failed, if one has.
    pub failed: Option<Failed>,
    /// Whether the changes of [`Intent::otherwise`] have run.
    pub otherwise_ran: bool,
}

/// A part of a write, by its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failed {
    /// One of [`Intent::conditions`], which does not hold.
    Condition(u32),
    /// One of [`Intent::changes`], which would replace something that the node had not seen.
    Change(u32),
    /// The whole write, because another copy of it has run. Its ticket is booked.
    AsCopy,
}

/// What has become of a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The write is in the outbox.
    Waiting(DeferredWrite),
    /// The write has run, or a client has run it again.
    Booked,
    /// The write was refused.
    Refused(DeferredWrite),
    /// The write was refused, and a client has dismissed it.
    Dismissed,
}

impl Fate {
    /// Returns a name for programs.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Fate::Waiting(_) => "waiting",
            Fate::Booked => "booked",
            Fate::Refused(_) => "refused",
            Fate::Dismissed => "dismissed",
        }
    }

    /// Returns the write, if it is listed.
    #[must_use]
    pub fn into_write(self) -> Option<DeferredWrite> {
        match self {
            Fate::Waiting(write) | Fate::Refused(write) => Some(write),
            Fate::Booked | Fate::Dismissed => None,
        }
    }
}

impl DeferredWrite {
    /// Returns a write for a list.
    #[must_use]
    pub fn new(
        ticket: Ticket,
        user: Option<String>,
        deferred_ms: u64,
        intent: Intent,
        refusal: Option<Refusal>,
    ) -> DeferredWrite {
        DeferredWrite { ticket, user, deferred_ms, intent, refusal, cause: Cause::default() }
    }

    /// Checks that it may be dismissed.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`] if it still waits.
    pub fn check_refused(&self) -> Result<(), Error> {
        let why = || format!("the write {} still waits; only a refused write can be dismissed", self.ticket);
        self.refusal.map(drop).ok_or_else(|| Error::InvalidRequest { why: why() })
    }
}

/// A request for the outbox that one node has for a name. The namespace need not exist any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxRequest {
    /// Returns a page of writes, in the order of their numbers.
    List {
        /// The first number.
        from: u64,
        /// The greatest number of writes.
        limit: u32,
        /// Whether to leave out the writes that wait.
        only_refused: bool,
    },
    /// Returns a page with the write of this number, if there is one.
    Find(u64),
    /// Deletes the refused write with this number, if there is one.
    Dismiss(u64),
    /// Deletes a page of the refused writes among some numbers, as far as the client may.
    DismissRange {
        /// The first number.
        from: u64,
        /// The last number.
        to: u64,
    },
    /// Returns the nodes of which the namespace has refusals.
    Owners,
    /// Like `Dismiss`, for a write that the client has run again in a [namespace](PageSummary::namespace). Its fate is then `booked`.
    DismissAsRun(u64, NamespaceId),
}

/// Checks that a second run names the `present` namespace. A restore may undo such a run, or bring the first one back.
///
/// # Errors
/// [`Error::Compacted`] if a restore has replaced the `named` one.
pub fn check_present(named: NamespaceId, present: NamespaceId) -> Result<(), Error> {
    match present > named {
        true => Err(Error::Compacted { why: "a restore has replaced the namespace".into(), first: None }),
        false => Ok(()),
    }
}

/// A page of an outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxPage {
    /// The writes that the client may read.
    pub writes: Vec<DeferredWrite>,
    /// The first number of the next page, if one follows.
    pub next: Option<u64>,
    /// The answers that only a [`DetailedPage`] carries.
    #[serde(skip)]
    pub summary: PageSummary,
}

/// The answers of an outbox that are no writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageSummary {
    /// For `Find` without a write: whether it was dismissed, and not booked. `None` if the ticket is unknown.
    pub was_dismissed: Option<bool>,
    /// For `Find`, from feature level 6 on: the namespace that has the name, for a site at its centre. A restore gives it a new id.
    pub namespace: Option<NamespaceId>,
    /// The number of writes that the request has dismissed.
    pub dismissed: u64,
    /// For `Owners`.
    pub owners: Vec<NodeId>,
}

impl OutboxPage {
    /// Returns a page of writes.
    #[must_use]
    pub fn of(writes: Vec<DeferredWrite>) -> OutboxPage {
        OutboxPage { writes, ..OutboxPage::default() }
    }

    /// Returns the answer to [`OutboxRequest::Find`], or `None` if the ticket is unknown.
    #[must_use]
    pub fn into_fate(mut self) -> Option<Fate> {
        match self.writes.pop() {
            Some(write) if write.refusal.is_some() => Some(Fate::Refused(write)),
            Some(write) => Some(Fate::Waiting(write)),
            None => self.summary.was_dismissed.map(|was| if was { Fate::Dismissed } else { Fate::Booked }),
        }
    }
}

/// A page with all fields of its writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetailedPage {
    pub(crate) page: OutboxPage,
    summary: PageSummary,
    details: Vec<(Vec<Action>, Cause)>,
}

impl From<OutboxPage> for DetailedPage {
    fn from(mut page: OutboxPage) -> DetailedPage {
        let details = |write: &mut DeferredWrite| (take(&mut write.intent.otherwise), take(&mut write.cause));
        let details = page.writes.iter_mut().map(details).collect();
        DetailedPage { summary: take(&mut page.summary), page, details }
    }
}

impl From<DetailedPage> for OutboxPage {
    fn from(DetailedPage { mut page, summary, details }: DetailedPage) -> OutboxPage {
        for (write, (otherwise, cause)) in page.writes.iter_mut().zip(details) {
            write.intent.otherwise = otherwise;
            write.cause = cause;
        }
        OutboxPage { summary, ..page }
    }
}

/// The outbox of a namespace, in the report of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxStatus {
    /// The namespace.
    pub namespace: NamespaceName,
    /// Whether the node defers writes of this namespace when it has no quorum.
    pub accepts: bool,
    /// The number of writes that wait.
    pub waiting: u64,
    /// The number of refused writes that nobody has dismissed.
    pub refused: u64,
    /// The size of all these writes, in bytes.
    pub bytes: u64,
    /// The time at which the first waiting write was deferred, in milliseconds since 1970.
    pub oldest_ms: Option<u64>,
}
