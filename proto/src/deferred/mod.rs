//! Deferred writes: a node without a quorum stores a strong write in its *outbox*, and runs it later. `specs/deferred.md` has the rules.
//!
//! ```text
//!   client ── write, may defer ──► outbox of node 3 ── Replay ──► log ──► Mark: number 17 has run, 16 was refused
//! ```

mod outbox;
mod replay;

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

pub use self::{outbox::*, replay::*};
use crate::{
    Action, Condition, Error, Lifetime, Mode, NodeId, Op, Test, TypedAction, batch, bounded::list, op::MANY,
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
    /// It was a retry, and the namespace no longer knows whether an earlier copy has run.
    MayHaveRun,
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
            Refusal::MayHaveRun => "may_have_run",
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
            Refusal::Denied => "its user or its site lacks a permission",
            Refusal::Quota => "it would exceed a quota",
            Refusal::Switched => "the namespace was switched to eventual",
            Refusal::Replaced => "the namespace was deleted, or replaced by a restore",
            Refusal::MayHaveRun => {
                "it was sent twice, and the namespace has forgotten whether the first copy has run"
            }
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
    /// The changes that run instead if the write is refused, unless for a permission or a quota. They travel beside the other fields.
    #[serde(skip)]
    pub otherwise: Vec<Action>,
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
        if intent.all_changes().next().is_none() {
            return Err(cannot_defer("batches without a change"));
        }
        intent.check().map(|()| intent)
    }

    /// Checks that all conditions and changes may wait in an outbox.
    ///
    /// # Errors
    /// [`Error::Unsupported`].
    pub fn check(&self) -> Result<(), Error> {
        self.conditions.iter().try_for_each(check_condition)?;
        self.all_changes().try_for_each(check_change)
    }

    fn of_batch(actions: &[Action]) -> Result<Intent, Error> {
        let changes = |actions: &[Action]| actions.iter().filter(|action| !action.is_read()).cloned().collect();
        let [Action::If { conditions, then, otherwise, .. }, rest @ ..] = actions else {
            return Ok(Intent { changes: changes(actions), ..Intent::default() });
        };
        let parts = batch::parts(rest, *then, *otherwise)
            .filter(|parts| !parts.after.iter().any(Action::is_write))
            .ok_or_else(|| cannot_defer("changes after the two parts of a condition"))?;
        Ok(Intent {
            conditions: conditions.clone(),
            changes: changes(parts.then),
            otherwise: changes(parts.otherwise),
        })
    }

    /// Returns the changes of both parts.
    pub fn all_changes(&self) -> impl Iterator<Item = &Action> {
        self.changes.iter().chain(&self.otherwise)
    }

    /// Returns the batch that runs the write now. Its first result says whether the conditions held, if there are any.
    #[must_use]
    pub fn to_op(&self) -> Op {
        let head = (!self.conditions.is_empty() || !self.otherwise.is_empty()).then(|| Action::If {
            conditions: self.conditions.clone(),
            at_start: false,
            then: self.changes.len() as u32,
            otherwise: self.otherwise.len() as u32,
        });
        Op::Batch { actions: head.into_iter().chain(self.all_changes().cloned()).collect() }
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
        assert_eq!(intent, Intent { conditions, changes: vec![sale.clone()], otherwise: Vec::new() });
        assert_eq!(Intent::of(&intent.to_op()), Ok(intent));

        let both = batch(&[head.clone(), sale.clone(), look.clone(), sale.clone()]).unwrap();
        assert_eq!(both.otherwise, both.changes);
        assert_eq!(Intent::of(&both.to_op()), Ok(both));
        assert!(batch(&[head, look.clone(), look.clone(), look, sale]).is_err());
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
