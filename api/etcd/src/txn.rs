//! Transactions: a request of etcd becomes one batch, and its results become the answer.
//!
//! The operations of both branches follow their condition in one list. Each of them has one or two actions:
//!
//! ```text
//!   Txn { compare, success: [put a], failure: [range b] }   ──►   If, Put a, Read b
//! ```
//!
//! A read as of an earlier revision is not part of the batch. The past does not change, so it is read first. If its
//! revision cannot be read, its branch must not run: instead of the read, the branch then has an abort.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use duet_proto::{Action, ActionResult, Comparison, Condition, Consistency, Error, KeyRange, LeaseId, Test, limits};
use tonic::{Code, Status};

use crate::{
    error,
    kv::{check_range, lifetime},
    namespace::{EtcdNamespace, ReadPoint, key_range},
    wire::{
        etcdserverpb::{
            Compare, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
            ResponseOp, TxnRequest, TxnResponse,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
            response_op::Response,
        },
        mvccpb::KeyValue,
    },
};

/// Operations in one branch, and comparisons, as in etcd's default. Those of an outer transaction count for the inner
/// ones, too.
const OPERATIONS: usize = 128;
/// Transactions within each other, the outermost included. Batches have the same limit.
const DEPTH: usize = 16;

/// Runs a transaction.
pub(crate) async fn run(namespace: &EtcdNamespace, request: TxnRequest) -> Result<TxnResponse, Status> {
    check(&request, OPERATIONS, DEPTH)?;
    keys_once(&request)?;
    let mut past = PastReads::new();
    for range in earlier_reads(&request.success).into_iter().chain(earlier_reads(&request.failure)) {
        past.push_back(match Box::pin(namespace.range(range.clone())).await {
            // Only the branch that runs needs its revisions.
            Err(status) if status.code() == Code::OutOfRange => Err(status),
            read => Ok(read?),
        });
    }
    let mut may_wait = true;
    let done = loop {
        let actions = choose(&request.compare, branches(&request, &mut aborts(&past))?)?;
        let deletes_range =
            |action: &Action| matches!(action, Action::Delete { range, .. } if range.only_key().is_none());
        let gathers = actions.iter().any(deletes_range) && namespace.is_eventual();
        let member = if gathers { Box::pin(namespace.gather()).await } else { None };
        match namespace.try_batch_on(member, Consistency::Linearizable, actions).await {
            Ok(done) => break done,
            Err(Error::Aborted { reason }) if let Some(Err(why)) = past.get(reason as usize) => {
                return Err(why.clone());
            }
            // Nothing was done. Right after a switch to strong, revisions cannot be compared until the history begins.
            Err(Error::InvalidRequest { .. }) if may_wait && namespace.keeps_history() => {
                Box::pin(namespace.with_history(false)).await?;
                may_wait = false;
            }
            Err(error) => return Err(error::status(&error)),
        }
    };
    let past = past.into_iter().map(Result::unwrap_or_default).collect();
    let has_written =
        done.results.iter().any(|result| matches!(result, ActionResult::Put | ActionResult::Deleted { .. }));
    AnswerBuilder { namespace, at: done.at, has_written, results: done.results.into_iter(), past }.txn(&request)
}

/// The reads as of an earlier revision, in the order of the request.
type PastReads = VecDeque<Result<RangeResponse, Status>>;

/// Returns an abort for each read that has failed. Its reason is the read's position.
fn aborts(past: &PastReads) -> impl Iterator<Item = Option<Action>> {
    (0..).zip(past).map(|(reason, read)| read.is_err().then_some(Action::Abort { reason }))
}

/// Returns the write of a single put.
pub(crate) fn put(request: PutRequest) -> Action {
    let PutRequest { key, value, lease, ignore_value, ignore_lease, .. } = request;
    if !ignore_value && !ignore_lease {
        return Action::Put { key, value, lifetime: lifetime(lease) };
    }
    let value = (!ignore_value).then_some(value);
    Action::Update { key, value, lifetime: (!ignore_lease).then(|| lifetime(lease)) }
}

pub(crate) fn check_put(request: &PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(error::empty_key());
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(error::value_provided());
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(error::lease_provided());
    }
    Ok(())
}

fn check(request: &TxnRequest, most: usize, depth: usize) -> Result<(), Status> {
    let TxnRequest { compare, success, failure } = request;
    let operations = compare.len().max(success.len()).max(failure.len());
    if depth == 0 || operations > most {
        return Err(error::too_many_operations());
    }
    if compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(error::empty_key());
    }
    for operation in success.iter().chain(failure) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_range(range)?,
            Some(Request::RequestPut(put)) => check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) if delete.key.is_empty() => return Err(error::empty_key()),
            Some(Request::RequestDeleteRange(_)) => {}
            Some(Request::RequestTxn(txn)) => check(txn, most - operations, depth - 1)?,
            None => return Err(error::key_not_found()),
        }
    }
    Ok(())
}

/// The keys that a branch changes.
#[derive(Default)]
struct Changed {
    put: BTreeSet<Bytes>,
    deleted: Vec<KeyRange>,
}

/// Refuses transactions that could change a key twice.
fn keys_once(request: &TxnRequest) -> Result<Changed, Status> {
    let branch = |operations: &[RequestOp]| {
        let mut changed = Changed::default();
        for operation in operations {
            let next = match &operation.request {
                Some(Request::RequestPut(put)) => {
                    Changed { put: BTreeSet::from([put.key.clone()]), deleted: Vec::new() }
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    Changed { put: BTreeSet::new(), deleted: vec![key_range(&delete.key, &delete.range_end)] }
                }
                Some(Request::RequestTxn(txn)) => keys_once(txn)?,
                _ => continue,
            };
            let overlap = |one: &Changed, other: &Changed| {
                other.put.iter().any(|key| one.deleted.iter().any(|range| range.contains(key)))
            };
            let twice = !changed.put.is_disjoint(&next.put) || overlap(&changed, &next) || overlap(&next, &changed);
            if twice {
                return Err(error::duplicate_key());
            }
            changed.put.extend(next.put);
            changed.deleted.extend(next.deleted);
        }
        Ok(changed)
    };
    // Only one of the branches runs.
    let mut changed = branch(&request.success)?;
    let other = branch(&request.failure)?;
    changed.put.extend(other.put);
    changed.deleted.extend(other.deleted);
    Ok(changed)
}

/// Returns the reads of a branch as of an earlier revision, in the order of the request.
fn earlier_reads(branch: &[RequestOp]) -> Vec<&RangeRequest> {
    let reads = branch.iter().flat_map(|operation| match &operation.request {
        Some(Request::RequestRange(range)) if range.revision > 0 => vec![range],
        Some(Request::RequestTxn(txn)) => [earlier_reads(&txn.success), earlier_reads(&txn.failure)].concat(),
        _ => Vec::new(),
    });
    reads.collect()
}

/// Returns the actions of both branches. `aborts` has an item for each read as of an earlier revision.
fn branches(
    request: &TxnRequest,
    aborts: &mut impl Iterator<Item = Option<Action>>,
) -> Result<[Vec<Action>; 2], Status> {
    let mut both = [Vec::new(), Vec::new()];
    for (operations, branch) in [&request.success, &request.failure].into_iter().zip(&mut both) {
        for operation in operations {
            match &operation.request {
                Some(Request::RequestRange(range)) if range.revision <= 0 => {
                    branch.push(whole(key_range(&range.key, &range.range_end)));
                }
                Some(Request::RequestRange(_)) => branch.extend(aborts.next().flatten()),
                Some(Request::RequestPut(request)) => {
                    if request.prev_kv {
                        branch.push(Action::get(request.key.clone()));
                    }
                    branch.push(put(request.clone()));
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    let range = key_range(&delete.key, &delete.range_end);
                    if delete.prev_kv {
                        branch.push(whole(range.clone()));
                    }
                    branch.push(Action::Delete { range, limit: 0 });
                }
                Some(Request::RequestTxn(txn)) => branch.extend(choose(&txn.compare, branches(txn, aborts)?)?),
                None => {}
            }
        }
    }
    Ok(both)
}

/// Returns the actions that run one of two branches.
fn choose(compare: &[Compare], [then, otherwise]: [Vec<Action>; 2]) -> Result<Vec<Action>, Status> {
    let conditions = compare.iter().map(condition).collect::<Result<_, _>>()?;
    if then.len() + otherwise.len() >= limits::TXN_OPS {
        return Err(error::too_many_operations());
    }
    // etcd chooses all branches before the first operation.
    let choice =
        Action::If { conditions, at_start: true, then: then.len() as u32, otherwise: otherwise.len() as u32 };
    Ok([choice].into_iter().chain(then).chain(otherwise).collect())
}

/// Returns a read of a whole range.
fn whole(range: KeyRange) -> Action {
    Action::Read { range, limit: 0, keys_only: false }
}

fn condition(compare: &Compare) -> Result<Condition, Status> {
    let comparison = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => Comparison::Equal,
        Ok(CompareResult::Greater) => Comparison::Greater,
        Ok(CompareResult::Less) => Comparison::Less,
        Ok(CompareResult::NotEqual) => Comparison::NotEqual,
        Err(_) => return Err(Status::invalid_argument(format!("the comparison {} is unknown", compare.result))),
    };
    let number = match compare.target_union {
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number)
            | TargetUnion::Lease(number),
        ) => number,
        _ => 0,
    };
    let lease = LeaseId(number.cast_unsigned()).0;
    // Revisions are never negative, so a negative number compares like one below all of them.
    let (comparison_of_number, number) = match (u64::try_from(number), comparison) {
        (Ok(number), comparison) => (comparison, number),
        (Err(_), Comparison::Equal | Comparison::Less) => (Comparison::Less, 0),
        (Err(_), Comparison::Greater | Comparison::NotEqual) => (Comparison::NotEqual, u64::MAX),
    };
    let test = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => Test::Writes(comparison_of_number, number),
        Ok(CompareTarget::Create) => Test::Created(comparison_of_number, number),
        Ok(CompareTarget::Mod) => Test::Changed(comparison_of_number, number),
        Ok(CompareTarget::Lease) => Test::Lease(comparison, lease),
        Ok(CompareTarget::Value) => {
            let value =
                if let Some(TargetUnion::Value(value)) = &compare.target_union { value } else { &Bytes::new() };
            Test::Value(comparison, value.clone())
        }
        Err(_) => return Err(Status::invalid_argument(format!("the property {} is unknown", compare.target))),
    };
    Ok(Condition { range: key_range(&compare.key, &compare.range_end), test })
}

/// Builds the answer from the results of the batch.
struct AnswerBuilder<'a> {
    namespace: &'a EtcdNamespace,
    at: ReadPoint,
    has_written: bool,
    results: std::vec::IntoIter<ActionResult>,
    past: VecDeque<RangeResponse>,
}

impl AnswerBuilder<'_> {
    fn next(&mut self) -> Result<ActionResult, Status> {
        self.results.next().ok_or_else(|| Status::internal("the transaction has fewer results than operations"))
    }

    fn entries(&mut self, at: ReadPoint) -> Result<Vec<KeyValue>, Status> {
        let read = self.next()?;
        if self.has_written {
            self.namespace.values_beside_writes(read, at)
        } else {
            self.namespace.present_values(read, at)
        }
    }

    fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Status> {
        let ActionResult::If { held } = self.next()? else {
            return Err(Status::internal("the transaction has no result of its comparisons"));
        };
        // Those of the other branch were read, too.
        let skip = |past: &mut VecDeque<RangeResponse>, operations: &[RequestOp]| {
            past.drain(..earlier_reads(operations).len().min(past.len()));
        };
        if !held {
            skip(&mut self.past, &request.success);
        }
        let mut responses = Vec::new();
        for operation in if held { &request.success } else { &request.failure } {
            let response = match &operation.request {
                Some(Request::RequestRange(range)) if range.revision > 0 => {
                    Response::ResponseRange(self.past.pop_front().unwrap_or_default())
                }
                Some(Request::RequestRange(range)) => {
                    let entries = self.entries(self.at)?;
                    let total = entries.len() as u64;
                    Response::ResponseRange(self.namespace.answer(range, entries, total, self.at))
                }
                Some(Request::RequestPut(put)) => {
                    let prev_kv = if put.prev_kv { self.entries(self.at.before())?.pop() } else { None };
                    self.next()?;
                    Response::ResponsePut(PutResponse { header: self.namespace.header(self.at), prev_kv })
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    let prev_kvs = if delete.prev_kv { self.entries(self.at.before())? } else { Vec::new() };
                    let deleted = if let ActionResult::Deleted { keys, .. } = self.next()? { keys.into() } else { 0 };
                    let header = self.namespace.header(self.at);
                    Response::ResponseDeleteRange(DeleteRangeResponse { header, deleted, prev_kvs })
                }
                Some(Request::RequestTxn(txn)) => Response::ResponseTxn(self.txn(txn)?),
                None => continue,
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        if held {
            skip(&mut self.past, &request.failure);
        }
        Ok(TxnResponse { header: self.namespace.header(self.at), succeeded: held, responses })
    }
}
