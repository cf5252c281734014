//! The requests of local clients for a copy. To them, it is a strong namespace whose other members are far away.
//!
//! | request | strong at the centre | eventual at the centre |
//! | --- | --- | --- |
//! | a read | the centre | the copy, with the waiting writes |
//! | a local or bounded read, a watch | the copy | the same |
//! | a write | the centre | the outbox, with an answer at once |
//! | a write that may be deferred | the outbox | the same |

use std::{borrow::Cow, time::Duration};

use duet_gate::ClientContext;
use duet_proto::{
    Age, Answer, Class, Consistency, DataRequest, Denial, Epoch, Error, Freshness, KeyRange, Meta, Missing, Mode, Op,
    Outcome, RequestOptions, Right, WriteId, deferred::Defer, planted_bug,
};
use duet_store::StoreError;
use tokio::time::{Instant, timeout_at};

use crate::{
    cluster::copies::{Held, SiteCopy},
    serve::{
        Serving, dispatch,
        outbox::{self, Attempt},
        watch::compacted,
    },
};

/// The time for which a read waits for the centre, if the copy may answer instead.
const PATIENCE: Duration = Duration::from_millis(1500);

/// Answers a request. Only a write that this node has from its client has a `client`.
pub(crate) async fn call(
    serving: &Serving,
    copy: &SiteCopy,
    client: Option<&ClientContext>,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Answer, Error> {
    request.validate(serving.cluster.config.value_max)?;
    // A large installation takes a moment.
    let held = copy.whole().await.and_then(|_whole| copy.held())?;
    check(copy, &held, &request.op)?;

    let call = Call { serving, copy, held: &held, request, deadline };
    match client {
        _ if !request.op.is_write() => call.read().await,
        _ if matches!(request.op, Op::Dismiss { .. }) => call.relay(None).await,
        // The state of a write is large, and each read would have to move it.
        client => Box::pin(call.write(client)).await,
    }
}

/// Refuses what a copy cannot serve, and the keys that the site was not granted. The copy would show those as absent.
fn check(copy: &SiteCopy, held: &Held, op: &Op) -> Result<(), Error> {
    let is_past = matches!(op, Op::Past { .. } | Op::RevisionAt { .. } | Op::Compact { .. })
        || matches!(op, Op::List(scan) if scan.revision.is_some())
        || matches!(op, Op::Items(scan) if scan.revision.is_some());
    if is_past || duet_gate::names_lease(op) || matches!(op, Op::Replay(_)) {
        let why =
            "the copy of a site has no history, leases or locks; use the centre, or a namespace of the site itself";
        return Err(Error::Unsupported { mode: held.cursor.mode(), why: why.into() });
    }

    let known = copy.known();
    let granted = known.granted.as_ref().ok_or_else(|| Error::NamespaceNotFound { name: copy.name.clone() })?;
    let covers = |ranges: &[KeyRange], keys: &KeyRange| ranges.iter().any(|range| range.includes(keys));
    let lacks = |right, keys: &KeyRange| {
        !covers(&held.ranges, keys)
            || !covers(if right == Right::Read { &granted.read } else { &granted.write }, keys)
    };
    match duet_gate::first_need(op, lacks) {
        Some((right, keys)) => {
            let user = Some(format!("{}{}", Denial::SITE, copy.uplink.site()));
            Err(Error::Denied(
                Denial { user, namespace: copy.name.clone(), missing: Missing::Keys(right, keys) }.into(),
            ))
        }
        None => Ok(()),
    }
}

struct Call<'a> {
    serving: &'a Serving,
    copy: &'a SiteCopy,
    held: &'a Held,
    request: &'a DataRequest,
    deadline: Instant,
}

impl Call<'_> {
    async fn read(&self) -> Result<Answer, Error> {
        let DataRequest { op, consistency, options, .. } = self.request;
        let is_strong = self.held.cursor.mode() == Mode::Strong;
        // An empty batch asks for the position from which a client numbers its writes, or begins a watch.
        let is_local = op.watch().is_some()
            || matches!(op, Op::Batch { actions } if actions.is_empty())
            || options.with_deferred
            || options.holds_state
            || options.held_state.is_some();
        match options.freshness {
            _ if options.holds_state && !is_strong => {
                let why = "only a strong namespace has one state at each moment".into();
                Err(Error::Unsupported { mode: Mode::Eventual, why })
            }
            _ if options.holds_state && *consistency != Consistency::Local => {
                let refreshed = async || timeout_at(self.deadline, self.copy.refresh()).await.is_ok();
                if self.copy.uplink.is_up() && refreshed().await {
                    self.read_copy().await
                } else {
                    Err(self.copy.without_link())
                }
            }
            _ if is_local => self.read_copy().await,
            _ if matches!(op, Op::Conflicts(_)) => self.relay(None).await,
            Freshness::Default if *consistency == Consistency::Local || !is_strong => self.read_copy().await,
            Freshness::Within(bound) if self.age() <= Age::AtMost(bound) => self.read_copy().await,
            // The centre would not show the eventual writes that the site has acknowledged.
            Freshness::IfPossible if !is_strong && self.serving.deferred_writes(&self.copy.name) > 0 => {
                self.read_copy().await
            }
            _ if !is_strong && self.serving.deferred_writes(&self.copy.name) > 0 => Err(self.behind_outbox()),
            Freshness::IfPossible => {
                let deadline = self.deadline.min(Instant::now() + PATIENCE);
                match (Call { deadline, ..*self }).relay(None).await {
                    Err(error) if error.class() == Class::Retry => self.read_copy().await,
                    answer => answer,
                }
            }
            _ => self.relay(None).await,
        }
    }

    fn behind_outbox(&self) -> Error {
        if !self.copy.uplink.is_up() {
            return self.copy.without_link();
        }
        let why = "the centre has not run the earlier writes of this site yet".into();
        Error::Unavailable { node: self.serving.cluster.config.me, why }
    }

    /// An eventual member does not know what it lacks, so its confirmation bounds nothing.
    fn age(&self) -> Age {
        let confirmed = self.copy.known().confirmed.filter(|_| self.held.cursor.mode() == Mode::Strong);
        confirmed.map_or(Age::Unknown, |confirmed| Age::AtMost(confirmed.elapsed()))
    }

    async fn read_copy(&self) -> Result<Answer, Error> {
        let Call { serving, copy, deadline, .. } = *self;
        let DataRequest { consistency, options, .. } = self.request;
        let is_held = options.holds_state || options.held_state.is_some();
        let with_deferred = options.with_deferred || self.held.cursor.mode() == Mode::Eventual && !is_held;
        let wanted = (Consistency::Local, Freshness::Default, with_deferred);
        let mut request = Cow::Borrowed(self.request);
        if (*consistency, options.freshness, options.with_deferred) != wanted {
            let DataRequest { consistency, options, .. } = request.to_mut();
            (*consistency, options.freshness, options.with_deferred) = wanted;
        }

        let age = self.age();
        let whole = if request.op.watch().is_none() { Some(copy.whole().await?) } else { None };
        let mut answer = dispatch::call(serving, &request, deadline).await?;
        // A watch must not hold up an installation. Once that has ended, the watcher's position is gone.
        if whole.is_none() && copy.is_whole.try_read().is_err() {
            return Err(compacted("this site is replacing a large part of its copy"));
        }
        if whole.is_some() || !copy.uplink.is_up() {
            answer.meta.age = age;
        }
        Ok(answer)
    }

    async fn write(&self, client: Option<&ClientContext>) -> Result<Answer, Error> {
        let Call { serving, copy, request, deadline, .. } = *self;
        let fault = |error: StoreError| error.at(serving.cluster.config.me);
        let noted = request.attempt.map(|id| outbox::attempt(serving, &copy.name, &id)).transpose();
        let noted = noted.map_err(fault)?.flatten();
        let is_eventual = self.held.cursor.mode() == Mode::Eventual;

        let mut runs_again = request.options.runs_again.as_ref();
        planted_bug!(serving.cluster, SitesQueueRunsAgain, runs_again = None);
        if let Some(ticket) = runs_again {
            outbox::check_listed(serving, copy, request.options.namespace_id.unwrap_or_default(), ticket.number)?;
        }

        let was_sent = noted.is_some();
        let attempt = match (request.attempt, noted) {
            (_, Some(Attempt::Answered(outcome))) => {
                return Ok(self.own(Answer { outcome: *outcome, meta: Meta::default() }));
            }
            // An earlier copy may have run in a strong epoch. A later use of an idempotency key is no such copy.
            (Some(id), Some(Attempt::Numbered(epoch, seen))) if !request.options.has_idempotency_key => {
                Some(WriteId { epoch, seen, ..id })
            }
            (Some(id), _) if !is_eventual => Some(self.number(id).await?),
            _ => None,
        };

        let numbered = DataRequest { attempt, ..self.for_centre() };
        let is_deferred = request.options.defer != Defer::Never;
        let as_strong = match client {
            _ if is_eventual && attempt.is_none() => None,
            Some(client) if is_deferred => {
                let mut deferred = DataRequest { epoch: request.epoch, ..numbered };
                deferred.options = RequestOptions { key_owner: None, ..request.options.clone() };
                // A program that has restarted cannot know that its idempotency key was sent before.
                if was_sent {
                    deferred.options.defer = Defer::Repeated;
                }
                Some(outbox::write(serving, client, &deferred, self.relay(attempt), deadline).await)
            }
            _ => Some(self.relay(attempt).await),
        };

        // After this error, the centre has not run the write, and never will under this number.
        let is_late = |result: &Result<_, _>| matches!(result, Err(Error::EpochChanged { mode: Mode::Eventual, .. }));
        let result = match (as_strong.filter(|result| !(is_eventual && is_late(result))), client) {
            (Some(result), _) => result,
            // As a new write of the outbox, it would be listed beside its first run after a further restore.
            (None, _) if runs_again.is_some() => {
                let result = self.relay(None).await;
                if result.is_ok() {
                    let _ = timeout_at(deadline, copy.refresh()).await;
                }
                result
            }
            (None, Some(client)) => {
                let mut request = request.clone();
                request.options.key_owner = None;
                planted_bug!(serving.cluster, SitesQueueRunsAgain, request.options.namespace_id = None);
                return outbox::acknowledge(serving, client, &request, deadline).await.map(|answer| self.own(answer));
            }
            (None, None) => {
                let why = "etcd's API cannot write to the copy of an eventual namespace".into();
                Err(Error::Unsupported { mode: Mode::Eventual, why })
            }
        };

        match result {
            Err(Error::EpochChanged { epoch, .. }) => {
                copy.known().position = (epoch, 0);
                let _ = timeout_at(deadline, copy.refresh()).await;
                if let Some(id) = request.attempt {
                    self.number(id).await?;
                }
                Err(self.just_switched())
            }
            result => result.map(|answer| self.own(answer)),
        }
    }

    fn just_switched(&self) -> Error {
        let why = format!("the centre has just switched {}", self.copy.name);
        Error::Unavailable { node: self.serving.cluster.config.me, why }
    }

    /// Gives a write its number at the centre. Each retry must have the same one, also after a power failure.
    async fn number(&self, id: WriteId) -> Result<WriteId, Error> {
        let fault = |error: StoreError| error.at(self.serving.cluster.config.me);
        let (epoch, seen) = self.copy.known().position;
        let synced = outbox::note_attempt(self.serving, &self.copy.name, &id, &Attempt::Numbered(epoch, seen));
        synced.map_err(fault)?.await.map_err(fault)?;
        Ok(WriteId { epoch, seen, ..id })
    }

    /// Returns the request without all that belongs to the local namespace.
    fn for_centre(&self) -> DataRequest {
        let mut request = DataRequest::new(self.copy.name.clone(), self.request.op.clone());
        let epoch = self.held.cursor.era.epoch;
        match &mut request.op {
            Op::Scan { cursor: Some(cursor), .. } => cursor.epoch = epoch,
            op if op.is_write() && !matches!(op, Op::Dismiss { .. }) => request.epoch = epoch,
            _ => {}
        }
        let RequestOptions { freshness, counts_items, compares_locally, ref traceparent, .. } = self.request.options;
        request.options = RequestOptions {
            namespace_id: Some(self.held.cursor.namespace),
            // The copy is the only fallback of a site.
            freshness: if freshness == Freshness::Default { freshness } else { Freshness::Quorum },
            counts_items,
            compares_locally,
            traceparent: traceparent.clone(),
            runs_again: self.request.options.runs_again.clone(),
            ..RequestOptions::default()
        };
        request
    }

    async fn relay(&self, attempt: Option<WriteId>) -> Result<Answer, Error> {
        let Call { copy, deadline, .. } = *self;
        let request = DataRequest { attempt, ..self.for_centre() };
        let is_write = request.op.is_write();
        // A watch that begins at this revision may repeat changes, but misses none.
        let revision = self.local().1;
        let sent = copy.send(request, deadline.saturating_duration_since(Instant::now())).await;
        if is_write {
            copy.wanted.notify_one();
        }

        let mut answer = match sent {
            Err(Error::EpochChanged { .. }) if !is_write => return Err(self.just_switched()),
            sent => self.own(sent?),
        };
        if let Outcome::Batch(batch) = &mut answer.outcome {
            batch.revision = revision;
        }
        Ok(answer)
    }

    /// Returns the log index and the revision of the copy.
    fn local(&self) -> (u64, u64) {
        let cluster = &*self.serving.cluster;
        let id = cluster.view().namespace(&self.copy.name).map(|entry| entry.record.id).unwrap_or_default();
        let index = cluster.strong.state(id, Epoch::FIRST).ok().flatten().map_or(0, |state| state.applied.index);
        (index, cluster.strong.timeline(id).ok().flatten().map_or(0, |timeline| timeline.revision))
    }

    /// Returns an answer as one of the local namespace. Its clients know no other epoch, log or node.
    fn own(&self, Answer { mut outcome, meta }: Answer) -> Answer {
        let (position, revision) = self.local();
        match &mut outcome {
            Outcome::Page { next: Some(cursor), .. } => cursor.epoch = Epoch::FIRST,
            Outcome::Deferred(ticket) => ticket.node = self.serving.cluster.config.me,
            Outcome::Batch(batch) => (batch.revision, batch.compacted) = (batch.revision.min(revision), 0),
            _ => {}
        }
        let Meta { age, is_list_full, .. } = meta;
        Answer { outcome, meta: Meta { epoch: Epoch::FIRST, position, age, is_list_full, ..Meta::default() } }
    }
}
