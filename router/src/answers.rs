//! The answers of this node to the [calls](crate::cluster::calls) of routers.

use duet_proto::{EpochId, Error, limits};
use futures::{StreamExt, stream};
use tokio::sync::mpsc;

use crate::{
    cluster::calls::{Asked, Question, Reply},
    placement::survey,
    rescue::recovery,
    serve::{Serving, conflicts},
};

/// Answers questions until the router ends.
pub(crate) async fn run(serving: &Serving, mut questions: mpsc::Receiver<Asked>) -> Error {
    let reply = |Asked { question, caller }| async move {
        serving.cluster.calls.reply(caller, answer(serving, question).await).await;
    };
    stream::poll_fn(|context| questions.poll_recv(context)).for_each_concurrent(limits::IN_FLIGHT, reply).await;
    Error::Unavailable { node: serving.cluster.config.me, why: "the router no longer accepts calls".into() }
}

/// Returns `None` if this node cannot answer now.
async fn answer(serving: &Serving, question: Question) -> Option<Reply> {
    let cluster = &*serving.cluster;
    match question {
        Question::Survey => survey::inventory(cluster).await.map(Reply::Inventory),
        Question::Remains => Some(Reply::Remains(recovery::remains(cluster).await.ok()?.into())),
        Question::Waiting(name) => Some(Reply::Waiting(serving.deferred_writes(&name))),
        Question::Version(id) => {
            cluster.view().by_id(id).map(|(_, record)| Reply::Version(record.epoch, record.version))
        }
        Question::Transfer(groups) => {
            for (namespace, epoch, to) in groups {
                // The next survey shows whether it has worked.
                let _ = cluster.strong.transfer(namespace, epoch, to).await;
            }
            Some(Reply::Done)
        }
        Question::Frontier(namespace, epoch) => {
            cluster.eventual.frontier(EpochId { namespace, epoch }).map(Reply::Frontier)
        }
        Question::FrontierAfter(namespace, epoch, time) => {
            cluster.eventual.frontier_after(EpochId { namespace, epoch }, time).await.map(Reply::Frontier)
        }
        Question::OfferConflicts(id, offered) => conflicts::wanted(serving, id, offered).await.map(Reply::Wanted),
        Question::TakeConflicts(id, entries) => conflicts::take(serving, id, entries).await.map(|()| Reply::Done),
    }
}
