//! The quotas of a namespace.

use duet_client::{ClientError, Error, Quota};
use duet_report::status::used;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    answer::{Answer, document, done},
    call::Call,
};

/// Limits, or their use. A limit that is absent or null is off.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Amounts {
    bytes: Option<u64>,
    keys: Option<u64>,
    /// The bytes on the disk of each member.
    disk: Option<u64>,
    /// The requests per second on each node.
    requests: Option<u64>,
    /// The open watches on each node.
    watches: Option<u64>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Quotas {
    quota: Amounts,
    used: Amounts,
}

pub(crate) async fn show(call: &Call) -> Answer {
    let (client, name) = (&call.user.client, call.name());
    let Quota { bytes, keys, requests, watches } = call.admin()?.terms(name).await?.quota;
    let (usage, storage) = tokio::try_join!(client.usage(Some(name)), client.storage(Some(name)))?;
    let (known, used) = used(&usage, &storage).into_values().next().unwrap_or_default();
    document(Quotas {
        quota: Amounts { bytes, keys, disk: known.disk, requests, watches },
        used: Amounts { bytes: used.bytes, keys: used.keys, disk: used.disk, requests: None, watches: used.watches },
    })
}

pub(crate) async fn set(call: &Call) -> Answer {
    let (Amounts { bytes, keys, disk, requests, watches }, admin) = (call.body.json()?, call.admin()?);
    match admin.set_disk_quota(call.name(), disk).await {
        Err(ClientError::Cluster(Error::NeedsUpgrade { .. })) if disk.is_none() => {}
        result => result?,
    }
    admin.set_quota(call.name(), Quota { bytes, keys, requests, watches }).await?;
    done()
}
