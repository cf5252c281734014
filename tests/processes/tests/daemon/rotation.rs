//! Certificates that change in a running cluster. All of them, the authority included, are replaced
//! while clients read and write without an error. Clients whose certificates are revoked are
//! refused.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use duet_client::{Client, NewNamespace, Tls};
use duet_kit::{Cluster, Layout, PATIENCE};
use duet_proto::{NodeId, Role};
use duet_transport::{ConnectError, Connector, Refusal, Udp, Validity};
use nix::sys::signal::Signal::SIGHUP;
use tokio::task::JoinHandle;

use super::stop_cleanly;

/// The greatest age of a connection in these tests.
const AGE: Duration = Duration::from_secs(6);

/// Returns the present files of a client.
fn tls(cluster: &Cluster, name: &str) -> Result<Tls> {
    let [cert, key] = ["pem", "key"].map(|kind| cluster.path(&format!("{name}.{kind}")));
    Ok(Tls::load(&cluster.path("ca.pem"), &cert, &key)?)
}

/// Writes and reads until it is stopped. Any error ends it.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU32>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    fn begin(client: &Client) -> Load {
        let (stop, done): (Arc<AtomicBool>, Arc<AtomicU32>) = Default::default();
        let tasks = ["orders", "carts"].map(|name| {
            let data = client.namespace(name).unwrap();
            let stop = stop.clone();
            let done = done.clone();
            tokio::spawn(async move {
                for n in 0u32.. {
                    if stop.load(Relaxed) {
                        return;
                    }
                    let key = format!("{:03}", n % 100);
                    let value = n.to_string();
                    data.put(key.clone(), value.clone()).await.unwrap_or_else(|e| panic!("{name}, write {n}: {e}"));
                    let held = data.get(key).await.unwrap_or_else(|e| panic!("{name}, read {n}: {e}"));
                    assert_eq!(held.map(|held| held.value), Some(value.into()), "{name}, {n}");
                    done.fetch_add(1, Relaxed);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            })
        });
        Load { stop, done, tasks: tasks.into() }
    }

    /// Waits until the load has continued for this long.
    async fn go_on(&self, time: Duration) {
        let began = Instant::now();
        while began.elapsed() < time {
            let before = self.done.load(Relaxed);
            while self.done.load(Relaxed) < before + 10 {
                assert!(self.tasks.iter().all(|task| !task.is_finished()), "the load has failed");
                assert!(began.elapsed() < PATIENCE * 2, "the load stands still");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    async fn end(self) {
        self.stop.store(true, Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}

fn wait_used(cluster: &Cluster, times: f64) -> Result<()> {
    let renewals = "duet_certificate_renewals_total{outcome=\"used\"}";
    (1..=3).try_for_each(|node| cluster.wait_metric(node, renewals, |count| count >= times))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_certificate_is_replaced_and_nobody_notices() -> Result<()> {
    let cluster = &mut Cluster::prepare(Layout::local(3))?;
    fs::write(cluster.path("revoked"), "# no entries yet\n")?;
    let flags = ["--timing-connection-age-s", "6", "--tls-revoked", "../revoked"];
    (1..=3).try_for_each(|node| cluster.spawn_with(node, &flags, &[]))?;
    (1..=3).try_for_each(|node| cluster.wait_ready(node))?;
    let admin = cluster.client().await?;
    admin.admin().create_namespace("orders", NewNamespace::strong()).await?;
    admin.admin().create_namespace("carts", NewNamespace::eventual()).await?;
    drop(admin);
    cluster.certify_client("app", Role::Client)?;
    let client = Client::builder().endpoints(cluster.endpoints()).tls(tls(cluster, "app")?).timeout(PATIENCE);
    let client = client.connect().await?;
    let load = Load::begin(&client);
    load.go_on(Duration::from_millis(100)).await;

    // All nodes and clients trust both authorities.
    let old = fs::read_to_string(cluster.path("ca.pem"))?;
    let new = cluster.change_authority()?;
    fs::write(cluster.path("ca.pem"), format!("{old}{new}"))?;
    client.renew(tls(cluster, "app")?)?;
    (1..=3).try_for_each(|node| cluster.signal(node, SIGHUP))?;
    wait_used(cluster, 1.0)?;

    // A certificate that does not fit changes nothing.
    cluster.certify_node(1, 2, Validity::days(40))?;
    cluster.signal(1, SIGHUP)?;
    cluster.wait_metric(1, "duet_certificate_fault", |fault| fault == 1.0)?;
    cluster.wait_log(1, "the node keeps the previous ones")?;

    // All nodes have a certificate of the new authority. They find it by themselves.
    (1..=3).try_for_each(|node| cluster.certify_node(node, node, Validity::days(40)))?;
    cluster.certify_client("app", Role::Client)?;
    client.renew(tls(cluster, "app")?)?;
    wait_used(cluster, 2.0)?;
    cluster.wait_metric(1, "duet_certificate_fault", |fault| fault == 0.0)?;
    let left = cluster.metric(1, "duet_certificate_expires_seconds{certificate=\"node\"}").unwrap() / 86_400.0;
    assert!((39.0..=40.0).contains(&left), "{left} days");

    // The old authority is trusted no more.
    fs::write(cluster.path("ca.pem"), new)?;
    client.renew(tls(cluster, "app")?)?;
    (1..=3).try_for_each(|node| cluster.signal(node, SIGHUP))?;
    wait_used(cluster, 3.0)?;
    load.go_on(AGE + AGE / 2).await;

    revoke(cluster, &load).await?;
    load.end().await;
    [1, 2].into_iter().try_for_each(|node| stop_cleanly(cluster, node))
}

/// The certificates of a client and a node are stolen.
async fn revoke(cluster: &mut Cluster, load: &Load) -> Result<()> {
    cluster.certify_client("lost", Role::Client)?;
    let stolen = Connector::new(tls(cluster, "lost")?, Arc::new(Udp));
    let connection = stolen.connect(&cluster.address(1)?, Some(NodeId(1))).await?;
    let [client, node] = ["lost.pem", "node3/cert.pem"].map(|name| fs::read_to_string(cluster.path(name)));
    fs::write(cluster.path("revoked"), client? + &node?)?;
    for node in [1, 2] {
        cluster.signal(node, SIGHUP)?;
        cluster.wait_metric(node, "duet_peers_connected", |peers| peers == 1.0)?;
        cluster.wait_metric(node, "duet_certificates_revoked", |count| count == 2.0)?;
    }
    // QUIC does not promise the reason: if a packet of the client reaches the node after the close, a reset replaces it.
    // The tests of the transport check the reason on a simulated network.
    let ended = tokio::time::timeout(PATIENCE, connection.closed()).await?;
    assert!(ended.refusal == Some(Refusal::Revoked) || ended.to_string().contains("reset by peer"), "{ended}");
    let again = stolen.connect(&cluster.address(2)?, Some(NodeId(2))).await;
    assert!(matches!(again, Err(ConnectError::Refused { refusal: Refusal::Revoked, .. })), "{again:?}");
    cluster.wait_metric(3, "duet_peers_connected", |peers| peers == 0.0)?;
    // The other certificates still work.
    load.go_on(AGE).await;
    cluster.wait_metric(1, "duet_peers_connected", |peers| peers == 1.0)
}
