//! `make bench NAME=distant`: Duet beside etcd, each with three nodes over the same slow links. Duet has its default settings.
//! etcd gets a heartbeat for each round trip and an election timeout of ten, as its guide to tuning advises.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use duet_bench::{Load, Workload};
use duet_client::{Mode, NewNamespace, NodeId, Phase};
use tokio::time::sleep;

use crate::comparison::{Bound, Case, Distance, Etcd, Figure, Nodes, Of, Options, Samples, Sites, System};

/// The links, each with the names of its cases.
const LINKS: [(Distance, [&str; 3]); 2] = [
    (
        Distance { round_trip: Duration::from_millis(80), loss: 0.01, megabits: 100 },
        ["80 ms: 1 client", "80 ms: 256 clients", "80 ms: 16 clients, 100 kB"],
    ),
    (
        Distance { round_trip: Duration::from_millis(300), loss: 0.01, megabits: 10 },
        ["300 ms: 1 client", "300 ms: 256 clients", "300 ms: 16 clients, 100 kB"],
    ),
];
const DUET: &str = "duet";
const ETCD: &str = "etcd";

pub(crate) async fn run(options: Options) -> Result<()> {
    let (mut samples, mut figures) = (Samples::default(), Vec::new());
    for (distance, names) in LINKS.into_iter().filter(|(_, names)| options.wants(names[0])) {
        let sites = Sites::make(distance)?;
        let nodes = Nodes::start_as(1, sites.layout(), Vec::new()).await?;
        let etcd = Etcd::start_on(&sites.layout(), distance.round_trip).await?;
        let (ours, theirs) = (nodes.namespace("strong", NewNamespace::strong()).await?, etcd.connections(1).await?);
        ours[0].0.put("first", "1").await?;
        let loads = [(1, 256, Of::P50), (256, 256, Of::PerSecond), (16, 100_000, Of::PerSecond)];
        let before = (nodes.terms().await?, etcd.term().await?);
        // A backlog of large values must not delay the other cases, so each case has its rounds in a row.
        for (name, (clients, value_size, of)) in names.into_iter().zip(loads).take(if options.short { 2 } else { 3 })
        {
            let load = Load { value_size, ..options.load(Workload::Put, clients) };
            let sides =
                vec![(System::new(DUET, ours.clone()), load.clone()), (System::new(ETCD, theirs.clone()), load)];
            samples.take(options.rounds, &[Case { name, sides }]).await?;
            let bound = if of == Of::P50 { Bound::AtMost(1.1) } else { Bound::AtLeast(1.0) };
            figures.push(Figure { case: name, of, ours: DUET, theirs: ETCD, bound });
        }
        println!("elections: {} in Duet, {} in etcd", nodes.terms().await? - before.0, etcd.term().await? - before.1);
        drop(etcd);
        for mode in [Mode::Strong, Mode::Eventual] {
            let megabytes = if options.short { 1 } else { distance.megabits / 2 };
            println!("a copy of {megabytes} MB, {mode}: {:.1} MB/s", copy(&nodes, mode, megabytes).await?);
        }
    }
    samples.conclude(&options, "distant", &figures)
}

/// Gives a namespace a second member, and returns the megabytes per second from the request to the end of the change.
async fn copy(nodes: &Nodes, mode: Mode, megabytes: u64) -> Result<f64> {
    let (name, admin) = (format!("copy.{mode}"), nodes.admin()?);
    let targets =
        nodes.namespace(&name, NewNamespace { mode, members: vec![NodeId(1)], ..NewNamespace::strong() }).await?;
    duet_bench::fill(&Load { keys: 100 * megabytes, value_size: 10_000, ..Load::default() }, &targets).await?;
    let began = Instant::now();
    admin.set_members(&name, vec![NodeId(1), NodeId(2)]).await?;
    while admin.namespace(&name).await?.phase != Phase::Stable {
        ensure!(began.elapsed() < Duration::from_secs(600), "the copy of {name} does not end");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(megabytes as f64 / began.elapsed().as_secs_f64())
}
