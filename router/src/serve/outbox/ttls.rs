//! The TTLs in a replay. They count from the ticket, so the log ends each value as the node has shown it.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{Action, KeyRange, Lifetime, TypedAction, deferred::Seen, planted_bug, row};
use duet_store::StoreError;

use super::{
    lives::{KeptLives, WaitingLife},
    now::Now,
    overlay::Target,
    rows::{Entry, Rows},
};
use crate::cluster::Cluster;

/// An entry with the TTLs under which it has changed typed values.
pub(super) struct Timed {
    pub(super) entry: Entry,
    /// Each key with its TTL after this entry, and after the last one.
    lives: Vec<(Bytes, [WaitingLife; 2])>,
}

impl Timed {
    /// Returns whether the entry has changed a typed value with a waiting TTL.
    pub(super) fn has_ttl(&self) -> bool {
        self.lives.iter().any(|(_, [life, _])| life.end_ms.is_some())
    }
}

/// Returns the entries for one replay. It ends before an entry that follows the end of a typed value: all writes of a replay have
/// one time, so the TTL of an earlier entry would also end the new value.
pub(super) fn until_new_value(
    cluster: &Cluster,
    rows: &Rows,
    kept: &KeptLives,
    entries: Vec<Entry>,
) -> Result<Vec<Timed>, StoreError> {
    let store = &**cluster.strong.store();
    let mut ending = BTreeSet::new();
    let mut timed = Vec::with_capacity(entries.len());
    for entry in entries {
        let mut lives = Vec::new();
        for key in typed_keys(entry.intent.all_changes()) {
            let target = row::life_key(&key);
            let found = match rows.effect(store, &entry, &target)? {
                Some(effect) => {
                    let later = rows.effects(store, entry.id(), &target, entry.number)?;
                    Some([&effect, later.as_ref().map_or(&effect, |[_, last]| last)].map(WaitingLife::of))
                }
                None => kept.of(&key, entry.number),
            };
            lives.extend(found.map(|found| (key, found)));
        }

        let mut begins_anew =
            lives.iter().any(|(key, [life, _])| life.begun_by == entry.number && ending.contains(key));
        planted_bug!(cluster, ReplaysSpanEnds, begins_anew = false);
        if begins_anew {
            break;
        }
        ending.extend(lives.iter().filter(|(_, [life, _])| life.end_ms.is_some()).map(|(key, _)| key.clone()));
        timed.push(Timed { entry, lives });
    }
    Ok(timed)
}

/// Takes the time that an entry has waited off its TTLs. A put whose time is over only deletes the value that it has replaced.
/// The entries up to `mark` are decided.
pub(super) fn shorten(cluster: &Cluster, rows: &Rows, mark: u64, timed: Timed) -> Result<Entry, StoreError> {
    let Timed { mut entry, lives } = timed;
    let now = Now::of(&cluster.clock);
    for seen in entry.terms.iter_mut().flat_map(|terms| &mut terms.seen) {
        seen.deadline_ms = seen.deadline_ms.map(|end_ms| now.in_cluster_time(end_ms));
    }
    let ticket_ms = entry.end_after(0);
    let Some(waited_ms) = now.beside(ticket_ms).map(|now_ms| now_ms.saturating_sub(ticket_ms)) else {
        return Ok(entry);
    };

    let store = &**cluster.strong.store();
    let mut renewed = BTreeSet::new();
    let mut ended = BTreeSet::new();
    for (key, [own, last]) in lives {
        if last.begun_by <= entry.number && last.end_ms != own.end_ms {
            renewed.insert(key);
        } else if now.is_past(own.end_ms) {
            // A TTL of the same replay ends this entry by itself. One that was refused must end nothing.
            let mut has_run = own.given_by <= mark && rows.has_run_as_shown(store, own.given_by)?;
            planted_bug!(cluster, RefusedTtlsEnd, has_run = true);
            ended.extend(has_run.then_some(key));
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
    end_again(&mut entry, &ended);
    Ok(entry)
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
        seen.extend(keys.iter().map(|_| Seen { deadline_ms: Some(0), ..Seen::default() }));
        let end = |key| Action::Typed(TypedAction::Expire { key, after_ms: Some(1), renew: false });
        changes.extend(keys.into_iter().map(end));
    }
    terms.seen.append(&mut seen_otherwise);
}

fn typed_keys<'a>(changes: impl Iterator<Item = &'a Action>) -> BTreeSet<Bytes> {
    let key = |target| if let Target::Life(key) = target { Some(key) } else { None };
    changes.flat_map(Target::of_change).filter_map(key).collect()
}
