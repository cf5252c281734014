//! The same calls on every way into the cluster, and a [workload](Workload) that chooses a way for each.

mod etcd;
mod http;
mod library;
mod workload;

use std::{sync::Arc, time::Duration};

use duet_client::{Class, Namespace};
use duet_front::Caller;
use duet_kit::checker::Value;
use duet_proto::{LeaseId, Role};
use rand::{Rng, seq::IteratorRandom};

pub(super) use self::workload::{Promises, Workload};
use super::{
    World,
    pauses::Pauses,
    text,
    world::{EtcdServices, HttpServices},
};

/// The name of the lock.
pub(super) const LOCK: &str = "ways/lock";
/// The time for which a client waits for the lock.
const LOCK_WAIT: Duration = Duration::from_secs(1);

/// A way in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Library,
    /// The library in a process that has only the token of a session.
    Session,
    Http,
    Etcd,
}

/// The path of one request.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) way: Way,
    /// The machine that gets a request of HTTP or etcd.
    pub(super) machine: u32,
    /// The token of an exported session, or the header `Duet-Session`.
    pub(super) session: String,
    pub(super) idempotency_key: Option<u64>,
    /// The header `Duet-Before-Ms`.
    pub(super) before_ms: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) enum Call {
    Get(String),
    Put(String, Value),
    /// A transaction that replaces the expected value, or else reads the key.
    Swap {
        key: String,
        expected: Option<Value>,
        value: Value,
    },
    Grant(Duration),
    Renew(LeaseId),
    Revoke(LeaseId),
    Lock(LeaseId),
}

/// The answer to any call.
#[derive(Debug, Default)]
pub(super) struct Reply {
    /// Whether the transaction has found the expected value, or the lock is taken.
    pub(super) held: bool,
    pub(super) value: Option<Value>,
    pub(super) lease: LeaseId,
    pub(super) session: String,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) class: Class,
    pub(super) text: String,
}

impl Failure {
    fn new(class: Class, text: impl ToString) -> Failure {
        Failure { class, text: text.to_string() }
    }
}

/// One user of a namespace. Cheap to clone.
#[derive(Clone)]
pub(super) struct Ways {
    pub(super) namespace: Namespace,
    caller: Caller,
    etcd: EtcdServices,
    http: HttpServices,
    pauses: Pauses,
}

impl Route {
    pub(super) fn new(way: Way, machine: u32) -> Route {
        Route { way, machine, session: String::new(), idempotency_key: None, before_ms: None }
    }
}

impl Ways {
    pub(super) async fn open(world: &mut World, client: u32, name: &str) -> Result<Ways, String> {
        let namespace = world.client(client, Role::Client).await?.namespace(name).map_err(text)?;
        let mut caller = Caller::new(([10, 0, 2, 1], 50_000).into(), Some(namespace.name().clone()));
        caller.certified = Some(format!("client-{client}").into());
        Ok(Ways { namespace, caller, etcd: world.etcd(), http: world.http.clone(), pauses: world.pauses.clone() })
    }

    /// Returns a route through any running node, on either side of a partition.
    pub(super) fn any_route(&self, way: Way, rng: &mut impl Rng) -> Route {
        Route::new(way, self.http.lock().keys().copied().choose(rng).unwrap_or(1))
    }

    pub(super) async fn send(&self, route: &Route, call: Call) -> Result<Reply, Failure> {
        match route.way {
            Way::Library => Box::pin(library::send(&self.namespace, call)).await,
            Way::Session => Box::pin(library::send_in_session(&self.namespace, &route.session, call)).await,
            Way::Http => http::send(self, route, call).await,
            Way::Etcd => {
                let service = self.etcd.lock().get(&route.machine).cloned().ok_or_else(is_down)?;
                self.on_machine(route.machine, etcd::send(&service, &self.caller, call)).await?
            }
        }
    }

    /// Runs the work of a node. It waits during a pause, and its answer is lost in a crash.
    async fn on_machine<T>(&self, machine: u32, work: impl Future<Output = T>) -> Result<T, Failure> {
        let process = || self.http.lock().get(&machine).cloned();
        let before = process().ok_or_else(is_down)?;
        let answer = self.pauses.of(machine).run(work).await;
        match process() {
            Some(after) if Arc::ptr_eq(&before, &after) => Ok(answer),
            _ => Err(Failure::new(Class::Unknown, "the node has crashed")),
        }
    }
}

fn is_down() -> Failure {
    Failure::new(Class::Retry, "the node is down")
}

/// Returns the number in a value. Other bytes become a number that no client writes, so the checker reports them.
fn number(value: &[u8]) -> Value {
    super::disks::parse_value(value).unwrap_or(Value::MAX)
}
