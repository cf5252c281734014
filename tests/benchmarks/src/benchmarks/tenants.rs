//! `make bench NAME=tenants`: measures the latency of a quiet tenant and the rate of one that sends all it can, each alone and
//! beside the other. In Duet, each has a namespace. In etcd, they share the one that it has.

use anyhow::Result;
use duet_bench::{Duet, Load, Target, Workload};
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
const BUSY_ALONE: &str = "busy";
const BUSY_BESIDE: &str = "busy+400/s";
const BUSY_BESIDE_ONE: &str = "busy+1/s";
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
    let api = |urls: &[String], connections| {
        let urls = urls.to_vec();
        async move || Connection::open_all(&urls, connections).await
    };
    let own = |client: duet_client::Builder, name: &'static str| {
        async move || Ok(vec![Duet(client.clone().connect().await?.namespace(name)?)])
    };
    let (mut cases, urls) = (Vec::new(), nodes.urls());
    for mode in 0..2 {
        let (quiet, busy) =
            (own(nodes.tenant("quiet")?, NAMESPACES[2 * mode]), own(nodes.tenant("busy")?, NAMESPACES[2 * mode + 1]));
        cases.push(case(&options, OWN[mode], quiet, busy).await?);
        let (quiet, busy) = (api(&urls[6 * mode..][..3], 3), api(&urls[6 * mode + 3..][..3], CONNECTIONS));
        cases.push(case(&options, API[mode], quiet, busy).await?);
    }
    let etcd = if options.wants(ETCD) { Some(Etcd::start().await?) } else { None };
    if let Some(etcd) = &etcd {
        cases.push(case(&options, ETCD, api(etcd.urls(), 3), api(etcd.urls(), CONNECTIONS)).await?);
    }
    cases.retain(|case| options.wants(case.name));
    let mut samples = Samples::default();
    samples.take(options.rounds, &cases).await?;
    samples.conclude(&options, "tenants", &Vec::from_iter(cases.iter().flat_map(|case| figures(case.name))))
}

/// Returns the figures of two tenants.
pub(super) fn figures(case: &'static str) -> [Figure; 3] {
    [
        Figure { case, of: Of::P99, ours: BESIDE, theirs: ALONE, bound: Bound::MillisMore(10.0) },
        Figure { case, of: Of::PerSecond, ours: BUSY_BESIDE, theirs: BUSY_ALONE, bound: Bound::AtLeast(0.7) },
        Figure { case, of: Of::PerSecond, ours: BUSY_BESIDE_ONE, theirs: BUSY_ALONE, bound: Bound::AtLeast(0.95) },
    ]
}

/// Returns the measurements of two tenants. Each function opens the connections of one.
pub(super) async fn case<T: Target, Open>(
    options: &Options,
    name: &'static str,
    open_quiet: Open,
    open_busy: Open,
) -> Result<Case>
where
    Open: AsyncFn() -> Result<Vec<T>> + Clone + Send + 'static,
{
    let flood = options.load(Workload::Put, FLOOD);
    let steady = Load { rate: Some(RATE), keys: 1000, ..options.load(Workload::Mixed, QUIET) };
    let rare = Load { rate: Some(1), keys: 1000, ..options.load(Workload::Get, 1) };
    let (quiet, busy) = (open_quiet().await?, open_busy().await?);
    let (quiet, busy) = (|| System::new(ALONE, quiet.clone()), || System::new(BUSY_ALONE, busy.clone()));
    let sides = vec![
        (quiet(), steady.clone()),
        (quiet().beside(BESIDE, flood.clone(), open_busy), steady.clone()),
        (busy().beside(BUSY_BESIDE, steady, open_quiet.clone()), flood.clone()),
        (busy(), flood.clone()),
        (busy().beside(BUSY_BESIDE_ONE, rare, open_quiet), flood),
    ];
    Ok(Case { name, sides })
}
