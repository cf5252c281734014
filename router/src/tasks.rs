//! The tasks of a running router. They share one task of the runtime, and the first error ends all.

use std::collections::BTreeMap;

use duet_proto::{Error, NodeId};
use futures::future::OptionFuture;
use tokio::sync::mpsc;

use crate::{
    Router, answers,
    cluster::{
        Cluster,
        admission::{self, PeerLink},
        audit,
        calls::Asked,
        dates, monitor, system_group, voters,
    },
    placement::{driver, tie_breaker},
    replicas::reconcile,
    rescue::snapshots,
    serve::{
        conflicts, freshness, outbox,
        timestamps::{self, TimestampRequest},
    },
    upgrade,
};

/// The queues that the tasks behind the barrier serve.
pub(crate) struct Queues {
    pub(crate) questions: mpsc::Receiver<Asked>,
    pub(crate) timestamps: mpsc::UnboundedReceiver<TimestampRequest>,
}

/// Runs the router's tasks. Ends only with an error that an operator must see.
pub(crate) async fn run(
    router: Router,
    unreadable: Option<Error>,
    mut link: PeerLink,
    queues: Queues,
    mut peers: impl FnMut(&BTreeMap<NodeId, Vec<String>>) + Send,
) -> Error {
    let cluster = &*router.cluster;
    peers(&cluster.config.peers(&cluster.view()));
    if let Some(error) = unreadable {
        return error;
    }
    let founders = match admission::wait(cluster, &mut link).await {
        Ok(founders) => founders.unwrap_or_default(),
        Err(error) => return error,
    };
    if let Err(error) = system_group::create(cluster, &founders).await {
        return cluster.fatal(&error);
    }

    tokio::select! {
        biased;
        error = system_group::follow(cluster, peers) => error,
        error = system_group::campaign(cluster) => error,
        error = system_group::register(cluster, &founders) => error,
        error = admission::answer(cluster, &founders, &router.replicas.direct_reports, link) => error,
        error = upgrade::rise::run(cluster) => error,
        error = run_behind_barrier(&router, queues) => error,
    }
}

/// Runs the tasks that need a served feature level.
async fn run_behind_barrier(router: &Router, queues: Queues) -> Error {
    let Router { cluster, serving, placer, replicas, rescue, following } = router;
    cluster.barrier.opened().await;
    tokio::select! {
        biased;
        error = answers::run(serving, queues.questions) => error,
        error = reconcile::run(replicas) => error,
        error = timestamps::serve(cluster, queues.timestamps) => error,
        error = audit::write_refusals(cluster) => error,
        error = monitor::run(cluster) => error,
        error = dates::run(cluster) => error,
        error = voters::run(cluster) => error,
        error = driver::run(placer) => error,
        error = tie_breaker::run(cluster) => error,
        error = snapshots::clean_up(rescue) => error,
        error = conflicts::run(serving) => error,
        error = freshness::run(serving) => error,
        error = outbox::run(serving) => error,
        Some(error) = OptionFuture::from(following.as_ref().map(|following| following.run())) => error,
        error = count_periods(cluster) => error,
    }
}

/// Lets the gate forget old requests.
async fn count_periods(cluster: &Cluster) -> Error {
    loop {
        tokio::time::sleep(duet_gate::RECENT_PERIOD).await;
        cluster.gate().begin_period();
    }
}
