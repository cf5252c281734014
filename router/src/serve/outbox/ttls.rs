//! The TTLs in a replay. They count from the ticket, so the log ends each value as the node has shown it.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{Action, KeyRange, Lifetime, TypedAction, deferred::Seen, planted_bug, row};
use duet_store::StoreError;

use super::{
    lives::WaitingLife,
    overlay::Target,
    rows::{Entry, Rows},
};
use crate::cluster::Cluster;

/// Ends a replay before an entry that follows the end of a typed value. All writes of a replay have one time, so the TTL of an
/// earlier entry would also end the new value. Returns whether the replay has such TTLs.
pub(super) fn end_before_new_value(
    cluster: &Cluster,
    rows: &Rows,
    entries: &mut Vec<Entry>,
) -> Result<bool, StoreError> {
    planted_bug!(cluster, ReplaysSpanEnds, return Ok(false));
    let store = &**cluster.strong.store();
    let mut ending = BTreeSet::new();
    for (at, entry) in entries.iter().enumerate() {
        for key in typed_keys(entry.intent.all_changes()) {
            let Some(effect) = rows.effect(store, entry, &row::life_key(&key))? else { continue };
            let life = WaitingLife::of(&effect);
            if life.begun_by == entry.number && ending.contains(&key) {
                entries.truncate(at);
                return Ok(true);
            }
            if life.end_ms.is_some() {
                ending.insert(key);
            }
        }
    }
    Ok(!ending.is_empty())
}

/// Takes the time that an entry has waited off its TTLs. A put whose time is over only deletes the value that it has replaced.
pub(super) fn shorten(cluster: &Cluster, rows: &Rows, entry: &mut Entry) -> Result<(), StoreError> {
    // An unconfirmed time must not end a value early.
    let Some(now_ms) = cluster.clock.passed_ms().filter(|_| entry.is_time_confirmed) else { return Ok(()) };
    let waited_ms = now_ms.saturating_sub(entry.deferred_ms);

    let store = &**cluster.strong.store();
    let mut renewed = BTreeSet::new();
    let mut ended = BTreeSet::new();
    for key in typed_keys(entry.intent.all_changes()) {
        let life = row::life_key(&key);
        let Some(own) = rows.effect(store, entry, &life)?.as_ref().map(WaitingLife::of) else { continue };
        let last = rows.effects(store, entry.id(), &life, entry.number)?.map(|[_, last]| WaitingLife::of(&last));
        if last.is_some_and(|last| last.begun_by <= entry.number && last.end_ms != own.end_ms) {
            renewed.insert(key);
        } else if own.end_ms.is_some_and(|end_ms| end_ms <= now_ms) {
            ended.insert(key);
        }
    }

    for change in entry.intent.changes.iter_mut().chain(&mut entry.intent.otherwise) {
        match change {
            Action::Put { key, lifetime: Lifetime::Millis(ms), .. } if *ms <= waited_ms => {
                *change = Action::Delete { range: KeyRange::key(key.clone()), limit: 0 };
            }
            // A cart that was renewed all through the outage must not end between two replays.
            Action::Typed(TypedAction::Expire { key, .. }) if renewed.contains(key) => {}
            Action::Typed(TypedAction::Expire { key, after_ms: Some(ms), .. }) if ended.contains(key) => *ms = 1,
            _ => change.ttl_ms_mut().into_iter().for_each(|ms| *ms = ms.saturating_sub(waited_ms).max(1)),
        }
    }
    end_again(entry, &ended);
    Ok(())
}

/// Lets an addition to a value that has ended also end. An earlier replay may have ended the value, so the addition
/// would begin a new one without a TTL.
fn end_again(entry: &mut Entry, ended: &BTreeSet<Bytes>) {
    let Some(terms) = entry.terms.as_mut().filter(|_| !ended.is_empty()) else { return };
    let mut seen_otherwise = terms.seen.split_off(entry.intent.changes.len().min(terms.seen.len()));
    for (changes, seen) in
        [(&mut entry.intent.changes, &mut terms.seen), (&mut entry.intent.otherwise, &mut seen_otherwise)]
    {
        let mut keys = &typed_keys(changes.iter()) & ended;
        for change in changes.iter() {
            if let Action::Typed(TypedAction::Expire { key, .. }) = change {
                keys.remove(key);
            }
        }
        // With the lowest version, every element of another writer counts as unseen, and the log leaves this TTL out.
        seen.extend(keys.iter().map(|_| Seen::default()));
        let end = |key| Action::Typed(TypedAction::Expire { key, after_ms: Some(1), renew: false });
        changes.extend(keys.into_iter().map(end));
    }
    terms.seen.append(&mut seen_otherwise);
}

fn typed_keys<'a>(changes: impl Iterator<Item = &'a Action>) -> BTreeSet<Bytes> {
    let key = |target| if let Target::Life(key) = target { Some(key) } else { None };
    changes.flat_map(Target::of_change).filter_map(key).collect()
}
