//! The client of one connection, and the decisions about its requests.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duet_proto::{
    Admin, Denial, Error, KeyRange, LeaseChange, LeaseId, LeaseInfo, Missing, NamespaceName, NamespacePolicy, Op,
    QuotaLimit, Requester, Right, Role, Ungranted, Watch, WatchStart, Who, sites::GrantedKeys,
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Gate, Permit, Planted, changes,
    event::{action, describe, with_keys},
    gate::Tenant,
    lease_shares,
    needs::{self, AdminNeed},
    privileges::Privileges,
    whoami,
};

/// Returns one lease with its keys, or all leases without them.
pub type ReadLeases<'a> = &'a (dyn Fn(Option<LeaseId>) -> BoxFuture<'a, Result<Vec<LeaseInfo>, Error>> + Sync);

/// Whether an operation counts for the quota of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charge {
    /// It is a request of the client.
    Request,
    /// It is a further part of a request, or a part of one that no quota may refuse.
    Part,
    /// It continues a watch that holds a permit of [`ClientContext::open_watch`].
    OpenWatch,
}

/// The client of one connection.
#[derive(Debug)]
pub struct ClientContext {
    client: Arc<Client>,
    namespaces: Mutex<BTreeMap<NamespaceName, Arc<NamespaceAccess>>>,
    certificates: std::sync::OnceLock<Arc<[bytes::Bytes]>>,
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) gate: Arc<Gate>,
    pub(crate) requester: Requester,
}

/// Everything that decides the requests of one client in one namespace, as of one revision of the policy.
#[derive(Debug)]
pub(crate) struct NamespaceAccess {
    pub(crate) client: Arc<Client>,
    pub(crate) name: NamespaceName,
    revision: u64,
    /// `None` if the policy has no such namespace.
    pub(crate) tenant: Option<Arc<Tenant>>,
    pub(crate) terms: NamespacePolicy,

    granted: Privileges,
    is_open: bool,
    is_restoring: bool,
    /// When a comparison of this client was last noted.
    compared: Mutex<Option<Instant>>,
    /// In an open namespace: rights that requests have needed although they were not granted, for reading and for writing.
    used: Arc<Mutex<[Option<Missing>; 2]>>,
}

impl ClientContext {
    pub(crate) fn new(gate: Arc<Gate>, requester: Requester) -> ClientContext {
        ClientContext {
            client: Arc::new(Client { gate, requester }),
            namespaces: Mutex::default(),
            certificates: Default::default(),
        }
    }

    /// Notes the certificates that the client has shown, its own first.
    pub fn note_certificates(&self, chain: Arc<[bytes::Bytes]>) {
        self.certificates.set(chain).ok();
    }

    /// Returns these certificates. A write that outlasts the connection must not outlast their revocation.
    #[must_use]
    pub fn certificates(&self) -> Arc<[bytes::Bytes]> {
        self.certificates.get().cloned().unwrap_or_default()
    }

    /// Returns who the client is.
    #[must_use]
    pub fn requester(&self) -> &Requester {
        &self.client.requester
    }

    /// Lets an operation pass, as soon as it has its turn.
    ///
    /// # Errors
    /// [`Error::Denied`], [`Error::Unauthorized`], [`Error::QuotaExceeded`] and [`Error::NamespaceNotFound`];
    /// [`Error::Overloaded`] without room; [`Error::Unavailable`] if the operation must be recorded and cannot be.
    pub async fn enter(
        &self,
        name: &NamespaceName,
        op: &Op,
        charge: Charge,
        read_leases: ReadLeases<'_>,
        deadline: Instant,
    ) -> Result<Permit, Error> {
        // The node that a guest is connected to has decided already.
        if matches!(self.requester().who, Who::Node(_)) {
            return Ok(Permit::default());
        }
        if let Op::Replay(_) = op {
            return Err(Error::InvalidRequest { why: "only a node may replay deferred writes".into() });
        }
        let is_free = match charge {
            Charge::Request => false,
            // It only asks for the revision.
            Charge::Part => matches!(op, Op::Batch { actions } if actions.is_empty()),
            // `while_readable` checks its rights.
            Charge::OpenWatch => op.watch().is_some(),
        };
        if is_free {
            return Ok(Permit::default());
        }
        let mut access = self.access(name);
        let mut has_leases = false;
        if access.tenant.is_none() || access.decide(op, |_, _| has_leases = true).is_err() || has_leases {
            // This is rare. The box keeps the future of all other requests small.
            access = Box::pin(self.authorize_slow(name, op, read_leases, deadline)).await?;
        }
        if op.is_conditional() {
            access.note_comparison();
        }
        if let Some((share, tenant)) = access.lease_share(op).zip(access.tenant.as_ref()) {
            Box::pin(tenant.leases.admit(share, read_leases)).await?;
        }
        let mut permit = Permit::begin(access, op, charge)?;
        if let Err(error) = permit.wait(op, deadline).await {
            permit.end(Some(&error));
            return Err(error);
        }
        Ok(permit)
    }

    /// Checks the permissions for an operation without leases, and counts nothing.
    ///
    /// # Errors
    /// [`Error::Denied`], [`Error::Unauthorized`], or [`Error::Unavailable`] during a restore.
    pub fn check(&self, name: &NamespaceName, op: &Op) -> Result<(), Error> {
        self.access(name).decide(op, |_, _| ())
    }

    /// Records the end of a deferred write of this client.
    pub fn record_replay(&self, name: &NamespaceName, op: &Op, outcome: &str) {
        let Client { gate, requester } = &*self.client;
        let mut event = with_keys(gate.event(requester, Some(name), "replay"), op);
        event.outcome = outcome.into();
        gate.recorder.add(name, &event, self.access(name).terms.recording.when_full);
    }

    /// Admits a watch that makes many calls with [`Charge::OpenWatch`]. It is charged and recorded once, and counts for
    /// the quota of watches until the permit is dropped.
    ///
    /// # Errors
    /// Those of [`ClientContext::enter`].
    pub async fn open_watch(
        &self,
        name: &NamespaceName,
        range: KeyRange,
        deadline: Instant,
    ) -> Result<Permit, Error> {
        let watch = Watch { range, start: WatchStart::Now, previous: false, bytes: 0, hold_ms: 0 };
        let no_leases = |_| -> BoxFuture<'_, _> { Box::pin(async { Ok(Vec::new()) }) };
        self.enter(name, &Op::Watch(Box::new(watch)), Charge::Request, &no_leases, deadline).await
    }

    /// Decides by the latest policy, and by the keys of leases.
    async fn authorize_slow(
        &self,
        name: &NamespaceName,
        op: &Op,
        read_leases: ReadLeases<'_>,
        deadline: Instant,
    ) -> Result<Arc<NamespaceAccess>, Error> {
        let access = self.latest(name, deadline, |access| access.decide(op, |_, _| ()).is_ok()).await?;
        let mut leases = Vec::new();
        let mut decided = access.decide(op, |right, lease| leases.push((right, lease)));
        if decided.is_ok() && access.tenant.is_none() {
            return Err(Error::NamespaceNotFound { name: name.clone() });
        }
        leases.sort_unstable();
        leases.dedup();
        while decided.is_ok()
            && let Some((right, lease)) = leases.pop()
        {
            let found = read_leases(Some(lease)).await?;
            if !found.iter().flat_map(|lease| &lease.keys).all(|key| access.granted.covers_key(right, key)) {
                decided = Err(access.denied(Missing::Lease(right, lease)));
            }
        }
        decided.map_err(|error| access.refuse(action(op), error))?;
        Ok(access)
    }

    /// Returns the access to a namespace. If the namespace is unknown or the access does not suffice, the catalog may have news.
    async fn latest(
        &self,
        name: &NamespaceName,
        deadline: Instant,
        suffices: impl Fn(&NamespaceAccess) -> bool,
    ) -> Result<Arc<NamespaceAccess>, Error> {
        let access = self.access(name);
        let gate = &self.client.gate;
        match suffices(&access) {
            true if access.tenant.is_some() => return Ok(access),
            // The namespace may exist, and be closed.
            true => (gate.refresh)(deadline).await?,
            false => gate.catch_up().await,
        }
        Ok(self.access(name))
    }

    /// Checks a request for administration.
    ///
    /// # Errors
    /// [`Error::Denied`], [`Error::Unauthorized`] or [`Error::QuotaExceeded`].
    pub async fn permit(&self, admin: &Admin, deadline: Instant) -> Result<(), Error> {
        let Client { gate, requester } = &*self.client;
        let decided = match needs::of_admin(admin) {
            _ if requester.rules_cluster() => Ok(()),
            AdminNeed::Nothing => Ok(()),
            AdminNeed::SomeGrant
                if self.is_granted() || gate.policy().cluster().is_some_and(|table| table.closed) =>
            {
                Ok(())
            }
            AdminNeed::SomeGrant | AdminNeed::Cluster => Err(unauthorized()),
            AdminNeed::Access(name) if !gate.has_planted(Planted::SwitchesNeedGrants) => {
                let decide = |access: &NamespaceAccess| if access.is_open { Ok(()) } else { access.administer(None) };
                decide(&*self.latest(name, deadline, |access| decide(access).is_ok()).await?)
            }
            AdminNeed::Access(name) | AdminNeed::Any(name) => {
                self.latest(name, deadline, |access| access.administer(None).is_ok()).await?.administer(None)
            }
            AdminNeed::Keys(name, range) => {
                let access = self.latest(name, deadline, |access| access.administer(Some(range)).is_ok()).await?;
                access
                    .administer(Some(range))
                    .and_then(|()| if admin.is_write() { access.count_change() } else { Ok(()) })
            }
        };
        decided.map_err(|error| gate.refuse(requester, admin.namespace(), describe(admin).0, error))
    }

    /// Checks that the client administers all of a namespace.
    ///
    /// # Errors
    /// [`Error::Denied`] or [`Error::Unauthorized`].
    pub async fn administers(&self, name: &NamespaceName, action: &str, deadline: Instant) -> Result<(), Error> {
        let decide = |access: &NamespaceAccess| access.administer(Some(&needs::ALL));
        let access = self.latest(name, deadline, |access| decide(access).is_ok()).await?;
        decide(&access).map_err(|error| access.refuse(action, error))
    }

    /// Returns the keys of a namespace that the client was granted.
    #[must_use]
    pub fn granted_keys(&self, name: &NamespaceName) -> GrantedKeys {
        let granted = Privileges::granted(&*self.client.gate.policy(), &self.requester().who, name);
        GrantedKeys { read: granted.ranges(Right::Read).to_vec(), write: granted.ranges(Right::Write).to_vec() }
    }

    /// Returns whether the client may know of a namespace.
    #[must_use]
    pub fn sees(&self, name: &NamespaceName) -> bool {
        let policy = self.client.gate.policy();
        let requester = self.requester();
        requester.rules_cluster()
            || !policy.is_closed(name)
            || !Privileges::granted(&*policy, &requester.who, name).is_empty()
    }

    /// Checks that the client may know of a namespace.
    ///
    /// # Errors
    /// [`Error::Denied`].
    pub fn see(&self, name: &NamespaceName) -> Result<(), Error> {
        if self.sees(name) { Ok(()) } else { Err(self.access(name).denied(Missing::Any)) }
    }

    /// Waits for the changes of a watch that has passed, but only as long as the client may read its range.
    ///
    /// # Errors
    /// [`Error::Denied`].
    pub async fn while_readable<T>(
        &self,
        name: &NamespaceName,
        range: &KeyRange,
        changes: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let gate = &self.client.gate;
        if self.requester().rules_cluster() || gate.has_planted(Planted::WatchesOutliveRights) {
            return Ok(changes.await);
        }
        let mut policies = gate.policy.subscribe();
        let mut changes = std::pin::pin!(changes);
        loop {
            let access = self.access(name);
            if !access.is_open && !access.granted.covers(Right::Read, range) {
                return Err(access.refuse("watch", access.denied(Missing::Keys(Right::Read, range.clone()))));
            }
            tokio::select! {
                biased;
                Ok(()) = policies.changed() => {}
                changes = &mut changes => return Ok(changes),
            }
        }
    }

    fn access(&self, name: &NamespaceName) -> Arc<NamespaceAccess> {
        let Client { gate, requester } = &*self.client;
        let mut namespaces = self.namespaces.lock();
        let known = namespaces.get(name);
        let is_current = |access: &&Arc<NamespaceAccess>| {
            access.revision == gate.revision.load(Relaxed) || gate.has_planted(Planted::RightsOfFirstRequest)
        };
        if let Some(access) = known.filter(is_current) {
            return access.clone();
        }
        let policy = gate.policy();
        let id = policy.id(name);
        let is_stranger = matches!(&requester.who, Who::Guest(guest) if guest.namespace != *name);
        let access = Arc::new(NamespaceAccess {
            client: self.client.clone(),
            name: name.clone(),
            revision: policy.revision(),
            tenant: id.map(|id| gate.tenant(name, id)),
            terms: id.map(|id| policy.namespace_policy(id)).unwrap_or_default(),

            granted: Privileges::granted(&*policy, &requester.who, name),
            is_open: !policy.is_closed(name) && !name.is_system() && !is_stranger && requester.site().is_none(),
            is_restoring: policy.is_restoring(name),
            compared: Mutex::default(),
            used: known.map(|access| access.used.clone()).unwrap_or_default(),
        });
        // A client can invent any number of names.
        match id {
            Some(_) => namespaces.insert(name.clone(), access.clone()),
            None => namespaces.remove(name),
        };
        access
    }

    fn is_granted(&self) -> bool {
        !whoami(&*self.client.gate.policy(), self.requester()).grants.is_empty()
    }

    /// Returns what the client would lose if a namespace, or the cluster, were closed.
    pub(crate) fn ungranted(&self, only: Option<&NamespaceName>) -> Vec<Ungranted> {
        let requester = self.requester();
        if requester.rules_cluster() {
            return Vec::new();
        }
        let lost =
            |needed| Ungranted { user: requester.user().map(ToOwned::to_owned), address: requester.address, needed };
        let names: Vec<NamespaceName> = self.namespaces.lock().keys().cloned().collect();
        if names.is_empty() && only.is_none() && matches!(requester.who, Who::Client { .. }) && !self.is_granted() {
            return vec![lost(None)];
        }
        let namespaces =
            names.iter().filter(|name| only.is_none_or(|only| only == *name)).map(|name| self.access(name));
        let needed = namespaces.filter(|access| access.is_open).flat_map(|access| {
            let used = access.used.lock().clone();
            let lacks = |missing: &Missing| match missing {
                Missing::Keys(right, range) => !access.granted.covers(*right, range),
                _ => access.granted.is_empty(),
            };
            Vec::from_iter(used.into_iter().flatten().filter(lacks).map(|missing| access.denial(missing)))
        });
        needed.map(Some).map(lost).collect()
    }
}

impl NamespaceAccess {
    /// Decides an operation. The caller must still check the keys of the leases that `leased` gets.
    fn decide(&self, op: &Op, leased: impl FnMut(Right, LeaseId)) -> Result<(), Error> {
        let requester = &self.client.requester;
        if requester.rules_cluster() {
            return Ok(());
        }
        if self.name.is_system() {
            return Err(unauthorized());
        }
        if self.is_restoring && (self.is_open || !self.granted.is_empty()) {
            let why = format!("{} is being restored; if duet restore was interrupted, run it again", self.name);
            return Err(Error::Unavailable { node: self.client.gate.node, why });
        }
        if !self.is_open {
            return self.granted.missing(op, leased).map_or(Ok(()), |missing| Err(self.denied(missing)));
        }
        if matches!(op, Op::Compact { .. }) && matches!(requester.who, Who::Client { .. }) {
            return self.granted.missing(op, leased).map_or(Ok(()), |_| Err(unauthorized()));
        }
        let used = &mut self.used.lock()[usize::from(op.is_write())];
        // Without any grant, the first request says enough.
        if matches!(used, None | Some(Missing::Any)) || !self.granted.is_empty() {
            *used = self.granted.missing(op, |_, _| ()).or(used.take());
        }
        Ok(())
    }

    /// Returns the client's share of the leases, if the operation creates one and the client may not take all.
    fn lease_share(&self, op: &Op) -> Option<usize> {
        let creates = matches!(op, Op::Lease { change: LeaseChange::Create { .. } | LeaseChange::Grant { .. }, .. });
        if creates && !self.is_open && !self.client.requester.rules_cluster() {
            lease_shares::share(&self.granted)
        } else {
            None
        }
    }

    /// Decides the administration of some keys, or with `None` a look at the settings.
    fn administer(&self, range: Option<&KeyRange>) -> Result<(), Error> {
        let is_granted =
            range.is_none_or(|range| self.granted.covers(Right::Admin, range)) && !self.granted.is_empty();
        match self.client.requester.who {
            _ if is_granted => Ok(()),
            // As in etcd, every client manages the users until one of them closes the namespace.
            Who::Guest(_) if self.is_open => Ok(()),
            _ if self.is_open && self.granted.is_empty() => Err(unauthorized()),
            _ => Err(self.denied(range.map_or(Missing::Any, |range| Missing::Keys(Right::Admin, range.clone())))),
        }
    }

    /// Notes that the client uses comparisons. Only one request in a second takes the lock of the namespace.
    fn note_comparison(&self) {
        let now = Instant::now();
        let mut compared = self.compared.lock();
        if let Some(tenant) =
            self.tenant.as_ref().filter(|_| compared.is_none_or(|at| now >= at + Duration::from_secs(1)))
        {
            *compared = Some(now);
            let Client { gate, requester } = &*self.client;
            tenant.comparisons.lock().note(
                gate.account(requester),
                requester.address.map(|address| address.ip()),
                now,
            );
        }
    }

    fn count_change(&self) -> Result<(), Error> {
        let gate = &self.client.gate;
        let now = Instant::now();
        let nodes = gate.policy().nodes();
        match self
            .tenant
            .as_ref()
            .is_none_or(|tenant| tenant.changes.lock().take(&mut gate.changes.lock(), nodes, now))
        {
            true => Ok(()),
            false => Err(self.exceeded(QuotaLimit::Changes(changes::OWN.burst.into()))),
        }
    }

    fn denial(&self, missing: Missing) -> Denial {
        Denial { user: self.client.requester.user().map(ToOwned::to_owned), namespace: self.name.clone(), missing }
    }

    fn denied(&self, missing: Missing) -> Error {
        Error::Denied(Box::new(self.denial(missing)))
    }

    pub(crate) fn exceeded(&self, quota: QuotaLimit) -> Error {
        Error::QuotaExceeded { namespace: self.name.clone(), quota }
    }

    /// Notes a refusal for the audit log, and returns it.
    pub(crate) fn refuse(&self, action: &str, error: Error) -> Error {
        self.client.gate.refuse(&self.client.requester, Some(&self.name), action, error)
    }
}

fn unauthorized() -> Error {
    Error::Unauthorized { needed: Role::Admin, has: Role::Client }
}
