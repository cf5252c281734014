//! The times that a node needs if it starts while it is cut off: the last time that had passed, that of its last contact with a
//! majority, and its running time.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use duet_store::{Batch, NodeClock, StoreError, View, layout};
use tokio::time::{Instant, sleep};

use crate::{Node, anchor::Anchor, notes};

const PAUSE: Duration = Duration::from_secs(1);
/// After a power failure, the node is behind by its downtime and by this at most.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// The last contact with a majority, in milliseconds since 1970.
#[derive(Debug)]
pub(crate) struct LastContact(AtomicU64);

impl LastContact {
    /// Reads the times from the disk, and tells the clock the other two.
    pub(crate) fn load(store: &dyn View, clock: &NodeClock) -> Result<LastContact, StoreError> {
        let (passed_ms, contact_ms) = saved_times(store)?.unwrap_or((0, clock.wall_ms()));
        clock.note_passed(passed_ms);
        clock.note_running(notes::read(store, layout::RUNNING)?.unwrap_or(0));
        Ok(LastContact(contact_ms.into()))
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Returns the last time that had passed, and that of the last contact with a majority.
pub(crate) fn saved_times(store: &dyn View) -> Result<Option<(u64, u64)>, StoreError> {
    // The stamps on the disk can stand in for a damaged row.
    notes::read(store, layout::TIME)
}

/// Follows the times, and saves them with the [`Anchor`]. Never ends.
pub(crate) async fn keep_times(node: Node) -> String {
    let mut saved = Instant::now();
    let mut had_majority = false;
    let mut saved_anchor = None;
    loop {
        sleep(PAUSE).await;
        let Some(passed_ms) = node.clock().passed_ms() else { continue };
        let has_majority = node.has_majority();
        if has_majority {
            node.last_contact().0.store(passed_ms, Relaxed);
        }

        let anchor = Anchor::of(node.clock());
        let is_news =
            anchor.as_ref().is_some_and(|new| saved_anchor.as_ref().is_none_or(|old| new.differs_from(old)));
        if std::mem::replace(&mut had_majority, has_majority) != has_majority
            || is_news
            || saved.elapsed() >= SAVE_EVERY
        {
            let mut batch = Batch::new();
            notes::put(&mut batch, layout::TIME, &(passed_ms, node.last_contact().time_ms()));
            notes::put(&mut batch, layout::RUNNING, &node.clock().running_ms());
            if let Some(anchor) = anchor {
                saved_anchor.insert(anchor).save(&mut batch);
            }
            // A failure of the store stops the node.
            let _ = node.committer().submit(batch).await;
            saved = Instant::now();
        }
    }
}
