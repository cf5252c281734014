//! The stages of a request that two nodes serve. The node that knows the client reports it, with the times of both.

use std::time::Duration;

use duet_proto::{Error, Request, Response, SlowRequest, Stage, StageTimes, Who};
use duet_store::stages;

use crate::Node;

/// A member tells its stages to the forwarding node from this part of its threshold on.
const SHARED_FROM: u32 = 10;

/// Runs a request on another member. The forwarder gets the time that this member does not explain.
pub(super) fn forward(
    request: impl Future<Output = Result<Response, Error>>,
) -> impl Future<Output = Result<Response, Error>> {
    let request = Box::pin(request);
    async {
        let _stage = stages::enter(Stage::Forwarder);
        let mut result = request.await;
        if let Ok(Response::Data(answer)) = &mut result
            && let Some(of_member) = answer.meta.stages.take()
        {
            stages::add(*of_member);
        }
        result
    }
}

/// Reports a request if it was slow. A watch waits on purpose.
pub(super) fn end(
    node: &Node,
    caller: &Who,
    request: &Request,
    took: Duration,
    known: StageTimes,
    result: &mut Result<Response, Error>,
) {
    let Some(threshold) = node.config().log.slow else { return };
    let Some(data) = request.data().filter(|data| took >= threshold / SHARED_FROM && data.op.watch().is_none())
    else {
        return;
    };
    let stages = known.with(Stage::Other, took.saturating_sub(known.total()));
    match result {
        Ok(Response::Data(answer)) if matches!(caller, Who::Node(_)) => answer.meta.stages = Some(stages.into()),
        _ if took < threshold => {}
        _ => node.slow_requests().add(SlowRequest {
            namespace: data.namespace.clone(),
            action: duet_gate::action(&data.op).into(),
            outcome: result.as_ref().err().map_or("ok", Error::code).into(),
            time_ms: node.now_ms(),
            stages,
            traceparent: data.options.traceparent.as_deref().copied(),
            ..SlowRequest::default()
        }),
    }
}
