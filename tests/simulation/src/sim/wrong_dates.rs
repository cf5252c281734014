//! Clocks are wrong by months or years while nodes renew their certificates and newcomers enrol.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use duet_client::{Namespace, NewNamespace};
use duet_proto::{NodeId, ProblemKind, Role, enrolment::Invitee};
use duet_routing::Routed;
use duet_transport::{PrivateKey, enrolment::Presented};
use rand::{SeedableRng, seq::SliceRandom};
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
        mishaps.shuffle(&mut ChaCha8Rng::seed_from_u64(seed));

        for (number, (error_ms, nodes, from_start)) in (0..).zip(mishaps.into_iter().take(4)) {
            let about = |why| {
                format!("after clocks {nodes:?} were {error_ms} ms ahead (from the start: {from_start}), {why}")
            };
            // If all machines have booted with clocks that are ahead, nothing tells the error from downtime.
            let tells_uptime = nodes == ALL && error_ms > 0;
            run.world.machines.values().for_each(|machine| machine.clock.tells_uptime.store(tells_uptime, Relaxed));
            renew_for(&mut run, 12).await;

            match from_start {
                true => restart(&mut run, nodes, error_ms).await?,
                false => nodes.iter().for_each(|node| run.world.set_clock(*node, error_ms)),
            }
            renew_for(&mut run, 6).await;
            run.world.set_clocks(0);
            renew_for(&mut run, 10).await;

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

        // The clocks are set forward for good. A TTL from the time in which the cluster catches up must outlive a restart.
        run.world.machines.values().for_each(|machine| machine.clock.tells_uptime.store(false, Relaxed));
        run.world.set_clocks(3 * DAY_MS);
        renew_for(&mut run, 4).await;
        let report = until(async || run.client.routing().report(NodeId(1)).await.map_err(text)).await?;
        check(
            report.problems.iter().any(|problem| problem.kind == ProblemKind::Clock),
            "no report names the wrong time",
        )?;
        for namespace in &namespaces {
            until(async || namespace.put_for("brief", "v", Duration::from_secs(60)).await.map_err(text)).await?;
        }
        sleep(Duration::from_secs(58)).await;
        has_values(&run, "brief").await?;
        put_for_a_day(&namespaces, "after").await?;
        restart(&mut run, &ALL, 3 * DAY_MS).await?;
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
