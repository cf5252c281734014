//! The first contact of a client with its cluster.

use std::time::Duration;

use crate::fake::{Fake, address, ip, usual};
use duet_client::{ClientError, Options};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn many_dead_endpoints_do_not_hide_a_live_one() {
    let mut fake = Fake::new(1, usual());
    let endpoints: Vec<u32> = (11..=21).chain([1]).collect();
    let start = Instant::now();
    fake.builder(&endpoints, Options::default()).connect().await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    // Without connecting first, the first request does the same.
    let client = fake.builder(&endpoints, Options::default()).build().unwrap();
    client.namespace("orders").unwrap().put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_can_start_before_its_cluster() {
    let mut fake = Fake::new(1, usual());
    fake.net.crash(ip(1));
    let client = fake.builder(&[1], Options::default()).build().unwrap();
    let orders = client.namespace("orders").unwrap().timeout(Duration::from_secs(1));
    let failed = join_all((0..3).map(|_| orders.put("k", "v"))).await;
    for error in failed {
        let Err(ClientError::Unreachable { tried }) = error else { panic!("{error:?}") };
        assert!(tried[0].0 == address(1) && tried[0].1.contains("UDP"), "{tried:?}");
    }
    let waiting = tokio::spawn(fake.builder(&[1], Options::default()).timeout(Duration::from_secs(10)).connect());
    sleep(Duration::from_secs(4)).await;
    fake.start(1, ip(1));
    waiting.await.unwrap().unwrap();
    orders.put("k", "v").await.unwrap();
    assert_eq!(fake.asked(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_mistyped_endpoint_is_refused_at_once() {
    let mut fake = Fake::new(1, usual());
    for endpoint in ["http://10.0.0.1:7000", "10.0.0.1", "10.0.0.1:7000 ", ""] {
        let error = fake.builder(&[1], Options::default()).endpoints([endpoint]).build().unwrap_err();
        let ClientError::Configuration { why } = &error else { panic!("{error}") };
        assert!(why.contains("expected HOST:PORT"), "{why}");
    }
    // A name that cannot be resolved is probably mistyped, too.
    let start = Instant::now();
    let error = fake.builder(&[1], Options::default()).endpoints(["a.exmaple:7000"]).connect().await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
}
