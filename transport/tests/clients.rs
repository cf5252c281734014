//! Requests and answers: many at once, large ones, slow readers, and the end of connections.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use crate::common::{Intruder, PORT, World, address, cluster, echo, framed, ip, soon, until};
use bytes::Bytes;
use duet_proto::{
    Build, NodeId, Process, Role,
    frame::{ALPN_CLIENT, Hello, VERSION, encode},
    limits::INLINE_VALUE,
};
use duet_transport::{
    CertificateAuthority, ClientConnection, Config, Connection, Connector, Endpoint, Identity, Limits, NotSent,
    Refusal, TimeSource, Tls, Udp, Validity, sim::Link,
};
use tokio::time::Instant;

async fn pair(world: &mut World) -> (Endpoint, ClientConnection, Connection) {
    let node = world.node(1);
    let client = world.client(7);
    let to = address(1).to_string();
    let (connection, served) =
        soon("a connection", async { tokio::join!(client.connect(&to, None), node.accept()) }).await;
    (node, served.unwrap(), connection.unwrap())
}

fn body(id: u32, size: usize) -> Bytes {
    let mut body = id.to_le_bytes().to_vec();
    body.resize(size.max(4), id as u8);
    body.into()
}

fn id(body: &Bytes) -> u32 {
    let id = u32::from_le_bytes(*body.first_chunk().unwrap());
    assert!(body[4..].iter().all(|byte| *byte == id as u8), "a body that is not what was sent");
    id
}

async fn exchange(connection: &Connection, sizes: impl Iterator<Item = usize>) {
    let mut answers = connection.incoming().unwrap();
    let mut waiting = BTreeSet::new();
    for (number, size) in (0u32..).zip(sizes) {
        let body = body(number, size);
        while let Err(NotSent::Full) = connection.send(body.clone()) {
            let answer = soon("an answer", answers.recv()).await.expect("the connection stays");
            assert!(waiting.remove(&id(&answer)));
        }
        waiting.insert(number);
    }
    while !waiting.is_empty() {
        let Some(answer) = soon("an answer", answers.recv()).await else { panic!("{:?}", connection.closed().await) };
        assert!(waiting.remove(&id(&answer)));
    }
}

#[tokio::test(start_paused = true)]
async fn thousands_of_requests_share_a_connection() {
    let mut world = World::new(1);
    let node = Arc::new(world.node(1));
    echo(&node);
    let connection = world.client(7).connect(&address(1).to_string(), None).await.unwrap();
    exchange(&connection, (0..20_000).map(|n| if n % 1000 == 7 { INLINE_VALUE + n } else { n % 700 })).await;
    assert_eq!(node.stats().requests, 20_000);
    assert_eq!(node.stats().clients, 1);
    drop(connection);
    until("the client is gone", || node.stats().clients == 0).await;
    let packets = world.net.packets();
    assert!(packets < 20_000, "{packets} packets: frames must share them");
}

#[tokio::test(start_paused = true)]
async fn the_largest_frames_pass() {
    let mut world = World::new(1);
    let node = Arc::new(world.node(1));
    echo(&node);
    let connection = world.client(7).connect(&address(1).to_string(), None).await.unwrap();
    let largest = duet_proto::limits::CLIENT_FRAME;
    exchange(&connection, [largest, INLINE_VALUE, INLINE_VALUE + 1, largest].into_iter()).await;
}

#[tokio::test]
async fn real_sockets_do_the_same() {
    let mut ca = CertificateAuthority::generate(&cluster(), Validity::days(1)).unwrap();
    let (node, connector) = real_node(&mut ca);
    let node = Arc::new(node);
    echo(&node);
    let to = node.local_addr().unwrap().to_string();
    let connection = soon("a connection", connector.connect(&to, Some(NodeId(1)))).await.unwrap();
    exchange(&connection, (0..5000).map(|n| if n % 500 == 7 { 300_000 } else { n % 700 })).await;
    node.shutdown().await;
    assert_eq!(soon("the end", connection.closed()).await.refusal, Some(Refusal::Stopping));
}

/// Starts a node on a real socket, without limits for silence.
fn real_node(ca: &mut CertificateAuthority) -> (Endpoint, Connector) {
    let mut tls = |identity: &Identity| {
        let issued = ca.issue(identity, Validity::days(1), &[]).unwrap();
        Tls::from_pem(ca.cert().as_bytes(), issued.cert.as_bytes(), issued.key.as_bytes()).unwrap()
    };
    let (me, network) = (Identity::node(cluster(), NodeId(1)), Arc::new(Udp));
    let limits =
        Limits { idle: Duration::from_secs(600), keep_alive: Duration::from_millis(50), ..Limits::default() };
    let client = Identity::client(cluster(), "app", Role::Client).unwrap();
    let connector = Connector::with(tls(&client), network.clone(), limits, None);
    let node = Endpoint::start(Config {
        tls: tls(&me),
        me,
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        limits,
        rng_seed: None,
        network,
        build: Build::new("test"),
        process: Process::default(),
        clock: TimeSource::default(),
    });
    (node.unwrap(), connector)
}

/// The runtime of the node ends without a last packet, as that of a killed process.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_to_a_killed_process_ends_without_waiting_for_silence() {
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().worker_threads(1).build().unwrap();
    let start = async { real_node(&mut CertificateAuthority::generate(&cluster(), Validity::days(1)).unwrap()) };
    let (node, connector) = process.spawn(start).await.unwrap();
    let to = node.local_addr().unwrap().to_string();
    let connection = soon("a connection", connector.connect(&to, Some(NodeId(1)))).await.unwrap();
    tokio::task::spawn_blocking(|| process.shutdown_timeout(Duration::from_secs(10))).await.unwrap();
    drop(node);
    soon("the end of the connection", connection.closed()).await;
    let error = soon("a refusal", connector.connect(&to, Some(NodeId(1)))).await.unwrap_err();
    assert!(error.to_string().contains("no process uses this UDP port"), "{error}");
}

/// Everybody can send an ICMP message.
#[tokio::test]
async fn a_false_report_does_not_end_a_connection() {
    let mut ca = CertificateAuthority::generate(&cluster(), Validity::days(1)).unwrap();
    let (node, connector) = real_node(&mut ca);
    let node = Arc::new(node);
    echo(&node);
    let to = node.local_addr().unwrap();
    let connection = soon("a connection", connector.connect(&to.to_string(), None)).await.unwrap();
    let mut answers = connection.incoming().unwrap();
    for number in 0..20 {
        connector.absent_ports().report(to);
        tokio::time::sleep(Duration::from_millis(25)).await;
        connection.send(body(number, 10)).unwrap();
        assert_eq!(id(&soon("an answer", answers.recv()).await.unwrap()), number);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_not_read() {
    let mut world = World::new(1);
    world.limits.answers = 1 << 20;
    let (node, mut served, connection) = pair(&mut world).await;
    let mut sent = 0u32;
    // The client does not read answers of 60 kB. Its queue, the windows and the node's queue fill
    // up.
    let serving = tokio::spawn(async move {
        while let Some(request) = served.next().await {
            request.reply.send(body(id(&request.body), 60_000));
        }
    });
    let answers = connection.incoming().unwrap();
    for _ in 0..20_000 {
        connection.send(body(sent, 500)).unwrap();
        sent += 1;
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    let taken = node.stats().requests;
    assert!(taken < u64::from(sent), "the node took all {sent} requests of a client that reads no answer");
    assert!(node.stats().refusals.is_empty(), "to be slow is no crime: {:?}", node.stats().refusals);
    let mut answers = answers;
    for _ in 0..sent {
        soon("an answer", answers.recv()).await.expect("the connection stays");
    }
    drop(connection);
    soon("the end", serving).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_under_way_are_bounded() {
    let mut world = World::new(1);
    world.limits.in_flight = 10;
    let (_node, mut served, connection) = pair(&mut world).await;
    let mut answers = connection.incoming().unwrap();
    for number in 0..25 {
        connection.send(body(number, 10)).unwrap();
    }
    let mut held = Vec::new();
    while let Ok(request) = tokio::time::timeout(Duration::from_secs(1), served.next()).await {
        held.push(request.unwrap());
    }
    assert_eq!(held.len(), 10);
    // Each answer makes room for one more request, and so does a dropped one.
    let first = held.swap_remove(0);
    first.reply.send(first.body);
    assert_eq!(id(&soon("an answer", answers.recv()).await.unwrap()), 0);
    soon("an eleventh", served.next()).await.unwrap();
    drop(held);
    soon("a twelfth", served.next()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn too_many_answers_end_the_connection() {
    let mut world = World::new(1);
    world.limits.answers_hard = 1 << 20;
    let (node, mut served, connection) = pair(&mut world).await;
    let mut held = Vec::new();
    for number in 0..100 {
        connection.send(body(number, 10)).unwrap();
        held.push(soon("a request", served.next()).await.unwrap());
    }
    held.into_iter().for_each(|request| request.reply.send(body(0, 1 << 20)));
    assert_eq!(soon("the end", connection.closed()).await.refusal, Some(Refusal::TooSlow));
    assert_eq!(node.stats().refusals.get(&Refusal::TooSlow), Some(&1));
    assert_eq!(connection.send(body(1, 1)).err(), Some(NotSent::Closed));
}

#[tokio::test(start_paused = true)]
async fn what_is_owed_is_paid_before_the_end() {
    let mut world = World::new(1);
    let (_node, mut served, connection) = pair(&mut world).await;
    let mut answers = connection.incoming().unwrap();
    connection.send(body(1, 10)).unwrap();
    connection.send(body(2, 10)).unwrap();
    let held = [soon("a request", served.next()).await.unwrap(), soon("another", served.next()).await.unwrap()];
    drop(served);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let [small, big] = held;
    small.reply.send(body(1, 10));
    big.reply.send(body(2, 1 << 20));
    let mut seen = [soon("one", answers.recv()).await.unwrap(), soon("two", answers.recv()).await.unwrap()];
    seen.sort_by_key(Bytes::len);
    assert_eq!(seen.each_ref().map(Bytes::len), [10, 1 << 20]);
    assert_eq!(soon("the end", connection.closed()).await.refusal, Some(Refusal::Done));
    assert_eq!(soon("the end", answers.recv()).await, None);
}

#[tokio::test(start_paused = true)]
async fn connections_end_of_old_age_and_can_be_made_anew() {
    let mut world = World::new(1);
    world.limits.max_age = Duration::from_secs(100);
    let node = Arc::new(world.node(1));
    echo(&node);
    let client = world.client(7);
    let connection = client.connect(&address(1).to_string(), None).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(105), connection.closed()).await.unwrap();
    assert_eq!(ended.refusal, Some(Refusal::Aged));
    let connection = client.connect(&address(1).to_string(), None).await.unwrap();
    exchange(&connection, [10].into_iter()).await;
}

/// The client reads none of its answers of 60 kB. Beyond QUIC's window of 32 MiB, they wait on the
/// node.
#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_ends_of_old_age_too() {
    for (case, requests) in [("less waits than may", 800), ("nothing more is read", 2000)] {
        let mut world = World::new(1);
        world.limits.max_age = Duration::from_secs(10);
        let node = Arc::new(world.node(1));
        let serving = node.clone();
        tokio::spawn(async move {
            let answer = Bytes::from(vec![7; 60_000]);
            while let Some(mut client) = serving.accept().await {
                let answer = answer.clone();
                tokio::spawn(async move {
                    while let Some(request) = client.next().await {
                        request.reply.send(answer.clone());
                    }
                });
            }
        });
        let certificate = world.forge("duet://c1/client/app", Validity::CENTURY);
        let client = Intruder::new(world.net.host(ip(66)), ALPN_CLIENT, Some(&certificate));
        let connection = client.connect(address(1)).await.unwrap();
        let (mut send, _receive) = connection.open_bi().await.unwrap();
        send.write_all(&framed(&encode(&Hello { version: VERSION }))).await.unwrap();
        send.write_all(&framed(b"more").repeat(requests)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(11)).await;
        assert_eq!(node.stats().clients, 1, "{case}: it is there, so it counts");
        let ended = tokio::time::timeout(Duration::from_secs(2), connection.closed()).await;
        assert_eq!(Refusal::of(&ended.expect(case)), Some(Refusal::Aged), "{case}");
        until("its place is free", || node.stats().clients == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_until_the_last_answer_has_arrived() {
    let mut world = World::new(1);
    let (node, mut served, connection) = pair(&mut world).await;
    let mut answers = connection.incoming().unwrap();
    connection.send(body(1, 10)).unwrap();
    soon("a request", served.next()).await.unwrap().reply.send(body(1, 1 << 20));
    drop(served);
    soon("the stop", node.shutdown()).await;
    assert_eq!(soon("an answer", answers.recv()).await.unwrap().len(), 1 << 20);
    assert_eq!(soon("the end", connection.closed()).await.refusal, Some(Refusal::Stopping));
}

/// A stopping node answers all requests that a client sent before it knew of the stop. Then the
/// client sends none.
#[tokio::test(start_paused = true)]
async fn a_stop_loses_nothing_that_is_on_its_way() {
    let mut world = World::new(1);
    let delay = Duration::from_millis(20);
    world.net.set_default(Link { delay: delay..delay, ..Link::default() });
    let node = Arc::new(world.node(1));
    echo(&node);
    let connection = world.client(7).connect(&address(1).to_string(), None).await.unwrap();
    let mut answers = connection.incoming().unwrap();
    let stopping = node.clone();
    let stop = tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        stopping.shutdown().await;
    });
    let mut sent = 0;
    while connection.send(body(sent, 100)).is_ok() {
        sent += 1;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(sent >= 100);
    for _ in 0..sent {
        soon("an answer", answers.recv()).await.expect("what was sent is answered");
    }
    drop((connection, answers));
    soon("the stop", stop).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn connections_are_counted_and_bounded() {
    let mut world = World::new(1);
    world.limits.client_connections = 2;
    let node = Arc::new(world.node(1));
    echo(&node);
    let client = world.client(7);
    let to = address(1).to_string();
    let first = client.connect(&to, None).await.unwrap();
    let _second = client.connect(&to, None).await.unwrap();
    let third = client.connect(&to, None).await;
    assert!(
        matches!(third, Err(duet_transport::ConnectError::Refused { refusal: Refusal::TooMany, .. })),
        "{third:?}"
    );
    drop(first);
    until("a place is free", || node.stats().clients == 1).await;
    client.connect(&to, None).await.unwrap();
}

/// A name has several addresses. Dead, unreachable and wrong ones do not delay the right one.
#[tokio::test(start_paused = true)]
async fn one_good_address_of_a_name_is_enough() {
    let mut world = World::new(1);
    let _nodes = world.nodes(2);
    world.net.set_name("cluster.example", &[ip(8), Ipv6Addr::LOCALHOST.into(), ip(9), ip(2), ip(1)]);
    let client = world.client(7);
    let start = Instant::now();
    let connection = client.connect(&format!("cluster.example:{PORT}"), Some(NodeId(1))).await.unwrap();
    assert_eq!(connection.server().node_id(), Some(NodeId(1)));
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_vanishes_is_noticed() {
    let mut world = World::new(1);
    let (_node, _served, connection) = pair(&mut world).await;
    world.net.crash(ip(1));
    let ended = soon("the end", connection.closed()).await;
    assert_eq!(ended.refusal, None, "{ended}");
    assert_eq!(connection.send(body(1, 1)).err(), Some(NotSent::Closed));
}

/// A restarted node resets its earlier connections, so clients need not wait for the idle timeout.
#[tokio::test(start_paused = true)]
async fn a_node_that_starts_anew_ends_connections_from_before() {
    let mut world = World::new(1);
    let tls = world.tls(&Identity::node(cluster(), NodeId(1)));
    let node = world.node_with(1, tls.clone());
    let connection = world.client(2).connect(&address(1).to_string(), None).await.unwrap();
    world.net.crash(ip(1));
    drop(node);
    let _node = world.node_with(1, tls);
    connection.send(body(1, 1)).unwrap();
    let ended = soon("the end", connection.closed()).await;
    assert_eq!((ended.refusal, ended.why.as_str()), (None, "reset by peer"));
}

/// The first request is withdrawn before it has left, the next one after the node has received a
/// part of it.
#[tokio::test(start_paused = true)]
async fn a_request_that_is_taken_back_does_not_arrive() {
    let mut world = World::new(1);
    let (_node, mut guest, connection) = pair(&mut world).await;
    let large = |id: u8| Bytes::from(vec![id; 2 << 20]);
    assert!(connection.send(large(1)).unwrap().withdraw());
    let left = connection.send(large(2)).unwrap();
    tokio::time::sleep(Duration::from_millis(3)).await;
    assert!(!left.withdraw(), "the node may have it");
    connection.send(large(3)).unwrap();
    let (second, third) = (guest.next().await.unwrap(), guest.next().await.unwrap());
    assert!(second.withdrawn && second.body[0] == 2 && second.body.len() < 2 << 20);
    assert!(!third.withdrawn && third.body == large(3));
}
