//! The tasks of a running router.

use std::{collections::BTreeMap, sync::Arc};

use duet_proto::{Error, NodeId};
use tokio::sync::mpsc;

use crate::{
    cluster::{
        admission::{self, PeerLink},
        audit, monitor, system_group, voters,
    },
    placement::{driver, tie_breaker},
    replicas::reconcile,
    rescue::snapshots,
    serve::{
        conflicts, freshness, outbox,
        timestamps::{self, TimestampRequest},
    },
    state::RouterState,
    upgrade,
};

/// Runs the router's tasks. Ends only with an error that an operator must see.
pub(crate) async fn run(
    router: Arc<RouterState>,
    unreadable: Option<Error>,
    mut link: PeerLink,
    requests: mpsc::UnboundedReceiver<TimestampRequest>,
    mut peers: impl FnMut(&BTreeMap<NodeId, Vec<String>>) + Send,
) -> Error {
    peers(&router.config.peers(&router.view()));
    if let Some(error) = unreadable {
        return error;
    }
    let founders = match admission::wait(&router, &mut link).await {
        Ok(founders) => founders.unwrap_or_default(),
        Err(error) => return error,
    };
    if let Err(error) = system_group::create(&router, &founders).await {
        return router.fatal(&error.into());
    }

    tokio::select! {
        biased;
        error = system_group::follow(&router, peers) => error,
        error = system_group::campaign(&router) => error,
        error = system_group::register(&router, &founders) => error,
        error = admission::answer(&router, &founders, link) => error,
        error = upgrade::rise::run(&router) => error,
        error = run_behind_barrier(&router, requests) => error,
    }
}

/// Runs the tasks that need a served feature level.
async fn run_behind_barrier(router: &RouterState, requests: mpsc::UnboundedReceiver<TimestampRequest>) -> Error {
    router.barrier.opened().await;
    tokio::select! {
        biased;
        error = reconcile::run(router) => error,
        error = timestamps::serve(router, requests) => error,
        error = audit::write_refusals(router) => error,
        error = monitor::run(router) => error,
        error = voters::run(router) => error,
        error = driver::run(router) => error,
        error = tie_breaker::run(router) => error,
        error = snapshots::clean_up(router) => error,
        error = conflicts::run(router) => error,
        error = freshness::run(router) => error,
        error = outbox::run(router) => error,
        error = count_periods(router) => error,
    }
}

/// Lets the gate forget old requests.
async fn count_periods(router: &RouterState) -> Error {
    loop {
        tokio::time::sleep(duet_gate::RECENT_PERIOD).await;
        router.gate().begin_period();
    }
}
