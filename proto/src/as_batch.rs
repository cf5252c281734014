//! The batch that an operation stands for.
//!
//! A put, a compare-and-set and a transaction keep their short forms on the wire and in the log, each with its own answer. All
//! rules about permissions, quotas and waiting read only the batch, so each rule exists once.

use std::ops::Deref;

use crate::{Action, Change, Compare, KeyRange, Lifetime, Mutation, Op};

/// The actions of [`Op::as_batch`].
#[derive(Debug)]
pub struct Actions<'a>(Stored<'a>);

#[derive(Debug)]
enum Stored<'a> {
    Borrowed(&'a [Action]),
    /// A plain put needs no allocation.
    One([Action; 1]),
    Many(Vec<Action>),
}

impl Deref for Actions<'_> {
    type Target = [Action];

    fn deref(&self) -> &[Action] {
        match &self.0 {
            Stored::Borrowed(actions) => actions,
            Stored::One(action) => action,
            Stored::Many(actions) => actions,
        }
    }
}

impl Op {
    /// Returns the actions of a batch, or those that a shorter form of a write stands for. Other operations have none.
    #[must_use]
    pub fn as_batch(&self) -> Actions<'_> {
        Actions(match self {
            Op::Write { mutation } => Stored::One([action(mutation)]),
            Op::CompareAndSet { expect, mutation } => {
                let compare = Compare { key: mutation.key.clone(), expect: *expect };
                Stored::Many(conditional(&[compare], std::slice::from_ref(mutation), &[]))
            }
            Op::Transaction { compares, then, otherwise, reads } => {
                let mut actions = conditional(compares, then, otherwise);
                actions.extend(reads.iter().cloned().map(Action::get));
                Stored::Many(actions)
            }
            op => Stored::Borrowed(op.actions()),
        })
    }
}

fn conditional(compares: &[Compare], then: &[Mutation], otherwise: &[Mutation]) -> Vec<Action> {
    let conditions = compares.iter().cloned().map(Into::into).collect();
    let head = Action::If { conditions, at_start: false, then: then.len() as u32, otherwise: otherwise.len() as u32 };
    [head].into_iter().chain(then.iter().chain(otherwise).map(action)).collect()
}

fn action(Mutation { key, change }: &Mutation) -> Action {
    match change {
        Change::Put(value) => Action::Put { key: key.clone(), value: value.clone(), lifetime: Lifetime::Unlimited },
        Change::Delete => Action::Delete { range: KeyRange::key(key.clone()), limit: 0 },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expect, batch::parts};

    #[test]
    fn a_transaction_keeps_its_branches_and_reads_after_them() {
        let compare = Compare { key: "a".into(), expect: Expect::Absent };
        let then = vec![Mutation::put("a", "1"), Mutation::delete("b")];
        let otherwise = vec![Mutation::put("c", "2")];
        let op = Op::Transaction { compares: vec![compare.clone()], then, otherwise, reads: vec!["d".into()] };

        let batch = op.as_batch();
        let [Action::If { conditions, then, otherwise, .. }, rest @ ..] = &batch[..] else { panic!("{batch:?}") };
        let parts = parts(rest, *then, *otherwise).unwrap();
        assert_eq!(conditions, &[compare.into()]);
        assert!(
            matches!(parts.then, [Action::Put { .. }, Action::Delete { range, .. }] if *range == KeyRange::key("b"))
        );
        assert!(matches!(parts.otherwise, [Action::Put { key, .. }] if key == "c"));
        assert_eq!(parts.after, [Action::get("d".into())]);
    }
}
