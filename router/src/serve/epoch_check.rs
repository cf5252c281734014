//! The check of a request against the current epoch of its namespace.
//!
//! A write of an earlier epoch gets [`Error::EpochChanged`], and the client sends it again. The router cannot do
//! that for the client, because only the client knows whether an earlier copy of the write may have
//! been executed. There is one exception: the exactly-once table of a strong epoch knows the result
//! of a numbered write ([`WriteId`]).

use duet_engine_strong::Recall;
use duet_proto::{Answer, DataRequest, Epoch, Error, Meta, Mode, Outcome, Token, WriteId, planted_bug};

use crate::{
    catalog::{NamespaceRecord, plan::other_mode},
    cluster::Cluster,
};

/// How a request relates to the current epoch.
pub(super) enum EpochCheck {
    /// The engine serves it, with this token.
    Serve(Option<Token>),
    /// It ran in an earlier epoch, with this answer.
    Ran(Box<Result<Answer, Error>>),
}

/// Compares a request with the current epoch.
pub(super) fn check_epoch(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: &DataRequest,
) -> Result<EpochCheck, Error> {
    let token = current_token(record, &request.tokens)?;
    let mut covered = request.tokens.iter().try_for_each(|token| check_covered(record, token));
    planted_bug!(cluster, TokenOfAnyEpoch, covered = Ok(()));
    covered?;
    if !request.op.is_write() {
        return Ok(EpochCheck::Serve(token));
    }
    let changed = || {
        let namespace = request.namespace.clone();
        let epoch = record.epoch;
        let mode = record.mode;
        Err(Error::EpochChanged { namespace, epoch, mode })
    };
    if let Some(answer) = saved_answer(cluster, record, request)? {
        return Ok(EpochCheck::Ran(Box::new(answer)));
    }
    match &request.attempt {
        // If the write has run, then in a namespace that a restore has replaced.
        Some(attempt)
            if record.extension.restored.as_ref().is_some_and(|restored| attempt.epoch < restored.epoch) =>
        {
            changed()
        }
        Some(attempt) if attempt.epoch < record.epoch => match mode_of(record, attempt) {
            // Eventual epochs have no exactly-once table.
            Mode::Eventual => changed(),
            // The table has the result if the write was executed. Otherwise the write must not
            // run: this may be a delayed copy, and the client may have sent the write again in
            // the new epoch.
            Mode::Strong => {
                planted_bug!(
                    cluster,
                    EarlierTriesRun,
                    if record.mode == Mode::Strong {
                        return Ok(EpochCheck::Serve(token));
                    }
                );
                match recall(cluster, record, attempt)? {
                    Some(answer) => Ok(EpochCheck::Ran(Box::new(answer))),
                    None => changed(),
                }
            }
        },
        // The client numbered the write for an earlier, strong namespace of this name. It would
        // rely on a write that is executed only once, which an eventual namespace does not
        // guarantee.
        Some(_) if record.mode == Mode::Eventual => changed(),
        None if request.epoch.0 > 0 && request.epoch < record.epoch => changed(),
        _ => Ok(EpochCheck::Serve(token)),
    }
}

/// Returns the answer that a snapshot has saved for an idempotency key. In strong mode, the group itself finds it.
fn saved_answer(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: &DataRequest,
) -> Result<Option<Result<Answer, Error>>, Error> {
    let Some((attempt, session)) = request.attempt.zip(request.options.key_owner) else { return Ok(None) };
    if record.mode == Mode::Strong || record.extension.restored.is_none() {
        return Ok(None);
    }
    let table = Epoch(record.epoch.0 - 1);
    let recalled = cluster.strong.recall(record.id, table, &WriteId { session, ..attempt });
    Ok(match recalled.map_err(|error| error.at(cluster.config.me))? {
        Recall::Ran(result) => Some(strong_answer(record, *result)),
        Recall::Never | Recall::Forgotten | Recall::Unknown => None,
    })
}

fn strong_answer(record: &NamespaceRecord, result: Result<Outcome, Error>) -> Result<Answer, Error> {
    let meta = Meta { epoch: record.epoch, mode: Mode::Strong, ..Meta::default() };
    result.map(|outcome| Answer { outcome, meta })
}

/// Returns the result of a write that was first sent in an earlier strong epoch, or `None` if
/// it was not executed and never will be.
fn recall(
    cluster: &Cluster,
    record: &NamespaceRecord,
    attempt: &WriteId,
) -> Result<Option<Result<Answer, Error>>, Error> {
    let table = if record.mode == Mode::Strong { record.epoch } else { Epoch(record.epoch.0 - 1) };
    let recalled = cluster.strong.recall(record.id, table, attempt).map_err(|error| error.at(cluster.config.me))?;
    match recalled {
        Recall::Ran(result) => Ok(Some(strong_answer(record, *result))),
        Recall::Never => Ok(None),
        // A new member has no table, but the others do.
        Recall::Unknown if attempt.epoch.0 + 1 == record.epoch.0 => {
            let why = "the epoch has ended, and this member does not know whether the write was done".into();
            Err(Error::OutcomeUnknown { why })
        }
        // This copy does not run. Only the client knows whether it has sent another one.
        Recall::Unknown | Recall::Forgotten => Err(Error::SessionExpired { floor: 0, seen: attempt.seen }),
    }
}

/// Returns the mode of the epoch in which a write was first sent. Modes alternate.
fn mode_of(record: &NamespaceRecord, attempt: &WriteId) -> Mode {
    let apart = record.epoch.0.saturating_sub(attempt.epoch.0);
    if apart.is_multiple_of(2) { record.mode } else { other_mode(record.mode) }
}

/// Returns the session's token for the current epoch.
fn current_token(record: &NamespaceRecord, tokens: &[Token]) -> Result<Option<Token>, Error> {
    if !tokens.is_sorted_by(|one, next| one.epoch < next.epoch) {
        return Err(Error::InvalidRequest {
            why: "the session's tokens must be sorted by epoch, with one token for each".into(),
        });
    }
    // The engine joins tokens with its own frontiers, which is slow for unsorted ones.
    if !tokens.iter().all(|token| token.seen.is_sorted_by(|(one, _), (next, _)| one < next)) {
        return Err(Error::InvalidRequest { why: "a session token must list each node once, sorted by id".into() });
    }
    let mut current = tokens.iter().find(|token| token.epoch >= record.epoch).cloned();
    if let Some(token) = current.as_mut().filter(|token| token.epoch == record.epoch) {
        // A session must not wait for writes that were given up. `lost_writes` tells it of them.
        token.seen.retain(|(node, _)| !record.has_departed(*node));
    }
    Ok(current)
}

/// Checks that the current data contains the writes that a session has seen in an earlier epoch.
fn check_covered(record: &NamespaceRecord, token: &Token) -> Result<(), Error> {
    // If no member has late writes of that epoch any more, missing writes were given up. A session
    // must not wait for those.
    if token.epoch >= record.epoch
        || token.seen.is_empty()
        || record.owed.iter().all(|(_, epoch)| *epoch != token.epoch)
    {
        return Ok(());
    }
    let not_covered = |why: String| Err(Error::TokenNotCovered { why });
    let Some(end) = record.end_of(token.epoch) else {
        return not_covered(format!("epoch {} ended too long ago to compare with it", token.epoch));
    };
    match token.seen.iter().find(|(node, hlc)| end.get(*node) < *hlc) {
        None => Ok(()),
        Some((node, hlc)) => {
            let have = end.get(*node);
            not_covered(format!(
                "epoch {} ended with the writes of node {node} up to {have}, but the session has seen them up \
                 to {hlc}; the node was unreachable and must deliver the rest first",
                token.epoch
            ))
        }
    }
}
