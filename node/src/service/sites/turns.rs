//! The turns of sites that bring a backlog. When hundreds return at once, the centre's own clients must keep most of the cluster.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use duet_proto::{Error, Mode};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout_at},
};

/// The eventual replays that a node runs at a time. Each makes one write after the other, like a client.
const PLACES: usize = 8;
/// The writes of a strong replay that take one place. They are one entry of the log, behind which all clients wait.
const WRITES_PER_PLACE: usize = 64;
/// A replay with so few writes takes no turn. It comes from a site that is up to date.
const FEW_WRITES: usize = 4;
/// While others wait, a strong replay keeps its places this many times as long as it has run, for each node of the cluster.
const REST: u32 = 3;

#[derive(Debug)]
pub(crate) struct Turns {
    places: Arc<Semaphore>,
    waiting: AtomicUsize,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns { places: Semaphore::new(PLACES).into(), waiting: 0.into() }
    }
}

/// The turn of one replay.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    places: Option<OwnedSemaphorePermit>,
    /// The beginning and the factor of its rest.
    rest: Option<(Instant, u32)>,
}

impl Turns {
    /// Waits for the turn of a replay, in a cluster of some nodes.
    pub(super) async fn take(
        &self,
        mode: Mode,
        writes: usize,
        nodes: u32,
        until: Instant,
    ) -> Result<Turn<'_>, Error> {
        self.waiting.fetch_add(1, Relaxed);
        let mut turn = Turn { turns: self, places: None, rest: None };
        if writes > FEW_WRITES {
            let places = if mode == Mode::Strong { writes.div_ceil(WRITES_PER_PLACE).min(PLACES) } else { 1 };
            let taken = timeout_at(until, self.places.clone().acquire_many_owned(places as u32)).await;
            let busy = || Error::Overloaded { why: "the backlogs of other sites run first".into() };
            turn.places = Some(taken.ok().and_then(Result::ok).ok_or_else(busy)?);
            turn.rest = (mode == Mode::Strong).then(|| (Instant::now(), REST * nodes));
        }
        Ok(turn)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let others = self.turns.waiting.fetch_sub(1, Relaxed) - 1;
        if let Some((began, factor)) = self.rest.filter(|_| others > 0) {
            let places = self.places.take();
            let rest = (began.elapsed() * factor).min(std::time::Duration::from_secs(2));
            tokio::spawn(async move {
                sleep(rest).await;
                drop(places);
            });
        }
    }
}
