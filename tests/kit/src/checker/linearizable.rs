//! Checks linearizability by search (Wing and Gong, with Lowe's caching), for one connected group
//! of keys at a time.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use porcupine_rs::{CheckResult, Model};

use super::{Expected, History, Key, Operation, Step, Value};

/// The operations that one search may try. This is about a minute of one core, but the verdict must not depend on the
/// speed of the machine.
const STEPS: u64 = 100_000_000;

/// The result of the checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// One order of the operations explains all answers.
    Linearizable,
    /// No order explains all answers. Contains the operations up to the first answer that cannot be
    /// explained.
    Broken(Vec<String>),
    /// The search needs too many steps.
    Undecided,
}

/// Checks whether one order of the operations explains all answers. Each operation must take effect
/// between its call and its return.
#[must_use]
pub fn linearizable(history: &History) -> Verdict {
    let mut verdict = Verdict::Linearizable;
    for group in history.groups() {
        match decide(&group) {
            CheckResult::Ok => {}
            CheckResult::Unknown => verdict = Verdict::Undecided,
            CheckResult::Illegal => return Verdict::Broken(explain(&group)),
        }
    }
    verdict
}

/// Searches first without the operations of unknown outcome whose effect no client saw. Each of
/// them doubles the number of orders, and an order without them is valid with them, too, because
/// they may take effect at the very end. Only if there is no such order does the search include
/// them. Deletes come first, because an absent key does not tell which operation removed it.
fn decide(group: &[&Operation]) -> CheckResult {
    let bounds = last_moments(group);
    let seen = |at: usize| group[at].returned.is_some() || bounds[at].is_some();
    let deletes = |at: usize| seen(at) || group[at].step.deletes();
    let everything = |_: usize| true;
    let stages: [&dyn Fn(usize) -> bool; 3] = [&seen, &deletes, &everything];
    let (mut verdict, mut before) = (CheckResult::Illegal, None);
    for keep in stages {
        let kept: Vec<usize> = (0..group.len()).filter(|at| keep(*at)).collect();
        if before.replace(kept.len()) == Some(kept.len()) {
            continue;
        }
        verdict = check(kept.into_iter().map(|at| (group[at], group[at].returned.or(bounds[at]))), STEPS);
        if verdict == CheckResult::Ok {
            break;
        }
    }
    verdict
}

/// Returns the latest time at which each operation of unknown outcome can have taken effect, if a
/// client has seen its value: the first answer with this value. Values are unique, so the value
/// identifies the operation.
fn last_moments(group: &[&Operation]) -> Vec<Option<i64>> {
    let mut first: BTreeMap<Value, i64> = BTreeMap::new();
    for operation in group {
        let Some(returned) = operation.returned else { continue };
        for value in operation.step.sees() {
            first.entry(value).and_modify(|at| *at = returned.min(*at)).or_insert(returned);
        }
    }
    let moment =
        |operation: &&Operation| operation.step.values().filter_map(|value| first.get(&value).copied()).min();
    group.iter().map(|operation| if operation.returned.is_none() { moment(operation) } else { None }).collect()
}

/// Searches for an order of operations. Each comes with the latest time of its effect.
fn check<'a>(group: impl Iterator<Item = (&'a Operation, Option<i64>)>, steps: u64) -> CheckResult {
    let left = Arc::new(AtomicU64::new(steps));
    let operations: Vec<porcupine_rs::Operation<Registers>> = group
        .map(|(operation, returned)| porcupine_rs::Operation {
            client_id: Some(operation.client),
            call_time: operation.called,
            // A client may have seen the effect before the call. The call then keeps its time, so
            // that no order explains the read.
            return_time: returned.unwrap_or(i64::MAX).max(operation.called),
            op: (operation.step.clone(), left.clone()),
            metadata: None,
        })
        .collect();
    match porcupine_rs::check_operations(&operations) {
        true => CheckResult::Ok,
        false if left.load(Relaxed) == 0 => CheckResult::Unknown,
        false => CheckResult::Illegal,
    }
}

/// Removes everything after the first answer that cannot be explained, so that a person has less to
/// read.
fn explain(group: &[&Operation]) -> Vec<String> {
    let mut returns: Vec<i64> = group.iter().filter_map(|operation| operation.returned).collect();
    returns.sort_unstable();
    let until = |end: i64| -> Vec<Operation> {
        let called = group.iter().filter(|operation| operation.called <= end);
        called
            .map(|operation| {
                let mut operation = (*operation).clone();
                if operation.returned.is_some_and(|returned| returned > end) {
                    operation.returned = None;
                    operation.step.reads.clear();
                    operation.step.held = None;
                }
                operation
            })
            .collect()
    };
    let broken = |end: i64| decide(&until(end).iter().collect::<Vec<_>>()) == CheckResult::Illegal;
    let at = returns.partition_point(|end| !broken(*end));
    let mut told = until(returns.get(at).copied().unwrap_or(i64::MAX));
    told.sort_by_key(|operation| operation.called);
    told.iter().map(|operation| format!("{operation:?}")).collect()
}

#[derive(Clone, Debug)]
struct Registers;

impl Model for Registers {
    type State = Vec<(Key, Value)>;
    /// An operation, and the steps that the search has left. Without any, no operation is possible, so the search ends.
    type Op = (Step, Arc<AtomicU64>);
    type Metadata = ();

    fn init() -> Self::State {
        Vec::new()
    }

    fn step(state: &Self::State, (step, left): &Self::Op) -> (bool, Self::State) {
        if left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
            return (false, Vec::new());
        }
        let holds = step.compares.iter().all(|(key, expected)| match (get(state, *key), expected) {
            (found, Expected::Value(value)) => found == Some(*value),
            (found, Expected::Absent) => found.is_none(),
            (found, Expected::Present) => found.is_some(),
        });
        if step.held.is_some_and(|held| held != holds) {
            return (false, state.clone());
        }
        let mut state = state.clone();
        for (key, value) in if holds { &step.then } else { &step.otherwise } {
            set(&mut state, *key, *value);
        }
        let seen = step.reads.iter().all(|(key, value)| get(&state, *key) == *value);
        (seen, state)
    }
}

fn get(state: &[(Key, Value)], key: Key) -> Option<Value> {
    state.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| state[at].1)
}

fn set(state: &mut Vec<(Key, Value)>, key: Key, value: Option<Value>) {
    match (state.binary_search_by_key(&key, |(key, _)| *key), value) {
        (Ok(at), Some(value)) => state[at].1 = value,
        (Ok(at), None) => drop(state.remove(at)),
        (Err(at), Some(value)) => state.insert(at, (key, value)),
        (Err(_), None) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(steps: Vec<(i64, Option<i64>, Step)>) -> History {
        let mut history = History::default();
        for (called, returned, step) in steps {
            history.push(Operation { client: 0, called, returned, step, stamp: None });
        }
        history
    }

    #[test]
    fn a_search_without_steps_left_is_undecided() {
        let mut steps: Vec<_> = (0..8).map(|value| (0, Some(9), Step::write(1, Some(value)))).collect();
        steps.push((10, Some(11), Step::read(1, Some(99))));
        let history = history(steps);
        let verdict =
            |steps| check(history.operations().iter().map(|operation| (operation, operation.returned)), steps);
        assert_eq!([verdict(100), verdict(STEPS)], [CheckResult::Unknown, CheckResult::Illegal]);
    }

    #[test]
    fn a_stale_read_is_found() {
        let found = linearizable(&history(vec![
            (0, Some(1), Step::write(1, Some(10))),
            (2, Some(3), Step::write(1, Some(11))),
            (4, Some(5), Step::read(1, Some(10))),
            (6, Some(7), Step::read(1, Some(11))),
        ]));
        let Verdict::Broken(told) = found else { panic!("{found:?}") };
        assert_eq!(told.len(), 3, "the explanation contains the read after the fault: {told:?}");
    }

    #[test]
    fn reads_that_overlap_a_write_may_see_either() {
        for value in [None, Some(10)] {
            let steps = vec![(0, Some(9), Step::write(1, Some(10))), (1, Some(2), Step::read(1, value))];
            assert_eq!(linearizable(&history(steps)), Verdict::Linearizable);
        }
    }

    #[test]
    fn an_unknown_write_may_show_later_but_not_go_back() {
        let unknown = (0, None, Step::write(1, Some(10)));
        let late = vec![unknown.clone(), (1, Some(2), Step::read(1, None)), (50, Some(51), Step::read(1, Some(10)))];
        assert_eq!(linearizable(&history(late)), Verdict::Linearizable);
        let back = vec![unknown, (1, Some(2), Step::read(1, Some(10))), (50, Some(51), Step::read(1, None))];
        assert!(matches!(linearizable(&history(back)), Verdict::Broken(_)));
    }

    #[test]
    fn a_value_that_was_read_was_written_before() {
        // The write of 10 has taken effect before it was read, so 10 cannot return after 11.
        let back = vec![
            (0, None, Step::write(1, Some(10))),
            (1, Some(2), Step::read(1, Some(10))),
            (3, Some(4), Step::write(1, Some(11))),
            (5, Some(6), Step::read(1, Some(10))),
        ];
        assert!(matches!(linearizable(&history(back)), Verdict::Broken(_)));
        let future = vec![(0, Some(1), Step::read(1, Some(10))), (5, None, Step::write(1, Some(10)))];
        assert!(matches!(linearizable(&history(future)), Verdict::Broken(_)));
    }

    #[test]
    fn an_unknown_delete_explains_an_absent_key() {
        let gone = |returned| {
            history(vec![
                (0, Some(1), Step::write(1, Some(10))),
                (2, returned, Step::write(1, None)),
                (3, Some(4), Step::read(1, None)),
            ])
        };
        assert_eq!(linearizable(&gone(None)), Verdict::Linearizable);
        let shown = Step::compare_and_set(1, Expected::Absent, Some(12), Some(false));
        let unseen = vec![(0, None, Step::write(1, Some(10))), (1, Some(2), shown)];
        assert_eq!(
            linearizable(&history(unseen)),
            Verdict::Linearizable,
            "only the write whose effect no client saw explains the answer"
        );
    }

    #[test]
    fn many_unknown_outcomes_are_decided_at_once() {
        let mut steps = Vec::new();
        for n in 0..60_i64 {
            let value = n as Value;
            steps.push((10 * n, None, Step::write(1, Some(1000 + value))));
            steps.push((10 * n + 1, None, Step::write(1, if n % 2 == 0 { None } else { Some(2000 + value) })));
            steps.push((10 * n + 2, Some(10 * n + 4), Step::write(1, Some(value))));
            let seen = if n % 3 == 0 { 1000 + value } else { value };
            steps.push((10 * n + 5, Some(10 * n + 6), Step::read(1, Some(seen))));
        }
        assert_eq!(linearizable(&history(steps)), Verdict::Linearizable);
    }

    #[test]
    fn two_compare_and_sets_on_one_value_cannot_both_hold() {
        let cas = |value| Step::compare_and_set(1, Expected::Absent, Some(value), Some(true));
        assert!(matches!(
            linearizable(&history(vec![(0, Some(5), cas(1)), (1, Some(6), cas(2))])),
            Verdict::Broken(_)
        ));
    }

    #[test]
    fn a_transaction_is_one_step_over_its_keys() {
        let both = Step { then: vec![(1, Some(10)), (2, Some(20))], ..Step::default() };
        let torn = vec![(0, Some(9), both), (1, Some(2), Step::read(1, Some(10))), (3, Some(4), Step::read(2, None))];
        assert!(matches!(linearizable(&history(torn)), Verdict::Broken(_)));
    }
}
