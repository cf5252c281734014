//! Connects the HTTP API and the console with the node.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use duet_client::BoxFuture;
use duet_console::{Recorder, Session};
use duet_front::{Caller, Logins, Protocol, Sessions, Stream, Users};
use duet_http::{Service, ServingNode, User};
use duet_proto::{
    Guest, NamespaceId, NamespaceName, NodeId, PasswordHash, Role, Who,
    enrolment::{Fingerprint, KeyOwner},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::node::WeakNode;

/// The name of clients without a user, in messages and in the audit log.
const ANONYMOUS: &str = "(anonymous)";

/// The roles that the configuration gives to clients of the HTTP API.
#[derive(Clone, Debug, Default)]
pub struct ApiUsers {
    /// The role of clients on this machine that prove no user.
    pub anonymous: Option<Role>,
    /// The users of the cluster who have the role admin.
    pub admins: BTreeSet<String>,
}

/// The HTTP API of a node.
pub struct Api {
    logins: Logins,
    sessions: Sessions<Session>,
    /// The source of the charts, if the listener has a console.
    recorder: OnceLock<Arc<Recorder>>,
    roles: ApiUsers,
    node: WeakNode,
}

impl Api {
    /// Returns the API. Only a simulation gives it a seed.
    #[must_use]
    pub fn new(node: &crate::Node, users: Arc<Users>, roles: ApiUsers, seed: Option<u64>) -> Arc<Api> {
        Arc::new(Api {
            logins: Logins::new(node.router().gate().clone(), users),
            sessions: Sessions::new(node.host(), node.config().site.zone.clone(), seed),
            recorder: OnceLock::new(),
            roles,
            node: node.downgrade(),
        })
    }

    /// Returns the API for one connection.
    #[must_use]
    pub fn service(self: &Arc<Api>, caller: Caller, has_tls: bool) -> Service {
        Service::new(self.connection(caller), has_tls)
    }

    /// Begins to record the load of the cluster, for the charts of the console.
    pub(crate) fn record_load(&self) {
        if let Some(monitor) = self.sessions.monitor() {
            self.recorder.get_or_init(|| Recorder::start(monitor.into()));
        }
    }

    fn session(&self, who: Who, caller: &Caller) -> Option<Arc<Session>> {
        self.sessions.of(who, caller, |routing| match self.recorder.get() {
            Some(recorder) => Session::new(routing.into()).with_recorder(recorder.clone()),
            None => Session::new(routing.into()),
        })
    }

    fn connection(self: &Arc<Api>, caller: Caller) -> Arc<Connection> {
        Arc::new(Connection { api: self.clone(), caller, last: Mutex::default() })
    }
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api").finish_non_exhaustive()
    }
}

/// The protocol of a listener: the API, with or without the console.
pub(crate) struct Http {
    pub(crate) api: Arc<Api>,
    pub(crate) has_tls: bool,
    pub(crate) has_console: bool,
}

impl Protocol for Http {
    async fn serve(
        &self,
        stream: impl Stream,
        caller: Caller,
        revoked: impl Future<Output = ()> + Send,
        mut stop: watch::Receiver<bool>,
    ) {
        let stop = async move { drop(stop.wait_for(|stop| *stop).await) };
        let served = async {
            if self.has_console {
                return duet_console::serve(stream, self.has_tls, self.api.connection(caller), stop).await;
            }
            let service = self.api.service(caller, self.has_tls);
            duet_http::serve(stream, |request| service.answer(request), stop).await;
        };
        tokio::select! {
            () = served => {}
            () = revoked => {}
        }
    }

    /// Without an answer, the client could not know that its write has not run.
    async fn refuse_revoked(&self, stream: impl Stream) {
        duet_http::serve(stream, |_| std::future::ready(Service::revoked()), std::future::pending()).await;
    }
}

struct Connection {
    api: Arc<Api>,
    caller: Caller,
    /// The user of the last request. The connection keeps this client, however many other users the node has.
    last: Mutex<Option<(Who, User)>>,
}

impl Connection {
    async fn who(&self, token: Option<&str>) -> Option<Who> {
        let Api { logins, roles, .. } = &*self.api;
        let caller = &self.caller;
        let proved = match token {
            Some(token) => Some(logins.person(token, caller).await.ok()?),
            None if self.has_valid_identity().await => logins.known_person(None, caller),
            None => {
                logins.refuse(caller, caller.certified.as_deref());
                return None;
            }
        };

        let anonymous = roles.anonymous.filter(|_| caller.address.ip().to_canonical().is_loopback());
        match (proved, anonymous) {
            (Some(Who::Client { name, .. }), _) if roles.admins.contains(&name) => {
                Some(Who::Client { name, role: Role::Admin })
            }
            (Some(who), _) => Some(who),
            (None, Some(role)) => Some(Who::Client { name: ANONYMOUS.into(), role }),
            (None, None) => {
                logins.refuse(caller, None);
                None
            }
        }
    }

    /// Returns `false` if the client's certificate of the cluster has expired for good.
    ///
    /// An enrolled key gets a new certificate at any time, so its expired one proves as much. Programs that speak only HTTP
    /// cannot renew theirs.
    async fn has_valid_identity(&self) -> bool {
        let (Some(identity), Some(key)) = (&self.caller.identity, self.caller.key) else { return true };
        if (self.api.now_ms() / 1000).cast_signed() <= identity.until_s {
            return true;
        }
        let Ok(node) = self.api.node.upgrade() else { return false };
        let owner = Box::pin(node.router().keys().owner(Fingerprint(key))).await;
        matches!(owner, Ok(KeyOwner::Client { name, role }) if name == identity.name && role == identity.role)
    }
}

impl duet_http::Authenticator for Connection {
    fn user<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, Option<User>> {
        Box::pin(async move {
            let who = self.who(token).await?;
            let mut last = self.last.lock();
            if last.as_ref().is_none_or(|(known, _)| *known != who) {
                let id = match &who {
                    Who::Client { name, .. } => format!("/{name}"),
                    Who::Guest(Guest { namespace, user: Some((name, _)) }) => format!("{namespace}/{name}"),
                    Who::Guest(_) | Who::Node(_) => return None,
                };
                let client = self.api.session(who.clone(), &self.caller)?.client().clone();
                let is_anonymous = id.strip_prefix('/') == Some(ANONYMOUS);
                *last = Some((who, User { id: id.into(), client, is_anonymous }));
            }
            last.as_ref().map(|(_, user)| user.clone())
        })
    }

    fn log_in<'a>(&'a self, user: &'a str, password: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { self.api.logins.log_in_person(&self.caller, user, password).await.ok() })
    }

    fn hash(&self, password: String) -> BoxFuture<'_, Option<PasswordHash>> {
        Box::pin(async { self.api.logins.users().hash(&NamespaceName::system(), password).await })
    }

    fn secret(&self) -> Option<Vec<u8>> {
        let node = self.api.node.upgrade().ok()?;
        let gate = node.router().gate();
        let secret = gate.policy().token_secret(&NamespaceName::system());
        // A new node replays the catalog from its beginning, and has no secret at first.
        let is_known = node.router().view().is_active(node.config().node) && !secret.is_empty();
        (is_known || gate.has_planted(duet_gate::Planted::KeysWithoutSecret)).then_some(secret)
    }

    fn node(&self) -> Option<&dyn ServingNode> {
        Some(&*self.api)
    }
}

impl ServingNode for Api {
    fn id(&self) -> NodeId {
        self.node.id()
    }

    fn now_ms(&self) -> u64 {
        self.node.upgrade().map_or(0, |node| node.clock().now_ms())
    }

    fn is_ready(&self, needs_majority: bool) -> bool {
        self.node.upgrade().is_ok_and(|node| if needs_majority { node.connected() } else { node.ready() }.is_ok())
    }

    fn name_of(&self, id: NamespaceId) -> Option<NamespaceName> {
        self.node.upgrade().ok()?.router().view().by_id(id).map(|(name, _)| name.clone())
    }

    fn hold(&self, namespace: &NamespaceName, body: Bytes) -> Bytes {
        self.logins.gate().hold_encoded(namespace, body)
    }

    fn is_deleted(&self, id: NamespaceId) -> bool {
        self.node.upgrade().is_ok_and(|node| node.router().view().is_deleted(id))
    }
}

impl duet_console::Authenticator for Connection {
    fn session(&self, token: Option<&str>) -> Option<Arc<Session>> {
        self.api.session(self.api.logins.known_person(token, &self.caller)?, &self.caller)
    }

    fn takes_passwords(&self) -> bool {
        true
    }
}
