//! The strong part: an import, and a leader that is killed while clients write.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Client, Namespace, NewNamespace};
use duet_command::{failure::Failure, output::count};
use duet_proto::{Class, GroupRole, NamespaceName, NodeId};
use duet_report::collect;
use duet_transfer::{
    args::{Import, ImportFormat},
    import,
    import::Trust,
};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use super::{
    PATIENCE, create, detail,
    load::{Known, Load},
    step,
};
use crate::playground::Playground;

pub(super) const NAMESPACE: &str = "unicode";
/// The number of tasks that write while the leader is killed.
const WRITERS: u32 = 8;

/// Shows steps 2 to 5. Returns the imported records.
pub(super) async fn show(data: &Path, client: &Client, nodes: &mut Playground) -> Result<Known, Failure> {
    step(2, "A strong namespace imports a file");
    let name = NamespaceName::new(NAMESPACE).map_err(|e| Failure::failed(e.to_string()))?;
    create(client, NAMESPACE, NewNamespace::strong()).await?;
    let namespace = client.namespace(NAMESPACE)?;
    let leader = leader(client).await?;
    detail(&format!("{name}: a Raft group on nodes 1, 2 and 3; node {leader} leads"));
    let records = import(client, &name, data).await?;
    verify(&namespace, &records).await?;

    step(3, "The leader dies while clients write");
    let load = Load::start("failover", std::slice::from_ref(&namespace), WRITERS);
    // With fewer writes, a loss might go unnoticed.
    load.progress(500).await?;
    let killed_at = Instant::now();
    nodes.kill(leader).await?;
    let before = load.acknowledged();
    detail(&format!("node {leader} was killed (SIGKILL) after {} acknowledged writes", count(before)));
    load.progress(500).await?;
    let pause = longest_pause(&load, killed_at);
    let new = self::leader(client).await?;
    detail(&format!("node {new} is the new leader; writes continued after {} ms", count(pause.as_millis() as u64)));
    let tally = load.stop().await?;

    step(4, "No acknowledged write is missing");
    let found = load.verify(&namespace).await?.check()?;
    detail(&format!(
        "{} writes were acknowledged in step 3: {} keys have their last value, {} deleted keys are absent{}",
        count(tally.acknowledged),
        count(found.held),
        count(found.gone),
        match tally.unknown {
            0 => String::new(),
            unknown => format!(" ({unknown} more have an unknown outcome)"),
        },
    ));
    verify(&namespace, &records).await?;

    step(5, "The crashed node returns");
    let back = Instant::now();
    nodes.spawn(leader)?;
    nodes.ready(&[leader]).await?;
    let ready = back.elapsed();
    caught_up(client, leader).await?;
    detail(&format!(
        "node {leader} was ready after {} ms and caught up after {} ms: same position, same digest",
        count(ready.as_millis() as u64),
        count(back.elapsed().as_millis() as u64),
    ));
    Ok(records)
}

/// The longest time between two acknowledgements after `since`.
fn longest_pause(load: &Load, since: Instant) -> Duration {
    let mut times: Vec<Instant> = load.writes().iter().map(|write| write.at).collect();
    times.sort_unstable();
    times.windows(2).filter(|w| w[1] >= since).map(|w| w[1] - w[0].max(since)).max().unwrap_or_default()
}

/// Waits for a leader and returns it.
async fn leader(client: &Client) -> Result<NodeId, Failure> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        let report = collect::report(client).await?;
        let leader = report.namespaces.iter().find(|n| n.name == NAMESPACE).and_then(|n| n.leader);
        if let Some(leader) = leader {
            return Ok(leader);
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(Failure::failed("the namespace has no leader"))
}

async fn import(client: &Client, name: &NamespaceName, data: &Path) -> Result<Known, Failure> {
    let import = Import::own(name.clone(), data.to_owned(), ImportFormat::Tsv, 512);
    let import = Import { delimiter: Some(b';'), ..import };
    let done = import::import_file(client, &import, Trust::Own).await?;
    let rate = count((done.records as f64 / done.seconds.max(1e-9)) as u64);
    let file = data.file_name().map(PathBuf::from).unwrap_or_default();
    detail(&format!(
        "{}: {} records, each synced by a majority, in {:.1} s ({rate} a second)",
        file.display(),
        count(done.records),
        done.seconds,
    ));
    let records: BTreeMap<Bytes, Bytes> = import::records(&import)?.into_iter().collect();
    Ok(Arc::new(records.into_iter().collect()))
}

/// Compares every record with a linearizable read.
pub(super) async fn verify(namespace: &Namespace, records: &Known) -> Result<(), Failure> {
    let began = Instant::now();
    let wrong = futures::stream::iter(0..records.len())
        .map(|at| async move {
            let (key, value) = &records[at];
            Ok::<_, Failure>(u64::from(read(namespace, key).await?.as_ref() != Some(value)))
        })
        .buffer_unordered(512)
        .try_fold(0, |sum, wrong| async move { Ok(sum + wrong) })
        .await?;
    let all = records.len() as u64;
    let seconds = began.elapsed().as_secs_f64();
    if wrong > 0 {
        return Err(Failure::failed(format!("{} of {} records are missing or wrong", count(wrong), count(all))));
    }
    detail(&format!("{} linearizable reads in {seconds:.1} s: every record is as it was imported", count(all)));
    Ok(())
}

/// Reads a value, and asks again after a refusal. With one node down, a busy machine can cost the quorum for a moment.
async fn read(namespace: &Namespace, key: &Bytes) -> Result<Option<Bytes>, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match namespace.get(key.clone()).await {
            Err(error) if error.class() == Class::Retry && Instant::now() < deadline => {
                sleep(Duration::from_millis(50)).await;
            }
            answer => return Ok(answer?.map(|found| found.value)),
        }
    }
}

/// Waits until a replica has the position and the digest of the leader.
async fn caught_up(client: &Client, node: NodeId) -> Result<(), Failure> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        let report = collect::report(client).await?;
        let namespace = report.namespaces.iter().find(|n| n.name == NAMESPACE);
        let replicas = || namespace.into_iter().flat_map(|n| &n.members);
        let mine = replicas().find(|m| m.node == node).and_then(|m| m.replica.as_ref());
        let leads = replicas().filter_map(|m| m.replica.as_ref()).find(|r| r.role == GroupRole::Leader);
        if let (Some(mine), Some(leads), true) = (mine, leads, report.healthy)
            && mine.applied >= leads.applied
            && mine.digest == leads.digest
        {
            return Ok(());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(Failure::failed(format!("node {node} did not catch up in time")))
}
