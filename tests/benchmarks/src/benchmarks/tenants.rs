//! `make bench-tenants`: measures the latency of a quiet tenant alone, and beside one that sends all it can. In Duet, each has
//! a namespace. In etcd, they share the one that it has.

use anyhow::Result;
use duet_bench::{Duet, Load, Workload};
use duet_client::{Grant, Grantee, NewNamespace, Retention, Right};

use crate::comparison::{Bound, Case, Connection, Etcd, Figure, Nodes, Of, Options, Samples, System};

/// The clients and the connections of the busy tenant.
const FLOOD: u32 = 512;
const CONNECTIONS: usize = 8;
/// The clients of the quiet tenant, and their requests per second. Half of them are reads. With fewer clients, a slow
/// store would fall behind the rate, and the backlog would count as its latency.
const QUIET: u32 = 32;
const RATE: u64 = 400;

const ALONE: &str = "alone";
const BESIDE: &str = "beside";
const NAMESPACES: [&str; 4] = ["quiet.strong", "busy.strong", "quiet.eventual", "busy.eventual"];
const OWN: [&str; 2] = ["strong, Duet's protocol", "eventual, Duet's protocol"];
const API: [&str; 2] = ["strong, etcd's API", "eventual, etcd's API"];
const ETCD: &str = "etcd itself";

pub(crate) async fn run(options: Options) -> Result<()> {
    let mut nodes = Nodes::start_for_tenants(&NAMESPACES).await?;
    for name in NAMESPACES {
        let new = if name.ends_with("strong") { NewNamespace::strong() } else { NewNamespace::eventual() };
        nodes.admin()?.create_namespace(name, new).await?;
        nodes.admin()?.set_history(name, Some(Retention::Millis(600_000))).await?;
    }
    for team in ["quiet", "busy"] {
        let grant = Grant::new(format!("{team}.*"), [Right::Read, Right::Write])?;
        nodes.admin()?.grant(Grantee::User(team.into()), grant).await?;
    }
    let flood = options.load(Workload::Put, FLOOD);
    let quiet = Load { rate: Some(RATE), keys: 1000, ..options.load(Workload::Mixed, QUIET) };
    let case = |name, [alone, beside]: [System; 2]| Case {
        name,
        sides: vec![(alone, quiet.clone()), (beside, quiet.clone())],
    };
    let through_api = async |quiet_urls: &[String], busy_urls: &[String]| {
        let (connections, urls) = (Connection::open_all(quiet_urls, 3).await?, busy_urls.to_vec());
        let open = async move || Connection::open_all(&urls, CONNECTIONS).await;
        anyhow::Ok([
            System::new(ALONE, connections.clone()),
            System::new(ALONE, connections).beside(BESIDE, flood.clone(), open),
        ])
    };
    let (mut cases, urls) = (Vec::new(), nodes.urls());
    for mode in 0..2 {
        let target = vec![Duet(nodes.tenant("quiet")?.connect().await?.namespace(NAMESPACES[2 * mode])?)];
        let busy = nodes.tenant("busy")?;
        let open = async move || Ok(vec![Duet(busy.clone().connect().await?.namespace(NAMESPACES[2 * mode + 1])?)]);
        cases.push(case(
            OWN[mode],
            [System::new(ALONE, target.clone()), System::new(ALONE, target).beside(BESIDE, flood.clone(), open)],
        ));
        cases.push(case(API[mode], through_api(&urls[6 * mode..][..3], &urls[6 * mode + 3..][..3]).await?));
    }
    let etcd = if options.wants(ETCD) { Some(Etcd::start().await?) } else { None };
    if let Some(etcd) = &etcd {
        cases.push(case(ETCD, through_api(etcd.urls(), etcd.urls()).await?));
    }
    cases.retain(|case| options.wants(case.name));
    let mut samples = Samples::default();
    samples.take(options.rounds, &cases).await?;
    let figure =
        |case: &Case| Figure { case: case.name, of: Of::P99, ours: BESIDE, theirs: ALONE, bound: Bound::AtMost(2.0) };
    samples.conclude(&options, "tenants", &Vec::from_iter(cases.iter().map(figure)))
}
