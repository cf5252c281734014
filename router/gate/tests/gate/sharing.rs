//! Quotas over time, and fairness.

use duet_proto::{Action, LeaseChange, Quota, QuotaLimit, Watch, WatchStart, limits};
use futures::FutureExt;
use tokio::{task::JoinSet, time::sleep};

use super::*;

#[tokio::test(start_paused = true)]
async fn requests_and_watches_have_quotas_but_deletes_have_none() {
    let mut node = Node::new();
    node.catalog.terms.quota = Quota { requests: Some(3), watches: Some(1), ..Quota::default() };
    node.publish();
    let app = node.client("app");
    let other = node.client("other");
    let exceeds = |quota| Some(Error::QuotaExceeded { namespace: name("a.one"), quota });
    let watch = Op::Watch(Box::new(Watch {
        range: KeyRange::all(),
        start: WatchStart::Now,
        previous: false,
        bytes: 1,
        hold_ms: 0,
    }));
    let open = enter(&app, "a.one", &watch).await.unwrap();
    assert_eq!(enter(&other, "a.one", &watch).await.err(), exceeds(QuotaLimit::Watches(1)));
    drop(open);
    assert_eq!(outcome(&other, "a.one", &watch).await, "ok");
    assert_eq!(enter(&app, "a.one", &put("k")).await.err(), exceeds(QuotaLimit::Requests(3)));
    assert_eq!(outcome(&app, "a.one", &Op::Write { mutation: Mutation::delete("k") }).await, "ok");
    assert_eq!(outcome(&app, "a.two", &put("k")).await, "ok");
    sleep(Duration::from_millis(400)).await;
    assert_eq!(
        [outcome(&app, "a.one", &put("k")).await, outcome(&app, "a.one", &put("k")).await],
        ["ok", "quota_exceeded"]
    );
    assert_eq!(node.gate.watches(&name("a.one")), 0);
}

#[tokio::test(start_paused = true)]
async fn only_the_scans_of_an_administrator_are_free() {
    let mut node = Node::new();
    node.catalog.terms.quota = Quota { requests: Some(1), ..Quota::default() };
    node.publish();
    let admin =
        node.gate.context(Requester { who: Who::Client { name: "ops".into(), role: Role::Admin }, address: None });

    let get = Op::Batch { actions: vec![Action::get("k".into())] };
    assert_eq!(outcome(&admin, "a.one", &get).await, "ok");
    assert_eq!(outcome(&admin, "a.one", &get).await, "quota_exceeded");
    let gets = Op::Batch { actions: vec![Action::get("k".into()), Action::get("l".into())] };
    assert_eq!(outcome(&admin, "a.one", &gets).await, "quota_exceeded");
    let scan = Op::Scan { range: KeyRange::all(), limit: Default::default(), cursor: None };
    assert_eq!(outcome(&admin, "a.one", &scan).await, "ok");
}

#[tokio::test(start_paused = true)]
async fn a_delete_does_not_take_other_reads_past_the_quota() {
    let mut node = Node::new();
    node.catalog.terms.quota.requests = Some(0);
    node.publish();
    let with_delete = |range| Op::Batch {
        actions: vec![
            Action::Read { range, limit: 0, keys_only: false },
            Action::Delete { range: KeyRange::key("k"), limit: 0 },
        ],
    };
    assert_eq!(outcome(&node.client("app"), "a.one", &with_delete(KeyRange::key("k"))).await, "ok");
    assert_eq!(outcome(&node.client("app"), "a.one", &with_delete(KeyRange::all())).await, "quota_exceeded");
}

#[tokio::test(start_paused = true)]
async fn a_busy_namespace_waits_only_on_a_node_that_is_shared_and_full() {
    for (is_shared, is_full) in [(false, true), (true, false), (true, true)] {
        let node = Node::new();
        let app = node.client("app");
        let op = put("k");
        // None of these ends, as if their disk hung.
        let _busy = futures::future::try_join_all((0..500).map(|_| enter(&app, "a.one", &op))).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        for _ in 0..3 {
            if is_shared {
                assert_eq!(outcome(&app, "b.one", &op).now_or_never(), Some("ok"));
            }
            // A jump of the clock makes timers late.
            if is_full {
                tokio::time::advance(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(outcome(&app, "a.one", &op).await, "ok");
        assert_eq!(node.gate.counts().delayed, u64::from(is_shared && is_full));
    }
}

#[tokio::test(start_paused = true)]
async fn writes_fill_a_slow_link_and_the_rest_is_refused() {
    let node = Node::new();
    let link = Arc::new(tokio::sync::Mutex::new(()));
    let end = Instant::now() + Duration::from_secs(30);
    let client = |_| {
        let app = node.client("app");
        let link = link.clone();
        async move {
            let op = Op::Write { mutation: Mutation::put("k", vec![0; 100_000]) };
            let mut delivered = 0;
            let no_leases = |_| -> BoxFuture<'_, _> { unreachable!() };
            while Instant::now() < end {
                let deadline = Instant::now() + Duration::from_secs(5);
                match app.enter(&name("a.one"), &op, Charge::Request, &no_leases, deadline).await {
                    Ok(permit) => {
                        let sending = link.lock().await;
                        sleep(Duration::from_millis(100)).await;
                        drop(sending);
                        sleep(Duration::from_millis(300)).await;
                        assert!(Instant::now() < deadline, "the outcome is unknown");
                        permit.end(None);
                        delivered += 1;
                    }
                    Err(error) => {
                        assert_eq!(error.code(), "overloaded");
                        sleep(Duration::from_millis(100)).await;
                    }
                }
            }
            delivered
        }
    };
    let delivered: u32 = JoinSet::from_iter((0..200).map(client)).join_all().await.into_iter().sum();
    assert!(delivered >= 290, "{delivered}");
}

#[tokio::test(start_paused = true)]
async fn a_reader_leaves_leases_for_the_writers() {
    let mut node = Node::new();
    node.grant("a.one", "reader", Right::Read, "public");
    node.grant("a.one", "writer", Right::Write, "jobs/");
    node.catalog.realms.values_mut().for_each(|table| table.closed = true);
    node.publish();
    let reader = node.client("reader");
    let create = Op::Lease { id: LeaseId(0), change: LeaseChange::Create { ttl_ms: 1000 } };
    for _ in 0..limits::LEASES / 10 {
        assert_eq!(outcome(&reader, "a.one", &create).await, "ok");
    }
    assert_eq!(outcome(&reader, "a.one", &create).await, "invalid_request");
    assert_eq!(outcome(&node.client("writer"), "a.one", &create).await, "ok");
}

#[derive(Debug)]
struct UsedUp;

impl duet_gate::Memory for UsedUp {
    fn write_bytes(&self) -> usize {
        usize::MAX
    }

    fn answer_bytes(&self) -> usize {
        usize::MAX
    }

    fn shortage(&self) -> Option<String> {
        Some("no memory".into())
    }
}

#[tokio::test(start_paused = true)]
async fn without_memory_only_busy_namespaces_are_refused() {
    let app = Node::with(Config { memory: Some(Arc::new(UsedUp)), ..Config::default() }).client("app");
    let large = enter(&app, "a.one", &Op::Write { mutation: Mutation::put("k", vec![0; 100_000]) }).await.unwrap();
    assert_eq!(
        [outcome(&app, "a.one", &put("k")).await, outcome(&app, "b.one", &put("k")).await],
        ["overloaded", "ok"]
    );
    drop(large);
    assert_eq!(outcome(&app, "a.one", &put("k")).await, "ok");
}

#[derive(Debug)]
struct FourMebibytes;

impl duet_gate::Memory for FourMebibytes {
    fn write_bytes(&self) -> usize {
        usize::MAX
    }

    fn answer_bytes(&self) -> usize {
        4 << 20
    }

    fn shortage(&self) -> Option<String> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_counts_for_its_namespace_until_it_is_dropped() {
    let node = Node::with(Config { memory: Some(Arc::new(FourMebibytes)), ..Config::default() });
    let read = |name: &str, bytes: usize| {
        let mut answer = duet_proto::Outcome::Value(Some((Default::default(), vec![0; bytes].into())));
        node.gate.hold_answer(&name.parse().unwrap(), &Op::Get { key: "k".into() }, &mut answer).ok().map(|()| answer)
    };
    let unread = Vec::from_iter((0..10).map_while(|_| read("a.one", 1 << 20)));
    assert_eq!(unread.len(), 4);
    assert!(node.gate.answer_shortage().unwrap().starts_with("clients have not read 4"));
    assert!(read("a.one", 100).is_some());
    assert!(read("b.one", 1 << 20).is_some());

    // Smaller values are served for longer, but they add up, too.
    let encode = |_| node.gate.hold_encoded(&"a.one".parse().unwrap(), vec![0; 4096].into());
    let smaller = Vec::from_iter((0..1000).map_while(|_| read("a.one", 4096)).map(encode));
    assert_eq!(smaller.len(), 256);
    assert!(read("b.one", 4096).is_some());
    assert_eq!(node.gate.answer_counts().refused(), 2);

    drop((unread, smaller));
    assert_eq!(node.gate.answer_counts().bytes(), 0);
}
