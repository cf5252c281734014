//! The ways to save data, and to get it back after a loss.
//!
//! | module | task |
//! | --- | --- |
//! | `snapshots` | the requests of `duet snapshot` |
//! | `captures` | keeps a replica as of one moment, while a client saves it |
//! | `export` | turns a stored replica into the blocks of a snapshot |
//! | `dump` | writes a snapshot from the disk of a stopped node |
//! | `recovery` | continues without lost nodes |

mod captures;
pub(crate) mod dump;
pub(crate) mod export;
pub(crate) mod recovery;
pub(crate) mod snapshots;

use std::sync::Arc;

use self::captures::Captures;
use crate::{cluster::Cluster, replicas::Replicas, serve::Serving};

/// The state of this room.
pub(crate) struct Rescue {
    cluster: Arc<Cluster>,
    /// Lets a replica catch up before it is saved.
    serving: Arc<Serving>,
    /// Takes the blocks of a restore.
    replicas: Arc<Replicas>,
    captures: Captures,
}

impl Rescue {
    pub(crate) fn new(serving: &Arc<Serving>, replicas: &Arc<Replicas>) -> Arc<Rescue> {
        Arc::new(Rescue {
            cluster: serving.cluster.clone(),
            serving: serving.clone(),
            replicas: replicas.clone(),
            captures: Captures::default(),
        })
    }
}
