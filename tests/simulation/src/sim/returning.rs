//! Runs in which a client writes through a strong member that has returned, and is far behind.

use std::time::Duration;

use duet_client::NewNamespace;
use duet_proto::NodeId;
use tokio::time::{sleep, timeout};

use super::{
    Bug, Finding,
    placement::{Run, check},
    simulate, text, until,
    ways::{Call, Route, Way, Ways},
};

/// Each write has its own entry. The member needs half a minute for them.
const MISSED_WRITES: usize = 1000;
const VALUE_BYTES: usize = 8 << 10;
const STORE_RATE: u64 = 256 << 10;
/// Less than a client waits before it asks a second member.
const LONGEST_WRITE: Duration = Duration::from_millis(200);

/// Writes through the ways in of a member while it catches up.
///
/// # Errors
/// If a write waits for that member, or is lost.
pub fn run_returning_member(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.world.keep_packets_in_order();
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create("busy", NewNamespace::strong()).await?;
        let ways = Ways::open(&mut run.world, 2, "busy").await?;
        let busy = run.client.namespace("busy").map_err(text)?;

        let absent = 1 + seed as u32 % 3;
        run.world.crash(absent);
        until(async || busy.put("first", "v").await.map_err(text)).await?;
        for key in 0..MISSED_WRITES {
            busy.put(format!("missed/{key}"), vec![1; VALUE_BYTES]).await.map_err(text)?;
        }

        let disk = run.world.machines[&absent].disk.clone();
        disk.set_write_rate(Some(STORE_RATE));
        run.world.boot(absent).await?;
        sleep(Duration::from_secs(3)).await;
        let written = [(Way::Http, "by-http"), (Way::Etcd, "by-etcd")];
        for (way, key) in written {
            let put = Call::Put(key.into(), 1);
            let answer = timeout(LONGEST_WRITE, ways.send(&Route::new(way, absent), put)).await;
            answer.map_err(|_| "a write waits for a member that catches up")?.map_err(|failure| failure.text)?;
        }

        disk.set_write_rate(None);
        let returned = busy.on(NodeId(absent));
        until(async || returned.put("last", "v").await.map_err(text)).await?;
        for (_, key) in written {
            check(returned.get(key).await.map_err(text)?.is_some(), &format!("the write {key} is lost"))?;
        }
        run.finish().await
    })
}
