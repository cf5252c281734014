//! `curl` and the JSON gateway. In JSON, keys and values are in base64: `YQ==` is `a`, `MQ==` is `1`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use duet_kit::EtcdApi;
use serde_json::{Value, json};

use super::{Running, text};

#[test]
#[ignore = "make test-all: needs other programs"]
fn requests_of_curl() -> Result<()> {
    EtcdApi::with(|api| {
        let gateway = Gateway(format!("http://{}", api.endpoints()[0]));
        values(&gateway)?;
        errors(&gateway)?;
        leases(&gateway)?;
        watches(&gateway)?;
        let listed = gateway.ask("cluster/member/list", json!({}))?["members"].take();
        let urls = listed.as_array().into_iter().flatten().filter_map(|member| member["clientURLs"][0].as_str());
        let mut urls: Vec<_> = urls.map(ToOwned::to_owned).collect();
        let mut expected: Vec<_> = api.endpoints().iter().map(|endpoint| format!("http://{endpoint}")).collect();
        urls.sort_unstable();
        expected.sort_unstable();
        ensure!(urls == expected, "{urls:?} instead of {expected:?}");
        // Clients choose their calls by these numbers.
        let version: Value = serde_json::from_str(&gateway.get("/version")?)?;
        for number in [&version["etcdserver"], &version["etcdcluster"]] {
            let parts: Vec<_> = number.as_str().context("a version")?.split('.').map(str::parse::<u32>).collect();
            ensure!(matches!(parts[..], [Ok(3), Ok(4..), Ok(_)]), "{version}");
        }
        let health: Value = serde_json::from_str(&gateway.get("/health")?)?;
        ensure!(health["health"] == "true", "{health}");
        Ok(())
    })
}

/// The address of a member.
struct Gateway(String);

impl Gateway {
    fn command(&self, path: &str) -> Command {
        let mut command = Command::new("curl");
        command.args(["--silent", "--show-error", "--no-buffer", "--noproxy", "*", &format!("{}{path}", self.0)]);
        command
    }

    fn get(&self, path: &str) -> Result<String> {
        let output = self.command(path).args(["--max-time", "60"]).output()?;
        ensure!(output.status.success(), "{path}: {output:?}");
        Ok(text(&output.stdout))
    }

    /// Sends a request: status and answer.
    fn post(&self, call: &str, request: &Value) -> Result<(u16, Value)> {
        let path = format!("/v3/{call}");
        let mut command = self.command(&path);
        command.args(["--max-time", "60", "--write-out", "\n%{http_code}", "--data", &request.to_string()]);
        let output = command.output()?;
        ensure!(output.status.success(), "{call} {request}: {output:?}");
        let answer = text(&output.stdout);
        let (body, status) = answer.rsplit_once('\n').context("a status")?;
        Ok((status.parse()?, serde_json::from_str(body).with_context(|| format!("{call} answers {body:?}"))?))
    }

    /// Sends a request that must succeed.
    fn ask(&self, call: &str, request: Value) -> Result<Value> {
        let (status, answer) = self.post(call, &request)?;
        ensure!(status == 200, "{call} {request}: {status} {answer}");
        Ok(answer)
    }

    /// Sends a request, and compares the answer without its header.
    fn expect(&self, call: &str, request: Value, expected: Value) -> Result<()> {
        let mut answer = self.ask(call, request.clone())?;
        answer.as_object_mut().and_then(|answer| answer.remove("header")).context("a header")?;
        ensure!(answer == expected, "{call} {request}: {answer} instead of {expected}");
        Ok(())
    }
}

fn values(gateway: &Gateway) -> Result<()> {
    let header = gateway.ask("kv/put", json!({ "key": "YQ==", "value": "MQ==" }))?["header"].take();
    let first = header["revision"].as_str().context("a revision")?.to_owned();
    for number in ["cluster_id", "member_id", "raft_term"] {
        ensure!(header[number].as_str().is_some_and(|id| id.parse::<u64>().is_ok_and(|id| id > 0)), "{header}");
    }
    let value =
        json!({ "key": "YQ==", "value": "MQ==", "create_revision": first, "mod_revision": first, "version": "1" });
    let found = json!({ "kvs": [value], "count": "1" });
    gateway.expect("kv/range", json!({ "key": "YQ==", "serializable": true }), found.clone())?;
    // Numbers may be texts, and names may be those of JavaScript.
    gateway.expect(
        "kv/range",
        json!({ "key": "YQ==", "rangeEnd": "Yg==", "limit": "5", "revision": first }),
        found,
    )?;

    // Fields with their default value are left out.
    let changed = gateway.ask("kv/put", json!({ "key": "YQ==" }))?["header"]["revision"].take();
    let empty = json!({ "key": "YQ==", "create_revision": first, "mod_revision": changed, "version": "2" });
    gateway.expect("kv/range", json!({ "key": "YQ==" }), json!({ "kvs": [empty], "count": "1" }))?;
    gateway.expect("kv/range", json!({ "key": "bm9uZQ==" }), json!({}))?;

    let create = |value: &str| {
        let compare = json!({ "target": "CREATE", "create_revision": 0, "key": "Yg==" });
        let put = json!({ "request_put": { "key": "Yg==", "value": value } });
        json!({ "compare": [compare], "success": [put], "failure": [{ "request_range": { "key": "Yg==", "keys_only": true } }] })
    };
    let mut created = gateway.ask("kv/txn", create("MQ=="))?;
    ensure!(created["succeeded"] == true, "{created}");
    let revision = created["header"]["revision"].take();
    ensure!(created["responses"][0]["response_put"]["header"]["revision"] == revision, "{created}");
    let refused = gateway.ask("kv/txn", create("Mg=="))?;
    let there = &refused["responses"][0]["response_range"];
    ensure!(refused["succeeded"].is_null() && there["kvs"][0]["mod_revision"] == revision, "{refused}");

    let all = json!({ "key": "YQ==", "range_end": "Yw==" });
    gateway.expect("kv/deleterange", all.clone(), json!({ "deleted": "2" }))?;
    gateway.expect("kv/deleterange", all, json!({}))
}

fn errors(gateway: &Gateway) -> Result<()> {
    let future = "etcdserver: mvcc: required revision is a future revision";
    for (call, request, status, code, message) in [
        ("kv/range", json!({}), 400, 3, "etcdserver: key is not provided"),
        ("kv/range", json!({ "key": "YQ==", "revision": "1000000" }), 400, 11, future),
        ("kv/put", json!({ "key": "YQ==", "lease": "4711" }), 404, 5, "etcdserver: requested lease not found"),
        ("lease/revoke", json!({ "ID": 4711 }), 404, 5, "etcdserver: requested lease not found"),
        (
            "auth/authenticate",
            json!({ "name": "a", "password": "b" }),
            400,
            9,
            "etcdserver: authentication is not enabled",
        ),
    ] {
        let (found, answer) = gateway.post(call, &request)?;
        let fits = found == status && answer["code"] == code && answer["message"] == message;
        ensure!(fits, "{call} {request}: {found} {answer}");
    }
    Ok(())
}

fn leases(gateway: &Gateway) -> Result<()> {
    let granted = gateway.ask("lease/grant", json!({ "TTL": 600 }))?;
    let id = &granted["ID"];
    ensure!(granted["TTL"] == "600" && id.as_str().is_some_and(|id| id.parse::<i64>().is_ok()), "{granted}");
    gateway.ask("kv/put", json!({ "key": "bA==", "value": "MQ==", "lease": id }))?;
    let leased = gateway.ask("kv/range", json!({ "key": "bA==" }))?;
    ensure!(leased["kvs"][0]["lease"] == *id, "{leased}");
    // A stream of one answer ends with the request.
    let kept = gateway.ask("lease/keepalive", json!({ "ID": id }))?;
    ensure!(kept["result"]["ID"] == *id && kept["result"]["TTL"] == "600", "{kept}");
    let lost = gateway.ask("lease/keepalive", json!({ "ID": "4711" }))?;
    ensure!(lost["result"]["ID"] == "4711" && lost["result"]["TTL"].is_null(), "{lost}");
    gateway.expect("lease/timetolive", json!({ "ID": "4711" }), json!({ "ID": "4711", "TTL": "-1" }))?;
    let left = gateway.ask("lease/timetolive", json!({ "ID": id, "keys": true }))?;
    ensure!(left["grantedTTL"] == "600" && left["keys"] == json!(["bA=="]), "{left}");
    gateway.expect("lease/revoke", json!({ "ID": id }), json!({}))
}

fn watches(gateway: &Gateway) -> Result<()> {
    let first = gateway.ask("kv/put", json!({ "key": "dw==", "value": "MQ==" }))?["header"]["revision"].take();
    let create =
        json!({ "create_request": { "key": "dw==", "start_revision": first, "prev_kv": true, "filters": [] } });
    let mut command = gateway.command("/v3/watch");
    command.args(["--data", &create.to_string()]);
    let mut watch = Running::start(command)?;
    let mut next = || -> Result<Value> { Ok(serde_json::from_str::<Value>(&watch.next()?)?["result"].take()) };
    let created = next()?;
    ensure!(created["created"] == true && created["events"].is_null(), "{created}");
    let put = next()?;
    let value =
        json!({ "key": "dw==", "value": "MQ==", "create_revision": first, "mod_revision": first, "version": "1" });
    ensure!(put["events"] == json!([{ "kv": value }]), "{put}");
    let gone = gateway.ask("kv/deleterange", json!({ "key": "dw==" }))?["header"]["revision"].take();
    let delete = next()?;
    let event = json!({ "type": "DELETE", "kv": { "key": "dw==", "mod_revision": gone }, "prev_kv": value });
    ensure!(delete["events"] == json!([event]) && delete["header"]["revision"] == gone, "{delete}");
    Ok(())
}
