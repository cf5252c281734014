//! `make bench NAME=kubernetes`: compares Duet with etcd as the store of a real kube-apiserver, with the load of 5,000 nodes.
//!
//! The API server needs more processor time than either store. So the rates differ little, and the figures include the
//! processor time of the stores.

use anyhow::{Result, ensure};
use duet_bench::{Load, Workload};

use crate::comparison::{ApiServer, Bound, Case, Etcd, Figure, Nodes, Of, Options, Samples, System};

const CLIENTS: u32 = 64;
/// The watchers of single objects, and the controllers that watch all.
const WATCHERS: u64 = 200;
const CONTROLLERS: usize = 2;
/// Each of 5,000 kubelets renews its lease every ten seconds.
const STEADY_RATE: u64 = 500;
const PAGE: u32 = 500;

const DUET: &str = "duet";
const ETCD: &str = "etcd";
const WRITES: &str = "writes, 64 clients";
const STEADY: &str = "500 writes a second";
const LIST: &str = "list of events in pages of 500";

pub(crate) async fn run(options: Options) -> Result<()> {
    let (etcd, mut duet) = (Etcd::start().await?, Nodes::start_for_etcd("kube", "").await?);
    duet.namespace_for_etcd("kube").await?;
    let writes = Load { keys: options.keys.div_ceil(20), ..options.load(Workload::Put, CLIENTS) };
    let steady = Load { rate: Some(if options.short { STEADY_RATE / 5 } else { STEADY_RATE }), ..writes.clone() };
    let list = Load { scan_entries: PAGE, ..options.load(Workload::Scan, 1) };
    let (mut servers, mut sides) = (Vec::new(), Vec::new());
    for (name, urls, processes) in
        [(DUET, duet.urls(), duet.processes()?), (ETCD, etcd.urls().to_vec(), etcd.processes())]
    {
        let mut server = ApiServer::start(&urls).await?;
        let clients = server.clients(CLIENTS, writes.keys).await?;
        System::new(name, clients.clone()).fill(&writes).await?;
        server.watch(WATCHERS, CONTROLLERS).await?;
        servers.push((name, server));
        sides.push(move || System::new(name, clients.clone()).of_processes(processes.clone()));
    }
    let cases = [(WRITES, writes), (STEADY, steady), (LIST, list)]
        .map(|(name, load)| Case { name, sides: sides.iter().map(|system| (system(), load.clone())).collect() });
    let mut samples = Samples::default();
    samples.take(options.rounds, &cases).await?;
    for (name, server) in &mut servers {
        let (changes, ended) = server.watched();
        println!("{name}: the watchers have got {changes} changes, and the API server has ended {ended} of them");
        ensure!(changes > 0, "the watchers of {name} have got nothing");
    }
    let figure = |case, of, bound| Figure { case, of, ours: DUET, theirs: ETCD, bound };
    let costs =
        [(WRITES, Of::Processor), (STEADY, Of::P99), (STEADY, Of::Processor), (LIST, Of::P50), (LIST, Of::Processor)];
    let mut figures = vec![figure(WRITES, Of::PerSecond, Bound::AtLeast(1.0))];
    figures.extend(costs.map(|(case, of)| figure(case, of, Bound::AtMost(1.0))));
    samples.conclude(&options, "kubernetes", &figures)
}
