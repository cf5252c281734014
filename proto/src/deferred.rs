//! Deferred writes: a node without a quorum stores a strong write in its *outbox*, and runs it later. `specs/deferred.md` has the rules.
//!
//! ```text
//!   client ── write, may defer ──► outbox of node 3 ── Replay ──► log ──► Mark: number 17 has run, 16 was refused
//! ```

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Action, Condition, Epoch, Error, Lifetime, Mode, NamespaceId, NamespaceName, NodeId, Op, SessionId, Test,
    TypedAction, WriteId, batch, bounded::list, frame, op::MANY, row,
};

/// Whether a node may defer a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defer {
    /// It may not.
    #[default]
    Never,
    /// It may, if it has no quorum.
    Allowed,
    /// An earlier copy was allowed, and its fate is unknown. The node repeats its ticket if it has one, but defers nothing new.
    Repeated,
}

/// The name of a deferred write, such as `3-17`. It is no version: the write has not run yet, and may be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// The node that has stored the write.
    pub node: NodeId,
    /// The number of the write on that node. The writes of a namespace run in this order.
    pub number: u64,
}

/// A text that is not a [`Ticket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a ticket is a node and a number, such as 3-17")]
pub struct InvalidTicket;

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.node, self.number)
    }
}

impl FromStr for Ticket {
    type Err = InvalidTicket;

    fn from_str(text: &str) -> Result<Ticket, InvalidTicket> {
        let (node, number) = text.trim().split_once('-').ok_or(InvalidTicket)?;
        Ok(Ticket {
            node: NodeId(node.parse().map_err(|_| InvalidTicket)?),
            number: number.parse().map_err(|_| InvalidTicket)?,
        })
    }
}

/// The reason why a deferred write has not run, and never will.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Refusal {
    /// It would replace a value that its node had not seen.
    Changed,
    /// A condition of its batch does not hold.
    Condition,
    /// A key has another type.
    WrongType,
    /// It cannot run on the present data. For example, a sum would overflow.
    Invalid,
    /// Its user lacks a permission.
    Denied,
    /// It would exceed a quota.
    Quota,
    /// The namespace was switched to eventual.
    Switched,
    /// The namespace was deleted, or replaced by a restore.
    Replaced,
}

impl Refusal {
    /// Returns a name for programs, the same as in JSON.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Refusal::Changed => "changed",
            Refusal::Condition => "condition",
            Refusal::WrongType => "wrong_type",
            Refusal::Invalid => "invalid",
            Refusal::Denied => "denied",
            Refusal::Quota => "quota",
            Refusal::Switched => "switched",
            Refusal::Replaced => "replaced",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Changed => "another client has changed the value",
            Refusal::Condition => "its condition does not hold",
            Refusal::WrongType => "a key has another type",
            Refusal::Invalid => "it does not fit the present value",
            Refusal::Denied => "its user lacks a permission",
            Refusal::Quota => "it would exceed a quota",
            Refusal::Switched => "the namespace was switched to eventual",
            Refusal::Replaced => "the namespace was deleted, or replaced by a restore",
        })
    }
}

/// A write in the form in which it is deferred: all of its changes happen if all of its conditions hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The conditions of the client, each on one key or element.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub conditions: Vec<Condition>,
    /// The changes, each of one key or element.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub changes: Vec<Action>,
}

impl Intent {
    /// Returns the intent of an operation. Its reads are left out, because nobody would get their results.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the operation cannot be deferred.
    pub fn of(op: &Op) -> Result<Intent, Error> {
        let intent = match op {
            Op::Write { .. } | Op::CompareAndSet { .. } | Op::Batch { .. } => Intent::of_batch(&op.as_batch())?,
            _ => return Err(cannot_defer("requests of this kind")),
        };
        if intent.changes.is_empty() {
            return Err(cannot_defer("batches without a change"));
        }
        intent.conditions.iter().try_for_each(check_condition)?;
        intent.changes.iter().try_for_each(check_change)?;
        Ok(intent)
    }

    fn of_batch(actions: &[Action]) -> Result<Intent, Error> {
        let (conditions, then) = match actions {
            [Action::If { conditions, then, otherwise, .. }, rest @ ..] => {
                let parts = batch::parts(rest, *then, *otherwise)
                    .filter(|parts| !parts.otherwise.iter().chain(parts.after).any(Action::is_write))
                    .ok_or_else(|| cannot_defer("changes that run if a condition fails"))?;
                (conditions.clone(), parts.then)
            }
            actions => (Vec::new(), actions),
        };
        Ok(Intent { conditions, changes: then.iter().filter(|action| !action.is_read()).cloned().collect() })
    }

    /// Returns the batch that runs the write now. Its first result says whether the conditions held, if there are any.
    #[must_use]
    pub fn to_op(&self) -> Op {
        let head = (!self.conditions.is_empty()).then(|| Action::If {
            conditions: self.conditions.clone(),
            at_start: false,
            then: self.changes.len() as u32,
            otherwise: 0,
        });
        Op::Batch { actions: head.into_iter().chain(self.changes.iter().cloned()).collect() }
    }
}

fn check_condition(Condition { range, test }: &Condition) -> Result<(), Error> {
    match test {
        _ if range.only_key().is_none() => Err(cannot_defer("conditions on ranges")),
        Test::State(_) | Test::Value(..) | Test::Element(..) => Ok(()),
        _ => Err(cannot_defer("conditions on revisions or leases")),
    }
}

fn check_change(action: &Action) -> Result<(), Error> {
    Err(cannot_defer(match action {
        Action::Put { lifetime: Lifetime::Lease(_) | Lifetime::Renewable { .. }, .. } => "values with a lease",
        Action::Delete { range, .. } if range.only_key().is_none() => "deletes of ranges",
        Action::Typed(TypedAction::Clear { .. } | TypedAction::Restore(..)) => "changes of a whole set or map",
        Action::Update { .. } => "writes that keep a value or its TTL",
        Action::If { .. } | Action::Abort { .. } => "conditions after the beginning of a batch",
        Action::Put { .. } | Action::Delete { .. } | Action::Typed(_) | Action::Read { .. } => return Ok(()),
    }))
}

/// Returns the error for a kind of write that must not wait in an outbox.
#[must_use]
pub fn cannot_defer(what: &str) -> Error {
    Error::Unsupported { mode: Mode::Strong, why: format!("{what} cannot be deferred") }
}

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
        DeferredWrite { ticket, user, deferred_ms, intent, refusal }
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
}

/// A page of an outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxPage {
    /// The writes that the client may read.
    pub writes: Vec<DeferredWrite>,
    /// The first number of the next page, if one follows.
    pub next: Option<u64>,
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

/// The next writes of an outbox, for the log. Without writes, it only reads the [`Mark`], in either mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    /// The node of the outbox.
    pub node: NodeId,
    /// The namespace in which the writes were deferred. A restore gives its mark to the successor.
    pub origin: NamespaceId,
    /// The history in which the writes may run, or from which on the mark may be read.
    pub era: Era,
    /// The number that the mark must have. Otherwise nothing runs.
    pub after: u64,
    /// The writes, in the order of their numbers.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub writes: Vec<ReplayedWrite>,
}

/// A part of a namespace's history in which no mark goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Era {
    /// The epoch.
    pub epoch: Epoch,
    /// The generation of the last recovery, or 0.
    pub generation: u32,
}

/// One write of a [`Replay`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayedWrite {
    /// The number of its ticket.
    pub number: u64,
    /// The client's number for the write. It does not run if another copy has run.
    pub attempt: Option<WriteId>,
    /// The [owner](crate::idempotency::owner) of its idempotency key.
    pub owner: Option<SessionId>,
    /// The conditions that say that the values which it replaces are still those that its node has shown.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub unchanged: Vec<Condition>,
    /// The same for values with a TTL. Each of these also holds if its key has no value.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub unchanged_or_ended: Vec<Condition>,
    /// The write.
    pub intent: Intent,
    /// A refusal that the node has found itself. The log records it, because an earlier copy of the replay may still arrive.
    pub refusal: Option<Refusal>,
}

impl Replay {
    /// Returns the key of the record with the mark.
    #[must_use]
    pub fn mark_key(&self) -> Bytes {
        Mark::key(self.origin, self.node)
    }

    /// Returns the changes of all writes.
    pub fn changes(&self) -> impl Iterator<Item = &Action> {
        self.writes.iter().flat_map(|write| &write.intent.changes)
    }
}

/// The progress of one outbox. It is a record of the namespace, so it changes in the same step as the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The number of the last write that has run, or was refused.
    pub number: u64,
    /// The refusals of the last replay. The node stores them before it sends the next one.
    pub refused: Vec<(u64, Refusal)>,
}

impl Mark {
    /// Returns the key of a node's mark.
    #[must_use]
    pub fn key(origin: NamespaceId, node: NodeId) -> Bytes {
        [row::OUTBOX_MARKS, &origin.0.to_be_bytes(), &node.0.to_be_bytes(), &[u8::MAX]].concat().into()
    }

    /// Reads the value of a record. Without one, nothing has run.
    ///
    /// # Errors
    /// If the value is not a mark.
    pub fn of(value: Option<&Bytes>) -> Result<Mark, Error> {
        value.map_or_else(|| Ok(Mark::default()), |value| frame::decode(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Check, Element, KeyRange, LeaseId};

    fn batch(actions: &[Action]) -> Result<Intent, Error> {
        Intent::of(&Op::Batch { actions: actions.to_vec() })
    }

    #[test]
    fn a_batch_keeps_its_conditions_and_changes_but_no_reads() {
        let tea = Element::counter("tea");
        let conditions = vec![Condition::on(tea.clone(), Check::AtLeast(2))];
        let head = Action::If { conditions: conditions.clone(), at_start: false, then: 2, otherwise: 1 };
        let sale = Action::Typed(TypedAction::Add(tea.clone(), -2));
        let look = Action::Typed(TypedAction::Get(tea));

        let intent = batch(&[head.clone(), sale.clone(), look.clone(), look.clone()]).unwrap();
        assert_eq!(intent, Intent { conditions, changes: vec![sale.clone()] });
        assert_eq!(Intent::of(&intent.to_op()), Ok(intent));
        assert!(batch(&[head, look.clone(), look, sale]).is_err());
    }

    #[test]
    fn leases_and_ranges_are_not_deferred() {
        let leased = Action::Put { key: "k".into(), value: "v".into(), lifetime: Lifetime::Lease(LeaseId(1)) };
        let range = Action::Delete { range: KeyRange::prefix("k"), limit: 0 };
        for action in [leased, range, Action::Typed(TypedAction::Clear { key: "k".into() }), Action::get("k".into())]
        {
            assert!(matches!(batch(&[action]), Err(Error::Unsupported { .. })));
        }
    }

    #[test]
    fn a_ticket_is_a_node_and_a_number() {
        let ticket = Ticket { node: NodeId(3), number: 17 };
        assert_eq!(ticket.to_string().parse(), Ok(ticket));
        for text in ["", "3", "3-", "-17", "3-17-1", "x-1"] {
            assert_eq!(text.parse::<Ticket>(), Err(InvalidTicket));
        }
    }
}
