//! The sites of the run. They sell in all namespaces, and follow the counter of the office.

use std::time::Duration;

use anyhow::{Result, ensure};
use duet_client::{Client, Consistency, KeyRange, Namespace};
use duet_kit::{Cluster, Host, Layout, PATIENCE};
use duet_proto::{ClusterName, Grant, Grantee, Right, Role};

use super::{
    insist,
    progress::Activity,
    testbed::{MEMORY_BYTES, NAMESPACES},
    typed::COUNTER,
    way::TIMEOUT,
};

/// The ids of the sites in partitions and samples.
pub(super) const SHOPS: [u32; 2] = [101, 102];
/// The site that is never killed.
pub(super) const SURVIVING_SHOP: u32 = SHOPS[0];
const PERIOD: Duration = Duration::from_millis(200);

pub(super) struct Shop {
    pub(super) name: String,
    /// Its only node has the id 1.
    pub(super) cluster: Cluster,
}

impl Shop {
    /// Gives a site its certificate and its grants, but does not start it.
    pub(super) async fn prepare(id: u32, centre: &mut Cluster, operator: &Client) -> Result<Shop> {
        let name = format!("shop-{id}");
        centre.certify_client(&name, Role::Site)?;
        let admin = operator.admin().timeout(PATIENCE);
        for namespace in NAMESPACES {
            let own = (KeyRange::prefix(format!("{name}/")), [Right::Read, Right::Write].into());
            for (range, rights) in [own, (KeyRange::key(COUNTER), [Right::Read].into())] {
                let grant = Grant { namespaces: namespace.parse()?, range, rights };
                insist("a site gets its grant", || admin.grant(Grantee::User(name.clone()), grant.clone())).await?;
            }
        }

        let settings = format!(
            "limits.memory_bytes = {MEMORY_BYTES}\ncentre = {{ addresses = {:?}, ca = {:?}, cert = {:?}, key = {:?} }}",
            centre.endpoints().join(","),
            centre.path("ca.pem"),
            centre.path(&format!("{name}.pem")),
            centre.path(&format!("{name}.key")),
        );
        let layout = Layout { hosts: vec![Host { settings, ..Host::local() }] };
        Ok(Shop { cluster: Cluster::prepare_as(&ClusterName::new(name.as_str())?, layout)?, name })
    }

    /// Opens its copy of a namespace, once it has one.
    pub(super) async fn copy(&mut self, namespace: &str) -> Result<Namespace> {
        let copy = self.cluster.client().await?.namespace(namespace)?.timeout(TIMEOUT);
        insist("a site has its copy", || local_count(&copy, COUNTER)).await?;
        Ok(copy)
    }
}

/// Adds to a counter of a site. In the end, each acknowledged addition must be booked once or be listed, and the copy must be current.
pub(super) async fn sell(shop: String, copy: Namespace, central: Namespace, mut activity: Activity) -> Result<()> {
    let key = format!("{shop}/sold");
    let mut acknowledged = 0;
    let mut unknown = 0;
    while activity.next_step(PERIOD).await {
        match activity.count(copy.batch().add(key.clone(), 1).run_or_defer().await) {
            Ok(_) => acknowledged += 1,
            Err(failure) => unknown += i64::from(failure.unknown),
        }
    }

    let refusals = insist("the outbox of a site drains", || async {
        let listed = copy.deferred().all().await?;
        Result::<Vec<_>>::from_iter(
            listed.iter().map(|write| write.refusal.ok_or_else(|| anyhow::anyhow!("{} waits", write.ticket))),
        )
    })
    .await?;
    activity.finish().await;

    // Only a retry that meets a switch may be refused.
    ensure!(
        refusals.iter().all(|refusal| *refusal == duet_client::Refusal::MayHaveRun),
        "{activity} has the refusals {refusals:?}"
    );
    let booked =
        insist("the sales are read", || async { central.counter(key.clone()).get().await }).await?.unwrap_or(0);
    let expected = acknowledged - refusals.len() as i64..=acknowledged + unknown;
    println!(
        "{activity}: {acknowledged} acknowledged, {unknown} unknown, {} refused, {booked} booked",
        refusals.len()
    );
    ensure!(expected.contains(&booked), "{activity} has booked {booked}, but that must be within {expected:?}");

    for key in [&key, COUNTER] {
        insist("a copy equals its centre", || async {
            let shown = local_count(&copy, key).await?;
            let present = central.counter(key.to_owned()).get().await?;
            ensure!(shown == present, "{activity}: {key} is {shown:?}, and not {present:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn local_count(copy: &Namespace, key: &str) -> Result<Option<i64>> {
    Ok(copy.consistency(Consistency::Local).counter(key.to_owned()).get().await?)
}
