//! The quotas of all namespaces that a user sees, beside their use.

use std::collections::BTreeMap;

use duet_client::{Client, ClientError};
use duet_proto::NamespaceName;
use duet_report::status::{Quotas, Used, used};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Failure;

/// The nodes list only namespaces with quotas. The use of so many others is requested one by one.
const WITHOUT_QUOTAS: usize = 20;

#[derive(Deserialize)]
pub(crate) struct QuotasQuery {
    /// A part of the names.
    filter: String,
}

pub(crate) async fn list(client: &Client, QuotasQuery { filter }: QuotasQuery) -> Result<Value, Failure> {
    let (topology, mut known) = tokio::try_join!(client.topology(), amounts(client, None))?;
    let names = topology.namespaces.iter().map(|info| &info.name);
    let mut names = Vec::from_iter(names.filter(|name| !name.is_system() && name.as_str().contains(&filter)));
    names.sort();
    let unlisted =
        names.iter().filter(|name| known.get(**name).is_none_or(|(_, used)| used.keys.and(used.disk).is_none()));
    let requests = Vec::from_iter(unlisted.take(WITHOUT_QUOTAS).map(|name| amounts(client, Some(name.as_str()))));
    known.extend(join_all(requests).await.into_iter().flatten().flatten());
    let row = |name: &NamespaceName| {
        let (quota, used) = known.get(name).copied().unwrap_or_default();
        json!({ "name": name, "quota": quota, "used": used })
    };
    Ok(names.into_iter().map(row).collect())
}

async fn amounts(
    client: &Client,
    name: Option<&str>,
) -> Result<BTreeMap<NamespaceName, (Quotas, Used)>, ClientError> {
    let (usage, storage) = tokio::try_join!(client.usage(name), client.storage(name))?;
    Ok(used(&usage, &storage).into_iter().map(|(name, amounts)| (name.clone(), amounts)).collect())
}
