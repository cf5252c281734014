//! Writes the data that a load needs before it begins.

use std::sync::Arc;

use anyhow::Result;
use tokio::task::JoinSet;

use super::{
    job::Job,
    load::{Data, Op},
    stores::Store,
};

/// The number of clients that write at the same time.
pub(super) const WRITERS: u32 = 32;
/// The number of records in one request. etcd allows 128 operations in a transaction.
const BATCH: u64 = 100;

/// Writes `job.size` records below the job's name, with one client for each store.
pub(super) async fn write<S: Store>(data: Data, job: &Arc<Job>, stores: Vec<S>) -> Result<()> {
    let stride = stores.len() * BATCH as usize;
    let mut writers = JoinSet::new();
    for (writer, mut store) in (0..).zip(stores) {
        let job = job.clone();
        writers.spawn(async move {
            for first in (writer * BATCH..job.size).step_by(stride) {
                write_batch(&mut store, data, &job, first).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(written) = writers.join_next().await {
        written??;
    }
    Ok(())
}

async fn write_batch(store: &mut impl Store, data: Data, job: &Job, first: u64) -> Result<()> {
    let length = BATCH.min(job.size - first);
    // In a history, every batch writes the same keys again.
    let first = if data == Data::History { 0 } else { first };
    let records: Vec<_> = (first..first + length).map(|number| job.record(number)).collect();

    let ops: &[Op] = match data {
        Data::Nothing => &[],
        Data::Keys | Data::History => &[Op::Put],
        Data::Set => &[Op::AddMember],
        Data::Map => &[Op::SetField],
        Data::DeletedKeys => &[Op::Put, Op::Delete],
        Data::RemovedMembers => &[Op::AddMember, Op::RemoveMember],
    };
    for &op in ops {
        store.write_all(op, job, &records).await?;
    }
    Ok(())
}
