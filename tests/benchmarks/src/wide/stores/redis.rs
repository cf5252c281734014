//! The operations on Redis.

use anyhow::Result;
use redis::{Cmd, Value, aio::MultiplexedConnection};

use super::{Store, unsupported};
use crate::{
    comparison::RedisConnection,
    wide::{
        job::{Job, Record},
        load::Op,
    },
};

pub(in crate::wide) struct RedisClient(MultiplexedConnection);

impl RedisClient {
    /// Returns clients that share the connections.
    pub(in crate::wide) fn open(connections: &[RedisConnection], clients: u32) -> Vec<RedisClient> {
        let client = |connection: &RedisConnection| RedisClient(connection.multiplexed());
        connections.iter().cycle().take(clients as usize).map(client).collect()
    }
}

impl Store for RedisClient {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        let answer: Value = command(op, job, record)?.query_async(&mut self.0).await?;
        Ok(Some(match answer {
            Value::Nil => 0,
            Value::Int(number) => number.cast_unsigned(),
            Value::Array(names_and_values) if op == Op::Fields => names_and_values.len() as u64 / 2,
            Value::Array(members) => members.len() as u64,
            _ => 1,
        }))
    }

    async fn write_all(&mut self, op: Op, job: &Job, records: &[Record]) -> Result<()> {
        let mut pipeline = redis::pipe();
        for record in records {
            pipeline.add_command(command(op, job, record)?);
        }
        Ok(pipeline.exec_async(&mut self.0).await?)
    }
}

pub(super) fn command(op: Op, job: &Job, record: &Record) -> Result<Cmd> {
    let mut command = Cmd::new();
    command.arg(words(op, job, record)?);
    Ok(command)
}

/// Returns the command for an operation.
pub(super) fn words<'a>(op: Op, job: &'a Job, record: &'a Record) -> Result<Vec<&'a str>> {
    let name = job.name.as_str();
    let key = record.key.as_str();
    Ok(match op {
        Op::Put => vec!["SET", key, record.text()],
        Op::Get => vec!["GET", key],
        Op::Add => vec!["INCR", key],
        Op::AddMember => vec!["SADD", name, key],
        Op::RemoveMember => vec!["SREM", name, key],
        Op::SetSize => vec!["SCARD", name],
        Op::Members => vec!["SMEMBERS", name],
        Op::DeleteSet => vec!["DEL", name],
        Op::SetField => vec!["HSET", name, key, record.text()],
        Op::Fields => vec!["HGETALL", name],
        Op::DeleteNamespace => vec!["FLUSHALL"],
        _ => return Err(unsupported(op)),
    })
}
