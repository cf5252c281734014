//! `duet ns verify`: compares the data of all members of a namespace.
//!
//! The members answer at different moments, while clients write. Their digests can therefore be
//! compared only at the same *point*: a position in the log, or a frontier without any write beyond
//! it. The command asks again until each member was at the same point as another one.

mod counts;
mod deep;
mod mixed;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub(crate) use deep::Deep;
use duet_client::Client;
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, count, label, table},
};
use duet_proto::{Digest, Epoch, Hlc, Mode, NamespaceName, NamespaceStatus, NodeId, NodeStatus};
use duet_report::{collect::answers, past::nodes, status::word};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::args::Verify;

/// The pause between two requests to the members.
const POLL: Duration = Duration::from_millis(50);

/// The latest state of a member.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct MemberRow {
    pub(crate) node: NodeId,
    pub(crate) reachable: bool,
    pub(crate) mode: Option<Mode>,
    pub(crate) epoch: Option<u32>,
    pub(crate) keys: Option<u64>,
    /// 32 hexadecimal digits.
    pub(crate) digest: Option<String>,
    /// The last applied log position; `None` in eventual mode.
    pub(crate) position: Option<u64>,
    /// Whether it was at the same point as another replica, so that their data could be compared.
    pub(crate) compared: bool,
    /// Whether the data was equal there.
    pub(crate) equal: Option<bool>,
}

/// The result of a comparison.
#[derive(Clone, Debug)]
pub(crate) struct Compared {
    /// The latest state of the members.
    pub(crate) members: Vec<MemberRow>,
    /// Whether all members have the same data; `None` if not all could be compared.
    pub(crate) equal: Option<bool>,
    /// The reason why `equal` is not true.
    pub(crate) why: Option<String>,
}

/// A point at which two replicas must have the same data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Point {
    Position(u64),
    Frontier(Vec<(NodeId, Hlc)>),
}

impl Point {
    fn of(status: &NamespaceStatus) -> Option<Point> {
        match (status.mode, &status.eventual) {
            (Mode::Strong, _) => Some(Point::Position(status.applied)),
            (Mode::Eventual, Some(e)) if e.whole && e.clean => Some(Point::Frontier(e.frontier.clone())),
            _ => None,
        }
    }
}

/// All answers of one epoch so far.
#[derive(Debug, Default)]
struct Samples {
    at: BTreeMap<Point, BTreeMap<NodeId, (Digest, u64)>>,
    /// Two members that had different data at the same point, and a description.
    differ: Option<(NodeId, NodeId, String)>,
}

impl Samples {
    fn add(&mut self, node: NodeId, status: &NamespaceStatus) {
        let Some(point) = Point::of(status) else { return };
        let here = self.at.entry(point.clone()).or_default();
        let mine = (status.digest, status.keys);
        if let Some((other, theirs)) = here.iter().find(|(other, theirs)| **other != node && **theirs != mine) {
            let at = match &point {
                Point::Position(at) => format!("at position {at}"),
                Point::Frontier(_) => "with the same frontier".into(),
            };
            let mine = count(mine.1);
            let theirs = count(theirs.1);
            let why = format!("node {node} and node {other} have different data {at} ({mine} and {theirs} keys)");
            self.differ.get_or_insert((*other, node, why));
        }
        here.insert(node, mine);
    }

    /// The members that can be compared with `node`, directly or through others.
    fn linked(&self, node: NodeId) -> BTreeSet<NodeId> {
        let mut linked = BTreeSet::from([node]);
        loop {
            let before = linked.len();
            for here in self.at.values() {
                if here.keys().any(|node| linked.contains(node)) {
                    linked.extend(here.keys().copied());
                }
            }
            if linked.len() == before {
                return linked;
            }
        }
    }
}

/// Asks the members until all that answer can be compared, in `epoch` or a later one, or the time
/// is over. While clients write, members are rarely seen at the same point. Once all are in the epoch,
/// they therefore get only the time `patience`.
pub(crate) async fn compare(
    client: &Client,
    name: &NamespaceName,
    within: Duration,
    patience: Duration,
    mut epoch: Epoch,
) -> Result<Compared, Failure> {
    let mut deadline = Instant::now() + within;
    let mut samples = Samples::default();
    loop {
        let (topology, answers) = answers(client).await?;
        let info = topology.namespaces.iter().find(|info| info.name == *name);
        let info = info.ok_or_else(|| duet_proto::Error::NamespaceNotFound { name: name.clone() })?;
        if info.epoch > epoch {
            // Answers of an earlier epoch cannot be compared with those of this one.
            epoch = info.epoch;
            samples = Samples::default();
        }
        let replicas: Vec<(NodeId, Option<&NamespaceStatus>, bool)> = info
            .members
            .iter()
            .map(|node| {
                let status = answers.get(node).and_then(|answer| answer.as_ref().ok());
                let of = |status: &'_ NodeStatus| status.namespaces.iter().position(|n| n.id == info.id);
                (*node, status.and_then(|s| of(s).map(|at| &s.namespaces[at])), status.is_some())
            })
            .collect();
        let current = |status: &NamespaceStatus| status.epoch == epoch;
        for (node, status, _) in &replicas {
            if let Some(status) = status.filter(|status| current(status)) {
                samples.add(*node, status);
            }
        }
        let compared = judge(&replicas, &samples, epoch);
        let followed = replicas.iter().all(|(_, status, up)| !*up || status.is_some_and(current));
        if followed {
            deadline = deadline.min(Instant::now() + patience);
        }
        let all = compared.members.iter().all(|member| !member.reachable || member.compared);
        if compared.equal == Some(false) || (followed && all) || Instant::now() >= deadline {
            return Ok(compared);
        }
        sleep(POLL).await;
    }
}

fn judge(replicas: &[(NodeId, Option<&NamespaceStatus>, bool)], samples: &Samples, epoch: Epoch) -> Compared {
    let members: Vec<NodeId> = replicas.iter().map(|(node, ..)| *node).collect();
    // The largest set of members that can be compared with each other.
    let linked = members.iter().map(|node| samples.linked(*node)).max_by_key(BTreeSet::len).unwrap_or_default();
    let at_odds = |node: NodeId| samples.differ.as_ref().is_some_and(|(a, b, _)| [*a, *b].contains(&node));
    let row = |(node, status, reachable): &(NodeId, Option<&NamespaceStatus>, bool)| {
        let compared = (linked.len() > 1 || members.len() == 1) && linked.contains(node) && status.is_some();
        MemberRow {
            node: *node,
            reachable: *reachable,
            mode: status.map(|s| s.mode),
            epoch: status.map(|s| s.epoch.0),
            keys: status.map(|s| s.keys),
            digest: status.map(|s| s.digest.to_string()),
            position: status.filter(|s| s.mode == Mode::Strong).map(|s| s.applied),
            compared,
            equal: compared.then(|| !at_odds(*node)),
        }
    };
    let rows: Vec<MemberRow> = replicas.iter().map(row).collect();
    let which = |wanted: &dyn Fn(&MemberRow) -> bool| -> Vec<NodeId> {
        rows.iter().filter(|row| wanted(row)).map(|row| row.node).collect()
    };
    let away = which(&|row| !row.reachable);
    let without = which(&|row| row.reachable && row.epoch.is_none());
    let elsewhere = which(&|row| row.epoch.is_some_and(|e| e != epoch.0));
    let alone = which(&|row| row.epoch == Some(epoch.0) && !row.compared);
    let mut missing = Vec::new();
    for (list, what) in [
        (&away, "cannot be reached"),
        (&without, "no replica"),
        (&elsewhere, "not in this epoch yet"),
        (&alone, "not seen at the same position as another replica, because of ongoing writes"),
    ] {
        if !list.is_empty() {
            missing.push(format!("{}: {what}", nodes(list)));
        }
    }
    let (equal, why) = match &samples.differ {
        Some((_, _, why)) => (Some(false), Some(why.clone())),
        None if missing.is_empty() => (Some(true), None),
        None => (None, Some(missing.join("; "))),
    };
    Compared { members: rows, equal, why }
}

/// A table of the members.
pub(crate) fn members_table(members: &[MemberRow]) -> String {
    let dash = || "–".to_owned();
    let rows = members.iter().map(|m| {
        let state = match (m.reachable, m.epoch, m.equal) {
            (false, ..) => "✗ unreachable",
            (true, None, _) => "no replica",
            (true, _, Some(true)) => "equal",
            (true, _, Some(false)) => "✗ differs",
            (true, _, None) => "not compared",
        };
        vec![
            m.node.to_string(),
            m.mode.map_or_else(dash, word),
            m.epoch.map_or_else(dash, |e| e.to_string()),
            m.keys.map_or_else(dash, count),
            m.position.map_or_else(dash, count),
            m.digest.as_ref().map_or_else(dash, |d| d[..8].to_owned()),
            state.into(),
        ]
    });
    let mut text = table(&[">NODE", "MODE", ">EPOCH", ">KEYS", ">POSITION", "DIGEST", ""], rows);
    let mut digests = members.iter().filter(|m| m.equal == Some(true)).map(|m| &m.digest);
    if let Some(first) = digests.next()
        && digests.any(|digest| digest != first)
    {
        text += "clients are writing: replicas were compared at equal positions, \
                 and the table shows their latest state\n";
    }
    text
}

/// The JSON document of `duet ns verify`.
#[derive(Debug, Serialize)]
struct Document<'a> {
    namespace: &'a str,
    mode: Mode,
    epoch: u32,
    verified: Option<bool>,
    why: Option<String>,
    #[serde(flatten, serialize_with = "duet_report::text::members_and_replicas")]
    members: Vec<MemberRow>,
    /// The size of keys and values, by member.
    bytes: BTreeMap<NodeId, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deep: Option<Deep>,
}

/// Runs `duet ns verify`.
pub(crate) async fn run(client: &Client, args: &Verify, printer: Printer) -> Result<Exit, Failure> {
    let name = &args.name;
    let info = client.admin().namespace(name.as_str()).await?;
    let compared = compare(client, name, args.within, args.within, info.epoch).await?;
    let deep = if args.deep { Some(deep::run(client, &info, &compared.members).await?) } else { None };
    let Compared { members, mut equal, mut why } = compared;
    if let Some(deep) = &deep {
        // The comparison of all records outweighs the digests, for the members that could be read.
        let whole = deep.left_out.is_empty();
        match (deep.differing, whole) {
            (0, true) if equal.is_none() => (equal, why) = (Some(true), None),
            (0, _) => {}
            (n, _) => (equal, why) = (Some(false), Some(format!("{} keys differ between the replicas", count(n)))),
        }
    }
    let counts::Counts { bytes, wrong } = counts::compare(client, &info, args.deep).await?;
    if wrong.is_some() && equal != Some(false) {
        equal = Some(false);
        why = wrong;
    }
    let mode = info.mode;
    let epoch = info.epoch.0;
    let document =
        Document { namespace: name.as_str(), mode, epoch, verified: equal, why: why.clone(), members, bytes, deep };
    printer.answer(&document, || {
        let mut text = format!("{name} is {mode}, in epoch {epoch}\n\n{}", members_table(&document.members));
        if let Some(deep) = &document.deep {
            text += &deep.render();
        }
        text + &match (equal, &why) {
            (Some(true), _) => format!("\nall {} {} have the same data\n", document.members.len(), label("replicas")),
            (Some(false), why) => {
                format!("\n✗ {}\n", why.as_deref().unwrap_or("the replicas do not have the same data"))
            }
            (None, why) => format!(
                "\nnot all replicas could be compared within {:.1} s: {}\n",
                args.within.as_secs_f64(),
                why.as_deref().unwrap_or("no answer")
            ),
        }
    })?;
    Ok(match equal {
        Some(true) => Exit::Done,
        Some(false) => Exit::Unhealthy,
        None => Exit::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use duet_proto::EventualStatus;
    use duet_report::samples::replica;

    use super::*;

    fn judged(samples: &Samples, seen: &[(u32, Option<&NamespaceStatus>)]) -> Compared {
        let replicas: Vec<_> = seen.iter().map(|(node, status)| (NodeId(*node), *status, status.is_some())).collect();
        judge(&replicas, samples, Epoch(1))
    }

    #[test]
    fn members_are_compared_through_points_that_they_share() {
        let mut samples = Samples::default();
        let [one, two, three] = [replica(1, 9, 5), replica(2, 8, 4), replica(3, 8, 4)];
        for (node, status) in [(1, &one), (2, &two), (3, &three)] {
            samples.add(NodeId(node), status);
        }
        let seen = [(1, Some(&one)), (2, Some(&two)), (3, Some(&three))];
        let compared = judged(&samples, &seen);
        assert_eq!(compared.equal, None);
        let why = compared.why.unwrap();
        assert!(why.starts_with("node 1: not seen at the same position"), "{why}");
        assert_eq!(compared.members.iter().map(|m| m.equal).collect::<Vec<_>>(), [None, Some(true), Some(true)]);
        // Later node 3 is where node 1 was before: that links all of them, though never all at
        // once.
        samples.add(NodeId(3), &replica(3, 9, 5));
        assert_eq!(judged(&samples, &seen).equal, Some(true));
        samples.add(NodeId(2), &replica(2, 9, 6));
        let compared = judged(&samples, &seen);
        assert_eq!(compared.equal, Some(false));
        assert!(compared.why.unwrap().contains("at position 9"));
        assert_eq!(
            compared.members.iter().map(|m| m.equal).collect::<Vec<_>>(),
            [Some(false), Some(false), Some(true)]
        );
    }

    #[test]
    fn an_eventual_member_is_compared_only_where_it_holds_nothing_beyond_its_frontier() {
        let member = |node, clean, digest| {
            let frontier = vec![(NodeId(1), Hlc(7))];
            let eventual = EventualStatus { whole: true, clean, frontier, ..EventualStatus::default() };
            NamespaceStatus { mode: Mode::Eventual, eventual: Some(eventual), ..replica(node, 0, digest) }
        };
        let one = member(1, true, 5);
        let two = member(2, false, 6);
        let mut samples = Samples::default();
        samples.add(NodeId(1), &one);
        samples.add(NodeId(2), &two);
        assert_eq!(judged(&samples, &[(1, Some(&one)), (2, Some(&two))]).equal, None);
        samples.add(NodeId(2), &member(2, true, 6));
        assert_eq!(judged(&samples, &[(1, Some(&one)), (2, Some(&two))]).equal, Some(false));
    }

    #[test]
    fn who_is_away_or_in_another_epoch_is_named() {
        let one = replica(1, 9, 5);
        let two = replica(2, 9, 5);
        let old = NamespaceStatus { epoch: Epoch(0), ..replica(3, 9, 5) };
        let mut samples = Samples::default();
        samples.add(NodeId(1), &one);
        samples.add(NodeId(2), &two);
        let compared = judged(&samples, &[(1, Some(&one)), (2, Some(&two)), (3, Some(&old)), (4, None)]);
        assert_eq!(compared.equal, None);
        assert_eq!(compared.why.as_deref(), Some("node 4: cannot be reached; node 3: not in this epoch yet"));
        assert!(!compared.members[2].compared);
        let table = members_table(&compared.members);
        assert!(table.contains("equal") && table.contains("not compared") && table.contains("✗ unreachable"));
    }
}
