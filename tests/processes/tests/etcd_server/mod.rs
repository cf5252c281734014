//! The server side of etcd's API: its limits, its services beside the keys, and its answers without gRPC.
//!
//! Most tests also run against etcd itself, with `DUET_ETCD_REFERENCE=1`. They demand no more than etcd gives.

mod auth;
pub(crate) mod frames;
mod limits;
mod lines;
mod probes;
mod restores;
mod switches;

use std::{
    future::Future,
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use duet_kit::{EtcdApi, PATIENCE};
use serde_json::Value;
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep},
};
use tonic::transport::{Channel, Endpoint};

/// Runs a test with three members.
fn with_members(test: impl AsyncFnOnce(&mut EtcdApi) -> Result<()>) -> Result<()> {
    EtcdApi::with(|members| Runtime::new()?.block_on(test(members)))
}

/// Opens a connection to a member.
async fn connect(members: &EtcdApi, member: usize) -> Result<Channel> {
    let endpoint = members.endpoints().into_iter().nth(member).context("no such member")?;
    Ok(Endpoint::new(format!("http://{endpoint}"))?.connect().await?)
}

/// Waits until a condition holds.
async fn until<F: Future<Output = Result<bool>>>(what: &str, mut done: impl FnMut() -> F) -> Result<()> {
    let began = Instant::now();
    while !done().await? {
        ensure!(began.elapsed() < PATIENCE, "{what}");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Sends a request over HTTP/1.1. Returns the status and the body.
fn http(endpoint: &str, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(endpoint)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let length = body.len();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).context("no HTTP answer")?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no body")?;
    let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    Ok((status, if chunked { whole(body) } else { body.to_owned() }))
}

/// Joins the chunks of a body.
fn whole(mut body: &str) -> String {
    let mut whole = String::new();
    while let Some((size, rest)) = body.split_once("\r\n")
        && let Ok(size @ 1..) = usize::from_str_radix(size, 16)
    {
        let size = size.min(rest.len());
        whole.push_str(&rest[..size]);
        body = rest[size..].trim_start_matches("\r\n");
    }
    whole
}

/// Sends a document to the JSON gateway. Returns the status and the answer.
fn post(endpoint: &str, path: &str, document: &Value) -> Result<(u16, Value)> {
    let (status, body) = http(endpoint, "POST", &format!("/v3/{path}"), &document.to_string())?;
    Ok((status, serde_json::from_str(&body).with_context(|| body.clone())?))
}

#[test]
fn a_chunked_answer_is_joined() {
    assert_eq!(whole("3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"), "abcde");
}
