//! Access that was taken away is gone, and the audit log says who has acted.

use anyhow::{Context, Result, ensure};
use duet_kit::until;
use serde_json::{Value, json};

use super::{Site, base64, post};

fn log_in(site: &Site, user: &str, password: &str) -> Result<String> {
    let answer = site.call(1, "auth/authenticate", &json!({ "name": user, "password": password }))?;
    Ok(answer["token"].as_str().with_context(|| answer.to_string())?.to_owned())
}

fn call_with(site: &Site, token: &str, call: &str, document: &Value) -> Result<Value> {
    post(&["--header", &format!("Authorization: {token}")], &site.url(1, 0), call, document)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn one_command_removes_a_person_everywhere() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all(
        "ops",
        &[
            "put team-a.shop k v",
            "grant team-* --to app-a --read",
            "grant team-a.shop --to app-a --write",
            "grant team-b.shop --to app-a --admin",
            "grant team-a.shop --to app-b --read",
            "user add app-b --in team-b.shop --password",
        ],
    )?;
    let closing = site.messages("grant --closed --yes")?;
    ensure!(closing.contains("keep access: app-a, app-b"), "{closing}");
    let grants = site.json("ops", "user show app-a")?["grants"].take();
    let of = Vec::from_iter(grants.as_array().context("grants")?.iter().map(|grant| grant["of"].clone()));
    ensure!(json!(of) == json!([null, "team-a.shop", "team-b.shop"]), "{grants}");
    let revoking = site.messages("revoke team-a.shop --from app-a")?;
    ensure!(
        revoking.contains("still has") && revoking.contains("team-*") && !revoking.contains("team-b"),
        "{revoking}"
    );

    ensure!(site.messages("user delete app-a")?.is_empty());
    let log = site.succeed("ops", "audit --namespace team-b.shop")?;
    ensure!(log.contains("delete user: app-a"), "{log}");
    let deleting = site.messages("user delete app-b")?;
    ensure!(deleting.contains("team-b.shop/app-b"), "{deleting}");
    site.settle()?;
    site.refuse("app-a", "get team-b.shop k", 1, "permission denied")?;
    site.refuse("app-b", "get team-a.shop k", 1, "permission denied")?;
    site.refuse("ops", "user show app-a", 4, "no user")?;
    site.refuse("ops", "user delete app-a", 4, "not found")?;
    site.refuse("ops", "user add ops\u{202e}x", 1, "direction of text")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_token_ends_when_its_namespace_is_opened_or_restored() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all("ops", &["user add root --in team-a.shop --password", "user give root root --in team-a.shop"])?;
    site.succeed("ops", "grant team-a.shop --closed --yes")?;
    let read = |token: &str| call_with(&site, token, "kv/range", &json!({ "key": base64("k") }));
    let backup = site.cluster.path("backup").display().to_string();
    let restore =
        [format!("backup {backup}"), "ns delete team-a.shop --yes".into(), format!("restore {backup} team-a.shop")];
    for commands in [
        vec!["grant team-a.shop --open", "grant team-a.shop --closed --yes"],
        restore.iter().map(String::as_str).collect(),
    ] {
        let token = log_in(&site, "root", "secret")?;
        ensure!(read(&token)?["header"].is_object());
        site.all("ops", &commands)?;
        site.settle()?;
        let answer = read(&token)?;
        ensure!(answer["message"] == "etcdserver: invalid auth token", "{commands:?}: {answer}");
    }
    let long = json!({ "name": "long", "password": "p".repeat(72) });
    let answer = call_with(&site, &log_in(&site, "root", "secret")?, "auth/user/add", &long)?;
    ensure!(answer["code"] == 3 && answer["message"].to_string().contains("too long"), "{answer}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_audit_log_tells_accounts_and_namespaces_apart() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all(
        "ops",
        &["user add ops --in team-a.shop --password", "user give ops root --in team-a.shop", "grant --closed --yes"],
    )?;
    call_with(&site, &log_in(&site, "ops", "secret")?, "auth/role/add", &json!({ "name": "by-team" }))?;
    // After so many refusals, those in the first namespace are only counted.
    for team in [0; 25].into_iter().chain([1]) {
        post(&[], &site.url(1, team), "kv/range", &json!({ "key": base64("k") }))?;
    }
    until("an entry is missing", || {
        let own = site.succeed("ops", "audit --user team-a.shop/ops")?;
        let other = site.succeed("ops", "audit --namespace team-b.shop")?;
        Ok(own.contains("log in") && own.contains("by-team") && other.contains("no_user"))
    })?;
    let administrator = site.succeed("ops", "audit --user ops")?;
    ensure!(!administrator.contains("by-team") && administrator.contains("set history: 10 min"), "{administrator}");
    Ok(())
}
