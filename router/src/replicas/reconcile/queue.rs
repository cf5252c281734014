//! The namespaces that must be reconciled, and when.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::NamespaceId;
use tokio::time::Instant;

use super::{Pace, track::Track};

/// Invariants: a namespace is in at most one of `waiting` and `busy`. `order` contains the times of
/// `waiting`.
#[derive(Default)]
pub(super) struct Queue {
    waiting: BTreeMap<NamespaceId, (Instant, Track)>,
    order: BTreeSet<(Instant, NamespaceId)>,
    /// The namespaces that are being reconciled, and whether they have changed since.
    busy: BTreeMap<NamespaceId, bool>,
}

impl Queue {
    /// A namespace has changed. It is due now, or as soon as its current step ends.
    pub(super) fn mark(&mut self, id: NamespaceId, now: Instant) {
        if let Some(changed) = self.busy.get_mut(&id) {
            *changed = true;
            return;
        }
        let mut track = self.take(id).unwrap_or_default();
        track.renew();
        self.put(id, now, track);
    }

    /// Removes and returns a namespace that is due. The caller returns it with
    /// [`done`](Queue::done).
    pub(super) fn due(&mut self, now: Instant) -> Option<(NamespaceId, Track)> {
        let (_, id) = self.order.first().copied().filter(|(at, _)| *at <= now)?;
        let track = self.take(id)?;
        self.busy.insert(id, false);
        Some((id, track))
    }

    /// A step of the namespace has ended.
    pub(super) fn done(&mut self, id: NamespaceId, mut track: Track, pace: Pace, now: Instant) {
        if self.busy.remove(&id) == Some(true) {
            track.renew();
            self.put(id, now, track);
        } else if let Some(pause) = pace.pause() {
            self.put(id, now + pause, track);
        }
    }

    /// Returns when the next namespace is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    fn take(&mut self, id: NamespaceId) -> Option<Track> {
        let (at, track) = self.waiting.remove(&id)?;
        self.order.remove(&(at, id));
        Some(track)
    }

    fn put(&mut self, id: NamespaceId, at: Instant, track: Track) {
        self.order.insert((at, id));
        self.waiting.insert(id, (at, track));
    }
}
