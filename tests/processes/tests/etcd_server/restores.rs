//! Watchers of a namespace that a snapshot replaces.

use anyhow::{Context, Result, ensure};
use duet_etcd::wire::etcdserverpb::{
    WatchCreateRequest, WatchRequest, watch_client::WatchClient, watch_request::RequestUnion,
};
use duet_kit::PATIENCE;
use futures::{StreamExt, stream};
use tokio::time::timeout;

use super::{connect, with_members};
use crate::commands::{document, succeed};

#[test]
fn a_watcher_does_not_continue_in_the_history_of_another_namespace() -> Result<()> {
    with_members(async |members| {
        let Some(cluster) = members.cluster() else { return Ok(()) };
        let file = cluster.path("stage.duet").display().to_string();
        succeed(cluster, "ns create stage --history 1h")?;
        for value in 1..=4 {
            succeed(cluster, &format!("put stage k {value}"))?;
        }
        let last = document(cluster, "get stage k --details")?["revision"].as_i64().context("a revision")?;
        succeed(cluster, &format!("snapshot save {file} stage --history"))?;
        succeed(cluster, &format!("snapshot restore {file} stage --as programs --replace"))?;
        succeed(cluster, "put programs k later")?;

        let mut watches = WatchClient::new(connect(members, 0).await?);
        for start_revision in last - 2..=last + 2 {
            let create = WatchCreateRequest { key: "k".into(), start_revision, ..WatchCreateRequest::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let mut answers = watches.watch(stream::iter([request]).chain(stream::pending())).await?.into_inner();
            loop {
                let answer = timeout(PATIENCE, answers.message()).await??.context("the watch has ended")?;
                ensure!(answer.events.is_empty(), "a watcher from {start_revision} gets {:?}", answer.events);
                if answer.compact_revision > 0 {
                    break;
                }
            }
        }
        Ok(())
    })
}
