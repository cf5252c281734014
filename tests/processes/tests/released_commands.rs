//! The `duet` of the last release runs each of its commands against nodes of this build.
//!
//! `make upgrade-test` builds the release, and names the folder of its programs in `DUET_RELEASED_BIN_DIR`.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Cluster, Layout, Port, binary, contest, until, until_some};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;

/// The commands that are left out. `demo` starts its own nodes, and keeps the machine busy with their load.
const NOT_RUN: [&str; 1] = ["demo"];

#[test]
#[ignore = "make test-all: needs other programs"]
fn each_command_of_the_last_release_works() -> Result<()> {
    let mut layout = Layout::local(4);
    for (host, zone) in layout.hosts.iter_mut().zip(["north", "east", "south", "west"]) {
        // A new node gets replicas after half of `dead_after_s`.
        host.settings = format!("zone = \"{zone}\"\ntiming.dead_after_s = 6");
    }
    let mut duet = Released::new(Cluster::start(layout)?)?;

    get_started(&mut duet)?;
    for namespace in ["orders", "carts"] {
        use_values(&mut duet, namespace)?;
        use_counters_sets_and_maps(&mut duet, namespace)?;
        watch(&mut duet, namespace)?;
    }
    resolve_a_conflict(&mut duet)?;
    coordinate(&mut duet)?;
    change_settings(&mut duet)?;
    protect_defer_and_rewind(&mut duet)?;
    invite(&mut duet)?;
    switch_modes(&mut duet)?;
    manage_permissions(&mut duet)?;
    monitor(&mut duet)?;
    save_and_restore(&mut duet)?;
    add_and_remove_nodes(&mut duet)?;
    replace_a_lost_node(&mut duet)?;
    recover_without_a_majority(&mut duet)?;

    let missing = Vec::from_iter(duet.commands.difference(&duet.succeeded));
    ensure!(missing == NOT_RUN, "these commands were not run: {missing:?}");
    Ok(())
}

fn get_started(duet: &mut Released) -> Result<()> {
    duet.prints("version", "duet ")?;
    duet.prints("completion bash", "complete -F")?;
    duet.run("pki init --cluster other --dir pki")?;
    duet.run("pki issue --client ada --dir pki --out pki/ada")?;
    ensure!(duet.read("pki/ada.pem")?.contains("BEGIN CERTIFICATE"));

    // The release writes the certificates and the configuration for a node of this build.
    let playground = duet.start("playground --nodes 3 --base-port 0 --dir playground --json")?;
    playground.awaits("endpoints")?;
    duet.answers("ns create first --context playground", json!({"nodes": [1, 2, 3]}))?;
    duet.run("playground cut 3 --dir playground")?;
    duet.run("playground heal --dir playground")?;
    duet.interrupt(playground)?;

    duet.run("context add test")?;
    duet.run("context use test")?;
    duet.answers("context list", json!({"current": "test"}))?;
    duet.run("context delete test")?;
    duet.answers("context list", json!({"current": null}))?;

    duet.answers("upgrade --hold", json!({"held": true}))?;
    duet.answers("upgrade --raise", json!({"held": false, "next": null}))?;

    // Each write to `carts` reaches all replicas, so the next command reads it on any node.
    duet.answers("ns create orders --nodes 1,2,3", json!({"mode": "strong", "nodes": [1, 2, 3]}))?;
    duet.answers("ns create carts --nodes 1,2,3 --mode eventual --copies 3", json!({"copies": 3}))?;
    duet.answers("ns list", json!({"namespaces": [{"name": "carts", "mode": "eventual"}, {"name": "orders"}]}))?;
    duet.fails("get unknown tea", 4, "namespace_not_found")
}

fn use_values(duet: &mut Released, namespace: &str) -> Result<()> {
    let written = duet.json(&format!("put {namespace} tea green --copies 3 --session session"))?;
    let tea = json!({"value": "green", "version": written["version"]});
    for option in ["--session session", "--no-session", "--freshness quorum", "--freshness if-possible"] {
        duet.answers(&format!("get {namespace} tea {option}"), tea.clone())?;
    }
    duet.awaits(&format!("get {namespace} tea --local"), tea.clone())?;
    duet.awaits(&format!("get {namespace} tea --freshness 30s"), tea)?;

    duet.run(&format!("put {namespace} draft/1 one --ttl 1h"))?;
    ensure!(duet.json(&format!("get {namespace} draft/1 --details"))?["expires_ms"].is_u64());
    duet.run(&format!("expire {namespace} draft/1 --never"))?;
    duet.answers(&format!("get {namespace} draft/1 --details"), json!({"expires_ms": null}))?;

    duet.run(&format!("put {namespace} draft/2 two"))?;
    duet.prints(&format!("scan {namespace} --prefix draft/"), "draft/1\tone\ndraft/2\ttwo\n")?;
    duet.prints(&format!("scan {namespace} --reverse"), "draft/2\ttwo\ndraft/1\tone\n")?;
    duet.answers(&format!("scan {namespace} --count"), json!({"count": 3}))?;

    duet.run(&format!("del {namespace} draft/1"))?;
    duet.fails(&format!("get {namespace} draft/1"), 4, "not_found")?;
    duet.answers(&format!("del {namespace} --prefix draft/ --yes"), json!({"keys": 1}))
}

fn use_counters_sets_and_maps(duet: &mut Released, namespace: &str) -> Result<()> {
    // An addition with an id counts once.
    duet.prints(&format!("add {namespace} sold 5 --id order-7"), "5\n")?;
    duet.prints(&format!("add {namespace} sold 5 --id order-7"), "5\n")?;
    duet.prints(&format!("add {namespace} sold --session session"), "6\n")?;

    duet.run(&format!("set add {namespace} tags red green blue"))?;
    duet.run(&format!("set remove {namespace} tags green"))?;
    duet.run(&format!("set has {namespace} tags red"))?;
    duet.prints(&format!("set size {namespace} tags"), "2\n")?;
    duet.prints(&format!("set list {namespace} tags"), "blue\nred\n")?;

    duet.run(&format!("map set {namespace} cart note gift"))?;
    duet.prints(&format!("map add {namespace} cart tea 2"), "2\n")?;
    duet.prints(&format!("map get {namespace} cart"), "note\tgift\ntea\t2\n")?;
    duet.run(&format!("map remove {namespace} cart note"))?;
    duet.prints(&format!("map size {namespace} cart"), "1\n")
}

fn watch(duet: &mut Released, namespace: &str) -> Result<()> {
    let watch = duet.start(&format!("watch {namespace} --prefix tea --snapshot"))?;
    watch.awaits("present\ttea\tgreen\ncomplete\n")?;
    duet.run(&format!("put {namespace} tea black"))?;
    watch.awaits("put\ttea\tblack\n")?;
    duet.interrupt(watch)
}

fn resolve_a_conflict(duet: &mut Released) -> Result<()> {
    Runtime::new()?.block_on(async {
        let carts = duet.cluster.client().await?.namespace("carts")?;
        contest(&carts, "contested".into()).await.context("causing a conflict")
    })?;

    let listed = duet.json("conflicts carts --prefix contested")?;
    let conflict = &listed["conflicts"][0];
    ensure!(includes(conflict, &json!({"loser": {"value": "lost"}, "winner": {"value": "won"}})), "{listed}");

    let id = conflict["id"].as_str().context("an id")?;
    duet.run(&format!("conflicts carts --put-back {id}"))?;
    duet.prints("get carts contested", "lost\n")?;
    duet.awaits("conflicts carts --prefix contested", json!({"conflicts": []}))
}

fn coordinate(duet: &mut Released) -> Result<()> {
    let version = duet.run("cas orders order/1 new --absent")?;
    duet.fails("cas orders order/1 again --absent", 4, "compare_failed")?;
    duet.run(&format!("cas orders order/1 paid --expect {version}"))?;

    let transaction = json!({
        "compare": [{"key": "order/1", "present": true}],
        "then": [{"put": "order/2", "value": "new"}],
        "read": ["order/1", "order/2"],
    });
    duet.write("txn.json", &transaction.to_string())?;
    duet.answers("txn orders txn.json", json!({"held": true, "reads": [{"value": "paid"}, {"value": "new"}]}))?;

    // A second process gets the lock only after the first one has ended.
    let holder = duet.start("lock orders nightly --json")?;
    holder.awaits("token")?;
    duet.fails("lock orders nightly --no-wait", 4, "not_found")?;
    duet.interrupt(holder)?;
    duet.prints("lock orders nightly -- echo inside", "inside\n")?;

    let earlier: u64 = duet.run("timestamp")?.trim().parse()?;
    let later: u64 = duet.run("timestamp")?.trim().parse()?;
    ensure!(earlier < later);
    Ok(())
}

fn change_settings(duet: &mut Released) -> Result<()> {
    // All settings are changed before the first one is read, so no setter may undo another one.
    duet.run("ns set-history orders 1000")?;
    duet.run("ns quota orders --disk 1GiB")?;
    duet.run("ns quota orders --bytes 1MiB --keys 500 --requests 9000 --watches 20")?;
    duet.run("ns record orders writes --when-full refuse")?;
    duet.run("ns pin orders")?;
    duet.run("ns place orders --leader-zone north")?;
    duet.run("ns set-copies orders 2")?;
    check_settings(duet, "orders")?;

    duet.fails("ns switch orders --to eventual --yes", 1, "invalid_request")?;

    // The history has an earlier value until it is compacted.
    duet.run("put orders price 4")?;
    let earlier = duet.json("get orders price --details")?["revision"].take();
    duet.run("put orders price 5")?;
    let later = duet.json("get orders price --details")?["revision"].take();
    duet.prints(&format!("get orders price --at {earlier}"), "4\n")?;
    duet.run(&format!("ns compact orders {later}"))?;
    duet.awaits_exit(&format!("get orders price --at {earlier}"), 1, json!({"error": {"code": "compacted"}}))?;

    // A new namespace begins with the default quota.
    let quota = json!({"keys": 70, "disk": 1 << 30});
    duet.run("ns default-quota team.* --keys 70 --disk 1GiB")?;
    duet.answers("ns default-quota", json!([{"pattern": "team.*", "quota": quota}]))?;
    duet.run("ns create team.a --nodes 1,2,3 --history 10m")?;
    duet.awaits("ns quota team.a", json!({"quota": quota}))?;
    duet.answers("ns set-history team.a", json!({"history": {"Millis": 600_000}}))?;

    // Each setting can be removed.
    duet.run("ns pin team.a")?;
    duet.run("ns record team.a writes")?;
    duet.run("ns place team.a --leader-zone north")?;
    duet.run("ns unpin team.a")?;
    duet.answers("ns show team.a", json!({"pinned": false}))?;
    duet.run("ns record team.a off")?;
    duet.answers("ns record team.a", json!({"recording": {"requests": "off"}}))?;
    duet.run("ns quota team.a --keys off --disk off")?;
    duet.awaits("ns quota team.a", json!({"quota": {"keys": null, "disk": null}}))?;
    duet.run("ns set-history team.a off")?;
    duet.answers("ns set-history team.a", json!({"history": null}))?;

    // While moves are held, the automatic namespace stays on its nodes.
    duet.answers("balance --hold", json!({"held": true}))?;
    duet.run("ns place team.a --automatic --any-zone")?;
    duet.answers("ns place team.a", json!({"namespaces": [{"automatic": true, "leader_zone": null}]}))?;

    duet.run("ns delete team.a --yes")?;
    duet.fails("ns show team.a", 4, "namespace_not_found")
}

/// Checks that a namespace has the settings that [`change_settings`] gives to `orders`.
fn check_settings(duet: &mut Released, namespace: &str) -> Result<()> {
    let quota = json!({"bytes": 1 << 20, "keys": 500, "disk": 1 << 30, "requests": 9000, "watches": 20});
    let recording = json!({"requests": "writes", "when_full": "refuse"});
    duet.awaits(&format!("ns quota {namespace}"), json!({"quota": quota}))?;
    duet.answers(&format!("ns record {namespace}"), json!({"recording": recording}))?;
    duet.answers(&format!("ns set-history {namespace}"), json!({"history": {"Revisions": 1000}}))?;
    duet.answers(&format!("ns place {namespace}"), json!({"namespaces": [{"leader_zone": "north"}]}))?;
    duet.answers(&format!("ns show {namespace}"), json!({"pinned": true, "copies": 2}))
}

fn protect_defer_and_rewind(duet: &mut Released) -> Result<()> {
    duet.run("ns create stock --nodes 1,2,3 --history 10m")?;
    duet.run("ns set-replicas stock 3")?;

    duet.prints("ns set-deferred stock on", "on\n")?;
    duet.prints("add stock tea 5 --defer", "5\n")?;
    duet.answers("deferred stock", json!({"writes": []}))?;

    duet.run("put stock price 4")?;
    let earlier = duet.json("get stock price --details")?["revision"].take();
    duet.run("put stock price 5")?;
    duet.run(&format!("rewind stock --to {earlier} --state rewind"))?;
    duet.prints("get stock price", "4\n")?;

    duet.run("ns protect stock")?;
    duet.fails("ns delete stock --yes", 1, "invalid_request")?;
    duet.run("ns unprotect stock")?;
    duet.run("ns delete stock --yes").map(drop)
}

/// Uses the invitations of a node that `duetd init` of this build has set up.
fn invite(duet: &mut Released) -> Result<()> {
    let port = Port::claim()?;
    let duetd = |line: &str| {
        let mut duetd = Command::new(binary("duetd")?);
        duetd
            .args(line.split(' '))
            .current_dir(duet.cluster.path(""))
            .env("XDG_CONFIG_HOME", duet.cluster.path("config"));
        anyhow::Ok(duetd)
    };
    let init = duetd(&format!("init --dir signer --listen 127.0.0.1:{} --http off", port.number()))?.output()?;
    ensure!(init.status.success(), "{init:?}");
    let signer = Running::start("duetd", duetd("--config signer/duetd.toml")?)?;
    duet.awaits("upgrade --raise --context duet", json!({"next": null}))?;

    let invitation = duet.json("client invite till --context duet")?;
    duet.run(&format!("join {} --dir till", invitation["token"].as_str().context("a token")?))?;
    duet.prints("client list --context duet", "till")?;
    duet.run("client revoke till --context duet")?;

    let invitation = duet.json("node invite --context duet")?;
    let id = invitation["id"].as_str().context("an id")?;
    duet.prints("invitation list --context duet", id)?;
    duet.run(&format!("invitation revoke {id} --context duet"))?;

    drop(signer);
    duet.run("context delete duet").map(drop)
}

fn switch_modes(duet: &mut Released) -> Result<()> {
    duet.awaits("ns switch carts --to strong --plan", json!({"from": "eventual", "blocks": []}))?;
    for mode in ["strong", "eventual"] {
        duet.answers(&format!("ns switch carts --to {mode} --yes"), json!({"switched": true, "to": mode}))?;
        duet.answers("ns verify carts --deep --within 30s", json!({"verified": true, "mode": mode}))?;
        duet.prints("get carts tea", "black\n")?;
    }
    let history = json!([{"to": "strong"}, {"to": "eventual"}]);
    duet.answers("ns show carts --late", json!({"switch": {"history": history}, "late": {"writes": []}}))?;
    duet.fails("ns switch carts --abort", 1, "invalid_request")?;
    duet.fails("cas carts tea white --present", 1, "unsupported")
}

fn manage_permissions(duet: &mut Released) -> Result<()> {
    duet.prints("whoami", "ops")?;
    duet.prints("grant whoami", "ops")?;

    duet.run("user add ada")?;
    duet.run_with_input("user password ada", "secret\n")?;
    duet.run("role add readers")?;
    duet.run("user give ada readers")?;
    duet.answers("user list", json!({"users": [{"name": "ada", "proof": "password", "roles": ["readers"]}]}))?;
    duet.answers("role list", json!({"roles": [{"name": "readers", "users": ["ada"]}]}))?;

    duet.run("grant orders --to ada --prefix draft/ --write")?;
    duet.run("grant * --role readers --prefix public/ --read")?;
    duet.prints("grant list orders", "draft/")?;
    duet.prints("user show ada", "public/")?;

    duet.run("revoke orders --from ada --prefix draft/")?;
    ensure!(!duet.run("grant list orders")?.contains("draft/"));
    duet.run("grant revoke * --role readers --prefix public/")?;
    ensure!(!duet.run("user show ada")?.contains("public/"));

    duet.run("user take ada readers")?;
    duet.answers("role list", json!({"roles": [{"name": "readers", "users": []}]}))?;
    duet.run("role delete readers")?;
    duet.fails("user give ada readers", 4, "role_not_found")?;
    duet.run("user delete ada")?;
    duet.fails("user show ada", 4, "not_found")?;

    duet.prints("audit", "readers")?;
    duet.answers("audit --verify", json!({"verified": true}))
}

fn monitor(duet: &mut Released) -> Result<()> {
    let nodes = json!([{"id": 1, "zone": "north"}, {"id": 4, "reachable": true}]);
    duet.awaits("status", json!({"healthy": true, "nodes": nodes}))?;
    duet.awaits("top --once --interval 200ms", json!({"namespaces": [{"name": "orders", "present": 3}]}))?;

    // The console serves the HTTP API through the client of the release.
    let port = Port::claim()?;
    let web = duet.start(&format!("web --port {}", port.number()))?;
    let link = web.awaits("\n")?;
    let (url, token) = link.trim().split_once("#token=").context("a link")?;
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--max-time", "60", "--oauth2-bearer", token]);
    let answer = curl.arg(format!("{url}v1/ns/orders/keys/tea")).output()?;
    ensure!(answer.stdout == b"black", "{answer:?}");
    duet.interrupt(web)?;

    let report = duet.json("bench load --duration 1s --warm-up 100ms --keys 20 --clients 2 --rate 100")?;
    ensure!(report["all"]["requests"].as_u64() > Some(0), "{report}");
    ensure!(includes(&report["all"], &json!({"errors": 0, "unknown": 0})), "{report}");
    Ok(())
}

fn save_and_restore(duet: &mut Released) -> Result<()> {
    let records = duet.run("export orders -")?;
    ensure!(records.contains("paid") && records.contains("blue"), "{records}");
    duet.run("ns create imported --nodes 1,2,3 --mode eventual --copies 3")?;
    duet.run_with_input("import imported -", &records)?;
    ensure!(duet.run("scan imported")? == duet.run("scan orders")?);

    // A snapshot keeps the settings and the versions.
    let both = json!({"namespaces": [{"name": "carts", "mode": "eventual"}, {"name": "orders", "mode": "strong"}]});
    duet.answers("snapshot save monday.duet", both.clone())?;
    duet.answers("snapshot verify monday.duet", both.clone())?;
    duet.run("snapshot restore monday.duet orders --as copy")?;
    ensure!(duet.run("get copy tea --version")? == duet.run("get orders tea --version")?);
    check_settings(duet, "copy")?;

    // A backup brings a deleted namespace back.
    duet.answers("backup tuesday", both)?;
    duet.run("ns delete copy --yes")?;
    duet.run("restore tuesday copy")?;
    ensure!(duet.run("scan copy")? == duet.run("scan orders")?);
    check_settings(duet, "copy")?;
    duet.run("ns delete copy --yes")?;
    Ok(())
}

fn add_and_remove_nodes(duet: &mut Released) -> Result<()> {
    // Node 5 is registered by mistake.
    let port = Port::claim()?;
    let address = format!("127.0.0.1:{}", port.number());
    duet.answers(&format!("node add {address}"), json!({"id": 5}))?;
    duet.awaits("node list", json!({"nodes": [{"id": 5, "address": address}]}))?;
    duet.answers("node remove 5", json!({"removed": 5}))?;

    // Node 4 gets a replica, hands it back, and leaves.
    duet.run("ns replicas orders 1,2,4")?;
    duet.awaits("ns show orders", json!({"nodes": [1, 2, 4]}))?;
    duet.answers("balance --resume", json!({"held": false}))?;
    duet.answers("node drain 4", json!({"draining": true, "replicas": 0}))?;
    duet.awaits("ns show orders", json!({"nodes": [1, 2, 3]}))?;
    duet.awaits("node stoppable 4", json!({"stoppable": true}))?;
    duet.cluster.stop(4)?;
    duet.run("node remove 4")?;
    duet.awaits("status", json!({"healthy": true}))
}

fn replace_a_lost_node(duet: &mut Released) -> Result<()> {
    // With one copy, node 3 may have writes that no other node has.
    duet.answers("ns set-copies carts 1", json!({"copies": 1}))?;
    duet.answers("ns set-copies imported 1", json!({"copies": 1}))?;
    duet.cluster.kill(3)?;
    duet.awaits_exit("status", 5, json!({"healthy": false, "nodes": [{"id": 3, "reachable": false}]}))?;
    duet.awaits_exit("node stoppable 2", 5, json!({"stoppable": false}))?;

    duet.answers("node replace 3", json!({"id": 6}))?;
    duet.cluster.start_successor(3, 6)?;

    // Both eventual namespaces wait for these writes, until the operator gives them up.
    let blocked = |name: &str| json!({"blocked": [{"namespace": name, "node": 3, "awaits_writes": true}]});
    duet.awaits_exit("balance", 5, blocked("carts"))?;
    duet.answers("ns forget carts 3 --yes", json!({"forgotten": 3}))?;
    duet.awaits_exit("balance", 5, blocked("imported"))?;
    duet.answers("node forget 3 --yes", json!({"namespaces": ["imported"]}))?;

    duet.awaits("status", json!({"healthy": true}))?;
    duet.answers("ns show carts", json!({"nodes": [1, 2, 6]}))
}

fn recover_without_a_majority(duet: &mut Released) -> Result<()> {
    duet.fails("recover --lost 2,6 --yes", 5, "not_lost")?;
    duet.cluster.kill(2)?;
    duet.cluster.kill(6)?;
    duet.answers("recover --lost 2,6 --yes", json!({"survivors": [1], "recovered": true}))?;

    for namespace in ["orders", "carts"] {
        duet.prints(&format!("get {namespace} tea"), "black\n")?;
        duet.prints(&format!("add {namespace} sold"), "7\n")?;
    }
    Ok(())
}

/// The `duet` of the release, with a cluster of this build. Commands run in the cluster's folder.
struct Released {
    program: PathBuf,
    cluster: Cluster,
    /// All commands that the help lists, such as `ns create`.
    commands: BTreeSet<String>,
    /// The commands that have ended with exit code 0 at least once.
    succeeded: BTreeSet<String>,
}

impl Released {
    fn new(cluster: Cluster) -> Result<Released> {
        let folder = env::var_os("DUET_RELEASED_BIN_DIR");
        let folder = folder.context("DUET_RELEASED_BIN_DIR is not set; make upgrade-test sets it")?;
        let program = fs::canonicalize(folder)?.join("duet");
        let mut duet = Released { program, cluster, commands: BTreeSet::new(), succeeded: BTreeSet::new() };
        duet.commands = duet.commands_below("")?;
        ensure!(duet.commands.contains("ns create"), "the help has another layout: {:?}", duet.commands);
        Ok(duet)
    }

    /// Runs a command that must succeed, and returns its output. Spaces separate the arguments.
    fn run(&mut self, line: &str) -> Result<String> {
        let running = self.start(line)?;
        self.finish(running)?.expect_exit(0)
    }

    fn run_with_input(&mut self, line: &str, input: &str) -> Result<String> {
        self.write("input", input)?;
        let running = self.start_with_input(line, File::open(self.cluster.path("input"))?.into())?;
        self.finish(running)?.expect_exit(0)
    }

    fn prints(&mut self, line: &str, part: &str) -> Result<()> {
        let output = self.run(line)?;
        ensure!(output.contains(part), "duet {line}: expected {part:?} in {output:?}");
        Ok(())
    }

    fn json(&mut self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{line} --json"))?)?)
    }

    /// Runs a command that must succeed with a JSON document that [`includes`] the expected one.
    fn answers(&mut self, line: &str, expected: Value) -> Result<()> {
        let found = self.json(line)?;
        ensure!(includes(&found, &expected), "duet {line}: expected {expected} in {found}");
        Ok(())
    }

    /// Runs a command that must fail with an exit code and an error code.
    fn fails(&mut self, line: &str, exit: i32, code: &str) -> Result<()> {
        let running = self.start(&format!("{line} --json"))?;
        let found: Value = serde_json::from_str(&self.finish(running)?.expect_exit(exit)?)?;
        ensure!(found["error"]["code"] == code, "duet {line}: expected {code} in {found}");
        Ok(())
    }

    /// Repeats a command until it succeeds with a JSON document that [`includes`] the expected one.
    fn awaits(&mut self, line: &str, expected: Value) -> Result<()> {
        self.awaits_exit(line, 0, expected)
    }

    fn awaits_exit(&mut self, line: &str, exit: i32, expected: Value) -> Result<()> {
        let mut found = Value::Null;
        let waited = until(&format!("duet {line} ends with {exit} and {expected}"), || {
            let running = self.start(&format!("{line} --json"))?;
            let ended = self.finish(running)?;
            found = serde_json::from_str(&ended.output).context(ended.errors)?;
            Ok(ended.exit == Some(exit) && includes(&found, &expected))
        });
        waited.with_context(|| format!("the last answer to duet {line} was {found}"))
    }

    fn start(&self, line: &str) -> Result<Running> {
        self.start_with_input(line, Stdio::null())
    }

    fn start_with_input(&self, line: &str, input: Stdio) -> Result<Running> {
        println!("duet {line}");
        let mut command = self.command(line)?;
        command.stdin(input);
        Running::start(line, command)
    }

    /// Presses Ctrl-C. The command must end with exit code 0.
    fn interrupt(&mut self, running: Running) -> Result<()> {
        running.signal(Signal::SIGINT)?;
        self.finish(running)?.expect_exit(0).map(drop)
    }

    fn finish(&mut self, running: Running) -> Result<Ended> {
        let ended = running.wait()?;
        if ended.exit == Some(0) {
            let words = Vec::from_iter(ended.line.split_whitespace());
            let beginnings = (1..=words.len()).map(|count| words[..count].join(" "));
            self.succeeded.extend(beginnings.filter(|beginning| self.commands.contains(beginning)));
        }
        Ok(ended)
    }

    fn read(&self, file: &str) -> Result<String> {
        fs::read_to_string(self.cluster.path(file)).with_context(|| format!("reading {file}"))
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.cluster.path(file), text)?)
    }

    fn command(&self, line: &str) -> Result<Command> {
        let mut command = self.cluster.duet(Some(&self.program), &["--timeout", "30s"])?;
        command.args(line.split_whitespace());
        command.current_dir(self.cluster.path(""));
        command.env("XDG_CONFIG_HOME", self.cluster.path("config"));
        command.env("DUETD", fs::canonicalize(binary("duetd")?)?);
        Ok(command)
    }

    /// Returns the commands in the help of a command, and those in their help.
    fn commands_below(&self, parent: &str) -> Result<BTreeSet<String>> {
        let help = self.command(&format!("{parent} -h"))?.output()?;
        ensure!(help.status.success(), "duet {parent} -h: {help:?}");

        let mut commands = BTreeSet::new();
        for name in String::from_utf8(help.stdout)?.lines().filter_map(listed_command) {
            let command = format!("{parent} {name}").trim().to_owned();
            commands.extend(self.commands_below(&command)?);
            commands.insert(command);
        }
        Ok(commands)
    }
}

/// Returns `put` for the line `  put  Write a value` of a help.
fn listed_command(line: &str) -> Option<&str> {
    let (name, _purpose) = line.strip_prefix("  ")?.split_once("  ")?;
    let is_command = name.starts_with(char::is_lowercase) && !name.contains(' ');
    (is_command && name != "help").then_some(name)
}

/// Returns whether a document has all expected fields and elements. An empty list stands for itself.
fn includes(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, expected)| found.get(name).is_some_and(|found| includes(found, expected)))
        }
        (Value::Array(found), Value::Array(expected)) if !expected.is_empty() => {
            expected.iter().all(|expected| found.iter().any(|found| includes(found, expected)))
        }
        _ => found == expected,
    }
}

/// A running command. It ends with this value.
struct Running {
    line: String,
    child: Child,
    output: NamedTempFile,
    errors: NamedTempFile,
}

impl Running {
    fn start(line: &str, mut command: Command) -> Result<Running> {
        let output = NamedTempFile::new()?;
        let errors = NamedTempFile::new()?;
        let child = command.stdout(output.reopen()?).stderr(errors.reopen()?).spawn()?;
        Ok(Running { line: line.to_owned(), child, output, errors })
    }

    /// Waits until the output contains a text, and returns the output.
    fn awaits(&self, part: &str) -> Result<String> {
        let waited = until_some(&format!("duet {} prints {part:?}", self.line), || {
            let output = fs::read_to_string(&self.output)?;
            Ok(output.contains(part).then_some(output))
        });
        waited.context(fs::read_to_string(&self.errors)?)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().try_into()?), signal)?)
    }

    fn wait(mut self) -> Result<Ended> {
        let status = until_some(&format!("duet {} ends", self.line), || Ok(self.child.try_wait()?));
        let output = fs::read_to_string(&self.output)?;
        let errors = fs::read_to_string(&self.errors)?;
        let exit = status.context(errors.clone())?.code();
        Ok(Ended { line: self.line.clone(), exit, output, errors })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The result of a command.
#[derive(Debug)]
struct Ended {
    line: String,
    exit: Option<i32>,
    output: String,
    errors: String,
}

impl Ended {
    /// Checks the exit code, and returns the output.
    fn expect_exit(self, exit: i32) -> Result<String> {
        ensure!(self.exit == Some(exit), "expected exit code {exit}: {self:?}");
        Ok(self.output)
    }
}
