//! The second run of a refused write. One batch has its changes, and turns the copy of its refusal into a stub that says so.
//! A snapshot thus has both or neither, and no write runs after its dismissal.

use duet_proto::{
    Action, ActionResult, Answer, BatchResult, Condition, DataRequest, Error, Freshness, KeyRange, Lifetime, Op,
    Outcome, Record, Test,
    deferred::{Intent, Ticket, refusal_key},
    planted_bug,
};
use duet_typed::{Rows, Stored};
use tokio::time::Instant;

use super::{Moment, barrier, marks};
use crate::serve::{Serving, dispatch, outbox::error_of};

/// Runs the write of a ticket, unless it has run already. The node that knows the client has checked that it may dismiss it.
pub(crate) async fn run_again(
    serving: &Serving,
    request: &DataRequest,
    ticket: Ticket,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let key = refusal_key(ticket);
    let mut barrier = barrier(&request.namespace);
    barrier.options.namespace_id = request.options.namespace_id;
    barrier.options.freshness = Freshness::IfPossible;
    let read_copy = async || {
        let Moment { record, meta, view, .. } = Moment::after(serving, &barrier, deadline).await?;
        let copy = Stored::new(&*view, record.id).get(&key).map_err(|fault| error_of(cluster, fault))?;
        Ok::<_, Error>((copy.filter(|copy| copy.live().is_some()), meta))
    };
    let decided = |copy: &Option<Record>, meta| {
        let copy = copy.as_ref()?;
        let done = BatchResult { stamp: copy.stamp, revision: 0, compacted: 0, results: Vec::new() };
        Some(match marks::was_run_again(copy.live()?)? {
            true => Ok(Answer { outcome: Outcome::Batch(done), meta }),
            false => Err(Error::InvalidRequest { why: "the write was dismissed".into() }),
        })
    };

    let (copy, meta) = read_copy().await?;
    planted_bug!(cluster, RunsLeaveTheirRefusals, return dispatch::run(serving, request, deadline).await);
    if let Some(answer) = decided(&copy, meta) {
        return answer;
    }

    let mut intent = Intent { otherwise: Vec::new(), ..Intent::of(&request.op)? };
    let mut guarded = request.clone();
    guarded.options.compares_locally |= intent.conditions.is_empty();
    let stub = copy.as_ref().and_then(Record::live).and_then(|copy| marks::dismissed(copy, true));
    intent.changes.extend(stub.map(|value| Action::Put { key: key.clone(), value, lifetime: Lifetime::Unlimited }));
    let then = intent.to_op().actions().to_vec();
    let is_listed =
        Condition { range: KeyRange::key(key.clone()), test: Test::State(copy.map(|copy| copy.stamp).into()) };
    let head = Action::If { conditions: vec![is_listed], at_start: false, then: then.len() as u32, otherwise: 0 };
    guarded.op = Op::Batch { actions: [vec![head], then].concat() };

    let mut answer = dispatch::run(serving, &guarded, deadline).await?;
    if let Outcome::Batch(BatchResult { results, .. }) = &mut answer.outcome {
        match results[..] {
            [ActionResult::If { held: false }, ..] => {
                let (copy, meta) = read_copy().await?;
                let why = "the refusal has just changed; see whether it is still listed".into();
                return decided(&copy, meta).unwrap_or(Err(Error::InvalidRequest { why }));
            }
            [_, ActionResult::If { held: false }, ..] => return Err(Error::CompareFailed { found: None }),
            _ => *results = results.drain(..).skip(1).take(request.op.actions().len()).collect(),
        }
    }
    Ok(answer)
}
