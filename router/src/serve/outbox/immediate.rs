//! The eventual writes of a site. It answers them by what it shows, and its outbox brings their changes to the centre.
//!
//! An outbox has only changes of single keys and elements. So the delete of a range or of a whole value becomes deletes of
//! those that the site shows, and a new TTL becomes a put. An addition to a value with a TTL gets a window with the same end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, BatchResult, Condition, DataRequest, Element, Error, Expect, ItemScan, KeyRange, Lifetime,
    Mode, Op, Outcome, Record, Resource, ScanLimit, Stamp, Test, TypedAction, deferred::Intent, limits, number,
    parts, readable::quoted, row,
};
use duet_typed::{Fault, Rows};

use super::{
    lists::Overlaid,
    overlay::{WAITING, waiting_record},
};

/// The keys and elements that one request deletes. Each also needs a condition within the limits of a transaction.
const DELETED: usize = limits::TXN_OPS / 4;

/// The changes of a write, and its answer.
pub(super) struct Ran {
    pub(super) intent: Intent,
    pub(super) outcome: Outcome,
    /// Whether the changes have TTLs, and all of these belong to puts that keep an end which the centre has given.
    pub(super) only_keeps_ttls: bool,
}

pub(super) fn run(rows: &Overlaid<'_>, request: &DataRequest, now_ms: u64) -> Result<Ran, Fault> {
    let op = &request.op;
    // This is how the HTTP API keeps a TTL in what it takes for a strong namespace.
    let keeps_ttl =
        matches!(op.actions(), [Action::If { .. }, Action::Update { value: Some(_), .. }, Action::Put { .. }]);
    if op.is_conditional() && !request.options.compares_locally && !keeps_ttl {
        return Err(unsupported("conditions and transactions need a strong namespace"));
    }
    let mut run = Run {
        rows,
        now_ms,
        plain: BTreeMap::new(),
        elements: BTreeMap::new(),
        additions: BTreeMap::new(),
        changes: Vec::new(),
        kept_ttls: 0,
    };
    let results = run.actions(op.as_batch().to_vec())?;
    if let (Op::CompareAndSet { mutation, .. }, [ActionResult::If { held: false }]) = (op, &results[..]) {
        return Err(Error::CompareFailed { found: run.value(&mutation.key)?.map(|record| record.stamp) }.into());
    }

    run.continue_ttls()?;
    if run.changes.len() > limits::TXN_OPS {
        let size = run.changes.len() as u64;
        return Err(Error::TooLarge { what: Resource::TransactionOps, size, limit: limits::TXN_OPS as u64 }.into());
    }
    let ttls = run.changes.iter_mut().filter_map(Action::ttl_ms_mut).count();
    let only_keeps_ttls = ttls > 0 && ttls == run.kept_ttls && !rows.ends.has_provisional.get();
    let intent = match run.changes.is_empty() {
        true => Intent::default(),
        false => Intent::of(&Op::Batch { actions: run.changes })?,
    };
    // The centre gives the version.
    let stamp = Stamp::default();
    let batch = BatchResult { stamp, revision: 0, compacted: 0, results };
    let outcome = if matches!(op, Op::Batch { .. }) { Outcome::Batch(batch) } else { Outcome::Written(stamp) };
    Ok(Ran { intent, outcome, only_keeps_ttls })
}

struct Run<'a> {
    rows: &'a Overlaid<'a>,
    now_ms: u64,
    /// The values that earlier actions have changed.
    plain: BTreeMap<Bytes, Option<Record>>,
    elements: BTreeMap<Element, Option<Bytes>>,
    /// The amounts of their additions with an id.
    additions: BTreeMap<(Element, Bytes), i64>,
    changes: Vec<Action>,
    /// The number of puts among these that keep a shown end.
    kept_ttls: usize,
}

impl Run<'_> {
    fn actions(&mut self, mut actions: Vec<Action>) -> Result<Vec<ActionResult>, Fault> {
        let mut results = Vec::new();
        while let [Action::If { conditions, then, otherwise, .. }, rest @ ..] = &actions[..] {
            let parts = parts(rest, *then, *otherwise).ok_or_else(|| unsupported("a condition lacks its parts"))?;
            let held = conditions.iter().try_fold(true, |held, it| Ok::<_, Fault>(held && self.holds(it)?))?;
            results.push(ActionResult::If { held });
            actions = [if held { parts.then } else { parts.otherwise }, parts.after].concat();
        }
        for action in &actions {
            results.push(self.action(action)?);
        }
        Ok(results)
    }

    /// Decides a condition by what the site shows. A value that a waiting write has changed fits no version.
    fn holds(&self, Condition { range, test }: &Condition) -> Result<bool, Fault> {
        let key = range.only_key().ok_or_else(|| unsupported("a condition must name one key"))?;
        Ok(match test {
            Test::State(Expect::Absent) => self.value(key)?.is_none(),
            Test::State(Expect::Present) => self.value(key)?.is_some(),
            Test::State(Expect::Stamp(stamp)) => {
                *stamp != Stamp::default() && self.value(key)?.is_some_and(|record| record.stamp == *stamp)
            }
            Test::Value(comparison, other) => {
                self.value(key)?.as_ref().and_then(Record::live).is_some_and(|value| comparison.holds(value, other))
            }
            Test::Element(kind, name, check) => {
                let item =
                    duet_typed::get(self.rows, &Element { key: key.clone(), kind: *kind, name: name.clone() })?;
                check.holds_for(item.as_ref().map(|item| &item.value), item.as_ref().map(|item| item.stamp))
            }
            _ => return Err(unsupported("conditions on revisions and leases need a strong namespace")),
        })
    }

    fn action(&mut self, action: &Action) -> Result<ActionResult, Fault> {
        match action {
            Action::Read { range, keys_only, .. } if let Some(key) = range.only_key() => {
                let found = self.value(key)?.map(|record| (key.clone(), record));
                Ok(ActionResult::read(found.into_iter().collect(), false, *keys_only))
            }
            Action::Put { key, value, lifetime } => self.put(key, value.clone(), *lifetime),
            Action::Update { key, value: None, lifetime: Some(lifetime) } => {
                let value = self.value(key)?.and_then(|record| record.live().cloned());
                self.put(key, value.ok_or(Error::CompareFailed { found: None })?, *lifetime)
            }
            Action::Update { key, value: Some(value), lifetime: None } => {
                let left_ms = self.end_of(key)?.map(|end_ms| end_ms.saturating_sub(self.now_ms).max(1));
                self.kept_ttls += usize::from(left_ms.is_some());
                self.put(key, value.clone(), left_ms.map_or(Lifetime::Unlimited, Lifetime::Millis))
            }
            Action::Delete { range, limit } => self.delete(range, *limit, true),
            Action::Typed(TypedAction::Clear { key }) => self.delete(&KeyRange::key(key.clone()), 1, false),
            Action::Typed(action) => self.typed(action),
            _ => Err(unsupported("a batch that writes can read only single keys and elements")),
        }
    }

    fn value(&self, key: &Bytes) -> Result<Option<Record>, Fault> {
        let shown = || self.rows.get(key).map(|found| found.filter(|record| record.live().is_some()));
        let found = self.plain.get(key).cloned().map_or_else(shown, Ok)?;
        Ok(found.map(|record| Record { stamp: version(record.stamp), ..record }))
    }

    fn end_of(&self, key: &Bytes) -> Result<Option<u64>, Fault> {
        Ok(self.value(key)?.and_then(|record| record.deadline()))
    }

    fn put(&mut self, key: &Bytes, value: Bytes, lifetime: Lifetime) -> Result<ActionResult, Fault> {
        if let Some((element, _)) =
            self.elements.iter().find(|(element, value)| element.key == *key && value.is_some())
        {
            return Err(Error::wrong_type(key, Some(element.kind)).into());
        }
        let end_ms = if let Lifetime::Millis(ms) = lifetime { Some(self.now_ms + ms) } else { None };
        self.plain.insert(key.clone(), Some(waiting_record(value.clone(), end_ms)));
        self.changes.push(Action::Put { key: key.clone(), value, lifetime });
        Ok(ActionResult::Put)
    }

    fn delete(&mut self, range: &KeyRange, limit: u32, with_plain: bool) -> Result<ActionResult, Fault> {
        let is_part = limit > 0 && range.only_key().is_none();
        let most = if is_part { DELETED.min(limit as usize) } else { DELETED } as u32;
        let (plain, more_plain) = if with_plain { self.rows.plain_values(range, most)? } else { (Vec::new(), false) };
        let scan =
            ItemScan { limit: ScanLimit { entries: most, ..ScanLimit::default() }, ..ItemScan::new(range.clone()) };
        let typed = duet_typed::page(self.rows, &scan)?;
        let more = more_plain || typed.next.is_some();
        if more && limit == 0 {
            return Err(Error::TooLarge {
                what: Resource::TransactionOps,
                size: u64::from(most) + 1,
                limit: most.into(),
            }
            .into());
        }

        let mut keys = BTreeSet::from_iter(plain.into_iter().map(|(key, _)| key));
        keys.extend(self.plain.keys().filter(|key| with_plain && range.contains(key)).cloned());
        keys.retain(|key| self.plain.get(key).is_none_or(Option::is_some));
        let mut elements = BTreeSet::from_iter(typed.items.into_iter().map(|item| item.element));
        elements.extend(self.elements.keys().filter(|element| range.contains(&element.key)).cloned());
        elements.retain(|element| self.elements.get(element).is_none_or(Option::is_some));
        let count = BTreeSet::from_iter(keys.iter().chain(elements.iter().map(|element| &element.key))).len() as u32;

        // The centre may have an older put of the key that has not arrived here.
        keys.extend(range.only_key().filter(|_| with_plain && elements.is_empty()).cloned());
        for key in keys {
            self.changes.push(Action::Delete { range: KeyRange::key(key.clone()), limit: 0 });
            self.plain.insert(key, None);
        }
        for element in elements {
            self.changes.push(Action::Typed(TypedAction::Remove(element.clone())));
            self.elements.insert(element, None);
        }
        Ok(ActionResult::Deleted { keys: count, more })
    }

    fn typed(&mut self, action: &TypedAction) -> Result<ActionResult, Fault> {
        let key = action.key();
        if action.is_write() && !action.removes() && self.plain.get(key).is_some_and(Option::is_some) {
            return Err(Error::wrong_type(key, None).into());
        }
        let (element, new, result) = match action {
            TypedAction::Get(element) => return self.element(element),
            TypedAction::Expire { .. } => {
                self.changes.push(Action::Typed(action.clone()));
                return Ok(ActionResult::Put);
            }
            TypedAction::Put(element, value) => (element, Some(value.clone()), ActionResult::Put),
            TypedAction::Remove(element) => {
                let keys = self.value_of(element)?.is_some().into();
                (element, None, ActionResult::Deleted { keys, more: false })
            }
            // The centre gets the retry as well, because it may refuse the first attempt.
            TypedAction::AddOnce { element, amount, id, .. } if let Some(first) = self.addition(element, id)? => {
                duet_typed::check_retry(id, first, *amount)?;
                let sum = self.value_of(element)?;
                (element, sum.clone(), self.found(element, sum.or(Some("0".into())))?)
            }
            TypedAction::Add(element, amount) | TypedAction::AddOnce { element, amount, .. } => {
                let sum = self.value_of(element)?.map_or(Some(0), |value| number(&value));
                let why = || format!("{} has no number to which {amount} can be added", quoted(key));
                let sum = sum.ok_or_else(|| Error::InvalidRequest { why: why() })?.saturating_add((*amount).into());
                let sum = Bytes::from(sum.to_string());
                (element, Some(sum.clone()), self.found(element, Some(sum))?)
            }
            _ => return Err(unsupported("a batch that writes can neither list nor restore elements")),
        };
        if let TypedAction::AddOnce { amount, id, .. } = action {
            self.additions.insert((element.clone(), id.clone()), *amount);
        }
        self.elements.insert(element.clone(), new);
        self.changes.push(Action::Typed(action.clone()));
        Ok(result)
    }

    /// Lets the additions to a typed value end with it. If they reach the centre after that end, they would begin a new value
    /// without a TTL.
    fn continue_ttls(&mut self) -> Result<(), Fault> {
        let added = self.elements.iter().filter(|(_, value)| value.is_some());
        let mut keys = BTreeSet::from_iter(added.map(|(element, _)| element.key.clone()));
        for change in &self.changes {
            if let Action::Typed(TypedAction::Expire { key, renew: true, .. }) = change {
                keys.remove(key);
            }
        }

        let mut left = BTreeMap::new();
        for key in keys {
            if let Some(end_ms) = self.kept_end(&key)? {
                left.insert(key, end_ms - self.now_ms);
            }
        }

        self.changes.retain(
            |change| !matches!(change, Action::Typed(TypedAction::Expire { key, .. }) if left.contains_key(key)),
        );
        let window = |(key, ms)| Action::Typed(TypedAction::Expire { key, after_ms: Some(ms), renew: false });
        self.changes.extend(left.into_iter().map(window));
        Ok(())
    }

    /// Returns the shown end of a typed value, unless the write empties that value.
    fn kept_end(&self, key: &Bytes) -> Result<Option<u64>, Fault> {
        let life = self.rows.get(&row::life_key(key))?;
        let end_ms = life.and_then(|life| life.deadline()).filter(|end_ms| *end_ms > self.now_ms);
        Ok(if end_ms.is_some() && self.keeps_an_element(key)? { end_ms } else { None })
    }

    /// Returns whether the write leaves one of the shown elements of a value. The removal of the last one ends the TTL.
    fn keeps_an_element(&self, key: &Bytes) -> Result<bool, Fault> {
        let removed = BTreeSet::from_iter(self.changes.iter().filter_map(|change| match change {
            Action::Typed(TypedAction::Remove(element)) if element.key == *key => Some(element),
            _ => None,
        }));
        Ok(!self.rows.is_empty_without(key, &removed)?)
    }

    /// Returns the amount of an earlier addition with an id.
    fn addition(&self, element: &Element, id: &Bytes) -> Result<Option<i64>, Fault> {
        let in_batch = self.additions.get(&(element.clone(), id.clone()));
        in_batch.map_or_else(|| self.rows.addition(element, id, self.now_ms), |amount| Ok(Some(*amount)))
    }

    fn element(&self, element: &Element) -> Result<ActionResult, Fault> {
        if let Some(value) = self.elements.get(element) {
            return self.found(element, value.clone());
        }
        let mut result = duet_typed::read(self.rows, &TypedAction::Get(element.clone()))?;
        if let ActionResult::Read { entries, .. } = &mut result {
            entries.iter_mut().for_each(|entry| entry.stamp = version(entry.stamp));
        }
        Ok(result)
    }

    fn value_of(&self, element: &Element) -> Result<Option<Bytes>, Fault> {
        let shown = || duet_typed::get(self.rows, element).map(|item| item.map(|item| item.value));
        self.elements.get(element).cloned().map_or_else(shown, Ok)
    }

    /// Returns the result for an element that the write has changed, with the end of its value after the changes so far.
    fn found(&self, element: &Element, value: Option<Bytes>) -> Result<ActionResult, Fault> {
        let mut end_ms = self.kept_end(&element.key)?;
        for change in &self.changes {
            if let Action::Typed(TypedAction::Expire { key, after_ms, renew }) = change
                && *key == element.key
                && (*renew || end_ms.is_none())
            {
                end_ms = after_ms.map(|ms| self.now_ms + ms);
            }
        }

        let found = value.map(|value| (element.name.clone(), waiting_record(value, end_ms)));
        Ok(ActionResult::read(found.into_iter().collect(), false, false))
    }
}

/// A value that a waiting write has changed has no version yet.
fn version(stamp: Stamp) -> Stamp {
    if stamp == WAITING { Stamp::default() } else { stamp }
}

fn unsupported(why: &str) -> Fault {
    Error::Unsupported { mode: Mode::Eventual, why: why.into() }.into()
}
