//! How replicas are opened, created, removed and stopped after a failure.

use std::sync::Arc;

use duet_proto::{EpochId, NamespaceName};
use duet_store::{Batch, StoreError};
use tokio::time::Instant;

use super::{
    Driver, LocalReplica, PersistedChange, PersistedPart, ReplicaState, Running, Window, reply_all,
    rows::{self, Listed},
};
use crate::{EventualReplicaError, EventualReplicaSpec, Replica, handle::Reply};

impl Driver {
    /// Opens the listed replicas that belong to this driver, unless they are open.
    pub(super) fn open_all(&mut self, listed: &[Listed], now: Instant) -> Result<(), StoreError> {
        let share = self.share;
        for (id, name) in listed.iter().filter(|(id, _)| share.holds(Some(id.namespace))).cloned() {
            if self.replicas.contains_key(&id) {
                continue;
            }
            let config = self.config.replica.clone();
            let opened = match &name {
                Ok(_) => Replica::open(config, id.namespace, id.epoch, &*self.store),
                Err(error) => Err(error.clone()),
            };
            let replica = opened.and_then(|replica| {
                replica.ok_or_else(|| StoreError::corrupt(format!("the state of replica {id} is missing")))
            });
            let name = name.or_else(|_| NamespaceName::new(format!("unreadable-{}", id.namespace)));
            let name = name.map_err(|error| StoreError::corrupt(error.to_string()))?;
            self.serial += 1;
            let state = match replica {
                Ok(replica) => {
                    let place = replica.place();
                    let started = self.start_replica(id, &name, replica, now);
                    if let Some(place) = place {
                        self.config.feeds.of(id.namespace).begin(place);
                    }
                    started
                }
                Err(error) => {
                    tracing::error!(space = %id, %error, "cannot open a replica");
                    self.publish_window(id, Window::new(id, name.clone(), Err(error.to_string())));
                    self.metrics.failed += 1;
                    ReplicaState::Failed(error.to_string())
                }
            };
            self.replicas.insert(id, LocalReplica { name, serial: self.serial, state });
        }
        self.peers.changed();
        Ok(())
    }

    /// Puts a replica with durable state into service, and schedules its first step immediately.
    fn start_replica(
        &mut self,
        id: EpochId,
        name: &NamespaceName,
        mut replica: Replica,
        now: Instant,
    ) -> ReplicaState {
        self.clock.note_reached(replica.time_ms());
        replica.set_silent(&self.peers.silent);
        let window = self.publish_window(id, Window::new(id, name.clone(), Ok(&replica)));
        self.wakes.insert((now, id));
        ReplicaState::Running(Box::new(Running::new(replica, window, self.config.feeds.of(id.namespace), now)))
    }

    fn publish_window(&self, id: EpochId, window: Window) -> Arc<Window> {
        let window = Arc::new(window);
        self.board.windows().insert(id, window.clone());
        window
    }

    pub(super) fn create(&mut self, spec: EventualReplicaSpec, reply: Reply<()>) {
        if !self.shutdown_replies.is_empty() {
            let _ = reply.send(Err(EventualReplicaError::Stopped));
            return;
        }
        let id = spec.id();
        if self.removing.keys().any(|other| other.namespace == id.namespace) {
            let why = "an earlier replica is being removed".to_owned();
            let _ = reply.send(Err(EventualReplicaError::Busy { why }));
            return;
        }
        match self.replicas.iter_mut().find(|(other, _)| other.namespace == id.namespace) {
            None => self.create_new(spec, reply),
            Some((found, _)) if *found != id => {
                let why = format!("this node already has a replica of {found}");
                let _ = reply.send(Err(EventualReplicaError::Invalid { why }));
            }
            Some((_, LocalReplica { state: ReplicaState::Creating(_, replies), .. })) => replies.push(reply),
            Some((_, LocalReplica { state: ReplicaState::Running(_), .. })) => {
                let _ = reply.send(Ok(()));
            }
            Some((_, LocalReplica { state: ReplicaState::Failed(why), .. })) => {
                let _ = reply.send(Err(EventualReplicaError::Failed { why: why.clone() }));
            }
        }
    }

    fn create_new(&mut self, spec: EventualReplicaSpec, reply: Reply<()>) {
        let id = spec.id();
        let EventualReplicaSpec { name, start, members, base, .. } = spec;
        let config = self.config.replica.clone();
        match Replica::create(config, id.namespace, id.epoch, start, members, base) {
            Ok((replica, state)) => {
                let mut batch = Batch::new();
                rows::put(&mut batch, id, &name);
                batch.append(state);
                self.serial += 1;
                let state = ReplicaState::Creating(Box::new(replica), vec![reply]);
                self.replicas.insert(id, LocalReplica { name, serial: self.serial, state });
                self.submit(batch, vec![PersistedPart { id, serial: self.serial, change: PersistedChange::Created }]);
            }
            Err(error) => {
                let _ = reply.send(Err(error.into()));
            }
        }
    }

    pub(super) fn created(&mut self, id: EpochId, now: Instant) {
        let Some(LocalReplica { name, serial, state: ReplicaState::Creating(replica, replies) }) =
            self.replicas.remove(&id)
        else {
            return;
        };
        let state = self.start_replica(id, &name, *replica, now);
        self.replicas.insert(id, LocalReplica { name, serial, state });
        self.peers.changed();
        reply_all(replies, &Ok(()));
    }

    pub(super) fn remove(&mut self, id: EpochId, reply: Reply<()>) {
        self.remove_rows(id, reply, rows::destroy);
    }

    /// Removes a replica whose records belong to the next epoch.
    pub(super) fn retire(&mut self, id: EpochId, reply: Reply<()>) {
        let goes_on = match self.replicas.get(&id).map(|local| &local.state) {
            Some(ReplicaState::Running(running)) => running.replica.status().fence.is_none(),
            Some(ReplicaState::Creating(..)) => true,
            Some(ReplicaState::Failed(_)) | None => false,
        };
        if goes_on {
            let why = format!("the replica {id} still accepts writes");
            let _ = reply.send(Err(EventualReplicaError::Invalid { why }));
            return;
        }
        if let Some(LocalReplica { state: ReplicaState::Running(running), .. }) = self.replicas.get_mut(&id) {
            for (ticket, answer) in running.replica.acknowledge_all() {
                running.answer(ticket, Ok(answer), Instant::now());
            }
        }
        self.remove_rows(id, reply, rows::retire);
    }

    fn remove_rows(&mut self, id: EpochId, reply: Reply<()>, rows: fn(&mut Batch, EpochId)) {
        if let Some(replies) = self.removing.get_mut(&id) {
            replies.push(reply);
            return;
        }
        let Some(local) = self.replicas.remove(&id) else {
            let _ = reply.send(Ok(()));
            return;
        };
        let why = "the replica is being removed";
        match local.state {
            ReplicaState::Running(mut running) => {
                self.wakes.remove(&(running.wake, id));
                running.stop(self.config.replica.node, why, &EventualReplicaError::Unknown(id));
            }
            ReplicaState::Creating(_, replies) => reply_all(replies, &Err(EventualReplicaError::Unknown(id))),
            ReplicaState::Failed(_) => self.metrics.failed -= 1,
        }
        self.board.windows().remove(&id);
        self.ready.remove(&id);
        self.peers.changed();
        self.removing.insert(id, vec![reply]);
        // If a step is being written, this batch follows it, because the committer keeps the order.
        let mut batch = Batch::new();
        rows(&mut batch, id);
        self.submit(batch, vec![PersistedPart { id, serial: local.serial, change: PersistedChange::Removed }]);
    }

    pub(super) fn removed(&mut self, id: EpochId) {
        reply_all(self.removing.remove(&id).unwrap_or_default(), &Ok(()));
    }

    /// Stops one replica after a failure. The other replicas continue.
    pub(super) fn fail(&mut self, id: EpochId, error: &StoreError) {
        tracing::error!(space = %id, %error, "a replica has failed");
        let Some(local) = self.replicas.get_mut(&id) else { return };
        let why = error.to_string();
        let state = std::mem::replace(&mut local.state, ReplicaState::Failed(why.clone()));
        self.metrics.failed += 1;
        if let ReplicaState::Running(mut running) = state {
            self.wakes.remove(&(running.wake, id));
            running.stop(self.config.replica.node, &why, &EventualReplicaError::Failed { why: why.clone() });
        }
    }
}
