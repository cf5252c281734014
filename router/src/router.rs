//! The public interface of the router: requests by namespace name, administration, and status.

use std::{cmp::Reverse, collections::BTreeMap, future::Future, sync::Arc};

use duet_engine_eventual::Handle as Eventual;
use duet_engine_strong::Handle as Strong;
use duet_gate::{Gate, Policy};
use duet_proto::{
    Admin, Answer, Boot, DataRequest, DiskId, Epoch, Error, Freshness, Level, Mode, NamespaceId, NamespaceName,
    NamespaceStatus, NodeFacts, NodeId, NodeInfo, Process, RequestOptions, Requester, Response, Storage, Topology,
    UpgradeInfo, Usage,
    audit::AuditEvent,
    deferred::{OutboxPage, OutboxRequest, OutboxStatus},
    planted_bug,
    sites::{CopyStatus, SiteAnswer, SiteRequest},
};
use duet_store::{Committer, NodeClock};
use tokio::{sync::watch, time::Instant};

use crate::{
    catalog::{Entry, NamespaceRecord, View, phase, plan},
    cluster::{
        Cluster, administration,
        admission::PeerLink,
        engines,
        enrolment::KeyRegistry,
        identity,
        monitor::{self, Sensors},
        system_group,
    },
    config::{Config, Founder},
    metrics::Metrics,
    placement::{Placer, driver},
    replicas::{Replicas, switch_status},
    rescue::{Rescue, recovery, snapshots},
    serve::{
        Serving, dispatch, outbox, sites, storage,
        timestamps::{self, Timestamps},
    },
    site::{Following, requests},
    tasks::{self, Queues},
    upgrade,
};

/// Routes requests and administers the catalog. Clones share one router.
#[derive(Clone)]
pub struct Router {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) rescue: Arc<Rescue>,
    /// `None` unless the node is a site.
    pub(crate) following: Option<Arc<Following>>,
}

impl Router {
    /// Starts the router. The engines must already run. The future follows the catalog and makes
    /// the local replicas match it. It ends only with an error that an operator must see.
    ///
    /// The router first reads the catalog on its disk. A node that cannot reach any other therefore
    /// still knows its namespaces.
    ///
    /// If the disk contains no catalog, the node takes part only after other nodes have admitted it
    /// over `link`.
    ///
    /// The router calls `peers` with the addresses of all other nodes, first when the future is
    /// polled, and then after each change. Until the catalog is known, these are the founders.
    pub fn start(
        config: Config,
        strong: Strong,
        eventual: Eventual,
        clock: Arc<NodeClock>,
        committer: Committer,
        link: PeerLink,
        peers: impl FnMut(&BTreeMap<NodeId, Vec<String>>) + Send + 'static,
    ) -> (Router, impl Future<Output = Error> + Send + 'static) {
        let (cluster, questions) = Cluster::new(config, strong, eventual, clock, committer, &link);
        let (timestamps, asked) = Timestamps::new();
        let serving = Serving::new(&cluster, timestamps);
        let placer = Placer::new(&cluster);
        let replicas = Replicas::new(&serving, &placer, &link);
        let rescue = Rescue::new(&serving, &replicas);

        if let Err(error) = cluster.catalog.catch_up(u64::MAX) {
            // The future meets the same error and returns it.
            tracing::error!(%error, "cannot read the catalog at the start");
        }
        // The engines have opened the replicas of such a disk. A node that is cut off serves them at once.
        if cluster.config.start.level.is_served() && cluster.view().cluster_level().level.is_served() {
            cluster.barrier.open();
        }
        let loaded = serving
            .load_outboxes()
            .and_then(|()| Following::load(&serving).map_err(|error| error.at(cluster.config.me)));
        let (following, unreadable) = loaded.map_or_else(|error| (None, Some(error)), |following| (following, None));

        let router = Router { cluster, serving, placer, replicas, rescue, following };
        let queues = Queues { questions, timestamps: asked };
        (router.clone(), tasks::run(router, unreadable, link, queues, peers))
    }

    /// Gives the router the sensors of its node. Until then, it takes all nodes for alive, and moves nothing.
    pub fn set_sensors(&self, sensors: impl Sensors + 'static) {
        sensors.fence(&self.cluster.generations.latest());
        let _ = self.cluster.monitor.sensors.set(Box::new(sensors));
        identity::publish(&self.cluster);
    }

    /// Returns all nodes that have started, as this one sees them.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeFacts> {
        monitor::describe(&self.cluster, &monitor::nodes(&self.cluster, &self.view()))
    }

    /// Executes an operation on the data of a namespace. [`NamespaceName::SYSTEM`] can be read like
    /// any other namespace, so the request must have passed the [gate](Router::gate). Writes to it
    /// are refused.
    ///
    /// # Errors
    /// The errors of the engines, [`Error::NamespaceNotFound`], and [`Error::NotHere`] with the
    /// members if this node is not one. Requests that are too large or change the catalog are
    /// refused.
    pub async fn call(&self, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
        if let Some(copy) = self.cluster.copy(&request.namespace) {
            return Box::pin(requests::call(&self.serving, &copy, None, request, deadline)).await;
        }
        dispatch::call(&self.serving, request, deadline).await
    }

    /// Like [`Router::call`] for a write that allows a deferral. The replay checks the access of its client again.
    ///
    /// # Errors
    /// Those of [`Router::call`], and [`Error::Unsupported`] for a write that can never be deferred.
    pub async fn call_or_defer(
        &self,
        client: &duet_gate::ClientContext,
        request: &DataRequest,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        self.cluster.barrier.pass(&self.cluster.catalog, deadline).await?;
        if let Some(copy) = self.cluster.copy(&request.namespace) {
            return Box::pin(requests::call(&self.serving, &copy, Some(client), request, deadline)).await;
        }
        outbox::write(&self.serving, client, request, self.call(request, deadline), deadline).await
    }

    /// Returns whether this node is a site, and a namespace is its copy of one at the centre.
    #[must_use]
    pub fn is_copy(&self, name: &NamespaceName) -> bool {
        self.cluster.copy(name).is_some()
    }

    /// Returns the copies of this site.
    #[must_use]
    pub fn site_copies(&self) -> Vec<CopyStatus> {
        self.following.as_ref().map(|following| following.copies()).unwrap_or_default()
    }

    /// Answers a member's part of a site's request. The node that knows the site has checked its permissions.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn serve_site(&self, request: &SiteRequest, deadline: Instant) -> Result<SiteAnswer, Error> {
        self.cluster.barrier.pass(&self.cluster.catalog, deadline).await?;
        match request {
            SiteRequest::Fetch(fetch) => sites::fetch(&self.serving, fetch, deadline).await.map(SiteAnswer::Fetched),
            SiteRequest::Check(check) => sites::check(&self.serving, check, deadline).await.map(SiteAnswer::Checked),
            SiteRequest::Dismissals(asked) => {
                sites::dismissals(&self.serving, asked, deadline).await.map(SiteAnswer::Dismissed)
            }
            SiteRequest::Listen(_) => Err(Error::InvalidRequest { why: "only a site can listen".into() }),
        }
    }

    /// Waits until the view has all changes of the catalog that were complete before the call.
    ///
    /// # Errors
    /// If the catalog has no quorum.
    pub async fn refresh_view(&self, deadline: Instant) -> Result<(), Error> {
        self.cluster.catalog.refresh(deadline).await
    }

    /// Waits until a view passes a test, or until the deadline.
    pub async fn await_view(&self, deadline: Instant, holds: impl Fn(&View) -> bool) {
        self.cluster.catalog.view.until(deadline, holds).await;
    }

    /// Lists or dismisses the deferred writes of a node. The caller checks the permissions.
    ///
    /// # Errors
    /// If the store cannot be read, or the write to dismiss still waits.
    pub async fn outbox(
        &self,
        name: &NamespaceName,
        node: NodeId,
        request: OutboxRequest,
    ) -> Result<OutboxPage, Error> {
        outbox::answer(&self.serving, name, node, request).await
    }

    /// Adds an entry to the audit log for a change outside the catalog.
    ///
    /// # Errors
    /// If the catalog has no quorum.
    pub async fn audit(&self, event: duet_proto::audit::AuditEvent, deadline: Instant) -> Result<(), Error> {
        self.cluster.catalog.commit(crate::cluster::audit::entries(&[event]), deadline).await.map(drop)
    }

    /// Returns the number of deferred writes that wait on this node.
    #[must_use]
    pub fn deferred_writes(&self, name: &NamespaceName) -> u64 {
        self.serving.deferred_writes(name)
    }

    /// Returns the replays of deferred writes that make no progress, and the copies that a site cannot create.
    #[must_use]
    pub fn problems(&self) -> Vec<duet_proto::Problem> {
        let of_site = self.following.iter().flat_map(|following| following.problems());
        outbox::problems(&self.serving).into_iter().chain(of_site).collect()
    }

    /// Returns the outboxes that have writes, or would get some without a quorum.
    #[must_use]
    pub fn outboxes(&self) -> Vec<OutboxStatus> {
        outbox::statuses(&self.serving)
    }

    /// Executes a request of an administrator, and logs who has made a change. The request must have passed the
    /// [gate](Router::gate).
    ///
    /// The answer to a change comes when the catalog contains it, and the replicas follow. The
    /// answer to a deletion comes when the namespace can accept no more writes. Each change is
    /// executed at most once, even if it had to be repeated.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] of the system namespace, [`Error::Changing`] during another change of
    /// the namespace, [`Error::OutcomeUnknown`] if the change may still take effect after the
    /// deadline, and refusals.
    pub async fn admin(&self, requester: &Requester, admin: Admin, deadline: Instant) -> Result<Response, Error> {
        self.admin_with(requester, admin, &RequestOptions::default(), deadline).await
    }

    /// Like [`Router::admin`], with the options of the request.
    ///
    /// # Errors
    /// Those of [`Router::admin`].
    pub async fn admin_with(
        &self,
        requester: &Requester,
        admin: Admin,
        options: &RequestOptions,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let cluster = &self.cluster;
        if !matches!(admin, Admin::SetLevel { .. }) {
            cluster.barrier.pass(&cluster.catalog, deadline).await?;
        }
        let changed = match &admin {
            Admin::Snapshot(request) => request.restored(),
            Admin::ChangeRights { .. } => None,
            admin => admin.namespace().filter(|_| admin.is_write()),
        };
        if let Some(name) = changed.filter(|name| self.is_copy(name)) {
            return Err(Error::InvalidRequest {
                why: format!("{name} is a copy; change it at the centre of this site"),
            });
        }
        if cluster.config.uplink.is_some() && admin.adds_node() {
            return Err(Error::InvalidRequest { why: "this cluster is a site, and a site has only one node".into() });
        }
        let id = options.namespace_id;
        let is_local = options.freshness == Freshness::IfPossible && !admin.is_write();
        let refresh = async || if is_local { Ok(()) } else { cluster.catalog.refresh(deadline).await };
        let response = match &admin {
            Admin::ListNamespaces => {
                refresh().await?;
                Ok(Response::Namespaces(engines::namespaces(&self.cluster)))
            }
            Admin::ShowSwitch { name } => {
                refresh().await?;
                switch_status::show_switch(cluster, name)
            }
            Admin::ListLateHolders { name } => {
                refresh().await?;
                switch_status::list_late_holders(cluster, name)
            }
            Admin::SwitchMode { name, to: Mode::Eventual, .. } => {
                Box::pin(outbox::check_empty(cluster, name, deadline)).await?;
                self.administer_catalog(requester, &admin, id, deadline).await
            }
            Admin::ListLate { name, limit } => switch_status::list_late(cluster, name, *limit),
            Admin::ShowRights { name } => self.show_rights(requester, name.as_ref()).await,
            Admin::ListUngranted { name } => {
                self.gate().catch_up().await;
                Ok(Response::Ungranted(self.gate().ungranted(name.as_ref())))
            }
            Admin::ListComparing { name } => Ok(Response::Clients(self.gate().comparing(name))),
            Admin::NoteBackup { .. } => {
                self.note_backup(requester, &admin);
                Ok(Response::Done)
            }
            Admin::ShowBalance => {
                let balance = driver::show(&self.placer, deadline).await?;
                Ok(Response::Balance(balance.into()))
            }
            Admin::Snapshot(request) => {
                let answer = Box::pin(snapshots::answer(&self.rescue, requester, request, deadline)).await?;
                Ok(Response::Snapshot(answer.into()))
            }
            Admin::Recovery(request) => Box::pin(recovery::answer(cluster, requester, request, deadline)).await,
            Admin::Enrolment(request) => {
                if !is_local {
                    self.administer_catalog(requester, &admin, None, deadline).await?;
                }
                Ok(Response::Enrolments(self.keys().answer(request).into()))
            }
            Admin::Recount { name } => self.recount(name).await,
            _ if is_local => {
                let goal = plan::plan(&self.view(), &admin, cluster.clock.now_ms(), &[])?.goal;
                administration::await_goal(cluster, goal, deadline).await
            }
            _ => self.administer_catalog(requester, &admin, id, deadline).await,
        };
        response.map(|response| cluster.copies.with_central_modes(response))
    }

    async fn show_rights(&self, requester: &Requester, name: Option<&NamespaceName>) -> Result<Response, Error> {
        // Without a quorum, this is the table by which the node decides. A backup needs it, too.
        self.gate().catch_up().await;
        let view = self.view();

        // Others must not learn which names exist.
        if let Some(name) = name
            && requester.rules_cluster()
            && view.namespace(name).is_none()
        {
            return Err(Error::NamespaceNotFound { name: name.clone() });
        }
        Ok(Response::Rights(duet_gate::shown(&*view, requester, name)))
    }

    /// Writes a backup into the audit log. Like a login, this needs no quorum: a backup matters most when there is none.
    fn note_backup(&self, requester: &Requester, admin: &Admin) {
        let gate = self.gate();
        let (action, detail) = duet_gate::describe(admin);
        let event = || AuditEvent { detail, ..gate.event(requester, None, action) };
        gate.note(requester, None, "ok", event);
    }

    /// Executes a request for which the catalog has a plan.
    async fn administer_catalog(
        &self,
        requester: &Requester,
        admin: &Admin,
        id: Option<NamespaceId>,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let changed = match administration::change(&self.cluster, requester, admin, id, deadline).await {
            Ok(goal) => administration::await_goal(&self.cluster, goal, deadline).await,
            Err(error) => Err(error),
        };
        match &changed {
            _ if !admin.is_write() => {}
            Ok(_) => tracing::info!(by = %requester, change = ?admin, "an administrator has changed the cluster"),
            Err(error) => {
                tracing::info!(by = %requester, change = ?admin, %error, "a change of the cluster was not confirmed");
            }
        }
        changed
    }

    /// Returns the first of `count` consecutive numbers. Each number is given out only once, and is
    /// higher than all numbers that any node gave out before the call.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] of the system namespace, or a count that is zero or above [`duet_proto::limits::TIMESTAMPS`].
    pub async fn timestamps(&self, count: u32, deadline: Instant) -> Result<u64, Error> {
        timestamps::take(&self.serving, count, deadline).await
    }

    /// Returns the term of Raft in a strong epoch of a namespace, if this node has a replica.
    #[must_use]
    pub fn term(&self, namespace: NamespaceId, epoch: Epoch) -> Option<u64> {
        self.cluster.strong.leader(namespace, epoch).map(|(_, term)| term)
    }

    /// Returns `false` if this node has a strong replica of a namespace that has no contact with a leader. Its watches
    /// may then miss changes.
    #[must_use]
    pub fn in_contact(&self, name: &NamespaceName) -> bool {
        self.cluster
            .view()
            .namespace(name)
            .is_none_or(|entry| crate::serve::watch::has_contact(&self.cluster, &entry.record))
    }

    async fn recount(&self, name: &NamespaceName) -> Result<Response, Error> {
        let id = self.view().id(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?;
        Ok(Response::Recount(Box::new(
            storage::long_read(&self.serving, id, move |strong| strong.recount(id)).await?,
        )))
    }

    /// Returns the disk space of a namespace on this node, or that of all namespaces with a quota.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn storage(&self, only: Option<&NamespaceName>) -> Result<Vec<Storage>, Error> {
        storage::list(&self.serving, &self.view(), only).await
    }

    /// Returns the last known disk space of the namespaces with a quota for it, without waiting for the disk.
    #[must_use]
    pub fn last_storage(&self) -> Vec<Storage> {
        storage::last_known(&self.serving)
    }

    /// Returns the number of listed conflicts of each namespace that this node serves.
    #[must_use]
    pub fn conflict_counts(&self) -> Vec<(NamespaceName, u64)> {
        let view = self.view();
        let served = view.namespaces.iter().filter(|(_, entry)| {
            entry.record.id != NamespaceId::SYSTEM && engines::serves(&self.cluster, &entry.record)
        });
        served.map(|(name, entry)| (name.clone(), self.serving.conflict_count(entry.record.id))).collect()
    }

    /// Returns the namespaces that serve no clients because of a restore, each with the reason.
    #[must_use]
    pub fn held_back(&self) -> Vec<(NamespaceName, String)> {
        snapshots::held_back(&self.view())
    }

    /// Returns the namespaces that should have more members than they have, each with that number.
    #[must_use]
    pub fn wanted_members(&self) -> Vec<(NamespaceName, u32)> {
        let view = self.view();
        let lacking = view.namespaces.iter().filter_map(|(name, Entry { record, .. })| {
            let wanted = record.wanted_members(view.settings_of(record.id).automatic);
            (wanted > record.members.len()).then(|| (name.clone(), wanted as u32))
        });
        lacking.collect()
    }

    /// Returns the invitations and the enrolled keys.
    #[must_use]
    pub fn keys(&self) -> KeyRegistry<'_> {
        KeyRegistry { cluster: &self.cluster }
    }

    /// Returns the gate, which decides the requests of clients by this router's view.
    #[must_use]
    pub fn gate(&self) -> &Arc<Gate> {
        self.cluster.gate()
    }

    /// Returns the use of a namespace on this node, or that of all namespaces with a policy.
    #[must_use]
    pub fn usage(&self, only: Option<&NamespaceName>) -> Vec<Usage> {
        let view = self.view();
        let gate = self.gate();
        let ids = match only {
            Some(name) => Vec::from_iter(view.id(name)),
            None => view.by_id.keys().copied().filter(|id| view.settings_of(*id).is_metered()).collect(),
        };
        let usage = |(name, record): (&NamespaceName, &NamespaceRecord)| Usage {
            namespace: name.clone(),
            terms: view.namespace_policy(record.id),
            amount: (engines::serves(&self.cluster, record) && record.holds(self.cluster.config.me))
                .then(|| engines::amount(&self.cluster, record.id)),
            watches: gate.watches(name),
            unrecorded: gate.fails_to_record(name),
        };
        ids.into_iter().filter_map(|id| view.by_id(id)).map(usage).collect()
    }

    /// Returns the feature level that every peer must support: the cluster's, or the next one while
    /// it is being raised.
    #[must_use]
    pub fn required_level(&self) -> watch::Receiver<Level> {
        self.cluster.registration.required_level()
    }

    /// Returns the cluster's feature level and the builds of the nodes, as far as this node knows.
    #[must_use]
    pub fn upgrade(&self) -> UpgradeInfo {
        let mut info = plan::level::info(&self.view());
        // Without a quorum, the catalog still has the build of this node's last start.
        let config = &self.cluster.config;
        if let Some(own) = info.nodes.iter_mut().find(|node| node.node == config.me && !info.level.is_served()) {
            own.build = Some(config.build.clone());
        }
        info
    }

    /// Returns the nodes and namespaces that this node knows. Before it has the catalog, these are
    /// the founders.
    #[must_use]
    pub fn topology(&self) -> Topology {
        let config = &self.cluster.config;
        let view = self.view();
        let mut nodes = view.node_infos();
        if nodes.is_empty() {
            let info = |f: &Founder| NodeInfo { id: f.id, address: f.address.clone(), boot: Boot::default() };
            nodes = config.founders.iter().map(info).collect();
        }
        Topology {
            cluster: config.cluster.clone(),
            me: config.me,
            nodes,
            namespaces: engines::namespaces(&self.cluster),
            // Clients keep the highest version, and lost nodes may have a longer log.
            version: view.generation.as_ref().map_or(0, |generation| u64::from(generation.record.number) << 40)
                + view.version,
        }
    }

    /// Returns the status of each local replica, with the phase from the catalog. After a switch,
    /// the old replica may exist for a while beside the new one. Only the new one is listed.
    pub async fn status(&self) -> Vec<NamespaceStatus> {
        let mut statuses = self.cluster.strong.statuses().await;
        statuses.extend(self.cluster.eventual.statuses().await);
        statuses.sort_by_key(|status| (status.id, Reverse(status.epoch)));
        statuses.dedup_by_key(|status| status.id);
        let view = self.view();
        for status in &mut statuses {
            if let Some((name, record)) = view.by_id(status.id) {
                status.name = name.clone();
                status.phase = phase(record);
            }
        }
        statuses
    }

    /// Returns the counters since the start.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics {
            last_snapshot_ms: self.view().last_snapshot.as_ref().map(|entry| *entry.record),
            ..self.cluster.metrics.read()
        }
    }

    /// Returns whether the simulation has planted a bug.
    #[must_use]
    pub fn has_planted(&self, bug: crate::Planted) -> bool {
        self.cluster.has_planted(bug)
    }

    /// Returns the catalog as this node knows it.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.cluster.view()
    }

    /// Returns whether the catalog contains this start of the node, and the node has opened its replicas. The system group had
    /// a quorum for that.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.cluster.registration.is_registered() && self.cluster.barrier.is_open()
    }

    /// Returns the reason and the remedy, if the cluster's feature level keeps this node from serving.
    #[must_use]
    pub fn level_obstacle(&self) -> Option<String> {
        upgrade::barrier::obstacle(&self.view())
    }

    /// Waits until the catalog contains this start of the node.
    pub async fn registered(&self) {
        self.cluster.registration.registered().await;
    }

    /// Records on the disk that it has gone back in time, so that no further start uses it. Returns
    /// the reason for the operator.
    pub async fn refuse_disk(&self) -> Error {
        let me = self.cluster.config.me;
        let why = format!(
            "the disk lacks data that node {me} had stored before, on which the other nodes rely. It was restored from an \
             earlier copy of its disk, or it has lost writes that it had confirmed. {}",
            self.advice().replace(me)
        );
        system_group::refuse(&self.cluster, why).await
    }

    /// Records on the disk that most nodes have continued from earlier disks. Returns the reason for the operator.
    pub async fn refuse_outvoted(&self) -> Error {
        let advice = self.advice().replace(self.cluster.config.me);
        system_group::refuse(&self.cluster, format!("{}. {advice}", plan::advice::OUTVOTED)).await
    }

    /// Records on the disk that the cluster has continued without this node. Returns the reason for the operator.
    pub async fn refuse_lost(&self) -> Error {
        let advice = self.advice().add();
        let why = format!(
            "this node was removed from the cluster or declared lost, and the others have continued without it. {advice}"
        );
        system_group::refuse(&self.cluster, why).await
    }

    /// Records on the disk that it is a copy of that of the node at an address. Returns the reason for the operator.
    pub async fn refuse_copy(&self, address: &str) -> Error {
        let me = self.cluster.config.me;
        let advice = self.advice().add();
        let why = format!("node {me} answers at {address}, so this machine has a copy of its disk. {advice}");
        system_group::refuse(&self.cluster, why).await
    }

    /// Returns the steps that make a new node of this machine.
    #[must_use]
    pub fn advice_to_add(&self) -> String {
        self.advice().add()
    }

    fn advice(&self) -> plan::advice::Advice {
        plan::advice::Advice::of_node(&self.view(), self.cluster.config.is_enrolled)
    }

    /// Returns a function that tells whether the catalog has a start of a node that the disk of a process lacks. It does
    /// not keep the router alive.
    pub fn superseded_starts(
        &self,
    ) -> impl Fn(NodeId, DiskId, Process, &[(Process, u64)]) -> bool + Send + Sync + 'static {
        let cluster = Arc::downgrade(&self.cluster);
        move |node, disk, process, earlier_starts| {
            let Some(cluster) = cluster.upgrade() else { return false };
            planted_bug!(cluster, SupersededStartsSpeak, return false);
            plan::level::is_superseded(&cluster.view(), node, disk, process, earlier_starts)
        }
    }

    /// Returns whether this process has to end because another one with the identity of this node
    /// is running. The catalog contains the start of the other one, or of neither.
    #[must_use]
    pub fn must_yield(&self) -> bool {
        planted_bug!(self.cluster, CopiesRun, return false);
        !self.cluster.registration.is_registered()
    }
}
