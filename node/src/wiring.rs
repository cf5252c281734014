//! Connects the channels of the engines and the router with the lanes of the transport.
//!
//! Received messages go directly from the transport's queues to their engine. Raft's frames go directly
//! to the transport's queues, and other messages to peers pass through a task. No task waits for one
//! peer while it has a message for another.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    future::Future,
};

use bytes::Bytes;
use duet_engine_eventual::{PeerLink as EventualLink, Sorter as EventualSorter};
use duet_engine_strong::{PeerLink as StrongLink, Sorter as StrongSorter};
use duet_proto::{FrameSink, NodeId};
use duet_router::PeerLink as RouterLink;
use duet_transport::{Lane, Peers, SendError};
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::sync::mpsc;

/// Frames with gossip.
const GOSSIP_OUT: usize = 64;
/// Pieces of snapshots, of up to 256 KiB each.
const BULK_OUT: usize = 32;
/// Pieces of snapshots that wait for one peer. The engine sends fewer before the peer asks again.
const BULK_BACKLOG: usize = 64;
/// Messages about the admission of nodes with empty disks.
const ADMISSION_OUT: usize = 64;

type Frames = mpsc::Receiver<(NodeId, Bytes)>;

/// Connects the strong engine to its lanes. The future sends its snapshots, and ends with the
/// engine.
pub(crate) fn strong(peers: &Peers, drivers: usize) -> (StrongLink, impl Future<Output = ()> + Send + 'static) {
    let raft_out = sink(peers, Lane::Raft);
    let (bulk_out, bulk) = mpsc::channel(BULK_OUT);
    let sorter = StrongSorter::new(drivers);
    let frames = sorter.clone();
    let pieces = sorter.clone();
    let raft_in = peers.sort_incoming(Lane::Raft, sorter.drivers(), move |from, frame| frames.raft(from, frame));
    let bulk_in = peers.sort_incoming(Lane::Bulk, sorter.drivers(), move |_, piece| pieces.bulk(piece));
    let raft_in = raft_in.unwrap_or_default();
    let bulk_in = bulk_in.unwrap_or_default();
    let link = StrongLink { raft_out, raft_in, bulk_out, bulk_in, sorter };
    let to = peers.clone();
    let send = move |node, piece| {
        let to = to.clone();
        async move {
            // If the peer cannot be reached, it misses pieces and asks for them again.
            let _ = to.send(node, Lane::Bulk, piece).await;
        }
    };
    (link, send_in_order(bulk, send))
}

/// Connects the eventual engine to its lanes. The future sends its gossip, and ends with the
/// engine.
pub(crate) fn eventual(peers: &Peers, drivers: usize) -> (EventualLink, impl Future<Output = ()> + Send + 'static) {
    let sync_out = sink(peers, Lane::Sync);
    let (gossip_out, gossip) = mpsc::channel(GOSSIP_OUT);
    let sorter = EventualSorter::new(drivers);
    let frames = sorter.clone();
    let sync_in = peers.sort_incoming(Lane::Sync, sorter.drivers(), move |from, frame| frames.sync(from, frame));
    let sync_in = sync_in.unwrap_or_default();
    let gossip_in = incoming(peers, Lane::Gossip);
    let link = EventualLink { sync_out, sync_in, gossip_out, gossip_in, sorter };
    (link, send_or_drop(Lane::Gossip, gossip, peers.clone()))
}

/// Connects the router to its lane. The future sends its messages, and ends with the router.
pub(crate) fn router(peers: &Peers) -> (RouterLink, impl Future<Output = ()> + Send + 'static) {
    let (out, mut messages) = mpsc::channel(ADMISSION_OUT);
    let link = RouterLink { out, incoming: incoming(peers, Lane::Admission) };
    let peers = peers.clone();
    let pump = async move {
        while let Some((to, message)) = messages.recv().await {
            for node in to.map_or_else(|| peers.connected(), |node| vec![node]) {
                // If a node misses this message, one of the two asks again.
                let _ = peers.try_send(node, Lane::Admission, message.clone());
            }
        }
    };
    (link, pump)
}

/// Returns the sink for a lane. If a peer cannot be reached or its queue is full, the frame is dropped. The engines repeat
/// the messages that still matter.
fn sink(peers: &Peers, lane: Lane) -> FrameSink {
    let peers = peers.clone();
    FrameSink::new(move |node, flow, frame| {
        !matches!(peers.try_send_in(node, lane, flow, frame), Err(SendError::Full))
    })
}

fn incoming(peers: &Peers, lane: Lane) -> Frames {
    peers.take_incoming(lane).unwrap_or_else(|| mpsc::channel(1).1)
}

/// Sends frames without waiting. If a peer cannot be reached or its queue is full, the frame is
/// dropped. The engine repeats messages that still matter.
async fn send_or_drop(lane: Lane, mut frames: Frames, peers: Peers) {
    while let Some((node, frame)) = frames.recv().await {
        let _ = peers.try_send(node, lane, frame);
    }
}

/// Sends pieces of snapshots in order, and waits until the lane of their peer has room. If a piece
/// is lost, its receiver waits for a second before it asks again.
async fn send_in_order<F>(mut pieces: Frames, send: impl Fn(NodeId, Bytes) -> F)
where
    F: Future<Output = ()>,
{
    // A peer has an entry as long as one of its pieces is being sent.
    let mut backlog: BTreeMap<NodeId, VecDeque<Bytes>> = BTreeMap::new();
    let mut sends = FuturesUnordered::new();
    let one = |node, piece| send(node, piece).map(move |()| node);
    loop {
        tokio::select! {
            biased;
            Some(node) = sends.next(), if !sends.is_empty() => {
                match backlog.get_mut(&node).and_then(VecDeque::pop_front) {
                    Some(piece) => sends.push(one(node, piece)),
                    None => drop(backlog.remove(&node)),
                }
            }
            next = pieces.recv() => match next {
                Some((node, piece)) => match backlog.entry(node) {
                    Entry::Vacant(idle) => {
                        idle.insert(VecDeque::new());
                        sends.push(one(node, piece));
                    }
                    Entry::Occupied(mut waiting) if waiting.get().len() < BULK_BACKLOG => {
                        waiting.get_mut().push_back(piece);
                    }
                    Entry::Occupied(_) => {}
                },
                None => return,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn a_blocked_peer_does_not_delay_others() {
        let (to, pieces) = mpsc::channel(4);
        let (sent, mut arrived) = mpsc::unbounded_channel();
        let (open, stuck) = tokio::sync::watch::channel(false);
        let pump = tokio::spawn(send_in_order(pieces, move |node, piece: Bytes| {
            let sent = sent.clone();
            let mut stuck = stuck.clone();
            async move {
                // Smaller numbers take longer, so the order shows whether the function waits for
                // each piece.
                for _ in piece[0]..200 {
                    yield_now().await;
                }
                if node == NodeId(1) {
                    stuck.wait_for(|open| *open).await.unwrap();
                }
                sent.send((node, piece[0])).unwrap();
            }
        }));
        for i in 0..100 {
            to.send((NodeId(1), vec![i].into())).await.unwrap();
            to.send((NodeId(2), vec![i].into())).await.unwrap();
            if i % 50 == 49 {
                for expected in i - 49..=i {
                    assert_eq!(arrived.recv().await, Some((NodeId(2), expected)));
                }
            }
        }
        open.send(true).unwrap();
        let kept = BULK_BACKLOG as u8 + 1;
        for expected in 0..kept {
            assert_eq!(arrived.recv().await, Some((NodeId(1), expected)));
        }
        // The piece beyond the backlog was dropped, and the lane continues.
        to.send((NodeId(1), vec![250].into())).await.unwrap();
        assert_eq!(arrived.recv().await, Some((NodeId(1), 250)));
        drop(to);
        pump.await.unwrap();
        assert_eq!(arrived.recv().await, None);
    }
}
