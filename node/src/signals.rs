//! The short messages between nodes that pass all queues: clocks, and slow disks.

use duet_proto::frame;
use duet_store::{DiskLatencies, Reading};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::Node;

/// A signal between nodes, in postcard. New variants are added at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Signal {
    /// Asks for the clocks of a node. It repeats the time in its answer.
    Ask { sent_ms: u64 },
    /// The answer.
    Tell { sent_ms: u64, reading: Reading },
    /// The duration of a sync on the sender's disk, while that is slow.
    SlowDisk { latency_ms: u64 },
    /// The answer of a starting node whose reading has a lag, or lacks it.
    TellLag { sent_ms: u64, reading: Reading, lag_ms: Option<i64> },
}

/// Tells the other nodes while this node's disk is slow. Never ends.
pub(crate) async fn report_slow_disk(node: Node) -> String {
    let peers = node.endpoint().peers();
    loop {
        sleep(DiskLatencies::SLOW).await;
        let latency = node.disk_latency();
        if latency < DiskLatencies::SLOW {
            continue;
        }
        node.disks().note(node.config().node, latency);
        let signal = frame::encode(&Signal::SlowDisk { latency_ms: latency.as_millis() as u64 });
        for peer in peers.connected() {
            // The next report follows soon.
            let _ = peers.signal(peer, signal.clone());
        }
    }
}
