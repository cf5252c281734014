//! Holds the table of `docs/cut-off.md`: what works on a node that is cut off, before and after a power failure.

use std::{sync::atomic::Ordering, time::Duration};

use axum::{
    body::{Body, to_bytes},
    http::{Request, request::Builder},
};
use duet_client::{
    Age, Class, Client, ClientError, Consistency, Freshness, Grant, Grantee, Namespace, NewNamespace, PasswordHash,
    Right, RightsChange, SettingsChange, Submitted,
};
use duet_front::Caller;
use duet_proto::{Mode, NodeId, Role};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, World,
    deferred::{WAREHOUSE, drained},
    duet,
    placement::{Run, check},
    simulate, text, until,
};

const MANUAL: &str = include_str!("../../../../docs/cut-off.md");
/// The password of the user `ada`, and its hash with the lowest cost.
const PASSWORD: &str = "tea";
const HASH: &str = "$2b$04$abcdefghijklmnopqrstuuPHboQSso93A9LgX56mhJlsAVxcpLvtq";
/// The time in which a node notices that it is cut off.
const NOTICED: Duration = Duration::from_secs(8);
const TTL: Duration = Duration::from_secs(3);

/// Cuts off a node, and tries each row of the table. Then restarts the node with a clock that is ahead, behind or right, and tries them again.
///
/// # Errors
/// If an answer is not that of the table, or a write is missing after the link has returned.
pub fn run_cut_off_node(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        prepare(&mut run).await?;
        sleep(Duration::from_secs(2)).await;

        run.world.cut(&[WAREHOUSE], false, true);
        let cut = Instant::now();
        sleep(NOTICED).await;
        Site::open(&mut run.world, 2, "before").await?.check_table().await?;

        run.world.crash(WAREHOUSE);
        sleep(Duration::from_secs(20)).await;
        let ahead_ms = [7_200_000, -600_000, 0][seed as usize % 3];
        run.world.machines[&WAREHOUSE].clock.ahead_at_start_ms.store(ahead_ms, Ordering::Relaxed);
        run.world.boot(WAREHOUSE).await?;
        sleep(NOTICED).await;
        let site = Site::open(&mut run.world, 4, "after").await?;
        site.check_table().await?;
        site.check_ages(cut.elapsed()).await?;

        if seed % 2 == 1 {
            let without = || vec![NodeId(WAREHOUSE)];
            until(async || run.admin.switch_mode("carts", Mode::Strong, without()).await.map_err(text)).await?;
            until(async || {
                let mode = run.admin.namespace("carts").await.map_err(text)?.mode;
                check(mode == Mode::Strong, "the switch does not end")
            })
            .await?;
        }
        // The node's time lags by more than this TTL. The jump to the cluster's time must not end the value.
        site.carts.put_for("pass", "valid", Duration::from_secs(18)).await.map_err(text)?;
        run.world.heal().await?;
        let carts = run.client.namespace("carts").map_err(text)?.freshness(Freshness::Quorum);
        for key in ["before", "after", "pass"] {
            let lost = || format!("the write {key} of the cut-off node is lost");
            until(async || carts.get(key).await.map_err(text)?.ok_or_else(lost)).await?;
        }

        sleep(TTL).await;
        check(carts.get("pass").await.map_err(text)?.is_some(), "a value has ended early")?;

        let stock = run.client.namespace("stock").map_err(text)?;
        check(drained(&stock).await?.is_empty(), "a deferred addition is refused")?;
        for key in ["before", "after"] {
            let sum = until(async || stock.counter(key).get().await.map_err(text)).await?;
            check(sum == Some(1), &format!("the deferred addition {key} has left {sum:?}"))?;
        }
        run.finish().await
    })
}

async fn prepare(run: &mut Run) -> Result<(), String> {
    run.create("stock", NewNamespace::strong()).await?;
    run.create("carts", NewNamespace::eventual()).await?;
    run.create("wages", NewNamespace::eventual()).await?;

    let admin = &run.admin;
    admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
    let ada = RightsChange::AddUser("ada".into(), Some(PasswordHash(HASH.into())));
    admin.change_rights(None, ada).await.map_err(text)?;
    let grant = Grant::new("wages", [Right::Read]).map_err(text)?;
    admin.grant(Grantee::User("ada".into()), grant).await.map_err(text)?;
    admin.set_closed(Some("wages"), true).await.map_err(text)
}

/// Returns the request and the answer of each row of the table.
fn rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    let table = MANUAL.lines().skip_while(|line| !line.starts_with("| request | answer |")).skip(2);
    table.map_while(|line| {
        let mut cells = line.strip_prefix('|')?.split('|').map(str::trim);
        cells.next().zip(cells.next())
    })
}

/// Returns the word of the table for a result.
fn word<T>(result: Result<T, ClientError>) -> Result<&'static str, String> {
    match result {
        Ok(_) => Ok("works"),
        Err(error) if error.class() == Class::Retry => Ok("refused"),
        Err(error) if error.code() == "permission_denied" => Ok("denied"),
        Err(error) => Err(text(error)),
    }
}

/// New clients that reach only the node that is cut off.
struct Site<'a> {
    world: &'a World,
    operator: Client,
    stock: Namespace,
    carts: Namespace,
    wages: Namespace,
    /// The key of the writes.
    key: &'static str,
}

impl<'a> Site<'a> {
    /// Connects two clients, from this number on.
    async fn open(world: &'a mut World, number: u32, key: &'static str) -> Result<Site<'a>, String> {
        world.cut_client(number, &[1, 2], true);
        world.cut_client(number + 1, &[1, 2], true);
        let operator = world.client(number, Role::Admin).await?;
        let client = world.client(number + 1, Role::Client).await?;

        let open = |name: &str| client.namespace(name).map(|namespace| namespace.timeout(NOTICED)).map_err(text);
        Ok(Site { world, operator, stock: open("stock")?, carts: open("carts")?, wages: open("wages")?, key })
    }

    async fn check_table(&self) -> Result<(), String> {
        check(rows().count() > 10, "the manual has lost its table")?;
        for (request, promised) in rows() {
            let answer = Box::pin(self.answer(request)).await;
            let about = format!("{} the power failure, {request:?} gives {answer:?}, not {promised:?}", self.key);
            check(answer == Ok(promised), &about)?;
        }
        Ok(())
    }

    /// Checks that no answer claims to know of the time since the link has failed.
    async fn check_ages(&self, cut_off: Duration) -> Result<(), String> {
        for namespace in [&self.stock, &self.carts] {
            let (_, age) = namespace.freshness(Freshness::IfPossible).get_with_age("first").await.map_err(text)?;
            check(age >= Age::AtMost(cut_off), &format!("an age of {age} is too low after {cut_off:?}"))?;
        }
        Ok(())
    }

    async fn answer(&self, request: &str) -> Result<&'static str, String> {
        let Site { operator, stock, carts, wages, key, .. } = self;
        let key = *key;
        match request {
            "`/readyz`" => self.world.machines[&WAREHOUSE].node.as_ref().ok_or("the node is down")?.ready()?,
            "log in with a password" => self.log_in().await?,
            "any request without its permission" => return word(wages.get("first").await),
            "`duet ns list`, `ns show` and `ns quota`" => {
                let listed = duet(operator, &["ns"], "list", None).await;
                check(
                    listed.is_err_and(|end| end.ends_with("Unhealthy")),
                    "the list does not say that it may be old",
                )?;
                duet(operator, &["ns", "show"], "carts", None).await?;
                duet(operator, &["ns", "quota"], "carts", None).await?;
            }
            "change namespaces, settings or permissions" => {
                return word(operator.admin().create_namespace("new", NewNamespace::strong()).await);
            }
            "eventual: read and write" => {
                carts.put(key, "v").await.map_err(text)?;
                check(carts.get(key).await.map_err(text)?.is_some(), "the write is missing")?;
            }
            "eventual: write with a TTL" => self.expire().await?,
            "eventual: write with two copies" => return word(carts.copies(2).put("copied", "v").await),
            "eventual: `quorum` read" => return word(carts.freshness(Freshness::Quorum).get("first").await),
            "strong: read" => return word(stock.get("first").await),
            "strong: `--local` or `if-possible` read" => {
                for stock in [stock.consistency(Consistency::Local), stock.freshness(Freshness::IfPossible)] {
                    check(stock.get("first").await.map_err(text)?.is_some(), "the value is missing")?;
                }
            }
            "strong: write" => return word(stock.put("plain", "v").await),
            "strong: lease or lock" => return word(stock.lock("lock").try_acquire().await),
            "strong: write with `--defer`" => {
                let submitted = stock.batch().add(key, 1).run_or_defer().await.map_err(text)?;
                check(matches!(submitted, Submitted::Deferred(_)), "the write is committed")?;
            }
            "strong: read with `--deferred`" => {
                for key in ["before", key] {
                    let sum = stock.with_deferred().counter(key).get().await.map_err(text)?;
                    check(sum == Some(1), &format!("the sum of {key} is {sum:?}"))?;
                }
            }
            "strong: mirror, or `--local` watch" => {
                let mirror = stock.mirror("").await.map_err(text)?;
                check(mirror.age() > Duration::from_secs(1), "a mirror of an old copy calls itself current")?;
            }
            "`duet deferred`" => {
                let waiting = stock.deferred().all().await.map_err(text)?;
                check(!waiting.is_empty(), "no write is listed")?;
            }
            _ => return Err("no check for this row".into()),
        }
        Ok("works")
    }

    async fn expire(&self) -> Result<(), String> {
        let exists = async || self.carts.get("brief").await.map(|found| found.is_some()).map_err(text);
        self.carts.put_for("brief", "v", TTL).await.map_err(text)?;
        sleep(TTL / 2).await;
        check(exists().await?, "the value has expired early")?;
        sleep(TTL).await;
        check(!exists().await?, "the value has not expired")
    }

    /// Logs in, and reads a closed namespace with the token.
    async fn log_in(&self) -> Result<(), String> {
        let login = json!({"user": "ada", "password": PASSWORD}).to_string();
        let answer = self.send(Request::post("/v1/login"), login.into()).await?;
        let answer: Json = serde_json::from_slice(&answer).map_err(text)?;
        let token = answer["token"].as_str().ok_or("the answer has no token")?;

        let read = Request::get("/v1/ns/wages/keys/first").header("authorization", format!("Bearer {token}"));
        self.send(read, Body::empty()).await.map(drop)
    }

    async fn send(&self, request: Builder, body: Body) -> Result<bytes::Bytes, String> {
        let api = self.world.http.lock().get(&WAREHOUSE).cloned().ok_or("the node is down")?;
        let service = api.service(Caller::new(([10, 0, 2, 1], 50_000).into(), None), true);
        let (head, body) = service.answer(request.body(body).map_err(text)?).await.into_parts();
        let body = to_bytes(body, usize::MAX).await.map_err(text)?;
        check(head.status.is_success(), &format!("{}: {body:?}", head.status))?;
        Ok(body)
    }
}
