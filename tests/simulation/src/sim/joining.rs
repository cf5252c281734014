//! Runs in which a node gets a request before it has the catalog.

use std::time::Duration;

use duet_client::NewNamespace;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{
    Bug, Finding,
    placement::{Run, check},
    simulate, text, until,
    ways::{Call, Route, Way, Ways},
};

const NEW: u32 = 4;
/// They are spread over the time in which the node joins.
const PUTS: u64 = 100;

/// Sends puts with idempotency keys to a node that has just started for the first time, and repeats them through another node.
/// With odd seeds, the secret of the cluster has changed before.
///
/// # Errors
/// If a put runs twice.
pub fn run_joining_node(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("shop", NewNamespace::strong()).await?;
        if !seed.is_multiple_of(2) {
            for closed in [true, false] {
                run.admin.set_closed(None, closed).await.map_err(text)?;
            }
        }
        let ways = Ways::open(&mut run.world, 2, "shop").await?;
        let put = async |number, machine| {
            let route = Route { idempotency_key: Some(number), ..Route::new(Way::Http, machine) };
            ways.send(&route, Call::Put(number.to_string(), 1)).await.map_err(|failure| failure.text)
        };

        run.grow(NEW).await?;
        let attempts = (0..PUTS).map(async |number| {
            sleep(Duration::from_millis(20 * number)).await;
            until(async || put(number, NEW).await).await
        });
        try_join_all(attempts).await?;

        for number in 0..PUTS {
            let key = number.to_string();
            ways.namespace.put(key.clone(), "later").await.map_err(text)?;
            until(async || put(number, 1).await).await?;
            let found = ways.namespace.get(key).await.map_err(text)?;
            check(found.is_some_and(|found| found.value == "later"), "a put with an idempotency key has run twice")?;
        }
        run.finish().await
    })
}
