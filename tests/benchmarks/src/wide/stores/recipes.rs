//! The operations that the kit's calls can express. They are the same for the library, HTTP and etcd's API.

use anyhow::{Context, Error, Result, anyhow};
use duet_kit::ways::{Call, Failure, Reply, Values};
use duet_proto::LeaseId;

use crate::wide::job::Job;

/// The values of the kit's calls.
pub(super) const VALUES: Values = Values::Decimal;

/// A connection that takes the kit's calls.
pub(super) trait Caller: Sync {
    fn call(&self, call: Call) -> impl Future<Output = Result<Reply, Failure>> + Send;
}

pub(super) fn error(failure: Failure) -> Error {
    anyhow!("{}: {}", failure.code, failure.text)
}

/// Adds 1 to the number in a key, and begins again if another client was faster.
pub(super) async fn update(caller: &impl Caller, key: &str) -> Result<()> {
    loop {
        let read = caller.call(Call::Get(key.into())).await.map_err(error)?;
        let (number, version) = read.value.zip(read.version).context("the key is missing")?;
        let replace = Call::Replace(key.into(), version, number.wrapping_add(1));
        if caller.call(replace).await.map_err(error)?.held {
            return Ok(());
        }
    }
}

pub(super) async fn grant_and_revoke(caller: &impl Caller, job: &Job) -> Result<()> {
    let lease = OwnLease::default().id(caller, job).await?;
    caller.call(Call::Revoke(lease)).await.map_err(error)?;
    Ok(())
}

/// The lease that a client keeps for a whole job.
#[derive(Default)]
pub(super) struct OwnLease(Option<LeaseId>);

impl OwnLease {
    /// Returns the id, and grants the lease at the first call.
    pub(super) async fn id(&mut self, caller: &impl Caller, job: &Job) -> Result<LeaseId> {
        if let Some(id) = self.0 {
            return Ok(id);
        }
        let granted = caller.call(Call::Grant(job.lease_ttl())).await.map_err(error)?;
        Ok(*self.0.insert(granted.lease))
    }

    pub(super) async fn renew(&mut self, caller: &impl Caller, job: &Job) -> Result<()> {
        let id = self.id(caller, job).await?;
        caller.call(Call::Renew(id)).await.map_err(error)?;
        Ok(())
    }
}
