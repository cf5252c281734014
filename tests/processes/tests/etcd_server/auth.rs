//! All calls of the Auth API have the answers of etcd itself.

use std::{collections::BTreeMap, process::Command};

use anyhow::{Context, Result, ensure};
use duet_kit::EtcdApi;
use serde_json::{Value, json};

/// Returns the calls, each with the user who makes it. In base64, `YQ==`, `Yg==` and `Yw==` are `a`, `b` and `c`.
fn script() -> Vec<(&'static str, &'static str, Value)> {
    let user = |name: &str| json!({ "name": name, "password": "secret" });
    let pair = |user: &str, role: &str| json!({ "user": user, "name": user, "role": role });
    let permit = |kind: &str, key: &str, end: &str| {
        let permission = json!({ "permType": kind, "key": key, "range_end": end });
        json!({ "name": "r", "perm": permission })
    };
    let role = |name: &str| json!({ "role": name });
    let none = || json!({});
    vec![
        ("", "auth/status", none()),
        ("", "auth/authenticate", user("root")),
        ("", "auth/enable", none()),
        ("", "auth/user/add", user("")),
        ("", "auth/user/add", user("root")),
        ("", "auth/user/add", user("root")),
        ("", "auth/user/add", user("ada")),
        ("", "auth/user/add", json!({ "name": "bo", "options": { "no_password": true } })),
        ("", "auth/enable", none()),
        ("", "auth/user/grant", pair("root", "root")),
        ("", "auth/user/grant", pair("ada", "r")),
        ("", "auth/user/grant", pair("nobody", "r")),
        ("", "auth/role/add", json!({ "name": "" })),
        ("", "auth/role/get", role("root")),
        ("", "auth/role/add", json!({ "name": "root" })),
        ("", "auth/role/get", role("root")),
        ("", "auth/role/grant", permit("READ", "YQ==", "")),
        ("", "auth/role/add", json!({ "name": "r" })),
        ("", "auth/role/add", json!({ "name": "r" })),
        ("", "auth/role/grant", json!({ "name": "r" })),
        ("", "auth/role/grant", permit("READ", "Yg==", "YQ==")),
        ("", "auth/role/grant", permit("READ", "", "")),
        ("", "auth/role/grant", permit("READWRITE", "Yw==", "AA==")),
        ("", "auth/role/grant", permit("WRITE", "Yg==", "Yw==")),
        ("", "auth/role/grant", permit("READ", "Yg==", "Yw==")),
        ("", "auth/role/grant", permit("WRITE", "YQ==", "")),
        ("", "auth/role/get", role("r")),
        ("", "auth/user/grant", pair("ada", "r")),
        ("", "auth/user/grant", pair("ada", "r")),
        ("", "auth/enable", none()),
        ("", "auth/status", none()),
        ("", "auth/user/list", none()),
        ("", "kv/range", json!({ "key": "Yg==" })),
        ("", "auth/authenticate", json!({ "name": "ada", "password": "wrong" })),
        ("", "auth/authenticate", user("nobody")),
        ("root", "auth/enable", none()),
        ("root", "auth/user/list", none()),
        ("root", "auth/role/list", none()),
        ("root", "auth/user/get", user("nobody")),
        ("ada", "auth/user/get", user("ada")),
        ("ada", "auth/role/get", role("r")),
        ("ada", "auth/user/get", user("root")),
        ("ada", "auth/user/get", user("nobody")),
        ("ada", "auth/role/get", role("root")),
        ("ada", "auth/user/list", none()),
        ("ada", "auth/role/list", none()),
        ("ada", "auth/user/changepw", user("ada")),
        ("ada", "auth/user/grant", pair("ada", "root")),
        ("ada", "auth/role/grant", permit("READ", "YQ==", "")),
        ("ada", "auth/disable", none()),
        ("ada", "kv/put", json!({ "key": "YQ==" })),
        ("ada", "kv/put", json!({ "key": "Yg==" })),
        ("ada", "kv/range", json!({ "key": "YQ==" })),
        ("ada", "kv/range", json!({ "key": "Yg==", "range_end": "AA==" })),
        ("root", "auth/user/delete", user("root")),
        ("root", "auth/role/delete", role("root")),
        ("root", "auth/user/revoke", pair("root", "root")),
        ("root", "auth/user/revoke", pair("bo", "r")),
        ("root", "auth/role/revoke", json!({ "role": "r", "key": "Yg==" })),
        ("root", "auth/role/revoke", json!({ "role": "r", "key": "Yg==", "range_end": "Yw==" })),
        ("ada", "kv/range", json!({ "key": "Yg==" })),
        ("root", "auth/user/changepw", user("nobody")),
        ("root", "auth/user/changepw", json!({ "name": "ada", "password": "other" })),
        ("ada", "kv/range", json!({ "key": "Yw==" })),
        ("", "auth/authenticate", user("ada")),
        ("root", "auth/role/delete", role("r")),
        ("root", "auth/role/delete", role("r")),
        ("root", "auth/user/get", user("ada")),
        ("root", "auth/user/delete", user("ada")),
        ("root", "auth/user/delete", user("ada")),
        ("root", "auth/disable", none()),
        ("root", "kv/range", json!({ "key": "Yw==" })),
        ("", "auth/user/revoke", pair("root", "root")),
        ("", "auth/user/list", none()),
    ]
}

/// Runs the script. Returns the answers without the fields that may differ.
fn answers(endpoint: &str) -> Result<Vec<Value>> {
    let post = |token: &str, call: &str, document: &Value| -> Result<Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "60", "--header", &format!("Authorization: {token}")]);
        let output =
            curl.args(["--data", &document.to_string(), &format!("http://{endpoint}/v3/{call}")]).output()?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{call}: {output:?}"))
    };
    let mut tokens = BTreeMap::from([("", String::new())]);
    let mut answers = Vec::new();
    for (user, call, document) in script() {
        if !tokens.contains_key(user) {
            let answer = post("", "auth/authenticate", &json!({ "name": user, "password": "secret" }))?;
            tokens.insert(user, answer["token"].as_str().with_context(|| answer.to_string())?.into());
        }
        let mut answer = post(&tokens[user], call, &document)?;
        let fields = answer.as_object_mut().context("an object")?;
        fields.retain(|field, _| !["error", "reason", "authRevision"].contains(&&**field));
        fields.entry("header").and_modify(|header| *header = true.into());
        answers.push(answer);
    }
    Ok(answers)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn each_call_has_the_answer_of_etcd() -> Result<()> {
    let etcd = EtcdApi::etcd()?;
    let expected = answers(&etcd.endpoints()[0])?;
    let mut found = Vec::new();
    EtcdApi::with(|members| answers(&members.endpoints()[0]).map(|answers| found = answers))?;
    let all =
        script().into_iter().zip(found.iter().zip(&expected)).filter(|(_, (found, expected))| found != expected);
    let differences: Vec<_> = all
        .map(|((user, call, document), (found, expected))| {
            format!("{user} {call} {document}: {found} instead of {expected}")
        })
        .collect();
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}
