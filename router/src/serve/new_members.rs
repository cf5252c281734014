//! The first reads of a new eventual member.
//!
//! A first copy may end seconds behind the writers, and a node ignores pushes until then. Meanwhile it refuses all requests, so
//! no other node can wait for it, as the event of an etcd watch does. A read that moves to the new member would go back in time.
//!
//! So the member first asks the other replicas for their frontiers, and waits until it has reached them. It does that only once.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use duet_proto::{Consistency, EpochId, Error, NamespaceId, NamespaceName, NodeId, Op, Stage, Token};
use duet_store::stages;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout_at},
};

use super::Serving;
use crate::{
    Planted,
    catalog::NamespaceRecord,
    cluster::{
        Cluster,
        calls::{self, Question, Reply},
        engines, monitor,
    },
};

/// The time that replicas nearby get. After that, the member serves the data that it has.
const PATIENCE: Duration = Duration::from_secs(1);

/// The replicas on this node that must catch up before their next read.
#[derive(Default)]
pub(super) struct NewMembers(Mutex<BTreeMap<NamespaceId, Arc<CatchUp>>>);

/// One catch-up. All waiting reads share it.
pub(super) struct CatchUp {
    id: EpochId,
    /// The end of the patience. The first read sets it.
    until: OnceLock<Instant>,
    done: OnceCell<()>,
}

impl NewMembers {
    /// Notes that a replica refuses reads now.
    pub(super) fn note(&self, id: EpochId) {
        self.0.lock().insert(id.namespace, Arc::new(CatchUp { id, until: OnceLock::new(), done: OnceCell::new() }));
    }

    /// Forgets a replica that was removed.
    pub(super) fn forget(&self, id: NamespaceId) {
        self.0.lock().remove(&id);
    }

    /// Returns the catch-up for which an operation must wait. An empty batch reads no data, and only waits for its own token.
    pub(super) fn awaited_by(&self, id: EpochId, op: &Op) -> Option<Arc<CatchUp>> {
        let catch_up = self.0.lock().get(&id.namespace).filter(|catch_up| catch_up.id == id)?.clone();
        let is_empty = matches!(op, Op::Batch { actions } if actions.is_empty());
        (!op.is_write() && !is_empty).then_some(catch_up)
    }
}

impl CatchUp {
    /// Waits until the replica has the writes that the other replicas had at its first read, or the patience has ended.
    pub(super) async fn wait(
        self: Arc<CatchUp>,
        serving: &Serving,
        name: &NamespaceName,
        record: &NamespaceRecord,
        deadline: Instant,
    ) -> Result<(), Error> {
        let unavailable = |why: &str| Error::Unavailable { node: serving.cluster.config.me, why: why.into() };
        if serving.cluster.has_planted(Planted::NewMembersReadAtOnce) {
            return Ok(());
        }
        if serving.cluster.eventual.replica(self.id).is_some_and(|replica| !replica.whole && replica.failed.is_none())
        {
            return Err(unavailable("it is still receiving its first copy of the data"));
        }

        let until = *self.until.get_or_init(|| Instant::now() + PATIENCE + serving.cluster.catalog.margin() * 2);
        let catch_up = async || {
            let away = monitor::away(&serving.cluster, &serving.cluster.view());
            let is_asked = |node: &NodeId| *node != serving.cluster.config.me && !away.contains(node);
            let asked = Vec::from_iter(record.involved().into_iter().filter(is_asked));
            join_all(asked.into_iter().map(|node| reach(&serving.cluster, name, record, node, until))).await;
        };
        let _stage = stages::enter(Stage::Replicas);
        if timeout_at(deadline, self.done.get_or_init(catch_up)).await.is_err() {
            return Err(unavailable("it is a new member, and is fetching the latest writes"));
        }

        // The node may have left the members again meanwhile.
        serving.new_members.0.lock().retain(|_, catch_up| !Arc::ptr_eq(catch_up, &self));
        Ok(())
    }
}

/// Waits until the local replica has the present writes of another one, at most until a time.
async fn reach(cluster: &Cluster, name: &NamespaceName, record: &NamespaceRecord, node: NodeId, until: Instant) {
    let reply = calls::ask(cluster, node, Question::Frontier(record.id, record.epoch), until).await;
    let Some(Reply::Frontier(frontier)) = reply else { return };
    let seen = frontier.iter().filter(|(origin, _)| !record.has_departed(*origin)).collect();
    let token = Token { epoch: record.epoch, seen };
    if let Err(error) = engines::await_seen(cluster, record, name, Some(token), Consistency::Local, until).await {
        tracing::debug!(namespace = %name, %node, %error, "a new member serves reads before it has caught up");
    }
}
