//! A lock that a client of etcd shares with one of the library. Both must agree on the order of their keys.

use std::time::Duration;

use duet_client::{Client, NewNamespace};
use duet_proto::{Action, LeaseId, Lifetime, NodeId, Op, Retention};
use duet_routing::Routed;
use tokio::time::sleep;

use super::{
    Bug, Finding, RECOVERY,
    placement::{Run, check, switch},
    simulate, text, until,
    ways::{Call, LOCK, Reply, Route, Way, Ways},
};

const TTL: Duration = Duration::from_secs(60);

/// The event that happens while one client holds the lock and the other one waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// The holder renews its lease in an eventual epoch.
    Switches,
    /// The holder writes its key again, as the leader of an election does to proclaim a value.
    Proclaims,
    /// The history ends and begins again. The holder's key is older than the first history.
    HistoryRestarts,
    /// The holder's node is cut off in an eventual epoch.
    IsCutOff,
}

/// Runs one seed.
///
/// # Errors
/// If the waiting client gets the lock before the holder releases it, or not afterwards.
pub fn run_mixed_locks(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let case = [Case::Switches, Case::Proclaims, Case::HistoryRestarts, Case::IsCutOff][seed as usize % 4];
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("jobs", NewNamespace::strong()).await?;
        let ways = Ways::open(&mut run.world, 2, "jobs").await?;
        let [holder_way, waiter_way] =
            if case == Case::HistoryRestarts { [Way::Library, Way::Etcd] } else { [Way::Etcd, Way::Library] };

        keep_history(&run.client, case != Case::HistoryRestarts).await?;
        let holder = send(&ways, holder_way, Call::Grant(TTL)).await?.lease;
        check(send(&ways, holder_way, Call::Lock(holder)).await?.held, "the free lock is refused")?;
        keep_history(&run.client, true).await?;
        let waiter = send(&ways, waiter_way, Call::Grant(TTL)).await?.lease;
        let is_held = async || Ok::<_, String>(send(&ways, waiter_way, Call::Lock(waiter)).await?.held);
        if waiter_way == Way::Etcd {
            write_etcd_key(&ways, waiter).await?;
        } else {
            check(!is_held().await?, "the lock has two holders at once")?;
        }

        match case {
            Case::Switches => {
                switch(&run.client, "jobs").await?;
                send(&ways, holder_way, Call::Renew(holder)).await?;
                switch(&run.client, "jobs").await?;
            }
            Case::IsCutOff => {
                switch(&run.client, "jobs").await?;
                renew_alone(&mut run, &ways, holder).await?;
                switch(&run.client, "jobs").await?;
            }
            Case::Proclaims => write_etcd_key(&ways, holder).await?,
            Case::HistoryRestarts => {
                keep_history(&run.client, false).await?;
                keep_history(&run.client, true).await?;
            }
        }
        check(!is_held().await?, &format!("the lock has two holders after {case:?}"))?;

        send(&ways, holder_way, Call::Revoke(holder)).await?;
        check(is_held().await?, "the released lock is refused")?;
        run.finish().await
    })
}

async fn send(ways: &Ways, way: Way, call: Call) -> Result<Reply, String> {
    until(async || ways.send(&Route::new(way, 1), call.clone()).await.map_err(|failure| failure.text)).await
}

/// Checks that node 1 without its peers renews a lease only if it holds no lock.
async fn renew_alone(run: &mut Run, ways: &Ways, holder: LeaseId) -> Result<(), String> {
    let registration = send(ways, Way::Etcd, Call::Grant(TTL)).await?.lease;
    let key = format!("services/{:x}", registration.0).into();
    let lifetime = Lifetime::Renewable { lease: registration, ttl_ms: TTL.as_millis() as u64 };
    let put = Op::Batch { actions: vec![Action::Put { key, value: Default::default(), lifetime }] };
    ways.namespace.on(NodeId(1)).routing().run(put).await.map_err(text)?;
    send(ways, Way::Etcd, Call::Renew(holder)).await?;

    run.world.cut(&[1], false, true);
    send(ways, Way::Etcd, Call::Renew(registration)).await?;
    let renewed = ways.send(&Route::new(Way::Etcd, 1), Call::Renew(holder)).await;
    check(renewed.is_err(), "a holder has renewed its lock without a majority")?;
    run.world.cut(&[1], false, false);
    send(ways, Way::Etcd, Call::Renew(holder)).await.map(drop)
}

/// Writes the key that etcd's clients use for a lease.
async fn write_etcd_key(ways: &Ways, lease: LeaseId) -> Result<(), String> {
    let key = format!("{LOCK}/{:x}", lease.0).into();
    let put = Action::Put { key, value: Default::default(), lifetime: Lifetime::Lease(lease) };
    ways.namespace.routing().run(Op::Batch { actions: vec![put] }).await.map(drop).map_err(text)
}

async fn keep_history(client: &Client, is_kept: bool) -> Result<(), String> {
    let retention = is_kept.then_some(Retention::Revisions(1000));
    client.admin().timeout(RECOVERY).set_history("jobs", retention).await.map_err(text)?;
    sleep(Duration::from_secs(2)).await;
    Ok(())
}
