//! `make bench NAME=large`: compares strong namespaces with etcd, with values of 4 and 64 KiB.

use anyhow::Result;
use duet_bench::{Load, Workload};
use duet_client::NewNamespace;

use crate::comparison::{Bound, Case, Etcd, Figure, Nodes, Of, Options, Samples, System};

const CLIENTS: u32 = 64;
/// The number of connections to etcd. An option sets those to Duet.
const CONNECTIONS: usize = 8;
const DUET: &str = "duet";
const ETCD: &str = "etcd";

/// A size of values, and the names of its loads.
struct Size {
    kib: usize,
    put: &'static str,
    get: &'static str,
}

const SIZES: [Size; 2] = [
    Size { kib: 4, put: "put of 4 KiB, 64 clients", get: "get of 4 KiB, 64 clients" },
    Size { kib: 64, put: "put of 64 KiB, 64 clients", get: "get of 64 KiB, 64 clients" },
];

pub(crate) async fn run(options: Options) -> Result<()> {
    let mut samples = Samples::default();
    let mut figures = Vec::new();
    for size in SIZES.iter().filter(|size| options.wants(size.put) || options.wants(size.get)) {
        measure(&options, &mut samples, size).await?;
        let figure = |case| Figure { case, of: Of::PerSecond, ours: DUET, theirs: ETCD, bound: Bound::AtLeast(1.0) };
        figures.extend([size.put, size.get].map(figure));
    }
    samples.conclude(&options, "large", &figures)
}

/// Measures one size in new clusters, because etcd keeps all earlier values.
async fn measure(options: &Options, samples: &mut Samples, size: &Size) -> Result<()> {
    let etcd = Etcd::start().await?;
    let mut nodes = Nodes::start(options.connections).await?;
    let processes = nodes.processes()?;
    let ours = nodes.namespace("bench", NewNamespace::strong()).await?;
    let theirs = etcd.connections(CONNECTIONS).await?;
    let systems = || {
        [
            System::new(DUET, ours.clone()).of_processes(processes.clone()),
            System::new(ETCD, theirs.clone()).of_processes(etcd.processes()),
        ]
    };

    // Both sizes have the same amount of data: 100 MB by default.
    let keys = options.keys.div_ceil(size.kib as u64);
    let load = |workload| Load { keys, value_size: size.kib << 10, ..options.load(workload, CLIENTS) };
    for system in systems() {
        system.fill(&load(Workload::Get)).await?;
    }

    let case = |name, workload| Case { name, sides: systems().map(|system| (system, load(workload))).into() };
    samples.take(options.rounds, &[case(size.put, Workload::Put), case(size.get, Workload::Get)]).await
}
