//! Switches of the mode. Each step is one transaction on the namespace's entry. The member whose
//! report was the last one missing takes it.
//!
//! ```text
//!   eventual, e:  Stable ──► Gathering ──► Sealing ──► Converging ──► Stable, strong, e+1
//!                    ▲         ▲   │          │            │
//!                    └─ abort ─┴───┴──────────┴────────────┘  after a timeout: lift the fences, gather again
//!
//!   strong, e:    Stable ──► Ending ──► Stable, eventual, e+1    when a majority has applied the seal
//! ```
//!
//! There is no coordinator. Each member moves its own replica to the state in the entry and reports
//! the result there. A switch therefore continues as long as the members that it needs are alive.
//!
//! Writes stop when the fences are set. So the fences wait until all necessary members have
//! reported that they are alive and lack nothing. A member outside the base set may have writes
//! that no other member has. The entry lists such members (`owed`) until they have delivered their
//! late writes. `specs/switch.md` has the protocol and its rules.
//!
//! Each report in the entry costs two round trips, one after another. So the first attempt of distant members is *short*:
//! the members that have gathered are the base set, they report to each other, and one transaction ends the attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_engine_eventual::Frontier;
use duet_proto::{BaseInfo, Epoch, Error, Mode, NamespaceName, NodeId, SwitchPast, planted_bug};

use super::{Goal, Plan, changing, copy, find, invalid, members, refuse_system};
use crate::{
    Planted,
    catalog::{Base, Entry, Held, Key, NamespaceRecord, NamespaceState, StepRecord, Switch, View},
};

/// If enough members have reported, a switch waits this long for the others before it stops writes.
const ABSENT_WAIT: Duration = Duration::from_secs(1);
/// If enough members have set their fence, a switch waits this long for the others.
const STRAGGLER_WAIT: Duration = Duration::from_millis(300);
/// Reports of the step `Gathering` are valid for this long.
const REPORT_VALIDITY: Duration = Duration::from_secs(5);
/// If an attempt has stopped writes for this long, the fences are lifted and the switch gathers
/// again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Factor for both waits in later attempts.
const RETRY_TIMEOUT_FACTOR: u32 = 2;
/// Each wait grants a distant member so many round trips for each of its reports.
const REPORT_ROUND_TRIPS: u32 = 3;
/// Pause after an attempt that took too long. Each further attempt doubles it, up to 16 times this
/// value.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Switches and ended epochs that an entry lists.
const MAX_HISTORY: usize = 16;

/// The state of this member's replica during a switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaReport {
    /// An eventual replica.
    Eventual {
        /// Whether it has its first copy.
        whole: bool,
        /// Whether it has its first copy and lacks no write that it knows of.
        near: bool,
        /// The generation of its durable fence.
        fence: Option<u64>,
        /// The generation in which it has received all writes of the other members of the base set.
        converged: Option<u64>,
        /// Its durable data.
        held: Box<Held>,
    },
    /// In a short attempt: the data of all members of the base set, after they have converged.
    BaseSet(Vec<(NodeId, Held)>),
    /// A strong replica: the data with which the epoch ended, if the seal is applied here.
    Strong(Option<Base>),
    /// No replica, or one that has failed.
    Nothing,
}

/// The time of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportTime {
    /// How long this member has seen the current attempt, or the gathering before it.
    pub(crate) waited: Duration,
    /// The member's clock, in milliseconds since 1970.
    pub(crate) wall_ms: u64,
    /// The round trip to the most distant member, or zero if none is distant.
    pub(crate) round_trip: Duration,
    /// The bug that the simulation has planted.
    pub(crate) planted: Option<Planted>,
}

/// Plans a switch to another mode.
pub(super) fn request(view: &View, name: &NamespaceName, to: Mode, without: &[NodeId]) -> Result<Plan, Error> {
    refuse_system(name)?;
    let entry = find(view, name)?;
    let record = &entry.record;
    let without = checked_without(record, to, without)?;
    if to == Mode::Eventual {
        members::check_enough(record.copies, &record.members)?;
    }
    let plan = Plan::new(Goal::Namespace(name.clone()));
    let switch = match &record.state {
        NamespaceState::Stable if record.mode == to => return Ok(plan),
        NamespaceState::Stable => begin(record.mode, without),
        // The abort leads to this mode.
        NamespaceState::Switching(Switch { step: StepRecord::Ending { back: true, .. }, .. })
            if record.mode == to =>
        {
            return Ok(plan);
        }
        NamespaceState::Switching(_) if record.mode == to => {
            return Err(changing(name, "it is being switched to the other mode; abort that switch first"));
        }
        // The switch is requested again after its abort, so it does not switch back.
        NamespaceState::Switching(switch @ Switch { step: StepRecord::Ending { back: true, sealed }, .. }) => {
            let stay = with_step(entry, switch, StepRecord::Ending { back: false, sealed: sealed.clone() });
            return Ok(plan.replace(key(name), Some(entry), &stay));
        }
        NamespaceState::Switching(switch) if switch.without == without => return Ok(plan),
        // Members lift their fences and set them again in the next attempt.
        NamespaceState::Switching(switch) => Switch { step: first_step(record.mode), without, ..switch.clone() },
        NamespaceState::Deleting { .. } => return Err(changing(name, "it is being deleted")),
        // Only the number of copies is being changed, which may wait for a member that is lost. Every
        // acknowledged write has the lowest of these numbers, so the switch begins with that one.
        NamespaceState::Settling { before, .. } if before.iter().all(|earlier| earlier.nodes == record.members) => {
            let mut record = with_state(entry, NamespaceState::Switching(begin(record.mode, without)));
            record.copies = before.iter().map(|earlier| earlier.copies).fold(record.copies, u32::min);
            record.version += 1;
            return Ok(plan.replace(key(name), Some(entry), &record));
        }
        NamespaceState::Moving { .. } | NamespaceState::Filling { .. } | NamespaceState::Settling { .. } => {
            let hint = if record.before().is_empty() {
                "To see what it waits for, run: duet balance".to_owned()
            } else {
                format!("If that waits for a former member that is lost, run: duet ns forget {name} NODE")
            };
            let why = format!("its members are being changed; switch it when that is complete. {hint}");
            return Err(changing(name, &why));
        }
    };
    Ok(plan.replace(key(name), Some(entry), &with_state(entry, NamespaceState::Switching(switch))))
}

/// Plans the abort of a switch.
pub(super) fn abort(view: &View, name: &NamespaceName, wall_ms: u64) -> Result<Plan, Error> {
    let entry = find(view, name)?;
    let plan = Plan::new(Goal::Namespace(name.clone()));
    match &entry.record.state {
        // The seal may be in the log already. The switch must complete before it can be reversed.
        NamespaceState::Switching(switch @ Switch { step: StepRecord::Ending { back: false, sealed }, .. }) => {
            let turn = with_step(entry, switch, StepRecord::Ending { back: true, sealed: sealed.clone() });
            Ok(plan.replace(key(name), Some(entry), &turn))
        }
        NamespaceState::Switching(Switch { step: StepRecord::Ending { back: true, .. }, .. }) => Ok(plan),
        NamespaceState::Switching(switch) => {
            let mut record = with_state(entry, NamespaceState::Stable);
            let writes_wait = !matches!(switch.step, StepRecord::Gathering { .. } | StepRecord::Ending { .. });
            let past = past(entry, switch, wall_ms.max(entry.stamp.hlc.millis()), Vec::new());
            let sealed_ms = if writes_wait { past.sealed_ms } else { 0 };
            remember(&mut record, SwitchPast { aborted: true, sealed_ms, ..past });
            Ok(plan.replace(key(name), Some(entry), &record))
        }
        _ => Err(invalid(format!("namespace {name} is not being switched"))),
    }
}

/// Plans to stop waiting for writes that only `node` may have: late writes of an earlier epoch, or
/// writes of this epoch that a change of members waits for.
pub(super) fn forget(view: &View, name: &NamespaceName, node: NodeId, wall_ms: u64) -> Result<Plan, Error> {
    let entry = find(view, name)?;
    let plan = Plan::new(Goal::Namespace(name.clone()));
    let mut record = copy(entry);
    if members::give_up(&mut record, node) {
        if record == *entry.record {
            return Ok(plan);
        }
        let now_ms = wall_ms.max(entry.stamp.hlc.millis());
        let past = SwitchPast {
            epoch: record.epoch,
            to: record.mode,
            asked_ms: now_ms,
            sealed_ms: 0,
            ended_ms: now_ms,
            attempts: 0,
            apart: Vec::new(),
            aborted: false,
            forgotten: vec![node],
        };
        remember(&mut record, past);
    } else {
        let gone: Vec<_> = record.owed.extract_if(.., |(owed, _)| *owed == node).collect();
        if gone.is_empty() {
            return Err(invalid(members::why_kept(name, &record, node)));
        }
        for past in record.history.iter_mut().filter(|past| gone.iter().any(|(_, epoch)| *epoch == past.epoch)) {
            add(&mut past.forgotten, node);
        }
        record.version += 1;
    }
    Ok(plan.replace(key(name), Some(entry), &record))
}

/// Plans a member's report that it has delivered all its late writes, up to these frontiers.
/// Returns `None` if the namespace does not wait for it.
pub(crate) fn late_writes_delivered(
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    node: NodeId,
    upto: &BTreeMap<Epoch, Frontier>,
) -> Option<Plan> {
    let mut record = copy(entry);
    let done: Vec<_> = record.owed.extract_if(.., |(owed, _)| *owed == node).collect();
    if done.is_empty() {
        return None;
    }
    for (epoch, frontier) in &mut record.ended {
        if let Some(held) = upto.get(epoch).filter(|_| done.contains(&(node, *epoch))) {
            frontier.join(held);
        }
    }
    record.version += 1;
    Some(Plan::new(Goal::Done).replace(key(name), Some(entry), &record))
}

/// Plans a member's report about its replica. If the report completes a step, the plan includes the
/// next one. Returns `None` if the entry has the report already.
pub(crate) fn advance_switch(
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    me: NodeId,
    report: &ReplicaReport,
    revision: Option<u64>,
    at: ReportTime,
) -> Option<Plan> {
    let NamespaceState::Switching(switch) = &entry.record.state else { return None };
    let mut switch = switch.clone();
    if switch.asked_ms == 0 {
        switch.asked_ms = entry.stamp.hlc.millis();
    }
    let step = switch.step.clone();
    let next = match step {
        StepRecord::Gathering { near } => gather(entry, &switch, near, me, report, at),
        StepRecord::Sealing { expected, sealed } => seal(entry, &switch, expected, sealed, me, report, at),
        StepRecord::Converging { base, target, held } => converge(entry, &switch, base, target, held, me, report, at),
        StepRecord::Ending { back, sealed } => {
            let ReplicaReport::Strong(Some(base)) = report else { return None };
            switch.sealed_ms = switch.asked_ms;
            end(entry, &switch, back, sealed, me, base, at)
        }
    };
    if next == *entry.record {
        return None;
    }
    let plan = Plan::new(Goal::Done).replace(key(name), Some(entry), &next);
    // Before the end, a slow member may still create its replica of this epoch, after the last revision of the epoch
    // before.
    Some(match revision.filter(|_| next.epoch > entry.record.epoch) {
        Some(revision) => plan.note_revision(next.id, revision),
        None => plan,
    })
}

/// Writes continue, and members report when they lack nothing. When enough have reported, the next
/// step stops writes.
fn gather(
    entry: &Entry<NamespaceRecord>,
    switch: &Switch,
    mut near: Vec<NodeId>,
    me: NodeId,
    report: &ReplicaReport,
    at: ReportTime,
) -> NamespaceRecord {
    let record = &entry.record;
    if takes_part(record, switch, me) && matches!(report, ReplicaReport::Eventual { near: true, .. }) {
        add(&mut near, me);
    }
    if !gathered(record, switch, &near, at) {
        return with_step(entry, switch, StepRecord::Gathering { near });
    }
    let since = switch.asked_ms.max(switch.sealed_ms);
    let switch = Switch { sealed_ms: now(entry, at), ..switch.clone() };
    // Old reports may be from members that are gone by now, so all members must report again.
    if switch.sealed_ms.saturating_sub(since) > (REPORT_VALIDITY + 2 * step_time(record, at)).as_millis() as u64 {
        near.retain(|node| *node == me && matches!(report, ReplicaReport::Eventual { near: true, .. }));
        return with_step(entry, &switch, StepRecord::Gathering { near });
    }
    let step = if !at.round_trip.is_zero() && switch.attempts == 0 {
        StepRecord::Converging { base: near, target: Frontier::default(), held: Vec::new() }
    } else {
        StepRecord::Sealing { expected: near, sealed: Vec::new() }
    };
    let switch = Switch { attempts: switch.attempts + 1, ..switch };
    NamespaceRecord { fence_generation: record.fence_generation + 1, ..with_step(entry, &switch, step) }
}

/// Members set their fences. When enough have reported that, they become the base set.
fn seal(
    entry: &Entry<NamespaceRecord>,
    switch: &Switch,
    expected: Vec<NodeId>,
    mut sealed: Vec<(NodeId, Frontier)>,
    me: NodeId,
    report: &ReplicaReport,
    at: ReportTime,
) -> NamespaceRecord {
    let record = &entry.record;
    let is_late = at.waited >= timeout(switch, STRAGGLER_WAIT + step_time(record, at));
    if let ReplicaReport::Eventual { whole: true, fence, held, .. } = report
        && *fence == Some(record.fence_generation)
        && takes_part(record, switch, me)
        // The expected members are enough, unless one of them is gone. Another member may lack many
        // writes. It could not get them in time, and the attempt would fail.
        && (expected.contains(&me) || is_late)
        && sealed.iter().all(|(node, _)| *node != me)
    {
        sealed.push((me, held.frontier.clone()));
    }
    let have: Vec<NodeId> = sealed.iter().map(|(node, _)| *node).collect();
    let all = expected.iter().all(|node| have.contains(node));
    if !enough(record, &switch.without, &have, at) || !(all || is_late) {
        return timed_out(entry, switch, at)
            .unwrap_or_else(|| with_step(entry, switch, StepRecord::Sealing { expected, sealed }));
    }
    let mut target = Frontier::default();
    sealed.iter().for_each(|(_, frontier)| target.join(frontier));
    with_step(entry, switch, StepRecord::Converging { base: have, target, held: Vec::new() })
}

/// The members of the base set exchange their writes. When all have the same data, the next epoch
/// begins.
#[allow(clippy::too_many_arguments, reason = "the fields of the step, and those of the report")]
fn converge(
    entry: &Entry<NamespaceRecord>,
    switch: &Switch,
    base: Vec<NodeId>,
    target: Frontier,
    mut held: Vec<(NodeId, Held)>,
    me: NodeId,
    report: &ReplicaReport,
    at: ReportTime,
) -> NamespaceRecord {
    let record = &entry.record;
    if let ReplicaReport::Eventual { fence, converged, held: mine, .. } = report
        && (*fence, *converged) == (Some(record.fence_generation), Some(record.fence_generation))
        && base.contains(&me)
        && mine.frontier.covers(&target)
        && held.iter().all(|(node, _)| *node != me)
    {
        held.push((me, Held::clone(mine)));
    }
    if let ReplicaReport::BaseSet(all) = report
        && all.iter().map(|(node, _)| node).eq(&base)
    {
        held.clone_from(all);
    }
    if held.len() == base.len()
        && let Some((common, frontier)) = agreement(&held)
    {
        return activated(entry, switch, common, Some(frontier), &base, at);
    }
    timed_out(entry, switch, at)
        .unwrap_or_else(|| with_step(entry, switch, StepRecord::Converging { base, target, held }))
}

/// The seal is in the log. The next epoch begins when a majority has applied it. A member that has
/// not may then replace its data by a copy.
fn end(
    entry: &Entry<NamespaceRecord>,
    switch: &Switch,
    back: bool,
    mut sealed: Vec<NodeId>,
    me: NodeId,
    base: &Base,
    at: ReportTime,
) -> NamespaceRecord {
    let members = &entry.record.members;
    if members.contains(&me) {
        add(&mut sealed, me);
    }
    if sealed.len() <= members.len() / 2 {
        return with_step(entry, switch, StepRecord::Ending { back, sealed });
    }
    let next = activated(entry, switch, base.clone(), None, members, at);
    if back { switch_back(next) } else { next }
}

fn takes_part(record: &NamespaceRecord, switch: &Switch, node: NodeId) -> bool {
    record.members.contains(&node) && !switch.without.contains(&node)
}

/// Returns whether these members suffice as a base set. At least one of them must have each
/// acknowledged write, and they must be a majority, which the next group needs. An operator may
/// exclude absent members, whose writes then arrive late.
fn enough(record: &NamespaceRecord, without: &[NodeId], have: &[NodeId], at: ReportTime) -> bool {
    let members = record.members.len();
    let mut copies = record.copies.max(1) as usize;
    planted_bug!(at, MajorityIsEnough, copies = members);
    let all_others = record.members.iter().all(|node| without.contains(node) || have.contains(node));
    have.len() > members / 2 && (have.len() > members.saturating_sub(copies) || (!without.is_empty() && all_others))
}

/// Returns whether writes may stop: all members have reported, or enough have and the others are
/// late. After a failed attempt there is a pause first.
fn gathered(record: &NamespaceRecord, switch: &Switch, near: &[NodeId], at: ReportTime) -> bool {
    let all = record.members.iter().all(|node| switch.without.contains(node) || near.contains(node));
    let pause = switch.attempts.checked_sub(1).map_or(Duration::ZERO, |again| RETRY_PAUSE * (1 << again.min(4)));
    enough(record, &switch.without, near, at)
        && at.waited >= pause
        && (all || at.waited >= ABSENT_WAIT + step_time(record, at))
}

/// Returns the common data and frontier of these members, or `None` if they differ.
fn agreement(held: &[(NodeId, Held)]) -> Option<(Base, Frontier)> {
    let (_, one) = held.first()?;
    let same = |other: &Held| {
        (other.data.digest, other.data.keys, &other.frontier) == (one.data.digest, one.data.keys, &one.frontier)
    };
    if !held.iter().all(|(_, other)| same(other)) {
        return None;
    }
    let last = held.iter().map(|(_, other)| other.data.last).max().unwrap_or_default();
    let answers = held.iter().all(|(_, other)| other.answers == one.answers);
    let base = Base { data: BaseInfo { last, ..one.data }, answers, keep_tombstones: false };
    Some((base, one.frontier.clone()))
}

/// Returns the time that distance adds to a step in which all members report.
fn step_time(record: &NamespaceRecord, at: ReportTime) -> Duration {
    at.round_trip * REPORT_ROUND_TRIPS * record.members.len() as u32
}

fn timeout(switch: &Switch, first: Duration) -> Duration {
    if switch.attempts > 1 { first * RETRY_TIMEOUT_FACTOR } else { first }
}

/// If writes have been stopped for too long, returns to the step `Gathering`, which lifts the
/// fences.
fn timed_out(entry: &Entry<NamespaceRecord>, switch: &Switch, at: ReportTime) -> Option<NamespaceRecord> {
    (at.waited >= timeout(switch, ATTEMPT_TIMEOUT + 2 * step_time(&entry.record, at)))
        .then(|| with_step(entry, switch, StepRecord::Gathering { near: Vec::new() }))
}

/// Begins the next epoch with the data of the members `with`. `end` is their common frontier, if
/// the previous epoch was eventual.
fn activated(
    entry: &Entry<NamespaceRecord>,
    switch: &Switch,
    base: Base,
    end: Option<Frontier>,
    with: &[NodeId],
    at: ReportTime,
) -> NamespaceRecord {
    let mut record = with_state(entry, NamespaceState::Stable);
    let apart: Vec<NodeId> = record.members.iter().copied().filter(|node| !with.contains(node)).collect();
    remember(&mut record, past(entry, switch, now(entry, at), apart.clone()));
    if let Some(end) = end {
        record.owed.extend(apart.iter().map(|node| (*node, record.epoch)));
        planted_bug!(at, OwedForgotten, record.owed.clone_from(&entry.record.owed));
        // Each acknowledged write is on `copies` members, so fewer members cannot keep one from the base.
        if apart.len() < record.copies as usize {
            record.extension.drained.insert(record.epoch);
        }
        record.extension.drained.retain(|drained| record.owed.iter().any(|(_, epoch)| epoch == drained));
        record.ended.push((record.epoch, end));
        let old = record.ended.len().saturating_sub(MAX_HISTORY);
        record.ended.drain(..old);
    }
    record.version += 1;
    record.mode = other_mode(record.mode);
    record.epoch = Epoch(record.epoch.0 + 1);
    record.initial = record.members.clone();
    record.left = apart;
    record.extension.returns.clear();
    record.base = Some(Base { keep_tombstones: !record.owed.is_empty(), ..base });
    record
}

/// Begins the switch back, after a switch that was aborted too late to be stopped.
fn switch_back(mut record: NamespaceRecord) -> NamespaceRecord {
    if let Some(past) = record.history.last_mut() {
        past.aborted = true;
    }
    record.state = NamespaceState::Switching(begin(record.mode, Vec::new()));
    record
}

fn past(entry: &Entry<NamespaceRecord>, switch: &Switch, ended_ms: u64, apart: Vec<NodeId>) -> SwitchPast {
    let record = &entry.record;
    SwitchPast {
        epoch: record.epoch,
        to: other_mode(record.mode),
        // Before the first report, the entry still has the time of the request.
        asked_ms: if switch.asked_ms == 0 { entry.stamp.hlc.millis() } else { switch.asked_ms },
        sealed_ms: switch.sealed_ms,
        ended_ms,
        attempts: switch.attempts,
        apart,
        aborted: false,
        forgotten: Vec::new(),
    }
}

fn remember(record: &mut NamespaceRecord, past: SwitchPast) {
    record.history.push(past);
    let old = record.history.len().saturating_sub(MAX_HISTORY);
    record.history.drain(..old);
}

/// Returns the time of the report, but never an earlier one than the entry's.
fn now(entry: &Entry<NamespaceRecord>, at: ReportTime) -> u64 {
    at.wall_ms.max(entry.stamp.hlc.millis())
}

/// Returns a new switch from `mode` to the other one.
pub(super) fn begin(mode: Mode, without: Vec<NodeId>) -> Switch {
    Switch { step: first_step(mode), without, attempts: 0, asked_ms: 0, sealed_ms: 0 }
}

fn first_step(mode: Mode) -> StepRecord {
    match mode {
        Mode::Eventual => StepRecord::Gathering { near: Vec::new() },
        Mode::Strong => StepRecord::Ending { back: false, sealed: Vec::new() },
    }
}

pub(crate) fn other_mode(mode: Mode) -> Mode {
    match mode {
        Mode::Eventual => Mode::Strong,
        Mode::Strong => Mode::Eventual,
    }
}

fn checked_without(record: &NamespaceRecord, to: Mode, without: &[NodeId]) -> Result<Vec<NodeId>, Error> {
    let without: BTreeSet<NodeId> = without.iter().copied().collect();
    if let Some(node) = without.iter().find(|node| !record.members.contains(node)) {
        return Err(invalid(format!("node {node} is not a member of the namespace")));
    }
    if to == Mode::Eventual && !without.is_empty() {
        return Err(invalid("--without is not needed for a switch to eventual: any quorum completes it".into()));
    }
    if !without.is_empty() && without.len() * 2 >= record.members.len() {
        return Err(invalid("the remaining members are no majority; leave out fewer".into()));
    }
    Ok(without.into_iter().collect())
}

fn with_step(entry: &Entry<NamespaceRecord>, switch: &Switch, step: StepRecord) -> NamespaceRecord {
    NamespaceRecord { state: NamespaceState::Switching(Switch { step, ..switch.clone() }), ..copy(entry) }
}

fn with_state(entry: &Entry<NamespaceRecord>, state: NamespaceState) -> NamespaceRecord {
    NamespaceRecord { state, ..copy(entry) }
}

fn add(list: &mut Vec<NodeId>, node: NodeId) {
    if !list.contains(&node) {
        list.push(node);
    }
}

fn key(name: &NamespaceName) -> Key {
    Key::Namespace(name.clone())
}

#[cfg(test)]
mod tests;
