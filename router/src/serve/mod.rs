//! The requests of clients. Each takes four steps, and a new rule belongs into one of them:
//!
//! ```text
//!   locate ─────────► admit ───────────► wait ─────────────► run
//!   which namespace,  may it run here,   for the writes      within the quotas: in the
//!   is it here?       in this epoch?     that it must see    engine, or from the store
//!      ▲                                                        │
//!      └──────── dispatch: held during a switch ◄── Changing ───┘
//! ```
//!
//! | step | its helpers | task |
//! | --- | --- | --- |
//! | before | `outbox` | deferred writes |
//! | | `sites` | the pages of a site's copy, and the replays of its outbox |
//! | | `held_states` | the pages of an export, as of one moment |
//! | | `throttling` | slows the writers down if a disk or a replica is behind |
//! | `admit` | `epoch_check` | requests and tokens of other epochs |
//! | `wait` | `new_members`, `lost_writes` | the first reads of a new member, and the writes of a departed one |
//! | | `sessions`, `read_quorum` | the writes that a session or a quorum has seen |
//! | `run` | `reservations`, `storage` | the quotas of keys, bytes and disk space |
//! | | `freshness` | reads that choose their freshness |
//! | | `watch`, `past`, `store_wait` | changes, and reads as of a revision |
//! | | `conflicts` | the lists of conflicts |
//!
//! `timestamps` serves numbers that rise across the cluster, and needs no namespace.

mod admit;
pub(crate) mod conflicts;
pub(crate) mod dispatch;
mod epoch_check;
pub(crate) mod freshness;
pub(crate) mod held_states;
mod locate;
mod lost_writes;
mod new_members;
pub(crate) mod outbox;
mod past;
mod read_quorum;
mod reservations;
mod run;
mod sessions;
pub(crate) mod sites;
pub(crate) mod storage;
mod store_wait;
mod throttling;
pub(crate) mod timestamps;
mod wait;
pub(crate) mod watch;

use std::sync::Arc;

use duet_proto::{EpochId, Error, NamespaceId, NamespaceName};

use self::{
    conflicts::ConflictLists, freshness::Trackers, held_states::HeldStates, new_members::NewMembers,
    outbox::Outboxes, reservations::QuotaReservations, storage::Meters, timestamps::Timestamps,
};
use crate::cluster::Cluster;

/// The state of this room. Other rooms reach it only through its functions.
pub(crate) struct Serving {
    pub(crate) cluster: Arc<Cluster>,
    outboxes: Outboxes,
    held_states: HeldStates,
    new_members: NewMembers,
    reservations: QuotaReservations,
    meters: Meters,
    freshness: Trackers,
    conflicts: ConflictLists,
    timestamps: Timestamps,
    site_replays: sites::Running,
}

impl Serving {
    pub(crate) fn new(cluster: &Arc<Cluster>, timestamps: Timestamps) -> Arc<Serving> {
        Arc::new(Serving {
            cluster: cluster.clone(),
            outboxes: Outboxes::default(),
            held_states: HeldStates::default(),
            new_members: NewMembers::default(),
            reservations: QuotaReservations::default(),
            meters: Meters::default(),
            freshness: Trackers::default(),
            conflicts: ConflictLists::default(),
            timestamps,
            site_replays: sites::Running::default(),
        })
    }

    /// Reads the deferred writes on the disk. This must precede the first request, which could overtake them.
    pub(crate) fn load_outboxes(&self) -> Result<(), Error> {
        self.outboxes
            .load(&**self.cluster.strong.store(), &self.cluster.clock)
            .map_err(|error| error.at(self.cluster.config.me))
    }

    /// Returns the number of deferred writes that wait.
    pub(crate) fn deferred_writes(&self, name: &NamespaceName) -> u64 {
        self.outboxes.waiting(name)
    }

    /// Notes that a replica begins without the writes of the other members, so that its first reads wait for them.
    pub(crate) fn note_new_member(&self, id: EpochId) {
        self.new_members.note(id);
    }

    /// Notes that the store has new conflicts of a namespace.
    pub(crate) fn expect_conflicts(&self, id: NamespaceId) {
        self.conflicts.expect(id);
    }

    /// Returns the number of listed conflicts.
    pub(crate) fn conflict_count(&self, id: NamespaceId) -> u64 {
        self.conflicts.count(id)
    }

    /// Ends the held states whose readers have gone.
    pub(crate) fn drop_idle_states(&self) {
        self.held_states.drop_idle();
    }

    /// Forgets a namespace whose replicas have left this node.
    pub(crate) fn forget(&self, id: NamespaceId) {
        self.meters.forget(id);
        self.freshness.forget(id);
        self.new_members.forget(id);
    }
}
