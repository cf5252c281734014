//! `make bench NAME=scale`: compares large and small clusters of Duet.
//!
//! It compares ten million records with a hundred thousand, in clusters of their own, because a
//! node keeps all namespaces in one store. It also compares writes to a hundred namespaces with
//! writes to one in the same cluster. Both are measured in both modes.

use anyhow::Result;
use duet_bench::{Duet, Load, Workload};
use duet_client::{Mode, NewNamespace};

use crate::comparison::{Bound, Case, Figure, Nodes, Of, Options, Samples, System};

/// The number of namespaces that are written at the same time.
const NAMESPACES: usize = 100;
/// The number of clients.
const CLIENTS: u32 = 256;
const LARGE: &str = "large";
const SMALL: &str = "small";
const MANY: &str = "many";
const ONE: &str = "one";

/// The names of the loads in one mode.
struct Names {
    put: &'static str,
    get: &'static str,
    namespaces: &'static str,
}

const STRONG: Names = Names {
    put: "strong put, by records",
    get: "linearizable get, by records",
    namespaces: "strong put, by namespaces",
};
const EVENTUAL: Names = Names {
    put: "eventual put, by records",
    get: "eventual get, by records",
    namespaces: "eventual put, by namespaces",
};

pub(crate) async fn run(options: Options) -> Result<()> {
    let mut samples = Samples::default();
    let mut figures = Vec::new();
    for (mode, names) in [(Mode::Strong, STRONG), (Mode::Eventual, EVENTUAL)] {
        let new = NewNamespace { mode, ..NewNamespace::strong() };
        if options.wants(names.put) || options.wants(names.get) {
            records(&options, &mut samples, &names, &new).await?;
        }
        if options.wants(names.namespaces) {
            namespaces(&options, &mut samples, &names, &new).await?;
        }
        let figure = |case, ours, theirs, bound| Figure { case, of: Of::PerSecond, ours, theirs, bound };
        figures.extend([
            figure(names.put, LARGE, SMALL, Bound::AtLeast(0.7)),
            figure(names.get, LARGE, SMALL, Bound::AtLeast(0.8)),
            figure(names.namespaces, MANY, ONE, Bound::AtLeast(0.9)),
        ]);
    }
    figures.retain(|figure| options.wants(figure.case));
    samples.conclude(&options, "scale", &figures)
}

/// Compares two clusters with different numbers of records.
async fn records(options: &Options, samples: &mut Samples, names: &Names, new: &NewNamespace) -> Result<()> {
    let (large, small) = (Nodes::start(options.connections).await?, Nodes::start(options.connections).await?);
    let mut sides = Vec::new();
    for (name, nodes, keys) in [(LARGE, &large, options.records), (SMALL, &small, options.keys)] {
        let load = |workload| Load { keys, ..options.load(workload, CLIENTS) };
        let targets = nodes.namespace("bench", new.clone()).await?;
        System::new(name, targets.clone()).fill(&load(Workload::Get)).await?;
        sides.push((name, targets, load(Workload::Put), load(Workload::Get)));
    }
    let side = |(name, targets, put, get): &(&'static str, Vec<Duet>, Load, Load), workload| {
        let load = if workload == Workload::Put { put } else { get };
        (System::new(name, targets.clone()), load.clone())
    };
    let case = |name, workload| Case { name, sides: sides.iter().map(|one| side(one, workload)).collect() };
    samples.take(options.rounds, &[case(names.put, Workload::Put), case(names.get, Workload::Get)]).await
}

/// Compares the same load on many namespaces and on one, in the same cluster and with the same
/// number of keys.
async fn namespaces(options: &Options, samples: &mut Samples, names: &Names, new: &NewNamespace) -> Result<()> {
    let nodes = Nodes::start(options.connections).await?;
    let mut targets = Vec::new();
    for number in 0..NAMESPACES {
        let opened = nodes.namespace(&format!("bench-{number:03}"), new.clone()).await?;
        // Each namespace uses one connection, in turns. With all connections, there would be more
        // handles than clients.
        targets.extend(opened.into_iter().cycle().nth(number));
    }
    let one = nodes.namespace("bench", new.clone()).await?;
    let load = options.load(Workload::Put, CLIENTS);
    let spread = Load { keys: (load.keys / NAMESPACES as u64).max(1), ..load.clone() };
    let sides = vec![(System::new(MANY, targets), spread), (System::new(ONE, one), load)];
    samples.take(options.rounds, &[Case { name: names.namespaces, sides }]).await
}
