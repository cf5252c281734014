//! What a node remembers about its own disk and those of its peers, so that it notices one that has gone back in time.

use duet_proto::Process;
use duet_store::{Batch, Store, StoreError, layout};
use duet_transport::{Disk, Peers};

use crate::notes;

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

/// Saves the positions that the peers have told.
pub(crate) fn save_positions(peers: &Peers, batch: &mut Batch) {
    notes::put(batch, layout::POSITIONS, &peers.positions());
}
