//! The way of a request to the replica that serves it, also during a switch.
//!
//! A namespace is in one epoch at a time, and each replica checks the epoch in the same step in
//! which it acts. If a replica has stopped taking writes for a switch, the router holds the request
//! until the catalog names the next epoch. Then it answers reads in the new epoch. Writes go back to
//! the client, as [`epoch_check`](super::epoch_check) explains.

use std::time::Duration;

use duet_proto::{Answer, DataRequest, EpochId, Error, Op};
use tokio::time::{Instant, timeout_at};

use super::{
    Serving, admit, epoch_check::EpochCheck, held_states, locate, lost_writes, outbox, run, throttling, wait,
};
use crate::{catalog::plan, cluster::engines::has_current_replica};

/// A held request is tried again after this time, even without a notification.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A request waits this long for a local replica that is missing. During a switch the replica
/// appears within tens of milliseconds. If it takes longer, for example after a restart, another
/// member can serve the request.
const MISSING_REPLICA_WAIT: Duration = Duration::from_millis(300);

/// Executes an operation on the data of a namespace.
pub(crate) async fn call(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    request.validate(cluster.config.value_max)?;
    cluster.barrier.pass(&cluster.catalog, deadline).await?;
    if request.op.is_write() {
        plan::refuse_system(&request.namespace)?;
    }
    if cluster.config.site.tie_breaker {
        locate::avoid_tie_breaker(cluster, request)?;
    }

    // These make requests of their own, which then take the four steps.
    if let Op::Replay(replay) = &request.op
        && duet_proto::sites::is_site(replay.node)
    {
        return Box::pin(super::sites::replay(serving, request, replay, deadline)).await;
    }
    if let Some(ticket) = &request.options.runs_again {
        return Box::pin(super::sites::run_again(serving, request, **ticket, deadline)).await;
    }
    if request.options.with_deferred {
        return Box::pin(outbox::read(serving, request, deadline)).await;
    }
    if request.options.holds_state || request.options.held_state.is_some() {
        return Box::pin(held_states::read(serving, request, deadline)).await;
    }
    run(serving, request, deadline).await
}

/// Sends a request to the engine of the namespace's mode. During a switch, holds it until the
/// next epoch.
pub(super) async fn run(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    if throttling::may_apply(cluster, &request.op) {
        Box::pin(throttling::wait(cluster, request, deadline)).await?;
    }
    let mut answer = 'answer: {
        match attempt(serving, request, deadline).await {
            Err(Error::Changing { .. }) => {}
            answer => break 'answer answer,
        }
        let begun = Instant::now();
        // This is rare and contains another attempt. The box keeps the future of all other requests small.
        let answer = Box::pin(hold(serving, request, deadline)).await;
        if request.op.is_write() {
            cluster.metrics.count(|metrics| metrics.waited(begun.elapsed()));
        }
        answer
    };
    if let Ok(answer) = &mut answer {
        lost_writes::mark(cluster, request, &mut answer.meta);
    }
    answer
}

/// Repeats a request until the change of its namespace is complete.
async fn hold(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let begun = Instant::now();
    loop {
        // Subscribe before the attempt, so that no change after it is missed.
        let view_changed = cluster.catalog.view.changed();
        let replicas_changed = cluster.wakeups.changed();
        tokio::pin!(view_changed, replicas_changed);
        view_changed.as_mut().enable();
        replicas_changed.as_mut().enable();
        let error = match attempt(serving, request, deadline).await {
            Err(error @ Error::Changing { .. }) => error,
            answer => return answer,
        };
        let view = cluster.view();
        let record = view.namespace(&request.namespace).map(|entry| &entry.record);
        if begun.elapsed() >= MISSING_REPLICA_WAIT
            && let Some(record) = record.filter(|record| !has_current_replica(cluster, record))
        {
            serving.new_members.note(EpochId { namespace: record.id, epoch: record.epoch });
            let why = "its replica of the namespace is not ready yet".into();
            return Err(Error::Unavailable { node: cluster.config.me, why });
        }
        let change = async {
            tokio::select! {
                biased;
                () = view_changed => {}
                () = replicas_changed => {}
            }
        };
        let retry = deadline.min(Instant::now() + RETRY_AFTER);
        if timeout_at(retry, change).await.is_err() && retry == deadline {
            return Err(error);
        }
    }
}

/// Takes a request through its four steps. After [`Error::Changing`] it is worth another attempt.
async fn attempt(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let located = locate::namespace(&serving.cluster, request, deadline).await?;
    let token = match admit::request(&serving.cluster, &located, request, deadline).await? {
        EpochCheck::Serve(token) => token,
        EpochCheck::Ran(answer) => return *answer,
    };
    let awaited = wait::for_earlier_writes(serving, &located.record, request, token, deadline).await?;
    run::request(serving, &located, request, awaited, deadline).await
}
