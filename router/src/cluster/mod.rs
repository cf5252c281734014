//! This node in its cluster: its standing, its copy of the catalog, and its knowledge of the other nodes. All other rooms
//! build on this one.
//!
//! | module | task |
//! | --- | --- |
//! | `admission` | decides whether a node without a catalog may take part |
//! | `identity`, `registration`, `generations` | the cluster of this node, its standing there, and the nodes that are lost |
//! | `system_group`, `voters` | the catalog's own replica, the members of its group, and the end of a node's removal |
//! | `local_catalog`, `local_view` | transactions on the catalog, and the catalog as this node has applied it |
//! | `write_ids` | makes retries of these transactions safe |
//! | `audit` | commits a plan together with its entry in the audit log |
//! | `administration` | the changes that administrators ask for |
//! | `enrolment` | invitations, and the keys whose certificates the cluster renews |
//! | `dates` | notes in the catalog that the wall clocks were set |
//! | `monitor` | the health of the other nodes |
//! | `calls` | questions to the routers of other nodes |
//! | `copies` | the link of a site to its centre, and the state of its copies |
//! | `engines` | the local replicas, in whichever engine has them |
//! | `wakeups` | tells the reconciler of a new view, and requests of a new replica |

pub(crate) mod administration;
pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod calls;
pub(crate) mod copies;
pub(crate) mod dates;
pub(crate) mod engines;
pub(crate) mod enrolment;
pub(crate) mod generations;
pub(crate) mod identity;
pub(crate) mod local_catalog;
pub(crate) mod local_view;
pub(crate) mod monitor;
pub(crate) mod registration;
pub(crate) mod system_group;
pub(crate) mod voters;
pub(crate) mod wakeups;
mod write_ids;

use std::{fmt::Display, sync::Arc, time::Duration};

use duet_engine_eventual::Handle as Eventual;
use duet_engine_strong::Handle as Strong;
use duet_gate::Gate;
use duet_proto::Error;
use duet_store::{Committer, NodeClock};
use tokio::sync::mpsc;

use self::{
    admission::PeerLink,
    calls::{Asked, Calls},
    copies::{Copies, SiteCopy},
    generations::Generations,
    identity::StoredFounding,
    local_catalog::LocalCatalog,
    monitor::Monitor,
    registration::Registration,
    wakeups::Wakeups,
};
use crate::{Config, Planted, catalog::View, metrics::Counters, upgrade::barrier::Barrier};

/// The pause before a task looks again at something unfinished.
pub(crate) const SOON: Duration = Duration::from_millis(100);
/// The same if another node has the next step.
pub(crate) const LATER: Duration = Duration::from_secs(1);
/// Time limit for a transaction on the catalog. Afterwards it is planned again.
pub(crate) const PLAN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a node campaigns for the leadership of a namespace that it should lead first.
pub(crate) const CAMPAIGNS: u32 = 20;

/// The state of this room.
pub(crate) struct Cluster {
    // The node lends these.
    pub(crate) config: Config,
    pub(crate) strong: Strong,
    pub(crate) eventual: Eventual,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) committer: Committer,

    pub(crate) catalog: Arc<LocalCatalog>,
    founding: StoredFounding,
    pub(crate) registration: Registration,
    pub(crate) barrier: Barrier,
    pub(crate) generations: Arc<Generations>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) calls: Calls,
    pub(crate) copies: Copies,
    pub(crate) wakeups: Arc<Wakeups>,
    pub(crate) metrics: Counters,
}

impl Cluster {
    /// Returns the room, and the questions that this node must answer.
    pub(crate) fn new(
        config: Config,
        strong: Strong,
        eventual: Eventual,
        clock: Arc<NodeClock>,
        committer: Committer,
        link: &PeerLink,
    ) -> (Arc<Cluster>, mpsc::Receiver<Asked>) {
        let monitor = Arc::new(Monitor::default());
        let generations = Arc::new(Generations::new(&config, monitor.clone()));
        let wakeups = Arc::new(Wakeups::default());
        let (calls, questions) = Calls::new(config.me, &link.out);
        let cluster = Cluster {
            catalog: LocalCatalog::new(&config, &strong, &clock, &committer, &generations, &wakeups),
            founding: StoredFounding::new(&config.start),
            registration: Registration::new(config.start.level),
            barrier: Barrier::default(),
            generations,
            monitor,
            calls,
            copies: Copies::default(),
            wakeups,
            metrics: Counters::default(),
            config,
            strong,
            eventual,
            clock,
            committer,
        };
        (Arc::new(cluster), questions)
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.catalog.view.load()
    }

    /// Returns the copy with a name, if this node is a site.
    pub(crate) fn copy(&self, name: &duet_proto::NamespaceName) -> Option<Arc<SiteCopy>> {
        self.config.uplink.as_ref().and_then(|_| self.copies.get(name))
    }

    /// The same by the local id.
    pub(crate) fn copy_by_id(&self, id: duet_proto::NamespaceId) -> Option<Arc<SiteCopy>> {
        self.config.uplink.as_ref().and_then(|_| self.copies.get(self.view().by_id.get(&id)?))
    }

    pub(crate) fn gate(&self) -> &Arc<Gate> {
        &self.catalog.gate
    }

    /// Returns the error with which the router ends when an engine or the store has failed.
    pub(crate) fn fatal(&self, error: &impl Display) -> Error {
        Error::Internal { node: self.config.me, why: error.to_string() }
    }

    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        self.config.has_planted(bug)
    }
}
