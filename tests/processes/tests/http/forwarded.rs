//! Requests as proxies and load balancers send, change and delay them.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use anyhow::Result;
use duet_kit::{Layout, until};

use super::{ANONYMOUS, Served};

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_cut_off_node_is_ready_but_not_healthy() -> Result<()> {
    let mut served = Served::start(Layout::local(2), "")?;
    served.duet("ns create carts --mode eventual")?;
    served.duet("put carts k v --copies 2")?;
    served.script(&["-HHost: balancer", "--http1.0"], "GET ready -> 200\nGET health -> 200");

    served.cluster.kill(2)?;
    until("the node misses the majority", || Ok(served.send(1, "GET health", &[]).is("503")))?;
    served.send(1, "GET ready", &[]).has("200");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_proxy_lends_no_role_and_loses_no_refusal_or_version() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.duet("ns create n")?;

    for mark in ["-HX-Forwarded-For: 192.0.2.7", "-HForwarded: for=unknown", "-HX-Real-IP: 192.0.2.7", "-HVia: 1.1 p"]
    {
        served.send(1, "GET whoami", &[mark]).has("401 proxy");
        served.send(1, "GET whoami", &[mark, "-uops:secret"]).has("200");
    }

    // A request for another node changes nothing.
    assert_eq!(served.send(1, "PUT ns/n/keys/k 0", &["-HDuet-Node: 2"]).has("503 not_here").header("duet-node"), "1");
    served.send(1, "GET ns/n/keys/k", &["-HDuet-Node: 1"]).has("404");

    // A weak tag names its version, and an unknown tag none.
    let tag = served.send(1, "PUT ns/n/keys/k 1", &[]).header("etag").to_owned();
    served.script(&["-HIf-Match: \"other\""], "PUT ns/n/keys/k 2 -> 412\nDELETE ns/n/keys/k -> 412");
    served.script(&[&format!("-HIf-Match: W/{tag}")], "GET ns/n/keys/k -> 200 1\nDELETE ns/n/keys/k -> 204");

    // A counter is deleted only in its present version, even if an earlier one had the same sum.
    let earlier = served.send(1, "POST ns/n/counters/c 5", &[]).header("etag").to_owned();
    served.send(1, "POST ns/n/counters/c 1", &[]).has("200 6");
    let present = served.send(1, "POST ns/n/counters/c -1", &[]).header("etag").to_owned();
    served.script(&[&format!("-HIf-Match: {earlier}")], "DELETE ns/n/keys/c -> 412");
    served.script(&[&format!("-HIf-Match: {present}")], "DELETE ns/n/keys/c -> 204\nGET ns/n/counters/c -> 404");

    // This client reads only after it has sent more than all buffers hold.
    let mut stream = TcpStream::connect(served.urls[0].trim_start_matches("http://"))?;
    let body = vec![0; 12 << 20];
    write!(
        stream,
        "PUT /v1/ns/n/keys/k HTTP/1.1\r\nAuthorization: Bearer x\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )?;
    stream.write_all(&body)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    assert!(answer.starts_with("HTTP/1.1 401") && answer.contains("connection: close"), "{answer}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn headers_order_the_writes_of_a_session_for_two_namespaces() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.duet("ns create carts --mode eventual")?;
    served.duet("ns create likes --mode eventual")?;
    served.script(
        &[],
        "
        POST ns/carts/counters/c?_method=PUT 3 -> 204
        POST ns/carts/counters/c?_method=put 3 -> 204
        GET ns/carts/keys/c?_method=DELETE -> 400 _method
        POST ns/carts/counters/c?_method=GET -> 400 _method
        GET ns/carts/counters/c -> 200 3
        ",
    );

    // The client gives some writes up, and they arrive after its next one.
    let before_ms = served.send(1, "GET ns/carts/keys/k", &[]).header("duet-time-ms").parse::<u64>()? + 300;
    let paid =
        served.send(1, "PUT ns/carts/keys/k paid", &[&format!("-HDuet-Session: after.{before_ms}")]).has("204");
    assert!(paid.header("duet-written-ms").parse::<u64>()? >= before_ms);
    served.script(
        &[&format!("-HDuet-Before-Ms: {before_ms}")],
        r#"
        PUT ns/carts/keys/k open -> 503 "late"
        PUT ns/carts/maps/m?field=f open -> 503 "late"
        POST ns/carts/batch {"then":[{"delete_prefix":{"prefix":"k"}}]} -> 503 "late"
        GET ns/carts/keys/k -> 200 paid
        "#,
    );
    served.send(1, "PUT ns/carts/keys/k v", &["-HDuet-Before-Ms: soon"]).has("400");
    served.send(1, "PUT ns/carts/keys/k v", &["-HDuet-Session: after.18446744073709551615"]).has("400");

    // One text serves both namespaces.
    let likes = served.send(1, "PUT ns/likes/keys/k v", &[]).header("duet-session").to_owned();
    let read = served.send(1, "GET ns/carts/keys/k", &[&format!("-HDuet-Session: {likes}")]).has("200 paid");
    assert!(read.header("duet-session").ends_with(&format!(",{likes}")));
    Ok(())
}
