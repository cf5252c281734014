//! The operations on a bucket of NATS KV.

use std::slice;

use anyhow::{Context, Result};
use async_nats::Subscriber;
use bytes::Bytes;
use duet_bench::Target;
use futures::StreamExt;

use super::{Store, unsupported};
use crate::{
    comparison::{Bucket, BucketAddress},
    wide::{
        job::{Job, Record},
        load::Op,
    },
};

pub(in crate::wide) struct NatsClient {
    bucket: Bucket,
    watch: Option<Subscriber>,
}

impl NatsClient {
    /// Returns clients that share one connection to the leader of the bucket.
    pub(in crate::wide) async fn open(address: &BucketAddress, clients: u32) -> Result<Vec<NatsClient>> {
        let bucket = Bucket::open_all(slice::from_ref(address)).await?.pop().context("there is no bucket")?;
        Ok((0..clients).map(|_| NatsClient { bucket: bucket.clone(), watch: None }).collect())
    }
}

impl Store for NatsClient {
    async fn run(&mut self, op: Op, _: &Job, record: &Record) -> Result<Option<u64>> {
        let key = Bytes::from(record.key.clone());
        let value = record.value.clone();
        match op {
            Op::Put => self.bucket.put(key, value).await?,
            Op::Get => return Ok(Some(self.bucket.get(key).await?.into())),
            Op::Update => while !self.bucket.replace(&key, value.clone()).await? {},
            Op::WatchedPut => {
                let watch = match &mut self.watch {
                    Some(watch) => watch,
                    none => none.insert(self.bucket.watch().await?),
                };
                self.bucket.put(key, value).await?;
                watch.next().await.context("the watch has ended")?;
            }
            _ => return Err(unsupported(op)),
        }
        Ok(None)
    }
}
