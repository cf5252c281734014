//! The state of a running router, and its changes of the catalog.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use duet_engine_eventual::Handle as Eventual;
use duet_engine_strong::Handle as Strong;
use duet_gate::{Gate, Policy, Refresh};
use duet_proto::{
    Admin, Answer, DataRequest, Epoch, Error, Level, NamespaceId, NamespaceName, NodeId, Op, Outcome, Phase,
    Requester, Response, Try, planted_bug, recovery::Generation,
};
use duet_store::{Committer, NodeClock};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    Config, Founder, Metrics,
    calls::Calls,
    captures::Captures,
    conflicts::ConflictLists,
    direct_reports::DirectReports,
    freshness::Trackers,
    local_view::LocalView,
    monitor::{self, Monitor},
    reconcile::EngineError,
    reservations::QuotaReservations,
    storage::Meters,
    survey::SurveyedSizes,
    timestamps::TimestampRequest,
    voters,
    write_ids::WriteIds,
};
use crate::catalog::{
    Key, NodeState, View, namespace_info, phase,
    plan::{self, Goal, Plan, Started},
};

/// Pause before a write of unknown outcome is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The time in which a new cluster reaches the feature level of its build.
const FIRST_LEVELS: Duration = Duration::from_secs(3);

pub(crate) struct RouterState {
    pub(crate) config: Config,
    pub(crate) strong: Strong,
    pub(crate) eventual: Eventual,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) committer: Committer,
    pub(crate) gate: Arc<Gate>,
    pub(super) reservations: QuotaReservations,
    pub(super) meters: Meters,
    pub(super) local_view: LocalView,
    pub(super) direct_reports: DirectReports,
    /// Notified when a local replica was created or removed, or accepts writes again.
    pub(crate) replicas_changed: Notify,
    /// Notified when there is something to reconcile.
    pub(crate) work: Notify,
    /// The namespaces to reconcile.
    dirty: Mutex<BTreeSet<NamespaceId>>,
    /// Whether the catalog contains this start of the node.
    registered: watch::Sender<bool>,
    /// The cluster's feature level in the latest view.
    level: AtomicU32,
    write_ids: WriteIds,
    pub(super) metrics: Mutex<Metrics>,
    /// The feature level that every peer must support.
    pub(super) required: watch::Sender<Level>,
    pub(super) timestamp_requests: mpsc::UnboundedSender<TimestampRequest>,
    /// Held during a change of the catalog. Two changes from one node would only make each other's
    /// compares fail.
    pub(super) admin: tokio::sync::Mutex<()>,
    /// Held before that by the administrators of namespaces, so that one of the cluster waits for one of them at most.
    tenants: tokio::sync::Mutex<()>,
    pub(super) monitor: Monitor,
    pub(super) surveyed_sizes: SurveyedSizes,
    pub(super) calls: Calls,
    pub(super) conflicts: ConflictLists,
    pub(super) freshness: Trackers,
    pub(super) captures: Captures,
    /// Held while a block of a restore or of a fallback copy is stored.
    pub(super) staging: tokio::sync::Mutex<()>,
    /// Held while a generation is stored.
    pub(super) fencing: tokio::sync::Mutex<()>,
    /// The latest generation that the disk or the catalog has.
    pub(super) generation: Mutex<Generation>,
}

impl RouterState {
    pub(super) fn new(
        config: Config,
        (strong, eventual): (Strong, Eventual),
        link: &super::PeerLink,
        clock: Arc<NodeClock>,
        committer: Committer,
        timestamp_requests: mpsc::UnboundedSender<TimestampRequest>,
        me: Weak<RouterState>,
    ) -> RouterState {
        let (node, time) = (config.me, clock.clone());
        let refresh: Refresh = Box::new(move |deadline| {
            let inner = me.upgrade().ok_or_else(|| Error::Unavailable { node, why: "it has stopped".into() });
            Box::pin(async move { inner?.refresh(deadline).await })
        });
        let planted = if let Some(crate::Planted::Gate(bug)) = config.planted { Some(bug) } else { None };
        let gate = duet_gate::Config { planted, activity: committer.activity(), ..config.gate.clone() };
        RouterState {
            gate: Gate::new(node, gate, Arc::new(View::default()), move || time.now_ms(), refresh),
            reservations: QuotaReservations::default(),
            meters: Meters::default(),
            tenants: tokio::sync::Mutex::default(),
            captures: Captures::default(),
            staging: tokio::sync::Mutex::default(),
            fencing: tokio::sync::Mutex::default(),
            generation: Mutex::new(config.start.generation.clone()),
            required: watch::Sender::new(config.start.level),
            timestamp_requests,
            write_ids: WriteIds::new(config.me, config.start.boot),
            strong,
            eventual,
            clock,
            committer,
            config,
            metrics: Mutex::default(),
            local_view: LocalView::default(),
            direct_reports: DirectReports::new(node, &link.out),
            replicas_changed: Notify::new(),
            work: Notify::new(),
            dirty: Mutex::default(),
            registered: watch::Sender::new(false),
            level: AtomicU32::new(0),
            admin: tokio::sync::Mutex::default(),
            monitor: Monitor::default(),
            surveyed_sizes: SurveyedSizes::default(),
            calls: Calls::new(&link.out),
            conflicts: ConflictLists::default(),
            freshness: Trackers::default(),
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.local_view.load()
    }

    /// Returns the time by which a request to the catalog may take longer because nodes are distant.
    pub(super) fn catalog_margin(&self) -> Duration {
        3 * self.config.round_trips.longest(self.view().nodes.keys())
    }

    /// Updates the view to the state of the catalog at the time of the call, or a later one.
    pub(crate) async fn refresh(&self, deadline: Instant) -> Result<(), Error> {
        let answer = self.catalog(Op::Get { key: Key::Next.encode() }, None, deadline).await?;
        self.catch_up(answer.meta.position)
    }

    /// Updates the view from the local replica of the catalog, unless it already contains
    /// `position`.
    pub(crate) fn catch_up(&self, position: u64) -> Result<(), Error> {
        let changed = self.local_view.update(&self.strong, position).map_err(|error| {
            let why = format!("the catalog cannot be read: {error}");
            Error::Internal { node: self.config.me, why }
        })?;
        // Also without a change: the task that has made it may not have told the gate yet.
        let view = self.view();
        self.gate.follow(view.clone());
        view.generation.iter().for_each(|generation| self.advance_generation(&generation.record));
        let mut rules = view.cluster_level().level;
        planted_bug!(self, RulesOfEarlierLevel, rules = Level::TYPES);
        self.strong.set_level(rules);
        if let Some(mut namespaces) = changed {
            // Some features of replicas depend on the level.
            let level = view.cluster_level().level.0;
            if self.level.swap(level, Ordering::Relaxed) != level {
                namespaces.extend(view.by_id.keys().copied());
            }
            self.mark_dirty(namespaces);
        }
        Ok(())
    }

    /// Plans a change and executes it. If the view was behind, plans again. `id` is the only namespace that it may change.
    pub(super) async fn change(
        &self,
        requester: &Requester,
        admin: &Admin,
        mut id: Option<NamespaceId>,
        deadline: Instant,
    ) -> Result<Goal, Error> {
        planted_bug!(self, ChangesByName, id = None);
        self.await_own_work(admin, deadline).await;
        let turn = async {
            let tenant = if requester.rules_cluster() { None } else { Some(self.tenants.lock().await) };
            (tenant, self.admin.lock().await)
        };
        let _turn = timeout_at(deadline, turn).await.map_err(|_| Error::Overloaded {
            why: "too many changes of the catalog are waiting; try again later".into(),
        })?;
        // A refusal, or a plan without changes, counts only if the view is at least as new as the
        // request.
        let mut fresh = false;
        loop {
            let view = self.view();
            let mut planned = match admin.namespace() {
                Some(name) if id.is_some() && view.id(name) != id => {
                    Err(Error::NamespaceNotFound { name: name.clone() })
                }
                _ => plan::plan(&view, admin, self.clock.now_ms(), &monitor::away(self, &view)),
            };
            if let Admin::RemoveNode { node } = admin {
                planted_bug!(self, RemovedWithVote, planned = plan::nodes::remove(&view, *node));
            }
            match planned {
                Ok(plan) => {
                    let done = match self.audited(&plan, Some((requester, admin))) {
                        Some(op) => self.commit(op, deadline).await?,
                        None => fresh,
                    };
                    if done && plan.goal != Goal::Again {
                        return Ok(plan.goal);
                    }
                }
                Err(error) if fresh => return Err(error),
                Err(_) => {}
            }
            self.refresh(deadline).await?;
            fresh = true;
        }
    }

    /// Lets a request wait for work that the cluster does by itself, for at most half of its time.
    async fn await_own_work(&self, admin: &Admin, deadline: Instant) {
        let (now, half) = (Instant::now(), deadline.saturating_duration_since(Instant::now()) / 2);
        match admin {
            // Otherwise the first namespace of a new cluster could have fixed members, and ignore zones.
            Admin::CreateNamespace { members, .. }
                if members.is_empty() && self.config.build.supports(Level::PLACEMENT) =>
            {
                let is_settled = |view: &View| {
                    view.namespaces.len() > 1
                        || view.cluster_level().held
                        || view.cluster_level().level >= Level::PLACEMENT
                };
                self.local_view.until(now + half.min(FIRST_LEVELS + 10 * self.catalog_margin()), is_settled).await;
            }
            Admin::SwitchMode { name, .. } => {
                let is_moved = |view: &View| {
                    let Some(entry) = view.namespace(name) else { return false };
                    view.settings_of(entry.record.id).automatic && phase(&entry.record) == Phase::Moving
                };
                self.local_view.until(now + half, |view| !is_moved(view)).await;
            }
            _ => {}
        }
    }

    /// Executes a plan of the reconciler. Returns false if the view was behind.
    pub(crate) async fn execute(&self, plan: &Plan, deadline: Instant) -> Result<bool, Error> {
        match self.audited(plan, None) {
            Some(op) => self.commit(op, deadline).await,
            None => Ok(true),
        }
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
    pub(super) async fn commit(&self, op: Op, deadline: Instant) -> Result<bool, Error> {
        let id = self.write_ids.begin(self.view().version);
        let mut unknown = None;
        loop {
            match self.catalog(op.clone(), Some(id.attempt), deadline).await {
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

    async fn catalog(&self, op: Op, attempt: Option<Try>, deadline: Instant) -> Result<Answer, Error> {
        let request = DataRequest { attempt, ..DataRequest::new(NamespaceName::system(), op) };
        match self.strong.call(NamespaceId::SYSTEM, Epoch::FIRST, request, deadline).await {
            Err(Error::NotHere { .. }) => {
                let why = "it is still creating its replica of the catalog".into();
                Err(Error::Unavailable { node: self.config.me, why })
            }
            answer => answer,
        }
    }

    /// Waits for the goal of a change and returns the answer.
    pub(super) async fn await_goal(&self, goal: Goal, deadline: Instant) -> Result<Response, Error> {
        let view = self.local_view.load();
        match goal {
            Goal::Done | Goal::Again => Ok(Response::Done),
            Goal::Level => Ok(Response::Upgrade(Box::new(plan::level::info(&view)))),
            Goal::History(id) => Ok(Response::History(view.settings_of(id).retention)),
            Goal::Policy(id) => Ok(Response::Policy(Box::new(view.namespace_policy(id)))),
            Goal::Settings(name) => {
                let Some(id) = view.id(&name) else { return Err(Error::NamespaceNotFound { name }) };
                Ok(Response::Settings(view.settings_of(id).clone().into(), view.safeguards_of(&name)))
            }
            Goal::DefaultQuotas => Ok(Response::DefaultQuotas(view.defaults().to_vec())),
            Goal::Safeguards(name) => Ok(Response::Safeguards(view.safeguards_of(&name))),
            Goal::Placement(name) => view
                .namespace(&name)
                .map(|entry| Response::Placement(view.settings_of(entry.record.id).placement()))
                .ok_or(Error::NamespaceNotFound { name }),
            Goal::Removed(node) => voters::await_removal(self, node, deadline).await.map(|()| Response::Done),
            Goal::Node(node) => {
                let found = view.node_infos().into_iter().find(|info| info.id == node);
                found.map(Response::Node).ok_or(Error::NodeNotFound { node })
            }
            Goal::Namespace(name) => match view.namespace(&name) {
                Some(entry) => {
                    let group = self.strong.leader(entry.record.id, entry.record.epoch);
                    let leader = group.and_then(|(leader, _)| leader);
                    Ok(Response::Namespace(namespace_info(&name, &entry.record, leader)))
                }
                None => Err(Error::NamespaceNotFound { name }),
            },
            Goal::Gone(name, id) => {
                let gone = self.local_view.until(deadline, |view| !view.by_id.contains_key(&id)).await;
                gone.map(|()| Response::Done).ok_or_else(|| Error::OutcomeUnknown {
                    why: format!(
                        "{name} is being deleted and cannot be restored, but some members have not confirmed it yet"
                    ),
                })
            }
        }
    }

    /// Refuses peers whose build does not support a feature level.
    pub(crate) fn require(&self, level: Level) {
        self.required.send_if_modified(|before| std::mem::replace(before, level) != level);
    }

    /// Refuses the lost nodes of a generation, unless a later one is known.
    pub(super) fn advance_generation(&self, next: &Generation) {
        if self.generation.lock().advance(next) {
            planted_bug!(self, LostNodesAccepted, return);
            self.monitor.sensors.get().inspect(|node| node.fence(next));
        }
    }

    /// Returns the ids of the founders.
    pub(crate) fn founders(&self) -> Vec<NodeId> {
        self.config.founders.iter().map(|founder| founder.id).collect()
    }

    /// Returns the possible addresses of the other nodes: those in the catalog, and for founders
    /// also those in the configuration. If all nodes had new addresses, they could not reach each
    /// other to change the catalog.
    pub(crate) fn peers(&self, view: &View) -> BTreeMap<NodeId, Vec<String>> {
        let known = view.active().map(|(node, entry)| (node, vec![entry.record.address.clone()]));
        let mut peers: BTreeMap<_, _> = known.collect();
        for Founder { id, address } in &self.config.founders {
            if view.nodes.get(id).is_some_and(|entry| entry.record.state == NodeState::Removed) {
                continue;
            }
            let addresses = peers.entry(*id).or_default();
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        // A node whose successor runs at its address can no longer be reached there.
        let address = |node: &NodeId| view.nodes.get(node).map(|entry| &entry.record.address);
        peers.retain(|node, _| view.successor(*node).is_none_or(|successor| address(&successor) != address(node)));
        peers.remove(&self.config.me);
        peers
    }

    /// Returns this start of the node, as the catalog will register it.
    pub(crate) fn started(&self) -> Started {
        let Config { address, start, .. } = &self.config;
        Started { address: address.clone(), boot: start.boot, disk: start.disk }
    }

    /// Returns whether the catalog contains this start of the node.
    pub(crate) fn is_registered(&self) -> bool {
        *self.registered.borrow()
    }

    /// Waits until the catalog contains this start of the node.
    pub(super) async fn registered(&self) {
        if self.registered.subscribe().wait_for(|registered| *registered).await.is_err() {
            std::future::pending().await
        }
    }

    /// Records that the catalog contains this start of the node.
    pub(crate) fn set_registered(&self) {
        self.registered.send_replace(true);
    }

    /// Returns the error with which the router ends when an engine has failed.
    pub(super) fn fatal(&self, error: &EngineError) -> Error {
        Error::Internal { node: self.config.me, why: error.to_string() }
    }

    /// Removes and returns the namespaces to reconcile.
    pub(crate) fn take_dirty(&self) -> BTreeSet<NamespaceId> {
        std::mem::take(&mut *self.dirty.lock())
    }

    /// Adds namespaces to reconcile.
    pub(crate) fn mark_dirty(&self, ids: impl IntoIterator<Item = NamespaceId>) {
        self.dirty.lock().extend(ids);
        self.work.notify_one();
    }
}
