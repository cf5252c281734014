//! Receives the writes that may be deferred. One task for each outbox gives them their turns.
//!
//! ```text
//!                 ┌─ the outbox is empty ─► fresh replay ─► the result, within 1.4 s
//!   write ─► queue                               │ no answer
//!                 └─ writes wait, or no link ────┴────────► entry ─► sync ─► ticket
//! ```

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_gate::ClientContext;
use duet_proto::{
    Action, Answer, Class, DataRequest, EpochId, Error, Level, Meta, Outcome, TypedAction, Who,
    deferred::{Defer, Intent, Ticket},
    planted_bug,
};
use duet_store::{Batch, StoreError};
use futures::future::OptionFuture;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{
    Attempt, Numbers, Outbox, Progress, accepts, draft::Draft, error_of, fresh, immediate, knows_terms,
    lists::Overlaid, replay::REPLAYED, tickets,
};
use crate::{cluster::Cluster, serve::Serving};

/// The time in which a write gets its result. After that, it gets a ticket.
const ANSWER_TIME: Duration = Duration::from_millis(1400);

/// A write that waits for its turn.
pub(super) struct Queued {
    pub(super) write: Submission,
    pub(super) reply: oneshot::Sender<Result<Decision, Error>>,
}

/// A write that may be deferred.
pub(super) struct Submission {
    pub(super) id: EpochId,
    pub(super) user: Who,
    /// The certificates that its client has shown.
    certificates: Arc<[Bytes]>,
    pub(super) request: DataRequest,
    pub(super) intent: Intent,
    /// Whether it is an eventual write of a site. It then gets its intent and its answer in its turn.
    pub(super) is_eventual: bool,
    /// Whether all its TTLs keep ends that the cluster has given. They are then right also if the node's time is not.
    pub(super) only_keeps_ttls: bool,
    /// The end of the wait for a result.
    pub(super) until: Instant,
    pub(super) deadline: Instant,
}

/// The end of a write's turn.
pub(super) enum Decision {
    /// It has run.
    Ran(Box<Answer>),
    /// It is the entry with this number, which may not be synced yet.
    Stored(u64),
    /// It is an eventual write with this answer, whose entry may not be synced yet.
    Acknowledged(Box<Outcome>),
    /// It has not run, and must take the ordinary way.
    Ordinary,
}

/// Runs a write that allows a deferral. `ordinary` runs it without one.
pub(crate) async fn write(
    serving: &Serving,
    client: &ClientContext,
    request: &DataRequest,
    ordinary: impl Future<Output = Result<Answer, Error>>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    request.validate(cluster.config.value_max)?;
    let intent = Intent::of(&request.op)?;
    if !intent.otherwise.is_empty() && !knows_terms(cluster) {
        let what = "deferred writes with changes for a refusal".into();
        return Err(Error::NeedsUpgrade { what, needs: Level::NEWEST, has: cluster.view().cluster_level().level });
    }
    let id = deferring_epoch(cluster, request);
    let name = &request.namespace;
    let Some(outbox) = id.map(|_| serving.outboxes.open(name)).or_else(|| serving.outboxes.get(name)) else {
        return ordinary.await;
    };
    let began = Instant::now();
    let until = began + ANSWER_TIME.min(deadline.saturating_duration_since(began) * 3 / 4);
    let intake = Intake { cluster, outbox: &outbox, request };

    let is_repeated = request.options.defer == Defer::Repeated;
    if is_repeated && let Some(answer) = intake.recognize().await? {
        return Ok(answer);
    }
    // Under a steady load, the outbox would never become empty if new writes did not wait for its last entries.
    let is_empty = intake.becomes_empty(began + (until - began) / 2).await;
    let Some(id) = id.filter(|_| !is_repeated || knows_terms(cluster)) else {
        planted_bug!(cluster, OvertakesOutbox, return ordinary.await);
        // This write can neither queue behind the waiting writes nor overtake them.
        let why = "its earlier deferred writes must run first".into();
        return if is_empty { ordinary.await } else { Err(Error::Unavailable { node: cluster.config.me, why }) };
    };

    let submission = || Submission {
        id,
        user: client.requester().who.clone(),
        certificates: client.certificates(),
        request: request.clone(),
        intent: intent.clone(),
        is_eventual: false,
        only_keeps_ttls: false,
        until,
        deadline,
    };
    // Before feature level 6, no write is fresh. It is deferred only after a certain refusal.
    let is_ordinary_first = is_empty && !knows_terms(cluster);
    if !is_ordinary_first && let Some(answer) = intake.submit(submission()).await? {
        return Ok(answer);
    }
    match ordinary.await {
        Err(error @ Error::NoQuorum { .. }) if is_ordinary_first => intake.submit(submission()).await?.ok_or(error),
        Err(error) if error.class() == Class::Unknown => intake.recognize().await.ok().flatten().ok_or(error),
        answer => answer,
    }
}

/// Answers an eventual write of a site, once its outbox has it.
pub(crate) async fn acknowledge(
    serving: &Serving,
    client: &ClientContext,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let gone = || Error::NamespaceNotFound { name: request.namespace.clone() };
    let write = Submission {
        id: deferring_epoch(cluster, request).ok_or_else(gone)?,
        user: client.requester().who.clone(),
        certificates: client.certificates(),
        request: request.clone(),
        intent: Intent::default(),
        is_eventual: true,
        only_keeps_ttls: false,
        until: Instant::now(),
        deadline,
    };
    let outbox = serving.outboxes.open(&request.namespace);
    let answer = Intake { cluster, outbox: &outbox, request }.submit(write).await?;
    answer.ok_or_else(|| Error::Overloaded { why: "the disk of this site is full".into() })
}

/// Returns the epoch in which this node may defer a request.
fn deferring_epoch(cluster: &Cluster, request: &DataRequest) -> Option<EpochId> {
    let view = cluster.view();
    let record = &view.namespace(&request.namespace)?.record;
    let is_current = [record.epoch, Default::default()].contains(&request.epoch)
        // The writes of a site have the numbers of its centre.
        && (request.attempt.is_none_or(|attempt| attempt.epoch == record.epoch) || cluster.copy(&request.namespace).is_some())
        && request.options.namespace_id.is_none_or(|id| id == record.id);
    (is_current && accepts(cluster, &view, record)).then_some(EpochId { namespace: record.id, epoch: record.epoch })
}

struct Intake<'a> {
    cluster: &'a Cluster,
    outbox: &'a Outbox,
    request: &'a DataRequest,
}

impl Intake<'_> {
    /// Returns the ticket of an earlier copy. Without one, it notes that a copy may be in the log.
    async fn recognize(&self) -> Result<Option<Answer>, Error> {
        let Intake { cluster, outbox, .. } = self;
        let fault = |error: StoreError| error.at(cluster.config.me);
        let Some(attempt) = &self.request.attempt else { return Ok(None) };
        let turn = outbox.turn.lock().await;
        let number = outbox.rows.number_of(&**cluster.strong.store(), attempt).map_err(fault)?;
        if number.is_none() {
            let mut batch = Batch::new();
            outbox.rows.note_proposal(&mut batch, attempt, cluster.clock.latest_ms());
            cluster.strong.store().write(batch).map_err(fault)?;
        }
        drop(turn);

        outbox.sync(cluster).await.map_err(unknown)?;
        Ok(number.map(|number| self.ticket(number)))
    }

    /// Returns whether no entry waits. If the last ones are about to run, it waits for them.
    async fn becomes_empty(&self, until: Instant) -> bool {
        if self.outbox.totals().waiting > 0 {
            let mut progress = self.outbox.progress.subscribe();
            let decided = progress.wait_for(|progress| {
                !progress.is_draining || !(1..=REPLAYED.get() as u64).contains(&progress.totals.waiting)
            });
            let _ = timeout_at(until, decided).await;
        }
        self.outbox.totals().waiting == 0
    }

    /// Returns the result or the ticket of a write, or `None` if it must take the ordinary way.
    async fn submit(&self, write: Submission) -> Result<Option<Answer>, Error> {
        let Intake { cluster, outbox, .. } = self;
        let (reply, decided) = oneshot::channel();
        outbox.queue.lock().push(Queued { write, reply });
        outbox.has_queued.notify_one();

        let number = match decided.await.map_err(|_| unknown(StoreError::Closed))?? {
            Decision::Ran(answer) => return Ok(Some(*answer)),
            Decision::Ordinary => return Ok(None),
            Decision::Acknowledged(outcome) => {
                outbox.sync(cluster).await.map_err(unknown)?;
                return Ok(Some(Answer { outcome: *outcome, meta: Meta::default() }));
            }
            Decision::Stored(number) => number,
        };
        planted_bug!(cluster, TicketsBeforeSync, {
            outbox.progress.send_modify(|progress| progress.synced = number);
            return Ok(Some(self.ticket(number)));
        });
        outbox.sync(cluster).await.map_err(unknown)?;
        Ok(Some(self.ticket(number)))
    }

    fn ticket(&self, number: u64) -> Answer {
        let outcome = Outcome::Deferred(Ticket { node: self.cluster.config.me, number });
        Answer { outcome, meta: Meta { epoch: self.request.epoch, ..Meta::default() } }
    }
}

/// Gives the queued writes of an outbox their turns. Never ends.
pub(super) async fn serve(serving: &Serving, outbox: &Outbox) {
    loop {
        outbox.has_queued.notified().await;
        let mut numbers = outbox.turn.lock().await;
        let queued = std::mem::take(&mut *outbox.queue.lock());
        let mut turn = Turn { serving, outbox, numbers: &mut numbers };

        let mut writes = VecDeque::new();
        for Queued { write, reply } in queued {
            match turn.raise_numbers(write.id).and_then(|()| turn.entry_of_copy(&write)) {
                Ok(None) => writes.push_back(Queued { write, reply }),
                Ok(Some(number)) => drop(reply.send(Ok(Decision::Stored(number)))),
                Err(error) => drop(reply.send(Err(error.at(serving.cluster.config.me)))),
            }
        }

        // These may be in the log under their numbers, so they must get their entries before any other write.
        for (number, Queued { write, reply }) in Box::pin(fresh::run(&mut turn, &mut writes)).await {
            drop(reply.send(turn.store(&write, Some(number), Batch::new()).await));
        }
        for Queued { write, reply } in writes {
            let decision = match write.is_eventual {
                true => turn.acknowledge(write).await,
                false => turn.store(&write, None, Batch::new()).await,
            };
            drop(reply.send(decision));
        }
        if outbox.totals().waiting > 0 {
            // A client that has left would not sync its entry, and the replay would wait for ever.
            drop(outbox.sync(&serving.cluster));
        }
    }
}

/// The right to number the writes of an outbox.
pub(super) struct Turn<'a> {
    pub(super) serving: &'a Serving,
    pub(super) outbox: &'a Outbox,
    pub(super) numbers: &'a mut Numbers,
}

impl Turn<'_> {
    /// Continues the numbers after the refusals that a restore has brought.
    fn raise_numbers(&mut self, id: EpochId) -> Result<(), StoreError> {
        let cluster = &*self.serving.cluster;
        if let Some(copy) = cluster.copy(&self.outbox.rows.name) {
            self.outbox.renew_series(cluster, &copy);
            let Progress { history, .. } = *self.outbox.progress.borrow();
            if let Some(first) = copy.history().filter(|_| history.is_none()) {
                self.outbox.note_history(cluster, first)?;
            }
        }
        if self.numbers.above_copies_of != Some(id.namespace) {
            let last = tickets::last_copy(&**cluster.strong.store(), id.namespace, cluster.config.me)?;
            self.outbox.progress.send_modify(|progress| progress.totals.last = progress.totals.last.max(last));
            self.numbers.above_copies_of = Some(id.namespace);
        }
        Ok(())
    }

    /// Returns the number of the entry that another copy of a write has got.
    fn entry_of_copy(&self, write: &Submission) -> Result<Option<u64>, StoreError> {
        let store = &**self.serving.cluster.strong.store();
        write.request.attempt.map_or(Ok(None), |attempt| self.outbox.rows.number_of(store, &attempt))
    }

    /// Adds the entry of an eventual write, together with its answer for retries.
    async fn acknowledge(&mut self, mut write: Submission) -> Result<Decision, Error> {
        let Turn { serving, outbox, .. } = *self;
        let cluster = &*serving.cluster;
        let store = &**cluster.strong.store();
        let attempt = write.request.attempt.take();
        let noted = attempt.map(|id| outbox.rows.attempt(store, &id)).transpose();
        if let Some(Attempt::Answered(outcome)) = noted.map_err(|error| error.at(cluster.config.me))?.flatten() {
            return Ok(Decision::Acknowledged(outcome));
        }

        let copy = cluster.copy(&outbox.rows.name);
        let whole = OptionFuture::from(copy.as_ref().map(|copy| copy.whole())).await.transpose()?;
        let now_ms = cluster.clock.latest_ms();
        let ran = immediate::run(&Overlaid::open(cluster, outbox, store, write.id)?, &write.request, now_ms);
        let immediate::Ran { mut intent, outcome, only_keeps_ttls } =
            ran.map_err(|fault| error_of(cluster, fault))?;
        drop(whole);
        planted_bug!(
            cluster,
            SiteAdditionsOutliveTtls,
            intent
                .changes
                .retain(|change| !matches!(change, Action::Typed(TypedAction::Expire { renew: false, .. })))
        );
        let outcome = Box::new(outcome);
        if intent.changes.is_empty() {
            return Ok(Decision::Acknowledged(outcome));
        }

        let mut batch = Batch::new();
        if let Some(id) = attempt {
            outbox.rows.note_attempt(&mut batch, &id, now_ms, &Attempt::Answered(outcome.clone()));
        }
        Ok(match self.store(&Submission { intent, only_keeps_ttls, ..write }, None, batch).await? {
            Decision::Stored(_) => Decision::Acknowledged(outcome),
            other => other,
        })
    }

    /// Adds the entry of a write to a batch, and writes that. A write that was `sent` under a number may have run, so it gets
    /// an entry in any case.
    async fn store(&mut self, write: &Submission, sent: Option<u64>, mut batch: Batch) -> Result<Decision, Error> {
        let Turn { serving, outbox, .. } = *self;
        let cluster = &*serving.cluster;
        let store = &**cluster.strong.store();
        let fault = |error: StoreError| error.at(cluster.config.me);
        let has_terms = sent.is_some() || outbox.has_terms(cluster);
        let attempt = write.request.attempt;
        let may_have_run =
            attempt.map_or(Ok(false), |attempt| outbox.rows.was_proposed(store, &attempt)).map_err(fault)?;
        if sent.is_none() {
            // Two copies may have been in the same queue.
            if let Some(number) = self.entry_of_copy(write).map_err(fault)? {
                return Ok(Decision::Stored(number));
            }
            // A fresh copy leaves no row, but the replica has its answer.
            if let Some(attempt) = attempt
                && let Some(answer) = cluster.strong.answer_of(write.id, attempt).await
            {
                return Ok(Decision::Ran(answer?.into()));
            }
            // The ordinary way has the error for a full disk.
            let is_full = cluster.monitor.sensors.get().is_some_and(|sensors| sensors.free() == 0);
            if is_full || may_have_run && !has_terms {
                return Ok(Decision::Ordinary);
            }
        }

        let mut totals = outbox.totals();
        let number = sent.unwrap_or(totals.last + 1);
        let draft = Draft { serving, outbox, write, number, has_terms, may_have_run };
        let (mut entry, effects) = if sent.is_some() { draft.of_sent().await } else { draft.checked().await? };

        if has_terms {
            entry.certificate =
                outbox.rows.note_certificates(store, &mut batch, &write.certificates).map_err(unknown)?;
        }
        outbox.rows.add(&mut batch, &entry, &effects, &mut totals);
        if cluster.copy(&outbox.rows.name).is_some() {
            outbox.rows.note_additions(&mut batch, &entry);
        }
        if has_terms {
            let continued = self.numbers.issued.as_ref().filter(|series| series.end() + 1 == number);
            let series = continued.map_or(number, |series| *series.start())..=number;
            outbox.rows.note_issued(&mut batch, self.numbers.issued.insert(series));
        }
        outbox.progress.send_modify(|progress| progress.has_terms = has_terms);
        outbox.write(cluster, batch, totals).map_err(unknown)?;
        Ok(Decision::Stored(number))
    }
}

pub(super) fn unknown(error: StoreError) -> Error {
    Error::OutcomeUnknown { why: format!("the outbox cannot be written: {error}") }
}
