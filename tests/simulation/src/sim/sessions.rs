//! A session that exists only as its token, and moves between the library and the HTTP API while nodes are cut off.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use duet_client::NewNamespace;
use duet_proto::{Mode, NodeId};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, Plan, ProductPlan,
    placement::{Run, check},
    simulate, text, until,
    ways::{Call, Reply, Route, Way, Ways},
};

/// What a run adds to puts and gets in an eventual namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SessionCase {
    /// Nothing.
    Plain,
    /// Switches that a node misses.
    Switches,
    /// Reads in a batch that also writes.
    MixedBatches,
    /// Deletes of a prefix.
    PrefixDeletes,
    /// A put that the client has given up, and that a proxy delivers after the next one.
    LatePuts,
    /// Deletes of a prefix after a put whose answer was lost.
    UnansweredPuts,
}

/// Runs one seed, and returns the number of judged reads.
///
/// # Errors
/// If the session misses one of its writes.
pub fn run_sessions(seed: u64, case: SessionCase, planted: Option<Bug>) -> Result<usize, Finding> {
    simulate(seed, async {
        let plan = if seed.is_multiple_of(2) { ProductPlan::ambush(seed).base } else { Plan::draw(seed) };
        let mut run = Run::start(seed, plan.nodes, "", planted).await?;
        run.create("carts", NewNamespace::eventual()).await?;
        let ways = Ways::open(&mut run.world, 20, "carts").await?;
        let mut session =
            Session { ways, rng: ChaCha8Rng::seed_from_u64(seed), token: String::new(), deleted: Vec::new() };

        let end = Instant::now() + plan.work;
        let switches = async {
            let mut rng = ChaCha8Rng::seed_from_u64(!seed);
            while case == SessionCase::Switches && Instant::now() < end {
                let without = vec![NodeId(rng.random_range(1..=3))];
                for (mode, without) in [(Mode::Strong, without), (Mode::Eventual, Vec::new())] {
                    drop(run.admin.switch_mode("carts", mode, without).await);
                    sleep(Duration::from_secs(2)).await;
                }
            }
            Ok(())
        };
        let ((), (), reads) = futures::try_join!(run.world.run_faults(&plan), switches, session.work(case, end))?;
        run.world.heal().await?;

        sleep(Duration::from_secs(10)).await;
        for key in session.deleted {
            let found = until(async || session.ways.namespace.get(key.clone()).await.map_err(text)).await?;
            check(found.is_none(), &format!("{key} has survived the delete of its prefix in its session"))?;
        }
        run.finish().await?;
        Ok(reads)
    })
}

struct Session {
    ways: Ways,
    rng: ChaCha8Rng,
    token: String,
    deleted: Vec<String>,
}

impl Session {
    async fn work(&mut self, case: SessionCase, end: Instant) -> Result<usize, String> {
        let mut reads = 0;
        for number in (1..u64::MAX).take_while(|_| Instant::now() < end) {
            sleep(Duration::from_millis(50)).await;
            let key = format!("{number}/cart");
            let written = match case {
                SessionCase::LatePuts => self.put_beside_late_one(&key, number).await,
                SessionCase::UnansweredPuts => self.put_without_answer(&key, number).await,
                _ => self.send(Call::Put(key.clone(), number)).await,
            };
            if written.is_none() {
                continue;
            }
            let is_found = match case {
                SessionCase::Plain | SessionCase::Switches | SessionCase::LatePuts => {
                    self.send(Call::Get(key.clone())).await.map(|reply| reply.value == Some(number))
                }
                SessionCase::MixedBatches => {
                    let steps = json!([{"get": {"key": key}}, {"put": {"key": "order", "value": ""}}]);
                    self.batch(steps).await.map(|answer| answer["results"][0]["value"].is_string())
                }
                SessionCase::PrefixDeletes | SessionCase::UnansweredPuts => {
                    let answer = self.batch(json!([{"delete_prefix": {"prefix": format!("{number}/")}}])).await;
                    self.deleted.extend(answer.map(|_| key));
                    continue;
                }
            };
            check(is_found != Some(false), &format!("a client misses {key} after a write in its session"))?;
            reads += usize::from(is_found.is_some());
        }
        Ok(reads)
    }

    async fn send(&mut self, call: Call) -> Option<Reply> {
        let route = self.route();
        let reply = self.ways.send(&route, call).await.ok()?;
        self.token.clone_from(&reply.session);
        Some(reply)
    }

    /// Gives up a put, and writes the key again. The first put arrives before, during or after the second one.
    async fn put_beside_late_one(&mut self, key: &str, number: u64) -> Option<Reply> {
        let first = self.route();
        let before_ms = self.ways.time_ms(first.machine).await? + 200;
        let first = Route { way: Way::Http, before_ms: Some(before_ms), ..first };
        let second = Route { way: Way::Http, session: format!("{},after.{before_ms}", self.token), ..self.route() };

        let delay = Duration::from_millis(self.rng.random_range(0..400));
        let late = async {
            sleep(delay).await;
            self.ways.send(&first, Call::Put(key.into(), 0)).await
        };
        let (_, reply) = futures::join!(late, self.ways.send(&second, Call::Put(key.into(), number)));
        reply.ok().inspect(|reply| self.token.clone_from(&reply.session))
    }

    /// Begins a session that knows only the deadline of a put, and sometimes its key.
    async fn put_without_answer(&mut self, key: &str, number: u64) -> Option<Reply> {
        self.token.clear();
        let route = self.route();
        let before_ms = self.ways.time_ms(route.machine).await? + 100;
        let route = Route { way: Way::Http, before_ms: Some(before_ms), ..route };
        let reply = self.ways.send(&route, Call::Put(key.into(), number)).await.ok()?;

        let name = if self.rng.random() { URL_SAFE_NO_PAD.encode(key) } else { String::new() };
        self.token = format!("after.{before_ms},put.{before_ms}.{name}.carts");
        // A node turns that into a token.
        self.batch(json!([])).await.map(|_| reply)
    }

    async fn batch(&mut self, steps: Json) -> Option<Json> {
        let route = self.route();
        let (answer, token) = self.ways.request(&route, "POST", "batch", Some(json!({"then": steps}))).await.ok()?;
        self.token = token;
        Some(answer)
    }

    fn route(&mut self) -> Route {
        let way = if self.rng.random() { Way::Session } else { Way::Http };
        Route { session: self.token.clone(), ..self.ways.any_route(way, &mut self.rng) }
    }
}
