//! The load of the last hour: its samples, and the part of them that one user may see.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use duet_proto::{NamespaceId, NodeId};
use duet_report::traffic::Traffic;
use serde::Serialize;

/// The time between two samples, and the time for which a sample is kept.
pub(crate) const STEP_MS: u64 = 10_000;
const KEPT_MS: u64 = 3_600_000;
const SAMPLES: usize = (KEPT_MS / STEP_MS) as usize;
/// The most rows of a sample. A namespace has one row for each node that has answered requests for it.
const ROWS: usize = 1000;

const _: () = assert!(SAMPLES * ROWS * size_of::<Row>() <= 12_000_000, "docs/console.md promises this bound");

/// The samples of the last hour, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Load(VecDeque<Sample>);

/// The requests between two times, which are in milliseconds since 1970.
#[derive(Debug)]
struct Sample {
    from_ms: u64,
    to_ms: u64,
    /// The sum of each node that has answered at both times.
    nodes: Box<[(NodeId, Rates)]>,
    /// The busiest namespaces. Idle namespaces have no rows.
    rows: Box<[Row]>,
    /// Whether all namespaces with requests have their rows.
    is_complete: bool,
}

type Row = (NamespaceId, NodeId, Rates);

/// Requests per second, and their latency. A sum has the highest latency of its parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Rates {
    reads: f32,
    writes: f32,
    errors: f32,
    p50_us: u32,
    p99_us: u32,
}

/// A point of a chart.
#[derive(Debug, Serialize)]
pub(crate) struct Point {
    from_ms: u64,
    to_ms: u64,
    #[serde(flatten)]
    rates: Rates,
}

impl Load {
    /// Adds a sample with the traffic of each node that has answered.
    pub(crate) fn add(&mut self, from_ms: u64, to_ms: u64, traffic: BTreeMap<NodeId, Vec<(NamespaceId, Traffic)>>) {
        let (mut by_namespace, mut nodes) = (BTreeMap::<_, (f64, Vec<Row>)>::new(), Vec::new());
        for (node, namespaces) in traffic {
            nodes.push((node, sum(namespaces.iter().map(|(_, traffic)| Rates::of(traffic)))));
            for (id, traffic) in namespaces.iter().filter(|(_, traffic)| traffic.per_second > 0.0) {
                let (requests, rows) = by_namespace.entry(*id).or_default();
                *requests += traffic.per_second;
                rows.push((*id, node, Rates::of(traffic)));
            }
        }
        let mut busiest = Vec::from_iter(by_namespace.into_values());
        busiest.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        let mut rows = Vec::new();
        let mut is_complete = true;
        for (_, more) in busiest {
            is_complete &= rows.len() + more.len() <= ROWS;
            if is_complete {
                rows.extend(more);
            }
        }
        // If the clock was set back, later samples would overlap the new one.
        self.0.retain(|sample| sample.to_ms <= from_ms && sample.to_ms + KEPT_MS > to_ms);
        if self.0.len() == SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(Sample { from_ms, to_ms, nodes: nodes.into(), rows: rows.into(), is_complete });
    }

    /// Returns the load of some namespaces on one node; `None` selects all. A time whose load is unknown has no point.
    pub(crate) fn points(&self, namespaces: Option<&BTreeSet<NamespaceId>>, node: Option<NodeId>) -> Vec<Point> {
        let is_selected = |id: &NodeId| node.is_none_or(|node| node == *id);
        let point = |sample: &Sample| {
            let mut nodes = sample.nodes.iter().filter(|(id, _)| is_selected(id)).peekable();
            nodes.peek()?;
            let rates = match namespaces {
                None => sum(nodes.map(|(_, rates)| *rates)),
                Some(namespaces) => {
                    let rows = || sample.rows.iter().filter(|(id, ..)| namespaces.contains(id));
                    if !sample.is_complete && BTreeSet::from_iter(rows().map(|(id, ..)| *id)) != *namespaces {
                        return None;
                    }
                    sum(rows().filter(|(_, id, _)| is_selected(id)).map(|(.., rates)| *rates))
                }
            };
            Some(Point { from_ms: sample.from_ms, to_ms: sample.to_ms, rates })
        };
        self.0.iter().filter_map(point).collect()
    }
}

impl Rates {
    fn of(traffic: &Traffic) -> Rates {
        Rates {
            reads: (traffic.per_second - traffic.written_per_second - traffic.refused_per_second).max(0.0) as f32,
            writes: traffic.written_per_second as f32,
            errors: traffic.refused_per_second as f32,
            p50_us: traffic.p50_us.unwrap_or(0) as u32,
            p99_us: traffic.p99_us.unwrap_or(0) as u32,
        }
    }
}

fn sum(parts: impl Iterator<Item = Rates>) -> Rates {
    parts.fold(Rates::default(), |sum, part| Rates {
        reads: sum.reads + part.reads,
        writes: sum.writes + part.writes,
        errors: sum.errors + part.errors,
        p50_us: sum.p50_us.max(part.p50_us),
        p99_us: sum.p99_us.max(part.p99_us),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a sample in which namespace N has N reads per second on each of the nodes.
    fn add(load: &mut Load, step: u64, nodes: &[u32], namespaces: u16) {
        let traffic = |id: u16| (NamespaceId(id.into()), Traffic { per_second: id.into(), ..Traffic::default() });
        let all = nodes.iter().map(|node| (NodeId(*node), (1..=namespaces).map(traffic).collect()));
        load.add(step * STEP_MS, (step + 1) * STEP_MS, all.collect());
    }

    fn reads(load: &Load, namespaces: Option<&[u16]>, node: Option<u32>) -> Vec<f32> {
        let namespaces = namespaces.map(|ids| ids.iter().map(|id| NamespaceId((*id).into())).collect());
        load.points(namespaces.as_ref(), node.map(NodeId)).iter().map(|point| point.rates.reads).collect()
    }

    #[test]
    fn a_user_gets_only_the_selected_load_and_a_silent_node_has_a_gap() {
        let mut load = Load::default();
        add(&mut load, 0, &[1, 2], 3);
        add(&mut load, 1, &[1], 3);
        add(&mut load, 2, &[], 3);
        assert_eq!(reads(&load, None, None), [12.0, 6.0]);
        assert_eq!(reads(&load, Some(&[1, 3]), None), [8.0, 4.0]);
        assert_eq!(reads(&load, Some(&[3]), Some(2)), [3.0]);
        assert_eq!(reads(&load, Some(&[9]), None), [0.0, 0.0], "an idle namespace");
    }

    #[test]
    fn of_many_namespaces_the_busiest_are_kept_and_the_others_have_a_gap() {
        let mut load = Load::default();
        add(&mut load, 0, &[1, 2, 3], 10_000);
        assert_eq!(load.0[0].rows.len(), 999);
        assert_eq!(reads(&load, Some(&[10_000]), None), [30_000.0]);
        assert!(reads(&load, Some(&[1, 10_000]), None).is_empty());
        assert!(reads(&load, None, Some(1))[0] > 49e6, "the sum of a node has all namespaces");
    }

    #[test]
    fn only_the_last_hour_is_kept() {
        let mut load = Load::default();
        (0..500).for_each(|step| add(&mut load, step, &[1], 1));
        assert_eq!((load.0.len(), load.0[0].from_ms), (SAMPLES, 140 * STEP_MS));
        add(&mut load, 150, &[1], 1);
        assert_eq!(load.0.len(), 11, "the clock was set back");
        add(&mut load, 1000, &[1], 1);
        assert_eq!(load.0.len(), 1);
    }
}
