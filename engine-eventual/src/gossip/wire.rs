//! chitchat's messages on the gossip lane.
//!
//! chitchat identifies nodes by socket addresses. Here an address encodes a node's id and has no
//! meaning in the network. The lane delivers a message to a node, and names the sending node
//! according to its certificate.

use std::{
    net::{Ipv6Addr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use chitchat::{
    ChitchatMessage, Deserializable, Serializable,
    transport::{Socket, Transport},
};
use duet_proto::NodeId;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use crate::handle::{Board, count};

/// The block of unique local addresses that encode ids.
const BLOCK: u16 = 0xfd0d;
const NODE: u16 = 1;
const ANY_PEER: u16 = 2;

/// Returns the address of a node.
pub(super) fn address(node: NodeId) -> SocketAddr {
    let [high, low] = [(node.0 >> 16) as u16, node.0 as u16];
    SocketAddr::new(Ipv6Addr::new(BLOCK, 0, 0, 0, 0, 0, high, low).into(), NODE)
}

/// Returns the address of any peer. chitchat's seeds are fixed when it starts, but the peers of
/// this node change.
pub(super) fn any_peer() -> SocketAddr {
    SocketAddr::new(Ipv6Addr::new(BLOCK, 0, 0, 0, 0, 0, 0, 0).into(), ANY_PEER)
}

/// Returns the node that an address encodes.
fn node(address: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V6(v6) = address else { return None };
    match (v6.ip().segments(), v6.port()) {
        ([BLOCK, 0, 0, 0, 0, 0, high, low], NODE) => Some(NodeId(u32::from(high) << 16 | u32::from(low))),
        _ => None,
    }
}

/// The gossip lane as a transport for chitchat. Its channels outlive the task that uses them.
pub(super) struct Lane {
    pub(super) out: mpsc::Sender<(NodeId, Bytes)>,
    pub(super) inbox: Arc<Mutex<mpsc::Receiver<(NodeId, Bytes)>>>,
    pub(super) board: Arc<Board>,
}

#[async_trait::async_trait]
impl Transport for Lane {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        // This waits until the previous task has released the channel.
        let inbox = self.inbox.clone().lock_owned().await;
        Ok(Box::new(LaneSocket { out: self.out.clone(), inbox, board: self.board.clone(), last: NodeId(0) }))
    }
}

struct LaneSocket {
    out: mpsc::Sender<(NodeId, Bytes)>,
    inbox: OwnedMutexGuard<mpsc::Receiver<(NodeId, Bytes)>>,
    board: Arc<Board>,
    /// The last peer that was chosen for the address of any peer.
    last: NodeId,
}

impl LaneSocket {
    fn any_peer(&mut self) -> Option<NodeId> {
        let peers = self.board.peers();
        let after = peers.range(NodeId(self.last.0.saturating_add(1))..).next();
        let next = *after.or(peers.first())?;
        self.last = next;
        Some(next)
    }
}

#[async_trait::async_trait]
impl Socket for LaneSocket {
    /// Sends a message and never fails, because chitchat would take an error as the end of the
    /// transport. Messages that the lane cannot take, or that have no peer to go to, are lost.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let to = if to == any_peer() { self.any_peer() } else { node(to) };
        if let Some(to) = to {
            let _ = self.out.try_send((to, message.serialize_to_vec().into()));
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        while let Some((from, bytes)) = self.inbox.recv().await {
            let mut rest = &bytes[..];
            match ChitchatMessage::deserialize(&mut rest) {
                Ok(message) => return Ok((address(from), message)),
                Err(error) => {
                    tracing::warn!(%from, %error, "refused a malformed gossip message");
                    count(&self.board.counts.gossip_malformed);
                }
            }
        }
        // The lane has closed, because the node is stopping.
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_encodes_a_node() {
        for id in [0, 1, 0xffff, 0x1_0000, u32::MAX] {
            assert_eq!(node(address(NodeId(id))), Some(NodeId(id)));
        }
        assert_eq!(node(any_peer()), None);
        assert_eq!(node(([127, 0, 0, 1], 1).into()), None);
        assert_eq!(node("[fd0d::1:2:3]:1".parse().unwrap()), None);
    }
}
