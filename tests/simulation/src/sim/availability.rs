//! The promises of `docs/modes.md` for a lasting partition: which requests are served, and how the others are refused.

use std::time::Duration;

use duet_client::{Class, Client, Consistency, NewNamespace};
use duet_proto::{NodeId, Retention, Role};
use rand::{RngExt, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;

use super::{
    Bug, Finding,
    placement::{Run, check},
    simulate, text, until,
    ways::{Call, Route, Way, Ways},
};

/// The time in which nodes and clients notice a partition, and close their dead connections.
const NOTICED: Duration = Duration::from_secs(8);

/// What a run demands in addition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AvailabilityCase {
    /// Nothing.
    Plain,
    /// A node of the minority restarts, and becomes ready.
    Restarts,
}

/// Cuts off random minorities. One client reaches each side, and a third reaches both.
///
/// # Errors
/// If a promised request fails, or a refused one has an unknown outcome.
pub fn run_availability(seed: u64, case: AvailabilityCase, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut nodes = Vec::from_iter(1..=if rng.random() { 3 } else { 5 });
        let mut run = Run::start(seed, nodes.len() as u32, "", planted).await?;
        let members = Vec::from_iter(nodes.iter().copied().map(NodeId));
        run.create("strong", NewNamespace { members: members.clone(), ..NewNamespace::strong() }).await?;
        run.create("eventual", NewNamespace { members, ..NewNamespace::eventual() }).await?;
        let inside = run.world.client(2, Role::Client).await?;
        let outside = run.world.client(3, Role::Client).await?;
        run.admin.set_history("strong", Some(Retention::Revisions(100))).await.map_err(text)?;
        let strong = Ways::open(&mut run.world, 4, "strong").await?;
        let eventual = Ways::open(&mut run.world, 5, "eventual").await?;

        for _ in 0..3 {
            sleep(NOTICED).await;
            nodes.shuffle(&mut rng);
            let (minority, majority) = nodes.split_at(rng.random_range(1..=nodes.len() / 2));
            let one_way = rng.random_ratio(1, 3);
            run.world.cut(minority, one_way, true);
            run.world.cut_client(2, majority, true);
            run.world.cut_client(3, minority, true);
            // After a cut in one direction, one side hears the other until that side has noticed the cut.
            sleep(if one_way { 2 * NOTICED } else { NOTICED }).await;

            for (side, client, has_quorum) in [
                ("the minority", &inside, false),
                ("the majority", &outside, true),
                ("both sides", &run.client, true),
            ] {
                let about = |what| format!("{minority:?} are cut off, and for a client of {side}, {what}");
                judge(client, has_quorum).await.map_err(about)?;
            }
            for way in [Way::Http, Way::Etcd] {
                let [inside, outside] = [minority[0], majority[0]].map(|node| Route::new(way, node));
                serves(&eventual, &inside).await?;
                serves(&eventual, &outside).await?;
                serves(&strong, &outside).await?;

                let written = strong.send(&inside, Call::Put("number".into(), 1)).await;
                let is_refused = written.as_ref().is_err_and(|failure| failure.class == Class::Retry);
                check(is_refused, &format!("a strong write on {inside:?} ends with {written:?}"))?;
            }
            if case == AvailabilityCase::Restarts {
                run.world.crash(minority[0]);
                run.world.boot(minority[0]).await?;
                let node = run.world.machines[&minority[0]].node.as_ref().ok_or("the node is down")?;
                until(async || node.ready().map_err(|why| format!("a cut-off node is not ready: {why}"))).await?;
            }
            run.world.heal().await?;
        }
        run.finish().await
    })
}

async fn serves(ways: &Ways, route: &Route) -> Result<(), String> {
    for call in [Call::Put("number".into(), 1), Call::Get("number".into())] {
        let about = format!("{call:?} in {} fails on {route:?}", ways.namespace.name());
        ways.send(route, call).await.map_err(|failure| format!("{about}: {}", failure.text))?;
    }
    Ok(())
}

async fn judge(client: &Client, has_quorum: bool) -> Result<(), String> {
    let strong = client.namespace("strong").map_err(text)?.timeout(NOTICED);
    let eventual = client.namespace("eventual").map_err(text)?.timeout(NOTICED);
    let fails = |request: &'static str| move |error| format!("{request} fails: {error}");

    eventual.put("key", "v").await.map_err(fails("an eventual write"))?;
    eventual.get("key").await.map_err(fails("the read of an own write"))?;
    strong.consistency(Consistency::Local).get("key").await.map_err(fails("a local read"))?;

    let read = strong.get("key").await;
    let written = strong.put("key", "v").await;
    if has_quorum {
        read.map_err(fails("a strong read"))?;
        return written.map(drop).map_err(fails("a strong write"));
    }
    check(read.is_err(), "a strong read is answered")?;
    let is_certain = written.as_ref().is_err_and(|error| error.class() == Class::Retry);
    check(is_certain, &format!("a strong write ends with {written:?}"))
}
