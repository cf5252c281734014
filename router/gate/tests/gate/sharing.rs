//! Quotas over time, and fairness.

use duet_proto::{Quota, QuotaLimit, Watch, WatchStart};
use futures::FutureExt;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, sleep_until},
};

use super::*;

#[tokio::test(start_paused = true)]
async fn requests_and_watches_have_quotas_but_deletes_have_none() {
    let mut node = Node::new();
    node.catalog.terms.quota = Quota { requests: Some(3), watches: Some(1), ..Quota::default() };
    node.publish();
    let (app, other) = (node.client("app"), node.client("other"));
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

/// Runs 512 clients of one namespace, and maybe one client of another, against a server with some workers. Each request takes
/// a worker for 1 ms, and then travels. Returns the answers to the first namespace, and the longest time of the quiet client.
async fn share(workers: usize, travel: Duration, with_quiet: bool, has_rights: bool) -> (usize, Duration) {
    let (mut node, server) = (Node::new(), Arc::new(Semaphore::new(workers)));
    if has_rights {
        node.change(None, RightsChange::AddRole("any".into())).unwrap();
    }
    let gate = node.gate.clone();
    let measures = tokio::spawn(async move {
        loop {
            gate.measure().await;
        }
    });
    let (from, until) = (Instant::now() + Duration::from_secs(2), Instant::now() + Duration::from_secs(4));
    let client = |namespace: &'static str, begin: Instant| {
        let (context, server) = (node.client(namespace), server.clone());
        async move {
            let mut times = Vec::new();
            sleep_until(begin).await;
            while Instant::now() < until {
                let (began, _permit) = (Instant::now(), enter(&context, namespace, &put("k")).await.unwrap());
                let worker = server.acquire().await;
                sleep(Duration::from_millis(1)).await;
                drop(worker);
                sleep(travel).await;
                times.extend((began >= from).then(|| began.elapsed()));
            }
            times
        }
    };
    let busy: JoinSet<_> = (0..512).map(|_| client("a.one", Instant::now())).collect();
    // The quiet one comes when the other is busy already.
    let quiet =
        if with_quiet { client("b.one", Instant::now() + Duration::from_millis(500)).await } else { Vec::new() };
    let answers = busy.join_all().await.iter().map(Vec::len).sum();
    measures.abort();
    (answers, quiet.into_iter().max().unwrap_or_default())
}

#[tokio::test(start_paused = true)]
async fn a_busy_namespace_keeps_no_quiet_one_waiting_and_still_uses_the_server() {
    for (workers, travel_ms) in [(4, 2), (32, 2), (4, 30)] {
        let travel = Duration::from_millis(travel_ms);
        let ((alone, _), (shared, longest)) =
            (share(workers, travel, false, true).await, share(workers, travel, true, true).await);
        let what = format!("{workers} workers, {travel:?}: {shared} of {alone} answers, {longest:?}");
        assert!(longest <= 2 * (travel + Duration::from_millis(1)) && 3 * shared >= alone, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_request_waits_in_a_cluster_without_rights() {
    let (answers, longest) = share(4, Duration::from_millis(2), true, false).await;
    assert!(answers > 7000 && longest > Duration::from_millis(100), "{answers} answers, {longest:?}");
}

#[tokio::test(start_paused = true)]
async fn half_as_many_requests_of_guests_run_beside_a_quiet_namespace() {
    for (is_guest, expected) in [(false, 16), (true, 8)] {
        let mut node = Node::new();
        node.change(None, RightsChange::AddRole("any".into())).unwrap();
        enter(&node.client("quiet"), "b.one", &put("k")).await.unwrap();
        node.gate.measure().await;
        let busy = if is_guest { node.guest("a.one", None) } else { node.client("busy") };
        let running = Vec::from_iter((0..100).map_while(|_| enter(&busy, "a.one", &put("k")).now_or_never()));
        assert_eq!(running.iter().flatten().count(), expected);
    }
}
