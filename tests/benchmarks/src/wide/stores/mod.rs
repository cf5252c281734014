//! The operations of loads, through each interface of Duet and through each peer.

mod commands;
mod etcd;
mod etcd_mutex;
mod http;
mod library;
mod nats;
mod packages;
mod program;
mod recipes;
mod redis;

use anyhow::{Error, Result, anyhow};

pub(super) use self::{
    commands::{DuetCommand, EtcdCommand, EtcdPrograms, RedisCommand},
    etcd::EtcdClient,
    http::HttpClient,
    library::LibraryClient,
    nats::NatsClient,
    packages::Language,
    redis::RedisClient,
};
use super::{
    job::{Job, Record},
    load::Op,
};

/// The number of records that a client asks for in each page of a list.
const PAGE: u32 = 10_000;

/// One client of a system. It opens its lease or its watch at the first use, which is in the warm-up.
pub(super) trait Store: Send + 'static {
    /// Runs an operation. Returns the number of records that it has found, if the answer tells that.
    fn run(&mut self, op: Op, job: &Job, record: &Record) -> impl Future<Output = Result<Option<u64>>> + Send;

    /// Runs a write for several records, before a measurement. A store may have a faster way than this one.
    fn write_all(&mut self, op: Op, job: &Job, records: &[Record]) -> impl Future<Output = Result<()>> + Send {
        async move {
            for record in records {
                self.run(op, job, record).await?;
            }
            Ok(())
        }
    }
}

fn unsupported(op: Op) -> Error {
    anyhow!("this client does not implement {op:?}")
}
