//! Reads as of a revision. The protocol has one operation for them, which stands in for gets, scans and batches.

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Answer, BatchResult, Cursor, Epoch, Error, ItemScan, KeyRange, KeyScan, Op, Outcome,
    RequestOptions, ScanLimit,
};

use crate::{CallOptions, ClientError, NamespaceHandle, Precondition, data};

/// Runs a read as of a revision.
pub(crate) async fn read(
    namespace: &NamespaceHandle,
    op: &Op,
    precondition: Precondition,
    options: Option<&RequestOptions>,
    revision: u64,
) -> Result<Answer, ClientError> {
    let namespace = namespace.with(CallOptions { revision: None, ..namespace.options });
    let Answer { outcome, meta } = data::run(&namespace, as_of(op, revision)?, precondition, options).await?;
    Ok(Answer { outcome: outcome_for(op, outcome, meta.epoch), meta })
}

fn as_of(op: &Op, revision: u64) -> Result<Op, Error> {
    let past = |range, limit| Ok(Op::Past { range, limit, revision, count: false });
    match op {
        Op::Items(scan) => Ok(Op::Items(Box::new(ItemScan { revision: Some(revision), ..ItemScan::clone(scan) }))),
        Op::List(scan) => Ok(Op::List(Box::new(KeyScan { revision: Some(revision), ..KeyScan::clone(scan) }))),
        Op::Get { key } => past(KeyRange::key(key.clone()), ScanLimit::default()),
        Op::Scan { range, limit, cursor: None } => past(range.clone(), *limit),
        Op::Scan { range, limit, cursor: Some(cursor) } => {
            let empty = KeyRange { start: Bytes::new(), end: Some(Bytes::new()) };
            past(range.after(&cursor.last).unwrap_or(empty), *limit)
        }
        Op::Batch { actions } if let [Action::Read { range, limit, keys_only }] = &actions[..] => {
            past(range.clone(), ScanLimit { entries: *limit, keys_only: *keys_only, ..ScanLimit::default() })
        }
        _ => Err(Error::InvalidRequest { why: "only reads of one key or one range can be as of a revision".into() }),
    }
}

/// Returns an outcome in the form that the caller's operation has.
fn outcome_for(op: &Op, outcome: Outcome, epoch: Epoch) -> Outcome {
    let Outcome::Batch(mut result) = outcome else { return outcome };
    match (op, result.results.pop()) {
        (Op::Get { .. }, Some(ActionResult::Read { entries, .. })) => {
            Outcome::Value(entries.into_iter().next().map(|entry| (entry.stamp, entry.value)))
        }
        (Op::Scan { .. }, Some(ActionResult::Read { entries, more, .. })) => {
            let last = entries.last().filter(|_| more);
            let next = last.map(|last| Cursor { epoch, last: last.key.clone() });
            Outcome::Page { entries, next }
        }
        (_, read) => Outcome::Batch(BatchResult { results: read.into_iter().collect(), ..result }),
    }
}
