//! `make bench NAME=builds`: compares two builds of `duetd`. Each has a cluster, and both get their load from this program.
//!
//! The speed of a shared machine changes within seconds, by more than two builds differ. So both clusters are loaded at the same
//! time, and the figure is the processor time for a request.

use std::path::PathBuf;

use anyhow::Result;
use duet_bench::{
    Load,
    Workload::{Get, Put},
};
use duet_client::NewNamespace;

use super::http;
use crate::comparison::{
    Bound, Case, Connection, Counters, Figure, LargeSet, Nodes, Of, Options, Samples, SmallSets, System,
};

const THIS: &str = "this";
const OTHER: &str = "other";
const LARGE: &str = "put of 64 KiB, 64 clients";
/// Two clusters of one build differ by about this part.
const NOISE: f64 = 0.05;

pub(crate) async fn run(options: Options, other: PathBuf) -> Result<()> {
    let mut clusters = Vec::new();
    let mut cases = Vec::new();
    for (side, program) in [(THIS, None), (OTHER, Some(other.canonicalize()?))] {
        let mut nodes = Nodes::start_program(program.clone(), "etcd", "").await?;
        nodes.namespace_for_etcd("etcd").await?;
        let etcd = Connection::open_all(&nodes.urls(), 8).await?;
        let strong = nodes.namespace("strong", NewNamespace::strong()).await?;
        let large = nodes.namespace("large", NewNamespace::strong()).await?;
        // The default number of copies differs between releases.
        let one_copy = || NewNamespace { copies: 1, ..NewNamespace::eventual() };
        let eventual = nodes.namespace("eventual", one_copy()).await?;
        let typed = nodes.namespace("typed", one_copy()).await?;
        let counters = typed.iter().cloned().map(Counters).collect();
        let small_sets = typed.iter().cloned().map(SmallSets).collect();
        let loads = [
            ("strong put, 256 clients", System::new(side, strong.clone()), Put, 256),
            ("linearizable get, 256 clients", System::new(side, strong.clone()), Get, 256),
            ("strong put, 1 client", System::new(side, strong.clone()), Put, 1),
            ("linearizable get, 1 client", System::new(side, strong), Get, 1),
            (LARGE, System::new(side, large), Put, 64),
            ("etcd's put, 256 clients", System::new(side, etcd.clone()), Put, 256),
            ("etcd's range, 256 clients", System::new(side, etcd), Get, 256),
            ("eventual put, 256 clients", System::new(side, eventual.clone()), Put, 256),
            ("eventual get, 256 clients", System::new(side, eventual), Get, 256),
            ("addition to counters, 256 clients", System::new(side, counters), Put, 256),
            ("addition to small sets, 256 clients", System::new(side, small_sets), Put, 256),
            ("addition to a large set, 256 clients", System::new(side, LargeSet::through(typed)), Put, 256),
        ];
        for (name, system, workload, clients) in loads.into_iter().filter(|(name, ..)| options.wants(name)) {
            let system = system.of_processes(nodes.processes()?);
            let mut load = options.load(workload, clients);
            if name == LARGE {
                load = Load { keys: load.keys.div_ceil(64), value_size: 64 << 10, ..load };
            }
            system.fill(&load).await?;
            add_side(&mut cases, name, system, load);
        }
        clusters.push(nodes);

        let mut nodes = http::start_nodes(program).await?;
        let namespace = nodes.namespace("bench", NewNamespace::strong()).await?;
        System::new(side, namespace).fill(&options.load(Get, 256)).await?;
        for (name, workload) in [("HTTP put, 256 clients", Put), ("HTTP get, 256 clients", Get)] {
            if options.wants(name) {
                let system = http::clients(side, &nodes).of_processes(nodes.processes()?);
                add_side(&mut cases, name, system, options.load(workload, 256));
            }
        }
        clusters.push(nodes);
    }
    let mut samples = Samples::default();
    samples.take_together(options.rounds, &cases).await?;
    let bound = Bound::AtMost(1.0 + NOISE);
    let figure = |case: &Case| Figure { case: case.name, of: Of::Processor, ours: THIS, theirs: OTHER, bound };
    samples.conclude(&options, "builds", &Vec::from_iter(cases.iter().map(figure)))
}

fn add_side(cases: &mut Vec<Case>, name: &'static str, system: System, load: Load) {
    match cases.iter_mut().find(|case| case.name == name) {
        Some(case) => case.sides.push((system, load)),
        None => cases.push(Case { name, sides: vec![(system, load)] }),
    }
}
