//! When a leader tells its followers what is committed.
//!
//! Usually the next entries carry the commit index. A stream of writes therefore needs no extra
//! messages, which saves two frames and two answers per step. If no entries follow, the leader
//! sends a notice: at once if writes are rare, so that watchers at followers do not wait.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::EpochId;
use tokio::time::Instant;

/// The groups that are led here and whose followers do not know the commit index.
///
/// One alarm serves all of them, at a steady interval while there is traffic. Setting it for each
/// write would cost more than some alarms without effect. A notice is therefore sent after one to
/// two delays, unless it has none.
#[derive(Debug, Default)]
pub(crate) struct CommitNotices {
    due: BTreeMap<EpochId, Instant>,
    alarm: Option<Instant>,
    /// Whether a notice was scheduled since the last alarm.
    scheduled: bool,
}

impl CommitNotices {
    /// Schedules a notice for `now + delay`, unless one is already scheduled for this group.
    pub(crate) fn schedule(&mut self, id: EpochId, now: Instant, delay: Duration) {
        let at = now + delay;
        self.due.entry(id).and_modify(|due| *due = at.min(*due)).or_insert(at);
        self.alarm = Some(self.alarm.map_or(at, |alarm| alarm.min(at)));
        self.scheduled = true;
    }

    /// The followers of this group know the commit index.
    pub(crate) fn cancel(&mut self, id: EpochId) {
        self.due.remove(&id);
    }

    /// Returns when to call [`CommitNotices::due`].
    pub(crate) fn alarm(&self) -> Option<Instant> {
        self.alarm
    }

    /// Removes and returns the groups whose notices are due.
    pub(crate) fn due(&mut self, now: Instant, delay: Duration) -> Vec<EpochId> {
        if self.alarm.is_none_or(|alarm| now < alarm) {
            return Vec::new();
        }
        let due = self.due.extract_if(.., |_, due| *due <= now).map(|(id, _)| id).collect();
        let more = std::mem::take(&mut self.scheduled) || !self.due.is_empty();
        self.alarm = more.then_some(now + delay);
        due
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, NamespaceId};

    use super::*;

    const DELAY: Duration = Duration::from_millis(2);

    fn group(namespace: u64) -> EpochId {
        EpochId { namespace: NamespaceId(namespace), epoch: Epoch(1) }
    }

    #[test]
    fn a_notice_is_due_within_twice_the_delay() {
        let mut notices = CommitNotices::default();
        let start = Instant::now();
        let at = |micros| start + Duration::from_micros(micros);
        notices.schedule(group(1), at(0), DELAY);
        notices.schedule(group(2), at(500), DELAY);
        notices.schedule(group(1), at(1_500), DELAY);
        assert_eq!(notices.due(at(1_999), DELAY), []);
        assert_eq!((notices.alarm(), notices.due(at(2_000), DELAY)), (Some(at(2_000)), vec![group(1)]));
        assert_eq!((notices.alarm(), notices.due(at(4_000), DELAY)), (Some(at(4_000)), vec![group(2)]));
        assert_eq!(notices.alarm(), None, "there was no traffic, and no notice is scheduled");
    }

    #[test]
    fn a_notice_without_delay_is_due_at_once() {
        let mut notices = CommitNotices::default();
        let start = Instant::now();
        notices.schedule(group(1), start, DELAY);
        notices.schedule(group(2), start, Duration::ZERO);
        assert_eq!((notices.alarm(), notices.due(start, DELAY)), (Some(start), vec![group(2)]));
        assert_eq!(notices.due(start + DELAY, DELAY), [group(1)]);
    }

    #[test]
    fn a_stream_of_writes_needs_no_notices_and_few_alarms() {
        let mut notices = CommitNotices::default();
        let start = Instant::now();
        let mut alarms = std::collections::BTreeSet::new();
        for write in 0..100 {
            let now = start + Duration::from_micros(write * 600);
            notices.cancel(group(1));
            notices.schedule(group(1), now, DELAY);
            assert_eq!(notices.due(now, DELAY), []);
            alarms.extend(notices.alarm());
        }
        assert!(alarms.len() <= 30, "{} alarms in 60 ms", alarms.len());
    }
}
