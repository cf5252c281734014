//! Clocks are wrong by months or years while nodes renew their certificates and newcomers enrol.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use duet_client::{Namespace, NewNamespace};
use duet_proto::{ActionResult, NodeId, ProblemKind, Role, enrolment::Invitee};
use duet_routing::Routed;
use duet_transport::{PrivateKey, enrolment::Presented};
use rand::{RngExt, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;

use super::{
    Bug, Finding,
    enrolment::{decided, invite},
    placement::{Run, check},
    simulate, text, until,
    world::{BEGIN_MS, address, client_address},
};

const DAY: Duration = Duration::from_secs(86_400);
const DAY_MS: i64 = 86_400_000;
/// Certificates last 90 days: the first error makes them due, and the second one ends them. The third one is 1970.
const ERRORS_MS: [i64; 3] = [50 * DAY_MS, 700 * DAY_MS, -BEGIN_MS];
const ALL: [u32; 3] = [1, 2, 3];
/// The node that must ask another one for its certificates.
const APPLICANT: u32 = 3;

/// Runs one seed.
///
/// # Errors
/// If a certificate, an invitation or a TTL keeps a trace of a clock that is right again.
pub fn run_wrong_dates(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("logins", NewNamespace::strong()).await?;
        run.create("carts", NewNamespace::eventual()).await?;
        let namespaces =
            [run.client.namespace("logins").map_err(text)?, run.client.namespace("carts").map_err(text)?];
        let token = invite(&run, 1, Invitee::Client { name: "shop".into(), role: Role::Client }, 9, DAY).await?;
        put_for_a_day(&namespaces, "before").await?;
        renew_for(&mut run, 12).await;

        let mut mishaps = Vec::new();
        for error_ms in ERRORS_MS {
            for nodes in [&[1][..], &[APPLICANT], &ALL] {
                mishaps.extend([false, true].map(|from_start| (error_ms, nodes, from_start)));
            }
        }
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        mishaps.shuffle(&mut random);

        for (number, (error_ms, nodes, from_start)) in (0..).zip(mishaps.into_iter().take(4)) {
            let about = |why| {
                format!("after clocks {nodes:?} were {error_ms} ms ahead (from the start: {from_start}), {why}")
            };
            let tells_uptime = random.random();
            run.world.machines.values().for_each(|machine| machine.clock.tells_uptime.store(tells_uptime, Relaxed));
            renew_for(&mut run, 12).await;

            match from_start {
                true => restart(&mut run, nodes, error_ms).await?,
                false => nodes.iter().for_each(|node| run.world.set_clock(*node, error_ms)),
            }
            // In the longer time, the dates follow the wrong clocks.
            renew_for(&mut run, if random.random() { 6 } else { 20 }).await;
            run.world.set_clocks(0);
            renew_for(&mut run, 10).await;
            has_right_dates(&run, 0).await.map_err(about)?;

            // Neither the old invitation nor the certificates show a trace.
            let key = PrivateKey::generate(Some(number)).map_err(text)?;
            let newcomer = decided(&run.world.dialer(client_address(9)), &token, &key, None).await?.map_err(about)?;
            let now = run.world.calendar().now();
            let mut all = run.world.machines.values().map(|machine| &machine.tls).chain([&newcomer]);
            check(all.all(|tls| !Presented::of(tls).is_due(now)), "a certificate has a wrong date").map_err(about)?;
            for node in ALL {
                until(async || run.client.routing().report(NodeId(node)).await.map_err(text)).await.map_err(about)?;
            }
            has_values(&run, "before").await.map_err(about)?;
        }

        // The time catches up with a small correction, and runs fast meanwhile.
        run.world.machines.values().for_each(|machine| machine.clock.tells_uptime.store(false, Relaxed));
        run.world.set_clocks(4500);
        renew_for(&mut run, 4).await;
        lasts_a_minute(&run, &namespaces, || ()).await?;

        // The clocks are set for good. Neither direction changes the length of a TTL.
        for ahead_ms in [-2 * DAY_MS, 3 * DAY_MS] {
            sleep(Duration::from_secs(60)).await;
            lasts_a_minute(&run, &namespaces, || run.world.set_clocks(ahead_ms)).await?;
            has_right_dates(&run, ahead_ms).await?;
        }

        // A TTL outlives a restart, also if the catalog has not noted the clocks yet.
        run.world.set_clocks(6 * DAY_MS);
        renew_for(&mut run, 4).await;
        let report = until(async || run.client.routing().report(NodeId(1)).await.map_err(text)).await?;
        check(
            report.problems.iter().any(|problem| problem.kind == ProblemKind::Clock),
            "no report names the wrong time",
        )?;
        put_for_a_day(&namespaces, "after").await?;
        restart(&mut run, &ALL, 6 * DAY_MS).await?;
        renew_for(&mut run, 6).await;
        has_values(&run, "after").await?;

        // All machines boot with a clock that is two days ahead, and that no time service has set.
        renew_for(&mut run, 14).await;
        run.world.machines.values().for_each(|machine| machine.clock.is_synchronized.store(false, Relaxed));
        restart(&mut run, &ALL, 8 * DAY_MS).await?;
        renew_for(&mut run, 6).await;
        has_values(&run, "after").await?;
        run.finish().await
    })
}

async fn restart(run: &mut Run, nodes: &[u32], error_ms: i64) -> Result<(), String> {
    nodes.iter().for_each(|node| _ = run.world.crash(*node));
    for node in nodes {
        run.world.machines[node].clock.ahead_at_start_ms.store(error_ms, Relaxed);
        run.world.boot(*node).await?;
    }
    Ok(())
}

/// Does for some seconds what the daemons do with their certificates.
async fn renew_for(run: &mut Run, seconds: u64) {
    for _ in 0..seconds / 2 {
        for id in ALL {
            let dialer = run.world.dialer(address(id).ip());
            let Some(machine) = run.world.machines.get_mut(&id) else { continue };
            let Some(node) = &machine.node else { continue };
            if id == APPLICANT {
                node.sign_with(None);
            }
            if let Ok(Some(tls)) = node.next_certificate(&dialer).await
                && node.renew(&tls).is_ok()
            {
                machine.tls = tls;
            }
        }
        sleep(Duration::from_secs(2)).await;
    }
}

/// Checks that a TTL of a minute has this length, whatever happens `meanwhile`.
async fn lasts_a_minute(run: &Run, namespaces: &[Namespace], meanwhile: impl Fn()) -> Result<(), String> {
    for namespace in namespaces {
        until(async || namespace.put_for("brief", "v", Duration::from_secs(60)).await.map_err(text)).await?;
    }
    meanwhile();
    sleep(Duration::from_secs(58)).await;
    has_values(run, "brief").await?;

    sleep(Duration::from_secs(4)).await;
    for namespace in namespaces {
        check(namespace.get("brief").await.map_err(text)?.is_none(), "a TTL has ended late")?;
    }
    Ok(())
}

/// Waits until a new value has the dates of clocks that are `ahead_ms` ahead, and no node reports a wrong clock.
async fn has_right_dates(run: &Run, ahead_ms: i64) -> Result<(), String> {
    let logins = run.client.namespace("logins").map_err(text)?;
    until(async || {
        let version = logins.put_for("dated", "v", DAY).await.map_err(text)?;
        let today_ms = run.world.calendar().now().likely * 1000 + ahead_ms;
        let is_near = |date_ms: u64, right_ms: i64| date_ms.cast_signed().abs_diff(right_ms) < 7000;
        check(is_near(logins.written_ms(version), today_ms), "a write has a wrong date")?;

        let done = logins.batch().get("dated").run().await.map_err(text)?;
        let Some(ActionResult::Read { attributes, .. }) = done.results.first() else { return Err("no read".into()) };
        let ends_ms = attributes.first().and_then(|(_, known)| known.expiry?.deadline()).unwrap_or(0);
        check(is_near(ends_ms, today_ms + DAY_MS), "a TTL has a wrong date")?;

        for node in ALL {
            let report = run.client.routing().report(NodeId(node)).await.map_err(text)?;
            check(
                report.problems.iter().all(|problem| problem.kind != ProblemKind::Clock),
                "a clock counts as wrong",
            )?;
        }
        Ok(())
    })
    .await
}

async fn put_for_a_day(namespaces: &[Namespace], key: &'static str) -> Result<(), String> {
    for namespace in namespaces {
        until(async || namespace.put_for(key, "v", DAY).await.map_err(text)).await?;
    }
    Ok(())
}

async fn has_values(run: &Run, key: &'static str) -> Result<(), String> {
    for name in ["logins", "carts"] {
        run.reads(name, key).await.map_err(|why| format!("a TTL has ended early: {why}"))?;
    }
    Ok(())
}
