//! Members of eventual namespaces: how far each one is behind, and whether equal frontiers come
//! with equal data.

use std::collections::BTreeMap;

use duet_proto::{
    ClockFault, EventualCounters, EventualStatus, GroupRole, Mode, NamespaceStatus, NodeId, Phase, Token,
    readable::{count, counted, span},
};
use serde::Serialize;

use super::{MemberRow, NamespaceRow, Replica, dash, mark, word};
use crate::table;

/// The age from which on a write that a running member lacks is a problem, in milliseconds. Members
/// exchange missing writes every 20 s at the latest.
const LASTING_MS: u64 = 60_000;

/// The state that only eventual replicas have. Counts begin with the start of the node.
#[derive(Clone, Debug, Serialize)]
pub struct Eventual {
    /// Whether it has received its first copy. Before that, it serves no requests.
    pub whole: bool,
    /// Whether it has no writes beyond its frontier.
    pub clean: bool,
    /// The version of the member list that it uses.
    pub version: u64,
    pub copies: u32,
    /// For each node, the time up to which this replica has all of that node's writes.
    pub frontier: BTreeMap<NodeId, String>,
    /// The age of its oldest own write that may be missing on another member.
    pub lag_ms: u64,
    /// The number of its own writes that may be missing on another member.
    pub lag_writes: u64,
    /// The time until its own writes were known to be on all members.
    pub convergence: Convergence,
    /// The clock fault for which it refuses writes.
    pub clock: Option<ClockFault>,
    /// The switch attempt for which it accepts no writes.
    pub fence: Option<u64>,
    #[serde(flatten)]
    pub counters: EventualCounters,
}

/// A histogram. Percentiles are the upper bounds of their buckets. They are `None` without a
/// measurement, or beyond the last bound.
#[derive(Clone, Debug, Serialize)]
pub struct Convergence {
    pub writes: u64,
    pub mean_ms: Option<f64>,
    pub p50_ms: Option<u64>,
    pub p99_ms: Option<u64>,
    /// Upper bound in milliseconds (none for the last) and number of writes.
    pub buckets: Vec<(Option<u64>, u64)>,
}

impl From<&EventualStatus> for Eventual {
    fn from(s: &EventualStatus) -> Eventual {
        Eventual {
            whole: s.whole,
            clean: s.clean,
            version: s.version,
            copies: s.copies,
            frontier: s.frontier.iter().map(|(origin, hlc)| (*origin, hlc.to_string())).collect(),
            lag_ms: s.lag_ms,
            lag_writes: s.lag_writes,
            convergence: Convergence::new(&s.converged_ms, s.converged_sum_ms),
            clock: s.clock,
            fence: s.fence,
            counters: s.counters,
        }
    }
}

impl Convergence {
    /// `buckets` counts the writes that took up to 1, 2, 4, … milliseconds; the last one has no
    /// bound.
    fn new(buckets: &[u64], sum_ms: u64) -> Convergence {
        let last = buckets.len().saturating_sub(1);
        let bound = |at: usize| (at < last).then(|| 1u64 << at);
        let writes: u64 = buckets.iter().sum();
        let percentile = |percent: u64| {
            let mut left = (writes * percent).div_ceil(100);
            let at = buckets.iter().position(|in_it| {
                left = left.saturating_sub(*in_it);
                left == 0
            });
            at.filter(|_| writes > 0).and_then(bound)
        };
        Convergence {
            writes,
            mean_ms: (writes > 0).then(|| sum_ms as f64 / writes as f64),
            p50_ms: percentile(50),
            p99_ms: percentile(99),
            buckets: buckets.iter().enumerate().map(|(at, writes)| (bound(at), *writes)).collect(),
        }
    }
}

/// Whether all members have the same data: they are whole and clean, with equal frontiers and
/// digests. `None` for a strong namespace.
pub(super) fn converged(mode: Mode, members: usize, replicas: &[(NodeId, &NamespaceStatus)]) -> Option<bool> {
    if mode == Mode::Strong {
        return None;
    }
    let settled = |r: &NamespaceStatus| r.eventual.as_ref().is_some_and(|e| e.whole && e.clean);
    let same = replicas.windows(2).all(|pair| {
        let a = pair[0].1;
        let b = pair[1].1;
        a.epoch == b.epoch && a.digest == b.digest && frontier(a) == frontier(b)
    });
    Some(replicas.len() == members && same && replicas.iter().all(|(_, r)| settled(r)))
}

/// Returns the contradiction between two members that are whole and clean and have equal frontiers,
/// but other data.
pub(super) fn odds(mine: &NamespaceStatus, node: NodeId, theirs: &NamespaceStatus) -> Option<String> {
    let sure = |r: &NamespaceStatus| r.eventual.as_ref().is_some_and(|e| e.whole && e.clean);
    let differs = sure(mine) && sure(theirs) && frontier(mine) == frontier(theirs) && mine.digest != theirs.digest;
    differs.then(|| format!("has other data than node {node}, although both report the same writes"))
}

/// Returns the digests of all members if they differ although no write is on its way to a member.
pub(super) fn difference(row: &NamespaceRow) -> Option<Vec<String>> {
    let settled = |member: &MemberRow| {
        let replica = member.replica.as_ref()?;
        let eventual = replica.eventual.as_ref()?;
        (eventual.whole && eventual.lag_writes == 0 && eventual.fence.is_none()).then(|| replica.digest.clone())
    };
    let digests: Vec<_> = row.members.iter().map(settled).collect::<Option<_>>()?;
    (row.phase == Phase::Stable && digests.windows(2).any(|pair| pair[0] != pair[1])).then_some(digests)
}

/// Returns the members that answer their peers, but have lacked writes of this replica for so long
/// that they do not get them by themselves.
pub(super) fn left_behind(replica: &NamespaceStatus, may_be_new: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let Some(eventual) = replica.eventual.as_ref().filter(|eventual| eventual.lag_ms >= LASTING_MS) else {
        return Vec::new();
    };
    // The lag is that of the last member. Under load, every other member lacks the newest writes, too.
    let held_ms = |member: &duet_proto::MemberProgress| duet_proto::Hlc(member.matched).millis();
    let by_lag = replica.members.iter().map(held_ms).min().unwrap_or(0).saturating_add(eventual.lag_ms);
    let now_ms = eventual.frontier.iter().map(|(_, written)| written.millis()).fold(by_lag, u64::max);

    // A new replica reports no frontier until its first copy ends. The move shows its progress.
    let is_new = |member| held_ms(member) == 0 && may_be_new(member.node);
    let lacking = replica.members.iter().filter(|member| member.active && member.lag > 0 && !is_new(member));
    let members = lacking.filter(|member| held_ms(member) + LASTING_MS <= now_ms);
    members.map(|member| member.node).collect()
}

/// Returns whether a replica has all writes of another one.
pub(super) fn covers(own: &NamespaceStatus, other: &NamespaceStatus) -> bool {
    let token = |replica| frontier(replica).map(|seen| Token { seen: seen.to_vec(), ..Token::default() });
    token(own).zip(token(other)).is_some_and(|(own, other)| own.covers(&other))
}

fn frontier(replica: &NamespaceStatus) -> Option<&[(NodeId, duet_proto::Hlc)]> {
    replica.eventual.as_ref().map(|e| &e.frontier[..])
}

/// A table of the members of eventual namespaces.
pub(super) fn render<'a>(namespaces: impl Iterator<Item = &'a NamespaceRow>) -> String {
    let rows = namespaces.flat_map(|namespace| {
        namespace.members.iter().enumerate().map(|(at, member)| cells(namespace, member, at == 0))
    });
    let headers = [
        "NAMESPACE",
        "MODE",
        ">EPOCH",
        ">COPIES",
        "NODE",
        "STATE",
        ">LAG",
        ">WRITES",
        ">RECORDS",
        ">TOMBSTONES",
        ">WON",
        ">LOST",
        ">P99",
        "DIGEST",
        "",
    ];
    table(&headers, rows)
}

fn cells(namespace: &NamespaceRow, member: &MemberRow, first: bool) -> Vec<String> {
    let head = |text: String| if first { text } else { String::new() };
    let mut cells = vec![
        head(namespace.name.clone()),
        head(namespace.mode_and_phase()),
        head(namespace.epoch.to_string()),
        head(namespace.copies.to_string()),
        member.node.to_string(),
    ];
    match (&member.replica, member.replica.as_ref().and_then(|r| r.eventual.as_ref())) {
        (Some(r), Some(e)) => cells.extend([
            state(r, e).into(),
            span(e.lag_ms),
            count(e.lag_writes),
            count(r.keys),
            count(r.tombstones),
            count(e.counters.conflicts_won),
            count(e.counters.conflicts_lost),
            e.convergence.p99_ms.map_or_else(dash, |ms| format!("≤ {}", span(ms))),
            r.digest[..8].to_owned(),
        ]),
        (replica, _) => {
            cells.push(match replica {
                Some(r) => word(r.role),
                None => super::no_replica(member).into(),
            });
            cells.extend(std::iter::repeat_with(dash).take(8));
        }
    }
    cells.push(notes(member));
    cells
}

fn state(replica: &Replica, eventual: &Eventual) -> &'static str {
    match eventual {
        _ if replica.role == GroupRole::Failed => "✗ failed",
        Eventual { clock: Some(_), .. } => "✗ clock",
        Eventual { fence: Some(_), .. } => "fenced",
        Eventual { whole: false, .. } => "copying",
        Eventual { clean: false, .. } => "catching up",
        _ => "ready",
    }
}

/// The problem of a member, and the alarms and repairs since its node started.
fn notes(member: &MemberRow) -> String {
    let mut notes = mark(member);
    let Some(e) = member.replica.as_ref().and_then(|r| r.eventual.as_ref()) else { return notes };
    for (number, what) in [
        (e.counters.digest_mismatches, "digest difference"),
        (e.counters.conflicting_markers, "ambiguous stamp"),
        (e.counters.damaged, "damaged record"),
        (e.counters.healed, "healed record"),
        (e.counters.clock_refused, "refused stamp"),
    ] {
        if number > 0 {
            notes += &format!("{}{}", if notes.is_empty() { "" } else { ", " }, counted(number, what));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use duet_proto::{Hlc, MemberProgress};

    use super::*;
    use crate::{
        samples::{cluster, replica},
        status::Report,
    };

    fn member(node: u32, frontier: u64, digest: u128) -> NamespaceStatus {
        let eventual = EventualStatus {
            whole: true,
            clean: true,
            copies: 2,
            frontier: vec![(NodeId(1), Hlc(frontier))],
            lag_ms: 12,
            lag_writes: 3,
            counters: EventualCounters { conflicts_won: 1234, ..EventualCounters::default() },
            ..EventualStatus::default()
        };
        let strong = replica(node, 0, digest);
        NamespaceStatus { mode: Mode::Eventual, role: GroupRole::Member, eventual: Some(eventual), ..strong }
    }

    fn with(mut status: NamespaceStatus, change: impl Fn(&mut EventualStatus)) -> Option<NamespaceStatus> {
        change(status.eventual.as_mut().unwrap());
        Some(status)
    }

    #[test]
    fn members_that_hold_the_same_have_converged() {
        let report = cluster(Mode::Eventual, [Some(member(1, 9, 5)), Some(member(2, 9, 5)), Some(member(3, 9, 5))]);
        assert!(report.healthy && report.namespaces[0].converged == Some(true), "{:?}", report.problems);
        let text = report.render();
        assert!(text.contains("1,234") && text.contains("12 ms"), "{text}");
        let json = serde_json::to_value(&report).unwrap();
        let eventual = &json["namespaces"][0]["members"][0]["replica"]["eventual"];
        assert_eq!((&eventual["lag_writes"], &eventual["frontier"]["1"]), (&3.into(), &"0.9".into()));
    }

    #[test]
    fn members_that_are_behind_are_well_and_have_not_converged() {
        let ahead = with(member(3, 9, 7), |e| e.clean = false);
        for third in [Some(member(3, 8, 4)), ahead, with(member(3, 9, 4), |e| e.whole = false)] {
            let report = cluster(Mode::Eventual, [Some(member(1, 9, 5)), Some(member(2, 9, 5)), third]);
            assert!(report.healthy, "{:?}", report.problems);
            assert_eq!(report.namespaces[0].converged, Some(false));
        }
    }

    #[test]
    fn other_data_under_the_same_claim_is_marked() {
        let report = cluster(Mode::Eventual, [Some(member(1, 9, 5)), Some(member(2, 9, 6)), Some(member(3, 8, 4))]);
        assert!(!report.healthy && !report.namespaces[0].agreed && report.namespaces[0].converged == Some(false));
        assert!(report.namespaces[0].alarmed());
        let text = report.render();
        assert!(text.contains("✗ has other data than node 1, although both report the same writes"), "{text}");
        assert_eq!(report.namespaces[0].members[2].disagrees, None, "the third claims less");
    }

    #[test]
    fn differences_that_last_without_writes_on_their_way_are_told() {
        let look = |digests: [u128; 3], lag_writes| {
            // The second member claims less, so its data may differ for a moment.
            let settled =
                |node, frontier, digest| with(member(node, frontier, digest), |e| e.lag_writes = lag_writes);
            let [one, two, three] = digests;
            cluster(Mode::Eventual, [settled(1, 9, one), settled(2, 8, two), settled(3, 9, three)])
        };
        let told = |before: &Report, mut now: Report| {
            now.add_differences(&before.differences());
            assert_eq!(now.healthy, now.problems.is_empty());
            now.render()
        };
        let first = look([5, 6, 5], 0);
        assert!(first.healthy, "one look is not enough: {:?}", first.problems);
        let lasting = told(&first, look([5, 6, 5], 0));
        assert!(
            lasting.contains(
                "✗ namespace orders: its replicas have different data, although no write is on its way between them; \
                 `duet ns verify orders --deep` shows the keys"
            ),
            "{lasting}"
        );
        for (passing, why) in [
            (look([5, 5, 5], 0), "the members agree now"),
            (look([5, 7, 5], 0), "the data changes"),
            (look([5, 6, 5], 1), "a write is on its way"),
        ] {
            let text = told(&first, passing);
            assert!(text.contains("cluster test is healthy"), "{why}: {text}");
        }
    }

    #[test]
    fn a_running_member_that_lacks_old_writes_is_a_problem() {
        let look_at = |third, lag_ms, active| {
            let other = |node, lag, active| MemberProgress {
                node: NodeId(node),
                matched: 0,
                lag,
                active,
                snapshot: false,
                learner: false,
            };
            let late = with(member(1, 9, 5), |e| e.lag_ms = lag_ms);
            // Node 2 lacks only the writes of the last moment.
            let busy = MemberProgress { matched: duet_proto::Hlc::from_millis(lag_ms - 10).0, ..other(2, 1, true) };
            let late = late.map(|one| NamespaceStatus { members: vec![busy, other(3, 2, active)], ..one });
            cluster(Mode::Eventual, [late, Some(member(2, 9, 5)), Some(third)])
        };
        let look = |lag_ms, active| look_at(member(3, 8, 4), lag_ms, active);
        let told = "namespace orders, node 1: node 3 cannot be brought up to date: writes that are 1 min 0 s old are \
                    missing there";
        assert_eq!(look(LASTING_MS, true).problems, [told]);
        assert!(look(LASTING_MS - 1, true).healthy, "members exchange such writes by themselves");
        assert!(look(LASTING_MS, false).healthy, "a member that is down gets them later");
        assert!(look_at(member(3, 9, 5), LASTING_MS, true).healthy, "its own report shows that it has them");
    }

    #[test]
    fn a_first_copy_is_not_left_behind() {
        let new =
            MemberProgress { node: NodeId(4), matched: 0, lag: 9, active: true, snapshot: false, learner: false };
        let old = NamespaceStatus { members: vec![new], ..with(member(1, 9, 5), |e| e.lag_ms = LASTING_MS).unwrap() };
        assert_eq!(left_behind(&old, |node| node == NodeId(4)), []);
        assert_eq!(left_behind(&old, |node| node == NodeId(5)), [NodeId(4)]);
    }

    #[test]
    fn a_clock_out_of_line_is_a_problem_and_a_past_alarm_is_told() {
        let fault = ClockFault { ahead_ms: 3_600_000, allowed_ms: 500 };
        let two = with(member(2, 9, 5), |e| {
            (e.clock, e.counters.digest_mismatches, e.counters.healed) = (Some(fault), 1, 1)
        });
        let report = cluster(Mode::Eventual, [Some(member(1, 9, 5)), two, Some(member(3, 9, 5))]);
        assert!(!report.healthy && report.namespaces[0].agreed && report.namespaces[0].alarmed());
        let text = report.render();
        assert!(
            text.contains("orders, node 2: refuses writes") && text.contains("1 digest difference, 1 healed record")
        );
        let healed = with(member(2, 9, 5), |e| (e.counters.digest_mismatches, e.counters.healed) = (1, 1));
        assert!(cluster(Mode::Eventual, [Some(member(1, 9, 5)), healed, Some(member(3, 9, 5))]).healthy);
    }

    #[test]
    fn percentiles_are_the_bounds_of_their_buckets() {
        let mut buckets = [0; 16];
        let of = |buckets: &[u64; 16]| {
            let c = Convergence::new(buckets, 500);
            (c.writes, c.p50_ms, c.p99_ms)
        };
        assert_eq!(of(&buckets), (0, None, None));
        buckets[0] = 98;
        buckets[3] = 2;
        assert_eq!(of(&buckets), (100, Some(1), Some(8)));
        buckets[15] = 900;
        assert_eq!(of(&buckets), (1000, None, None), "longer than the last bound");
    }
}
