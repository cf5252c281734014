//! The quotas of a namespace.

use duet_client::{Quota, SettingsChange};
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
    let client = &call.user.client;
    let name = call.name();
    let settings = call.admin()?.or_local().settings(name).await?;
    let Quota { bytes, keys, requests, watches } = settings.quota;
    let (usage, storage) = tokio::try_join!(client.usage(Some(name)), client.storage(Some(name)))?;
    let (_, used) = used(&usage, &storage).into_values().next().unwrap_or_default();
    document(Quotas {
        quota: Amounts { bytes, keys, disk: settings.disk_quota, requests, watches },
        used: Amounts { bytes: used.bytes, keys: used.keys, disk: used.disk, requests: None, watches: used.watches },
    })
}

pub(crate) async fn set(call: &Call) -> Answer {
    let Amounts { bytes, keys, disk, requests, watches } = call.body.json()?;
    let change = SettingsChange::default()
        .max_bytes(bytes)
        .max_keys(keys)
        .max_disk(disk)
        .max_requests(requests)
        .max_watches(watches);
    call.admin()?.change_settings(call.name(), change).await?;
    done()
}
