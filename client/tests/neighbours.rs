//! Several namespaces and sessions in one client.

use duet_client::Options;
use duet_proto::{Epoch, Hlc, Meta, Mode, NodeId, Outcome, Token};
use futures::future::join_all;

use crate::fake::{Act, Fake, data, meta, name, stamp, written};

/// Adds the namespace `carts`, whose id is above that of `orders`.
fn with_carts(fake: Fake) -> Fake {
    fake.stage(|stage| {
        stage.modes = ["orders", "carts"].map(|name| (name.into(), Mode::Eventual, vec![1], None)).into()
    });
    fake
}

#[tokio::test(start_paused = true)]
async fn a_namespace_without_answers_blocks_no_other() {
    let mut fake =
        with_carts(Fake::new(1, |_, request| if request.namespace == name() { Act::Silence } else { written(1) }));
    let options = Options { in_flight: 8, write_bytes: 64 << 10, ..Options::default() };
    let client = fake.builder(&[1], options).connect().await.unwrap();
    let orders = client.namespace("orders").unwrap();
    let carts = client.namespace("carts").unwrap();

    let large = vec![0; 64 << 10];
    let stuck = join_all((0..20).map(|number| orders.put(number.to_string(), large.clone())));
    tokio::select! {
        biased;
        _ = stuck => panic!("the other namespace has waited for these"),
        written = carts.put("k", large.clone()) => drop(written.unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_counts_only_for_its_visitor_and_namespace_also_before_the_first_contact() {
    let mut fake = with_carts(Fake::new(1, |_, _| {
        let token = Token { epoch: Epoch(1), seen: vec![(NodeId(1), Hlc(7))] };
        data(Outcome::Written(stamp(7)), Meta { mode: Mode::Eventual, token: Some(token), ..meta(0) })
    }));
    let carts = fake.client().await.namespace("carts").unwrap();
    carts.put("k", "v").await.unwrap();
    let cookie = carts.session_token();

    for (name, shown) in [("carts", 1), ("orders", 0)] {
        let shared = fake.builder(&[1], Options::default()).build().unwrap().namespace(name).unwrap();
        let visitor = shared.new_session();
        visitor.resume_session(&cookie);

        visitor.put("k", "v").await.unwrap();
        assert_eq!(fake.requests().last().unwrap().1.tokens.len(), shown, "{name}");
        shared.put("k", "v").await.unwrap();
        assert!(fake.requests().last().unwrap().1.tokens.is_empty(), "{name}");
    }
}
