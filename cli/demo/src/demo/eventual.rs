//! The eventual part: a partition, writes on both sides, and the merged result after it heals.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_client::{Client, Namespace, NewNamespace};
use duet_command::{args::Globals, connection::builder, failure::Failure, output::count};
use duet_proto::{KeyRange, NodeId, Stamp};
use duet_report::{collect, status::NamespaceRow};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::{PATIENCE, cart, conflict, create, detail, load::PREFIX, step, stock, strong};
use crate::playground::{Links, Playground};

pub(super) const NAMESPACE: &str = "carts";
/// The number of keys before the partition.
const CARTS: u32 = 3000;
/// The number of keys that each side adds.
const ADDED: u32 = 2000;
/// Keys that both sides write.
const CONTESTED: std::ops::Range<u32> = 0..500;
/// Keys that only one side deletes.
const DELETED: [std::ops::Range<u32>; 2] = [1000..1500, 2000..2500];
/// The number of writes that a side has in flight.
const IN_FLIGHT: usize = 64;
/// The node that the partition separates from the others.
const ALONE: NodeId = NodeId(3);

/// Shows steps 6 to 9. Returns the expected data.
pub(super) async fn show(client: &Client, nodes: &Playground, globals: &Globals) -> Result<Ledger, Failure> {
    let links = nodes
        .links()
        .ok_or_else(|| Failure::failed("the demo cannot interrupt the connections between its nodes"))?;
    step(6, "An eventual namespace");
    create(client, NAMESPACE, NewNamespace::eventual()).await?;
    settled(client).await?;
    cart::begin(&client.namespace(NAMESPACE)?).await?;
    let began = Instant::now();
    let base =
        write(&client.namespace(NAMESPACE)?, "", (0..CARTS).map(|n| (cart(n), Some("two apples".into())))).await?;
    settled(client).await?;
    detail(&format!(
        "{NAMESPACE}: each of nodes 1, 2 and 3 accepts writes on its own, and the last write wins; {} records are on \
         all three after {} ms",
        count(base.len() as u64),
        count(began.elapsed().as_millis() as u64),
    ));

    stock::begin(client, ALONE).await?;

    step(7, "The network breaks without warning, and both sides write");
    let here = beside(links, nodes, globals, NodeId(1)).await?;
    let there = beside(links, nodes, globals, ALONE).await?;
    links.cut([ALONE]);
    detail(&format!(
        "from now on, every packet between nodes 1 and 2 and node {ALONE} is dropped; each side has a client"
    ));
    let carts_here = here.namespace(NAMESPACE)?;
    let carts_there = there.namespace(NAMESPACE)?;
    let strong_there = there.namespace(strong::NAMESPACE)?;
    let (one, other, refused) = tokio::join!(side(&carts_here, 0), side(&carts_there, 1), refused(&strong_there));
    let one = one?;
    let other = other?;
    refused?;
    let say = |who: &str, ledger: &Ledger| {
        let gone = ledger.values().filter(|(_, value)| value.is_none()).count();
        detail(&format!(
            "{who}: {} puts and {} deletes, all acknowledged",
            count((ledger.len() - gone) as u64),
            count(gone as u64)
        ));
    };
    say("nodes 1 and 2", &one);
    say("node 3 alone ", &other);
    cart::change(&carts_here, &carts_there).await?;
    stock::sell(&here, &there).await?;
    let row = row(client).await?;
    if row.converged == Some(true) {
        return Err(Failure::failed("both sides have the same data, so the partition did not work"));
    }

    step(8, "The network heals");
    let healed = Instant::now();
    links.heal();
    let row = settled(client).await?;
    let digest = row.members.iter().find_map(|m| m.replica.as_ref()).map_or("", |r| &r.digest);
    detail(&format!(
        "converged after {} ms: digest {digest} on every replica",
        count(healed.elapsed().as_millis() as u64)
    ));

    stock::verify(client).await?;

    step(9, "No acknowledged write is missing, no deleted key is back");
    let mut expected = base;
    merge(&mut expected, &one);
    merge(&mut expected, &other);
    // With the session token of the other side, each client must see the other side's writes on
    // every member.
    let here = carts_here.tokens();
    carts_here.resume(&carts_there.tokens());
    carts_there.resume(&here);
    for namespace in [&carts_here, &carts_there] {
        verify(namespace, &expected).await?;
    }
    summary(&expected, &one, &other);
    conflict::put_back(&carts_here, cart(CONTESTED.start), &mut expected).await?;
    settled(client).await?;
    cart::verify([&carts_here, &carts_there]).await?;
    Ok(expected)
}

/// The latest acknowledged write of each key; `None` for a delete.
pub(super) type Ledger = BTreeMap<Bytes, (Stamp, Option<Bytes>)>;

fn cart(number: u32) -> Bytes {
    format!("cart/{number:06}").into()
}

/// Connects a client that the partition separates together with `node`.
pub(super) async fn beside(
    links: &Links,
    nodes: &Playground,
    globals: &Globals,
    node: NodeId,
) -> Result<Client, Failure> {
    let globals = Globals { endpoints: vec![nodes.address(node).to_string()], ..globals.clone() };
    Ok(builder(&globals)?.network(Arc::new(links.beside(node))).connect().await?)
}

/// Runs the writes of one side: adds keys, writes contested keys and deletes some that the other
/// side leaves alone.
async fn side(namespace: &Namespace, side: usize) -> Result<Ledger, Failure> {
    let who = ["here", "there"][side];
    let added = (0..ADDED).map(|n| (Bytes::from(format!("{who}/{n:06}")), Some(Bytes::from(format!("added {who}")))));
    // The sides write the contested keys in opposite orders, so that each side wins some.
    let key = move |n| if side == 0 { n } else { CONTESTED.end - 1 - n };
    let contested = CONTESTED.map(|n| (cart(key(n)), Some(Bytes::from(format!("last changed {who}")))));
    let deleted = DELETED[side].clone().map(|n| (cart(n), None));
    write(namespace, who, contested.chain(added).chain(deleted)).await
}

async fn write(
    namespace: &Namespace,
    who: &str,
    writes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
) -> Result<Ledger, Failure> {
    stream::iter(writes)
        .map(|(key, value)| async move {
            let stamp = match value.clone() {
                Some(value) => namespace.put(key.clone(), value).await,
                None => namespace.delete(key.clone()).await,
            };
            Ok((key, (stamp.map_err(|e| Failure::from(e).context(format!("writing {who}")))?, value)))
        })
        .buffer_unordered(IN_FLIGHT)
        .try_collect()
        .await
}

fn merge(into: &mut Ledger, from: &Ledger) {
    for (key, record) in from {
        let held = into.entry(key.clone()).or_insert_with(|| record.clone());
        if record.0 > held.0 {
            held.clone_from(record);
        }
    }
}

/// Checks that a strong read without a quorum fails in time instead of returning old data.
async fn refused(namespace: &Namespace) -> Result<(), Failure> {
    let began = Instant::now();
    match namespace.timeout(Duration::from_secs(5)).get("0041").await {
        Ok(_) => Err(Failure::failed("a strong read was answered without a quorum")),
        Err(error) => {
            let ms = count(began.elapsed().as_millis() as u64);
            detail(&format!("a strong read on node {ALONE} is refused after {ms} ms: {}", error.code()));
            Ok(())
        }
    }
}

/// The state of the namespace. Waits until the answering node knows it.
async fn row(client: &Client) -> Result<NamespaceRow, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let report = collect::report(client).await?;
        if let Some(row) = report.namespaces.into_iter().find(|n| n.name == NAMESPACE) {
            return Ok(row);
        }
        if Instant::now() > deadline {
            return Err(Failure::failed(format!(
                "the namespace {NAMESPACE} does not appear in the cluster's status"
            )));
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until all members have the same data.
async fn settled(client: &Client) -> Result<NamespaceRow, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let row = row(client).await?;
        if row.alarmed() {
            return Err(Failure::failed(format!("the replicas report conflicting states:\n{}", row.render())));
        }
        if row.converged == Some(true) {
            return Ok(row);
        }
        if Instant::now() > deadline {
            return Err(Failure::failed(format!("the replicas did not converge in time:\n{}", row.render())));
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Reads all records and checks them: each key has its last acknowledged value, deleted keys are
/// absent, and there are no others except those of later steps.
pub(super) async fn verify(namespace: &Namespace, expected: &Ledger) -> Result<(), Failure> {
    let found: BTreeMap<Bytes, (Stamp, Option<Bytes>)> = namespace
        .scan(KeyRange::all())
        .map_ok(|entry| (entry.key, (entry.stamp, Some(entry.value))))
        .try_filter(|(key, _)| std::future::ready(!key.starts_with(PREFIX.as_bytes())))
        .try_collect()
        .await?;
    let live = || expected.iter().filter(|(_, (_, value))| value.is_some());
    let lost = live().filter(|(key, record)| found.get(*key) != Some(record)).count();
    let back = found.keys().filter(|key| expected.get(*key).is_none_or(|(_, value)| value.is_none())).count();
    if lost + back > 0 {
        return Err(Failure::failed(format!("{lost} acknowledged writes are missing, {back} deleted keys are back")));
    }
    Ok(())
}

fn summary(expected: &Ledger, one: &Ledger, other: &Ledger) {
    let live = expected.values().filter(|(_, value)| value.is_some()).count() as u64;
    let kept = |side: &Ledger| {
        let kept = CONTESTED.filter(|n| expected.get(&cart(*n)).map(|r| r.0) == side.get(&cart(*n)).map(|r| r.0));
        count(kept.count() as u64)
    };
    detail(&format!(
        "{} records read on each side, each with its last acknowledged value; {} keys are still deleted",
        count(live),
        count(expected.len() as u64 - live),
    ));
    detail(&format!(
        "{} keys were written on both sides; the later write won, {} times from nodes 1 and 2, {} times from node 3",
        count(CONTESTED.len() as u64),
        kept(one),
        kept(other),
    ));
}
