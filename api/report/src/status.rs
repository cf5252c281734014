//! Compares the reports of all nodes.
//!
//! The nodes answer at different moments, so a report compares only facts that must agree
//! nevertheless: the epoch and mode of a namespace, the only leader of a term, the digests of
//! strong replicas that have applied the same position, and the digests of clean eventual replicas
//! with equal frontiers.

mod assemble;
mod behind;
mod centre;
mod certificates;
mod conflicts;
mod deferred;
mod eventual;
mod links;
mod quotas;
mod redundancy;
mod summary;
mod troubles;
mod verdict;
mod zones;

use std::collections::BTreeMap;

use duet_client::{SwitchInfo, UpgradeInfo};
use duet_proto::{
    Answered, EventualStatus, GroupRole, Mode, NamespaceId, NamespaceInfo, NamespaceStatus, NodeId, NodeInfo,
    NodeStatus, Phase, QuorumHealth, Topology, Zone,
    readable::{count, size, span},
};
use serde::Serialize;

pub(crate) use self::{assemble::assemble, behind::is_far};
pub use self::{
    centre::Centre,
    deferred::DeferredCounts,
    eventual::{Convergence, Eventual},
    quotas::{Quotas, Used, used},
    redundancy::Redundancy,
    summary::Extent,
    troubles::Trouble,
    verdict::{Level, Verdict},
    zones::ZoneRow,
};
use crate::{
    past::{self, Owed},
    table,
    upgrade::Plan,
};

/// The state of a cluster. `healthy` says whether `problems` is empty.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub cluster: String,
    pub healthy: bool,
    pub problems: Vec<String>,
    /// Facts that an operator may want to know, but need not act on.
    pub notes: Vec<String>,
    /// Whether clients without a grant can use the cluster.
    pub open: bool,
    pub nodes: Vec<NodeRow>,
    pub namespaces: Vec<NamespaceRow>,
    pub zones: Vec<ZoneRow>,
    pub redundancy: Redundancy,
    /// The nodes that answer and can issue certificates.
    pub signers: Vec<NodeId>,
    /// The time at which the last complete snapshot began, in milliseconds since 1970.
    pub last_snapshot_ms: Option<u64>,
    /// Whether the cluster has namespaces, but no recent snapshot of them.
    #[serde(skip)]
    pub lacks_snapshot: bool,
    /// The number of listed conflicts in each namespace that has some.
    pub conflicts: BTreeMap<String, u64>,
    /// The deferred writes of each namespace that accepts or lists some.
    pub deferred: BTreeMap<String, DeferredCounts>,
    /// The refused writes that the sites of this cluster list.
    #[serde(skip)]
    pub refused_at_sites: u64,
    /// The link to the centre, if the cluster is a site.
    pub centre: Option<Centre>,
    /// The cluster's feature level; `None` if no node has reported it.
    pub upgrade: Option<Plan>,
    /// The quotas and the use of the namespaces that have any.
    #[serde(skip)]
    pub quotas: BTreeMap<String, (Quotas, Used)>,
    /// Whether the catalog exists. A client without rights sees no namespace even then.
    #[serde(skip)]
    exists: bool,
    /// Whether some nodes are far apart.
    #[serde(skip)]
    is_distant: bool,
    #[serde(skip)]
    pub(crate) behind: behind::Behind,
}

/// A node of the catalog. Optional fields are `None` if the node did not answer.
#[derive(Clone, Debug, Serialize)]
pub struct NodeRow {
    pub id: NodeId,
    pub address: String,
    pub reachable: bool,
    pub error: Option<String>,
    pub version: Option<String>,
    /// The version and commit of its build, as the catalog knows it; `None` until the node has reported it.
    pub build: Option<String>,
    pub boot: Option<u64>,
    pub uptime_ms: Option<u64>,
    pub disk_free: Option<u64>,
    pub disk_full: Option<bool>,
    pub connected: Vec<NodeId>,
    pub zone: Option<Zone>,
    /// For how long the other nodes have not heard it.
    pub silent_ms: Option<u64>,
    /// If it is cut off, the time of its last contact with a majority, in milliseconds since 1970.
    pub cut_off_since_ms: Option<u64>,
    /// The requests that it has answered since its start. `duet top` shows their rates.
    #[serde(skip)]
    pub answered: Vec<Answered>,
    /// When the first of its certificates and authorities expires, in seconds since 1970.
    #[serde(skip)]
    pub certificate_ends: Option<i64>,
}

/// A namespace of the catalog and its replicas.
#[derive(Clone, Debug, Serialize)]
pub struct NamespaceRow {
    pub name: String,
    pub id: u64,
    pub mode: Mode,
    pub epoch: u32,
    pub phase: Phase,
    pub copies: u32,
    pub leader: Option<NodeId>,
    pub quorum: QuorumHealth,
    pub agreed: bool,
    /// Whether all members report the same data; `None` in strong mode.
    pub converged: Option<bool>,
    /// The progress of a switch under way.
    pub switching: Option<String>,
    /// Members that may still bring late writes.
    pub owed: Vec<Owed>,
    /// Nodes whose configuration expects another mode than the catalog has.
    pub unexpected: Vec<NodeId>,
    pub members: Vec<MemberRow>,
}

/// One replica. `replica` is `None` if its node did not answer or holds none.
#[derive(Clone, Debug, Serialize)]
pub struct MemberRow {
    pub node: NodeId,
    pub reachable: bool,
    pub replica: Option<Replica>,
    /// The contradiction between this member and the catalog or another member.
    pub disagrees: Option<String>,
}

/// The state that a replica reports.
#[derive(Clone, Debug, Serialize)]
pub struct Replica {
    pub mode: Mode,
    pub epoch: u32,
    pub role: GroupRole,
    pub quorum: QuorumHealth,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub first: u64,
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
    /// The number of committed entries that it has not applied. Any member may know of them.
    pub lag: u64,
    pub keys: u64,
    pub tombstones: u64,
    /// 32 hexadecimal digits.
    pub digest: String,
    /// The state that only eventual replicas have.
    pub eventual: Option<Eventual>,
}

impl NodeRow {
    fn state(&self) -> &'static str {
        match (self.reachable, self.disk_full) {
            (false, _) => "✗ unreachable",
            (true, Some(true)) => "✗ disk full",
            (true, _) if self.cut_off_since_ms.is_some() => "✗ cut off",
            (true, _) => "up",
        }
    }
}

impl NamespaceRow {
    /// Whether replicas contradict each other or a clock is wrong. Such problems do not go away by
    /// themselves.
    #[must_use]
    pub fn alarmed(&self) -> bool {
        let clock =
            |m: &MemberRow| m.replica.as_ref().and_then(|r| r.eventual.as_ref()).is_some_and(|e| e.clock.is_some());
        !self.agreed || self.members.iter().any(clock)
    }

    /// Names the unreachable members for which a change of members or copies may be waiting.
    fn unfinished_change(&self) -> Option<String> {
        let away: Vec<_> = self.members.iter().filter(|member| !member.reachable).map(|member| member.node).collect();
        let waits = self.phase == Phase::Moving && !away.is_empty();
        waits.then(|| {
            format!(
                "namespace {} is changing its replicas or copies and may be waiting for a node that cannot be reached: \
                 {}",
                self.name,
                list(&away)
            )
        })
    }

    /// A table of its replicas.
    #[must_use]
    pub fn render(&self) -> String {
        if self.mode == Mode::Eventual { eventual::render(std::iter::once(self)) } else { strong([self].into_iter()) }
    }

    fn mode_and_phase(&self) -> String {
        match self.phase {
            Phase::Stable => self.mode.to_string(),
            other => format!("{} ({})", self.mode, word(other)),
        }
    }
}

impl Report {
    /// Compares the answers of the nodes. An answer is a status, or the reason why there is none.
    #[must_use]
    pub fn new(topology: &Topology, answers: &BTreeMap<NodeId, Result<NodeStatus, String>>) -> Report {
        let mut problems = Vec::new();
        let nodes = topology.nodes.iter().map(|node| node_row(node, answers.get(&node.id), &mut problems)).collect();
        let namespaces: Vec<NamespaceRow> = topology
            .namespaces
            .iter()
            .map(|info| namespace_row(info, &topology.nodes, answers, &mut problems))
            .collect();
        let notes = namespaces.iter().filter_map(NamespaceRow::unfinished_change).collect();
        let cluster = topology.cluster.to_string();
        let healthy = problems.is_empty();
        let exists = !namespaces.is_empty() || topology.nodes.iter().any(|node| node.boot.0 > 0);
        Report {
            cluster,
            healthy,
            problems,
            notes,
            open: false,
            nodes,
            namespaces,
            zones: Vec::new(),
            redundancy: Redundancy::default(),
            signers: Vec::new(),
            last_snapshot_ms: None,
            lacks_snapshot: false,
            conflicts: BTreeMap::new(),
            deferred: BTreeMap::new(),
            refused_at_sites: 0,
            centre: None,
            upgrade: None,
            quotas: BTreeMap::new(),
            exists,
            is_distant: false,
            behind: behind::Behind::find(topology, answers),
        }
    }

    /// Adds problems.
    pub(crate) fn add_problems(&mut self, problems: impl IntoIterator<Item = String>) {
        self.problems.extend(problems);
        self.healthy = self.problems.is_empty();
    }

    /// Adds the switches in the catalog.
    pub fn add_switches(&mut self, switches: &BTreeMap<NamespaceId, SwitchInfo>) {
        for row in &mut self.namespaces {
            let Some(info) = switches.get(&NamespaceId(row.id)) else { continue };
            row.switching = info.progress.as_ref().map(past::line);
            row.owed = info.owed.iter().map(Owed::of).collect();
            if let (Some(progress), Some(line)) = (&info.progress, &row.switching) {
                self.notes.push(format!("namespace {} is being switched to {}: {line}", row.name, progress.to));
            }
            for owed in Owed::once_each(&row.owed) {
                self.notes.push(format!("namespace {}: {}", row.name, owed.line()));
            }
        }
    }

    /// Adds the cluster's feature level.
    pub fn add_level(&mut self, info: Option<UpgradeInfo>) {
        self.upgrade = info.map(Plan::new);
        for node in self.upgrade.iter().flat_map(|plan| &plan.nodes) {
            if let Some(row) = self.nodes.iter_mut().find(|row| row.id == node.node) {
                row.build.clone_from(&node.version);
            }
        }
        self.notes.extend(self.upgrade.as_ref().map(Plan::line));
    }

    /// Returns the eventual namespaces whose members have different data although no write is on its way,
    /// each with the digests of its members.
    pub fn differences(&self) -> BTreeMap<u64, Vec<String>> {
        let rows = self.namespaces.iter().filter(|row| row.mode == Mode::Eventual);
        rows.filter_map(|row| Some((row.id, eventual::difference(row)?))).collect()
    }

    /// Adds the problems that show only over time.
    pub fn compare_with(&mut self, earlier: &Report) {
        self.add_differences(&earlier.differences());
        self.add_behind(&earlier.behind);
    }

    /// Adds the namespaces that had the same differences in an earlier report.
    pub fn add_differences(&mut self, before: &BTreeMap<u64, Vec<String>>) {
        for (id, _) in self.differences().iter().filter(|(id, digests)| before.get(id) == Some(digests)) {
            let Some(row) = self.namespaces.iter().find(|row| row.id == *id) else { continue };
            self.problems.push(format!(
                "namespace {}: its replicas have different data, although no write is on its way between them; \
                 `duet ns verify {} --deep` shows the keys",
                row.name, row.name
            ));
        }
        self.healthy = self.problems.is_empty();
    }

    /// Whether a switch may have just ended, which some members still have to follow.
    #[must_use]
    pub fn following(&self) -> bool {
        let behind = |m: &MemberRow| m.reachable && m.replica.as_ref().is_none_or(|_| m.disagrees.is_some());
        self.namespaces
            .iter()
            .any(|row| row.epoch > 1 && (row.quorum == QuorumHealth::Lost || row.members.iter().any(behind)))
    }

    /// Whether a leader or a replica may have moved between the answers of two nodes.
    pub(crate) fn moving(&self) -> bool {
        let leads =
            |member: &MemberRow| member.replica.as_ref().is_some_and(|replica| replica.role == GroupRole::Leader);
        self.namespaces.iter().filter(|row| !self.healthy && row.members.iter().all(|member| member.reachable)).any(
            |row| {
                row.mode == Mode::Strong && !row.members.iter().any(leads)
                    || row.members.iter().any(|member| member.replica.is_none())
            },
        )
    }

    /// Returns the notes that even the summary shows.
    fn first_notes(&self) -> Vec<String> {
        // A site has one node on purpose.
        let mut lines = self.centre.as_ref().map_or_else(|| self.redundancy.lines(), |centre| vec![centre.line()]);
        if self.lacks_snapshot {
            lines
                .push("there is no complete snapshot from the last 26 hours; see `duet snapshot save --help`".into());
        }
        if self.open {
            lines.push("the cluster is open, so clients need no grant; see `duet grant --closed`".into());
        }
        lines
    }

    /// Returns the verdict, what to do, and the nodes and namespaces.
    #[must_use]
    pub fn summary(&self, extent: Extent) -> String {
        summary::render(self, extent)
    }

    /// The report as tables and lines.
    #[must_use]
    pub fn render(&self) -> String {
        let zone = if self.zones.is_empty() { "" } else { "ZONE" };
        let mut text = table(
            &["NODE", "ADDRESS", "STATE", "VERSION", ">STARTS", ">UPTIME", ">DISK FREE", "CONNECTED", zone],
            self.nodes.iter().map(|n| {
                vec![
                    n.id.to_string(),
                    n.address.clone(),
                    n.state().into(),
                    n.build.clone().or_else(|| n.version.clone()).unwrap_or_else(dash),
                    n.boot.map_or_else(dash, |b| b.to_string()),
                    n.uptime_ms.map_or_else(dash, span),
                    n.disk_free.map_or_else(dash, size),
                    if n.reachable { list(&n.connected) } else { dash() },
                    n.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
                ]
            }),
        );
        text.push('\n');
        text += &strong(self.namespaces.iter().filter(|n| n.mode == Mode::Strong));
        let mut rest = self.namespaces.iter().filter(|n| n.mode == Mode::Eventual).peekable();
        if rest.peek().is_some() {
            text.push('\n');
            text += &eventual::render(rest);
        }
        text.push('\n');
        self.first_notes().iter().chain(&self.notes).for_each(|note| text += &format!("· {note}\n"));
        if self.healthy {
            text += &format!("cluster {} is healthy\n", self.cluster);
        } else {
            self.problems.iter().for_each(|problem| text += &format!("✗ {problem}\n"));
        }
        text
    }
}

/// A table of the replicas of strong namespaces.
fn strong<'a>(namespaces: impl Iterator<Item = &'a NamespaceRow>) -> String {
    let rows = namespaces.flat_map(|namespace| {
        namespace.members.iter().enumerate().map(|(at, member)| member_cells(namespace, member, at == 0))
    });
    let headers = [
        "NAMESPACE",
        "MODE",
        ">EPOCH",
        "QUORUM",
        "NODE",
        "ROLE",
        ">TERM",
        ">APPLIED",
        ">LAG",
        ">RECORDS",
        "DIGEST",
        "",
    ];
    table(&headers, rows)
}

fn member_cells(namespace: &NamespaceRow, member: &MemberRow, first: bool) -> Vec<String> {
    let head = |text: String| if first { text } else { String::new() };
    let mut cells = vec![
        head(namespace.name.clone()),
        head(namespace.mode_and_phase()),
        head(namespace.epoch.to_string()),
        head(word(namespace.quorum)),
        member.node.to_string(),
    ];
    match &member.replica {
        Some(r) => cells.extend([
            word(r.role),
            r.term.to_string(),
            r.applied.to_string(),
            r.lag.to_string(),
            count(r.keys),
            r.digest[..8].to_owned(),
        ]),
        None => {
            cells.push(no_replica(member).into());
            cells.extend(std::iter::repeat_with(dash).take(5));
        }
    }
    cells.push(mark(member));
    cells
}

fn no_replica(member: &MemberRow) -> &'static str {
    if member.reachable { "no replica" } else { "unreachable" }
}

fn mark(member: &MemberRow) -> String {
    member.disagrees.as_ref().map_or_else(String::new, |why| format!("✗ {why}"))
}

fn node_row(node: &NodeInfo, answer: Option<&Result<NodeStatus, String>>, problems: &mut Vec<String>) -> NodeRow {
    let mut row = NodeRow {
        id: node.id,
        address: node.address.clone(),
        reachable: false,
        error: None,
        version: None,
        build: None,
        boot: None,
        uptime_ms: None,
        disk_free: None,
        disk_full: None,
        connected: Vec::new(),
        zone: None,
        silent_ms: None,
        cut_off_since_ms: None,
        answered: Vec::new(),
        certificate_ends: None,
    };
    match answer {
        Some(Ok(status)) => {
            row.reachable = true;
            row.version = Some(status.version.clone());
            row.boot = Some(status.boot.0);
            row.uptime_ms = Some(status.uptime_ms);
            row.disk_free = Some(status.disk_free);
            row.disk_full = Some(status.disk_full);
            row.connected.clone_from(&status.connected);
            row.answered.clone_from(&status.answered);
            row.certificate_ends = Some(status.certificates.expires.min(status.certificates.authority_expires));
            if status.disk_full {
                problems.push(format!(
                    "node {}: the disk is full ({} free); the node refuses writes",
                    node.id,
                    size(status.disk_free)
                ));
            }
        }
        other => {
            let why = other.and_then(|o| o.as_ref().err().cloned()).unwrap_or_else(|| "it was not contacted".into());
            problems.push(unreachable_problem(&row, &why));
            row.error = Some(why);
        }
    }
    row
}

fn unreachable_problem(node: &NodeRow, why: &str) -> String {
    format!("node {} at {} is unreachable: {why}", node.id, node.address)
}

fn silence_problem(namespace: &str, silent: &[NodeId]) -> String {
    match silent {
        [] => format!("namespace {namespace}: not every voter answers"),
        [node] => format!("namespace {namespace}: node {node} does not answer its leader"),
        _ => format!("namespace {namespace}: {} do not answer its leader", past::nodes(silent)),
    }
}

fn namespace_row(
    info: &NamespaceInfo,
    nodes: &[NodeInfo],
    answers: &BTreeMap<NodeId, Result<NodeStatus, String>>,
    problems: &mut Vec<String>,
) -> NamespaceRow {
    let status = |node: &NodeId| answers.get(node).and_then(|answer| answer.as_ref().ok());
    let replica_of = |node: &NodeId| status(node).and_then(|s| s.namespaces.iter().find(|n| n.id == info.id));
    let replicas: Vec<(NodeId, &NamespaceStatus)> =
        info.members.iter().filter_map(|node| Some((*node, replica_of(node)?))).collect();
    let committed = replicas.iter().map(|(_, r)| r.committed.max(r.applied)).max().unwrap_or(0);
    // An old leader may not know yet that it has lost its leadership, so the highest term counts.
    let leader = replicas.iter().filter(|(_, r)| r.role == GroupRole::Leader).max_by_key(|(_, r)| r.term);
    // If only this client cannot reach the leader, its followers still report it.
    let follows = |r: &NamespaceStatus| r.leader.is_some() && r.quorum != QuorumHealth::Lost;
    let beyond = replicas.iter().filter(|(_, r)| leader.is_none() && follows(r)).max_by_key(|(_, r)| r.term);
    let quorum = match leader {
        _ if info.mode == Mode::Eventual => QuorumHealth::NotNeeded,
        Some((_, leader)) => leader.quorum,
        None => beyond.map_or(QuorumHealth::Lost, |(_, follower)| follower.quorum),
    };
    let is_whole = |node| replica_of(&node).and_then(|r| r.eventual.as_ref()).is_some_and(|eventual| eventual.whole);
    let may_be_new = |node| info.phase == Phase::Moving && !is_whole(node);
    let members: Vec<MemberRow> = info
        .members
        .iter()
        .map(|node| {
            let replica = replica_of(node);
            let row = MemberRow {
                node: *node,
                reachable: status(node).is_some(),
                replica: replica.map(|r| replica_row(r, committed)),
                disagrees: replica.and_then(|r| odds(info, *node, r, &replicas)),
            };
            let mut left_behind = replica.map(|r| eventual::left_behind(r, may_be_new)).unwrap_or_default();
            // After a restart, a replica does not know for a while which writes the others have.
            left_behind
                .retain(|other| !replica_of(other).zip(replica).is_some_and(|(other, r)| eventual::covers(other, r)));
            let wrong = member_problem(info, &row, replica, &left_behind);
            problems.extend(wrong.map(|why| format!("namespace {}, node {node}: {why}", info.name)));
            row
        })
        .collect();
    if let Some((node, leader)) = leader {
        // A node that cannot be reached is a problem already.
        let stalled = leader.members.iter().filter(|m| m.snapshot && !m.active && status(&m.node).is_some());
        problems.extend(stalled.map(|member| {
            format!(
                "namespace {}, node {}: its transfer from node {node} makes no progress; \
                 the logs of both nodes name the cause",
                info.name, member.node
            )
        }));
    }
    if let Some((node, follower)) = beyond
        && info.mode == Mode::Strong
        && let Some(leader) = follower.leader
    {
        problems.push(format!(
            "namespace {}: its leader, node {leader}, cannot be reached from here, but node {node} hears it: look at the \
             network between here and node {leader}",
            info.name
        ));
    }
    match quorum {
        QuorumHealth::Lost if replicas.is_empty() => problems.push(format!(
            "namespace {}: none of its replicas can be reached from here, so it is not known whether it has a quorum",
            info.name
        )),
        QuorumHealth::Lost => problems.push(format!("namespace {}: no quorum", info.name)),
        QuorumHealth::Degraded => {
            let silent = silent_voters(leader.map(|(_, leader)| *leader));
            problems.push(silence_problem(info.name.as_str(), &silent));
        }
        QuorumHealth::NotNeeded if !members.iter().any(|member| member.reachable) => {
            problems.push(format!("namespace {}: no replica answers", info.name));
        }
        QuorumHealth::Healthy | QuorumHealth::NotNeeded => {}
    }
    NamespaceRow {
        name: info.name.to_string(),
        id: info.id.0,
        mode: info.mode,
        epoch: info.epoch.0,
        phase: info.phase,
        copies: info.copies,
        leader: leader.map(|(node, _)| *node).or_else(|| beyond.and_then(|(_, follower)| follower.leader)),
        quorum,
        agreed: members.iter().all(|m| m.disagrees.is_none()),
        converged: eventual::converged(info.mode, info.members.len(), &replicas),
        switching: None,
        owed: Vec::new(),
        unexpected: unexpected(info, nodes, answers, problems),
        members,
    }
}

/// Returns the voters that the leader has not heard recently.
fn silent_voters(leader: Option<&NamespaceStatus>) -> Vec<NodeId> {
    let members = leader.iter().flat_map(|leader| &leader.members);
    members.filter(|member| !member.active && !member.learner).map(|member| member.node).collect()
}

fn member_problem(
    info: &NamespaceInfo,
    row: &MemberRow,
    replica: Option<&NamespaceStatus>,
    left_behind: &[NodeId],
) -> Option<String> {
    match (&row.disagrees, replica) {
        (Some(why), _) => Some(why.clone()),
        (None, Some(r)) if !left_behind.is_empty() => {
            let others = past::nodes(left_behind);
            let age = r.eventual.as_ref().map(|eventual| span(eventual.lag_ms)).unwrap_or_default();
            Some(format!("{others} cannot be brought up to date: writes that are {age} old are missing there"))
        }
        (None, Some(r)) if r.role == GroupRole::Failed => Some("the replica has failed".into()),
        (None, Some(NamespaceStatus { eventual: Some(EventualStatus { clock: Some(fault), .. }), .. })) => {
            Some(format!("refuses writes because of its clock: {fault}"))
        }
        (None, None) if row.reachable && info.phase == Phase::Stable => Some("has no replica".into()),
        _ => None,
    }
}

/// Returns the nodes whose configuration expects another mode than the catalog has.
fn unexpected(
    info: &NamespaceInfo,
    nodes: &[NodeInfo],
    answers: &BTreeMap<NodeId, Result<NodeStatus, String>>,
    problems: &mut Vec<String>,
) -> Vec<NodeId> {
    let expects = |node: &NodeInfo| {
        let expected = &answers.get(&node.id)?.as_ref().ok()?.expected;
        let (_, mode) = expected.iter().find(|(name, mode)| *name == info.name && *mode != info.mode)?;
        Some((node.id, *mode))
    };
    let (who, modes): (Vec<NodeId>, Vec<Mode>) = nodes.iter().filter_map(expects).unzip();
    if let Some(mode) = modes.first() {
        let whose = past::nodes(&who);
        problems.push(format!(
            "namespace {} is {}, but the configuration of {whose} expects {mode}",
            info.name, info.mode
        ));
    }
    who
}

fn replica_row(r: &NamespaceStatus, committed: u64) -> Replica {
    Replica {
        mode: r.mode,
        epoch: r.epoch.0,
        role: r.role,
        quorum: r.quorum,
        term: r.term,
        leader: r.leader,
        first: r.first,
        last: r.last,
        committed: r.committed,
        applied: r.applied,
        lag: committed.saturating_sub(r.applied),
        keys: r.keys,
        tombstones: r.tombstones,
        digest: r.digest.to_string(),
        eventual: r.eventual.as_ref().map(Eventual::from),
    }
}

/// Returns the contradiction between a replica and the catalog or another replica.
fn odds(
    info: &NamespaceInfo,
    node: NodeId,
    mine: &NamespaceStatus,
    all: &[(NodeId, &NamespaceStatus)],
) -> Option<String> {
    if mine.epoch != info.epoch {
        return Some(format!("is in epoch {}, but the catalog is in epoch {}", mine.epoch, info.epoch));
    }
    if mine.mode != info.mode {
        return Some(format!("is {}, but the catalog says {}", mine.mode, info.mode));
    }
    let strong = mine.mode == Mode::Strong;
    all.iter().filter(|(other, r)| *other != node && r.epoch == mine.epoch).find_map(|(other, theirs)| {
        if strong && mine.applied == theirs.applied && mine.digest != theirs.digest {
            return Some(format!("has other data than node {other} at position {}", mine.applied));
        }
        if let Some(why) = eventual::odds(mine, *other, theirs) {
            return Some(why);
        }
        let lead = |r: &NamespaceStatus| r.role == GroupRole::Leader;
        (lead(mine) && lead(theirs) && mine.term == theirs.term)
            .then(|| format!("is leader of term {}, and so is node {other}", mine.term))
    })
}

pub(crate) fn dash() -> String {
    "–".into()
}

pub(crate) fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// The name of a value in JSON documents.
pub fn word(value: impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        Ok(other) => other.to_string(),
        Err(_) => String::new(),
    }
}

#[cfg(test)]
mod tests;
