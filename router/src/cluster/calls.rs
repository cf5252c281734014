//! Calls between the routers of two nodes. A call can be lost, so each one has a deadline.
//!
//! The answers need other rooms. So the questions wait in a queue for [`answers`](crate::answers), also those that a node asks
//! itself.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use duet_engine_eventual::Frontier;
use duet_proto::{Boot, ConflictId, Epoch, Hlc, NamespaceId, NamespaceName, NodeId, limits};
use duet_store::conflicts::Listed;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::{Cluster, admission};
use crate::{placement::survey::Inventory, rescue::recovery::Remains, serve::conflicts::Version};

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

/// A question that waits for the answer of this node.
pub(crate) struct Asked {
    pub(crate) question: Question,
    pub(crate) caller: Caller,
}

/// The receiver of an answer.
pub(crate) struct Caller(NodeId, Option<CallId>);

/// The calls of this node that wait for answers.
pub(crate) struct Calls {
    me: NodeId,
    asked: mpsc::Sender<Asked>,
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
    /// Returns the calls, and the questions that this node gets.
    pub(super) fn new(me: NodeId, out: &mpsc::Sender<(Option<NodeId>, Bytes)>) -> (Calls, mpsc::Receiver<Asked>) {
        let (asked, questions) = mpsc::channel(limits::IN_FLIGHT);
        (Calls { me, asked, out: out.downgrade(), next: AtomicU64::new(0), waiting: Mutex::default() }, questions)
    }

    /// Handles a message. A question beyond the limit is lost, like any other call.
    pub(super) fn receive(&self, from: NodeId, message: Message) {
        match message {
            Message::Question(id, question) => {
                drop(self.asked.try_send(Asked { question, caller: Caller(from, id) }))
            }
            Message::Answer(id, reply) => {
                if let Some((caller, reply)) = self.waiting.lock().remove(&(id, from)).zip(reply) {
                    let _ = caller.send(reply);
                }
            }
        }
    }

    /// Sends the answer to a question, if its caller waits for one.
    pub(crate) async fn reply(&self, Caller(node, id): Caller, reply: Option<Reply>) {
        if let Some(id) = id {
            self.send(node, Message::Answer(id, reply)).await;
        }
    }

    async fn send(&self, to: NodeId, message: Message) {
        if to == self.me {
            self.receive(to, message);
        } else if let Some(out) = self.out.upgrade() {
            let _ = out.send((Some(to), admission::encode_call(message))).await;
        }
    }
}

/// Asks a node, which may be this one.
pub(crate) async fn ask(cluster: &Cluster, to: NodeId, question: Question, deadline: Instant) -> Option<Reply> {
    let call = async {
        let calls = &cluster.calls;
        let (reply, answer) = oneshot::channel();
        let id = (cluster.config.start.boot, calls.next.fetch_add(1, Ordering::Relaxed));
        let _open = OpenCall(calls, (id, to));
        calls.waiting.lock().insert((id, to), reply);
        calls.send(to, Message::Question(Some(id), question)).await;
        answer.await.ok()
    };
    timeout_at(deadline, call).await.ok()?
}

/// Returns whether a node answers. An empty transfer is a question without an effect.
pub(crate) async fn answers(cluster: &Cluster, node: NodeId, deadline: Instant) -> bool {
    ask(cluster, node, Question::Transfer(Vec::new()), deadline).await.is_some()
}

/// Like [`ask`], without an answer.
pub(crate) async fn notify(cluster: &Cluster, to: NodeId, question: Question) {
    cluster.calls.send(to, Message::Question(None, question)).await;
}
