//! The parts of a running router. Each part owns its state, and has its methods in its own module.

use std::sync::Arc;

use duet_engine_eventual::Handle as Eventual;
use duet_engine_strong::Handle as Strong;
use duet_gate::Gate;
use duet_proto::Error;
use duet_store::{Committer, NodeClock};

use super::{
    Config, PeerLink, calls::Calls, captures::Captures, conflicts::ConflictLists, direct_reports::DirectReports,
    freshness::Trackers, generations::Generations, identity::StoredFounding, local_catalog::LocalCatalog,
    metrics::Counters, monitor::Monitor, new_members::NewMembers, outbox::Outboxes, reconcile::EngineError,
    registration::Registration, reservations::QuotaReservations, staging::BlockTurn, storage::Meters,
    survey::SurveyedSizes, timestamps::Timestamps, upgrade::barrier::Barrier, wakeups::Wakeups,
};
use crate::{Planted, catalog::View};

pub(crate) struct RouterState {
    // The node lends these.
    pub(crate) config: Config,
    pub(crate) strong: Strong,
    pub(crate) eventual: Eventual,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) committer: Committer,

    // This node in its cluster.
    pub(super) catalog: Arc<LocalCatalog>,
    pub(super) founding: StoredFounding,
    pub(super) registration: Registration,
    pub(super) barrier: Barrier,
    pub(super) generations: Arc<Generations>,
    pub(super) monitor: Arc<Monitor>,
    pub(super) calls: Calls,
    pub(super) metrics: Counters,

    pub(super) requests: RequestState,
    pub(super) outboxes: Outboxes,
    pub(super) replicas: ReplicaState,
}

/// The state that the requests of clients need.
pub(super) struct RequestState {
    pub(super) reservations: QuotaReservations,
    pub(super) meters: Meters,
    pub(super) freshness: Trackers,
    pub(super) new_members: NewMembers,
    pub(super) conflicts: ConflictLists,
    pub(super) timestamps: Timestamps,
}

/// The state with which replicas are created, switched, moved and saved.
pub(super) struct ReplicaState {
    pub(super) wakeups: Arc<Wakeups>,
    pub(super) direct_reports: DirectReports,
    pub(super) surveyed_sizes: SurveyedSizes,
    pub(super) captures: Captures,
    /// The states that exports read.
    pub(super) held_states: super::held_states::HeldStates,
    pub(super) block_turn: BlockTurn,
}

impl RouterState {
    pub(super) fn new(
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

    pub(super) fn gate(&self) -> &Arc<Gate> {
        &self.catalog.gate
    }

    /// Returns the error with which the router ends when an engine has failed.
    pub(super) fn fatal(&self, error: &EngineError) -> Error {
        Error::Internal { node: self.config.me, why: error.to_string() }
    }

    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        self.config.has_planted(bug)
    }
}
