//! The example shop, deployed as usual: visitors → nginx → `gunicorn --preload` → nginx → three nodes.
//!
//! With `--nocapture`, the test prints latencies. It asserts none.

use std::{
    fs::{self, File},
    net::TcpStream,
    path::PathBuf,
    process::Child,
};

use anyhow::{Result, ensure};
use duet_client::{Client, NodeId};
use duet_kit::{Layout, Port, leader, root, until};
use nix::sys::signal::Signal;

use super::{
    Program, Served,
    proxy::{Proxy, ProxyKind},
    python,
};

const WORKERS: &str = "2";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs other programs"]
async fn the_ledger_stays_exact_through_a_pause_a_rolling_restart_and_a_lost_quorum() -> Result<()> {
    let mut served = Served::start(Layout::local(3), "")?;
    served.duet("ns create carts --mode eventual")?;
    served.duet("ns create stock")?;
    let client = served.cluster.client().await?;

    let balancer = Proxy::nginx(&served)?;
    let gunicorn = Gunicorn::start(&served, &balancer)?;
    let front = Proxy::start(ProxyKind::Nginx, &[format!("http://{}", gunicorn.address)])?;

    let mut command = python()?;
    command.arg(root().join("tests/clients/visitors.py")).args([&front.url, WORKERS]);
    let mut visitors = Program::start(command.env("DUET_URLS", served.urls.join(",")))?;
    visitors.ask("banner welcome")?;

    // The usual latency is that of the idle shop. Busy visitors would raise it, and flatter the comparison.
    println!("eventual reads with a quorum: {}", visitors.ask("latency")?);
    visitors.ask("open")?;
    visitors.ask("more orders 5")?;

    // nginx keeps sending requests to a paused node. The node gets them when it continues.
    let paused = leader(&client, "stock").await?;
    served.cluster.signal(paused, Signal::SIGSTOP)?;
    visitors.ask("more failures 8")?;
    visitors.ask("more orders 1")?;
    served.cluster.signal(paused, Signal::SIGCONT)?;
    visitors.ask("more orders 5")?;

    // The mirrors of the workers continue through a rolling restart.
    for node in served.cluster.ids() {
        served.cluster.stop(node)?;
        served.cluster.revive(node)?;
        visitors.ask("more orders 5")?;
    }
    visitors.ask("banner restarted")?;

    // Without a quorum, orders fail. Carts and the banner continue.
    leave_first_node_alone(&mut served, &client).await?;
    visitors.ask("more failures 8")?;
    visitors.ask("banner sorry")?;
    visitors.ask("refused")?;
    println!("eventual reads without a quorum: {}", visitors.ask("latency")?);

    served.cluster.revive(2)?;
    served.cluster.revive(3)?;
    visitors.ask("more orders 5")?;
    println!("the ledger is exact: {}", visitors.ask("audit")?);
    println!("greatest excess of a call over its timeout: {}", visitors.ask("excess")?);

    // The master has a mirror, too. If it had stopped, every later worker would inherit the error.
    let log = fs::read_to_string(&gunicorn.log)?;
    ensure!(!log.contains("has stopped") && !log.contains("Traceback"), "the shop has logged an error");
    Ok(())
}

/// Kills two nodes at once, when the first one has all writes up to the positions of the mirrors. It could not continue them otherwise.
async fn leave_first_node_alone(served: &mut Served, client: &Client) -> Result<()> {
    // A member gets the writes of another one in order.
    for node in [2, 3] {
        client.namespace("carts")?.on(NodeId(node)).copies(3).put("barrier", "").await?;
    }
    // Between two kills, a mirror could get a later position from the remaining node.
    for node in [2, 3] {
        served.cluster.signal(node, Signal::SIGSTOP)?;
    }
    served.cluster.kill(2)?;
    served.cluster.kill(3)
}

/// The web server of the shop. It ends with this value, and its workers follow.
struct Gunicorn {
    address: String,
    log: PathBuf,
    child: Child,
    _port: Port,
}

impl Gunicorn {
    fn start(served: &Served, balancer: &Proxy) -> Result<Gunicorn> {
        let port = Port::claim()?;
        let address = format!("127.0.0.1:{}", port.number());
        let log = served.cluster.path("gunicorn.log");

        let mut command = python()?;
        command.args(["-B", "-m", "gunicorn", "--preload", "--workers", WORKERS, "--threads", "16"]);
        command.args(["--bind", &address, "--log-level", "warning", "--no-control-socket"]);
        command.arg("--pythonpath").arg(root().join("tests/clients")).arg("timed_shop:application");
        command.env("DUET_URLS", &balancer.url).env("SHOP_USER", "ops").env("SHOP_PASSWORD", "secret");
        command.stderr(File::create(&log)?);
        let child = command.current_dir(served.cluster.path("")).spawn()?;

        let mut gunicorn = Gunicorn { address, log, child, _port: port };
        until("gunicorn listens", || {
            ensure!(gunicorn.child.try_wait()?.is_none(), "gunicorn has ended");
            Ok(TcpStream::connect(&gunicorn.address).is_ok())
        })?;
        Ok(gunicorn)
    }
}

impl Drop for Gunicorn {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
        print!("{}", fs::read_to_string(&self.log).unwrap_or_default());
    }
}
