//! Clients of the HTTP API, under faults and switches. Each request goes to another node, and many answers are lost.

use std::time::Duration;

use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use duet_client::NewNamespace;
use duet_front::Caller;
use duet_proto::Mode;
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate, text, until, world::HttpServices};

const NAMESPACE: &str = "shop";

/// Runs one seed, and returns the numbers of its events.
///
/// # Errors
/// The first violation.
pub fn run_http(seed: u64, planted: Option<Bug>) -> Result<[(&'static str, usize); 3], Finding> {
    simulate(seed, async {
        let plan = Plan::draw(seed);
        let mut world = World::start(&plan, planted).await?;
        let (client, namespace) = world.create(NAMESPACE, NewNamespace::strong()).await?;
        // Every node must know the secret of the cluster.
        sleep(Duration::from_secs(1)).await;
        let (admin, end) = (client.admin(), Instant::now() + plan.work);
        let [reader, keyed, numbered] = [1, 2, 3].map(|number| HttpClient {
            nodes: world.http.clone(),
            rng: ChaCha8Rng::seed_from_u64(4 * seed + number),
            session: String::new(),
            position: None,
            end,
        });
        let faults = async {
            world.run_faults(&plan).await?;
            world.heal().await
        };
        let switches = async {
            for mode in [Mode::Eventual, Mode::Strong].into_iter().cycle().take_while(|_| Instant::now() < end) {
                sleep(Duration::from_millis(700)).await;
                admin.switch_mode(NAMESPACE, mode, Vec::new()).await.ok();
            }
            Ok(())
        };
        let ((), (), reads, keyed, numbered) =
            futures::try_join!(faults, switches, reader.read_own_writes(), keyed.add(false), numbered.add(true))?;
        let epoch = until(async || {
            admin.switch_mode(NAMESPACE, Mode::Strong, Vec::new()).await.ok();
            let info = admin.switch(NAMESPACE).await.map_err(text)?;
            let is_over = info.progress.is_none() && info.namespace.mode == Mode::Strong;
            is_over.then_some(info.namespace.epoch.0).ok_or("the last switch does not end".into())
        })
        .await?;
        for (key, tally) in [("numbered-false", &keyed), ("numbered-true", &numbered)] {
            let sum = until(async || namespace.counter(key).get().await.map_err(text)).await?.unwrap_or(0) as usize;
            if !(tally.acknowledged..=tally.acknowledged + tally.unknown).contains(&sum) {
                return Err(format!("the additions have the sum {sum}, but the client has {tally:?}"));
            }
        }
        world.stop();
        Ok([
            ("repeated additions", keyed.repeated + numbered.repeated),
            ("reads in a session", reads),
            ("switches", epoch as usize - 1),
        ])
    })
}

#[derive(Debug, Default)]
struct Tally {
    acknowledged: usize,
    unknown: usize,
    repeated: usize,
}

struct HttpClient {
    nodes: HttpServices,
    rng: ChaCha8Rng,
    session: String,
    position: Option<String>,
    end: Instant,
}

impl HttpClient {
    /// Returns the status and the body.
    async fn send(&mut self, method: &str, path: &str, headers: &[(&str, String)]) -> Result<(u16, String), String> {
        sleep(Duration::from_micros(self.rng.random_range(0..2000))).await;
        let Some(api) = self.nodes.lock().values().choose(&mut self.rng).cloned() else {
            return Ok((503, String::new()));
        };
        let mut caller = Caller::new(([10, 0, 2, 1], 50_000).into(), None);
        caller.certified = Some("app".into());
        let request = Request::builder()
            .method(method)
            .uri(format!("/v1/ns/{NAMESPACE}/{path}?timeout=500ms"))
            .header("duet-session", &self.session);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let (head, body) =
            api.service(caller, true).answer(request.body(Body::empty()).map_err(text)?).await.into_parts();
        // The answer of a node that has crashed would not have arrived.
        if !self.nodes.lock().values().any(|now| std::sync::Arc::ptr_eq(now, &api)) {
            return Ok((504, String::new()));
        }
        let header = |name| Some(head.headers.get(name)?.to_str().ok()?.to_owned());
        (self.session, self.position) = (header("duet-session").unwrap_or_default(), header("duet-position"));
        Ok((head.status.as_u16(), String::from_utf8_lossy(&to_bytes(body, usize::MAX).await.map_err(text)?).into()))
    }

    async fn read_own_writes(mut self) -> Result<usize, String> {
        let (mut written, mut reads) = (0, 0);
        while Instant::now() < self.end {
            sleep(Duration::from_millis(20)).await;
            written += 1;
            let path = format!("keys/{written}");
            if self.send("PUT", &path, &[]).await?.0 != 204 {
                continue;
            }
            match self.send("GET", &path, &[]).await? {
                (200, _) => reads += 1,
                (503 | 504, _) => {}
                other => return Err(format!("a client reads {other:?} after a write in its session")),
            }
        }
        Ok(reads)
    }

    /// Adds with an `Idempotency-Key`, and maybe with `Duet-Attempt`. It retries by the rules of `docs/http.md`.
    async fn add(mut self, is_numbered: bool) -> Result<Tally, String> {
        let (mut tally, mut number) = (Tally::default(), 0);
        while Instant::now() < self.end {
            number += 1;
            let headers = match is_numbered {
                true => vec![
                    ("idempotency-key", "client".to_owned()),
                    ("duet-attempt", format!("{number} {number} {}", self.position.as_deref().unwrap_or("0.0.0"))),
                ],
                false => vec![("idempotency-key", number.to_string())],
            };
            let mut may_have_run = false;
            loop {
                sleep(Duration::from_millis(self.rng.random_range(0..60))).await;
                match self.send("POST", &format!("counters/numbered-{is_numbered}"), &headers).await? {
                    (200, _) if self.rng.random() => (may_have_run, tally.repeated) = (true, tally.repeated + 1),
                    (200, _) => break tally.acknowledged += 1,
                    (503, body) if is_numbered && body.contains("epoch_changed") => break,
                    (503 | 409, body) if body.contains("session_expired") || body.contains("unsupported") => {
                        break tally.unknown += usize::from(may_have_run);
                    }
                    (status @ (503 | 504), _) if Instant::now() < self.end + RECOVERY => {
                        may_have_run |= status == 504
                    }
                    other => return Err(format!("an addition has the answer {other:?}")),
                }
            }
        }
        Ok(tally)
    }
}
