//! Runs with `duet snapshot` and `duet recover`, in the middle of writes, switches and changes of members.

use std::{cell::Cell, time::Duration};

use duet_client::{Client, Namespace, NewNamespace};
use duet_etcd::wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion};
use duet_front::Caller;
use duet_proto::{Error, KeyRange, Mode, NodeId, Retention, Role, portion::Shrunk};
use duet_store::{Family, View, layout};
use futures::{StreamExt, stream::BoxStream};
use rand::{RngExt, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;
use tonic::{Request, Status};

use super::{
    Bug, Finding, duet,
    placement::{Run, at_rest, check},
    simulate, text, until,
};

/// A namespace whose writer sets its first key, and then its last key, to rising numbers.
struct Pair {
    namespace: Namespace,
    acknowledged: Cell<u64>,
}

impl Pair {
    /// Creates a strong and an eventual namespace that stay, and one of each for changes.
    async fn create(run: &mut Run, members: u32) -> Result<Vec<Pair>, String> {
        let mut pairs = Vec::new();
        for (name, mode) in [("a", Mode::Strong), ("b", Mode::Eventual), ("c", Mode::Strong), ("d", Mode::Eventual)] {
            run.create(name, NewNamespace { mode, copies: 2, replicas: Some(members), members: Vec::new() }).await?;
            let namespace = run.client.namespace(name).map_err(text)?;
            for number in 0..12 {
                namespace.put(format!("key {number}"), "x".repeat(40)).await.map_err(text)?;
            }
            namespace.counter("counter").add(7).await.map_err(text)?;
            pairs.push(Pair { namespace, acknowledged: 0.into() });
        }
        run.admin.set_history("a", Some(Retention::Revisions(100_000))).await.map_err(text)?;
        Ok(pairs)
    }

    async fn write(&self) {
        loop {
            let next = self.acknowledged.get() + 1;
            if self.namespace.put("a", next.to_string()).await.is_ok()
                && self.namespace.put("z", next.to_string()).await.is_ok()
            {
                self.acknowledged.set(next);
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Checks that the data is that of one moment, at which `least` had been written, and that the namespace takes writes.
    async fn judge(&self, least: u64) -> Result<(), String> {
        let name = self.namespace.name();
        let read = async |key| {
            let found = until(async || self.namespace.get(key).await.map_err(text)).await?;
            found.map_or(Ok(0), |found| String::from_utf8_lossy(&found.value).parse::<u64>().map_err(text))
        };
        let (last, first) = (read("z").await?, read("a").await?);
        check(last <= first, &format!("{name} has a = {first} and z = {last}, which is no single moment"))?;
        check(last >= least, &format!("{name} has lost the writes from {last} to {least}"))?;
        until(async || self.namespace.put("after", "v").await.map_err(text)).await?;
        let sum = self.namespace.counter("counter").add(1).await;
        check(matches!(sum, Ok(8)), &format!("the counter of {name} is {sum:?}"))
    }
}

/// Lets all writers run beside some work.
async fn under_load<T>(pairs: &[Pair], work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::select! {
        biased;
        done = work => done,
        _ = futures::future::join_all(pairs.iter().map(Pair::write)) => Err("the writers have ended".into()),
    }
}

fn progress(pairs: &[Pair]) -> Vec<u64> {
    pairs.iter().map(|pair| pair.acknowledged.get()).collect()
}

/// Returns the revision of the first namespace, a lock token and a timestamp. None of them may ever fall.
async fn rising(client: &Client) -> Result<[u64; 3], String> {
    let namespace = client.namespace("a").map_err(text)?;
    until(async || {
        let (revision, lock) =
            (namespace.revision().await.map_err(text)?, namespace.lock("lock").acquire().await.map_err(text)?);
        let numbers = [revision, lock.token(), client.timestamps(1).await.map_err(text)?.start];
        lock.release().await.map(|()| numbers).map_err(text)
    })
    .await
}

async fn check_risen(client: &Client, before: [u64; 3]) -> Result<(), String> {
    let after = rising(client).await?;
    check(
        before.iter().zip(after).all(|(before, after)| *before < after),
        &format!("revision, token and timestamp fall from {before:?} to {after:?}"),
    )?;
    let past = client.namespace("a").map_err(text)?.at(before[0]).get("a").await;
    check(
        matches!(past.as_ref().map_err(|error| error.cluster()), Err(Some(Error::Compacted { .. }))),
        &format!("a revision that was given up reads {past:?}"),
    )
}

/// Continues an etcd watch of the first namespace on a node, after a revision that the node may lack.
async fn watch_with_etcd(
    run: &Run,
    node: u32,
    known: u64,
) -> Result<BoxStream<'static, Result<WatchResponse, Status>>, String> {
    let service = run.world.etcd().lock().get(&node).cloned().ok_or("the node is down")?;
    until(async || {
        let create =
            WatchCreateRequest { key: "after".into(), start_revision: known as i64 + 1, ..Default::default() };
        let mut request = Request::new(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        request.extensions_mut().insert(Caller::new(([10, 0, 2, 1], 2379).into(), "a".parse().ok()));
        let mut answers = service.watch(request).await.boxed();
        match answers.next().await {
            Some(Ok(created)) if !created.canceled => Ok(answers),
            other => Err(format!("an etcd watch begins with {other:?}")),
        }
    })
    .await
}

async fn switch_both(run: &Run) -> Result<(), String> {
    let (one, other) = futures::join!(
        run.admin.switch_mode("c", Mode::Eventual, Vec::new()),
        run.admin.switch_mode("d", Mode::Strong, Vec::new())
    );
    one.and(other).map(drop).map_err(text)
}

fn some_time(rng: &mut impl RngExt, longest_ms: u64) -> Duration {
    Duration::from_millis(rng.random_range(0..longest_ms))
}

/// Saves through two switches and the crash of a node. Restores over the same namespaces without that node, after an attempt that
/// is killed.
///
/// # Errors
/// If the data is not that of one moment, a number falls, or something is left behind.
pub fn run_snapshots(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let (_small, mut rng) = (Shrunk::by(seed), ChaCha8Rng::seed_from_u64(seed));
    simulate(seed, async {
        let (mut run, folder, victim) =
            (Run::start(seed, 3, "", planted).await?, tempfile::tempdir().map_err(text)?, rng.random_range(1..=3));
        let (pairs, file, operator) =
            (Pair::create(&mut run, 3).await?, folder.path().join("file"), run.world.client(3, Role::Admin).await?);
        under_load(&pairs, async {
            sleep(Duration::from_secs(1)).await;
            Ok(())
        })
        .await?;
        let (least, strong) = (progress(&pairs), &pairs[0].namespace);
        let lease = strong.lease(Duration::from_secs(600)).await.map_err(text)?;
        let (version, revision) =
            (lease.put("leased", "v").await.map_err(text)?, strong.revision().await.map_err(text)?);
        let faults = async {
            sleep(some_time(&mut rng, 200)).await;
            switch_both(&run).await?;
            sleep(some_time(&mut rng, 200)).await;
            run.world.crash(victim);
            sleep(Duration::from_secs(5)).await;
            Ok(())
        };
        under_load(&pairs, async {
            futures::try_join!(duet(&operator, &["snapshot", "save", "--history"], &file, None), faults)
        })
        .await?;
        strong.put("later", "v").await.map_err(text)?;
        let before = rising(&run.client).await?;

        let restore = async |stop| duet(&operator, &["snapshot", "restore", "--replace"], &file, stop).await;
        drop(restore(Some(some_time(&mut rng, 500))).await);
        restore(None).await?;
        check_risen(&run.client, before).await?;
        for (pair, least) in pairs.iter().zip(least) {
            pair.judge(least).await?;
        }
        let found = strong.at(revision).get("leased").await;
        check(matches!(&found, Ok(Some(found)) if found.stamp == version), &format!("the history has {found:?}"))?;
        lease.revoke().await.map_err(text)?;
        for key in ["leased", "later"] {
            check(matches!(strong.get(key).await, Ok(None)), &format!("{key} is still there"))?;
        }
        run.world.boot(victim).await?;
        sleep(Duration::from_secs(75)).await;
        let ids = Vec::from_iter(
            run.admin.namespaces().await.map_err(text)?.iter().map(|info| layout::namespace_prefix(info.id)),
        );
        for disk in (1..=3).filter_map(|node| run.world.copy_disk(node)) {
            check(
                disk.scan(Family::Data, &[], None)
                    .map_err(text)?
                    .flatten()
                    .all(|(key, _)| ids.contains(&key.slice(..8))),
                "a restore has left data behind",
            )?;
        }
        for name in ["b", "c", "d"] {
            until(async || duet(&operator, &["ns", "verify"], name, None).await).await?;
        }
        run.finish().await
    })
}

/// Cuts a majority off during changes, lets it continue for a while, and recovers without it. It then wakes up.
///
/// # Errors
/// If a write is lost that the survivors had, a number falls, a lost node is used, or the members do not return.
pub fn run_recovery(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let (mut rng, count) = (ChaCha8Rng::seed_from_u64(seed), [3, 5, 7][seed as usize % 3]);
    let mut nodes = Vec::from_iter(1..=count);
    nodes.shuffle(&mut rng);
    let (survivors, lost) = nodes.split_at(if count == 3 { 1 } else { 2 });
    simulate(seed, async {
        let mut run = Run::start(seed, count, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        let (pairs, operator) = (Pair::create(&mut run, count).await?, run.world.client(3, Role::Admin).await?);
        let on = |nodes: &[u32]| Vec::from_iter(nodes.iter().copied().map(NodeId));
        run.admin
            .create_namespace("gone", NewNamespace { members: on(lost), ..NewNamespace::strong() })
            .await
            .map_err(text)?;
        run.create(
            "moved",
            NewNamespace {
                members: on(&[survivors[0], lost[0]]),
                mode: [Mode::Strong, Mode::Eventual][rng.random_range(0..2)],
                ..NewNamespace::strong()
            },
        )
        .await?;
        let names = Vec::from_iter(lost.iter().map(u32::to_string)).join(",");
        let recover = async |stop| duet(&operator, &["recover", "--yes", "--lost"], &names, stop).await;
        check(
            recover(None).await.is_err_and(|error| error.contains("still answers")),
            "nodes that answer were declared lost",
        )?;

        let disaster = async {
            sleep(Duration::from_millis(500)).await;
            let least = progress(&pairs);
            sleep(Duration::from_millis(500)).await;
            let changes = async {
                futures::join!(
                    switch_both(&run),
                    run.admin.set_members("moved", on(&nodes[..3])),
                    sleep(Duration::MAX)
                )
            };
            drop(tokio::time::timeout(some_time(&mut rng, 150), changes).await);
            run.world.cut(lost, false, true);
            sleep(Duration::from_secs(6)).await;
            Ok(least)
        };
        let least = under_load(&pairs, disaster).await?;
        let before = rising(&run.client).await?;
        let mut watch = pairs[0].namespace.watch(KeyRange::key("after")).start().await.map_err(text)?;
        let watcher = tokio::spawn(async move { watch.next().await });
        // With every other seed, the survivors lose their power, too.
        for node in lost.iter().chain(survivors.iter().filter(|_| seed % 2 == 1)) {
            run.world.crash(*node);
        }
        for node in survivors {
            run.world.boot(*node).await?;
        }
        let mut moved_watcher = watch_with_etcd(&run, survivors[0], before[0]).await?;
        drop(recover(Some(some_time(&mut rng, 6000))).await);
        recover(None).await?;
        check(run.members("gone").await.is_err(), "a namespace without a copy still exists")?;
        check_risen(&run.client, before).await?;
        for (pair, least) in pairs.iter().zip(least) {
            pair.judge(least).await?;
        }

        let event = tokio::time::timeout(super::RECOVERY, watcher).await.map_err(text)?.map_err(text)?;
        check(matches!(event, Some(Err(_))), &format!("a watcher that knows lost writes continues with {event:?}"))?;
        let answer = tokio::time::timeout(super::RECOVERY, moved_watcher.next()).await;
        let is_compacted = matches!(&answer, Ok(Some(Ok(answer))) if answer.compact_revision > 0);
        check(is_compacted, &format!("an etcd watcher that knows lost writes continues with {answer:?}"))?;

        for node in lost {
            run.world.boot(*node).await?;
        }
        sleep(Duration::from_secs(5)).await;
        run.reads("b", "after").await?;
        run.world.cut(lost, false, false);
        until(async || {
            check(
                lost.iter().all(|node| run.world.failure(*node).is_some_and(|why| why.contains("declared lost"))),
                "a lost node is not refused",
            )
        })
        .await?;
        lost.iter().for_each(|node| run.world.remove(*node));
        run.admin.hold_balance(false).await.map_err(text)?;
        run.grow(8).await?;
        at_rest(&run.admin, |balance| {
            balance.nodes.len() > survivors.len()
                && balance.nodes.iter().all(|share| share.node.voter && share.replicas >= 4)
        })
        .await?;
        check(run.admin.namespace("b").await.map_err(text)?.copies == 2, "the copies have not returned")?;
        run.finish().await
    })
}
