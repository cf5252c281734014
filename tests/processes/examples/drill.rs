//! `make drill`: the control plane of Kubernetes moves from an etcd to Duet and back, at a real size.
//!
//! ```text
//!   etcd ─► import ─► Duet ─► fill ─► lose a disk ─► a new node ─► restore ─► lose a node ─► lose the majority ─► recover ─► etcd
//! ```
//!
//! One kube-controller-manager runs from the first step to the last. After each step, it must scale a `ReplicaSet`. A
//! controller that has seen a higher revision ignores all changes, so the drill also shows that revisions never fall.
//!
//! The first argument is the size of the namespace in megabytes. A fifth of that is added as history.

#![allow(clippy::print_stdout, reason = "the output is the report")]

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{
    Cluster, Host, KUBE_TOKEN, Layout, PATIENCE, Port, go_program, installed, kube_apiserver, post, until,
};
use futures::{StreamExt, TryStreamExt, stream};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use tempfile::TempDir;

const NAMESPACE: &str = "kube";
const VALUE_BYTES: usize = 100_000;
/// The time for a copy of all data.
const COPY: Duration = Duration::from_secs(900);
const REPLICA_SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";

fn main() -> Result<()> {
    let megabytes: usize =
        env::args().nth(1).map_or(Ok(1000), |size| size.parse()).context("the size in megabytes")?;
    let folder = TempDir::with_prefix("duet-drill-")?;
    let result = drill(folder.path(), megabytes * 1_000_000 / VALUE_BYTES);
    if result.is_err() {
        println!("the logs are in {}", folder.keep().display());
    }
    result
}

fn drill(folder: &Path, values: usize) -> Result<()> {
    let snapshot = folder.join("snapshot.db");
    let etcd_port = Port::claim()?;
    let etcd = start_etcd(folder, "first", &etcd_port)?;
    // An import has fewer changes than the etcd that it comes from.
    for _ in 0..2000 {
        post(&etcd_port, "/v3/kv/put", r#"{"key":"YQ=="}"#)?;
    }
    let mut kubernetes = Kubernetes::start(folder, &[&etcd_port])?;
    kubernetes.check("on etcd")?;

    let ports = [Port::claim()?, Port::claim()?, Port::claim()?];
    let host = |port: &Port| Host {
        settings: format!("etcd.listeners = {{ \"127.0.0.1:{}\" = \"{NAMESPACE}\" }}", port.number()),
        ..Host::local()
    };
    let mut cluster = Cluster::start(Layout { hosts: ports.iter().map(host).collect() })?;
    duet(&cluster, &["upgrade", "--raise"])?;
    duet(&cluster, &["ns", "create", NAMESPACE, "--history", "2h"])?;
    duet(&cluster, &["ns", "pin", NAMESPACE])?;
    kubernetes.server = None;
    save(&etcd_port, &snapshot)?;
    drop(etcd);
    duet(&cluster, &["import", NAMESPACE, &snapshot.display().to_string()])?;
    kubernetes.serve(&ports.each_ref())?;
    kubernetes.check("moved to Duet")?;

    tokio::runtime::Runtime::new()?.block_on(fill(&mut cluster, values))?;
    kubernetes.check(&format!("filled with {values} values of {VALUE_BYTES} bytes"))?;

    cluster.kill(3)?;
    fs::remove_dir_all(cluster.node_folder(3).join("data"))?;
    kubernetes.check("lost the disk of node 3")?;
    set_members(&cluster, "1,2")?;
    duet(&cluster, &["node", "remove", "3"])?;
    let address = cluster.address(3)?;
    let new = cluster.replace(3)?;
    set_members(&cluster, &format!("1,2,{new}"))?;
    duet(&cluster, &["ns", "verify", NAMESPACE])?;
    kubernetes.check(&format!("copied the namespace to node {new}"))?;
    let file = folder.join("cluster.duet").display().to_string();
    duet(&cluster, &["snapshot", "save", &file])?;
    kubernetes.check("saved a snapshot")?;
    duet(&cluster, &["snapshot", "restore", &file, "--replace"])?;
    kubernetes.check("restored it under the running API server")?;

    // From here on, every quorum needs the new node.
    cluster.kill(1)?;
    kubernetes.check("lost node 1")?;
    cluster.kill(2)?;
    duet(&cluster, &["--endpoints", &address, "recover", "--lost", "1,2", "--yes"])?;
    kubernetes.check("lost node 2, and recovered")?;

    kubernetes.server = None;
    save(&ports[2], &snapshot)?;
    drop(cluster);
    let mut restore = Command::new(go_program("etcdutl")?);
    succeed(restore.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(folder.join("second")))?;
    let _etcd = start_etcd(folder, "second", &etcd_port)?;
    // The keys from "drill/" to "drill0".
    let (_, counted) =
        post(&etcd_port, "/v3/kv/range", r#"{"key":"ZHJpbGwv","range_end":"ZHJpbGww","count_only":true}"#)?;
    ensure!(counted.contains(&format!(r#""count":"{values}""#)), "etcd lacks some of {values} values: {counted}");
    kubernetes.serve(&[&etcd_port])?;
    kubernetes.check("moved back to etcd")
}

/// Writes values that cannot be compressed, and then replaces a fifth of them.
async fn fill(cluster: &mut Cluster, values: usize) -> Result<()> {
    let namespace = cluster.client().await?.namespace(NAMESPACE)?.timeout(PATIENCE);
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let writes = (0..values).chain(0..values / 5).map(|number| {
        let mut value = vec![0; VALUE_BYTES];
        random.fill_bytes(&mut value);
        namespace.put(format!("drill/{number:08}"), value)
    });
    Ok(stream::iter(writes).buffer_unordered(8).try_for_each(async |_| Ok(())).await?)
}

fn set_members(cluster: &Cluster, members: &str) -> Result<()> {
    duet(cluster, &["ns", "members", NAMESPACE, members])?;
    let deadline = Instant::now() + COPY;
    while !duet(cluster, &["ns", "list"])?.lines().any(|line| line.starts_with(NAMESPACE) && line.contains("stable"))
    {
        ensure!(Instant::now() < deadline, "{NAMESPACE} does not get the members {members}");
        sleep(Duration::from_millis(500));
    }
    Ok(())
}

fn duet(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    succeed(&mut cluster.duet(None, &[&["--timeout", "60s"], arguments].concat())?)
}

fn save(port: &Port, snapshot: &Path) -> Result<()> {
    let mut etcdctl = Command::new(go_program("etcdctl")?);
    succeed(etcdctl.args(["--endpoints", &url(port), "snapshot", "save"]).arg(snapshot)).map(drop)
}

fn start_etcd(folder: &Path, data: &str, port: &Port) -> Result<(Running, Port)> {
    let mut command = Command::new(go_program("etcd")?);
    let peer = Port::claim()?;
    command.arg("--data-dir").arg(folder.join(data)).args(["--quota-backend-bytes", "8000000000"]);
    command.args([
        "--listen-client-urls",
        &url(port),
        "--advertise-client-urls",
        &url(port),
        "--listen-peer-urls",
        &url(&peer),
    ]);
    let etcd = Running::start(&mut command, &folder.join("etcd.log"))?;
    until("etcd serves", || Ok(matches!(post(port, "/v3/kv/range", r#"{"key":"YQ=="}"#), Ok((200, _)))))?;
    Ok((etcd, peer))
}

fn url(port: &Port) -> String {
    format!("http://127.0.0.1:{}", port.number())
}

fn succeed(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// A program that ends when this is dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command, log: &Path) -> Result<Running> {
        let log = File::options().create(true).append(true).open(log)?;
        Ok(Running(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An API server, which is started again for each store, and a controller, which is not.
struct Kubernetes {
    folder: PathBuf,
    port: Port,
    server: Option<Running>,
    controller: Option<Running>,
    replicas: u64,
    revision: u64,
    last_check: Instant,
}

impl Kubernetes {
    fn start(folder: &Path, stores: &[&Port]) -> Result<Kubernetes> {
        let port = Port::claim()?;
        let config = folder.join("kubeconfig");
        let server =
            json!({ "server": format!("https://127.0.0.1:{}", port.number()), "insecure-skip-tls-verify": true });
        let document = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "drill",
            "clusters": [{ "name": "drill", "cluster": server }],
            "users": [{ "name": "drill", "user": { "token": KUBE_TOKEN } }],
            "contexts": [{ "name": "drill", "context": { "cluster": "drill", "user": "drill" } }],
        });
        fs::write(&config, document.to_string())?;
        let server = None;
        let controller = None;
        let last_check = Instant::now();
        let mut kubernetes =
            Kubernetes { folder: folder.into(), port, server, controller, replicas: 0, revision: 0, last_check };
        kubernetes.serve(stores)?;

        let mut command = Command::new(installed("kube-apiserver")?.with_file_name("kube-controller-manager"));
        // With an election, the controller would end itself while the API server is away.
        command.arg("--kubeconfig").arg(config).args([
            "--controllers=replicaset",
            "--leader-elect=false",
            "--secure-port=0",
        ]);
        kubernetes.controller = Some(Running::start(&mut command, &folder.join("controller.log"))?);
        let labels = json!({ "app": "drill" });
        let containers = json!([{ "name": "drill", "image": "drill" }]);
        let template = json!({ "metadata": { "labels": labels }, "spec": { "containers": containers } });
        let spec = json!({ "replicas": 0, "selector": { "matchLabels": labels }, "template": template });
        let set =
            json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": { "name": "drill" }, "spec": spec });
        until("the ReplicaSet exists", || Ok(kubernetes.call("POST", REPLICA_SETS, "json", &set).is_ok()))?;
        Ok(kubernetes)
    }

    /// Starts the API server with a store, and waits until it is ready.
    fn serve(&mut self, stores: &[&Port]) -> Result<()> {
        let mut command =
            kube_apiserver(&self.folder, &self.port, &Vec::from_iter(stores.iter().map(|port| url(port))))?;
        // The history must stay until the new node has copied it.
        command.arg("--etcd-compaction-interval=0");
        self.server = Some(Running::start(&mut command, &self.folder.join("apiserver.log"))?);
        until("the API server is ready", || Ok(self.curl("GET", "/readyz").output()?.status.success()))
    }

    /// Scales the `ReplicaSet`, and waits until the controller has created the pods.
    fn check(&mut self, step: &str) -> Result<()> {
        let path = format!("{REPLICA_SETS}/drill");
        let step_time = self.last_check.elapsed();
        let began = Instant::now();
        self.replicas += 5;
        let patch = json!({ "spec": { "replicas": self.replicas } });
        let set = loop {
            // The patch can be repeated, and its answer has the status.
            match self.call("PATCH", &path, "merge-patch+json", &patch) {
                Ok(set) if set["status"]["replicas"] == self.replicas => break set,
                // The controller waits for up to a minute before it connects again.
                other => ensure!(began.elapsed() < 3 * PATIENCE, "{step}: the controller does not follow: {other:?}"),
            }
            sleep(Duration::from_millis(200));
        };
        let revision = set["metadata"]["resourceVersion"].as_str().context("a revision")?.parse()?;
        ensure!(revision > self.revision, "{step}: revision {revision} follows {}", self.revision);
        ensure!(
            self.controller.as_mut().context("a controller")?.0.try_wait()?.is_none(),
            "{step}: the controller has ended"
        );
        println!(
            "{step}: {step_time:.1?}; {} pods after {:.1?}, at revision {revision}",
            self.replicas,
            began.elapsed()
        );
        self.revision = revision;
        self.last_check = Instant::now();
        Ok(())
    }

    fn call(&self, method: &str, path: &str, kind: &str, body: &Value) -> Result<Value> {
        let mut curl = self.curl(method, path);
        curl.args(["--header", &format!("Content-Type: application/{kind}"), "--data", &body.to_string()]);
        Ok(serde_json::from_str(&succeed(&mut curl)?)?)
    }

    fn curl(&self, method: &str, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--insecure", "--noproxy", "*", "--max-time", "20"]);
        curl.args(["--request", method, "--header", &format!("Authorization: Bearer {KUBE_TOKEN}")]);
        curl.arg(format!("https://127.0.0.1:{}{path}", self.port.number()));
        curl
    }
}
