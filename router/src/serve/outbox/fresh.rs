//! Runs writes that may be deferred while their clients wait.
//!
//! An ordinary write whose answer is lost cannot be deferred: its entry might run days later, when the log has forgotten the first
//! copy. So these *fresh* writes travel in a replay, under numbers of the outbox. The mark then says for ever whether they have run.
//! They get rows only if the answer is late, so the usual write costs no further sync.

use std::collections::VecDeque;

use duet_proto::{
    ActionResult, Answer, Class, DataRequest, Error, NodeId, Op, Outcome,
    deferred::{Form, FreshResults, Handling, Intent, MarkId, Refusal, Replay, ReplayedWrite},
    planted_bug,
    sites::Series,
};
use duet_store::{Batch, StoreError};
use tokio::time::{Instant, timeout_at};

use super::{
    draft::Draft,
    intake::{Decision, Queued, Submission, Turn, unknown},
    is_cut_off, knows_terms, mark_id,
    replay::{REPLAYED, REPLAYED_BYTES},
    rows::Entry,
};
use crate::serve::dispatch;

/// The numbers that one sync reserves. After a restart, the tickets continue behind them.
const RESERVED: u64 = 10_000;

/// Answers the first writes, as long as the log does. Returns those whose outcome is unknown, each with its number. The writes that
/// stay in `writes` have not run.
pub(super) async fn run(turn: &mut Turn<'_>, writes: &mut VecDeque<Queued>) -> Vec<(u64, Queued)> {
    let Turn { serving, outbox, .. } = *turn;
    let cluster = &*serving.cluster;
    let mut most = REPLAYED.get();
    while let Some(Submission { id, until, .. }) = writes.front().map(|queued| &queued.write) {
        let record =
            cluster.view().by_id(id.namespace).map(|(_, record)| (record.era(), is_cut_off(cluster, record)));
        let Some((era, false)) = record else { break };
        if outbox.totals().waiting > 0
            || outbox.is_in_doubt(cluster)
            || !knows_terms(cluster)
            || Instant::now() >= *until
        {
            break;
        }
        if era.epoch != id.epoch {
            reply(writes, Ok(Decision::Ordinary));
            continue;
        }

        let id = *id;
        let first = outbox.totals().last + 1;
        let mut bytes = 0;
        let fits = |write: &&Submission| {
            let has_room = bytes < REPLAYED_BYTES;
            bytes += postcard::experimental::serialized_size(&write.request.op).unwrap_or_default() as u64;
            has_room && write.id == id && !write.is_eventual
        };
        // Each series of a site has a mark of its own.
        let copy = cluster.copy(&outbox.rows.name);
        let series = Series::of(first);
        let room = if copy.is_some() { most.min((series.end() - first) as usize) } else { most };
        let sent = Vec::from_iter(writes.iter().map(|queued| &queued.write).take(room).take_while(fits));
        let count = sent.len();
        let until = sent.iter().map(|write| write.until).fold(*until, Instant::min);
        if count == 0 || !matches!(timeout_at(until, reserve(turn, first + count as u64)).await, Ok(Ok(()))) {
            break;
        }

        let until_ms = cluster.clock.now_ms() + until.saturating_duration_since(Instant::now()).as_millis() as u64;
        let replayed = (first..).zip(&sent).map(|(number, write)| replayed(number, write, until_ms)).collect();
        let mark =
            copy.as_ref().map_or(mark_id(cluster, id.namespace, true), |_| MarkId::of_series(NodeId(0), series));
        let kept = copy.as_ref().map_or(Ok(0), |_| outbox.rows.last_kept(&**cluster.strong.store(), series));
        let Ok(kept) = kept else { break };
        turn.numbers.mark = turn.numbers.mark.max(kept);
        let replay = Replay { node: cluster.config.me, mark, era, after: turn.numbers.mark, writes: replayed };
        let name = outbox.rows.name.clone();
        outbox.note_sent(first + count as u64 - 1);
        let mut entries = Vec::new();
        let run = async {
            let Some(copy) = &copy else {
                return dispatch::call(serving, &replay.into_request(name, id.namespace), until).await;
            };
            for (number, write) in (first..).zip(sent) {
                let draft = Draft { serving, outbox, write, number, has_terms: true, may_have_run: false };
                entries.push(draft.of_sent().await.0);
            }
            let answer = copy.send(replay.into_request(name, copy.origin()?), until - Instant::now()).await?;
            // A write without an entry would vanish from the site's reads until its copy has it.
            if !cluster.has_planted(crate::Planted::SiteSalesVanish) {
                copy.refresh().await;
            }
            Ok(answer)
        };

        match timeout_at(until, run).await {
            Ok(Ok(Answer { outcome: Outcome::Fresh(ran), meta })) if ran.mark < first + ran.results.len() as u64 => {
                let FreshResults { mark, results } = *ran;
                // With another mark, the replay is repeated, unless the centre has lost writes. With the same one and no result, it
                // has come too late.
                if std::mem::replace(&mut turn.numbers.mark, mark) == mark && results.is_empty() || mark < kept {
                    break;
                }
                use_numbers(turn, results.len());
                let kept = keep(turn, entries, &results).await.map_err(unknown);
                for result in results {
                    let ran = |outcome| Decision::Ran(Answer { outcome, meta: meta.clone() }.into());
                    reply(writes, result.and_then(|outcome| kept.clone().map(|()| ran(outcome))));
                }
            }
            // Another life of this process has used these numbers, so nothing has run.
            Ok(Ok(Answer { outcome: Outcome::Fresh(ran), .. })) if copy.is_some() && ran.results.is_empty() => {
                outbox.begin_series(cluster);
            }
            // An entry would only be refused when the switch ends.
            Ok(Err(Error::Changing { .. })) if copy.is_none() => {
                (0..count).for_each(|_| reply(writes, Ok(Decision::Ordinary)))
            }
            Ok(Err(error)) if error.class() == Class::Retry && !matches!(error, Error::EpochChanged { .. }) => break,
            // One write may be the cause, for example by a quota.
            Ok(Err(error)) if error.class() != Class::Unknown && count > 1 => most = count / 2,
            Ok(Err(error @ Error::QuotaExceeded { .. })) => reply(writes, Err(error)),
            Ok(Err(error)) if error.class() != Class::Unknown => reply(writes, Ok(Decision::Ordinary)),
            _ => {
                use_numbers(turn, count);
                planted_bug!(cluster, FreshWritesRenumbered, {
                    // After a long outage, the log has forgotten the first copies.
                    writes.iter_mut().take(count).for_each(|queued| queued.write.request.attempt = None);
                    break;
                });
                return (first..).zip(writes.drain(..count)).collect();
            }
        }
    }
    Vec::new()
}

/// Keeps the writes of a site that the centre has run. After a recovery of the centre, these rows may be their only copies.
async fn keep(turn: &Turn<'_>, entries: Vec<Entry>, results: &[Result<Outcome, Error>]) -> Result<(), StoreError> {
    let cluster = &*turn.serving.cluster;
    let mut batch = Batch::new();
    for (mut entry, result) in entries.into_iter().zip(results) {
        let Ok(outcome) = result else { continue };
        if matches!(outcome, Outcome::Batch(batch) if batch.results.first() == Some(&ActionResult::If { held: false }))
        {
            entry.refusal = Some(Refusal::Condition);
            entry.cause.otherwise_ran = !entry.intent.otherwise.is_empty();
        }
        turn.outbox.rows.note_additions(&mut batch, &entry);
        turn.outbox.rows.keep(&mut batch, &entry, cluster.clock.latest_ms());
    }
    if !batch.is_empty() {
        cluster.strong.store().write(batch)?;
        planted_bug!(cluster, SitesAnswerBeforeKeeping, return Ok(()));
        turn.outbox.sync(cluster).await?;
    }
    Ok(())
}

fn reply(writes: &mut VecDeque<Queued>, decision: Result<Decision, Error>) {
    if let Some(Queued { reply, .. }) = writes.pop_front() {
        drop(reply.send(decision));
    }
}

/// Makes sure that no write after a crash gets one of the numbers up to `last`. The mark may cover them.
async fn reserve(turn: &mut Turn<'_>, last: u64) -> Result<(), StoreError> {
    let Turn { serving, outbox, .. } = *turn;
    if last > turn.numbers.reserved {
        let reserved = last.next_multiple_of(RESERVED);
        let mut batch = Batch::new();
        outbox.rows.reserve(&mut batch, reserved);
        outbox.write(&serving.cluster, batch, outbox.totals())?;
        outbox.sync(&serving.cluster).await?;
        turn.numbers.reserved = reserved;
    }
    Ok(())
}

fn use_numbers(turn: &Turn<'_>, count: usize) {
    // No watcher of the outbox needs to know.
    turn.outbox.progress.send_if_modified(|progress| {
        progress.totals.last += count as u64;
        false
    });
}

fn replayed(number: u64, write: &Submission, until_ms: u64) -> ReplayedWrite {
    let (form, intent) = match &write.request.op {
        Op::Batch { actions } => (Form::Batch, Intent { changes: actions.clone(), ..Intent::default() }),
        _ => (Form::Single, write.intent.clone()),
    };
    let handling = Handling::Fresh { form, until_ms };
    let DataRequest { attempt, options, .. } = &write.request;
    ReplayedWrite {
        number,
        attempt: *attempt,
        owner: options.key_owner,
        intent,
        handling,
        ..ReplayedWrite::default()
    }
}
