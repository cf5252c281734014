//! `make bench NAME=nats`: compares strong namespaces with the buckets of NATS KV, which also have a Raft group each.
//!
//! Each load gets new clusters, so that the idle groups of one load do not slow the next.

use anyhow::Result;
use duet_bench::{Duet, Load, Workload};
use duet_client::{Builder, Grant, Grantee, NewNamespace, Right};

use super::tenants;
use crate::comparison::{Bound, Bucket, BucketAddress, Case, Figure, Nats, Nodes, Of, Options, Samples, System};

const CLIENTS: u32 = 256;
const DUET: &str = "duet";
const NATS: &str = "nats";
const ACCOUNT: &str = "bench";
const QUIET: &str = "quiet";
const BUSY: &str = "busy";
const DUET_TENANTS: &str = "two tenants in Duet";
const NATS_TENANTS: &str = "two tenants in NATS";

struct Puts {
    name: &'static str,
    namespaces: u64,
    bound: Bound,
}

const PUTS: [Puts; 2] = [
    Puts { name: "put, one namespace", namespaces: 1, bound: Bound::AtLeast(2.0) },
    Puts { name: "put, 100 namespaces", namespaces: 100, bound: Bound::AtLeast(3.0) },
];

pub(crate) async fn run(options: Options) -> Result<()> {
    let mut samples = Samples::default();
    let mut figures = Vec::new();
    for puts in PUTS.iter().filter(|puts| options.wants(puts.name)) {
        measure_puts(&options, &mut samples, puts).await?;
        figures.push(Figure { case: puts.name, of: Of::PerSecond, ours: DUET, theirs: NATS, bound: puts.bound });
    }
    if options.wants(DUET_TENANTS) || options.wants(NATS_TENANTS) {
        measure_tenants(&options, &mut samples).await?;
        figures.extend([DUET_TENANTS, NATS_TENANTS].into_iter().flat_map(tenants::figures));
    }
    samples.conclude(&options, "nats", &figures)
}

async fn measure_puts(options: &Options, samples: &mut Samples, puts: &Puts) -> Result<()> {
    let mut nats = Nats::start(&[ACCOUNT])?;
    let nodes = Nodes::start(1).await?;
    let mut namespaces = Vec::new();
    let mut addresses = Vec::new();
    for number in 0..puts.namespaces {
        let name = format!("bench-{number:03}");
        namespaces.extend(nodes.namespace(&name, NewNamespace::strong()).await?);
        addresses.push(nats.create(ACCOUNT, &name).await?);
    }

    let buckets = Bucket::open_all(&addresses).await?;
    let load = Load { keys: options.keys.div_ceil(puts.namespaces), ..options.load(Workload::Put, CLIENTS) };
    let sides = vec![(System::new(DUET, namespaces), load.clone()), (System::new(NATS, buckets), load)];
    samples.take(options.rounds, &[Case { name: puts.name, sides }]).await
}

/// Runs the loads of `make bench NAME=tenants`. In NATS, each tenant has an account with one bucket.
async fn measure_tenants(options: &Options, samples: &mut Samples) -> Result<()> {
    let mut nats = Nats::start(&[QUIET, BUSY])?;
    let mut nodes = Nodes::start(1).await?;
    for tenant in [QUIET, BUSY] {
        nodes.admin()?.create_namespace(tenant, NewNamespace::strong()).await?;
        let grant = Grant::new(tenant, [Right::Read, Right::Write])?;
        nodes.admin()?.grant(Grantee::User(tenant.into()), grant).await?;
    }

    let opener = |client: Builder, name: &'static str| {
        async move || Ok(vec![Duet(client.clone().connect().await?.namespace(name)?)])
    };
    let quiet = opener(nodes.tenant(QUIET)?, QUIET);
    let busy = opener(nodes.tenant(BUSY)?, BUSY);
    let ours = tenants::case(options, DUET_TENANTS, quiet, busy).await?;

    let opener = |address: BucketAddress| async move || Bucket::open_all(std::slice::from_ref(&address)).await;
    let quiet = opener(nats.create(QUIET, QUIET).await?);
    let busy = opener(nats.create(BUSY, BUSY).await?);
    let theirs = tenants::case(options, NATS_TENANTS, quiet, busy).await?;

    samples.take(options.rounds, &[ours, theirs]).await
}
