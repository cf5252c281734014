//! A run in which all clocks are hours ahead, and are set right later.

use std::time::Duration;

use duet_client::{Client, Mode, Namespace, NewNamespace};
use duet_proto::Role;
use tokio::time::{Instant, sleep};

use super::{Finding, Plan, World, simulate};

const EIGHT_HOURS_MS: i64 = 8 * 3_600_000;
/// The time until new clocks must be trusted.
const NEWS: Duration = Duration::from_secs(30);

/// Sets all clocks eight hours ahead, and back again, while clients write to an eventual namespace.
/// This one must accept writes all the time, and so must a new one. The newest value must stay,
/// also after a switch to strong.
///
/// # Errors
/// The first refusal or wrong value.
pub fn run_ahead(seed: u64) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, None).await?;
        let client = world.client(1, Role::Admin).await?;
        let carts = create(&client, "carts").await?;
        let mut written = 0;
        for ahead_ms in [0, EIGHT_HOURS_MS, 0] {
            world.set_clocks(ahead_ms);
            let until = Instant::now() + NEWS;
            while Instant::now() < until {
                written += 1;
                put(&carts, written).await?;
                sleep(Duration::from_secs(1)).await;
            }
        }
        put(&create(&client, "later").await?, 1).await?;
        let admin = client.admin().timeout(NEWS);
        admin.switch_mode("carts", Mode::Strong, vec![]).await.map_err(|e| format!("switch: {e}"))?;
        let switched = Instant::now() + NEWS;
        while admin.namespace("carts").await.map_err(|e| e.to_string())?.mode != Mode::Strong {
            if Instant::now() >= switched {
                return Err("the namespace does not become strong".to_owned());
            }
            sleep(Duration::from_millis(100)).await;
        }
        let held = carts.get("k").await.map_err(|e| format!("get: {e}"))?.map(|held| held.value);
        if held.as_deref() != Some(written.to_string().as_bytes()) {
            return Err(format!("{written} was written last, but the value is {held:?}"));
        }
        world.stop();
        Ok(())
    })
}

async fn create(client: &Client, name: &str) -> Result<Namespace, String> {
    let created = client.admin().timeout(NEWS).create_namespace(name, NewNamespace::eventual()).await;
    created.map_err(|e| format!("create {name}: {e}"))?;
    client.namespace(name).map_err(|e| e.to_string())
}

async fn put(namespace: &Namespace, value: u32) -> Result<(), String> {
    let put = namespace.put("k", value.to_string()).await;
    put.map(drop).map_err(|e| format!("{}: put {value}: {e}", namespace.name()))
}
