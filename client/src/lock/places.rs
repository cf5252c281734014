//! The places in the queue of a lock, among the other keys of a namespace.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Entry, KeyRange, KeyScan, LeaseId, Meta, Mode, Op, Outcome, Revisions, WayInBug, lock_queue,
};
use tokio::time::sleep;

use crate::{ClientError, Event, Namespace};

/// The keys of one read. Data may lie between the places.
const PAGE: u32 = 1000;
/// The pause between two reads of a place that cannot be watched.
const POLL: Duration = Duration::from_secs(1);
/// A lock that is released within this time costs no watch.
const BRIEF: Duration = Duration::from_millis(20);

/// The key of a process that holds a lock or waits for it.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) entry: Entry,
    /// The revision in which the key was created, if the namespace has a history.
    created: Option<u64>,
    /// Whether its stamp is later than its creation.
    is_rewritten: bool,
}

impl Place {
    fn new(entry: Entry, revisions: Option<Revisions>, answer: &Meta) -> Place {
        // Modes alternate. In an eventual epoch, the renewal of a lease writes its keys again, and keeps their revisions.
        let is_of_other_mode = entry.stamp.epoch.0.abs_diff(answer.epoch.0) % 2 == 1;
        let is_renewed = is_of_other_mode == (answer.mode == Mode::Strong);
        let is_rewritten = is_renewed || revisions.is_some_and(|revisions| revisions.writes > 1);
        Place { entry, created: revisions.map(|revisions| revisions.created), is_rewritten }
    }

    pub(super) fn rank(&self) -> lock_queue::Rank<'_> {
        let is_rewritten = self.is_rewritten && !WayInBug::LocksByStamps.is_planted();
        lock_queue::Rank { key: &self.entry.key, stamp: self.entry.stamp, created: self.created, is_rewritten }
    }
}

/// Returns the key for the place of a lease. The prefix is the name of the lock and `/`.
pub(super) fn key(prefix: &Bytes, lease: LeaseId) -> Bytes {
    [&prefix[..], lease.to_string().as_bytes()].concat().into()
}

/// Returns the lease that a key names right after the prefix.
fn named_lease(prefix: &Bytes, key: &[u8]) -> Option<LeaseId> {
    lock_queue::split(key).filter(|(name, _)| name == prefix).map(|(_, lease)| lease)
}

/// Returns the range in which the keys of all places lie.
fn queue(prefix: &Bytes) -> KeyRange {
    let bound = |digit: u8| Bytes::from([&prefix[..], &[digit]].concat());
    KeyRange { start: bound(lock_queue::FIRST_BYTE), end: Some(bound(b'g')) }
}

/// Runs the actions that take the place of a lease. Returns that place if the queue has no other key.
///
/// So a free lock costs one request. The read is short, because every replica stores the answer to a write.
pub(super) async fn take(
    namespace: &Namespace,
    prefix: &Bytes,
    lease: LeaseId,
    mut actions: Vec<Action>,
) -> Result<Option<Entry>, ClientError> {
    actions.push(Action::Read { range: queue(prefix), limit: 1, keys_only: true });
    let answer = namespace.handle.run(Op::Batch { actions }).await?;
    let Outcome::Batch(result) = &answer.outcome else { return Err(namespace.unexpected(&answer.outcome)) };

    // After a switch, the answer can be that of an earlier epoch. An earlier place needs the checks of a whole read, too.
    if let [.., ActionResult::Put, ActionResult::Read { entries, more: false, .. }] = &result.results[..]
        && result.stamp.epoch == answer.meta.epoch
        && answer.meta.mode == Mode::Strong
    {
        return Ok(entries.first().filter(|first| first.key == key(prefix, lease)).cloned());
    }
    Ok(None)
}

/// Returns the places of all processes that hold a lock or wait for it, and the mode of the namespace that has answered.
/// A key is a place only if it names its own lease. So neither data nor the locks with longer names are.
pub(super) async fn all(
    namespace: &Namespace,
    prefix: &Bytes,
    keys_only: bool,
) -> Result<(Vec<Place>, Mode), ClientError> {
    let folders = KeyScan { range: queue(prefix), folders_after: Some(prefix.len() as u32), ..KeyScan::default() };

    let mut rest = Some(folders.range.clone());
    let mut places = Vec::new();
    let mut mode = Mode::Strong;
    while let Some(range) = rest {
        let answer =
            namespace.handle.run(Op::Batch { actions: vec![Action::Read { range, limit: PAGE, keys_only }] }).await?;
        if answer.meta.mode == Mode::Eventual {
            mode = Mode::Eventual;
        }
        let Outcome::Batch(result) = &answer.outcome else { return Err(namespace.unexpected(&answer.outcome)) };
        let Some(ActionResult::Read { entries, attributes, more, .. }) = result.results.first() else { break };

        places.extend(attributes.iter().filter_map(|(at, known)| {
            let entry = entries.get(*at as usize)?;
            let is_place = named_lease(prefix, &entry.key)? == known.expiry?.lease()?;
            is_place.then(|| Place::new(entry.clone(), known.revisions, &answer.meta))
        }));
        rest = entries.last().filter(|_| *more).and_then(|last| folders.after_line(&last.key));
    }
    Ok((places, mode))
}

/// Waits until a place was deleted or overwritten.
pub(super) async fn ended(namespace: &Namespace, place: &Entry) -> Result<(), ClientError> {
    let mut changes = namespace.watch(KeyRange::key(place.key.clone())).with_present().restarting().start().await?;
    let mut exists = false;
    let mut complete = false;
    while let Some(event) = changes.next().await {
        match event? {
            Event::Present(entry) => exists = entry.stamp == place.stamp,
            Event::Complete => complete = true,
            Event::Changed(change) => exists = change.value.is_some() && change.stamp == place.stamp,
            Event::Restarted => (exists, complete) = (false, false),
            Event::Progress | Event::PresentItem(_) | Event::ElementChanged(_) | Event::Cleared(_) => {}
        }
        if complete && !exists {
            break;
        }
    }
    Ok(())
}

/// Does the same for the holder's own place. It also reads the key, because the node of the watch may hang, and a quota may
/// refuse the watch. During an outage, the lease decides.
pub(super) async fn taken_away(namespace: Namespace, place: Entry, lease_time: Duration) {
    let is_gone = async || {
        let found = namespace.get(place.key.clone()).await;
        found.is_ok_and(|found| found.is_none_or(|found| found.stamp != place.stamp))
    };
    let watched = async {
        sleep(BRIEF).await;
        while ended(&namespace, &place).await.is_err() && !is_gone().await {
            sleep(POLL).await;
        }
    };
    let polled = async {
        sleep(lease_time / 3).await;
        while !is_gone().await {
            sleep(lease_time / 3).await;
        }
    };
    tokio::select! { biased; () = watched => {} () = polled => {} }
    tracing::warn!(key = %place.key.escape_ascii(), "a lock was lost, because its key was deleted or overwritten");
}
