//! The sessions of the protocols that use the client library: the HTTP API and the console.
//!
//! A session has neither sockets nor certificates. It chooses the member for each request, and retries. The node then checks
//! the request, and runs it or relays it once. So a request is routed only here.

use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_gate::{Charge, ClientContext};
use duet_proto::{LocalNamespace, NamespaceName, NodeId, Request, Requester, Response, Who, Zone};
use duet_routing::{Cluster, ClusterConfig, LocalNode};
use duet_transport::BoxFuture;
use parking_lot::Mutex;

use crate::{Call, Caller, Host, Origin, Route};

/// The number of sessions that are kept. A user whose session was dropped gets another one.
const KEPT: usize = 256;

/// The host of a caller, and the key of its certificate.
type Place = (IpAddr, Option<[u8; 32]>);

/// The sessions of a listener's users. `S` is a session with all that its protocol keeps beside it.
#[derive(Debug)]
pub struct Sessions<S> {
    host: Arc<dyn Host>,
    zone: Option<Zone>,
    /// The latest is first.
    kept: Mutex<VecDeque<(Who, Place, Arc<S>)>>,
    /// In a simulation, the seed of the next session.
    seed: Option<AtomicU64>,
}

impl<S> Sessions<S> {
    /// Returns no sessions. Reads prefer the members in `zone`. Only a simulation has a seed.
    #[must_use]
    pub fn new(host: Arc<dyn Host>, zone: Option<Zone>, seed: Option<u64>) -> Sessions<S> {
        Sessions { host, zone, kept: Mutex::default(), seed: seed.map(AtomicU64::new) }
    }

    /// Returns the session of a user on the caller's host. `begin` completes a new one.
    pub fn of(&self, who: Who, caller: &Caller, begin: impl FnOnce(Arc<Cluster>) -> S) -> Option<Arc<S>> {
        caller.note_user(&who);
        let address = caller.address;
        let place = (address.ip(), caller.key);
        let mut kept = self.kept.lock();
        let known = kept.iter().position(|(other, from, _)| *other == who && *from == place);
        let session = match known.and_then(|at| kept.remove(at)) {
            Some((_, _, session)) => session,
            None => {
                let context = self.host.gate().context(Requester { who: who.clone(), address: Some(address) });
                context.note_certificates(caller.certificates.clone());
                Arc::new(begin(self.routing(Some(context))?))
            }
        };
        kept.truncate(KEPT - 1);
        kept.push_front((who, place, session.clone()));
        Some(session)
    }

    /// Returns a session for a [monitor](Origin::Monitor).
    pub fn monitor(&self) -> Option<Arc<Cluster>> {
        self.routing(None)
    }

    fn routing(&self, client: Option<Arc<ClientContext>>) -> Option<Arc<Cluster>> {
        let connection = Arc::new(UserConnection { host: self.host.clone(), client, to: self.host.id() });
        let config = ClusterConfig {
            local: Some((self.host.id(), connection)),
            zone: self.zone.clone(),
            seed: self.seed.as_ref().map(|seed| seed.fetch_add(1, Relaxed)),
            sheds_reads: true,
            ..ClusterConfig::default()
        };
        Cluster::new(config).ok().map(Arc::new)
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
        Box::pin(async move {
            let call = Call { request, route: Route::Node(to), timeout };
            let origin = client.as_deref().map_or(Origin::Monitor, |client| Origin::Client(client, Charge::Request));
            host.call(origin, call).await.unwrap_or_else(Response::Error)
        })
    }

    fn clock_steps(&self) -> duet_proto::ClockSteps {
        self.host.clock_steps()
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
