//! A client whose nodes fail: which requests it retries, and which errors it returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_client::{ClientError, Options, limits};
use duet_proto::{
    Admin, Class, ClusterName, Epoch, Error, LeaseId, Meta, Mode, NodeId, Op, Outcome, Role,
    snapshot::SnapshotRequest,
};
use duet_routing::Routed;
use duet_transport::{CertificateAuthority, Identity, Tls, Validity, sim::Link};
use futures::future::join_all;
use tokio::time::Instant;

use crate::fake::{Act, Fake, address, cluster, data, fails, ip, meta, name, no_quorum, stamp, usual, written};

#[tokio::test(start_paused = true)]
async fn without_a_quorum_everyone_is_asked_once_and_the_answer_is_quick() {
    let mut fake = Fake::new(3, |_, _| fails(no_quorum()));
    let orders = fake.orders().await;
    let start = Instant::now();
    assert_eq!(cluster(orders.put("k", "v").await), no_quorum());
    assert_eq!(cluster(orders.get("k").await), no_quorum());
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    assert_eq!(fake.asked().iter().collect::<BTreeSet<_>>().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_slow_answer_of_the_majority_beats_the_quick_refusal_of_the_minority() {
    let slow = |act| match act {
        Act::Answer(answer) => Act::Late(Duration::from_secs(3), answer),
        other => other,
    };
    // The cut-off node is asked first, or only when the leader is slow.
    for cut_off in [1, 2] {
        let mut healthy = usual();
        let mut fake = Fake::new(
            3,
            move |node, request| if node == cut_off { fails(no_quorum()) } else { slow(healthy(node, request)) },
        );
        fake.orders().await.put("k", "v").await.unwrap();
        fake.orders().await.get("k").await.unwrap();
        fake.orders().await.exactly_once(false).put("k", "v").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_majority_has_time_for_its_handshake() {
    let mut fake = Fake::new(3, |node, _| if node == 1 { fails(no_quorum()) } else { written(1) });
    let orders = fake.orders().await;
    let delay = Duration::from_millis(100)..Duration::from_millis(100);
    fake.net.set_default(Link { delay, ..Link::default() });
    orders.put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dead_members_do_not_delay_a_refusal_until_the_deadline() {
    let mut fake = Fake::new(3, |_, _| fails(no_quorum()));
    let client = fake.client().await;
    client.status().await.unwrap();
    fake.net.crash(ip(2));
    fake.net.crash(ip(3));
    let orders = client.namespace("orders").unwrap().timeout(Duration::from_secs(60));
    let start = Instant::now();
    assert_eq!(cluster(orders.get("k").await), no_quorum());
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_step_of_a_restore_is_unknown_if_it_has_an_effect() {
    let mut fake = Fake::new(1, usual());
    let admin = fake.client().await.admin().timeout(Duration::from_secs(1));
    fake.net.crash(ip(1));
    for (step, class) in [(SnapshotRequest::NoteSaved(1), Class::Unknown), (SnapshotRequest::Describe, Class::Retry)]
    {
        let answer = admin.routing().run_repeatable(None, Admin::Snapshot(step.into())).await;
        assert_eq!(answer.err().map(|error| error.class()), Some(class));
    }
}

#[tokio::test(start_paused = true)]
async fn the_verdict_on_a_numbered_write_holds_for_its_unanswered_copy() {
    let lease = LeaseId(1);
    for verdict in
        [Error::wrong_type(&"k".into(), None), Error::Aborted { reason: 1 }, Error::LeaseNotFound { lease }]
    {
        let answer = verdict.clone();
        let mut fake = Fake::new(3, move |node, _| if node == 1 { Act::Silence } else { fails(answer.clone()) });
        assert_eq!(cluster(fake.orders().await.put("k", "v").await), verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn once_the_dead_are_suspect_a_write_without_a_quorum_is_certain() {
    let mut fake = Fake::new(3, usual());
    let orders = fake.orders().await;
    for _ in 0..2 {
        orders.put("k", "v").await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    // The connected node 1 dies, and so does node 3. Node 2 holds requests for as long as nodes do.
    let Act::Answer(refusal) = fails(no_quorum()) else { unreachable!() };
    fake.script(move |_, _| Act::Late(Duration::from_millis(1500), refusal.clone()));
    fake.net.crash(ip(1));
    fake.net.crash(ip(3));
    let first = cluster(orders.put("k", "v").await);
    assert!(matches!(first, Error::OutcomeUnknown { .. }), "node 1 was sent it: {first}");
    for _ in 0..3 {
        let start = Instant::now();
        assert_eq!(cluster(orders.put("k", "v").await), no_quorum());
        assert!(start.elapsed() < Duration::from_millis(2500), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn dead_endpoints_are_passed_by() {
    let mut fake = Fake::new(3, usual());
    let start = Instant::now();
    let client = fake.builder(&[8, 9, 2], Options::default()).connect().await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    client.namespace("orders").unwrap().put("k", "v").await.unwrap();
    assert_eq!(fake.asked(), [2]);
    let Err(ClientError::Unreachable { tried }) = fake.builder(&[8, 9], Options::default()).connect().await else {
        panic!("nobody is there");
    };
    let tried: BTreeSet<_> = tried.into_iter().map(|(at, _)| at).collect();
    assert_eq!(tried, [address(8), address(9)].into());
}

/// Returns certificates for the fake nodes' client. Each seed has its own authority, that of the
/// nodes is 1.
fn certificates(cluster: &str, seed: u64) -> Tls {
    let mut ca = CertificateAuthority::from_seed(&ClusterName::new(cluster).unwrap(), seed).unwrap();
    let me = Identity::client(ca.cluster().clone(), "app", Role::Admin).unwrap();
    let issued = ca.issue(&me, Validity::CENTURY, &[]).unwrap();
    Tls::from_pem(ca.cert().as_bytes(), issued.cert.as_bytes(), issued.key.as_bytes()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_stranger_is_refused_at_once() {
    let mut fake = Fake::new(1, usual());
    let start = Instant::now();
    let error = fake.builder(&[1], Options::default()).tls(certificates("c2", 2)).connect().await.unwrap_err();
    assert!(matches!(error, ClientError::Refused { .. }), "{error}");
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
}

/// The client's certificate is revoked during a write: its connection ends, and all nodes refuse
/// new ones.
#[tokio::test(start_paused = true)]
async fn a_refusal_does_not_make_a_write_undone() {
    let mut fake = Fake::new(3, |_, _| Act::Break);
    let client = fake.client().await;
    client.renew(certificates("c1", 2)).unwrap();
    let error = cluster(client.namespace("orders").unwrap().put("k", "v").await);
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");
    assert_eq!(fake.asked(), [1]);
}

/// Every address that the client knows now belongs to another node.
#[tokio::test(start_paused = true)]
async fn nodes_in_the_place_of_others_are_found() {
    let mut fake = Fake::new(2, usual());
    let orders = fake.orders().await;
    orders.put("k", "v").await.unwrap();
    for node in 1..=2 {
        fake.net.crash(ip(node));
        fake.start(node + 2, ip(node));
    }
    fake.asked();
    orders.put("k", "v").await.unwrap();
    assert!(fake.asked().iter().all(|node| *node > 2));
}

#[tokio::test(start_paused = true)]
async fn a_write_without_a_try_is_sent_once() {
    let mut fake = Fake::new(3, |_, _| Act::Break);
    let orders = fake.orders().await.exactly_once(false);
    let error = cluster(orders.put("k", "v").await);
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");
    assert_eq!(fake.asked().len(), 1);
    fake.stage(|stage| stage.modes[0].1 = Mode::Eventual);
    let orders = fake.orders().await;
    let error = cluster(orders.put("k", "v").await);
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "nobody remembers eventual writes: {error}");
    assert_eq!(fake.asked().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_write_with_a_try_is_done_once_however_often_it_is_sent() {
    // The nodes have a replicated table of answers, and every other write breaks its connection.
    let mut table = BTreeMap::new();
    let mut position = 0;
    let mut count = 0;
    let mut fake = Fake::new(3, move |_, request| {
        let attempt = request.attempt.unwrap();
        let done = *table.entry(attempt.sequence).or_insert_with(|| {
            position += 1;
            position
        });
        count += 1;
        if count % 2 == 1 { Act::Break } else { data(Outcome::Written(stamp(done)), meta(done)) }
    });
    let orders = fake.orders().await;
    for n in 1..=5 {
        assert_eq!(orders.put("k", "v").await.unwrap(), stamp(n), "done once, answered from the table");
    }
    let seen = fake.requests();
    assert_eq!(seen.len(), 10);
    for pair in seen.chunks(2) {
        assert_eq!(pair[0].1, pair[1].1, "a retry is the same request");
        assert_ne!(pair[0].0, pair[1].0, "sent to another node");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_hedged_and_then_avoided() {
    let mut fake = Fake::new(3, |node, _| if node == 1 { Act::Silence } else { written(3) });
    let orders = fake.orders().await;
    let start = Instant::now();
    orders.put("k", "v").await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    assert_eq!(fake.asked()[0], 1);
    orders.put("k", "v").await.unwrap();
    assert!(!fake.asked().contains(&1), "once bitten");
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_costs_less_than_an_election() {
    let mut fake = Fake::new(3, usual());
    let orders = fake.orders().await;
    orders.put("k", "v").await.unwrap();
    fake.net.crash(ip(1));
    fake.asked();
    let start = Instant::now();
    orders.put("k", "v").await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    assert!(fake.asked().iter().all(|node| *node != 1));
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_is_refreshed_on_the_first_try() {
    let mut fake = Fake::new(1, |_, request| match (&request.op, request.attempt) {
        (Op::Batch { .. }, _) => data(Outcome::Value(None), meta(900)),
        (_, Some(attempt)) if attempt.seen < 800 => fails(Error::SessionExpired { floor: 800, seen: attempt.seen }),
        _ => written(901),
    });
    let orders = fake.orders().await;
    orders.put("k", "v").await.unwrap();
    let seen = fake.requests();
    let tries: Vec<_> = seen.iter().filter_map(|(_, r)| r.attempt).map(|t| (t.sequence, t.seen)).collect();
    assert_eq!(tries, [(1, 0), (1, 900)]);
}

/// During an election, the client sends a second copy to another member. The new leader refuses
/// both.
#[tokio::test(start_paused = true)]
async fn a_session_that_expired_for_all_copies_is_refreshed() {
    let mut fake = Fake::new(3, |node, request| match (&request.op, request.attempt) {
        (Op::Batch { .. }, _) => data(Outcome::Value(None), meta(900)),
        (_, Some(attempt)) if attempt.seen < 800 => {
            let Act::Answer(refusal) = fails(Error::SessionExpired { floor: 800, seen: attempt.seen }) else {
                unreachable!()
            };
            Act::Late(Duration::from_millis(500 + 200 * u64::from(node)), refusal)
        }
        _ => written(901),
    });
    fake.orders().await.put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_on_a_retry_is_an_unknown_outcome() {
    let mut first = true;
    let mut fake = Fake::new(3, move |_, _| match std::mem::replace(&mut first, false) {
        true => Act::Break,
        false => fails(Error::SessionExpired { floor: 800, seen: 0 }),
    });
    let error = cluster(fake.orders().await.put("k", "v").await);
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");
    assert_eq!(fake.asked().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn silence_ends_a_read_as_timed_out_and_a_write_as_unknown() {
    let mut fake = Fake::new(3, |_, _| Act::Silence);
    let orders = fake.orders().await.timeout(Duration::from_secs(2));
    let read = orders.get("k").await.unwrap_err();
    assert!(matches!(read, ClientError::TimedOut { .. }), "{read}");
    let write = cluster(orders.put("k", "v").await);
    assert!(matches!(write, Error::OutcomeUnknown { .. }), "{write}");
}

#[tokio::test(start_paused = true)]
async fn what_a_node_cannot_do_another_may() {
    let internal = || Error::Corrupt { node: NodeId(1), what: "a record".into() };
    for error in [
        internal(),
        Error::Unavailable { node: NodeId(1), why: "stopping".into() },
        Error::Overloaded { why: "queue".into() },
        Error::OutcomeUnknown { why: "lost leadership".into() },
    ] {
        let refusal = error.clone();
        let mut fake = Fake::new(3, move |node, _| if node == 1 { fails(refusal.clone()) } else { written(1) });
        fake.orders().await.put("k", "v").await.unwrap_or_else(|e| panic!("{error}: {e}"));
        assert_eq!(fake.asked().len(), 2);
    }
    let mut fake = Fake::new(3, move |_, _| fails(internal()));
    assert_eq!(cluster(fake.orders().await.get("k").await), internal());
    assert_eq!(fake.asked().len(), 3, "everyone is asked before it is given up");
}

#[tokio::test(start_paused = true)]
async fn a_missing_namespace_is_asked_for_until_believed() {
    let missing = |name: &str| Error::NamespaceNotFound { name: name.parse().unwrap() };
    let mut fake = Fake::new(3, move |_, request| fails(missing(request.namespace.as_str())));
    let client = fake.client().await;
    let error = cluster(client.namespace("nowhere").unwrap().get("k").await);
    assert_eq!(error, missing("nowhere"));
    assert_eq!(fake.asked().len(), 3);
    // The namespace exists by now, but this node has not heard of it.
    let mut count = 0;
    fake.script(move |_, _| {
        count += 1;
        if count < 3 { fails(missing("new")) } else { written(1) }
    });
    client.namespace("new").unwrap().put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn another_version_is_the_callers_business() {
    let error = Error::Version { theirs: 2, ours: 1 };
    let theirs = error.clone();
    let mut fake = Fake::new(3, move |_, _| fails(theirs.clone()));
    assert_eq!(cluster(fake.orders().await.get("k").await), error);
    assert_eq!(fake.asked().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_status_names_who_is_silent() {
    let mut fake = Fake::new(3, usual());
    let client = fake.client().await;
    client.status().await.unwrap();
    fake.net.crash(ip(3));
    let start = Instant::now();
    let status = client.status().await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    let silent: Vec<_> = status
        .nodes
        .iter()
        .filter(|report| !matches!(report.status, Err(ClientError::Unexpected { .. })))
        .map(|report| report.info.id)
        .collect();
    assert_eq!(silent, [NodeId(3)], "the fakes answer `Done`, which is no status");
}

#[tokio::test(start_paused = true)]
async fn settings_are_checked() {
    let mut fake = Fake::new(1, usual());
    let options = Options { in_flight: limits::IN_FLIGHT + 1, ..Options::default() };
    for bad in [fake.builder(&[1], options), fake.builder(&[], Options::default())] {
        assert!(matches!(bad.connect().await, Err(ClientError::Configuration { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn old_connections_are_left_without_a_lost_request() {
    let mut node = usual();
    let mut fake = Fake::new(3, move |id, request| match node(id, request) {
        // Some requests are always under way when the client leaves a connection.
        Act::Answer(answer) => Act::Late(Duration::from_millis(300), answer),
        other => other,
    });
    let orders = fake.orders().await;
    let mut writes = tokio::task::JoinSet::new();
    for n in 0..4000 {
        let orders = orders.clone();
        writes.spawn(async move { orders.put(format!("{n}"), "v").await.map(drop) });
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    while let Some(written) = writes.join_next().await {
        written.unwrap().unwrap();
    }
    assert_eq!(fake.asked(), [1; 4000], "none was asked twice, so none was lost, and the leader was never passed by");
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_name_is_not_found_for_a_while_is_asked_on() {
    let mut fake = Fake::new(3, usual());
    fake.net.set_name("node-1.example", &[ip(1)]);
    let client = fake.builder(&[], Options::default()).endpoints(["node-1.example:7000"]).connect().await.unwrap();
    let orders = client.namespace("orders").unwrap();
    fake.net.set_name("node-1.example", &[]);
    for _ in 0..150 {
        orders.put("k", "v").await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(fake.asked(), [1; 150]);
}

/// The node asks the client to leave after 30 to 35 s, and ends the connection after 50 s.
#[tokio::test(start_paused = true)]
async fn an_old_connection_serves_until_there_is_another() {
    let mut fake = Fake::new(3, usual());
    let client = fake.client().await;
    let orders = client.namespace("orders").unwrap();
    client.renew(certificates("c1", 2)).unwrap();
    for second in 0..120 {
        if second == 38 {
            client.renew(certificates("c1", 1)).unwrap();
        }
        orders.put("k", "v").await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(fake.asked(), [1; 120]);
}

#[tokio::test(start_paused = true)]
async fn many_large_values_wait_for_their_turn() {
    let mut fake = Fake::new(3, usual());
    let orders = fake.orders().await;
    let delay = Duration::from_millis(5)..Duration::from_millis(5);
    fake.net.set_default(Link { delay, ..Link::default() });
    let puts = join_all((0..200).map(|n| orders.put(format!("{n}"), vec![7; 100_000]))).await;
    assert!(puts.iter().all(Result::is_ok));
    assert_eq!(fake.asked(), [1; 200]);
    let encoded = fake.stage(|stage| stage.last_id);
    assert!(encoded <= 2 * 200 + 10, "each was encoded {} times", encoded / 200);
}

/// Node 1 was cut off from the catalog while `orders` was deleted and created again. It answers
/// once for the deleted namespace.
#[tokio::test(start_paused = true)]
async fn a_namespace_that_is_gone_does_not_hide_the_one_that_has_its_name_now() {
    let mut fake = Fake::new(3, usual());
    let orders = fake.orders().await;
    let mut position = 0;
    fake.script(move |_, request| {
        position += 1;
        match request.epoch {
            _ if position == 1 => data(Outcome::Written(stamp(1)), Meta { epoch: Epoch(3), ..meta(900) }),
            Epoch(2..) => fails(Error::NamespaceNotFound { name: name() }),
            _ => written(position),
        }
    });
    orders.put("k", "v").await.unwrap();
    orders.put("k", "w").await.unwrap();
    let asked = fake.requests();
    assert_eq!(asked.last().map(|(_, request)| request.epoch), Some(Epoch(1)));
}

/// One of two members is down, the other one lacks the data, and the third node only names them.
#[tokio::test(start_paused = true)]
async fn the_answer_of_a_member_says_more_than_that_of_another_node() {
    let members = [1, 2].map(|node| (NodeId(node), crate::fake::address(node)));
    let mut fake = Fake::new(3, move |node, _| match node {
        1 => fails(Error::TokenNotCovered { why: "it is behind".into() }),
        _ => fails(Error::NotHere { members: members.to_vec() }),
    });
    let orders = fake.orders().await.timeout(Duration::from_secs(2));
    fake.net.crash(ip(2));
    let error = cluster(orders.get("k").await);
    assert!(matches!(error, Error::TokenNotCovered { .. }), "{error}");
}
