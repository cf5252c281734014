//! If this node is a site: its link to the centre, and what it knows of its copies. The room `site` keeps them current.

use std::{
    collections::BTreeMap,
    fmt, slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use duet_proto::{
    Answer, DataRequest, Epoch, Error, KeyRange, NamespaceId, NamespaceName, NodeId, Op, QuorumView, Request,
    Response, WatchPosition,
    deferred::Refusal,
    sites::{CopyCursor, GrantedKeys},
};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, RwLock, RwLockReadGuard, watch},
    time::Instant,
};

/// The connection of a site to its centre.
pub trait Uplink: fmt::Debug + Send + Sync {
    /// Returns the name of the site at its centre.
    fn site(&self) -> &str;
    /// Returns whether there is a connection.
    fn is_up(&self) -> bool;
    /// Waits until there is one.
    fn up(&self) -> BoxFuture<'_, ()>;
    /// Returns whether it dials an address.
    fn dials(&self, address: &str) -> bool;
    /// Lets it dial these addresses as well as those of its configuration.
    fn learn(&self, addresses: &[String]);
    /// Sends a request once.
    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Result<Response, Unanswered>>;
}

/// The reason why a request to the centre has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// It has not left.
    NotSent,
    /// It may have arrived.
    Lost,
}

/// The copies of a site. Other nodes have none.
#[derive(Default)]
pub(crate) struct Copies(Mutex<BTreeMap<NamespaceName, Arc<SiteCopy>>>);

/// A local strong namespace that holds a part of a namespace of the centre.
pub(crate) struct SiteCopy {
    pub(crate) name: NamespaceName,
    pub(crate) uplink: Arc<dyn Uplink>,
    node: NodeId,
    known: Mutex<Known>,
    /// Wakes the task that follows the centre.
    pub(crate) wanted: Notify,
    /// The number of that task's last request, and of the last one whose page is installed.
    requested: AtomicU64,
    installed: watch::Sender<u64>,
    /// Its writer loads a large state in parts, which no reader may see.
    pub(crate) is_whole: RwLock<()>,
}

/// The state of a copy.
#[derive(Default)]
pub(crate) struct Known {
    /// `None` if the site has lost its last grant, or the namespace was deleted.
    pub(crate) granted: Option<GrantedKeys>,
    /// `None` until a whole state is installed.
    pub(crate) held: Option<Arc<Held>>,
    /// The time at which the copy was last known to be current.
    pub(crate) confirmed: Option<Instant>,
    /// Whether no change is known to be missing.
    pub(crate) is_settled: bool,
    /// The latest epoch and log index that the centre has told.
    pub(crate) position: (Epoch, u64),
}

/// The description of an installed state. It is a record of the copy, so it changes in the same step as the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) cursor: CopyCursor,
    pub(crate) ranges: Vec<KeyRange>,
    /// The writes of the outbox up to this number are part of the state, or are refused.
    pub(crate) mark: u64,
    /// The writes up to this number were meant for an earlier namespace of the name.
    pub(crate) replaced_up_to: u64,
}

/// The part of a centre's life in which a namespace loses no write. A restore or a recovery ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) namespace: NamespaceId,
    generation: u32,
}

impl Copies {
    pub(crate) fn get(&self, name: &NamespaceName) -> Option<Arc<SiteCopy>> {
        self.0.lock().get(name).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<SiteCopy>> {
        self.0.lock().values().cloned().collect()
    }

    pub(crate) fn add(&self, name: &NamespaceName, uplink: Arc<dyn Uplink>, node: NodeId) -> Arc<SiteCopy> {
        let copy = Arc::new(SiteCopy {
            name: name.clone(),
            uplink,
            node,
            known: Mutex::default(),
            wanted: Notify::new(),
            requested: AtomicU64::new(0),
            installed: watch::Sender::new(0),
            is_whole: RwLock::new(()),
        });
        self.0.lock().insert(name.clone(), copy.clone());
        copy
    }

    /// Gives the copies in the answer to an administrator the modes that they have at the centre.
    pub(crate) fn with_central_modes(&self, mut response: Response) -> Response {
        let infos = match &mut response {
            Response::Namespaces(all) => &mut all[..],
            Response::Namespace(info) => slice::from_mut(info),
            Response::Switch(switch) => slice::from_mut(&mut switch.namespace),
            _ => &mut [],
        };
        for info in infos {
            if let Some(held) = self.get(&info.name).and_then(|copy| copy.held().ok()) {
                info.mode = held.cursor.mode();
            }
        }
        response
    }

    pub(crate) fn remove(&self, name: &NamespaceName) {
        self.0.lock().remove(name);
    }
}

impl SiteCopy {
    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    pub(crate) fn held(&self) -> Result<Arc<Held>, Error> {
        let why = || format!("this site is still receiving its copy of {}", self.name);
        self.known().held.clone().ok_or_else(|| Error::Unavailable { node: self.node, why: why() })
    }

    /// Waits until the copy is a whole state. It stays one as long as the caller has the guard.
    pub(crate) async fn whole(&self) -> Result<RwLockReadGuard<'_, ()>, Error> {
        let guard = self.is_whole.read().await;
        self.held().map(|_| guard)
    }

    /// Returns the id that the namespace has at the centre.
    pub(crate) fn origin(&self) -> Result<NamespaceId, Error> {
        Ok(self.held()?.cursor.namespace)
    }

    /// Returns the history that the copy follows.
    pub(crate) fn history(&self) -> Option<History> {
        let known = self.known();
        let CopyCursor { namespace, era, .. } = known.held.as_ref().filter(|_| known.granted.is_some())?.cursor;
        Some(History { namespace, generation: era.generation })
    }

    /// Returns the reason why a write of the outbox must not be sent any more.
    pub(crate) fn refusal_of(&self, number: u64) -> Option<Refusal> {
        let known = self.known();
        let is_replaced = known.held.as_ref().is_some_and(|held| number <= held.replaced_up_to);
        is_replaced.then_some(Refusal::Replaced).or(known.granted.is_none().then_some(Refusal::Denied))
    }

    /// Waits until the copy has all that the centre has now.
    pub(crate) async fn refresh(&self) {
        let next = self.requested.load(SeqCst) + 1;
        self.wanted.notify_one();
        let _ = self.installed.subscribe().wait_for(|installed| *installed >= next).await;
    }

    /// Returns the number of the next request for a page.
    pub(crate) fn begin_request(&self) -> u64 {
        self.requested.fetch_add(1, SeqCst) + 1
    }

    pub(crate) fn note_installed(&self, request: u64) {
        self.installed.send_replace(request);
    }

    /// Runs a request at the centre.
    pub(crate) async fn send(&self, mut request: DataRequest, timeout: Duration) -> Result<Answer, Error> {
        let is_write = request.op.is_write();
        // A member that lacks a value of the copy would take that value for deleted.
        if let (Op::Replay(_), WatchPosition::Frontier(token)) = (&request.op, &self.held()?.cursor.place) {
            request.tokens.push(token.clone());
        }
        match self.uplink.call(Request::Data(request), timeout).await {
            Ok(Response::Data(answer)) => {
                self.known().position = (answer.meta.epoch, answer.meta.position);
                Ok(answer)
            }
            Ok(Response::Error(Error::Compacted { .. })) => {
                self.wanted.notify_one();
                let why = format!("the centre has replaced {}, and this site is receiving the new one", self.name);
                Err(Error::Unavailable { node: self.node, why })
            }
            Ok(Response::Error(error)) => Err(error),
            Err(Unanswered::NotSent) => Err(self.without_link()),
            _ if is_write => Err(Error::OutcomeUnknown { why: "the centre of this site has not answered".into() }),
            _ => Err(self.without_link()),
        }
    }

    pub(crate) fn without_link(&self) -> Error {
        Error::NoQuorum { namespace: self.name.clone(), seen: QuorumView::default() }
    }
}
