//! A workload of typed values, and the checks of its results. It knows only what clients know: requests and answers.
//!
//! - Each addition to a number is another power of four. So a number shows which additions it counts, and how often.
//! - Each removal reads its element in the same batch. So its answer shows what it has seen.
//!
//! In the end, every acknowledged addition must count exactly once unless a removal has seen it or belongs to a later
//! epoch. Nothing may be there that a removal has seen, or that is older than the strong epoch of a removal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, BatchResult, Class, Element, Entry, Item, KeyRange, Kind, NodeId, Op, Stamp, TypedAction,
    number, origin,
};
use rand::RngExt;

/// A value is replaced by another one after this many additions, so that its numbers fit 64 bits.
const ADDITIONS: usize = 30;
/// The values that are in use at a time.
const ACTIVE: usize = 3;
/// The longest short lifetime, in milliseconds.
pub const SHORT_MS: u64 = 1500;
const LONG_MS: u64 = 100 * 3_600_000;

/// The requests of a run, and their answers.
#[derive(Debug, Default)]
pub struct Ledger {
    values: Vec<Value>,
    active: [Option<usize>; ACTIVE],
    requests: Vec<Request>,
    lag_ms: u64,
    /// The nodes whose time may have lagged.
    lagging: BTreeSet<NodeId>,
}

/// The number of additions and removals whose effect was certain, and was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Additions that had to be there.
    pub kept: usize,
    /// Additions that a removal had seen.
    pub removed: usize,
    /// Additions whose value has ended.
    pub ended: usize,
}

#[derive(Debug)]
struct Value {
    key: Bytes,
    kind: Kind,
    /// The first lifetime in milliseconds. Values with one are never removed.
    lifetime_ms: Option<u64>,
    additions: usize,
    prolonged: bool,
}

#[derive(Debug)]
struct Request {
    value: usize,
    deed: Deed,
    state: State,
    /// Whether a strong epoch has answered it.
    is_strong: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Deed {
    /// Adds to the element with this name. The first addition of a value sets its lifetime.
    Add(Bytes, usize),
    /// Removes one element, or all.
    Remove(Option<Bytes>),
    Prolong,
    Read,
}

#[derive(Debug)]
enum State {
    Unknown,
    Refused,
    /// With its version, and the elements that it has read.
    Done(Stamp, Vec<Entry>),
}

impl Value {
    fn is_number(&self, name: &[u8]) -> bool {
        self.kind == Kind::Counter || name == b"number"
    }

    fn names(&self) -> &'static [&'static str] {
        match self.kind {
            Kind::Counter => &[""],
            Kind::Map => &["number", "text"],
            _ => &["a", "b"],
        }
    }

    fn element(&self, name: &Bytes) -> Element {
        Element { key: self.key.clone(), kind: self.kind, name: name.clone() }
    }

    fn actions(&self, deed: &Deed) -> Vec<Action> {
        let key = self.key.clone();
        let all = TypedAction::List { from: self.element(&Bytes::new()), limit: 0 };
        let expire = |after_ms| TypedAction::Expire { key: key.clone(), after_ms: Some(after_ms), renew: true };
        let actions = match deed {
            Deed::Add(name, number) => {
                let add = match self.kind {
                    _ if self.is_number(name) => TypedAction::Add(self.element(name), 1 << (2 * number)),
                    Kind::Map => TypedAction::Put(self.element(name), text(*number)),
                    _ => TypedAction::Put(self.element(name), Bytes::new()),
                };
                [add].into_iter().chain(self.lifetime_ms.filter(|_| *number == 0).map(expire)).collect()
            }
            Deed::Remove(Some(name)) => {
                vec![TypedAction::Get(self.element(name)), TypedAction::Remove(self.element(name))]
            }
            Deed::Remove(None) if self.additions.is_multiple_of(2) => vec![all, TypedAction::Clear { key }],
            Deed::Remove(None) => {
                return vec![Action::Typed(all), Action::Delete { range: KeyRange::key(key), limit: 0 }];
            }
            Deed::Prolong => vec![expire(LONG_MS)],
            Deed::Read => vec![all],
        };
        actions.into_iter().map(Action::Typed).collect()
    }
}

impl Request {
    fn done(&self) -> Option<Stamp> {
        if let State::Done(stamp, _) = self.state { Some(stamp) } else { None }
    }

    fn saw(&self, name: &Bytes) -> Option<&Entry> {
        let State::Done(_, entries) = &self.state else { return None };
        entries.iter().find(|entry| entry.key == name)
    }
}

impl Ledger {
    /// Notes that the time of some nodes may have lagged by this much. The lifetimes that they gave meanwhile have other deadlines now.
    pub fn allow_lag(&mut self, nodes: BTreeSet<NodeId>, lag_ms: u64) {
        self.lagging = nodes;
        self.lag_ms = lag_ms;
    }

    /// Returns the next request with its number. Its outcome counts as unknown until it is [answered](Ledger::answered).
    pub fn draw(&mut self, rng: &mut impl RngExt) -> (usize, Op) {
        let place = &mut self.active[rng.random_range(0..ACTIVE)];
        let index = match place.filter(|index| self.values[*index].additions < ADDITIONS && !rng.random_ratio(1, 40))
        {
            Some(index) => index,
            None => {
                let key = format!("typed/{}", self.values.len()).into();
                let kind = Kind::ALL[rng.random_range(0..3)];
                let lifetime_ms = rng.random_ratio(1, 3).then(|| rng.random_range(50..SHORT_MS));
                self.values.push(Value { key, kind, lifetime_ms, additions: 0, prolonged: false });
                *place.insert(self.values.len() - 1)
            }
        };
        let value = &mut self.values[index];
        let name = Bytes::from_static(value.names()[rng.random_range(0..value.names().len())].as_bytes());
        let deed = match (rng.random_range(0..100), value.lifetime_ms) {
            _ if value.additions == 0 => Deed::Add(name, 0),
            (0..15, _) => Deed::Read,
            (15..30, None) => Deed::Remove(Some(name)),
            (30..36, None) => Deed::Remove(None),
            (15..22, Some(_)) if !value.prolonged => Deed::Prolong,
            _ => Deed::Add(name, value.additions),
        };
        let actions = value.actions(&deed);
        value.additions += usize::from(matches!(deed, Deed::Add(..)));
        value.prolonged |= deed == Deed::Prolong;
        self.requests.push(Request { value: index, deed, state: State::Unknown, is_strong: false });
        (self.requests.len() - 1, Op::Batch { actions })
    }

    /// Notes the answer to a request, or the class of its error.
    ///
    /// # Errors
    /// If a number in the answer counts an addition twice, or one that was never made.
    pub fn answered(&mut self, request: usize, answer: Result<BatchResult, Class>) -> Result<(), String> {
        let index = self.requests[request].value;
        self.requests[request].is_strong = answer.as_ref().is_ok_and(|result| result.revision > 0);
        self.requests[request].state = match answer {
            Err(Class::Unknown) => State::Unknown,
            Err(_) => State::Refused,
            Ok(BatchResult { stamp, results, .. }) => match results.into_iter().next() {
                Some(ActionResult::Read { entries, .. }) => {
                    entries.iter().try_for_each(|entry| self.counted(index, &entry.key, &entry.value).map(drop))?;
                    State::Done(stamp, entries)
                }
                _ => State::Done(stamp, Vec::new()),
            },
        };
        Ok(())
    }

    /// Checks all elements, after every member has all writes and all short lifetimes are over.
    ///
    /// # Errors
    /// The first addition that is missing, or must not be there.
    pub fn judge(&self, items: &[Item]) -> Result<Checked, String> {
        let items: BTreeMap<&Element, &Item> = items.iter().map(|item| (&item.element, item)).collect();
        let mut checked = Checked::default();
        for (index, value) in self.values.iter().enumerate() {
            let requests: Vec<&Request> = self.of(index).collect();
            for name in value.names().iter().map(|name| Bytes::from_static(name.as_bytes())) {
                let item = items.get(&value.element(&name)).copied();
                self.judge_element(index, &requests, &name, item, &mut checked).map_err(|what| {
                    let requests: String = requests.iter().map(|request| format!("\n  {request:?}")).collect();
                    format!("{name:?} of {value:?} is {item:?}: {what}{requests}")
                })?;
            }
        }
        Ok(checked)
    }

    /// Returns the earliest deadline of a value whose lifetime a lagging node has given. That node measures the lifetime with its
    /// steady clock, while its time may stand still. Additions of other nodes after that deadline begin a new value.
    fn earliest_end(&self, requests: &[&Request]) -> Option<u64> {
        let first = requests.iter().find(|request| matches!(request.deed, Deed::Add(_, 0)))?.done()?;
        self.lagging.contains(&origin::node(first.node)).then(|| first.hlc.millis() + 1)
    }

    /// Returns the requests of a value that may have run.
    fn of(&self, index: usize) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(move |request| request.value == index && !matches!(request.state, State::Refused))
    }

    /// Returns the additions that the value of an element counts. The members of a set show none.
    fn counted(&self, index: usize, name: &Bytes, shown: &Bytes) -> Result<BTreeSet<usize>, String> {
        let value = &self.values[index];
        let made = self.of(index).filter_map(|request| match &request.deed {
            Deed::Add(to, number) if to == name => Some(*number),
            _ => None,
        });
        let (counted, right): (BTreeSet<usize>, _) = if value.is_number(name) {
            let sum = number(shown).unwrap_or(-1);
            let counted: BTreeSet<usize> = made.filter(|number| sum >> (2 * number) & 1 == 1).collect();
            let right = sum > 0 && sum == counted.iter().map(|number| 1 << (2 * number)).sum::<i128>();
            (counted, right)
        } else {
            let counted: BTreeSet<usize> = made.filter(|number| text(*number) == shown).collect();
            let right = value.kind == Kind::Set || counted.len() == 1;
            (counted, right)
        };
        if right {
            Ok(counted)
        } else {
            Err(format!("{name:?} of {value:?} is {shown:?}: it counts an addition twice, or one never made"))
        }
    }

    fn judge_element(
        &self,
        index: usize,
        requests: &[&Request],
        name: &Bytes,
        item: Option<&Item>,
        checked: &mut Checked,
    ) -> Result<(), String> {
        let value = &self.values[index];
        let is_number = value.is_number(name);
        // Whether an element shows a certain addition.
        let shows = |number: usize, made: Option<Stamp>, stamp: Stamp, shown: &Bytes| match value.kind {
            Kind::Set => Ok(made == Some(stamp)),
            _ => self.counted(index, name, shown).map(|counted| counted.contains(&number)),
        };
        let additions = requests.iter().filter_map(|request| match &request.deed {
            Deed::Add(to, number) if to == name => Some((*number, *request)),
            _ => None,
        });
        let removals: Vec<_> = requests
            .iter()
            .filter(|it| matches!(&it.deed, Deed::Remove(of) if of.as_ref().is_none_or(|of| of == name)))
            .collect();
        for (number, addition) in additions.clone() {
            let made = addition.done();
            let there = item.map_or(Ok(false), |item| shows(number, made, item.stamp, &item.value))?;
            let seen_by = |request: &Request| {
                request.saw(name).map_or(Ok(false), |saw| shows(number, made, saw.stamp, &saw.value))
            };
            if removals.iter().try_fold(false, |seen, removal| Ok::<_, String>(seen || seen_by(removal)?))? {
                checked.removed += 1;
                if there {
                    return Err(format!("addition {number} was removed, and has come back"));
                }
                continue;
            }
            let Some(made) = made else { continue };
            let is_later =
                |removal: &&&Request| removal.is_strong && removal.done().is_some_and(|at| at.epoch > made.epoch);
            if there && removals.iter().any(is_later) {
                return Err(format!("addition {number} has outlived a removal of a later, strong epoch"));
            }
            // A member or a text may have been removed below a later addition that hid it.
            let spared = |removal: &&&Request| {
                // A removal of a later epoch supersedes late writes, which it cannot see.
                removal.done().is_some_and(|removed| removed.epoch <= made.epoch)
                    && (is_number || removal.saw(name).is_none_or(|saw| moment(saw.stamp) < moment(made)))
            };
            let late =
                |request: &Request, deadline_ms| request.done().is_none_or(|stamp| stamp.hlc.millis() >= deadline_ms);
            let stays = match deadline(value, requests) {
                None => removals.iter().all(spared),
                Some(End::Unknown) => false,
                Some(End::At(deadline_ms) | End::Prolonged(deadline_ms) | End::MaybeProlonged(deadline_ms))
                    if made.hlc.millis() >= deadline_ms =>
                {
                    made.hlc.millis() >= deadline_ms + self.lag_ms
                }
                // A member that has not heard of the longer lifetime may have ended the element before it added again.
                Some(End::Prolonged(deadline_ms)) => !additions.clone().any(|(_, other)| late(other, deadline_ms)),
                Some(End::MaybeProlonged(_)) => false,
                Some(End::At(deadline_ms)) => {
                    let deadline_ms = self.earliest_end(requests).unwrap_or(deadline_ms);
                    // A member that has not heard of the lifetime continues its sum.
                    let mut later = additions.clone().filter(|(_, other)| late(other, deadline_ms));
                    let continued =
                        is_number && later.any(|(_, other)| other.done().is_none() || seen_by(other) == Ok(true));
                    checked.ended += usize::from(!continued);
                    if there && !continued {
                        return Err(format!("addition {number} has outlived the end of its value"));
                    }
                    false
                }
            };
            checked.kept += usize::from(stays);
            // A later text or addition of a member replaces this one.
            let replaced = !is_number && item.is_some_and(|item| moment(item.stamp) >= moment(made));
            if stays && !there && !replaced {
                return Err(format!("addition {number} was acknowledged, and is lost"));
            }
        }
        Ok(())
    }
}

/// The end of a value with a lifetime. The time is its first deadline.
#[derive(Clone, Copy)]
enum End {
    Unknown,
    At(u64),
    /// It got a longer lifetime before then.
    Prolonged(u64),
    MaybeProlonged(u64),
}

fn deadline(value: &Value, requests: &[&Request]) -> Option<End> {
    let lifetime_ms = value.lifetime_ms?;
    let first = requests.iter().find(|request| matches!(request.deed, Deed::Add(_, 0)))?;
    let Some(first) = first.done() else { return Some(End::Unknown) };
    let deadline_ms = first.hlc.millis() + lifetime_ms;
    Some(match requests.iter().find(|request| request.deed == Deed::Prolong).map(|request| request.done()) {
        None => End::At(deadline_ms),
        Some(Some(stamp)) if stamp > first && stamp.hlc.millis() < deadline_ms => End::Prolonged(deadline_ms),
        Some(_) => End::MaybeProlonged(deadline_ms),
    })
}

/// Returns the order of a write. Its rows have several stamps of one millisecond.
fn moment(stamp: Stamp) -> (u32, u64) {
    (stamp.epoch.0, stamp.hlc.millis())
}

fn text(number: usize) -> Bytes {
    format!("text {number}").into()
}
