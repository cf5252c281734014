//! One operation on a namespace: the limits of the client, the session, and the answer.
//!
//! Rare steps are boxed, because the future of each request has room for its largest step.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{
    Action, Age, Answer, Class, Consistency, DataRequest, Error, Freshness, Hlc, Mode, Mutation, NamespaceId, NodeId,
    Op, Outcome, RequestOptions, Response, TypedAction, WatchPosition, WatchStart, WriteId,
    deferred::{Defer, Intent},
};
use duet_transport::BoxFuture;
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    CallOptions, ClientError, Cluster, NamespaceHandle,
    connection::NodeConnection,
    deferring,
    large::{large_write, time_for},
    overtaking::{self, OpenWrite},
    past,
    plan::{RequestPlan, written_keys},
    run::{NodeAnswer, RequestPolicy, RequestRun},
    unsettled::MEMORY,
};

/// The conditions under which a namespace may run an operation.
#[derive(Clone, Copy, Debug)]
pub struct Precondition {
    pub(crate) id: Option<NamespaceId>,
    pub(crate) mode: Option<Mode>,
}

impl Precondition {
    pub(crate) const NONE: Precondition = Precondition { id: None, mode: None };

    /// Lets no later namespace of the same name answer, unless the node is too old to compare ids.
    #[must_use]
    pub fn id(id: Option<NamespaceId>) -> Precondition {
        Precondition { id, mode: None }
    }

    /// Lets the operation run only in one mode.
    #[must_use]
    pub fn mode(mode: Mode) -> Precondition {
        Precondition { id: None, mode: Some(mode) }
    }
}

/// Runs an operation on a namespace. The request gets the options of the handle in addition to `options`.
pub(crate) async fn run(
    namespace: &NamespaceHandle,
    op: Op,
    precondition: Precondition,
    options: Option<&RequestOptions>,
) -> Result<Answer, ClientError> {
    if let Some(revision) = namespace.options.revision {
        return Box::pin(past::read(namespace, &op, precondition, options, revision)).await;
    }
    let cluster = &*namespace.cluster;
    op.validate(cluster.options.value_bytes)?;
    let mut policy = RequestPolicy { precondition, ..policy_for(namespace, &op) };

    if namespace.options.session && policy.write && namespace.state.with(|state| !state.unsettled.unseen.is_empty()) {
        Box::pin(prepare_removal(namespace, &op, &mut policy)).await?;
    }

    // A watch waits most of the time, and must not keep other requests from running.
    let _permit = match op.watch() {
        Some(_) => None,
        None if let Some(permit) = namespace.state.room.try_enter(&cluster.permits) => Some(permit),
        None => Some(Box::pin(await_permit(namespace, &policy)).await?),
    };
    let _room = match large_write(&op) {
        Some(size) => Some(Box::pin(await_room(namespace, size, &mut policy)).await?),
        None => None,
    };
    if namespace.mode().is_none() {
        Box::pin(learn_mode(cluster, &mut policy)).await?;
    }

    if let Some(own) = namespace.gateway_replica().filter(|_| policy.favourite.is_none()) {
        policy.favourite = Some(own);
        policy.home = Some(own);
    }
    if namespace.with_deferred && !op.is_write() {
        policy.only_node = deferring::outbox_node(namespace).or(policy.only_node);
    }
    let overwritten = if namespace.options.session { written_keys(&op) } else { Vec::new() };
    let mut stamp_after = Hlc::ZERO;
    for key in &overwritten {
        if namespace.state.with(|state| state.mode != Some(Mode::Strong) && state.unsettled.holds(key)) {
            stamp_after = stamp_after.max(Box::pin(await_earlier_writes(namespace, key, &policy)).await?);
        }
    }

    let is_guarded = namespace.options.session && policy.write && namespace.mode() == Some(Mode::Strong);
    let compared = if is_guarded && overwritten.is_empty() { overtaking::keys_of(&op) } else { Vec::new() };
    let keys = if compared.is_empty() { &overwritten } else { &compared };
    if is_guarded && overtaking::must_wait(&namespace.state, keys) {
        Box::pin(overtaking::wait(namespace, keys, &policy)).await?;
    }
    let open =
        OpenWrite { namespace: &namespace.state, keys: if is_guarded && !only_adds(&op) { keys } else { &[] } };

    let mut run = {
        let session = (namespace.options.exactly_once && !op.is_idempotent()).then_some(cluster.session);
        let mut request = new_request(namespace, op, options);
        let plan = RequestPlan::new(&namespace.state, session, namespace.options.session, &mut request);
        RequestRun::for_data(cluster, policy, plan, request)
    };
    run.stamp_after = stamp_after;
    run.stamp_before = namespace.stamp_before;

    let mut round = 0;
    let answered = loop {
        match run.run().await {
            Err(ClientError::Cluster(Error::SessionExpired { floor, .. })) if Instant::now() < policy.deadline => {
                Box::pin(restart_at_new_position(cluster, &mut run, floor, round)).await;
                round += 1;
            }
            result => break run.or_fallback(result),
        }
    };
    if !answered.as_ref().is_err_and(|error| error.class() == Class::Unknown) {
        open.settle();
    }
    let answered = answered.inspect_err(|error| learn_of_loss(namespace, error))?;

    let Response::Data(mut answer) = answered.response else { return Err(answered.unexpected()) };
    if run.went_back(&answer.meta) {
        // The name belongs to another namespace now, and what the client knows of the old one is wrong.
        Box::pin(cluster.refresh(policy.deadline)).await;
    }
    learn(namespace, &run, answered.from.node, &mut answer, &overwritten);
    if namespace.options.session && run.data_request().is_some_and(is_plain_read) {
        forget_seen_writes(namespace, &answered.from, &answer);
    }
    Ok(answer)
}

/// Makes sure that a removal misses no [unanswered write](crate::unseen) of its session.
async fn prepare_removal(
    namespace: &NamespaceHandle,
    op: &Op,
    policy: &mut RequestPolicy<'_>,
) -> Result<(), ClientError> {
    if namespace.mode().is_none() {
        learn_mode(&namespace.cluster, policy).await?;
    }
    if namespace.mode() == Some(Mode::Strong) {
        return Ok(());
    }

    let preparation = || namespace.state.with(|state| state.unsettled.unseen.preparation_for(op));
    if let Some(time) = preparation().complete_before {
        // The answer adds the writes to the session's token, for which the removal waits.
        let options = RequestOptions { complete_before: time, ..RequestOptions::default() };
        run_before(namespace, Op::Batch { actions: Vec::new() }, Some(options), policy.deadline).await?;
        namespace.state.with(|state| state.saw_writes_before(time));
    }
    for key in preparation().deletes {
        match run_before(namespace, Op::Write { mutation: Mutation::delete(key) }, None, policy.deadline).await {
            // A large set or map is left to the delete of the range.
            Ok(_) | Err(ClientError::Cluster(Error::TooLarge { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Runs an operation in the time of another one. The box ends the recursion of the types.
fn run_before(
    namespace: &NamespaceHandle,
    op: Op,
    options: Option<RequestOptions>,
    deadline: Instant,
) -> BoxFuture<'static, Result<Answer, ClientError>> {
    let timeout = Some(deadline.saturating_duration_since(Instant::now()));
    let namespace = namespace.with(CallOptions { timeout, freshness: Freshness::Default, ..namespace.options });
    Box::pin(async move { run(&namespace, op, Precondition::NONE, options.as_ref()).await })
}

/// Runs a write with a number that the caller has chosen.
pub(crate) async fn run_numbered(
    namespace: &NamespaceHandle,
    op: Op,
    number: WriteId,
    options: Option<&RequestOptions>,
) -> Result<Answer, ClientError> {
    let cluster = &*namespace.cluster;
    op.validate(cluster.options.value_bytes)?;
    let mut policy = RequestPolicy { write: true, ..namespace.policy(Duration::ZERO) };
    if options.is_some_and(|options| options.defer != Defer::Never) {
        Intent::of(&op)?;
        policy.only_node = deferring::outbox_node(namespace);
    }
    let _room = match large_write(&op) {
        Some(size) => Some(await_room(namespace, size, &mut policy).await?),
        None => None,
    };

    let mut request = new_request(namespace, op, options);
    let plan = RequestPlan::numbered(&namespace.state, number, &mut request);
    let mut run = RequestRun::for_data(cluster, policy, plan, request);
    let result = run.run().await;
    if let Err(ClientError::Cluster(Error::SessionExpired { floor, .. })) = result {
        Box::pin(learn_position(cluster, &run, floor)).await;
    }

    let answered = result.inspect_err(|error| learn_of_loss(namespace, error))?;
    let Response::Data(mut answer) = answered.response else { return Err(answered.unexpected()) };
    learn(namespace, &run, answered.from.node, &mut answer, &[]);
    Ok(answer)
}

fn new_request(namespace: &NamespaceHandle, op: Op, options: Option<&RequestOptions>) -> DataRequest {
    let mut request = DataRequest::new(namespace.name().clone(), op);
    if let Some(options) = options {
        request.options = options.clone();
    }
    namespace.options.apply_to(&mut request);
    request.options.held_state = namespace.held_state.map(Box::new);
    request.options.counts_items |= matches!(&request.op, Op::Items(scan) if scan.count_only);
    if let Some(parent) = namespace.traceparent {
        request.options.traceparent = Some(parent.into());
    }
    if namespace.with_deferred && !request.op.is_write() {
        request.options.with_deferred = true;
        request.consistency = Consistency::Local;
    }
    request
}

fn policy_for<'a>(namespace: &'a NamespaceHandle, op: &Op) -> RequestPolicy<'a> {
    let hold_ms = op.watch().map_or(0, |watch| watch.hold_ms);
    let mut policy = namespace.policy(Duration::from_millis(hold_ms.into()));
    policy.only_node = namespace.options.node;

    if let Some(WatchStart::After(cursor)) = op.watch().map(|watch| &watch.start) {
        policy.favourite = cursor.local.map(|place| place.node);
        policy.home = policy.favourite.filter(|_| matches!(cursor.place, WatchPosition::Frontier(_)));
    }
    if op.is_write() {
        // A second copy of an addition would count again.
        let adds = op.typed_actions().any(|action| matches!(action, TypedAction::Add(..)));
        let may_repeat = namespace.options.repeatable && !op.is_conditional() && !adds;
        policy.write = true;
        policy.repeatable = may_repeat || op.is_idempotent();
    }
    policy
}

async fn await_permit<'a>(
    namespace: &'a NamespaceHandle,
    policy: &RequestPolicy<'_>,
) -> Result<SemaphorePermit<'a>, ClientError> {
    let cluster = &namespace.cluster;
    let permit = timeout_at(policy.deadline, namespace.state.room.enter(&cluster.permits)).await;
    permit.ok().flatten().ok_or_else(|| {
        let limit = cluster.options.in_flight;
        let why = format!("this client already has {limit} requests in progress (the limit `in_flight`)");
        ClientError::TimedOut { after: policy.timeout, why }
    })
}

/// Waits until there is room for a large write, and gives the members more time for it.
async fn await_room<'a>(
    namespace: &'a NamespaceHandle,
    size: usize,
    policy: &mut RequestPolicy<'_>,
) -> Result<SemaphorePermit<'a>, ClientError> {
    policy.hold += time_for(size);
    namespace.state.room.large_writes.enter(size, policy.deadline).await.ok_or_else(|| {
        let why = format!(
            "this client already writes {} bytes to this namespace (the limit `write_bytes`)",
            namespace.cluster.options.write_bytes
        );
        ClientError::TimedOut { after: policy.timeout, why }
    })
}

async fn learn_mode(cluster: &Cluster, policy: &mut RequestPolicy<'_>) -> Result<(), ClientError> {
    if cluster.is_connected() {
        cluster.refresh(policy.deadline).await;
    } else {
        cluster.first_contact(policy.deadline, policy.timeout).await?;
    }
    policy.first_contact = !cluster.is_connected();
    Ok(())
}

/// Returns the time above which the next eventual write of a key must be stamped.
async fn await_earlier_writes(
    namespace: &NamespaceHandle,
    key: &Bytes,
    policy: &RequestPolicy<'_>,
) -> Result<Hlc, ClientError> {
    // A write that is sent at the last moment would have an unknown outcome, too.
    let until = policy.deadline - policy.deadline.saturating_duration_since(Instant::now()) / 5;
    namespace.state.settled(key, until).await.ok_or_else(|| {
        let why = "an earlier write of this key may still be under way".into();
        ClientError::TimedOut { after: policy.timeout, why }
    })
}

/// Lets the client and the session learn from the answer of a node.
fn learn(
    namespace: &NamespaceHandle,
    run: &RequestRun<'_>,
    from: NodeId,
    answer: &mut Answer,
    overwritten: &[Bytes],
) {
    let Some(request) = run.data_request() else { return };
    let Answer { outcome, meta } = answer;

    // A member tells the age only if the request asks for a freshness.
    let is_local = meta.token.is_some() || request.consistency == Consistency::Local;
    let is_read = !run.policy.write && request.op.watch().is_none();
    let may_be_old = is_local && is_read && request.options.freshness == Freshness::Default;
    if may_be_old && meta.age == Age::Current {
        meta.age = Age::Unknown;
    }
    namespace.note_age(meta.age);

    namespace.state.with(|state| {
        state.learn(from, meta);
        if namespace.options.session {
            state.seen.answered(&request.tokens, meta);
        }
        let stamp = match outcome {
            Outcome::Written(stamp) => *stamp,
            Outcome::Batch(result) => result.stamp,
            _ => return,
        };
        state.unsettled.unseen.replaced(&request.op, stamp.hlc);
        for key in overwritten {
            state.unsettled.overwritten(key, stamp.hlc);
        }
    });
}

/// Lets the session continue without writes that were given up. Its caller must get this error.
fn learn_of_loss(namespace: &NamespaceHandle, error: &ClientError) {
    if let Some(Error::SessionRewound { kept }) = error.cluster() {
        namespace.state.with(|state| state.seen.rewind(kept));
    }
}

/// Returns whether a write only adds to numbers, and so cannot undo a later one.
fn only_adds(op: &Op) -> bool {
    matches!(op, Op::Batch { actions } if actions.iter().all(|action| matches!(action, Action::Typed(TypedAction::Add(..)))))
}

fn is_plain_read(request: &DataRequest) -> bool {
    request.options.freshness == Freshness::Default && matches!(request.op, Op::Get { .. })
}

/// Forgets the unanswered writes that are far older than an eventual read. Its member had them, so its token covers them.
fn forget_seen_writes(namespace: &NamespaceHandle, from: &NodeConnection, answer: &Answer) {
    let (Mode::Eventual, Age::AtMost(age)) = (answer.meta.mode, answer.meta.age) else { return };
    namespace.state.with(|state| {
        if !state.unsettled.unseen.is_empty() {
            let complete = Duration::from_millis(from.stamping_ms()).saturating_sub(age).saturating_sub(MEMORY);
            state.saw_writes_before(Hlc::from_millis(complete.as_millis() as u64));
        }
    });
}

async fn restart_at_new_position(cluster: &Cluster, run: &mut RequestRun<'_>, floor: u64, round: u32) {
    learn_position(cluster, run, floor).await;
    if round > 0 {
        sleep_until(run.policy.deadline.min(Instant::now() + cluster.backoff(round))).await;
    }
    run.restart_at_new_position();
}

/// Learns the current log position of a namespace. A write was refused, and certainly did not run, because this client
/// knew only an old position.
async fn learn_position(cluster: &Cluster, run: &RequestRun<'_>, floor: u64) {
    let Some(namespace) = run.policy.namespace else { return };
    let Some(refused) = run.data_request() else { return };

    // The client may have permissions for its own keys only. An empty batch needs none.
    let op = Op::Batch { actions: Vec::new() };
    let mut probe = DataRequest { consistency: Consistency::Local, ..DataRequest::new(namespace.name.clone(), op) };
    let plan = RequestPlan::new(namespace, None, false, &mut probe);
    let policy = RequestPolicy { write: false, ..run.policy };
    let answered = RequestRun::for_data(cluster, policy, plan, probe).run().await;
    if let Ok(NodeAnswer { response: Response::Data(answer), from }) = answered {
        namespace.with(|state| state.learn(from.node, &answer.meta));
    }

    // The error's floor belongs to the epoch of the refused request.
    namespace.with(|state| state.reach(refused.epoch, floor));
}
