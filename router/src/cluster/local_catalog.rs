//! This node's access to the catalog: it commits transactions, and keeps the view and its followers up to date.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use duet_engine_strong::Handle as Strong;
use duet_gate::{Gate, Refresh};
use duet_proto::{
    Answer, DataRequest, Epoch, Error, Level, NamespaceId, NamespaceName, NodeId, Op, Outcome, Requester, WriteId,
    planted_bug,
};
use duet_store::{Committer, NodeClock};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::{Instant, sleep},
};

use super::{generations::Generations, local_view::LocalView, wakeups::Wakeups, write_ids::WriteIds};
use crate::{
    Planted,
    catalog::{Key, View},
    config::Config,
};

/// Pause before a write of unknown outcome is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct LocalCatalog {
    pub(crate) view: LocalView,
    config: Config,
    strong: Strong,
    write_ids: WriteIds,
    /// Held during a change. Two changes from one node would only make each other's compares fail.
    changing: Mutex<()>,
    /// Held before that by the administrators of namespaces, so that one of the cluster waits for one of them at most.
    tenants: Mutex<()>,

    // These follow each new view.
    pub(crate) gate: Arc<Gate>,
    generations: Arc<Generations>,
    wakeups: Arc<Wakeups>,
}

impl LocalCatalog {
    pub(crate) fn new(
        config: &Config,
        strong: &Strong,
        clock: &Arc<NodeClock>,
        committer: &Committer,
        generations: &Arc<Generations>,
        wakeups: &Arc<Wakeups>,
    ) -> Arc<LocalCatalog> {
        Arc::new_cyclic(|catalog| LocalCatalog {
            view: LocalView::default(),
            config: config.clone(),
            strong: strong.clone(),
            write_ids: WriteIds::new(config.me, config.start.boot),
            changing: Mutex::default(),
            tenants: Mutex::default(),
            gate: new_gate(config, clock.clone(), committer, catalog.clone()),
            generations: generations.clone(),
            wakeups: wakeups.clone(),
        })
    }

    /// Waits for the turn to change the catalog.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    /// Waits for the turn of a client.
    pub(super) async fn turn_of(&self, requester: &Requester) -> (Option<MutexGuard<'_, ()>>, MutexGuard<'_, ()>) {
        let among_tenants = if requester.rules_cluster() { None } else { Some(self.tenants.lock().await) };
        (among_tenants, self.turn().await)
    }

    /// Returns the time by which a request to the catalog may take longer because nodes are distant.
    pub(crate) fn margin(&self) -> Duration {
        3 * self.config.round_trips.longest(self.view.load().nodes.keys())
    }

    pub(crate) fn node(&self) -> NodeId {
        self.config.me
    }

    /// Updates the view to the state of the catalog at the time of the call, or a later one.
    pub(crate) async fn refresh(&self, deadline: Instant) -> Result<(), Error> {
        let answer = self.call(Op::Get { key: Key::Next.encode() }, None, deadline).await?;
        self.catch_up(answer.meta.position)
    }

    /// Updates the view from the local replica of the catalog, unless it already contains
    /// `position`.
    pub(crate) fn catch_up(&self, position: u64) -> Result<(), Error> {
        let changed = self.view.update(&self.strong, position).map_err(|error| {
            let why = format!("the catalog cannot be read: {error}");
            Error::Internal { node: self.config.me, why }
        })?;
        // Also without a change: the task that has made it may not have told the gate yet.
        let view = self.view.load();
        self.gate.follow(view.clone());
        if let Some(generation) = &view.generation {
            self.generations.advance(&generation.record);
        }
        let mut level = view.cluster_level().level;
        planted_bug!(self.config, RulesOfEarlierLevel, level = Level(3));
        planted_bug!(self.config, CommandsBeforeLevel, level = self.config.build.newest);
        self.strong.set_level(level);
        if let Some(namespaces) = changed {
            self.wakeups.mark_dirty(namespaces);
        }
        Ok(())
    }

    /// Commits a transaction on the catalog exactly once, and waits until the view contains it.
    /// Returns false if a compare failed.
    ///
    /// Once a copy of the transaction may be in the log, the refusal of another copy does not prove
    /// that it had no effect:
    ///
    /// ```text
    ///   proposed, and in the logs of others ─ the leader is cut off: unknown ─ again: no quorum, not proposed
    ///   "no quorum, nothing was done" ─ the network heals: it is done
    /// ```
    pub(crate) async fn commit(&self, op: Op, deadline: Instant) -> Result<bool, Error> {
        let id = self.write_ids.begin(self.view.load().version);
        let mut unknown = None;
        loop {
            match self.call(op.clone(), Some(id.attempt), deadline).await {
                Ok(Answer { outcome: Outcome::Transaction(result), meta }) => {
                    self.catch_up(meta.position)?;
                    return Ok(result.held);
                }
                Ok(answer) => {
                    let why = format!("the catalog gave an unexpected answer to a transaction: {:?}", answer.outcome);
                    return Err(Error::Internal { node: self.config.me, why });
                }
                Err(error) => {
                    if unknown.is_none() && !matches!(error, Error::OutcomeUnknown { .. }) {
                        return Err(error);
                    }
                    let unknown = unknown.get_or_insert(error);
                    if Instant::now() + RETRY_PAUSE >= deadline {
                        return Err(unknown.clone());
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn call(&self, op: Op, attempt: Option<WriteId>, deadline: Instant) -> Result<Answer, Error> {
        let request = DataRequest { attempt, ..DataRequest::new(NamespaceName::system(), op) };
        match self.strong.call(NamespaceId::SYSTEM, Epoch::FIRST, request, deadline).await {
            Err(Error::NotHere { .. }) => {
                let why = "it is still creating its replica of the catalog".into();
                Err(Error::Unavailable { node: self.config.me, why })
            }
            answer => answer,
        }
    }
}

fn new_gate(config: &Config, clock: Arc<NodeClock>, committer: &Committer, catalog: Weak<LocalCatalog>) -> Arc<Gate> {
    let node = config.me;
    let refresh: Refresh = Box::new(move |deadline| {
        let catalog = catalog.upgrade().ok_or_else(|| Error::Unavailable { node, why: "it has stopped".into() });
        Box::pin(async move { catalog?.refresh(deadline).await })
    });
    let planted = if let Some(Planted::Gate(bug)) = config.planted { Some(bug) } else { None };
    let settings = duet_gate::Config { planted, activity: committer.activity(), ..config.gate.clone() };
    Gate::new(node, settings, Arc::new(View::default()), move || clock.now_ms(), refresh)
}
