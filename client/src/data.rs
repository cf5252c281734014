//! One operation on a namespace: the limits of the client, the session, and the answer.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Age, BatchResult, Consistency, Cursor, Error, Freshness, Hlc, ItemScan, KeyRange, Meta,
    Mode, NamespaceId, Op, Outcome, Place, Response, ScanLimit, Tuning, TypedAction, WatchStart,
};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

use crate::{
    CallOptions, ClientError,
    client::{Shared, deadline, unexpected},
    large::{large_write, time_for},
    plan::{RequestPlan, written_keys},
    request::{NodeAnswer, RequestPolicy, RequestRun},
    state::SharedNamespace,
};

/// The conditions under which a namespace may run an operation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Precondition {
    /// The only namespace that may answer, if another one could have its name by now.
    pub(crate) id: Option<NamespaceId>,
    /// The only mode in which the operation may run.
    pub(crate) mode: Option<Mode>,
    /// Whether an eventual member may decide its condition alone.
    pub(crate) compares_locally: bool,
}

impl Precondition {
    pub(crate) const NONE: Precondition = Precondition { id: None, mode: None, compares_locally: false };

    pub(crate) fn id(id: Option<NamespaceId>) -> Precondition {
        Precondition { id, ..Precondition::NONE }
    }
}

impl Shared {
    /// Runs an operation on a namespace, within the limit of requests in flight.
    pub(crate) async fn data(
        &self,
        namespace: &SharedNamespace,
        precondition: Precondition,
        op: Op,
        options: CallOptions,
    ) -> Result<(Outcome, Meta), ClientError> {
        if let Some(revision) = options.revision {
            return Box::pin(self.past(namespace, precondition, op, revision, options)).await;
        }
        op.validate(self.options.value_bytes)?;
        let timeout = options.timeout.unwrap_or(self.options.timeout);
        let watch = op.watch();
        let hold = Duration::from_millis(watch.map_or(0, |watch| watch.hold_ms).into());
        let deadline = deadline(timeout.saturating_add(hold));
        let cursor =
            watch.and_then(|watch| if let WatchStart::After(cursor) = &watch.start { Some(cursor) } else { None });
        let favourite = cursor.and_then(|cursor| Some(cursor.local?.node));
        let home = favourite.filter(|_| cursor.is_some_and(|cursor| matches!(cursor.place, Place::Frontier(_))));
        // A watch waits most of the time, and must not keep other requests from running.
        let _permit = match self.permits.try_acquire().ok().filter(|_| watch.is_none()) {
            Some(permit) => Some(permit),
            None if watch.is_some() => None,
            None => match timeout_at(deadline, self.permits.acquire()).await {
                Ok(Ok(permit)) => Some(permit),
                _ => {
                    let why = format!(
                        "this client already has {} requests in progress (the limit `in_flight`)",
                        self.options.in_flight
                    );
                    return Err(ClientError::TimedOut { after: timeout, why });
                }
            },
        };
        let large = large_write(&op);
        let _room = match large {
            None => None,
            Some(size) => Some(Box::pin(self.room_for(size, deadline, timeout)).await?),
        };
        if namespace.with(|state| state.mode.is_none()) {
            // Boxed, like every rare step here: the future of each request stays small.
            if self.is_connected() {
                Box::pin(self.refresh(deadline)).await;
            } else {
                Box::pin(self.first_contact(deadline, timeout)).await?;
            }
        }
        let write = op.is_write();
        let overwritten = if options.session { written_keys(&op) } else { Vec::new() };
        let mut stamp_after = Hlc::ZERO;
        for key in &overwritten {
            if namespace.with(|state| state.mode == Some(Mode::Strong) || !state.unsettled.holds(key)) {
                continue;
            }
            let Some(after) = Box::pin(namespace.settled(key, deadline)).await else {
                let why = "an earlier write of this key may still be under way".into();
                return Err(ClientError::TimedOut { after: timeout, why });
            };
            stamp_after = after.max(stamp_after);
        }
        let is_idempotent = op.is_idempotent();
        let session = (options.exactly_once && !is_idempotent).then_some(self.session);
        let tuning = match op {
            Op::Watch(_) | Op::WatchAll(_) => Tuning::default(),
            _ if write => Tuning {
                copies: options.copies,
                compares_locally: precondition.compares_locally,
                ..Tuning::default()
            },
            _ => Tuning { freshness: options.freshness, ..Tuning::default() },
        };
        // A second copy of an addition would count again.
        let adds = op.typed_actions().any(|action| matches!(action, TypedAction::Add(..)));
        let repeatable = is_idempotent || write && options.repeatable && !op.is_conditional() && !adds;
        let (plan, mut request) = RequestPlan::new(namespace, session, options.session, op, options.consistency);
        request.tuning = tuning;
        let policy = RequestPolicy {
            namespace: Some(namespace),
            write,
            repeatable,
            precondition,
            only_node: options.node,
            favourite,
            home,
            hold: hold + large.map_or(Duration::ZERO, time_for),
            ..self.policy(deadline, timeout)
        };
        let mut run = RequestRun::for_data(self, policy, plan, request);
        run.stamp_after = stamp_after;
        let mut round = 0;
        loop {
            let (answered, shown) = match run.run().await {
                Err(ClientError::Cluster(Error::SessionExpired { floor, .. })) if Instant::now() < deadline => {
                    Box::pin(self.learn_position(&run, floor)).await;
                    if round > 0 {
                        tokio::time::sleep_until((Instant::now() + self.backoff(round)).min(deadline)).await;
                    }
                    round += 1;
                    run.restart_at_new_position();
                    continue;
                }
                result => (run.or_fallback(result)?, run.shown_tokens()),
            };
            let Response::Data(mut answer) = answered.response else { return Err(unexpected(&answered)) };
            // Earlier releases do not tell the age.
            let may_be_old = answer.meta.token.is_some() || options.consistency == Consistency::Local;
            if !write && may_be_old && (tuning.freshness, answer.meta.age) == (Freshness::Default, Age::Current) {
                answer.meta.age = Age::Unknown;
            }
            if run.went_back(&answer.meta) {
                // The name belongs to another namespace now, and what the client knows of the old one is wrong.
                Box::pin(self.refresh(deadline)).await;
            }
            namespace.with(|state| {
                state.learn(answered.from.node, &answer.meta);
                if options.session {
                    state.seen.answered(shown, answer.meta.epoch, answer.meta.token.as_ref());
                }
                let stamp = match &answer.outcome {
                    Outcome::Written(stamp) => stamp,
                    Outcome::Batch(result) => &result.stamp,
                    _ => return,
                };
                overwritten.iter().for_each(|key| state.unsettled.overwritten(key, stamp.hlc));
            });
            return Ok((answer.outcome, answer.meta));
        }
    }

    /// Waits until there is room for a large write.
    pub(crate) async fn room_for(
        &self,
        size: usize,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, ClientError> {
        self.large_writes.enter(size, deadline).await.ok_or_else(|| {
            let why =
                format!("this client already writes {} bytes (the limit `write_bytes`)", self.options.write_bytes);
            ClientError::TimedOut { after: timeout, why }
        })
    }

    /// Returns the id of a namespace, if the cluster's topology has it. `outdated` is one that a node has refused.
    ///
    /// # Errors
    /// [`ClientError`] if the client has not reached the cluster yet, and cannot.
    pub(crate) async fn identify(
        &self,
        namespace: &SharedNamespace,
        outdated: Option<NamespaceId>,
        options: CallOptions,
    ) -> Result<Option<NamespaceId>, ClientError> {
        let known = || Some(namespace.with(|state| state.id)).filter(|id| *id != NamespaceId::default());
        let timeout = options.timeout.unwrap_or(self.options.timeout);
        if !self.is_connected() {
            self.first_contact(deadline(timeout), timeout).await?;
        } else if known() == outdated {
            self.refresh(deadline(timeout)).await;
        }
        Ok(known())
    }

    /// Runs a read as of a revision.
    async fn past(
        &self,
        namespace: &SharedNamespace,
        precondition: Precondition,
        op: Op,
        revision: u64,
        options: CallOptions,
    ) -> Result<(Outcome, Meta), ClientError> {
        let options = CallOptions { revision: None, ..options };
        let (range, limit) = match &op {
            Op::Items(scan) => {
                let scan = ItemScan { revision: Some(revision), ..ItemScan::clone(scan) };
                return self.data(namespace, precondition, Op::Items(Box::new(scan)), options).await;
            }
            Op::Get { key } => (KeyRange::key(key.clone()), ScanLimit::default()),
            Op::Scan { range, limit, cursor } => {
                let rest = cursor.as_ref().map_or(Some(range.clone()), |cursor| range.after(&cursor.last));
                // An empty range has no entries, as what follows the last possible key.
                let rest = rest.unwrap_or(KeyRange { start: Bytes::new(), end: Some(Bytes::new()) });
                (rest, *limit)
            }
            Op::Batch { actions } if let [Action::Read { range, limit, keys_only }] = &actions[..] => {
                (range.clone(), ScanLimit { entries: *limit, keys_only: *keys_only, ..ScanLimit::default() })
            }
            _ => {
                let why = "only reads of one key or one range can be as of a revision".into();
                return Err(Error::InvalidRequest { why }.into());
            }
        };
        let (outcome, meta) =
            self.data(namespace, precondition, Op::Past { range, limit, revision, count: false }, options).await?;
        let Outcome::Batch(mut result) = outcome else { return Ok((outcome, meta)) };
        let outcome = match (op, result.results.pop()) {
            (Op::Get { .. }, Some(ActionResult::Read { entries, .. })) => {
                Outcome::Value(entries.into_iter().next().map(|entry| (entry.stamp, entry.value)))
            }
            (Op::Scan { .. }, Some(ActionResult::Read { entries, more, .. })) => {
                let last = entries.last().filter(|_| more);
                let next = last.map(|last| Cursor { epoch: meta.epoch, last: last.key.clone() });
                Outcome::Page { entries, next }
            }
            (_, read) => Outcome::Batch(BatchResult { results: read.into_iter().collect(), ..result }),
        };
        Ok((outcome, meta))
    }

    /// Learns the current log position of a namespace. A write was refused, and certainly did not
    /// run, because this client knew only an old position.
    pub(crate) async fn learn_position(&self, run: &RequestRun<'_>, floor: u64) {
        let (Some(namespace), Some(request)) = (run.policy.namespace, run.data_request()) else { return };
        // The client may have rights to its own keys only. An empty batch needs none, but older nodes lack it.
        let probe = match request.op.version() {
            1 => Op::Get { key: request.op.keys().next().cloned().unwrap_or_else(|| "-".into()) },
            _ => Op::Batch { actions: Vec::new() },
        };
        let epoch = request.epoch;
        let (plan, probe) = RequestPlan::new(namespace, None, false, probe, Consistency::Local);
        let policy = RequestPolicy { write: false, ..run.policy };
        if let Ok(NodeAnswer { response: Response::Data(answer), from }) =
            RequestRun::for_data(self, policy, plan, probe).run().await
        {
            namespace.with(|state| state.learn(from.node, &answer.meta));
        }
        // The error's floor belongs to the epoch of the refused request.
        namespace.with(|state| state.reach(epoch, floor));
    }
}
