//! `make bench NAME=etcd-api`: compares etcd's API of Duet with etcd, on three nodes each, through the same
//! client and under the same load. Puts and ranges also run over one connection to the leader, which is etcd's better
//! setup.

use anyhow::Result;
use duet_bench::{Load, Workload};

use crate::comparison::{
    Bound, Case, Connection, Etcd, Figure, Nodes, Objects, Of, Options, Samples, System, Watched, idle,
};

/// The number of connections to all members, which the clients share.
const CONNECTIONS: usize = 8;
/// The number of watchers.
const WATCHERS: usize = 100;
/// Watched writes per second, and the number of clients that write them.
const WATCHED_RATE: u64 = 50;
const WRITERS: u32 = 8;
/// Objects that are listed, their size in bytes, and the size of a page.
const OBJECTS: u64 = 30_000;
const OBJECT_BYTES: usize = 2_048;
const PAGE: u32 = 500;

const DUET: &str = "duet";
const ETCD: &str = "etcd";
const NAMESPACE: &str = "bench";

const PUT: &str = "put, 256 clients";
const GET: &str = "linearizable range, 256 clients";
const PUT_AT_LEADER: &str = "put, one connection to the leader";
const GET_AT_LEADER: &str = "range, one connection to the leader";
const WATCH: &str = "write until 100 watchers have it";
const LIST: &str = "list in pages of 500";
const IDLE: &str = "idle namespaces";

pub(crate) async fn run(options: Options) -> Result<()> {
    if [PUT, GET, PUT_AT_LEADER, GET_AT_LEADER, WATCH, LIST].iter().any(|name| options.wants(name)) {
        beside_etcd(&options).await?;
    }
    if options.wants(IDLE) { idle(&options).await } else { Ok(()) }
}

async fn beside_etcd(options: &Options) -> Result<()> {
    let etcd = Etcd::start().await?;
    let nodes = Nodes::start_for_etcd(NAMESPACE, "").await?;
    nodes.namespace_for_etcd(NAMESPACE).await?;
    let mut sides = Vec::new();
    for (name, urls) in [(DUET, nodes.urls()), (ETCD, etcd.urls().to_vec())] {
        sides.push((name, Connection::open_all(&urls, CONNECTIONS).await?));
    }
    let duet_leader = nodes.urls().swap_remove(nodes.leader(NAMESPACE).await?);
    let sides_at_leader =
        vec![(DUET, Connection::open_all(&[duet_leader], 1).await?), (ETCD, etcd.connections(1).await?)];

    let objects = if options.short { OBJECTS / 10 } else { OBJECTS };
    let simple = |workload| options.load(workload, 256);
    let watched = Load { rate: Some(WATCHED_RATE), ..options.load(Workload::Put, WRITERS) };
    let scan = options.load(Workload::Scan, 1);
    // One list can take seconds, and only whole ones count.
    let listed =
        Load { keys: objects, value_size: OBJECT_BYTES, scan_entries: PAGE, duration: 4 * scan.duration, ..scan };
    let mut cases = Vec::new();
    for (name, load, sides) in [
        (PUT, simple(Workload::Put), &sides),
        (GET, simple(Workload::Get), &sides),
        (PUT_AT_LEADER, simple(Workload::Put), &sides_at_leader),
        (GET_AT_LEADER, simple(Workload::Get), &sides_at_leader),
        (WATCH, watched, &sides),
        (LIST, listed, &sides),
    ] {
        if !options.wants(name) {
            continue;
        }
        let mut systems = Vec::new();
        for (side, connections) in sides {
            let connections = connections.clone();
            let system = match name {
                WATCH => System::opened(side, move || Watched::open(connections.clone(), WATCHERS)),
                LIST => System::new(side, connections.into_iter().map(Objects).collect()),
                _ => System::new(side, connections),
            };
            if [GET, GET_AT_LEADER, LIST].contains(&name) {
                system.fill(&load).await?;
            }
            systems.push((system, load.clone()));
        }
        cases.push(Case { name, sides: systems });
    }
    let mut samples = Samples::default();
    samples.take(options.rounds, &cases).await?;
    let figure = |case, of, bound| Figure { case, of, ours: DUET, theirs: ETCD, bound };
    let mut figures = vec![
        figure(PUT, Of::PerSecond, Bound::AtLeast(2.0)),
        figure(PUT, Of::P99, Bound::AtMost(0.5)),
        figure(GET, Of::PerSecond, Bound::AtLeast(3.0)),
        figure(PUT_AT_LEADER, Of::PerSecond, Bound::AtLeast(2.0)),
        figure(GET_AT_LEADER, Of::PerSecond, Bound::AtLeast(2.0)),
        figure(WATCH, Of::P99, Bound::AtMost(1.0)),
        figure(LIST, Of::P50, Bound::AtMost(1.0)),
    ];
    figures.retain(|figure| options.wants(figure.case));
    samples.conclude(options, "etcd-api", &figures)
}
