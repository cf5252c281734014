//! Predicts the obstacles and the duration of a switch from the present
//! state of the members.

use std::{collections::BTreeMap, time::Duration};

use duet_client::SwitchInfo;
use duet_proto::{
    EventualStatus, GroupRole, Hlc, Mode, NamespaceStatus, NodeId, Phase, Problem, QuorumHealth,
    readable::{count, counted, span},
};
use serde::Serialize;

use crate::{
    Reports,
    past::{Past, line, nodes},
    status::word,
    table,
};

/// An estimate for the two disk syncs of a transaction, one after the other.
const SYNC_MS: u64 = 6;

/// The prediction.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    pub namespace: String,
    pub from: Mode,
    pub to: Mode,
    pub epoch: u32,
    pub copies: u32,
    pub without: Vec<NodeId>,
    /// The number of members that must take part. In strong mode, any quorum will do.
    pub needed: usize,
    #[serde(flatten, serialize_with = "crate::text::members_and_replicas")]
    pub members: Vec<MemberRow>,
    /// Writes that are not on all members yet. Members without an answer are not counted.
    pub in_flight: u64,
    /// Obstacles that keep the switch from completing. Until they are removed, clients can write.
    pub blocks: Vec<String>,
    /// Consequences that an operator should know.
    pub notes: Vec<String>,
    /// The notes that describe a loss. An operator must confirm them.
    pub costs: Vec<String>,
    pub estimate: Option<Estimate>,
}

/// The state that a member reports.
#[derive(Clone, Debug, Serialize)]
pub struct MemberRow {
    pub node: NodeId,
    pub reachable: bool,
    pub state: String,
    pub keys: Option<u64>,
    pub digest: Option<String>,
    /// Nodes whose writes another member has and this one lacks; `None` in strong mode.
    pub lacks_of: Option<Vec<NodeId>>,
    /// The distance to the most advanced member, in milliseconds; `None` in strong mode.
    pub behind_ms: Option<u64>,
    /// In strong mode, entries that it has not applied. In eventual mode, its own writes that are
    /// not on all members.
    pub writes: Option<u64>,
}

/// The expected duration.
#[derive(Clone, Debug, Serialize)]
pub struct Estimate {
    /// The time before writes stop.
    pub gathering_ms: u64,
    /// The time for which writes wait.
    pub stopped_ms: u64,
    /// The source of these figures.
    pub how: String,
}

/// The state of the namespace when a plan is made.
struct Look<'a> {
    info: &'a SwitchInfo,
    reports: &'a Reports,
    replicas: BTreeMap<NodeId, Option<&'a NamespaceStatus>>,
    without: &'a [NodeId],
}

impl Plan {
    /// Plans a switch from the catalog entry and the answers of the members. `round_trip` is the
    /// time that the catalog took to answer.
    #[must_use]
    pub fn new(info: &SwitchInfo, reports: &Reports, to: Mode, without: &[NodeId], round_trip: Duration) -> Plan {
        let namespace = &info.namespace;
        let replica = |node: &NodeId| {
            let status = &reports.get(node)?.as_ref().ok()?.status;
            Some(status.namespaces.iter().find(|n| n.id == namespace.id))
        };
        let reached = namespace.members.iter().filter_map(|node| Some((*node, replica(node)?)));
        let look = Look { info, reports, replicas: reached.collect(), without };
        let members: Vec<MemberRow> = namespace.members.iter().map(|node| look.row(*node)).collect();
        let majority = members.len() / 2 + 1;
        let remaining = namespace.members.iter().filter(|node| !without.contains(node)).count();
        let mut plan = Plan {
            namespace: namespace.name.to_string(),
            from: namespace.mode,
            to,
            epoch: namespace.epoch.0,
            copies: namespace.copies,
            without: without.to_vec(),
            needed: if namespace.mode == Mode::Eventual {
                majority.max(remaining.min(with_every_write(members.len(), namespace.copies)))
            } else {
                majority
            },
            in_flight: members.iter().filter_map(|m| m.writes).sum(),
            members,
            blocks: Vec::new(),
            notes: Vec::new(),
            costs: Vec::new(),
            estimate: None,
        };
        if namespace.mode == to && info.progress.is_none() {
            plan.notes.push(format!("the namespace is already {to}; there is nothing to do"));
            return plan;
        }
        for node in &namespace.members {
            plan.notes.extend(look.problem(*node).map(|problem| format!("node {node}: {}", problem.message)));
        }
        plan.in_the_way(&look);
        match namespace.mode {
            Mode::Eventual => plan.hindered_while_eventual(&look),
            Mode::Strong => plan.hindered_while_strong(&look),
        }
        plan.estimate = Some(look.estimate(to, round_trip));
        plan
    }

    /// Finds obstacles that exist in both modes.
    fn in_the_way(&mut self, look: &Look<'_>) {
        match &look.info.progress {
            Some(progress) if progress.to == self.to => {
                self.notes.push(format!("this switch is already in progress: {}", line(progress)));
            }
            Some(progress) => {
                self.blocks.push(format!("the namespace is being switched to {}; abort that first", progress.to));
            }
            None if look.info.namespace.phase != Phase::Stable => {
                self.blocks.push(format!(
                    "the namespace is {}; switch it when that is complete",
                    word(look.info.namespace.phase)
                ));
            }
            None => {}
        }
    }

    fn hindered_while_eventual(&mut self, look: &Look<'_>) {
        let all = &look.info.namespace.members;
        if let Some(stranger) = self.without.iter().find(|node| !all.contains(node)) {
            self.blocks.push(format!("node {stranger} holds no replica of the namespace"));
        }
        let fit: Vec<NodeId> = all.iter().copied().filter(|node| look.takes_part(*node)).collect();
        let away: Vec<NodeId> =
            all.iter().copied().filter(|node| !look.excused(*node) && !fit.contains(node)).collect();
        let majority = all.len() / 2 + 1;
        if all.len() - self.without.len().min(all.len()) < majority {
            self.blocks.push("the remaining replicas are no majority; leave out fewer".into());
        } else if fit.len() < majority {
            let why = format!(
                "only {} of {} replicas can take part, but {majority} must: {}",
                fit.len(),
                all.len(),
                look.reasons(&away)
            );
            self.blocks.push(format!("{why}. Leaving out nodes does not help here. Clients can still write"));
        } else if fit.len() < self.needed {
            let list =
                all.iter().filter(|node| !fit.contains(node)).map(ToString::to_string).collect::<Vec<_>>().join(",");
            self.blocks.push(format!(
                "the switch would wait: {}. With copies = {}, these replicas may be the only ones with acknowledged \
                 writes. With --without {list}, the switch does not wait, and such writes are merged later",
                look.reasons(&away),
                self.copies
            ));
        } else if !away.is_empty() {
            self.notes.push(format!(
                "the switch waits one second for {} and then continues: every acknowledged write is also on another \
                 replica, and other writes are merged later",
                nodes(&away)
            ));
        }
        if !self.without.is_empty() && self.blocks.is_empty() {
            self.notes.push(format!(
                "writes that only {} may have are merged later, by their stamps",
                nodes(&self.without)
            ));
        }
        let lost: u64 = look.eventual().map(|(_, e)| e.counters.conflicts_won + e.counters.conflicts_lost).sum();
        if lost > 0 {
            self.notes.push(format!(
                "since the nodes started, they have found {} writes that lost a conflict; the switch merges the \
                 remaining writes by the same rule: the later stamp wins",
                count(lost)
            ));
        }
    }

    fn hindered_while_strong(&mut self, look: &Look<'_>) {
        if !self.without.is_empty() {
            self.blocks.push("no node need be left out: any quorum completes a switch to eventual".into());
        }
        let members = look.info.namespace.members.len();
        let copies = self.copies;
        if copies as usize > members {
            self.blocks.push(format!(
                "copies = {copies}, but there are only {members} replicas; lower it first with duet ns set-copies"
            ));
        }
        // A member whose disk hangs still answers its leader.
        let able = look.replicas.keys().filter(|node| look.why_not(**node).is_none()).count();
        let statuses = || look.replicas.values().flatten();
        let leader = statuses().filter(|r| r.role == GroupRole::Leader).max_by_key(|r| r.term);
        match leader.map(|leader| leader.quorum) {
            Some(QuorumHealth::Healthy | QuorumHealth::Degraded) if able >= self.needed => {}
            _ => self.blocks.push(
                "the namespace has no leader with a quorum, so the end of the epoch cannot be committed to the log"
                    .into(),
            ),
        }
        for node in self.silent() {
            self.notes.push(format!(
                "node {node} does not answer. If it is cut off, it will not learn of the switch, and keeps refusing \
                 writes. Its replica is brought up to date when the node returns"
            ));
        }
        self.notes.push("after the switch, conditional writes (cas, txn) are refused".into());
    }

    /// Adds the obstacles of a strong namespace that accepts deferred writes. Such writes can only run in strong mode.
    pub(crate) fn add_outboxes(&mut self, reports: &Reports) {
        let name = &self.namespace;
        let way_out = format!(
            "To switch anyway, run `duet ns set-deferred {name} off`; the waiting writes are then listed as refused"
        );
        let silent = self.silent();
        if !silent.is_empty() {
            self.blocks.push(format!(
                "deferred writes may wait on {}, from which no answer came. {way_out}",
                nodes(&silent)
            ));
        }
        let outboxes = reports.values().flatten().flat_map(|report| &report.outboxes);
        let waiting: u64 =
            outboxes.filter(|outbox| outbox.namespace.as_str() == name).map(|outbox| outbox.waiting).sum();
        if waiting > 0 {
            self.blocks.push(format!("{} must run first. {way_out}", counted(waiting, "deferred write")));
        }
    }

    /// Returns the members that do not answer.
    fn silent(&self) -> Vec<NodeId> {
        self.members.iter().filter(|member| !member.reachable).map(|member| member.node).collect()
    }

    /// Says how many replicas must take part, and why.
    fn needs(&self) -> String {
        let all = self.members.len();
        let which = if self.from == Mode::Strong {
            "any quorum".to_owned()
        } else if self.needed >= with_every_write(all, self.copies) {
            "enough to have every acknowledged write".to_owned()
        } else {
            format!("a majority, and all but {}", nodes(&self.without))
        };
        format!("needs {} of {all} replicas ({which})", self.needed)
    }

    /// The plan as tables and lines.
    #[must_use]
    pub fn render(&self) -> String {
        let dash = || "–".to_owned();
        let strong = self.from == Mode::Strong;
        let rows = self.members.iter().map(|m| {
            let lacks =
                m.lacks_of.as_ref().map_or_else(dash, |of| if of.is_empty() { "nothing".into() } else { nodes(of) });
            vec![
                m.node.to_string(),
                m.state.clone(),
                m.keys.map_or_else(dash, count),
                m.digest.as_ref().map_or_else(dash, |d| d[..8].to_owned()),
                lacks,
                m.behind_ms.map_or_else(dash, span),
                m.writes.map_or_else(dash, count),
            ]
        });
        let writes = if strong { ">UNAPPLIED" } else { ">SPREADING" };
        let mut text =
            format!("plan: {} from {} (epoch {}) to {}\n\n", self.namespace, self.from, self.epoch, self.to);
        text += &table(&[">NODE", "STATE", ">KEYS", "DIGEST", "LACKS WRITES OF", ">BEHIND", writes], rows);
        text += &format!("\n{}\n", self.needs());
        text += &format!("writes in flight: {}\n", count(self.in_flight));
        if let Some(estimate) = &self.estimate {
            text += &format!(
                "estimate: {} of preparation while clients can write, then writes wait for about {} ({})\n",
                span(estimate.gathering_ms),
                span(estimate.stopped_ms),
                estimate.how
            );
        }
        self.notes.iter().for_each(|note| text += &format!("· {note}\n"));
        self.blocks.iter().for_each(|block| text += &format!("✗ {block}\n"));
        if self.blocks.is_empty() && self.estimate.is_some() {
            text += &match &self.silent()[..] {
                silent @ [_, ..] if strong => format!("the switch can complete, but without {}\n", nodes(silent)),
                _ => "nothing prevents the switch\n".into(),
            };
        }
        text + "nothing was changed\n"
    }
}

/// Returns the number of eventual members that together have every acknowledged write, whichever members they are.
fn with_every_write(members: usize, copies: u32) -> usize {
    (members + 1).saturating_sub(copies.max(1) as usize)
}

impl Look<'_> {
    fn excused(&self, node: NodeId) -> bool {
        self.without.contains(&node)
    }

    /// Whether a member could seal now: it can be reached, works, and has its first copy.
    fn takes_part(&self, node: NodeId) -> bool {
        !self.excused(node) && self.why_not(node).is_none()
    }

    fn is_cut_off(&self, node: NodeId) -> bool {
        matches!(self.reports.get(&node), Some(Ok(report)) if report.cut_off_since_ms.is_some())
    }

    fn problem(&self, node: NodeId) -> Option<&Problem> {
        self.reports.get(&node)?.as_ref().ok()?.write_stopper()
    }

    /// A member with a full disk can still end a strong epoch. To begin one, it must store the writes of the others.
    fn is_hindered_by(&self, problem: &Problem) -> bool {
        problem.unready || self.info.namespace.mode == Mode::Eventual
    }

    fn why_not(&self, node: NodeId) -> Option<&'static str> {
        match self.replicas.get(&node) {
            None => Some("cannot be reached"),
            Some(_) if self.is_cut_off(node) => Some("is cut off from the majority"),
            Some(None) => Some("has no replica"),
            Some(Some(r)) if r.role == GroupRole::Failed => Some("has failed"),
            Some(Some(r)) if r.eventual.as_ref().is_some_and(|e| !e.whole) => {
                Some("has not received its initial data")
            }
            Some(Some(_)) if self.problem(node).is_some_and(|problem| self.is_hindered_by(problem)) => {
                Some("cannot store writes")
            }
            Some(Some(_)) => None,
        }
    }

    fn reasons(&self, of: &[NodeId]) -> String {
        let one = |node: &NodeId| format!("node {node} {}", self.why_not(*node).unwrap_or("is left out"));
        of.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    fn eventual(&self) -> impl Iterator<Item = (NodeId, &EventualStatus)> {
        self.replicas.iter().filter_map(|(node, r)| Some((*node, r.as_ref()?.eventual.as_ref()?)))
    }

    /// The latest write of each node that any member has.
    fn furthest(&self) -> BTreeMap<NodeId, Hlc> {
        let mut furthest = BTreeMap::new();
        for (origin, hlc) in self.eventual().flat_map(|(_, e)| e.frontier.iter().copied()) {
            let entry = furthest.entry(origin).or_insert(hlc);
            *entry = hlc.max(*entry);
        }
        furthest
    }

    fn row(&self, node: NodeId) -> MemberRow {
        let status = self.replicas.get(&node).copied().flatten();
        let eventual = status.and_then(|r| r.eventual.as_ref());
        let lag = |e: &EventualStatus| -> Vec<(NodeId, u64)> {
            let mine: BTreeMap<NodeId, Hlc> = e.frontier.iter().copied().collect();
            let behind = |(origin, hlc): (NodeId, Hlc)| {
                let have = mine.get(&origin).copied().unwrap_or_default();
                // Without any write of that node, the distance has no start.
                (have < hlc).then(|| (origin, if have == Hlc::ZERO { 0 } else { hlc.millis() - have.millis() }))
            };
            self.furthest().into_iter().filter_map(behind).collect()
        };
        let lacks = eventual.map(lag);
        let fenced = eventual.is_some_and(|e| e.fence.is_some());
        let state = match self.why_not(node) {
            Some(why) => format!("✗ {why}"),
            None if fenced => "fenced".into(),
            None => status.map_or_else(String::new, |r| word(r.role)),
        };
        MemberRow {
            node,
            reachable: self.replicas.contains_key(&node),
            state,
            keys: status.map(|r| r.keys),
            digest: status.map(|r| r.digest.to_string()),
            behind_ms: lacks.as_ref().map(|l| l.iter().map(|(_, ms)| *ms).max().unwrap_or(0)),
            lacks_of: lacks.map(|l| l.into_iter().map(|(origin, _)| origin).collect()),
            writes: status.map(|r| match &r.eventual {
                Some(e) => e.lag_writes,
                None => r.last.saturating_sub(r.applied),
            }),
        }
    }

    /// Returns how far the members that take part are behind each other.
    fn gathering_ms(&self) -> u64 {
        let taking_part = Vec::from_iter(self.eventual().filter(|(node, _)| self.takes_part(*node)).map(|(_, e)| e));
        let lag_ms = taking_part.iter().map(|status| status.lag_ms).max().unwrap_or(0);
        if taking_part.len() == self.info.namespace.members.len() {
            return lag_ms;
        }

        // The lag also counts the time for which another member is away, so the frontiers have to tell.
        let mut times = BTreeMap::<NodeId, Vec<u64>>::new();
        for (origin, hlc) in taking_part.iter().flat_map(|status| &status.frontier) {
            times.entry(*origin).or_default().push(hlc.millis());
        }
        let distances = times.values().filter_map(|times| Some(times.iter().max()? - times.iter().min()?));
        distances.max().unwrap_or(0).min(lag_ms)
    }

    /// Estimates the duration from earlier switches of this namespace, or else from the round trip
    /// to the catalog.
    fn estimate(&self, to: Mode, round_trip: Duration) -> Estimate {
        let gathering_ms = match to {
            Mode::Strong => self.gathering_ms(),
            Mode::Eventual => 0,
        };
        let mut before: Vec<u64> = self
            .info
            .history
            .iter()
            .filter(|past| past.to == to && past.is_switch() && !past.aborted)
            .map(|past| Past::of(past).stopped_ms)
            .collect();
        before.sort_unstable();
        if let Some(median) = before.get(before.len() / 2) {
            let switches = if before.len() == 1 {
                "the last switch".into()
            } else {
                format!("the median of {} switches", before.len())
            };
            let how = format!("{switches} of this namespace to {to}");
            return Estimate { gathering_ms, stopped_ms: *median, how };
        }
        let ms = round_trip.as_millis() as u64 + SYNC_MS;
        let (steps, what) = match to {
            Mode::Strong => (6, "6 transactions"),
            Mode::Eventual => (2, "1 log entry and 1 transaction"),
        };
        let how = format!(
            "{what} in the catalog, each with a round trip of {} ms and a disk sync of {SYNC_MS} ms; there \
             was no earlier switch",
            round_trip.as_millis()
        );
        Estimate { gathering_ms, stopped_ms: steps * ms, how }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, NamespaceInfo, NodeStatus, ProblemKind, SwitchPast, SwitchProgress, SwitchStep};

    use super::*;
    use crate::samples::replica;

    fn info(mode: Mode, copies: u32) -> SwitchInfo {
        SwitchInfo {
            namespace: NamespaceInfo {
                id: duet_proto::NamespaceId(1),
                name: "orders".parse().unwrap(),
                mode,
                epoch: Epoch(1),
                phase: Phase::Stable,
                members: (1..=3).map(NodeId).collect(),
                copies,
                leader: None,
            },
            progress: None,
            base: None,
            owed: vec![],
            history: vec![],
        }
    }

    fn member(node: u32, seen: u64) -> NamespaceStatus {
        let frontier = vec![(NodeId(1), Hlc::from_millis(seen)), (NodeId(2), Hlc::from_millis(50))];
        let eventual =
            EventualStatus { whole: true, clean: true, frontier, lag_ms: 40, lag_writes: 2, ..Default::default() };
        NamespaceStatus {
            mode: Mode::Eventual,
            role: GroupRole::Member,
            eventual: Some(eventual),
            ..replica(node, 0, 5)
        }
    }

    fn answers(replicas: Vec<Option<NamespaceStatus>>) -> Reports {
        let status = |(node, replica): (u32, Option<NamespaceStatus>)| {
            let status = replica.map(|replica| NodeStatus {
                node: NodeId(node),
                namespaces: vec![replica],
                ..NodeStatus::default()
            });
            (NodeId(node), status.ok_or_else(|| "timed out".to_owned()))
        };
        crate::samples::reports(&(1..).zip(replicas).map(status).collect())
    }

    fn eventual(copies: u32, away: &[u32], without: &[u32]) -> Plan {
        let seen = |node: u32| (!away.contains(&node)).then(|| member(node, 100 + u64::from(node == 1) * 20));
        let without: Vec<NodeId> = without.iter().map(|node| NodeId(*node)).collect();
        let answers = answers((1..=3).map(seen).collect());
        Plan::new(&info(Mode::Eventual, copies), &answers, Mode::Strong, &without, Duration::from_millis(5))
    }

    #[test]
    fn divergence_is_told_by_member() {
        let plan = eventual(1, &[], &[]);
        assert!(plan.blocks.is_empty(), "{:?}", plan.blocks);
        assert_eq!(plan.members[1].lacks_of, Some(vec![NodeId(1)]));
        assert_eq!((plan.members[0].behind_ms, plan.members[1].behind_ms), (Some(0), Some(20)));
        assert_eq!((plan.in_flight, plan.needed), (6, 3));
        let text = plan.render();
        assert!(text.contains("nothing prevents the switch") && text.ends_with("nothing was changed\n"), "{text}");
        assert_eq!(plan.estimate.unwrap().gathering_ms, 40);
    }

    #[test]
    fn a_replica_that_is_left_out_is_not_needed() {
        for (copies, without, needed, which) in [
            (1, &[][..], 3, "enough to have every acknowledged write"),
            (1, &[3], 2, "a majority, and all but node 3"),
            (2, &[3], 2, "enough to have every acknowledged write"),
            (1, &[2, 3], 2, "a majority, and all but nodes 2 and 3"),
        ] {
            let plan = eventual(copies, &[], without);
            assert_eq!(plan.needed, needed, "{copies} {without:?}");
            let text = plan.render();
            assert!(text.contains(&format!("needs {needed} of 3 replicas ({which})")), "{text}");
        }
    }

    #[test]
    fn a_member_that_cannot_store_writes_blocks_a_switch_to_strong() {
        for kind in [ProblemKind::DiskFull, ProblemKind::SlowDisk] {
            let mut reports = answers((1..=3).map(|node| Some(member(node, 100))).collect());
            let third = reports.get_mut(&NodeId(3)).unwrap().as_mut().unwrap();
            third.problems.push(Problem::new(kind, "its disk"));
            let plan = Plan::new(&info(Mode::Eventual, 1), &reports, Mode::Strong, &[], Duration::ZERO);
            assert!(plan.blocks.concat().contains("node 3 cannot store writes"), "{kind:?}: {:?}", plan.blocks);
        }
    }

    #[test]
    fn a_member_that_is_cut_off_blocks_a_switch_to_strong_although_it_answers() {
        let mut reports =
            answers((1..=3).map(|node| Some(member(node, if node == 3 { 900 } else { 100 }))).collect());
        reports.get_mut(&NodeId(3)).unwrap().as_mut().unwrap().cut_off_since_ms = Some(1);
        let plan =
            |without: &[NodeId]| Plan::new(&info(Mode::Eventual, 1), &reports, Mode::Strong, without, Duration::ZERO);

        let blocks = plan(&[]).blocks.concat();
        assert!(
            blocks.contains("node 3 is cut off from the majority") && blocks.contains("--without 3,"),
            "{blocks}"
        );

        // The others agree, so the outage adds no time.
        let without = plan(&[NodeId(3)]);
        assert_eq!((without.blocks, without.estimate.unwrap().gathering_ms), (Vec::new(), 0));
    }

    #[test]
    fn who_blocks_is_named_and_what_would_help() {
        // Copies, members away, members left out; what is in its way, and what is said besides.
        for (copies, away, without, block, note) in [
            (1, &[3][..], &[][..], Some("With --without 3, the switch does not wait"), None),
            (2, &[3], &[], None, Some("waits one second for node 3 and then continues")),
            (1, &[3], &[3], None, Some("writes that only node 3 may have")),
            (1, &[2], &[3], Some("Leaving out nodes does not help"), None),
            (1, &[], &[2, 3], Some("no majority"), None),
            (1, &[], &[9], Some("node 9 holds no replica"), None),
            (1, &[3], &[9], Some("With --without 3, the switch"), None),
            (3, &[2, 3], &[], Some("only 1 of 3 replicas can take part"), None),
        ] {
            let plan = eventual(copies, away, without);
            let blocks = plan.blocks.join("; ");
            match block {
                Some(block) => {
                    assert!(blocks.to_lowercase().contains(&block.to_lowercase()), "{copies} {away:?}: {blocks}")
                }
                None => assert_eq!(blocks, "", "{copies} {away:?} {without:?}"),
            }
            if let Some(note) = note {
                assert!(plan.notes.iter().any(|n| n.contains(note)), "{copies} {away:?}: {:?}", plan.notes);
            }
        }
    }

    #[test]
    fn a_strong_one_needs_a_quorum_and_nobody_in_particular() {
        let plan = |replicas, without: &[NodeId]| {
            Plan::new(&info(Mode::Strong, 1), &answers(replicas), Mode::Eventual, without, Duration::from_millis(5))
        };
        let ahead = NamespaceStatus { last: 12, ..replica(1, 9, 5) };
        let well = plan(vec![Some(ahead), Some(replica(2, 9, 5)), None], &[]);
        assert!(well.blocks.is_empty() && well.in_flight == 3, "{:?}", well.blocks);
        assert!(well.notes.iter().any(|note| note.starts_with("node 3 does not answer")), "{:?}", well.notes);
        assert!(well.render().contains("the switch can complete, but without node 3\n"), "{}", well.render());

        let mut deferring = well;
        deferring.add_outboxes(&Reports::new());
        assert!(deferring.blocks[0].starts_with("deferred writes may wait on node 3"), "{:?}", deferring.blocks);

        assert_eq!(plan(vec![None, Some(replica(2, 9, 5)), None], &[]).blocks.len(), 1);
        assert_eq!(plan(vec![Some(replica(1, 9, 5)); 3], &[NodeId(3)]).blocks.len(), 1);
    }

    #[test]
    fn earlier_switches_are_the_better_guess() {
        let past = |ended_ms, to, aborted| SwitchPast {
            epoch: Epoch(1),
            to,
            asked_ms: 900,
            sealed_ms: 1000,
            ended_ms,
            attempts: 1,
            apart: vec![],
            aborted,
            forgotten: vec![],
        };
        let mut info = info(Mode::Eventual, 1);
        let answers = answers((1..=3).map(|node| Some(member(node, 100))).collect());
        let plan = |info: &SwitchInfo| {
            let plan = Plan::new(info, &answers, Mode::Strong, &[], Duration::from_millis(5));
            plan.estimate.map(|e| (e.stopped_ms, e.how))
        };
        let (ms, how) = plan(&info).unwrap();
        assert!(ms == 66 && how.contains("no earlier switch"), "{how}");
        info.history = vec![
            past(1080, Mode::Strong, false),
            past(5000, Mode::Eventual, false),
            past(9000, Mode::Strong, true),
            past(1020, Mode::Strong, false),
            past(1050, Mode::Strong, false),
        ];
        let (ms, how) = plan(&info).unwrap();
        assert!(ms == 50 && how.contains("the median of 3"), "{how}");
    }

    #[test]
    fn a_switch_under_way_is_told_of() {
        let mut info = info(Mode::Eventual, 1);
        info.namespace.phase = Phase::Switching;
        info.progress = Some(SwitchProgress {
            to: Mode::Strong,
            step: SwitchStep::Gathering,
            attempts: 0,
            asked_ms: 1,
            without: vec![],
            done: vec![NodeId(1)],
            waits_for: vec![NodeId(2), NodeId(3)],
        });
        let answers = answers((1..=3).map(|node| Some(member(node, 100))).collect());
        let plan = |to| Plan::new(&info, &answers, to, &[], Duration::from_millis(5));
        assert!(plan(Mode::Strong).blocks.is_empty());
        assert!(plan(Mode::Strong).notes[0].contains("waiting for nodes 2 and 3"), "{:?}", plan(Mode::Strong).notes);
        assert!(plan(Mode::Eventual).blocks[0].contains("abort that first"));
        info.namespace.phase = Phase::Moving;
        info.progress = None;
        let moving = Plan::new(&info, &answers, Mode::Strong, &[], Duration::from_millis(5));
        assert!(moving.blocks[0].contains("moving"), "{:?}", moving.blocks);
    }
}
