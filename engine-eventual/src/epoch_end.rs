//! The steps by which the router ends an epoch (rule 9), and the late writes that outlive it.
//!
//! The effects of each function are durable when it returns. Each one can be called again, also
//! after a crash in the middle: work that is done is not repeated.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{Epoch, EpochId, LateState, LateWrite, NamespaceId, NodeId, Record, Stamp};
use duet_store::{Batch, StoreError};

use crate::{
    EventualReplicaError, Frontier, Handle, Order,
    handle::Command,
    stash::{self, frontiers, late, waiting},
};

impl Handle {
    /// Fences a replica for an attempt to end its epoch. From then on it refuses writes with
    /// `Changing`, and it neither merges nor acknowledges data of other members. Its frontier stays
    /// the same, even across restarts, until [`Handle::converge`] or [`Handle::lift`]. Writes that
    /// wait for copies keep waiting. Reads, sessions of other members and reports continue. A later
    /// attempt replaces an earlier one and ends its sessions.
    ///
    /// # Errors
    /// `Invalid` if the replica is fenced for a later attempt. Other errors if the replica does not
    /// exist or has failed.
    pub async fn fence(&self, id: EpochId, attempt: u64) -> Result<(), EventualReplicaError> {
        self.order(id, Order::Fence { attempt }).await.map(drop)
    }

    /// Lifts the fence of an abandoned attempt or of an earlier one. The fence of a later attempt
    /// stays. The replica immediately requests the data that it has missed.
    ///
    /// # Errors
    /// If the replica does not exist or has failed.
    pub async fn lift(&self, id: EpochId, attempt: u64) -> Result<(), EventualReplicaError> {
        self.order(id, Order::Lift { attempt }).await.map(drop)
    }

    /// Begins one session with each other member of `base`, and with no other node. When all
    /// sessions have finished and their data is durable,
    /// [`Standing::converged`](crate::Standing::converged) is `attempt`. If every member of the
    /// base was fenced for the attempt before any of them began, all members then have equal
    /// frontiers and equal records.
    ///
    /// This function waits only until the sessions begin. A restart forgets them, so it must then
    /// be called again.
    ///
    /// # Errors
    /// `Invalid` unless the replica is whole, is fenced for exactly this attempt, belongs to
    /// `base`, and was given no other base in this attempt. Other errors if the replica does not
    /// exist or has failed.
    pub async fn converge(
        &self,
        id: EpochId,
        attempt: u64,
        base: BTreeSet<NodeId>,
    ) -> Result<(), EventualReplicaError> {
        self.order(id, Order::Converge { attempt, base }).await.map(drop)
    }

    /// Sets aside a fenced replica's writes of its epoch that are beyond the frontier with which
    /// the next epoch has begun, together with the replica's own frontier. This happens once per
    /// replica, so writes that were handed over since then do not come back.
    ///
    /// # Errors
    /// `Invalid` if the replica is not fenced. Other errors if it does not exist or has failed.
    pub async fn stash(&self, id: EpochId, beyond: Frontier) -> Result<(), EventualReplicaError> {
        let mut from = None;
        loop {
            let beyond = beyond.clone();
            from = self.order(id, Order::Stash { beyond, from }).await?;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Forgets every tombstone of a fenced replica. Call it only when the members of the base are
    /// known to be equal, because the replica refuses members that still converge from then on.
    ///
    /// # Errors
    /// `Invalid` if the replica is not fenced or some tombstones are damaged. Other errors if it
    /// does not exist or has failed.
    pub async fn drop_tombstones(&self, id: EpochId) -> Result<(), EventualReplicaError> {
        let mut from = None;
        loop {
            from = self.order(id, Order::DropTombstones { from }).await?;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    async fn order(&self, id: EpochId, order: Order) -> Result<Option<Stamp>, EventualReplicaError> {
        self.ask(id.namespace, |reply| Command::Order { id, order, reply }).await
    }

    /// Makes reads of a fenced replica see its records as they are now, because the next epoch is
    /// about to change them in place. This lasts until a restart. Does nothing if the replica does
    /// not exist.
    pub fn freeze(&self, id: EpochId) {
        if let Some(window) = self.board.windows().get(&id) {
            window.freeze(&*self.store);
        }
    }

    /// Removes the index and state of a replica that is fenced and whose epoch is over, or that has
    /// failed. The records, the list of tombstones and the late writes stay for the next epoch. The
    /// operation is atomic, and its cost does not depend on the amount of data. Does nothing if the
    /// replica does not exist.
    ///
    /// Writes that still wait for copies are acknowledged if the replica has converged: every
    /// member of the base has them, and the next epoch begins with them. Otherwise their outcome is
    /// unknown.
    ///
    /// # Errors
    /// `Invalid` if the replica is not fenced. Other errors if the change cannot be written.
    pub async fn retire(&self, id: EpochId) -> Result<(), EventualReplicaError> {
        self.ask(id.namespace, |reply| Command::Retire { id, reply }).await
    }

    /// Returns the waiting late writes of a namespace on this node, the oldest first. It returns at
    /// most `limit` writes and stops once their size reaches `bytes`. The stamp of each write
    /// contains its epoch.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn stashed(
        &self,
        namespace: NamespaceId,
        limit: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        waiting(&*self.store, namespace, limit, bytes)
    }

    /// Returns the number of waiting late writes of a namespace on this node, at most `limit`.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn count_stashed(&self, namespace: NamespaceId, limit: usize) -> Result<usize, StoreError> {
        stash::count(&*self.store, namespace, limit)
    }

    /// Returns the namespaces that have late writes, a history of them, or conflicts on this disk. Some of
    /// these namespaces may be deleted.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn with_stash(&self) -> Result<Vec<NamespaceId>, StoreError> {
        stash::namespaces(&*self.store)
    }

    /// Returns, for each epoch, the frontier that the replica had when its late writes were set
    /// aside. An epoch is listed even if it had no late writes. It disappears when
    /// [`Handle::unstash`] finds that none of its writes waits any more.
    ///
    /// # Errors
    /// If the frontiers cannot be read.
    pub fn stash_frontiers(&self, namespace: NamespaceId) -> Result<BTreeMap<Epoch, Frontier>, StoreError> {
        frontiers(&*self.store, namespace)
    }

    /// Records the result of late writes: `brought` into a later epoch, or refused. They stop
    /// waiting, and the latest 1,000 results per namespace are kept. Stamps without a waiting write
    /// are ignored, so `stamps` may be empty. If `over` is true, the frontiers of all epochs
    /// without waiting writes are removed.
    ///
    /// # Errors
    /// If the late writes cannot be read or the change cannot be written.
    pub async fn unstash(
        &self,
        namespace: NamespaceId,
        stamps: Vec<Stamp>,
        brought: bool,
        over: bool,
    ) -> Result<(), EventualReplicaError> {
        let _guard = self.retained_rows.lock().await;
        let state = if brought { LateState::Brought } else { LateState::Refused };
        let batch = stash::record_results(&*self.store, namespace, &stamps.into_iter().collect(), state, over)?;
        // An empty batch is submitted too, because the changes of an earlier call may not be
        // durable yet.
        Ok(self.committer.submit(batch).await?)
    }

    /// Returns the late writes of a namespace on this node, at most `limit`: first the waiting
    /// ones, the oldest first, then the results of the others, the latest first.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn late(&self, namespace: NamespaceId, limit: usize) -> Result<Vec<LateWrite>, StoreError> {
        late(&*self.store, namespace, limit)
    }

    /// Removes all data of a deleted namespace: its replicas, records and late writes, and the rows
    /// that a strong group has left beside its log. These rows must not be in use any more.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn purge(&self, namespace: NamespaceId) -> Result<(), EventualReplicaError> {
        for replica in self.replicas_of(namespace) {
            self.remove(replica.id).await?;
        }
        let _guard = self.retained_rows.lock().await;
        let mut batch = Batch::new();
        stash::purge(&mut batch, namespace);
        Ok(self.committer.submit(batch).await?)
    }
}
