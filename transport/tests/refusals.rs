//! Refused connections, and the reasons that the other side gets. After each refusal, the endpoint
//! still serves others.

use std::{sync::Arc, time::Duration};

use crate::common::{Intruder, World, address, cluster, echo, framed, ip, soon};
use duet_proto::{
    Build, DiskId, Level, NodeId, Process,
    founding::GreetingFields,
    frame::{ALPN_CLIENT, ALPN_PEER, Hello, PEER_VERSION, VERSION, encode},
};
use duet_transport::{
    CertificateAuthority, Config, ConnectError, Connector, Identity, Refusal, Revoked, StartError, TimeSource,
    Validity,
};

fn hello(version: u32) -> Vec<u8> {
    framed(&encode(&Hello { version })).to_vec()
}

/// Returns the greeting of a node with an empty disk.
fn peer_hello(version: u32, node: u32) -> Vec<u8> {
    let greeting = (version, node, Build::new("test"), Level::FIRST, Process::default());
    let disk = (DiskId(1), 0u64, false, Vec::<()>::new());
    framed(&encode(&(greeting, disk, GreetingFields::default()))).to_vec()
}

#[tokio::test(start_paused = true)]
async fn each_intruder_is_told_why() {
    let mut world = World::new(1);
    let node = Arc::new(world.node(1));
    echo(&node);
    let stranger = CertificateAuthority::from_seed(&cluster(), 99).unwrap().issue(
        &Identity::node(cluster(), NodeId(2)),
        Validity::CENTURY,
        &[],
    );
    let stranger = Some(stranger.unwrap());
    let forge = |uri| Some(world.forge(uri, Validity::CENTURY));
    let client = || forge("duet://c1/client/app");
    let peer = || forge("duet://c1/node/2");
    let old = Some(world.forge("duet://c1/node/2", Validity { from: 1_000_000_000, until: 1_000_000_001 }));
    let garbage = framed(b"\xff\xff\xff\xff\xff\xff").to_vec();
    let huge = (1u32 << 30).to_le_bytes().to_vec();
    let no_lane = framed(&[9]).to_vec();
    let huge_in_lane = [framed(&[0]).to_vec(), huge.clone()].concat();
    let none = Vec::new;
    let cases = [
        ("no certificate", None, ALPN_PEER, none(), none(), Refusal::NoCertificate),
        ("other authority", stranger, ALPN_PEER, none(), none(), Refusal::UnknownAuthority),
        ("expired", old, ALPN_PEER, none(), none(), Refusal::Expired),
        ("other cluster", forge("duet://c2/node/2"), ALPN_PEER, none(), none(), Refusal::WrongCluster),
        ("other cluster's client", forge("duet://c2/client/a"), ALPN_CLIENT, none(), none(), Refusal::WrongCluster),
        ("no identity", forge("https://example.org/"), ALPN_PEER, none(), none(), Refusal::NoIdentity),
        ("a client as peer", client(), ALPN_PEER, none(), none(), Refusal::WrongRole),
        ("unknown protocol", client(), b"h3", none(), none(), Refusal::Handshake),
        ("client of 0.3.0", client(), b"duet-client/1", none(), none(), Refusal::Version),
        ("peer of 0.3.0", peer(), b"duet-peer/1", none(), none(), Refusal::Version),
        ("silence", client(), ALPN_CLIENT, none(), none(), Refusal::Timeout),
        ("another's id", peer(), ALPN_PEER, peer_hello(PEER_VERSION, 3), none(), Refusal::ClaimedId),
        ("our own id", forge("duet://c1/node/1"), ALPN_PEER, peer_hello(PEER_VERSION, 1), none(), Refusal::ClaimedId),
        ("client of the future", client(), ALPN_CLIENT, hello(VERSION + 1), none(), Refusal::Version),
        ("peer of the future", peer(), ALPN_PEER, peer_hello(PEER_VERSION + 1, 2), none(), Refusal::Version),
        ("client's garbage", client(), ALPN_CLIENT, garbage.clone(), none(), Refusal::Malformed),
        ("peer's garbage", peer(), ALPN_PEER, garbage, none(), Refusal::Malformed),
        ("huge greeting", client(), ALPN_CLIENT, huge.clone(), none(), Refusal::TooLarge),
        ("huge frame", client(), ALPN_CLIENT, [hello(VERSION), huge.clone()].concat(), none(), Refusal::TooLarge),
        ("huge frame on its own", client(), ALPN_CLIENT, hello(VERSION), huge, Refusal::TooLarge),
        ("unknown lane", peer(), ALPN_PEER, peer_hello(PEER_VERSION, 2), no_lane, Refusal::Malformed),
        ("huge frame in a lane", peer(), ALPN_PEER, peer_hello(PEER_VERSION, 2), huge_in_lane, Refusal::TooLarge),
    ];
    for (what, certificate, alpn, first, then, expected) in cases {
        let before = node.stats().refusals.get(&expected).copied().unwrap_or(0);
        let intruder = Intruder::new(world.net.host(ip(66)), alpn, certificate.as_ref());
        let seen = soon(what, intruder.say(address(1), &first, &then)).await;
        assert_eq!(seen, Some(expected), "{what}");
        crate::common::until(what, || node.stats().refusals.get(&expected).copied().unwrap_or(0) == before + 1).await;
    }
    let connection = world.client(7).connect(&address(1).to_string(), Some(NodeId(1))).await.unwrap();
    let mut answers = connection.incoming().unwrap();
    connection.send("still here".into()).unwrap();
    assert_eq!(soon("an answer", answers.recv()).await.unwrap(), "still here");
    assert_eq!(node.peers().connected(), []);
}

#[tokio::test(start_paused = true)]
async fn who_is_revoked_before_the_greeting_is_not_let_in() {
    let mut world = World::new(1);
    let node = Arc::new(world.node(1));
    echo(&node);
    for (uri, alpn, greeting) in [
        ("duet://c1/client/app", ALPN_CLIENT, hello(VERSION)),
        ("duet://c1/node/2", ALPN_PEER, peer_hello(PEER_VERSION, 2)),
    ] {
        let stolen = world.forge(uri, Validity::CENTURY);
        let thief = Intruder::new(world.net.host(ip(66)), alpn, Some(&stolen));
        let connection = thief.connect(address(1)).await.unwrap();
        // By now, the certificate was checked.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let tls = world.tls(&Identity::node(cluster(), NodeId(1)));
        node.renew(&tls.revoking(Revoked::parse(stolen.cert.as_bytes()).unwrap()).unwrap()).unwrap();
        let (mut send, _receive) = connection.open_bi().await.unwrap();
        send.write_all(&greeting).await.unwrap();
        assert_eq!(Refusal::of(&soon(uri, connection.closed()).await), Some(Refusal::Revoked), "{uri}");
    }
    crate::common::until("nobody is left", || node.stats().clients == 0 && node.peers().connected().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_checks_its_node() {
    let mut world = World::new(1);
    let _node = world.node(1);
    let to = address(1).to_string();
    let client = world.client(7);
    match client.connect(&to, Some(NodeId(2))).await {
        Err(ConnectError::WrongServer { expected, found, .. }) => {
            assert_eq!((expected.as_str(), found.node_id()), ("duet://c1/node/2", Some(NodeId(1))));
        }
        other => panic!("{other:?}"),
    }
    assert!(matches!(client.connect("10.0.0.9:7000", None).await, Err(ConnectError::Unreachable { .. })));
    assert!(matches!(client.connect("nowhere", None).await, Err(ConnectError::Address { .. })));
    // Another authority with the same name.
    let ours = std::mem::replace(&mut world.ca, CertificateAuthority::from_seed(&cluster(), 99).unwrap());
    let stranger = world.client(8);
    let refused = stranger.connect(&to, None).await;
    assert!(matches!(refused, Err(ConnectError::Refused { refusal: Refusal::UnknownAuthority, .. })), "{refused:?}");
    // The right authority, but another cluster.
    world.ca = ours;
    let forged = world.forge("duet://c2/client/app", Validity::CENTURY);
    let tls =
        duet_transport::Tls::from_pem(world.ca.cert().as_bytes(), forged.cert.as_bytes(), forged.key.as_bytes());
    let abroad = Connector::new(tls.unwrap(), Arc::new(world.net.host(ip(9))));
    assert!(matches!(abroad.connect(&to, None).await, Err(ConnectError::WrongServer { .. })));
    // Nodes are clients, too.
    let tls = world.tls(&Identity::node(cluster(), NodeId(3)));
    let node = Connector::new(tls, Arc::new(world.net.host(ip(3))));
    node.connect(&to, None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_needs_its_own_certificate() {
    let mut world = World::new(1);
    let node = |id| Identity::node(cluster(), NodeId(id));
    let client: Identity = "duet://c1/client/app".parse().unwrap();
    for (me, certificate) in [(node(1), node(2)), (client.clone(), client)] {
        let started = duet_transport::Endpoint::start(Config {
            me,
            listen: address(1),
            tls: world.tls(&certificate),
            limits: world.limits,
            rng_seed: Some(1),
            network: Arc::new(world.net.host(ip(1))),
            build: Build::new("test"),
            process: Process::default(),
            clock: TimeSource::default(),
        });
        assert!(matches!(started, Err(StartError::Identity { .. } | StartError::NotANode(_))), "{started:?}");
    }
}

/// The cluster is at level 3, and node 3 runs a build that supports two.
#[tokio::test(start_paused = true)]
async fn a_build_that_is_too_old_is_kept_out_and_told_why() {
    let mut world = World::new(1);
    let mut start = |id: u8, newest| {
        let tls = world.tls(&Identity::node(cluster(), NodeId(id.into())));
        world.node_of(id, tls, Build { newest: Level(newest), ..Build::new(format!("{newest}.0")) })
    };
    let (nodes, outdated) = ([start(1, 3), start(2, 3)], start(3, 2));
    for node in &nodes {
        crate::common::introduce(node, 2);
        node.peers().require(Level(3));
    }
    outdated.peers().set(NodeId(1), address(1).to_string());
    let why = soon("the reason", outdated.peers().outdated()).await;
    assert!(why.contains("at feature level 3") && why.contains("Duet 2.0 (feature levels 1 to 2)"), "{why}");
    assert_eq!(outdated.peers().connected(), []);
    // The same if the other node connects.
    nodes[1].peers().set(NodeId(3), address(3).to_string());
    let refused = || nodes[1].stats().refusals.get(&Refusal::Outdated).copied().unwrap_or(0) > 0;
    crate::common::until("the caller refuses it, too", refused).await;
    assert_eq!(nodes[0].peers().connected(), [NodeId(2)]);
}
