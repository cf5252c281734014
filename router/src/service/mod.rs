//! The part of the router that acts. It routes requests, executes plans, and makes the replicas of
//! this node match the catalog.
//!
//! | module | task |
//! | --- | --- |
//! | `router` | the public interface |
//! | `config`, `state` | the configuration, and the parts of a running router |
//! | `local_catalog`, `local_view` | transactions on the catalog, and the catalog as this node has applied it |
//! | `administration` | the changes that administrators ask for |
//! | `identity`, `registration`, `generations` | the cluster of this node, its standing there, and the nodes that are lost |
//! | `dispatch`, `epoch_check` | the way of a request to a replica, also during a switch |
//! | `freshness`, `read_quorum` | reads that choose their freshness |
//! | `new_members` | the first reads of a new eventual member |
//! | `conflicts` | the lists of conflicts |
//! | `outbox` | deferred writes |
//! | `calls` | questions to the routers of other nodes |
//! | `reconcile`, `wakeups` | makes the local replicas match the catalog |
//! | `direct_reports` | the reports between distant members during a switch |
//! | `system_group` | the catalog's own replica on this node |
//! | `voters` | the members of the catalog's group, and the end of a node's removal |
//! | `monitor`, `survey` | the facts about nodes and replicas, for the planner |
//! | `placement_driver`, `tie_breaker` | move replicas and leaders |
//! | `admission` | decides whether a node without a catalog may take part |
//! | `enrolment` | invitations, and the keys whose certificates the cluster renews |
//! | `snapshots`, `captures`, `staging` | save and restore snapshots |
//! | `held_states` | answers the pages of an export as of one moment |
//! | `held_locks`, `replaced` | the locks and the last writes of a namespace that has ended |
//! | `fallbacks` | keeps the data of an outdated replica until the new one is complete |
//! | `recovery` | continues without lost nodes |
//! | `upgrade` | the feature level, and the barrier for old levels |
//! | `audit` | the entries of the audit log that the catalog gets |
//! | `reservations` | the quotas of bytes and keys |
//! | `storage` | the disk space of namespaces, its quota, and reads that take long |
//! | `timestamps` | numbers that rise across the cluster |
//! | `watch` | the changes after a position, in both modes |
//! | `switch_status`, `metrics` | reports for operators |
//! | `write_ids` | makes retries of the router's own writes safe |

mod administration;
mod admission;
mod audit;
mod calls;
mod captures;
mod config;
mod conflicts;
mod direct_reports;
mod dispatch;
mod enrolment;
mod epoch_check;
mod fallbacks;
mod freshness;
mod generations;
mod held_locks;
mod held_states;
mod identity;
mod local_catalog;
mod local_view;
mod lost_writes;
mod metrics;
mod monitor;
mod new_members;
mod outbox;
mod past;
mod placement_driver;
mod read_quorum;
mod reconcile;
mod recovery;
mod registration;
mod replaced;
mod reservations;
mod router;
mod sessions;
mod snapshots;
mod staging;
mod state;
mod storage;
mod store_wait;
mod survey;
mod switch_status;
mod system_group;
mod throttling;
mod tie_breaker;
mod timestamps;
mod upgrade;
mod voters;
mod wakeups;
mod watch;
mod write_ids;

use std::{collections::BTreeMap, sync::Arc};

use duet_proto::{Error, NodeId};
use tokio::sync::mpsc;

pub(crate) use self::state::RouterState;
use self::timestamps::TimestampRequest;
pub use self::{
    admission::PeerLink,
    config::{Config, Founder},
    enrolment::KeyRegistry,
    metrics::Metrics,
    monitor::Sensors,
    router::Router,
};

/// Runs the router's tasks. Ends only with an error that an operator must see.
async fn run(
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
        error = placement_driver::run(router) => error,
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
