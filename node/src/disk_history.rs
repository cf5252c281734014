//! What a node remembers about its own disk and those of its peers, so that it notices one that has gone back in time.

use std::{sync::Arc, time::Duration};

use duet_proto::Process;
use duet_store::{Batch, Rider, Store, StoreError, layout};
use duet_transport::{Disk, Peers};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{Node, notes};

/// A busy node syncs thousands of times a second, and saves the positions only once in this time.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// The time after the last write of a series within which the node saves the positions that the peers have told for it.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The starts that a node remembers. A peer that has been away for more of them cannot check it.
const STARTS: usize = 256;

/// Tells the transport the history of the disks, and adds this start to it.
pub(crate) fn continue_with(store: &dyn Store, process: Process, disk: &mut Disk) -> Result<(), StoreError> {
    disk.known = notes::read(store, layout::POSITIONS)?.unwrap_or_default();

    // The row has the position at which each start began, which is the end of the one before.
    let mut starts: Vec<(Process, u64)> = notes::read(store, layout::STARTS)?.unwrap_or_default();
    starts.drain(..starts.len().saturating_sub(STARTS));
    starts.push((process, disk.opened));
    disk.earlier_starts = starts.array_windows().map(|[(start, _), (_, ended)]| (*start, *ended)).collect();

    // Peers learn only synced positions, so a sync covers this row before they know any of this start.
    let mut batch = Batch::new();
    notes::put(&mut batch, layout::STARTS, &starts);
    store.write(batch)
}

/// Saves the positions with the node's other writes. Never ends.
///
/// A peer tells its position before each message. So a disk that has the content of a message also has a position that covers it.
/// Without that, a power failure of all nodes would hide the loss of a disk's last writes.
pub(crate) async fn keep_positions(node: Node) -> String {
    let peers = node.endpoint().peers().clone();
    let due = Mutex::new(Instant::now());
    let rider: Arc<Rider> = Arc::new(move |batch| {
        let mut due = due.lock();
        if Instant::now() >= *due {
            *due = Instant::now() + SHORTEST_PAUSE;
            save_positions(&peers, batch);
        }
    });
    let committer = node.committer();
    committer.carry(&rider);

    // The acknowledgements of a write arrive after its sync. Only other writes cause a further one, so idle nodes stay idle.
    let mut covered = 0;
    loop {
        sleep(LONGEST_PAUSE).await;
        let batches = committer.stats().batches;
        if batches > covered {
            covered = batches + 1;
            let mut batch = Batch::new();
            save_positions(node.endpoint().peers(), &mut batch);
            // A failure of the store stops the node.
            let _ = committer.submit(batch).await;
        }
    }
}

/// Saves the positions that the peers have told.
pub(crate) fn save_positions(peers: &Peers, batch: &mut Batch) {
    notes::put(batch, layout::POSITIONS, &peers.positions());
}
