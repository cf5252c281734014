//! A client that cancels, floods or hangs loses at most its own calls.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duet_etcd::wire::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, SnapshotRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use duet_kit::{EtcdApi, PATIENCE};
use futures::{StreamExt, stream};
use prost::Message;
use tokio::time::timeout;
use tonic::{codec::CompressionEncoding, codegen::http};

use super::{
    connect,
    frames::{Frames, Received},
    http as plain, until, with_members,
};

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// A `RangeRequest` for the key `a`.
const KEY_A: &[u8] = &[0x0a, 1, b'a'];

fn endpoint(members: &EtcdApi) -> Result<String> {
    members.endpoints().into_iter().next().context("no member")
}

#[test]
fn a_client_may_cancel_many_calls_at_once() -> Result<()> {
    with_members(async |members| {
        let mut client = Frames::connect(&endpoint(members)?)?;
        // This watch must survive the others.
        let watch = client.begin(WATCH, &[]);
        client.send()?;
        for _ in 0..10 {
            let calls: Vec<u32> = (0..500).map(|_| client.begin(RANGE, &[])).collect();
            calls.into_iter().for_each(|call| client.cancel(call));
            client.send()?;
        }
        let last = client.begin(RANGE, &[]);
        client.message(last, KEY_A);
        client.send()?;
        loop {
            match client.next()? {
                Received::Ended(stream) if stream == last => return Ok(()),
                received => ensure!(received != Received::Ended(watch), "the watch has ended"),
            }
        }
    })
}

/// Clients for Go ask every few seconds whether the server is there, and some much more often.
#[test]
fn a_client_may_ping_and_send_long_headers() -> Result<()> {
    with_members(async |members| {
        let mut client = Frames::connect(&endpoint(members)?)?;
        if members.are_duet() {
            (0..1000).for_each(|_| client.ping());
            client.send()?;
            (0..1000).try_for_each(|_| client.wait_for(&Received::Pong))?;
        }
        let long = "x".repeat(15_000);
        let call = client.begin(RANGE, &[("traces", &long)]);
        client.message(call, KEY_A);
        client.send()?;
        client.wait_for(&Received::Ended(call))
    })
}

/// Each message is a frame of its own, as with the client for Go.
#[test]
#[ignore = "make test-all: takes long"]
fn renewals_need_not_wait_for_answers() -> Result<()> {
    const RENEWALS: usize = 20_000;
    with_members(async |members| {
        let mut leases = LeaseClient::new(connect(members, 0).await?);
        let lease = leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?.into_inner().id;
        let stream = tokio::net::TcpStream::connect(endpoint(members)?).await?;
        let (mut client, connection) = h2::client::handshake(stream).await?;
        let connection = tokio::spawn(connection);
        let request = http::Request::post("http://localhost/etcdserverpb.Lease/LeaseKeepAlive")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (answer, mut requests) = client.send_request(request, false)?;
        let message = LeaseKeepAliveRequest { id: lease }.encode_to_vec();
        let frame = Bytes::from([&[0, 0, 0, 0, message.len() as u8][..], &message].concat());
        for _ in 0..RENEWALS {
            requests.send_data(frame.clone(), false)?;
        }
        requests.send_data(Bytes::new(), true)?;
        let mut answers = answer.await?.into_body();
        let mut received = Vec::new();
        let mut messages = 0;
        while let Some(data) = answers.data().await {
            let data = data?;
            answers.flow_control().release_capacity(data.len())?;
            received.extend_from_slice(&data);
            let mut at = 0;
            while let Some(head) = received.get(at..at + 5) {
                let end = at + 5 + u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
                if received.len() < end {
                    break;
                }
                at = end;
                messages += 1;
            }
            received.drain(..at);
        }
        ensure!(messages == RENEWALS, "{messages} of {RENEWALS} renewals were answered");
        connection.abort();
        Ok(())
    })
}

/// Returns a metric of a member.
fn number(endpoint: &str, metric: &str) -> Result<u64> {
    let (_, metrics) = plain(endpoint, "GET", "/metrics", "")?;
    let line = metrics.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' '));
    Ok(line.with_context(|| format!("{metric} is missing"))?.parse::<f64>()? as u64)
}

/// Returns the memory of a member, in MiB.
fn memory(endpoint: &str) -> Result<u64> {
    Ok(number(endpoint, "process_resident_memory_bytes")? >> 20)
}

/// Returns a request for a watch of the key `a`.
fn watch_a() -> WatchRequest {
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// The client opens thousands of watches and reads none. Its other calls are answered, and so are other clients.
#[test]
#[ignore = "make test-all: takes long"]
fn hanging_watches_use_little_memory() -> Result<()> {
    const STREAMS: usize = 2000;
    const PUTS: u8 = 8;
    with_members(async |members| {
        let endpoint = endpoint(members)?;
        let channel = connect(members, 0).await?;
        let mut keys = KvClient::new(channel.clone());
        let requests = stream::once(async { watch_a() }).chain(stream::pending());
        let mut read = WatchClient::new(channel).watch(requests).await?.into_inner();
        read.message().await?.context("the watch does not begin")?;
        let before = memory(&endpoint)?;
        let mut client = Frames::connect(&endpoint)?;
        client.widen();
        let create = watch_a().encode_to_vec();
        let mut unborn: BTreeSet<u32> = (0..STREAMS).map(|_| client.begin(WATCH, &[])).collect();
        unborn.iter().for_each(|stream| client.message(*stream, &create));
        client.send()?;
        while !unborn.is_empty() {
            if let Received::Data(stream) = client.next()? {
                unborn.remove(&stream);
            }
        }
        let idle = memory(&endpoint)?.saturating_sub(before);
        for number in 0..PUTS {
            let value = Bytes::from(vec![number; 500_000]);
            keys.put(PutRequest { key: "a".into(), value, ..PutRequest::default() }).await?;
            let mut changes = read.message().await?.context("the watch has ended")?.events;
            let last = changes.pop().and_then(|change| change.kv).context("no change")?;
            ensure!(last.value[0] == number, "{} instead of {number}", last.value[0]);
        }
        let call = client.begin(RANGE, &[]);
        client.message(call, &[0x0a, 1, b'b']);
        client.send()?;
        client.wait_for(&Received::Ended(call))?;
        let more = memory(&endpoint)?.saturating_sub(before);
        ensure!(!members.are_duet() || more < 400, "the watches take {idle} MiB, and {more} MiB with their answers");
        Ok(())
    })
}

/// Unread reports of progress must not pile up. Each needs to know all watches of the stream. The client has
/// room for the answers to the first requests.
#[test]
fn a_client_may_ask_for_progress_and_read_nothing() -> Result<()> {
    const WATCHES: usize = 1000;
    const REQUESTS: usize = 4000;
    with_members(async |members| {
        let endpoint = endpoint(members)?;
        let mut client = Frames::connect(&endpoint)?;
        let watch = client.begin(WATCH, &[]);
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let progress = WatchRequest { request_union: Some(progress) };
        let mut before = 0;
        for (request, times) in [(watch_a(), WATCHES), (progress, REQUESTS)] {
            before = memory(&endpoint)?;
            let request = request.encode_to_vec();
            let received = || number(&endpoint, "etcd_network_client_grpc_received_bytes_total");
            let end = received()? + (times * (5 + request.len())) as u64;
            (0..times).for_each(|_| client.one_message(watch, &request));
            client.send()?;
            until("the member does not read the requests", async || Ok(received()? >= end)).await?;
        }
        let more = memory(&endpoint)?.saturating_sub(before);
        ensure!(!members.are_duet() || more < 60, "the reports take {more} MiB");
        Ok(())
    })
}

/// A node makes few snapshots for a client that reads none, and others get theirs.
#[test]
fn hanging_snapshots_stop_no_other() -> Result<()> {
    with_members(async |members| {
        let channel = connect(members, 0).await?;
        let mut keys = KvClient::new(channel.clone());
        for key in ["a", "b", "c", "d"] {
            let value = Bytes::from(vec![7; 500_000]);
            keys.put(PutRequest { key: key.into(), value, ..PutRequest::default() }).await?;
        }
        let mut client = Frames::connect(&endpoint(members)?)?;
        for _ in 0..600 {
            let call = client.begin("/etcdserverpb.Maintenance/Snapshot", &[]);
            client.message(call, &[]);
        }
        client.send()?;
        let mut maintenance = MaintenanceClient::new(channel);
        for _ in 0..20 {
            let all = async {
                let mut size = 0;
                let mut parts = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
                while let Some(part) = parts.message().await? {
                    size += part.blob.len();
                }
                anyhow::Ok(size)
            };
            let size = timeout(PATIENCE, all).await.context("no snapshot arrives")??;
            ensure!(size > 2_000_000, "{size}");
        }
        Ok(())
    })
}

/// The client asks for a gigabyte and reads nothing. Meanwhile, it can still renew its leases, and others read.
#[test]
#[ignore = "make test-all: takes long"]
fn a_hanging_client_uses_little_memory() -> Result<()> {
    with_members(async |members| {
        let endpoint = endpoint(members)?;
        let channel = connect(members, 0).await?;
        let mut keys = KvClient::new(channel.clone()).max_decoding_message_size(2 << 20);
        let value = Bytes::from(vec![7; 1 << 20]);
        keys.put(PutRequest { key: "a".into(), value, ..PutRequest::default() }).await?;
        let before = memory(&endpoint)?;
        let mut client = Frames::connect(&endpoint)?;
        for _ in 0..1000 {
            let call = client.begin(RANGE, &[]);
            client.message(call, KEY_A);
        }
        client.send()?;
        // The first answers come as far as the client has allowed.
        client.wait_for(&Received::Other)?;
        let lease = client.begin("/etcdserverpb.Lease/LeaseLeases", &[]);
        client.message(lease, &[]);
        client.send()?;
        for _ in 0..20 {
            keys.range(RangeRequest { key: "a".into(), ..RangeRequest::default() }).await?;
        }
        let more = memory(&endpoint)?.saturating_sub(before);
        // etcd itself keeps all answers.
        ensure!(!members.are_duet() || more < 600, "the answers take {more} MiB");
        Ok(())
    })
}

#[test]
fn compressed_requests_get_compressed_answers() -> Result<()> {
    with_members(async |members| {
        let mut keys = KvClient::new(connect(members, 0).await?)
            .send_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Gzip);
        let value = Bytes::from(vec![7; 10_000]);
        let put = PutRequest { key: "a".into(), value: value.clone(), ..PutRequest::default() };
        keys.put(put).await?;
        let answer = keys.range(RangeRequest { key: "a".into(), ..RangeRequest::default() }).await?;
        let encoding = answer.metadata().get("grpc-encoding").map(|name| name.as_bytes().to_vec());
        ensure!(encoding.as_deref() == Some(b"gzip"), "{:?}", answer.metadata());
        ensure!(answer.into_inner().kvs[0].value == value, "another value");
        Ok(())
    })
}

/// An unread watch does not stop another one of the same connection. More than two would use up what the
/// client allows for the whole connection.
#[test]
fn a_hanging_watch_stops_no_other() -> Result<()> {
    with_members(async |members| {
        let channel = connect(members, 0).await?;
        let mut keys = KvClient::new(channel.clone());
        let mut watches = Vec::new();
        for _ in 0..3 {
            let requests = stream::once(async { watch_a() }).chain(stream::pending());
            let mut watch = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
            watch.message().await?.context("the watch does not begin")?;
            watches.push(watch);
        }
        let mut read = watches.pop().context("no watch")?;
        for number in 0..100u8 {
            let value = Bytes::from(vec![number; 100_000]);
            keys.put(PutRequest { key: "a".into(), value, ..PutRequest::default() }).await?;
            let mut changes = read.message().await?.context("the watch has ended")?.events;
            let last = changes.pop().and_then(|change| change.kv).context("no change")?;
            ensure!(last.value[0] == number, "{} instead of {number}", last.value[0]);
        }
        Ok(())
    })
}
