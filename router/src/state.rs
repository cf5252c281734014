//! The parts of a running router. Each part owns its state, and has its methods in its own module.

use std::sync::Arc;

use duet_engine_eventual::Handle as Eventual;
use duet_engine_strong::Handle as Strong;
use duet_gate::Gate;
use duet_proto::Error;
use duet_store::{Committer, NodeClock};

use crate::{
    Planted,
    catalog::View,
    cluster::{
        admission::PeerLink, calls::Calls, generations::Generations, identity::StoredFounding,
        local_catalog::LocalCatalog, monitor::Monitor, registration::Registration, wakeups::Wakeups,
    },
    config::Config,
    metrics::Counters,
    placement::survey::SurveyedSizes,
    replicas::{direct_reports::DirectReports, reconcile::EngineError, staging::BlockTurn},
    rescue::captures::Captures,
    serve::{
        conflicts::ConflictLists, freshness::Trackers, new_members::NewMembers, outbox::Outboxes,
        reservations::QuotaReservations, storage::Meters, timestamps::Timestamps,
    },
    upgrade::barrier::Barrier,
};

pub(crate) struct RouterState {
    // The node lends these.
    pub(crate) config: Config,
    pub(crate) strong: Strong,
    pub(crate) eventual: Eventual,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) committer: Committer,

    // This node in its cluster.
    pub(crate) catalog: Arc<LocalCatalog>,
    pub(crate) founding: StoredFounding,
    pub(crate) registration: Registration,
    pub(crate) barrier: Barrier,
    pub(crate) generations: Arc<Generations>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) calls: Calls,
    pub(crate) metrics: Counters,

    pub(crate) requests: RequestState,
    pub(crate) outboxes: Outboxes,
    pub(crate) replicas: ReplicaState,
}

/// The state that the requests of clients need.
pub(crate) struct RequestState {
    pub(crate) reservations: QuotaReservations,
    pub(crate) meters: Meters,
    pub(crate) freshness: Trackers,
    pub(crate) new_members: NewMembers,
    pub(crate) conflicts: ConflictLists,
    pub(crate) timestamps: Timestamps,
}

/// The state with which replicas are created, switched, moved and saved.
pub(crate) struct ReplicaState {
    pub(crate) wakeups: Arc<Wakeups>,
    pub(crate) direct_reports: DirectReports,
    pub(crate) surveyed_sizes: SurveyedSizes,
    pub(crate) captures: Captures,
    /// The states that exports read.
    pub(crate) held_states: crate::serve::held_states::HeldStates,
    pub(crate) block_turn: BlockTurn,
}

impl RouterState {
    pub(crate) fn new(
        config: Config,
        strong: Strong,
        eventual: Eventual,
        clock: Arc<NodeClock>,
        committer: Committer,
        link: &PeerLink,
        timestamps: Timestamps,
    ) -> RouterState {
        let monitor = Arc::new(Monitor::default());
        let generations = Arc::new(Generations::new(&config, monitor.clone()));
        let wakeups = Arc::new(Wakeups::default());
        RouterState {
            catalog: LocalCatalog::new(&config, &strong, &clock, &committer, &generations, &wakeups),
            founding: StoredFounding::new(&config.start),
            registration: Registration::new(config.start.level),
            barrier: Barrier::default(),
            generations,
            monitor,
            calls: Calls::new(&link.out),
            metrics: Counters::default(),
            outboxes: Outboxes::default(),
            requests: RequestState {
                reservations: QuotaReservations::default(),
                meters: Meters::default(),
                freshness: Trackers::default(),
                new_members: NewMembers::default(),
                conflicts: ConflictLists::default(),
                timestamps,
            },
            replicas: ReplicaState {
                wakeups,
                direct_reports: DirectReports::new(config.me, &link.out),
                surveyed_sizes: SurveyedSizes::default(),
                captures: Captures::default(),
                held_states: Default::default(),
                block_turn: BlockTurn::default(),
            },
            config,
            strong,
            eventual,
            clock,
            committer,
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.catalog.view.load()
    }

    pub(crate) fn gate(&self) -> &Arc<Gate> {
        &self.catalog.gate
    }

    /// Returns the error with which the router ends when an engine has failed.
    pub(crate) fn fatal(&self, error: &EngineError) -> Error {
        Error::Internal { node: self.config.me, why: error.to_string() }
    }

    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        self.config.has_planted(bug)
    }
}
