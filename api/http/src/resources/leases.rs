//! Leases and locks. The client renews its lease, and a lock is a key with that lease, as in the client library.

use axum::http::StatusCode;
use duet_client::{Error, LeaseId};
use duet_proto::{LeaseChange, Op, Outcome};
use duet_routing::Routed;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    answer::{Answer, document, done},
    call::Call,
    problem::Problem,
    values::{LeaseName, Text, Ttl},
};

#[derive(Serialize, ToSchema)]
pub(crate) struct Lease {
    id: String,
    /// The time that the lease lasts after each renewal.
    ttl_ms: u64,
    keys: Vec<Text>,
}

/// The holder of a lock.
#[derive(Serialize, ToSchema)]
pub(crate) struct Holder {
    /// A number that is higher than those of all earlier holders, in decimal digits.
    token: String,
    value: Text,
    /// For the holder itself, the key of its place. It holds the lock as long as this key has the `version`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
}

pub(crate) async fn grant(call: &Call) -> Answer {
    let Ttl(Some(ttl_ms)) = call.required("ttl")? else { return Err(Problem::invalid("a lease needs a time")) };
    let id = call.namespace()?.routing().new_lease_id();
    call.namespace()?.routing().change_lease(id, LeaseChange::Grant { ttl_ms }).await?;
    document(Lease { id: id.to_string(), ttl_ms, keys: Vec::new() })
}

pub(crate) async fn show(call: &Call) -> Answer {
    let lease = id(call)?;
    let Outcome::Leases { mut leases, .. } = call.run(Op::Leases { id: Some(lease) }).await? else {
        return Err(Problem::unexpected());
    };
    let info = leases.pop().ok_or(Error::LeaseNotFound { lease })?;
    document(Lease { id: lease.to_string(), ttl_ms: info.ttl_ms, keys: info.keys.into_iter().map(Text).collect() })
}

pub(crate) async fn renew(call: &Call) -> Answer {
    call.namespace()?.routing().change_lease(id(call)?, LeaseChange::Renew).await?;
    done()
}

pub(crate) async fn revoke(call: &Call) -> Answer {
    call.namespace()?.routing().change_lease(id(call)?, LeaseChange::Revoke).await?;
    done()
}

pub(crate) async fn holder(call: &Call) -> Answer {
    let holder = call.namespace()?.lock_holder(call.key()?).await?.ok_or_else(|| Problem::not_found("lock"))?;
    document(Holder { token: holder.token.to_string(), value: Text(holder.value), key: None, version: None })
}

pub(crate) async fn lock(call: &Call) -> Answer {
    let LeaseName(lease) = call.required("lease")?;
    let wait = call.time("wait")?;
    let stays = call.flag("stay")?;
    let lock = call.namespace()?.lock(call.key()?).value(call.body.bytes.clone());
    if let Some(place) = lock.queue_for_place(lease, wait.unwrap_or_default()).await? {
        return document(Holder {
            token: place.stamp.hlc.0.to_string(),
            value: Text(call.body.bytes.clone()),
            key: Some(Text(place.key)),
            version: Some(place.stamp.to_string()),
        });
    }
    if !stays {
        lock.leave(lease).await?;
    }
    Err(Problem::new(StatusCode::LOCKED, "locked", "another client holds the lock"))
}

pub(crate) async fn unlock(call: &Call) -> Answer {
    let LeaseName(lease) = call.required("lease")?;
    call.namespace()?.lock(call.key()?).leave(lease).await?;
    done()
}

fn id(call: &Call) -> Result<LeaseId, Problem> {
    call.path()[2].parse().map(|LeaseName(id)| id).map_err(Problem::invalid)
}
