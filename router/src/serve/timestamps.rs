//! Timestamps: numbers that are unique and rise across the whole cluster.
//!
//! A command in the log of the system group reserves a range of numbers. If a request begins after
//! another one has ended, its command is later in the log, so it gets a higher number, on any node.
//! For that reason a node reserves numbers only for requests that wait, never in advance:
//!
//! ```text
//!   with reserved stocks:  node 1 has 1000 to 1999, node 2 has 2000 to 2999
//!   a client gets 2000 from node 2 and tells another client, which then gets 1000 from node 1
//! ```
//!
//! All requests that arrive during one command share the next one.

use duet_engine_strong::machine::Command;
use duet_proto::{Epoch, Error, Hlc, NamespaceId, Resource, limits};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::Serving;
use crate::cluster::Cluster;

/// A request for timestamps that waits.
#[derive(Debug)]
pub(crate) struct TimestampRequest {
    count: u32,
    deadline: Instant,
    reply: oneshot::Sender<Result<u64, Error>>,
}

/// The queue of requests for timestamps.
pub(crate) struct Timestamps(mpsc::UnboundedSender<TimestampRequest>);

impl Timestamps {
    /// Returns the queue, and its end for [`serve`].
    pub(crate) fn new() -> (Timestamps, mpsc::UnboundedReceiver<TimestampRequest>) {
        let (queue, requests) = mpsc::unbounded_channel();
        (Timestamps(queue), requests)
    }
}

/// Returns the first of `count` consecutive numbers.
pub(crate) async fn take(serving: &Serving, count: u32, deadline: Instant) -> Result<u64, Error> {
    let cluster = &*serving.cluster;
    if count == 0 {
        return Err(Error::InvalidRequest { why: "no timestamps are asked for: the count is at least 1".into() });
    }
    if count > limits::TIMESTAMPS {
        let what = Resource::Timestamps;
        let limit = limits::TIMESTAMPS;
        return Err(Error::TooLarge { what, size: count.into(), limit: limit.into() });
    }
    cluster.barrier.pass(&cluster.catalog, deadline).await?;
    let (reply, answer) = oneshot::channel();
    let stopped = || Error::Unavailable { node: cluster.config.me, why: "it is stopping".into() };
    serving.timestamps.0.send(TimestampRequest { count, deadline, reply }).map_err(|_| stopped())?;
    answer.await.unwrap_or_else(|_| Err(stopped()))
}

/// Serves requests for timestamps until the router ends.
pub(crate) async fn serve(cluster: &Cluster, mut requests: mpsc::UnboundedReceiver<TimestampRequest>) -> Error {
    let mut waiting = Vec::new();
    loop {
        // The sum of all counts must fit the command.
        if requests.recv_many(&mut waiting, (u32::MAX / limits::TIMESTAMPS) as usize).await == 0 {
            return Error::Unavailable {
                node: cluster.config.me,
                why: "the router no longer accepts requests for timestamps".into(),
            };
        }
        let deadline = waiting.iter().map(|request| request.deadline).max().unwrap_or_else(Instant::now);
        let count = waiting.iter().map(|request| request.count).sum();
        let proposed = Hlc::from_millis(cluster.clock.now_ms());
        let reserve = move |request| Command::Timestamps { request, proposed, count };
        let taken = cluster.strong.propose(NamespaceId::SYSTEM, Epoch::FIRST, reserve, deadline).await;
        let mut next = taken.map(|stamp| stamp.hlc.0);
        for TimestampRequest { count, reply, .. } in waiting.drain(..) {
            let _ = reply.send(next.clone());
            next = next.map(|first| first + u64::from(count));
        }
    }
}
