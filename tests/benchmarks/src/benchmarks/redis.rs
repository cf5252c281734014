//! `make bench NAME=redis`: compares eventual namespaces, where one synced copy acknowledges a write,
//! with redis. The primary of redis syncs every write and has two replicas, with TLS and without. Counters and a
//! large set are compared with those of redis, and with Duet's own puts.

use anyhow::Result;
use duet_bench::{Load, Workload};
use duet_client::NewNamespace;

use crate::comparison::{Bound, Case, Counters, Figure, LargeSet, Nodes, Of, Options, Redis, Samples, System};

/// The number of connections to redis. An option sets those to Duet.
const CONNECTIONS: usize = 8;
const DUET: &str = "duet";
const DUET_PUT: &str = "duet put";
const PLAIN: &str = "redis";
const TLS: &str = "redis TLS";

const PUT_256: &str = "eventual put, 256 clients";
const GET_256: &str = "eventual get, 256 clients";
const PUT_1: &str = "eventual put, 1 client";
const COUNT_256: &str = "addition to counters, 256 clients";
const SET_256: &str = "addition to a large set, 256 clients";
const STRONG_SET: &str = "the same, strong";

pub(crate) async fn run(options: Options) -> Result<()> {
    let (plain, tls) = (Redis::start(false).await?, Redis::start(true).await?);
    let nodes = Nodes::start(options.connections).await?;
    let ours = nodes.namespace("bench", NewNamespace { copies: 1, ..NewNamespace::eventual() }).await?;
    let (plain, tls) = (plain.connections(CONNECTIONS).await?, tls.connections(CONNECTIONS).await?);
    let systems =
        || [System::new(DUET, ours.clone()), System::new(PLAIN, plain.clone()), System::new(TLS, tls.clone())];
    for system in systems() {
        system.fill(&options.load(Workload::Get, 1)).await?;
    }
    let cases = [(PUT_256, Workload::Put, 256), (GET_256, Workload::Get, 256), (PUT_1, Workload::Put, 1)];
    let cases = cases.map(|(name, workload, clients)| {
        let load = options.load(workload, clients);
        Case { name, sides: systems().map(|system| (system, load.clone())).into() }
    });
    let (mut cases, put) = (Vec::from(cases), options.load(Workload::Put, 256));
    let case = |name, systems: Vec<System>| Case {
        name,
        sides: systems.into_iter().map(|system| (system, put.clone())).collect(),
    };
    let typed = nodes.namespace("typed", NewNamespace { copies: 1, ..NewNamespace::eventual() }).await?;
    let counters = [
        System::new(DUET, typed.iter().cloned().map(Counters).collect()),
        System::new(PLAIN, plain.iter().cloned().map(Counters).collect()),
    ];
    for system in counters.iter().filter(|_| options.wants(COUNT_256)) {
        system.fill(&put).await?;
    }
    cases.push(case(COUNT_256, counters.into()));
    let members = Load { keys: options.records / 10, ..options.load(Workload::Get, 1) };
    if options.wants(SET_256) {
        let sets =
            [System::new(DUET, LargeSet::through(typed)), System::new(PLAIN, LargeSet::through(plain.clone()))];
        for set in &sets {
            set.fill(&members).await?;
        }
        cases.push(case(SET_256, sets.into_iter().chain([System::new(DUET_PUT, ours.clone())]).collect()));
    }
    if options.wants(STRONG_SET) {
        let set = System::new(DUET, LargeSet::through(nodes.namespace("strong-set", NewNamespace::strong()).await?));
        set.fill(&members).await?;
        cases.push(case(
            STRONG_SET,
            vec![set, System::new(DUET_PUT, nodes.namespace("strong", NewNamespace::strong()).await?)],
        ));
    }
    cases.retain(|case| options.wants(case.name));
    let mut samples = Samples::default();
    samples.take(options.rounds, &cases).await?;
    let figure = |case, of, theirs, bound| Figure { case, of, ours: DUET, theirs, bound };
    let mut figures = vec![
        figure(PUT_256, Of::PerSecond, PLAIN, Bound::AtLeast(1.0)),
        figure(PUT_256, Of::PerSecond, TLS, Bound::AtLeast(1.5)),
        figure(GET_256, Of::PerSecond, TLS, Bound::AtLeast(3.0)),
        figure(PUT_1, Of::P50, PLAIN, Bound::AtMost(1.3)),
        figure(COUNT_256, Of::PerSecond, PLAIN, Bound::AtLeast(0.5)),
        figure(SET_256, Of::PerSecond, PLAIN, Bound::AtLeast(0.5)),
        figure(SET_256, Of::PerSecond, DUET_PUT, Bound::AtLeast(0.9)),
        figure(STRONG_SET, Of::PerSecond, DUET_PUT, Bound::AtLeast(0.9)),
    ];
    figures.retain(|figure| options.wants(figure.case));
    samples.conclude(&options, "redis", &figures)
}
