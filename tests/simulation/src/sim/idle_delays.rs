//! The delay of all that follows a write, on an idle cluster and in both modes. A wait for a tick would show in it.

use std::{collections::BTreeMap, time::Duration};

use duet_client::{Event, KeyRange, Namespace, NewNamespace, Retention};
use duet_proto::{Mode, NodeId};
use futures::StreamExt;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, Plan, World,
    announced::watch_key,
    modes::{NAME, Shop},
    placement::at_rest,
    simulate, text, until,
};

/// A packet needs 1 ms, and so does a sync. The shortest tick is 50 ms, so a wait for it adds about 25 ms to the median.
const LIMIT: Duration = Duration::from_millis(20);
const ROUNDS: usize = 7;
/// The pause before each write. The rounds then meet the ticks at different points.
const PAUSE: Duration = Duration::from_millis(137);

/// Runs one seed, with the writer and the reader at each pair of members.
///
/// # Errors
/// If the median delay of a kind of request is above the limit.
pub fn run_idle_delays(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan { sync: Duration::from_millis(1), ..Plan::scripted(seed) };
        let mut shop = Shop::open(&plan, planted, NewNamespace::strong()).await?;
        shop.world.keep_packets_in_order();
        shop.world.keep_packets_of_client_in_order(1);
        let admin = shop.client.admin();
        admin.set_history(NAME, Some(Retention::Revisions(1000))).await.map_err(text)?;
        let namespace = shop.client.namespace(NAME).map_err(text)?;
        let past = async || namespace.at(namespace.revision().await?).get("key").await;
        until(async || past().await.map_err(text)).await?;

        for mode in [Mode::Strong, Mode::Eventual] {
            if mode == Mode::Eventual {
                admin.switch_mode(NAME, mode, Vec::new()).await.map_err(text)?;
                at_rest(&admin, |_| true).await?;
            }
            for (writer, reader) in (1..=3).flat_map(|writer| (1..=3).map(move |reader| (writer, reader))) {
                let mut pair = Pair {
                    writer: namespace.on(NodeId(writer)),
                    reader: namespace.on(NodeId(reader)),
                    delays: BTreeMap::new(),
                };
                pair.read(mode).await?;
                pair.watch().await?;
                pair.watch_through_etcd(&shop.world, reader).await?;
                if mode == Mode::Strong {
                    pair.hand_over().await?;
                }
                pair.check().map_err(|fault| format!("{mode}, from node {writer} to node {reader}: {fault}"))?;
            }
        }
        shop.world.stop();
        Ok(())
    })
}

/// One session at two members.
struct Pair {
    writer: Namespace,
    reader: Namespace,
    delays: BTreeMap<&'static str, Vec<Duration>>,
}

impl Pair {
    async fn read(&mut self, mode: Mode) -> Result<(), String> {
        let reader = self.reader.clone();
        self.after_writes("a get", async || reader.get("key").await.map_err(text)).await?;
        self.after_writes("a list", async || reader.list(KeyRange::all()).next().await.transpose().map_err(text))
            .await?;
        self.after_writes("a count", async || reader.list(KeyRange::all()).total().await.map_err(text)).await?;
        self.after_writes("the size of a set", async || reader.set("tags").size().await.map_err(text)).await?;
        if mode == Mode::Strong {
            self.read_history().await?;
        }
        Ok(())
    }

    /// Compares two reads of a new revision. The limit for a median would hide a short wait, but only the first read can wait.
    async fn read_history(&self) -> Result<(), String> {
        let mut times = [Duration::ZERO; 2];
        for _ in 0..ROUNDS {
            sleep(PAUSE).await;
            until(async || self.writer.put("key", "value").await.map_err(text)).await?;
            let past = self.reader.at(self.reader.revision().await.map_err(text)?);
            for time in &mut times {
                let begun = Instant::now();
                past.get("key").await.map_err(text)?;
                *time += begun.elapsed();
            }
        }

        let [first, second] = times.map(|time| time / ROUNDS as u32);
        if first > second + LIMIT / 4 {
            return Err(format!("a read of the history takes {first:?} after a write, and {second:?} otherwise"));
        }
        Ok(())
    }

    async fn watch(&mut self) -> Result<(), String> {
        let mut watch = self.reader.watch(KeyRange::key("key")).start().await.map_err(text)?;
        let next_change = async || {
            while !matches!(watch.next().await.ok_or("the watch has ended")?.map_err(text)?, Event::Changed(_)) {}
            Ok(())
        };
        self.after_writes("an event", next_change).await
    }

    async fn watch_through_etcd(&mut self, world: &World, node: u32) -> Result<(), String> {
        let etcd = world.etcd().lock().get(&node).cloned().ok_or("the watcher's node is down")?;
        let mut answers = watch_key(&etcd, NAME, "key").await?;
        answers.next().await.ok_or("the watch does not begin")?.map_err(text)?;
        let next_change = async || {
            while answers.next().await.ok_or("the watch has ended")?.map_err(text)?.events.is_empty() {}
            Ok(())
        };
        self.after_writes("an event of etcd's API", next_change).await
    }

    async fn hand_over(&mut self) -> Result<(), String> {
        for _ in 0..ROUNDS {
            let held = self.writer.lock("job").acquire().await.map_err(text)?;
            let release = async {
                sleep(PAUSE).await;
                held.release().await.map(|()| Instant::now())
            };
            let (released, next) = tokio::try_join!(release, self.reader.lock("job").acquire()).map_err(text)?;
            self.delays.entry("the handover of a lock").or_default().push(released.elapsed());
            next.release().await.map_err(text)?;
        }
        Ok(())
    }

    /// Notes the time from the answer to each write until a request has ended.
    async fn after_writes<T>(
        &mut self,
        name: &'static str,
        mut request: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<(), String> {
        for _ in 0..ROUNDS {
            sleep(PAUSE).await;
            let write = self.writer.batch().put("key", "value").add_member("tags", name);
            until(async || write.clone().run().await.map_err(text)).await?;
            let written = Instant::now();
            request().await?;
            self.delays.entry(name).or_default().push(written.elapsed());
        }
        Ok(())
    }

    fn check(self) -> Result<(), String> {
        for (name, mut delays) in self.delays {
            delays.sort_unstable();
            let median = delays[ROUNDS / 2];
            if median > LIMIT {
                return Err(format!("{name} takes {median:?} after a write"));
            }
        }
        Ok(())
    }
}
