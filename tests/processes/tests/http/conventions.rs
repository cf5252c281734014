//! The routes and headers, as a user of curl sees them.

use std::process::Command;

use anyhow::Result;
use duet_kit::{Layout, until};

use super::{ANONYMOUS, Program, Served};

/// Returns nodes with the namespace `n`, of which the first node is no member.
fn served(mode: &str) -> Result<Served> {
    let served = Served::start(Layout::local(3), ANONYMOUS)?;
    served.send(1, &format!(r#"PUT ns/n?timeout=30s {{"mode":"{mode}","members":[2,3]}}"#), &[]).has("201");
    Ok(served)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn keys_arrive_unchanged_and_wrong_requests_change_nothing() -> Result<()> {
    let served = served("strong")?;
    served.script(
        &[],
        r#"
        PUT ns/n/keys/a/../%25%20+%2F%ff one -> 204
        GET ns/n/keys/?key=a/../%25+%2B/%FF -> 200 one
        GET ns/n/keys -> 200 {"base64":"YS8uLi8lICsv/w=="}
        PUT ns/n/keys/k?tll=1s two -> 400 no parameter
        PUT ns/n/keys/k?ttl=soon two -> 400 ttl is wrong
        PUT ns/n/keys/k?ttl=1s&ttl=2s two -> 400 twice
        GET ns/n/keys/k -> 404 "not_found"
        GET ns/m/keys/k -> 404 namespace_not_found
        POST ns/n/keys/k -> 405 no_route
        POST ns/n/sets/s red -> 400 member
        POST ns/n/counters/c 1.5 -> 400 whole number
        POST ns/n/batch {"then":[{"put":{"key":"k","value":["x"]}}]} -> 400 a string
        POST ns/n/batch {"then":[{"add":{"key":"c","amount":"9007199254740993"}}]} -> 200 "9007199254740993"
        GET ns/n/elements?keys_only -> 200 [{"key":"c","type":"counter"}]
        GET ns/n/keys?limit=0 -> 400 limit
        DELETE ns/n -> 400 confirm
        POST ns/n/switch/plan {"to":"eventual"} -> 200 "blocks":[]
        GET status -> 200 "reachable":true
        "#,
    );
    let tag =
        served.send(1, "PUT ns/n/keys/k?ttl=2d 1", &["-HIf-None-Match: *"]).has("204").header("etag").to_owned();
    let ends = served
        .send(2, "GET ns/n/keys/k", &[&format!("-HIf-None-Match: {tag}")])
        .has("304")
        .header("duet-expires-ms")
        .to_owned();
    served.script(
        &[&format!("-HIf-Match: {tag}")],
        "
        POST ns/n/counters/c -> 400 if-match
        PUT ns/n/keys/k?ttl=keep 2 -> 204
        PUT ns/n/keys/k?ttl=1h 3 -> 412 compare_failed
        DELETE ns/n/keys/k -> 412
        ",
    );
    assert!(
        !ends.is_empty() && served.send(3, "GET ns/n/keys/k", &[]).has("200 2").header("duet-expires-ms") == ends
    );

    let [one, other] = [1, 2].map(|node| served.send(node, "POST ns/n/leases?ttl=1h", &[]).has("201").field("id"));
    served.script(
        &[],
        &format!(
            "
        POST ns/n/locks/l?lease={one} mine -> 200
        POST ns/n/locks/l?lease={other} -> 423 locked
        GET ns/n/leases/{one} -> 200 l/{one}
        DELETE ns/n/locks/l?lease={one} -> 204
        GET ns/n/locks/l -> 404
        DELETE ns/n?confirm=n -> 204
        "
        ),
    );
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_field_and_a_counter_are_compared_and_set_in_one_step() -> Result<()> {
    let steps = r#"
        POST ns/n/batch {"if":[{"lacks_field":{"key":"m","field":"f"}}],"then":[{"set_field":{"key":"m","field":"f","value":"1"}}]} -> 200 "held":true
        POST ns/n/batch {"if":[{"lacks_field":{"key":"m","field":"f"}}],"then":[{"set_field":{"key":"m","field":"f","value":"2"}}]} -> 200 "held":false
        POST ns/n/batch {"if":[{"field":{"key":"m","field":"f","is":"2"}}],"then":[{"set_counter":{"key":"c","number":2}}]} -> 200 "held":false
        POST ns/n/batch {"if":[{"field":{"key":"m","field":"f","is":"1"}}],"then":[{"set_counter":{"key":"c","number":1}}]} -> 200 "held":true
        GET ns/n/counters/c?freshness=quorum -> 200 1
        "#;
    served("strong")?.script(&[], steps);

    // With two copies, both members have each write before its answer.
    let served = served("eventual")?;
    served.duet("ns set-copies n 2")?;
    let first = steps.trim().lines().next().unwrap().replace(r#"200 "held":true"#, "409 unsupported");
    served.script(&[], &first);
    served.script(&["-HDuet-Compare: replica"], steps);
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_write_with_a_key_runs_once_through_all_nodes_and_both_switches() -> Result<()> {
    let served = served("strong")?;
    let add = |node, key: &str| served.send(node, "POST ns/n/counters/c 5", &[&format!("-HIdempotency-Key: {key}")]);
    for mode in ["strong", "eventual", "strong"] {
        served.duet(&format!("ns switch n --to {mode} --yes"))?;
        (1..=3).for_each(|node| assert_eq!(add(node, "first").body, "5"));
        served.send(1, &format!("PUT ns/n/keys/k {mode}"), &["-HIdempotency-Key: put"]).has("204");
        if mode == "eventual" {
            add(1, "second").has("409 unsupported");
        }
    }
    add(2, "second").has("200 10");
    served.send(3, "POST ns/n/counters/c 5", &["-HIdempotency-Key: second", "-uops:secret"]).has("200 15");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_sample_of_format_2_brings_its_keys_into_another_cluster() -> Result<()> {
    let served = served("strong")?;
    let sample = duet_kit::root().join("store/snapshot/samples/format-2.duet");
    served.duet(&format!("snapshot restore --ignore-time {}", sample.display()))?;

    for node in 1..=3 {
        served.send(node, "POST ns/stock/counters/tea 5", &["-HIdempotency-Key: saved"]).has("200 5");
    }
    served.send(1, "POST ns/stock/counters/tea 5", &["-HIdempotency-Key: new"]).has("200 10");
    served.send(1, "DELETE ns/stock?confirm=stock", &[]).has("400 protected");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_time_before_the_history_or_in_the_future_has_no_revision() -> Result<()> {
    let served = served("strong")?;
    served.duet("ns set-history n 1h")?;
    served.script(
        &[],
        "
        PUT ns/n/keys/k v -> 204
        GET ns/n/revision?time_ms=1000 -> 410 compacted
        GET ns/n/revision?time_ms=18446744073709551615 -> 400 invalid_request
        ",
    );
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_session_never_reads_before_its_own_write() -> Result<()> {
    let mut served = served("eventual")?;
    served.send(3, "PUT ns/n/keys/k old", &[]).has("204");
    served.duet("ns verify n")?;
    served.cluster.stop(3)?;
    let session =
        format!("-HDuet-Session: {}", served.send(2, "PUT ns/n/keys/k new", &[]).has("204").header("duet-session"));
    served.cluster.kill(2)?;
    served.cluster.revive(3)?;
    until("the old value is served", || Ok(served.send(3, "GET ns/n/keys/k", &[]).is("200 old")))?;
    let refusal = served.send(3, "GET ns/n/keys/k?timeout=1s", &[&session]).has(r#"503 "class":"retry""#);
    assert_eq!([refusal.header("retry-after"), refusal.header("content-type")], ["1", "application/problem+json"]);
    served.cluster.revive(2)?;
    served.send(3, "GET ns/n/keys/k?timeout=60s", &[&session]).has("200 new");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_watch_continues_on_another_node_and_ends_with_its_right() -> Result<()> {
    let served = served("strong")?;
    for words in ["user add app --password", "grant n --to app --read", "grant --closed --yes"] {
        served.duet(words)?;
    }
    let watch = |node: usize, id: &str| {
        let url = format!("{}/v1/ns/n/watch?previous", served.urls[node]);
        let after = format!("-HLast-Event-ID: {id}");
        Program::start(Command::new("curl").args(["-sN", "-m60", "--noproxy", "*", "-uapp:secret", &after, &url]))
    };
    served.send(1, "PUT ns/n/keys/k 1", &[]).has("204");
    let id = watch(1, "")?.after("id: ")?;
    served.send(1, "PUT ns/n/keys/k 2", &[]).has("204");
    let mut events = watch(0, &id)?;
    assert!(events.after(r#"data: {"key":"k","#)?.starts_with(r#""value":"2","previous":"1""#));

    // An expiry differs from a delete.
    served.duet("del n k")?;
    assert!(!events.after(r#"data: {"key":"k","#)?.contains("expired"));
    served.duet("put n short 1 --ttl 1s")?;
    events.after("event: delete")?;
    assert!(events.after(r#"data: {"key":"short","#)?.contains(r#""expired":true"#));

    served.duet("revoke n --from app")?;
    events.after("event: problem")?;
    assert!(events.after("data: ")?.contains("permission_denied"));
    Ok(())
}
