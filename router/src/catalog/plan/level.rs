//! The feature level of the cluster: when it may rise, and which nodes prevent that.
//!
//! ```text
//!   every node's latest start reports a build that supports the next level, and no operator holds the cluster
//!     ─► raising: next      each node records on its disk that only such builds may open it, and reports that
//!     ─► level: next        nodes may use the features of this level
//! ```
//!
//! Without the first step, an operator could return to an old build at the last moment:
//!
//! ```text
//!   1, 2 and 3 support level 6 ─ 3 stops, to go back ─ level: 6 ─ 1 writes a new command
//!   3 starts with the old build and stops at the command, which it can neither read nor skip
//! ```
//!
//! A level that this build does not serve rises in one step, without these precautions. Otherwise a cluster with a lost node
//! would never serve again.

use duet_proto::{Boot, DiskId, Error, Level, NamespaceName, NodeBuild, NodeId, Process, UpgradeInfo};

use super::{Goal, Plan, counters, invalid};
use crate::catalog::{BuildRecord, ClusterLevel, Key, Secret, View};

/// Plans a node's report of its build and of the level on its disk. Returns `None` if the catalog
/// has the report already, or does not have this start of the node yet.
pub(crate) fn report_build(view: &View, me: NodeId, report: &BuildRecord) -> Option<Plan> {
    let registered = view.nodes.get(&me).is_some_and(|entry| entry.record.boot == report.process.boot);
    let entry = view.builds.get(&me);
    let known = entry.is_some_and(|entry| *entry.record == *report);
    (registered && !known).then(|| Plan::new(Goal::Done).replace(Key::Build(me), entry, report))
}

/// Returns whether the catalog has a start of a node that the disk of this process lacks, so that it will be refused.
/// Of its earlier starts, only the one with the catalog's number can tell that.
pub(crate) fn is_superseded(
    view: &View,
    node: NodeId,
    disk: DiskId,
    process: Process,
    earlier_starts: &[(Process, u64)],
) -> bool {
    let record = view.nodes.get(&node).map(|entry| &entry.record).filter(|record| record.disk == disk);
    record.is_some_and(|record| {
        let earlier = earlier_starts.iter().map(|(start, _)| *start).filter(|start| start.boot == record.boot);
        record.boot > process.boot || earlier.chain([process]).any(|start| refuse_copy(view, node, start).is_some())
    })
}

/// Returns why this process must end, if another process has reported the same start of this node.
/// Both run from copies of one disk, and each would lack the writes that the other acknowledges.
pub(crate) fn refuse_copy(view: &View, me: NodeId, process: Process) -> Option<String> {
    let other = view.builds.get(&me).map(|entry| entry.record.process)?;
    (other.boot == process.boot && other.word != process.word).then(|| {
        format!(
            "start {} of node {me} is another process already: this one runs from a copy of its disk, and lacks what the \
             node has stored since. {}",
            process.boot,
            super::advice::Advice::of(view).replace(me)
        )
    })
}

/// Adds the level and the secret to the plan that creates the catalog.
pub(crate) fn found_at(founding: Plan, level: Level, secret: &Secret) -> Plan {
    founding.put(Key::Level, &ClusterLevel { level, raising: None, held: false }).put(Key::Secret, secret)
}

/// Plans the step from any level that this build does not serve to the first one that it does. `secret` becomes that of the
/// cluster, unless it has one.
pub(crate) fn lift(view: &View, secret: &Secret) -> Option<Plan> {
    let now = view.cluster_level();
    if view.next.is_none() || now.level.is_served() || now.held {
        return None;
    }
    let after = ClusterLevel { level: Level::OLDEST_SERVED, raising: None, held: false };
    let plan = Plan::new(Goal::Done).replace(Key::Level, view.level.as_ref(), &after);
    Some(if view.secret.is_none() { plan.replace(Key::Secret, None, secret) } else { plan })
}

/// Plans the next step from a served level towards a higher one, if every node is ready for it.
pub(crate) fn advance(view: &View) -> Option<Plan> {
    let now = view.cluster_level();
    let next = now.raising.unwrap_or(now.level.next());
    if now.held || !now.level.is_served() {
        return None;
    }
    if !has_next(view, next) || blocked(view, next, now.raising.is_some()).next().is_some() {
        return None;
    }
    let after = match now.raising {
        None => ClusterLevel { raising: Some(next), ..now },
        Some(_) => ClusterLevel { level: next, raising: None, ..now },
    };
    // The plan depends on the reports of all nodes, and on there being no other node.
    let plan = Plan::new(Goal::Done)
        .replace(Key::Level, view.level.as_ref(), &after)
        .compare(Key::Next, Some(view.next.as_ref()?.stamp));
    Some(view.active().fold(plan, |plan, (node, entry)| {
        plan.compare(Key::Node(node), Some(entry.stamp))
            .compare(Key::Build(node), view.builds.get(&node).map(|entry| entry.stamp))
    }))
}

/// Plans to keep the cluster at its level, or to let it rise.
pub(super) fn set(view: &View, hold: bool) -> Result<Plan, Error> {
    counters(view)?;
    let now = view.cluster_level();
    if let Some(next) = now.raising.filter(|_| hold) {
        let why = format!("the cluster is being raised to feature level {next}, which cannot be taken back");
        return Err(invalid(why));
    }
    let plan = Plan::new(Goal::Level);
    if now.held == hold {
        return Ok(plan);
    }
    Ok(plan.replace(Key::Level, view.level.as_ref(), &ClusterLevel { held: hold, ..now }))
}

/// Returns the level, and the nodes that prevent a higher one, as operators see them.
pub(crate) fn info(view: &View) -> UpgradeInfo {
    let ClusterLevel { level, raising, held } = view.cluster_level();
    let next = raising.unwrap_or(level.next());
    let mut blocks: std::collections::BTreeMap<_, _> = blocked(view, next, raising.is_some()).collect();
    if !level.is_served() || !has_next(view, next) {
        blocks.clear();
    }
    let nodes = view.active().map(|(node, _)| {
        let build = current(view, node).map(|record| record.build.clone());
        NodeBuild { node, build, blocks: blocks.remove(&node) }
    });
    UpgradeInfo { level, raising, held, nodes: nodes.collect() }
}

/// Returns whether any node supports the level.
fn has_next(view: &View, next: Level) -> bool {
    view.active().any(|(node, _)| current(view, node).is_some_and(|record| record.build.supports(next)))
}

/// Returns the report of a node's latest start.
fn current(view: &View, node: NodeId) -> Option<&BuildRecord> {
    let boot = view.nodes.get(&node)?.record.boot;
    view.builds.get(&node).map(|entry| &*entry.record).filter(|record| record.process.boot == boot)
}

/// Returns the nodes that prevent a level, each with the reason.
fn blocked(view: &View, next: Level, raising: bool) -> impl Iterator<Item = (NodeId, String)> + '_ {
    let system = view.namespace(&NamespaceName::system()).map(|entry| &entry.record.members[..]);
    let missing = system.unwrap_or_default().iter().filter(|node| !view.nodes.contains_key(*node));
    let missing = missing.map(|node| (*node, "it has never started".to_owned()));
    let known = view.active().filter_map(move |(node, entry)| {
        let why = match current(view, node) {
            // The node has an id and no data yet. Its build is checked when it joins.
            _ if entry.record.boot == Boot(0) => return None,
            None => "its latest start has not reported its build yet".to_owned(),
            Some(record) if !record.build.supports(next) => format!("it runs {}", record.build),
            Some(record) if raising && record.ready < next => {
                "it has yet to note the new level on its disk; is it running?".to_owned()
            }
            Some(_) => return None,
        };
        Some((node, why))
    });
    missing.chain(known)
}

#[cfg(test)]
mod tests {
    use duet_proto::{Admin, Build};

    use super::*;
    use crate::catalog::{
        encode,
        plan::tests::{Store, nodes},
    };

    const LAST: Level = Level::OLDEST_SERVED;
    const NEXT: Level = Level(LAST.0 + 1);

    /// Returns a cluster of three nodes at a level. None of them has reported its build.
    fn at(level: Level) -> Store {
        let mut store = Store::founded();
        store.commit(&Plan::new(Goal::Done).put(Key::Level, &ClusterLevel { level, raising: None, held: false }));
        store
    }

    /// Starts a node with a build that supports `newest`, and with `ready` on its disk.
    fn start(store: &mut Store, node: u32, boot: u64, newest: Level, ready: Level) {
        store.register(node, boot);
        let build = Build { newest, ..Build::new("2") };
        let record = BuildRecord { process: Process { boot: Boot(boot), word: 0 }, build, ready };
        let plan = report_build(&store.view(), NodeId(node), &record).expect("it is news");
        assert!(store.commit(&plan));
        assert_eq!(report_build(&store.view(), NodeId(node), &record), None, "it is said once");
    }

    fn raise(store: &mut Store) -> UpgradeInfo {
        let plan = advance(&store.view()).expect("every node is ready");
        assert!(store.commit(&plan));
        info(&store.view())
    }

    /// Returns the nodes that prevent the next step.
    fn blocking(store: &Store) -> Vec<NodeId> {
        assert_eq!(advance(&store.view()), None);
        let blocks = |node: NodeBuild| node.blocks.is_some().then_some(node.node);
        info(&store.view()).nodes.into_iter().filter_map(blocks).collect()
    }

    #[test]
    fn the_level_rises_in_two_steps_once_every_node_supports_it() {
        let mut store = at(LAST);
        assert_eq!(blocking(&store), [], "no build knows a higher one");
        start(&mut store, 1, 2, NEXT, LAST);
        start(&mut store, 2, 2, NEXT, LAST);
        assert_eq!(blocking(&store), nodes(&[3]));
        start(&mut store, 3, 2, NEXT, LAST);
        let now = raise(&mut store);
        assert_eq!((now.level, now.raising), (LAST, Some(NEXT)));
        assert!(set(&store.view(), true).is_err(), "disks may say so already");

        // A node that goes back before its disk is ready keeps the cluster where it is.
        start(&mut store, 1, 3, NEXT, NEXT);
        start(&mut store, 2, 3, NEXT, NEXT);
        start(&mut store, 3, 3, LAST, LAST);
        assert_eq!(blocking(&store), nodes(&[3]));
        start(&mut store, 3, 4, NEXT, NEXT);
        let now = raise(&mut store);
        assert_eq!((now.level, now.raising), (NEXT, None));
        assert_eq!(blocking(&store), []);
    }

    #[test]
    fn a_start_with_an_old_build_makes_the_last_step_fail() {
        let mut store = at(LAST);
        (1..=3).for_each(|node| start(&mut store, node, 2, NEXT, NEXT));
        raise(&mut store);
        let last = advance(&store.view()).expect("every node is ready");
        store.register(2, 3);
        assert!(!store.commit(&last));
        assert_eq!(blocking(&store), nodes(&[2]));
    }

    #[test]
    fn only_a_start_that_its_disk_lacks_supersedes_a_process() {
        let mut store = at(LAST);
        start(&mut store, 1, 2, NEXT, LAST);
        let process = |(boot, word)| Process { boot: Boot(boot), word };
        let is_refused = |present, earlier: &[_]| {
            let earlier = Vec::from_iter(earlier.iter().map(|start| (process(*start), 0)));
            is_superseded(&store.view(), NodeId(1), DiskId(1), process(present), &earlier)
        };

        assert!(!is_refused((2, 0), &[(1, 7)]), "its greeting has taken longer than its registration");
        assert!(!is_refused((3, 9), &[(1, 7), (2, 0)]));
        assert!(is_refused((1, 7), &[]));
        assert!(is_refused((2, 8), &[(1, 7)]));
        assert!(is_refused((3, 9), &[(1, 7), (2, 8)]));
    }

    #[test]
    fn an_operator_holds_the_level() {
        let mut store = at(LAST);
        (1..=3).for_each(|node| start(&mut store, node, 2, NEXT, LAST));
        store.admin(&Admin::SetLevel { hold: true }).unwrap();
        assert_eq!(blocking(&store), []);
        store.admin(&Admin::SetLevel { hold: false }).unwrap();
        raise(&mut store);
    }

    #[test]
    fn an_old_level_rises_in_one_step_without_the_other_nodes_unless_it_is_held() {
        let secret = Secret::default();
        assert_eq!(lift(&View::default(), &secret), None, "there is no catalog yet");
        for level in (1..LAST.0).map(Level) {
            let mut store = at(level);
            store.admin(&Admin::SetLevel { hold: true }).unwrap();
            assert_eq!(lift(&store.view(), &secret), None);
            store.admin(&Admin::SetLevel { hold: false }).unwrap();
            assert_eq!(blocking(&store), []);

            let plan = lift(&store.view(), &secret).unwrap();
            assert!(store.commit(&plan));
            assert!(!store.commit(&plan), "another node has tried at the same time");
            assert_eq!(store.view().cluster_level().level, LAST);
            assert!(store.view().secret.is_some());
        }
    }

    #[test]
    fn the_bytes_of_the_entry_are_these() {
        let entry = encode(&ClusterLevel { level: Level(2), raising: Some(Level(3)), held: false });
        assert_eq!(&entry[..], [2, 2, 1, 3, 0]);
    }
}
