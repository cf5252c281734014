//! Deferred writes, with curl and with the packages. In most tests, node 1 loses its quorum because the other nodes stop.

use std::process::Command;

use anyhow::{Result, ensure};
use duet_kit::{Layout, Link, installed, root, until};
use serde_json::{Value, json};

use super::{ANONYMOUS, Program, Served, TLS, output, python};

const SALE: &str = r#"{"if":[{"at_least":{"key":"tea","number":4}}],"then":[{"add":{"key":"tea","amount":-4}}]}"#;

/// Starts three nodes. The namespace `stock` allows deferred writes, and has ten of `tea`.
fn open_stock() -> Result<Served> {
    let served = Served::start(Layout::local(3), ANONYMOUS)?;
    served.script(
        &[],
        r#"PUT ns/stock -> 201
        GET ns/stock/deferring -> 200 {"enabled":false}
        PUT ns/stock/deferring {"enabled":true} -> 204
        PUT ns/plain -> 201
        PUT ns/stock/counters/tea 10 -> 204"#,
    );
    Ok(served)
}

/// Waits until a node gives an answer.
fn wait_for(served: &Served, node: usize, request: &str, expected: &str) -> Result<()> {
    until(&format!("{request} -> {expected}"), || Ok(served.send(node, request, &[]).is(expected)))
}

/// Stops the other nodes once node 1 has all writes, and waits until it has noticed.
fn cut_off(served: &mut Served) -> Result<()> {
    served.send(1, "PUT ns/stock/keys/last write", &[]).has("204");
    wait_for(served, 1, "GET ns/stock/keys/last?deferred", "200 write")?;
    served.cluster.kill(2)?;
    served.cluster.kill(3)?;
    wait_for(served, 1, "GET ns/stock/keys/last?timeout=2s", "503 no_quorum")
}

/// Lets the other nodes run requests that node 1 does not see. Then all nodes meet, and the deferred writes settle.
fn return_after(served: &mut Served, requests: &[&str]) -> Result<()> {
    served.cluster.kill(1)?;
    served.cluster.spawn(2)?;
    served.cluster.spawn(3)?;
    wait_for(served, 2, "GET ns/stock/keys/last", "200")?;
    for request in requests {
        served.send(2, request, &[]).has("204");
    }
    served.cluster.revive(1)?;
    until("no write waits", || {
        let list = served.send(1, "GET ns/stock/deferred", &[]);
        Ok(list.is(r#"200 "silent":[]"#) && !list.body.contains("waiting"))
    })
}

fn defer(served: &Served, request: &str, options: &[&str]) -> String {
    let reply = served.send(1, request, options).has("202");
    assert_eq!(reply.header("etag"), "", "{request}");
    reply.field("deferred")
}

#[test]
fn with_a_quorum_a_write_that_may_be_deferred_is_an_ordinary_one() -> Result<()> {
    open_stock()?.script(
        &[],
        r#"GET ns/stock/deferring -> 200 {"enabled":true}
        POST ns/stock/counters/tea?defer -2 -> 200 8
        PUT ns/stock/keys/note?defer open -> 204
        PUT ns/plain/keys/note?defer open -> 204
        GET ns/stock/deferred -> 200 {"writes":[],"next":null,"silent":[]}
        PUT ns/stock/keys/note?defer&ttl=keep x -> 409 cannot be deferred
        PUT ns/stock/keys/note?defer&lease=1 x -> 409 cannot be deferred
        POST ns/stock/batch?defer {"then":[{"delete_prefix":{"prefix":"n"}}]} -> 409 cannot be deferred
        POST ns/stock/batch?defer {"if":[{"exists":{"key":"x"}}],"else":[{"delete":{"key":"other"}}]} -> 200 "held":false
        PUT ns/stock/keys/note?defer=repeated x -> 400 Idempotency-Key
        PUT ns/stock/keys/note?defer=maybe x -> 400 true, false or repeated
        POST ns/stock/batch?deferred {"then":[{"delete":{"key":"note"}}]} -> 400 a write takes defer
        GET ns/stock/keys/note -> 200 open
        GET ns/stock/deferred/1-1 -> 404 "code":"not_found"
        GET ns/stock/deferred/9-1 -> 404 node_not_found
        GET ns/stock/deferred/tea -> 400 such as 3-17"#,
    );
    Ok(())
}

#[test]
fn a_cut_off_node_defers_writes_and_they_run_once_or_are_refused() -> Result<()> {
    let mut served = open_stock()?;
    cut_off(&mut served)?;

    // Every kind of write is deferred.
    let sale = defer(&served, &format!("POST ns/stock/batch?defer {SALE}"), &[]);
    let note = defer(&served, "PUT ns/stock/keys/note?defer mine", &[]);
    let member = defer(&served, "POST ns/stock/sets/staff?member=ada&defer", &[]);
    defer(&served, "PUT ns/stock/maps/prices?field=tea&defer 3", &[]);
    defer(&served, "DELETE ns/stock/keys/last?defer", &[]);

    // A retry gets the same ticket, also after a restart without a quorum.
    let key = ["-HIdempotency-Key: first"];
    let visit = defer(&served, "POST ns/stock/counters/visits?defer", &key);
    served.cluster.kill(1)?;
    served.cluster.revive(1)?;
    assert_eq!(defer(&served, "POST ns/stock/counters/visits?defer=repeated", &key), visit);

    // Both the namespace and the request must opt in, and only readers who ask see what waits.
    served.script(
        &[],
        r#"PUT ns/stock/keys/other?timeout=1s x -> 503
        PUT ns/plain/keys/other?defer&timeout=1s x -> 503
        POST ns/stock/batch?defer {"if":[{"at_least":{"key":"tea","number":7}}],"then":[{"delete":{"key":"tea"}}]} -> 412
        GET ns/stock/counters/tea?local -> 200 10
        GET ns/stock/counters/tea?deferred -> 200 6
        GET ns/stock/keys/note?deferred -> 200 mine
        GET ns/stock/keys/last?deferred -> 404
        GET ns/stock/sets/staff?member=ada&deferred -> 200
        POST ns/stock/batch?deferred {"then":[{"get_field":{"key":"prices","field":"tea"}}]} -> 200 "value":"3"
        GET ns -> 200 stock
        GET ns/stock -> 200 strong
        GET ns/stock/quota -> 200
        GET ns/stock/deferring -> 200 true"#,
    );

    // The list has pages, and shows each write as a batch.
    let page: Value = serde_json::from_str(&served.send(1, "GET ns/stock/deferred?limit=2", &[]).has("200").body)?;
    let first = &page["writes"][0];
    assert_eq!(first["ticket"], sale);
    assert_eq!(first["state"], "waiting");
    assert_eq!(json!({ "if": first["if"], "then": first["then"] }), serde_json::from_str::<Value>(SALE)?);
    assert_eq!(page["next"], member);
    assert_eq!(page["silent"], json!([2, 3]));
    served.script(
        &[],
        &format!(
            r#"GET ns/stock/deferred?cursor={member} -> 200 {{"writes":[{{"ticket":"{member}"
            GET ns/stock/deferred?refused -> 200 "writes":[]
            DELETE ns/stock/deferred/{sale} -> 400"#
        ),
    );

    // Meanwhile, the other nodes have sold most of the tea, and written the note.
    return_after(&mut served, &["PUT ns/stock/counters/tea 3", "PUT ns/stock/keys/note theirs"])?;
    served.script(
        &[],
        &format!(
            r#"GET ns/stock/counters/visits -> 200 1
            GET ns/stock/deferred/{visit} -> 404
            GET ns/stock/keys/note -> 200 theirs
            GET ns/stock/deferred/{note} -> 200 "state":"refused","reason":"changed"
            POST ns/stock/deferred/{note} -> 204
            POST ns/stock/deferred/{note} -> 404
            GET ns/stock/keys/note -> 200 mine
            GET ns/stock/deferred?refused -> 200 "reason":"condition"
            POST ns/stock/deferred/{sale} -> 412
            DELETE ns/stock/deferred/{sale} -> 204
            GET ns/stock/deferred -> 200 "writes":[]
            GET ns/stock/counters/tea -> 200 3"#
        ),
    );
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_blocking() -> Result<()> {
    use_package(python()?.arg(root().join("tests/clients/deferred.py")).arg("blocking"))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_asyncio() -> Result<()> {
    use_package(python()?.arg(root().join("tests/clients/deferred.py")).arg("asyncio"))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn javascript() -> Result<()> {
    use_package(Command::new("node").arg(root().join("tests/clients/deferred.mjs")))
}

fn use_package(command: &mut Command) -> Result<()> {
    let mut served = open_stock()?;
    let mut package = Program::start(command.env("DUET_URLS", served.urls.join(",")))?;
    package.ask("connected")?;
    cut_off(&mut served)?;
    package.ask("cut off")?;
    return_after(&mut served, &["PUT ns/stock/counters/tea 3", "PUT ns/stock/keys/note theirs"])?;
    ensure!(package.ask("returned")? == "ok");
    Ok(())
}

/// Nodes 1 and 2 are at the shop, and node 3 is at the warehouse. `tests/clients/sales.py` runs a till at each site.
#[test]
#[ignore = "make test-all: needs root"]
fn two_sites_sell_from_one_stock_through_an_unplanned_outage() -> Result<()> {
    let link = Link::make(3)?;
    let mut served = Served::start(link.layout(), TLS)?;
    for words in [
        "ns create stock",
        "ns set-deferred stock on",
        "user add till --password",
        "grant stock --to till --read --write",
        "grant --closed --yes",
    ] {
        served.duet(words)?;
    }
    let wrong_clock = served.cluster.path("wrong_clock.so");
    let source = root().join("tests/processes/tests/http/wrong_clock.c");
    output(Command::new(installed("cc")?).args(["-shared", "-fPIC", "-o"]).arg(&wrong_clock).arg(source))?;
    let mut command = python()?;
    command.arg(root().join("tests/clients/sales.py")).arg(served.cluster.path("api.pem"));
    let mut tills = Program::start(command.env("DUET_URLS", served.urls.join(",")))?;
    tills.ask("warehouse booked")?;

    // The link drops, and both sites sell the same cakes.
    link.isolate(3)?;
    tills.ask("warehouse deferred")?;
    tills.ask("shop booked")?;
    tills.ask("cakes")?;

    // The warehouse loses its power, and restarts with a clock that is two hours ahead.
    served.cluster.kill(3)?;
    served.cluster.spawn_with(3, &[], &[("LD_PRELOAD", wrong_clock.to_str().unwrap())])?;
    served.cluster.wait_ready(3)?;
    tills.ask("warehouse deferred")?;

    // Twice, the link returns until the shop sees one more sale of the warehouse.
    for _ in 0..2 {
        tills.ask("remember")?;
        link.heal()?;
        tills.ask("arrival")?;
        link.isolate(3)?;
        tills.ask("outage")?;
        tills.ask("warehouse deferred")?;
    }

    link.heal()?;
    ensure!(tills.ask("audit")? == "ok");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs root"]
fn a_till_sells_through_twenty_drops_and_learns_each_fate() -> Result<()> {
    let link = Link::make(3)?;
    let served = Served::start(link.layout(), TLS)?;
    for words in [
        "ns create stock",
        "ns set-deferred stock on",
        "user add till --password",
        "grant stock --to till --read --write",
    ] {
        served.duet(words)?;
    }
    let mut command = python()?;
    command.arg(root().join("tests/clients/till.py")).arg(served.cluster.path("api.pem"));
    let mut till = Program::start(command.env("DUET_URLS", served.urls.join(",")))?;

    for drop in 0..20 {
        served.duet("add stock cake 30")?;
        till.ask("booked")?;
        link.isolate(3)?;
        till.ask("ticket")?;
        if drop == 0 {
            till.ask("offline")?;
        }
        link.heal()?;
    }
    ensure!(till.ask("audit")? == "ok");
    Ok(())
}
