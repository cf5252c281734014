//! The users of the console and of the HTTP API. Each gets a client whose requests are all calls of this node's service.
//!
//! Such a client has neither sockets nor certificates. It chooses the member, and the service checks the request and runs or
//! relays it. So a request is routed once.

use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_client::{BoxFuture, Client, LocalNode};
use duet_console::{Recorder, Session};
use duet_front::{Call, Caller, Host, Origin, Route, Users};
use duet_gate::{Charge, ClientContext, Gate};
use duet_proto::{LocalNamespace, NamespaceName, NodeId, PasswordHash, Request, Requester, Response, Who, Zone};
use duet_routing::{Cluster, ClusterConfig};
use parking_lot::Mutex;

/// The number of clients that are kept. A user whose client was dropped gets another one.
const KEPT: usize = 256;

/// The clients of a service's users.
pub(crate) struct UserClients {
    host: Arc<dyn Host>,
    users: Arc<Users>,
    zone: Option<Zone>,
    /// The latest is first.
    kept: Mutex<VecDeque<(Who, IpAddr, Arc<Session>)>>,
    /// In a simulation, the seed of the next client.
    seed: Option<AtomicU64>,
    /// The source of the charts, if the service has a console.
    recorder: OnceLock<Arc<Recorder>>,
}

impl UserClients {
    pub(crate) fn new(host: Arc<dyn Host>, users: Arc<Users>, zone: Option<Zone>, seed: Option<u64>) -> UserClients {
        UserClients {
            host,
            users,
            zone,
            kept: Mutex::default(),
            seed: seed.map(AtomicU64::new),
            recorder: OnceLock::new(),
        }
    }

    /// Begins to record the load of the cluster, for the charts of the console.
    pub(crate) fn record_load(&self) {
        if let Some(monitor) = self.client(None) {
            self.recorder.get_or_init(|| Recorder::start(monitor));
        }
    }

    pub(crate) async fn hash(&self, password: String) -> Option<PasswordHash> {
        self.users.hash(&NamespaceName::system(), password).await
    }

    pub(crate) fn gate(&self) -> &Gate {
        self.host.gate()
    }

    /// Returns the user of a token, or else that of the connection's certificate.
    pub(crate) fn user(&self, token: Option<&str>, caller: &Caller) -> Option<Who> {
        duet_front::person(token, caller, &*self.gate().policy(), self.gate().now_ms())
    }

    /// Returns the client of a user on the caller's host.
    pub(crate) fn session(&self, who: Who, caller: &Caller) -> Option<Arc<Session>> {
        caller.note_user(&who);
        let host = &self.host;
        let address = caller.address;
        let mut kept = self.kept.lock();
        let known = kept.iter().position(|(other, ip, _)| *other == who && *ip == address.ip());
        let client = match known.and_then(|at| kept.remove(at)) {
            Some((_, _, client)) => client,
            None => {
                let client = host.gate().context(Requester { who: who.clone(), address: Some(address) });
                let mut session = Session::new(self.client(Some(client))?);
                if let Some(recorder) = self.recorder.get() {
                    session = session.with_recorder(recorder.clone());
                }
                Arc::new(session)
            }
        };
        kept.truncate(KEPT - 1);
        kept.push_front((who, address.ip(), client.clone()));
        Some(client)
    }

    /// Returns a token if the password is right. Both outcomes enter the audit log.
    pub(crate) async fn log_in(&self, caller: &Caller, user: &str, password: &str) -> Option<String> {
        let gate = self.host.gate();
        gate.catch_up().await;
        let token = self.users.log_in(user, password, &*gate.policy(), gate.now_ms()).await;
        let token = token.inspect_err(|denied| caller.note_refusal(gate, "log in", Some(user), *denied)).ok()?;
        caller.note_login(gate, self.user(Some(&token), caller)?);
        Some(token)
    }

    /// Returns a new client of a user, or without one a monitor.
    fn client(&self, client: Option<Arc<ClientContext>>) -> Option<Client> {
        let connection = Arc::new(UserConnection { host: self.host.clone(), client, to: self.host.id() });
        let config = ClusterConfig {
            local: Some((self.host.id(), connection)),
            zone: self.zone.clone(),
            seed: self.seed.as_ref().map(|seed| seed.fetch_add(1, Relaxed)),
            sheds_reads: true,
            ..ClusterConfig::default()
        };
        Some(Arc::new(Cluster::new(config).ok()?).into())
    }
}

/// A user's connection to one node, through the service of this node.
#[derive(Clone, Debug)]
struct UserConnection {
    host: Arc<dyn Host>,
    /// `None` for a monitor, which can learn no key and change nothing.
    client: Option<Arc<ClientContext>>,
    to: NodeId,
}

impl LocalNode for UserConnection {
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response> {
        let UserConnection { host, client, to } = self.clone();
        let answer = async move {
            let call = Call { request, route: Route::Node(to), timeout };
            let origin = client.as_deref().map_or(Origin::Monitor, |client| Origin::Client(client, Charge::Request));
            host.call(origin, call).await
        };
        Box::pin(async move { answer.await.unwrap_or_else(Response::Error) })
    }

    fn now_ms(&self) -> u64 {
        self.host.now_ms()
    }

    fn namespace(&self, name: &NamespaceName) -> Option<LocalNamespace> {
        self.host.namespace(name)
    }

    fn hears(&self, other: NodeId) -> bool {
        self.host.hears(other)
    }

    fn way_to(&self, to: NodeId) -> Option<Arc<dyn LocalNode>> {
        Some(Arc::new(UserConnection { to, ..self.clone() }))
    }
}
