//! `duetd --probe`: the health check for containers, which have no other program for HTTP.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The part of an answer that is read, in bytes.
const ANSWER_BYTES: u64 = 4096;

/// Asks a node whether it is `healthy`, `ready` or `connected`.
///
/// # Errors
/// The reason why it is not, or why it gave no answer.
pub fn probe(address: Option<SocketAddr>, state: &str) -> Result<(), String> {
    let address = address.ok_or("`http` is off, so the node cannot be asked")?;
    let path = match state {
        "ready" => "/readyz",
        "connected" => "/readyz/connected",
        _ => "/healthz",
    };
    let answer = get(address, path);
    let answer = answer.map_err(|error| format!("no answer from the `http` address {address}: {error}"))?;
    match answer.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(format!("not {state}: {}", answer.trim().lines().last().unwrap_or_default())),
    }
}

fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    let mut answer = String::new();
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    stream.take(ANSWER_BYTES).read_to_string(&mut answer)?;
    Ok(answer)
}
