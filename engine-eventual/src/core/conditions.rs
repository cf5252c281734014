//! Conditions that a member decides by its own copy, if the request asks for that.
//!
//! The comparison and the write share a step, so no other write through this member gets between them. A write through another
//! member may be missing from the copy. It then becomes a conflict.

use duet_proto::{
    Action, ActionResult, Condition, Element, Error, Expect, KeyRange, Op, Outcome, Record, StampWindow, Test, parts,
    row,
};
use duet_store::StoreError;
use duet_typed::{Fault, Rows};

use super::{
    batch::{self, live, unsupported},
    write::{Ran, Writer},
};

impl Writer<'_, '_> {
    /// Runs a write whose conditions come before all its other actions.
    pub(super) fn run_if(&mut self, op: Op, window: StampWindow) -> Result<Ran, StoreError> {
        match op {
            Op::CompareAndSet { expect, mutation } => match self.stored(&KeyRange::key(mutation.key.clone())) {
                Ok(found) if is_expected(expect, found.as_ref()) => self.run(Op::Write { mutation }, window),
                Ok(found) => Ok(Err(Error::CompareFailed { found: found.map(|found| found.stamp) })),
                Err(error) => Ok(Err(error)),
            },
            Op::Batch { mut actions } => {
                let mut decisions = Vec::new();
                while let [Action::If { conditions, then, otherwise, .. }, rest @ ..] = &actions[..] {
                    let Some(parts) = parts(rest, *then, *otherwise) else { return Ok(Err(unsupported())) };
                    let held = match conditions.iter().try_fold(true, |held, it| Ok(held && self.holds(it)?)) {
                        Ok(held) => held,
                        Err(fault) => return self.answer(fault).map(Err),
                    };
                    decisions.push(ActionResult::If { held });
                    actions = [if held { parts.then } else { parts.otherwise }, parts.after].concat();
                }

                // A refusal must come before the first change.
                let chosen = Op::Batch { actions };
                if chosen.is_conditional() {
                    return Ok(Err(unsupported()));
                }
                let mut ran = batch::run(self, chosen.actions().to_vec(), window)?;
                if let Ok((_, Outcome::Batch(done))) = &mut ran {
                    done.results.splice(..0, decisions);
                }
                Ok(ran)
            }
            other => self.run(other, window),
        }
    }

    fn holds(&mut self, Condition { range, test }: &Condition) -> Result<bool, Fault> {
        let key = range.only_key().ok_or_else(unsupported)?;
        Ok(match test {
            // Only the router names such a key, and no scan shows it.
            Test::State(expect) if row::is_bookkeeping(key) => {
                is_expected(*expect, self.step.rows().get(key)?.filter(|it| it.live().is_some()).as_ref())
            }
            Test::State(expect) => is_expected(*expect, self.stored(range)?.as_ref()),
            Test::Value(comparison, other) => self
                .stored(range)?
                .as_ref()
                .and_then(Record::live)
                .is_some_and(|value| comparison.holds(value, other)),
            Test::Element(kind, name, check) => {
                let element = Element { key: key.clone(), kind: *kind, name: name.clone() };
                let item = duet_typed::get(&self.step.rows(), &element)?;
                check.holds_for(item.as_ref().map(|item| &item.value), item.as_ref().map(|item| item.stamp))
            }
            Test::Created(..) | Test::Changed(..) | Test::Writes(..) | Test::Lease(..) => {
                return Err(unsupported().into());
            }
        })
    }

    /// Returns the plain value of a key.
    fn stored(&mut self, key: &KeyRange) -> Result<Option<Record>, Error> {
        Ok(live(self.step, key, (1, usize::MAX))?.0.pop().map(|(_, record)| record))
    }
}

fn is_expected(expect: Expect, found: Option<&Record>) -> bool {
    expect == found.map(|found| found.stamp).into() || expect == Expect::Present && found.is_some()
}
