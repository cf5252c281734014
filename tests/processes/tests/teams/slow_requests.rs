//! A slow request appears with the trace of its caller, from every way in, and only for those who may see its namespace.

use std::{io::Read, net::TcpStream};

use duet_etcd::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
use tokio::runtime::Runtime;

use super::{resources::one_node, *};

fn trace(number: u8) -> String {
    format!("00-{number:032x}-00000000000000ff-01")
}

#[test]
fn a_slow_request_names_its_trace_but_no_data() -> Result<()> {
    let port = Port::claim()?;
    let api = format!("127.0.0.1:{}", port.number());
    let mut site = one_node(&format!("log.slow_ms = 1\napi.listen = {api:?}\napi.anonymous = \"admin\""), None)?;
    let value = "hush".repeat(300_000);
    let runtime = Runtime::new()?;
    let namespace = runtime.block_on(site.client("app-a"))?.namespace(NAMESPACES[0])?.traced(trace(1).parse()?);
    let mut etcd = KvClient::new(runtime.block_on(tonic::transport::Endpoint::new(site.url(1, 0))?.connect())?);

    until("each way in has a slow request", || {
        runtime.block_on(namespace.put("hush", value.clone()))?;

        let mut put = tonic::Request::new(PutRequest {
            key: "hush".into(),
            value: value.clone().into(),
            ..PutRequest::default()
        });
        put.metadata_mut().insert("traceparent", trace(2).parse()?);
        runtime.block_on(etcd.put(put))?;

        let mut http = TcpStream::connect(&api)?;
        write!(http, "PUT /v1/ns/team-a.shop/keys/hush HTTP/1.1\r\nHost: localhost\r\n")?;
        write!(http, "Traceparent: {}\r\nContent-Length: {}\r\n\r\n{value}", trace(3), value.len())?;
        http.read_exact(&mut [0])?;

        Ok((1..=3).all(|number| site.cluster.log(1).contains(&trace(number))))
    })?;
    ensure!(!site.cluster.log(1).contains("hush"));

    let (_, screen) = site.run("ops", "top --once --interval 200ms")?;
    ensure!(screen.contains("in team-a.shop on node 1") && screen.contains("00ff-01"), "{screen}");

    site.cluster.certify_client("app-b", Role::Client)?;
    site.succeed("ops", "grant --closed --yes")?;
    ensure!(site.json("app-b", "top --once --interval 200ms")?["slow"] == json!([]));
    Ok(())
}
