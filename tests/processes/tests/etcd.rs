//! The parts of etcd's API that etcd does not have: many namespaces behind one node, and both modes.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{Ipv4Addr, SocketAddr},
    process::{Child, ChildStdout, Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::scope,
};

use anyhow::{Context, Result, ensure};
use duet_etcd::wire::etcdserverpb::{RangeRequest, RangeResponse, kv_client::KvClient, range_request::SortOrder};
use duet_kit::{Cluster, Host, Layout, Port, post, until};
use duet_proto::{ClusterName, NodeId, limits};
use duet_transport::{CertificateAuthority, Identity, Validity};
use serde_json::{Value, json};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

/// The hash of the password `secret`.
const HASH: &str = "$2b$04$sDzDcSLjb3qNR9QAttAySuDVkXvbLZhH8zEdlt7nx.l0jdwXfjQ6u";

/// Sends a document with curl, and returns the answer.
fn curl(options: &[&str], url: &str, document: &Value) -> Result<Value> {
    let document = document.to_string();
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--max-time", "20"]).args(options).args(["--data", &document, url]);
    let output = command.output().context("running curl")?;
    ensure!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).with_context(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn duet(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let output = cluster.duet(None, &[&["--timeout", "20s"], arguments].concat())?.output()?;
    ensure!(output.status.success(), "{arguments:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// A watch of curl.
struct Watch {
    child: Child,
    answers: std::io::Lines<BufReader<ChildStdout>>,
}

impl Watch {
    /// Sends the requests of a stream. Waits until the watch exists.
    fn begin(url: &str, requests: &[Value]) -> Result<Watch> {
        let (watch, created) = Watch::open(&[], url, requests)?;
        ensure!(created["created"] == true, "{created}");
        Ok(watch)
    }

    /// Sends the requests of a stream, and returns the first answer.
    fn open(options: &[&str], url: &str, requests: &[Value]) -> Result<(Watch, Value)> {
        let requests: String = requests.iter().map(Value::to_string).collect();
        let mut command = Command::new("curl");
        command.args([
            "--silent",
            "--no-buffer",
            "--max-time",
            "120",
            "--data",
            &requests,
            &format!("{url}/v3/watch"),
        ]);
        let mut child = command.args(options).stdout(Stdio::piped()).spawn().context("running curl")?;
        let answers = BufReader::new(child.stdout.take().context("the output of curl")?).lines();
        let mut watch = Watch { child, answers };
        let first = watch.next()?;
        Ok((watch, first))
    }

    fn next(&mut self) -> Result<Value> {
        let mut answer: Value = serde_json::from_str(&self.answers.next().context("the watch has ended")??)?;
        Ok(answer["result"].take())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a revision or another number, which JSON has as text.
fn number(value: &Value) -> Result<u64> {
    value.as_str().with_context(|| format!("{value} is no number"))?.parse().context("a number")
}

/// Three nodes that serve a namespace to etcd clients, and their URLs.
fn serving(namespace: &str) -> Result<(Cluster, Vec<Port>, Vec<String>)> {
    let ports = (0..3).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
    let host = |port: &Port| Host {
        settings: format!("etcd.listeners = {{ \"127.0.0.1:{}\" = \"{namespace}\" }}", port.number()),
        ..Host::local()
    };
    let cluster = Cluster::start(Layout { hosts: ports.iter().map(host).collect() })?;
    let urls = ports.iter().map(|port| format!("http://127.0.0.1:{}", port.number())).collect();
    Ok((cluster, ports, urls))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_listener_the_host_name_or_the_user_selects_the_namespace() -> Result<()> {
    let port = Port::claim()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number()));
    let settings = format!(
        "etcd.cert = \"web.pem\"\netcd.key = \"web.key\"\netcd.passwords = \"passwords\"\n\
         etcd.listeners = {{ \"{address}\" = \"plain\" }}\n\
         etcd.hosts = {{ \"kube.test\" = \"kube\" }}\netcd.users = {{ shop = \"orders\" }}"
    );
    let mut cluster = Cluster::prepare(Layout { hosts: vec![Host { settings, ..Host::local() }] })?;
    let name = ClusterName::new("web")?;
    let mut authority = CertificateAuthority::generate(&name, Validity::days(1))?;
    let names = ["kube.test", "duet.test"].map(String::from);
    let issued = authority.issue(&Identity::node(name, NodeId(1)), Validity::days(1), &names)?;
    let folder = cluster.node_folder(1);
    fs::write(folder.join("web.pem"), &issued.cert)?;
    fs::write(folder.join("web.key"), &issued.key)?;
    fs::write(folder.join("passwords"), format!("shop:{HASH}\n"))?;
    fs::write(folder.join("ca.pem"), authority.cert())?;
    cluster.revive(1)?;
    for namespace in ["plain", "kube", "orders"] {
        duet(&cluster, &["ns", "create", namespace, "--history", "10m"])?;
        duet(&cluster, &["put", namespace, "where", namespace])?;
    }
    let authority = folder.join("ca.pem").display().to_string();
    let ask = |host: &str, token: Option<&str>, path: &str, document: &Value| {
        let resolve = format!("{host}:{}:127.0.0.1", port.number());
        let token = format!("Authorization: {}", token.unwrap_or_default());
        let options = ["--cacert", &authority, "--resolve", &resolve, "--header", &token];
        curl(&options, &format!("https://{host}:{}/v3/{path}", port.number()), document)
    };
    let key = json!({ "key": "d2hlcmU=" });
    let value = |answer: &Value| answer["kvs"][0]["value"].as_str().unwrap_or_default().to_owned();
    assert_eq!(value(&ask("duet.test", None, "kv/range", &key)?), "cGxhaW4=", "plain");
    assert_eq!(value(&ask("kube.test", None, "kv/range", &key)?), "a3ViZQ==", "kube");
    let wrong = ask("duet.test", None, "auth/authenticate", &json!({ "name": "shop", "password": "other" }))?;
    assert_eq!(wrong["error"], "etcdserver: authentication failed, invalid user ID or password");
    let user = ask("duet.test", None, "auth/authenticate", &json!({ "name": "shop", "password": "secret" }))?;
    let token = user["token"].as_str().with_context(|| user.to_string())?;
    assert_eq!(value(&ask("kube.test", Some(token), "kv/range", &key)?), "b3JkZXJz", "orders");
    assert_eq!(ask("kube.test", Some("x"), "kv/range", &key)?["error"], "etcdserver: invalid auth token");
    let url = format!("https://kube.test:{}", port.number());
    let resolve = format!("kube.test:{}:127.0.0.1", port.number());
    let options = ["--cacert", &authority, "--resolve", &resolve, "--header", "Authorization: x"];
    let (_watch, first) = Watch::open(&options, &url, &[json!({ "create_request": { "key": "YQ==" } })])?;
    refused(&first, "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token")?;
    let members = ask("kube.test", None, "cluster/member/list", &json!({}))?;
    assert_eq!(members["members"][0]["clientURLs"], json!([format!("https://kube.test:{}", port.number())]));
    Ok(())
}

/// Service discovery continues while two of three members are gone, and the others learn of it afterwards.
#[test]
#[ignore = "make test-all: needs other programs"]
fn an_eventual_namespace_accepts_registrations_without_a_majority() -> Result<()> {
    let (mut cluster, _ports, urls) = serving("services")?;
    duet(&cluster, &["ns", "create", "services", "--mode", "eventual"])?;
    let ask =
        |member: usize, path: &str, document: &Value| curl(&[], &format!("{}/v3/{path}", urls[member]), document);
    until("the members serve the namespace", || {
        Ok(ask(2, "kv/range", &json!({ "key": "YQ==" }))?["error"].is_null())
    })?;
    cluster.kill(1)?;
    cluster.kill(2)?;
    let lease = ask(2, "lease/grant", &json!({ "TTL": 600 }))?["ID"].take();
    let short = ask(2, "lease/grant", &json!({ "TTL": 1 }))?["ID"].take();
    let put = ask(2, "kv/put", &json!({ "key": "c3ZjL2E=", "value": "MQ==", "lease": lease }))?;
    assert!(put["error"].is_null(), "{put}");
    ask(2, "kv/put", &json!({ "key": "c3ZjL2I=", "value": "Mg==", "lease": short }))?;
    let renewed = ask(2, "lease/keepalive", &json!({ "ID": lease }))?;
    assert_eq!(renewed["result"]["TTL"], "600", "{renewed}");
    let compared = json!({ "compare": [{ "target": "VERSION", "key": "YQ==", "version": 0 }] });
    assert!(ask(2, "kv/txn", &compared)?["error"].as_str().is_some_and(|why| why.contains("eventual mode")));
    let all = json!({ "key": "c3ZjLw==", "range_end": "c3ZjMA==" });
    let keys = |found: &Value| -> Vec<String> {
        let found = found["kvs"].as_array().cloned().unwrap_or_default();
        found.iter().map(|kv| kv["key"].as_str().unwrap_or_default().to_owned()).collect()
    };
    until("the short lease ends", || Ok(keys(&ask(2, "kv/range", &all)?) == ["c3ZjL2E="]))?;
    cluster.revive(1)?;
    cluster.revive(2)?;
    until("another member has the registration", || Ok(keys(&ask(0, "kv/range", &all)?) == ["c3ZjL2E="]))?;
    let found = ask(0, "kv/range", &all)?;
    assert_eq!(found["kvs"][0]["lease"], lease);
    ask(1, "lease/revoke", &json!({ "ID": lease }))?;
    until("the value of a revoked lease ends", || Ok(keys(&ask(0, "kv/range", &all)?).is_empty()))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn no_acknowledged_write_is_lost_when_the_mode_changes() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let stop = AtomicBool::new(false);
    let acknowledged = Mutex::new(Vec::new());
    let written = || acknowledged.lock().map_or(0, |written: std::sync::MutexGuard<'_, Vec<i32>>| written.len());
    scope(|threads| {
        for (writer, url) in (0..).zip(&urls) {
            let stop = &stop;
            let acknowledged = &acknowledged;
            threads.spawn(move || {
                for number in (writer..).step_by(3).take_while(|_| !stop.load(Relaxed)) {
                    let key = encoded(&format!("{number:06}"));
                    let put = curl(&[], &format!("{url}/v3/kv/put"), &json!({ "key": key, "value": "MQ==" }));
                    if put.is_ok_and(|answer| answer["error"].is_null())
                        && let Ok(mut written) = acknowledged.lock()
                    {
                        written.push(number);
                    }
                }
            });
        }
        let switched = (|| {
            for mode in ["eventual", "strong"] {
                let before = written();
                until("a write succeeds", || Ok(written() > before + 20))?;
                duet(&cluster, &["ns", "switch", "orders", "--to", mode, "--yes"])?;
            }
            let before = written();
            until("a write succeeds after the switches", || Ok(written() > before + 20))
        })();
        stop.store(true, Relaxed);
        switched
    })?;
    let all = curl(&[], &format!("{}/v3/kv/range", urls[0]), &json!({ "key": "AA==", "range_end": "AA==" }))?;
    let found = all["kvs"].as_array().context("no keys")?;
    let found: std::collections::BTreeSet<&str> = found.iter().filter_map(|kv| kv["key"].as_str()).collect();
    let written = acknowledged.into_inner().unwrap_or_default();
    let lost: Vec<&i32> = written.iter().filter(|n| !found.contains(encoded(&format!("{n:06}")).as_str())).collect();
    ensure!(lost.is_empty(), "of {} acknowledged writes, these are lost: {lost:?}", written.len());
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_lease_continues_when_the_mode_changes() -> Result<()> {
    let (cluster, _ports, urls) = serving("services")?;
    duet(&cluster, &["ns", "create", "services", "--history", "10m"])?;
    let ask = |path: &str, document: &Value| curl(&[], &format!("{}/v3/{path}", urls[0]), document);
    let lease = ask("lease/grant", &json!({ "TTL": 600 }))?["ID"].take();
    ask("kv/put", &json!({ "key": "YQ==", "value": "MQ==", "lease": lease }))?;
    for mode in ["eventual", "strong"] {
        duet(&cluster, &["ns", "switch", "services", "--to", mode, "--yes"])?;
        let renewed = ask("lease/keepalive", &json!({ "ID": lease }))?;
        assert_eq!(renewed["result"]["TTL"], "600", "{mode}: {renewed}");
        assert_eq!(ask("kv/range", &json!({ "key": "YQ==" }))?["kvs"][0]["lease"], lease, "{mode}");
    }
    ask("lease/revoke", &json!({ "ID": lease }))?;
    assert_eq!(ask("kv/range", &json!({ "key": "YQ==" }))?["kvs"], Value::Null);
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_revision_from_before_a_switch_is_compacted() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let put = |value: &str| curl(&[], &format!("{}/v3/kv/put", urls[0]), &json!({ "key": "YQ==", "value": value }));
    let known = number(&put("MQ==")?["header"]["revision"])?;
    for mode in ["eventual", "strong"] {
        duet(&cluster, &["ns", "switch", "orders", "--to", mode, "--yes"])?;
        let written = put("Mg==")?;
        ensure!(mode == "strong" || written["error"].is_null(), "{written}");
    }
    let from = |first: u64| json!({ "create_request": { "key": "YQ==", "start_revision": first.to_string() } });
    let answer = Watch::begin(&urls[1], &[from(known + 1)])?.next()?;
    ensure!(answer["canceled"] == true && answer["events"].is_null(), "{answer}");
    // A client that continues from there gets complete events.
    let mut first = number(&answer["compact_revision"])?;
    until("a watch begins", || {
        let mut watch = Watch::begin(&urls[1], &[from(first)])?;
        put("Mw==")?;
        let answer = watch.next()?;
        if answer["canceled"] == true {
            first = number(&answer["compact_revision"])?;
            return Ok(false);
        }
        let events = answer["events"].as_array().context("events")?;
        ensure!(events.iter().all(|event| event["kv"]["value"].is_string()), "{answer}");
        Ok(true)
    })
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_namespace_does_not_continue_a_deleted_one_with_its_name() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    let ask = |path: &str, document: &Value| curl(&[], &format!("{}/v3/{path}", urls[0]), document);
    // The names of the keys: a1, a2, a3, b1, b2.
    let create = |keys: &[&str]| -> Result<u64> {
        duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
        let mut revision = 0;
        for key in keys {
            until("a write succeeds", || {
                let written = ask("kv/put", &json!({ "key": key, "value": "MQ==" }))?;
                revision = number(&written["header"]["revision"]).unwrap_or_default();
                Ok(revision > 0)
            })?;
        }
        Ok(revision)
    };
    let known = create(&["YTE=", "YTI=", "YTM="])?;
    let mut open = Watch::begin(&urls[0], &[json!({ "create_request": { "key": "AA==", "range_end": "AA==" } })])?;
    // The first page leaves the number of the others behind.
    ask("kv/range", &json!({ "key": "YTE=", "range_end": "Yg==", "limit": 1 }))?;
    duet(&cluster, &["ns", "delete", "orders", "--yes"])?;
    create(&["YTE=", "YjE=", "YjI="])?;
    let rest = ask("kv/range", &json!({ "key": "YTEA", "range_end": "Yg==", "limit": 1 }))?;
    ensure!(rest["count"].is_null() && rest["more"].is_null(), "{rest}");
    ensure!(open.next()?["canceled"] == true, "an open watch continues in another namespace");
    let from = json!({ "create_request": { "key": "YTE=", "start_revision": (known + 1).to_string() } });
    let answer = Watch::begin(&urls[1], &[from])?.next()?;
    ensure!(answer["canceled"] == true && number(&answer["compact_revision"])? > known, "{answer}");
    Ok(())
}

/// A client that is told of an earlier revision than it wants would go back.
#[test]
#[ignore = "make test-all: needs other programs"]
fn progress_is_not_reported_before_a_watch_begins() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let put =
        || number(&curl(&[], &format!("{}/v3/kv/put", urls[0]), &json!({ "key": "YQ==" }))?["header"]["revision"]);
    let first = put()? + 2;
    let create = json!({ "create_request": { "key": "Yg==", "start_revision": first.to_string() } });
    let mut watch = Watch::begin(&urls[0], &[create, json!({ "progress_request": {} })])?;
    while put()? < first {}
    let progress = watch.next()?;
    ensure!(progress["events"].is_null() && number(&progress["header"]["revision"])? >= first, "{progress}");
    Ok(())
}

/// A stale member is recognized by its term.
#[test]
#[ignore = "make test-all: needs other programs"]
fn terms_rise_with_each_leader_epoch_and_namespace() -> Result<()> {
    let (mut cluster, _ports, urls) = serving("orders")?;
    // The third node asks the members.
    let create = |cluster: &Cluster| duet(cluster, &["ns", "create", "orders", "--nodes", "1,2", "--history", "10m"]);
    create(&cluster)?;
    let mut highest = 0;
    let mut check = |what: &str| {
        let mut terms = Vec::new();
        until(&format!("the members have a common term above {highest} after {what}"), || {
            terms.clear();
            for url in &urls {
                let read = curl(&[], &format!("{url}/v3/kv/range"), &json!({ "key": "YQ==" }))?;
                let status = curl(&[], &format!("{url}/v3/maintenance/status"), &json!({}))?;
                terms.extend([number(&read["header"]["raft_term"]).ok(), number(&status["raftTerm"]).ok()]);
            }
            // No member may go back, even while the others learn of the new leader.
            ensure!(terms.iter().flatten().all(|term| *term >= highest), "{terms:?} after {highest} and {what}");
            Ok(terms.iter().all(|term| term.is_some_and(|term| term > highest && Some(term) == terms[0])))
        })?;
        highest = terms[0].unwrap_or_default();
        anyhow::Ok(())
    };
    check("the creation")?;
    // With two members, a new leader needs both.
    cluster.kill(1)?;
    cluster.kill(2)?;
    cluster.revive(1)?;
    cluster.revive(2)?;
    check("an election")?;
    for mode in ["eventual", "strong"] {
        duet(&cluster, &["ns", "switch", "orders", "--to", mode, "--yes"])?;
        check(mode)?;
    }
    duet(&cluster, &["ns", "delete", "orders", "--yes"])?;
    create(&cluster)?;
    check("another creation")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_range_arrives_in_parts() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let put = |key: &str, size: usize| {
        let value = encoded(&"value-".repeat(size / 6));
        curl(&[], &format!("{}/v3/kv/put", urls[0]), &json!({ "key": encoded(key), "value": value }))
    };
    until("a write succeeds", || Ok(put("k00000", 90_000)?["error"].is_null()))?;
    for key in 1..30 {
        put(&format!("k{key:05}"), 90_000)?;
    }
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    for mode in ["strong", "eventual"] {
        if mode == "eventual" {
            duet(&cluster, &["ns", "switch", "orders", "--to", mode, "--yes"])?;
        }
        grpc(&urls[0], async |mut client| {
            let whole = client.range(all.clone()).await?.into_inner();
            ensure!(whole.kvs.len() == 30, "{mode}: {} keys", whole.kvs.len());
            let mut stream = client.range_stream(all.clone()).await?.into_inner();
            let mut parts = Vec::new();
            while let Some(next) = stream.message().await? {
                if parts.is_empty() && mode == "strong" {
                    // All parts are as of the first moment.
                    put("k00029", 6)?;
                }
                parts.push(next.range_response.context("a part is empty")?);
            }
            let entries: Vec<_> = parts.iter().flat_map(|part| part.kvs.clone()).collect();
            ensure!(entries == whole.kvs, "{mode}: the parts have other entries than the whole");
            let (last, others) = parts.split_last().context("no part")?;
            ensure!(others.len() > 1, "{mode}: {} parts", parts.len());
            let size = |part: &RangeResponse| part.kvs.iter().map(|entry| entry.value.len()).sum::<usize>();
            // The last entry of a part may exceed the limit.
            let most = limits::SCAN_BYTES as usize + 90_000;
            ensure!(parts.iter().all(|part| size(part) <= most), "{mode}: a large part");
            ensure!(others.iter().all(|part| part.header.is_none() && part.count == 0 && !part.more), "{mode}");
            ensure!(last.count == 30 && !last.more, "{mode}: {} of {}", last.more, last.count);
            let revision = |answer: &RangeResponse| answer.header.as_ref().map(|header| header.revision);
            ensure!(mode == "eventual" || revision(last) == revision(&whole), "{:?}", last.header);

            let limited = RangeRequest { limit: 20, keys_only: true, ..all.clone() };
            let answer = merged(&mut client, limited.clone()).await?;
            let expected = client.range(limited).await?.into_inner();
            ensure!((answer.kvs, answer.count, answer.more) == (expected.kvs, expected.count, true), "{mode}");
            let counted = merged(&mut client, RangeRequest { count_only: true, ..all.clone() }).await?;
            ensure!(counted.kvs.is_empty() && counted.count == expected.count, "{mode}: {}", counted.count);

            let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..all.clone() };
            let bounded = RangeRequest { min_mod_revision: 2, ..all.clone() };
            for (request, code) in [
                (sorted, Code::Unimplemented),
                (bounded, Code::Unimplemented),
                (RangeRequest::default(), Code::InvalidArgument),
            ] {
                let refused = merged(&mut client, request).await.err().context("it is not refused")?;
                ensure!(refused.code() == code, "{mode}: {refused}");
            }
            if mode == "strong" {
                let later = RangeRequest { revision: 1 << 40, ..all.clone() };
                let refused = merged(&mut client, later).await.err().context("it is not refused")?;
                ensure!(refused.message() == FUTURE, "{refused}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Runs a transaction whose branch `failure` writes a key and reads a future revision. `inner` puts the read into the
/// branch of an inner transaction that does not run. Returns the error, and whether the key was written.
pub(crate) fn transaction_with_a_future_read(
    port: &Port,
    holds: bool,
    inner: bool,
) -> Result<(Option<String>, bool)> {
    let ask = |path: &str, request: Value| -> Result<Value> {
        Ok(serde_json::from_str(&post(port, path, &request.to_string())?.1)?)
    };
    ask("/v3/kv/deleterange", json!({ "key": "YQ==" }))?;
    let read = json!({ "request_range": { "key": "YQ==", "revision": 1u64 << 40 } });
    let read = if inner { json!({ "request_txn": { "failure": [read] } }) } else { read };
    let compare = json!({ "key": "YQ==", "target": "VERSION", "version": u8::from(!holds) });
    let put = json!({ "request_put": { "key": "YQ==", "value": "Yg==" } });
    let answer = ask("/v3/kv/txn", json!({ "compare": [compare], "success": [put], "failure": [put, read] }))?;
    let written = ask("/v3/kv/range", json!({ "key": "YQ==" }))?["count"] == "1";
    Ok((answer["message"].as_str().map(str::to_owned), written))
}

pub(crate) const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

#[test]
fn a_revision_that_cannot_be_read_fails_only_the_branch_that_runs() -> Result<()> {
    let (cluster, ports, _) = serving("config")?;
    duet(&cluster, &["ns", "create", "config", "--history", "10m"])?;
    for (holds, inner, error) in [(true, false, None), (false, false, Some(FUTURE)), (false, true, None)] {
        let found = transaction_with_a_future_read(&ports[0], holds, inner)?;
        ensure!(found == (error.map(str::to_owned), error.is_none()), "holds: {holds}, inner: {inner}: {found:?}");
    }
    Ok(())
}

/// Asks a member with the gRPC client.
fn grpc<T>(url: &str, ask: impl AsyncFnOnce(KvClient<Channel>) -> Result<T>) -> Result<T> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let channel = Endpoint::new(url.to_owned())?.connect().await?;
        ask(KvClient::new(channel).max_decoding_message_size(64 << 20)).await
    })
}

/// Returns all parts of an answer as one, as protobuf merges them.
async fn merged(client: &mut KvClient<Channel>, request: RangeRequest) -> Result<RangeResponse, Status> {
    let mut parts = client.range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(part) = parts.message().await? {
        let part = part.range_response.unwrap_or_default();
        whole.kvs.extend(part.kvs);
        whole = RangeResponse { kvs: whole.kvs, ..part };
    }
    Ok(whole)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_member_that_is_down_stays_in_the_list() -> Result<()> {
    let (mut cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let list = || {
        let list = curl(&[], &format!("{}/v3/cluster/member/list", urls[0]), &json!({}))?;
        let members = list["members"].as_array().cloned().unwrap_or_default();
        let urls = members.iter().map(|member| member["clientURLs"][0].as_str().unwrap_or_default().to_owned());
        anyhow::Ok(urls.collect::<Vec<_>>())
    };
    until("the members are listed", || Ok(list().is_ok_and(|listed| listed == urls)))?;
    cluster.kill(3)?;
    assert_eq!(list()?, urls);
    // The first member forgets the address of the third.
    cluster.kill(1)?;
    cluster.revive(1)?;
    let mut listed = Vec::new();
    until("the members are listed", || {
        listed = list().unwrap_or_default();
        Ok(listed.len() == 3 && listed[..2] == urls[..2])
    })?;
    ensure!(!listed[2].is_empty() && !urls[..2].contains(&listed[2]), "{listed:?}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn requests_have_the_limits_of_etcd() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let ask = |path: &str, document: &Value| curl(&[], &format!("{}/v3/{path}", urls[0]), document);
    until("a write succeeds", || Ok(ask("kv/put", &json!({ "key": "YQ==" }))?["error"].is_null()))?;

    // A transaction fails for an old revision only if it reads as of it.
    let read = json!({ "request_range": { "key": "YQ==", "revision": 1_u64 << 40 } });
    let put = json!({ "request_put": { "key": "Yg==", "value": "MQ==" } });
    let absent = json!([{ "target": "VERSION", "key": "eA==", "version": 0 }]);
    let other = ask("kv/txn", &json!({ "compare": absent, "success": [put], "failure": [read] }))?;
    assert!(other["succeeded"] == true && other["error"].is_null(), "{other}");
    let chosen = ask(
        "kv/txn",
        &json!({ "compare": absent, "success": [{ "request_delete_range": { "key": "Yg==" } }, read] }),
    )?;
    assert_eq!(chosen["error"], "etcdserver: mvcc: required revision is a future revision");
    assert_eq!(ask("kv/range", &json!({ "key": "Yg==" }))?["count"], "1", "the refused transaction has no effect");

    let nested = |depth| (0..depth).fold(put.clone(), |inner, _| json!({ "request_txn": { "success": [inner] } }));
    let deep = ask("kv/txn", &json!({ "success": [nested(12)] }))?;
    assert!(deep["error"].is_null(), "{deep}");
    let deeper = ask("kv/txn", &json!({ "success": [nested(20)] }))?;
    assert_eq!(deeper["error"], "etcdserver: too many operations in txn request");

    let long = |length: usize| encoded(&"label-".repeat(length / 6));
    let written = ask("kv/put", &json!({ "key": long(limits::KEY_MAX), "value": "MQ==" }))?;
    assert!(written["error"].is_null(), "{written}");
    let found = ask("kv/range", &json!({ "key": long(6000), "range_end": "bQ==", "keys_only": true }))?;
    assert_eq!(found["kvs"][0]["key"], long(limits::KEY_MAX));
    let refused = ask("kv/put", &json!({ "key": long(limits::KEY_MAX + 6), "value": "MQ==" }))?;
    assert_eq!(refused["error"], "etcdserver: request is too large");

    let lease = |ttl: u64| ask("lease/grant", &json!({ "TTL": ttl.to_string() }));
    assert_eq!(lease(9_000_000_000)?["TTL"], "9000000000");
    assert_eq!(lease(9_000_000_001)?["error"], "etcdserver: too large lease TTL");
    Ok(())
}

/// Clients continue after some reasons only. Those for Go fail without a header.
fn refused(watch: &Value, reason: &str) -> Result<()> {
    ensure!(watch["header"].is_object() && watch["watch_id"] == "-1", "{watch}");
    ensure!(watch["created"] == true && watch["canceled"] == true, "{watch}");
    ensure!(watch["cancel_reason"] == reason, "{watch}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_new_namespace_can_be_compacted() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    let ask = |call: &str, document| curl(&[], &format!("{}/v3/kv/{call}", urls[0]), &document);
    let is_done = |revision: u64| Ok(ask("compaction", json!({ "revision": revision }))?["header"].is_object());
    until("revision 0 is compacted", || is_done(0))?;
    ask("put", json!({ "key": "YQ==" }))?;
    ensure!([is_done(1)?, is_done(2)?, is_done(2)?, is_done(0)?] == [true, true, false, false]);
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_refused_watch_has_a_header_and_a_reason() -> Result<()> {
    let (cluster, _ports, urls) = serving("orders")?;
    duet(&cluster, &["ns", "create", "orders", "--history", "10m"])?;
    until("a write succeeds", || {
        Ok(curl(&[], &format!("{}/v3/kv/put", urls[0]), &json!({ "key": "YQ==" }))?["error"].is_null())
    })?;
    for (create, reason) in [
        (json!({ "key": "Yg==", "range_end": "YQ==" }), "mvcc: watcher range is empty"),
        (json!({ "key": "Yg==", "start_revision": -1 }), "etcdserver: mvcc: required revision has been compacted"),
    ] {
        refused(&Watch::open(&[], &urls[0], &[json!({ "create_request": create })])?.1, reason)?;
    }
    Ok(())
}

/// Returns base64 of six characters, which need no padding.
fn encoded(text: &str) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let three = |bytes: &[u8]| {
        let word = bytes.iter().fold(0, |word, byte| word << 8 | usize::from(*byte));
        [18, 12, 6, 0].map(|shift| char::from(DIGITS[word >> shift & 63]))
    };
    text.as_bytes().chunks(3).flat_map(three).collect()
}
