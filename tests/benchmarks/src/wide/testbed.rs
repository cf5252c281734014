//! Turns a side into a job, provides its data, and connects its clients.

use std::{collections::HashMap, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};

use super::{
    case::Side,
    data::{self, WRITERS},
    draw::Draw,
    job::{HistoryStart, Job, Sample, Step},
    load::{Data, Load, Op, Space},
    measure::measure,
    servers::{Lazy, Servers},
    stores::{
        DuetCommand, EtcdClient, EtcdCommand, EtcdPrograms, HttpClient, Language, LibraryClient, NatsClient,
        RedisClient, RedisCommand,
    },
    way::{System, Way},
};
use crate::comparison::{Connection, settling_time};

/// The nominal size of a value.
const VALUE_BYTES: u64 = 256;
/// The number of connections to Redis, and to etcd in its second setup.
const CONNECTIONS: usize = 8;
/// The numbers that each job has for its new keys.
const NEW_KEYS: u64 = 10_000_000_000;
/// The time that a job may take beyond its duration, and the further time for each of its records.
const PATIENCE: Duration = Duration::from_secs(60);
const PATIENCE_PER_RECORD: Duration = Duration::from_micros(500);

/// The servers of a run, and the data in them.
pub(super) struct Testbed {
    draw: Draw,
    duration: Duration,
    jobs: u64,
    servers: Servers,
    /// The data that later jobs can use again.
    written: HashMap<DataKey, Written>,
    etcd_programs: Lazy<EtcdPrograms>,
}

#[derive(PartialEq, Eq, Hash)]
struct DataKey {
    system: System,
    space: Space,
    data: Data,
    size: u64,
    value_bytes: Option<usize>,
}

/// The place of some data.
#[derive(Clone)]
struct Written {
    name: String,
    history_start: HistoryStart,
}

impl Testbed {
    pub(super) fn new(draw: Draw, duration: Duration) -> Testbed {
        Testbed {
            draw,
            duration,
            jobs: 0,
            servers: Servers::default(),
            written: HashMap::new(),
            etcd_programs: Lazy::default(),
        }
    }

    /// Stops all servers. The next measurement begins with empty ones.
    pub(super) fn stop_servers(&mut self) {
        self.servers = Servers::default();
        self.written.clear();
    }

    /// Measures a side once. Returns the sample, and the size that the run has drawn for the load.
    pub(super) async fn measure(&mut self, side: &Side) -> Result<(Sample, u64)> {
        let system = side.way.system();
        let load = match side.way {
            Way::EtcdApi => side.load.space(Space::History),
            _ if system == System::Duet => side.load,
            _ => side.load.space(Space::Strong),
        };
        let written = self.provide(system, &load).await.context("cannot write the data")?;
        let job = self.job(&load, written);

        // The system of the previous measurement finishes its remaining work.
        sleep(self.duration / 10).await;
        let patience = 2 * self.duration + PATIENCE + PATIENCE_PER_RECORD.mul_f64(job.size as f64);
        let sample = timeout(patience, self.run(side.way, load.space, &job)).await;
        let sample = sample.with_context(|| format!("the load has not ended after {} s", patience.as_secs()))??;
        Ok((sample, job.size))
    }

    fn job(&mut self, load: &Load, Written { name, history_start }: Written) -> Arc<Job> {
        let size = self.draw.size_near(load.size);
        let steps = |ops: &[Op]| ops.iter().map(|&op| Step { op, expected: op.expected(size) }).collect();

        let runs_once = load.has_step(Op::deletes_all) || load.has_step(Op::transfers_all);
        let seconds = match self.duration.as_secs_f64() {
            _ if runs_once => 0.0,
            // One turn covers many records, so a few turns are enough.
            seconds if load.has_step(Op::reads_all) => seconds / 4.0,
            seconds => seconds,
        };
        self.jobs += 1;
        Arc::new(Job {
            before: steps(load.before),
            steps: steps(load.steps),
            clients: load.clients,
            namespace: load.space.name(),
            prefix: format!("{name}/"),
            name,
            size,
            first_new_key: load.has_new_keys.then_some(self.jobs * NEW_KEYS),
            value_bytes: load.value_bytes.unwrap_or_else(|| self.draw.size_near(VALUE_BYTES) as usize),
            history_start,
            warm_up_seconds: (!runs_once).then_some(seconds / 5.0),
            seconds,
            seed: self.draw.seed(),
            pool: self.draw.pool(),
        })
    }

    /// Returns the place of a load's data, and writes the data if it does not exist.
    async fn provide(&mut self, system: System, load: &Load) -> Result<Written> {
        let Load { space, data, size, value_bytes, .. } = *load;
        let key = DataKey { system, space, data, size, value_bytes };
        // A load without data gets a new name each time, so that it never meets the deletes of an earlier round.
        let is_shared = data != Data::Nothing && !load.has_step(Op::deletes_all);
        if is_shared && let Some(written) = self.written.get(&key) {
            return Ok(written.clone());
        }

        let mut written = Written { name: self.draw.name(), history_start: HistoryStart::default() };
        if data != Data::Nothing {
            let job = self.job(load, written.clone());
            written.history_start = self.write(system, load, &job).await?;
            sleep(settling_time(job.size)).await;
        }
        if is_shared {
            self.written.insert(key, written.clone());
        }
        Ok(written)
    }

    /// Writes data through the fastest way of a system. Returns the position before it, if a watch needs that.
    async fn write(&mut self, system: System, load: &Load, job: &Arc<Job>) -> Result<HistoryStart> {
        let mut start = HistoryStart::default();
        match system {
            System::Duet => {
                let namespace = self.servers.duet(load.space).await?.namespace(load.space)?;
                if load.data == Data::History {
                    start = LibraryClient::history_start(&namespace, job).await?;
                }
                data::write(load.data, job, LibraryClient::open(&namespace, WRITERS)).await?;
            }
            System::Etcd => {
                let connections = self.servers.etcd().await?.connections(1).await?;
                start.revision = EtcdClient::revision(&connections[0]).await?;
                data::write(load.data, job, EtcdClient::open(&connections, WRITERS)).await?;
            }
            System::Nats => {
                let clients = NatsClient::open(self.servers.nats().await?, WRITERS).await?;
                data::write(load.data, job, clients).await?;
            }
            System::Redis => {
                let connections = self.servers.redis().await?.connections(CONNECTIONS).await?;
                data::write(load.data, job, RedisClient::open(&connections, WRITERS)).await?;
            }
        }
        Ok(start)
    }

    async fn run(&mut self, way: Way, space: Space, job: &Arc<Job>) -> Result<Sample> {
        let servers = &mut self.servers;
        match way {
            Way::Library => {
                let namespace = servers.duet(space).await?.namespace(space)?;
                measure(job, LibraryClient::open(&namespace, job.clients)).await
            }
            Way::Command => measure(job, vec![DuetCommand::new(&servers.duet(space).await?.nodes)?]).await,
            Way::Http => {
                let url = servers.duet(space).await?.http_url(space).await?;
                measure(job, HttpClient::open(&url, job).await?).await
            }
            Way::EtcdApi => {
                let url = servers.duet(space).await?.etcd_url().await?;
                let connections = Connection::open_all(&[url], 1).await?;
                measure(job, EtcdClient::open(&connections, job.clients)).await
            }
            Way::Python | Way::Asyncio | Way::JavaScript => {
                let url = servers.duet(space).await?.http_url(space).await?;
                Language::of(way).measure(&url, job).await
            }
            Way::Etcd | Way::EtcdEight => {
                let number = if way == Way::Etcd { 1 } else { CONNECTIONS };
                let connections = servers.etcd().await?.connections(number).await?;
                measure(job, EtcdClient::open(&connections, job.clients)).await
            }
            Way::EtcdCommand => {
                let programs = self.etcd_programs.get(async || EtcdPrograms::build()).await?;
                measure(job, vec![EtcdCommand::new(programs, servers.etcd().await?.leader())?]).await
            }
            Way::Nats => measure(job, NatsClient::open(servers.nats().await?, job.clients).await?).await,
            Way::Redis => {
                let connections = servers.redis().await?.connections(CONNECTIONS).await?;
                measure(job, RedisClient::open(&connections, job.clients)).await
            }
            Way::RedisCommand => measure(job, vec![RedisCommand::new(&servers.redis().await?.url())?]).await,
            Way::RedisPython | Way::RedisAsyncio | Way::RedisJavaScript => {
                Language::of(way).measure(&servers.redis().await?.url(), job).await
            }
        }
    }
}
