//! Calls between the routers of two nodes. A call can be lost, so each one has a deadline.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use duet_engine_eventual::Frontier;
use duet_proto::{Boot, ConflictId, Epoch, EpochId, Hlc, NamespaceId, NamespaceName, NodeId};
use duet_store::conflicts::Listed;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::admission;
use crate::{
    placement::survey::{self, Inventory},
    rescue::recovery::{self, Remains},
    serve::conflicts::{self, Version},
    state::RouterState,
};

/// The id of a call. An answer to an earlier start of the node must fit none.
type CallId = (Boot, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A question. Without an id, it gets no answer.
    Question(Option<CallId>, Question),
    /// `None` if the node cannot answer now.
    Answer(CallId, Option<Reply>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Asks for the inventory, for the placement driver.
    Survey,
    /// Asks the leader of these groups to hand each over to a node.
    Transfer(Vec<(NamespaceId, Epoch, NodeId)>),
    /// Asks for the durable frontier of a replica.
    Frontier(NamespaceId, Epoch),
    /// Asks which entries of the sender's list the node lacks.
    OfferConflicts(NamespaceId, Vec<(ConflictId, Version)>),
    TakeConflicts(NamespaceId, Vec<Listed>),
    /// Asks for the replicas that have survived.
    Remains,
    /// Asks for the number of deferred writes that wait.
    Waiting(NamespaceName),
    /// Asks for the epoch and the version of a namespace in the node's view.
    Version(NamespaceId),
    /// Asks for a frontier with all of the node's own writes before a time.
    FrontierAfter(NamespaceId, Epoch, Hlc),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Inventory(Inventory),
    Frontier(Frontier),
    Wanted(Vec<ConflictId>),
    Remains(Box<Remains>),
    Waiting(u64),
    Version(Epoch, u64),
}

/// The calls of this node that wait for answers.
pub(crate) struct Calls {
    out: mpsc::WeakSender<(Option<NodeId>, Bytes)>,
    next: AtomicU64,
    waiting: Mutex<BTreeMap<(CallId, NodeId), oneshot::Sender<Reply>>>,
}

/// A call that is forgotten when its caller leaves.
struct OpenCall<'a>(&'a Calls, (CallId, NodeId));

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Calls {
    pub(crate) fn new(out: &mpsc::Sender<(Option<NodeId>, Bytes)>) -> Calls {
        Calls { out: out.downgrade(), next: AtomicU64::new(0), waiting: Mutex::default() }
    }

    async fn send(&self, to: NodeId, message: Message) {
        if let Some(out) = self.out.upgrade() {
            let _ = out.send((Some(to), admission::encode_call(message))).await;
        }
    }
}

/// Asks a node, which may be this one.
pub(crate) async fn ask(router: &RouterState, to: NodeId, question: Question, deadline: Instant) -> Option<Reply> {
    let call = async {
        if to == router.config.me {
            return Box::pin(answer(router, question)).await;
        }
        let calls = &router.calls;
        let (reply, answer) = oneshot::channel();
        let id = (router.config.start.boot, calls.next.fetch_add(1, Ordering::Relaxed));
        let _open = OpenCall(calls, (id, to));
        calls.waiting.lock().insert((id, to), reply);
        calls.send(to, Message::Question(Some(id), question)).await;
        answer.await.ok()
    };
    timeout_at(deadline, call).await.ok()?
}

/// Returns whether a node answers. An empty transfer is a question without an effect, which every build knows.
pub(crate) async fn answers(router: &RouterState, node: NodeId, deadline: Instant) -> bool {
    ask(router, node, Question::Transfer(Vec::new()), deadline).await.is_some()
}

/// Like [`ask`], without an answer.
pub(crate) async fn notify(router: &RouterState, to: NodeId, question: Question) {
    if to == router.config.me {
        answer(router, question).await;
    } else {
        router.calls.send(to, Message::Question(None, question)).await;
    }
}

/// Handles a message of another node.
pub(crate) async fn receive(router: &RouterState, from: NodeId, message: Message) {
    match message {
        Message::Question(id, question) => {
            if let (reply, Some(id)) = (answer(router, question).await, id) {
                router.calls.send(from, Message::Answer(id, reply)).await;
            }
        }
        Message::Answer(id, reply) => {
            if let Some((caller, reply)) = router.calls.waiting.lock().remove(&(id, from)).zip(reply) {
                let _ = caller.send(reply);
            }
        }
    }
}

async fn answer(router: &RouterState, question: Question) -> Option<Reply> {
    match question {
        Question::Survey => survey::inventory(router).await.map(Reply::Inventory),
        Question::Remains => Some(Reply::Remains(recovery::remains(router).await.ok()?.into())),
        Question::Waiting(name) => Some(Reply::Waiting(router.outboxes.waiting(&name))),
        Question::Version(id) => {
            router.view().by_id(id).map(|(_, record)| Reply::Version(record.epoch, record.version))
        }
        Question::Transfer(groups) => {
            for (namespace, epoch, to) in groups {
                // The next survey shows whether it has worked.
                let _ = router.strong.transfer(namespace, epoch, to).await;
            }
            Some(Reply::Done)
        }
        Question::Frontier(namespace, epoch) => {
            router.eventual.frontier(EpochId { namespace, epoch }).map(Reply::Frontier)
        }
        Question::FrontierAfter(namespace, epoch, time) => {
            router.eventual.frontier_after(EpochId { namespace, epoch }, time).await.map(Reply::Frontier)
        }
        Question::OfferConflicts(id, offered) => conflicts::wanted(router, id, offered).await.map(Reply::Wanted),
        Question::TakeConflicts(id, entries) => conflicts::take(router, id, entries).await.map(|()| Reply::Done),
    }
}
