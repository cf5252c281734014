//! The replicas of this node: their creation, their switches and moves, and their end.
//!
//! | module | task |
//! | --- | --- |
//! | `reconcile` | makes the local replicas match the catalog |
//! | `direct_reports` | the reports between distant members during a switch |
//! | `switch_status` | the progress of a switch, and its late writes, for operators |
//! | `fallbacks`, `fallback` | keep the data of an outdated replica until the new one is complete |
//! | `staging` | the blocks of a restore, until they become a replica |
//! | `held_locks`, `replaced` | the locks and the last writes of a namespace that has ended |

pub(crate) mod direct_reports;
pub(crate) mod fallback;
pub(crate) mod fallbacks;
pub(crate) mod held_locks;
pub(crate) mod reconcile;
mod replaced;
pub(crate) mod staging;
pub(crate) mod switch_status;

use std::sync::Arc;

use tokio::sync::Mutex;

use self::direct_reports::DirectReports;
use crate::{
    cluster::{Cluster, admission::PeerLink},
    placement::Placer,
    serve::Serving,
};

/// The state of this room.
pub(crate) struct Replicas {
    cluster: Arc<Cluster>,
    /// Learns of new and removed replicas.
    serving: Arc<Serving>,
    /// Tells which other members have a replica, before this node deletes its own.
    placer: Arc<Placer>,
    pub(crate) direct_reports: DirectReports,
    /// The turn to store a block of a restore or of a fallback copy. So the node has only one block in memory.
    block_turn: Mutex<()>,
}

impl Replicas {
    pub(crate) fn new(serving: &Arc<Serving>, placer: &Arc<Placer>, link: &PeerLink) -> Arc<Replicas> {
        Arc::new(Replicas {
            cluster: serving.cluster.clone(),
            serving: serving.clone(),
            placer: placer.clone(),
            direct_reports: DirectReports::new(serving.cluster.config.me, &link.out),
            block_turn: Mutex::default(),
        })
    }
}
