//! The answers that the client of a connection has not read.
//!
//! With HTTP/2, a client can stop reading one stream and still answer pings. etcd lets it do so for ever. So does Duet, unless
//! other answers need the memory.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::Notify, time::sleep};

/// The size of unread answers from which calls for keys wait.
const MOST_BYTES: usize = 32 << 20;
/// An answer is overdue after one or two such periods.
const PERIOD: Duration = Duration::from_secs(60);
/// A connection with fewer overdue bytes cannot cause a shortage alone.
const LITTLE_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct Unread {
    /// The size of the parts that delay calls.
    bytes: AtomicUsize,
    has_room: Notify,
    /// The size of the parts from two periods, and the index of the present one.
    parts: [AtomicUsize; 2],
    period: AtomicUsize,
}

impl Unread {
    /// Returns the same part of an answer. It counts as unread until the connection has sent and dropped it.
    pub(crate) fn hold(self: &Arc<Self>, data: Bytes, delays_calls: bool) -> Bytes {
        let bytes = if delays_calls { data.len() } else { 0 };
        let period = self.period.load(SeqCst);
        self.bytes.fetch_add(bytes, SeqCst);
        self.parts[period].fetch_add(data.len(), SeqCst);
        Bytes::from_owner(Part { data, bytes, period, unread: self.clone() })
    }

    /// Waits until the client has read most of its answers.
    pub(crate) async fn wait_for_room(&self) {
        loop {
            let has_room = self.has_room.notified();
            if self.bytes.load(SeqCst) < MOST_BYTES {
                return;
            }
            has_room.await;
        }
    }

    /// Returns when large answers have stayed for a whole period in which the node's count of `refused` answers has risen.
    /// In a namespace that `is_crowded` with answers, small ones count too: many connections may each hold a little.
    pub(crate) async fn hinders_others(&self, refused: impl Fn() -> usize, is_crowded: impl Fn() -> bool) {
        loop {
            let refused_before = refused();
            sleep(PERIOD).await;
            let earlier = 1 - self.period.load(SeqCst);
            let overdue = self.parts[earlier].load(SeqCst);
            if overdue == 0 || (overdue < LITTLE_BYTES && !is_crowded()) {
                self.period.store(earlier, SeqCst);
            } else if refused() > refused_before {
                return;
            }
        }
    }
}

struct Part {
    data: Bytes,
    bytes: usize,
    period: usize,
    unread: Arc<Unread>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.unread.parts[self.period].fetch_sub(self.data.len(), SeqCst);
        if self.unread.bytes.fetch_sub(self.bytes, SeqCst) >= MOST_BYTES {
            self.unread.has_room.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_overdue_answer_during_a_shortage_ends_the_connection() {
        let unread = Arc::new(Unread::default());
        let refused = Cell::new(0);
        let mut ended = pin!(unread.hinders_others(|| refused.get(), || false));

        let answer = Bytes::from(vec![0; LITTLE_BYTES]);
        let _never_read = unread.hold("a small event".into(), false);

        // During a shortage, the client always has an answer to read, and reads it in time.
        for _ in 0..20 {
            let _part = unread.hold(answer.clone(), true);
            refused.update(|count| count + 1);
            assert!(timeout(PERIOD / 2, &mut ended).await.is_err());
        }

        // It stops reading after the shortage.
        let _part = unread.hold(answer, false);
        assert!(timeout(PERIOD * 10, &mut ended).await.is_err());

        refused.update(|count| count + 1);
        assert!(timeout(PERIOD * 2, &mut ended).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn in_a_crowded_namespace_a_small_overdue_answer_ends_the_connection() {
        let unread = Arc::new(Unread::default());
        let refused = Cell::new(0);
        let mut ended = pin!(unread.hinders_others(|| refused.replace(refused.get() + 1), || true));
        assert!(timeout(PERIOD * 10, &mut ended).await.is_err());

        let _part = unread.hold("a small event".into(), false);
        assert!(timeout(PERIOD * 3, &mut ended).await.is_ok());
    }
}
