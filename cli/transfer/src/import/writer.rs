//! Writes records side by side, and knows how far the import has come.

use std::{
    collections::{HashSet, VecDeque},
    fs, io,
};

use bytes::Bytes;
use duet_client::{ClientError, Namespace};
use duet_command::{
    failure::{Failure, about, keep_worst},
    output::{count, counted, say},
};
use duet_proto::{
    Action, Element, Error, Kind, LeaseChange, LeaseId, Lifetime, Op, QuotaLimit, TypedAction, limits, number,
};
use duet_report::text::shorten;
use duet_routing::Routed;
use futures::{StreamExt, stream::FuturesUnordered};
use indicatif::ProgressBar;
use tokio::{
    sync::mpsc,
    time::{Duration, Instant},
};

use super::{
    Ahead, Found, Imported, Name, Record, TextPosition,
    batches::SharedBatches,
    effect::{Comparer, Effect},
    fault::named,
    state::Progress,
};
use crate::args::Import;

/// The time between two writes of the state.
const SAVE_EVERY: Duration = Duration::from_millis(500);
/// The pause of a write that the quota of requests has refused.
const QUOTA_PAUSE: Duration = Duration::from_millis(250);

/// Keeps many writes in flight, but never two of one key: the later record must win.
pub(super) struct Writer<'a> {
    target: &'a Target,
    args: &'a Import,
    bar: ProgressBar,
    /// All records up to here are acknowledged, so that a resumed import repeats little and loses
    /// nothing.
    progress: Progress,
    /// Records in order, from the first one without an acknowledgement: where each ends, and
    /// whether it has one.
    pending: VecDeque<(TextPosition, bool)>,
    /// The counts of this run.
    done: Imported,
    /// Keys in flight.
    keys: HashSet<Name>,
}

/// The namespace of an import, and how records are written there.
pub(super) struct Target {
    pub(super) namespace: Namespace,
    pub(super) batches: SharedBatches,
    pub(super) elements: Elements,
    /// Whether the namespace is strong. An eventual one knows a lease only by its values.
    pub(super) has_leases: bool,
    pub(super) is_restore: bool,
    /// The reader of present values. A restore has none.
    pub(super) comparer: Option<Comparer>,
    /// Whether the user has accepted that values are replaced.
    pub(super) may_replace: bool,
}

/// The way in which an element gets its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Elements {
    /// It is set, so a second import changes nothing.
    Set,
    /// The same, also beside a value of another type.
    Restore,
}

impl Elements {
    /// Returns the actions that give an element its value.
    pub(super) fn actions(self, element: Element, value: Bytes) -> Vec<TypedAction> {
        let sum = number(&value).filter(|_| element.kind == Kind::Counter);
        let value = sum.map_or(value, |sum| sum.to_string().into());
        match (self, sum) {
            (Elements::Restore, _) => vec![TypedAction::Restore(element, value)],
            (_, Some(sum)) if duet_proto::WayInBug::ImportsAdd.is_planted() => {
                vec![TypedAction::Add(element, sum as i64)]
            }
            _ => vec![TypedAction::Put(element, value)],
        }
    }
}

impl Target {
    /// Compares a record and writes it. Returns its effect, or `None` if it has expired.
    async fn import(&self, record: Record, ttl: Option<Duration>) -> Result<Option<Effect>, Failure> {
        let effect = match &self.comparer {
            Some(comparer) => within_quota(|| comparer.effect(&record, ttl)).await?,
            None => Effect::Unknown,
        };
        match effect {
            Effect::Replaces if !self.may_replace => {
                Err(Failure::failed("it has another value or TTL; add --yes to replace values"))
            }
            Effect::Unknown if !self.may_replace => {
                Err(Failure::failed("it may have a value that you cannot read; add --yes to replace values"))
            }
            _ => Ok(within_quota(|| self.write(record.clone(), ttl)).await?.then_some(effect)),
        }
    }

    /// Writes a record, unless its end has passed. Returns whether it did.
    async fn write(&self, record: Record, ttl: Option<Duration>) -> Result<bool, ClientError> {
        let bytes = record.bytes();
        let Record { name, value, expires_ms, lease, .. } = record;
        if let Some((id, ttl_ms)) = lease {
            return self.batches.alone(self.write_leased(name.key().clone(), value, id, ttl_ms)).await.map(|()| true);
        }
        let left = match expires_ms {
            Some(at_ms) => Some(self.namespace.time_until(at_ms).await?),
            None => ttl,
        };
        let after_ms = left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
        let actions = match name {
            _ if after_ms == Some(0) => return Ok(false),
            Name::Key(key) => {
                vec![Action::Put { key, value, lifetime: after_ms.map_or(Lifetime::Unlimited, Lifetime::Millis) }]
            }
            Name::Element(element) => {
                let expire = TypedAction::Expire { key: element.key.clone(), after_ms, renew: true };
                // A restore also removes a lifetime that was set after the backup.
                let expire = (after_ms.is_some() || self.is_restore).then_some(expire);
                self.elements.actions(element, value).into_iter().chain(expire).map(Action::Typed).collect()
            }
        };
        self.batches.run(actions, bytes).await.map(|_| true)
    }

    /// Writes a value with a lease of etcd. The lease gets its full time, as after a restore of etcd.
    async fn write_leased(&self, key: Bytes, value: Bytes, id: LeaseId, ttl_ms: u64) -> Result<(), ClientError> {
        let mut lifetime = Lifetime::Renewable { lease: id, ttl_ms: ttl_ms.min(limits::LIFETIME_MS) };
        if self.has_leases {
            self.namespace.routing().run(Op::Lease { id, change: LeaseChange::Grant { ttl_ms } }).await?;
            lifetime = Lifetime::Lease(id);
        }
        self.namespace
            .routing()
            .run(Op::Batch { actions: vec![Action::Put { key, value, lifetime }] })
            .await
            .map(drop)
    }
}

impl<'a> Writer<'a> {
    pub(super) fn new(target: &'a Target, args: &'a Import, bar: ProgressBar, progress: Progress) -> Writer<'a> {
        bar.set_position(progress.done.offset);
        Writer {
            target,
            args,
            bar,
            progress,
            pending: VecDeque::new(),
            done: Imported::default(),
            keys: HashSet::new(),
        }
    }

    /// Writes all records. On Ctrl-C or the first failure it waits for those in flight.
    pub(super) async fn run(
        mut self,
        mut records: mpsc::Receiver<Result<Ahead, Failure>>,
    ) -> Result<Imported, Failure> {
        let started = Instant::now();
        let from = self.progress.done.offset;
        let skipped = self.progress.records;
        let mut flying = FuturesUnordered::new();
        let mut next: Option<Ahead> = None;
        let mut end: Option<Result<(), Failure>> = None;
        let mut saved = started;
        let mut early = 0;
        let mut interrupted = std::pin::pin!(async {
            if duet_command::is_simulated() { std::future::pending().await } else { tokio::signal::ctrl_c().await }
        });
        while end.is_none() || !flying.is_empty() {
            // A record whose key is in flight waits until it is not.
            if end.is_none()
                && flying.len() < self.args.concurrency as usize
                && let Some((Found { record, line, end, ttl }, room)) =
                    next.take_if(|(found, _)| !self.must_wait(&found.record.name))
            {
                let number = self.progress.records + self.pending.len() as u64;
                self.pending.push_back((end, false));
                early += u64::from(record.may_expire_early);
                let name = record.name.clone();
                self.keys.insert(name.clone());
                let target = self.target;
                flying.push(async move {
                    let result = target.import(record, ttl).await;
                    drop(room);
                    (number, line, name, result)
                });
            }
            let wants = next.is_none() && end.is_none() && flying.len() < self.args.concurrency as usize;
            tokio::select! {
                biased;
                _ = &mut interrupted, if end.is_none() => end = Some(Err(Failure::failed("interrupted"))),
                Some((number, line, name, result)) = flying.next() => {
                    self.keys.remove(&name);
                    match result {
                        Ok(effect) => {
                            self.count(effect);
                            self.acknowledged(number);
                        }
                        Err(failure) => {
                            let file = named(&self.args.file);
                            let key = shorten(name.key(), 40);
                            let what = format!("{file}: line {line}: cannot write key {key}");
                            keep_worst(&mut end, failure.context(what));
                        }
                    }
                }
                record = records.recv(), if wants => match record {
                    Some(Ok(record)) => next = Some(record),
                    Some(Err(failure)) => keep_worst(&mut end, failure),
                    None => end = Some(Ok(())),
                },
            }
            if saved.elapsed() > SAVE_EVERY {
                if let Err(failure) = self.save() {
                    end.get_or_insert(Err(failure));
                }
                saved = Instant::now();
            }
        }
        self.bar.finish_and_clear();
        if early > 0 && !self.target.is_restore {
            let records = counted(early, "record");
            say(format!(
                "warning: {records} may expire early, because a node without the time of the cluster gave the TTL"
            ));
        }
        if self.done.expired > 0 {
            say(format!("{} left out, because the expiry has passed", counted(self.done.expired, "record")));
        }
        self.finish(end.unwrap_or(Ok(())))?;
        Ok(Imported {
            bytes: self.progress.done.offset - from,
            skipped,
            seconds: started.elapsed().as_secs_f64(),
            ..self.done
        })
    }

    /// Returns whether a write of the same record is in flight. An element also waits for a plain value of its key, which
    /// would be refused after it.
    fn must_wait(&self, name: &Name) -> bool {
        self.keys.contains(name) || self.keys.contains(&Name::Key(name.key().clone()))
    }

    fn count(&mut self, effect: Option<Effect>) {
        // A restore compares the number of records with that of the backup, which includes the expired ones.
        self.done.records += u64::from(effect.is_some() || self.target.is_restore);
        match effect {
            Some(Effect::Adds) => self.done.added += 1,
            Some(Effect::Replaces | Effect::Clashes) => self.done.replaced += 1,
            Some(Effect::Repeats) => self.done.unchanged += 1,
            Some(Effect::Unknown) => {}
            None => self.done.expired += 1,
        }
    }

    /// Takes note of one answer, and moves the progress up to the first record without one.
    fn acknowledged(&mut self, number: u64) {
        if let Some(slot) = self.pending.get_mut((number - self.progress.records) as usize) {
            slot.1 = true;
        }
        while let Some((end, true)) = self.pending.front() {
            self.progress.done = *end;
            self.progress.records += 1;
            self.pending.pop_front();
        }
        self.bar.set_position(self.progress.done.offset);
        // The text costs as much as the rest of a record's way.
        if self.pending.is_empty() || self.progress.records.is_multiple_of(64) {
            self.bar.set_message(counted(self.progress.records, "record"));
        }
    }

    /// Saves the progress, if there is a file for it.
    pub(super) fn save(&self) -> Result<(), Failure> {
        self.args.state.as_ref().map_or(Ok(()), |path| self.progress.save(path))
    }

    fn finish(&self, end: Result<(), Failure>) -> Result<(), Failure> {
        match (end, &self.args.state) {
            (Ok(()), Some(path)) => match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(about(path)(error)),
                _ => Ok(()),
            },
            (Ok(()), None) => Ok(()),
            (Err(failure), state) => {
                let saved = self.save();
                if let Err(unsaved) = &saved {
                    say(format!("the progress could not be saved: {unsaved}"));
                }
                let hint = match state {
                    None if self.target.is_restore => "; run the same command again to complete the restore",
                    None => "; with --state FILE, an import can continue after an interruption",
                    Some(_) if saved.is_ok() => "; run the same command again to continue from there",
                    Some(_) => "",
                };
                match self.done.records {
                    0 => {}
                    1 => say(format!("1 record is written{hint}")),
                    records => say(format!("{} records are written{hint}", count(records))),
                }
                Err(failure)
            }
        }
    }
}

/// Makes a request, and waits while the namespace is at its quota of requests.
pub(super) async fn within_quota<T, F>(request: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match request().await {
            Err(error) if is_too_soon(&error) => tokio::time::sleep(QUOTA_PAUSE).await,
            answer => return answer,
        }
    }
}

/// Returns whether the quota of requests has refused a request.
pub(super) fn is_too_soon(error: &ClientError) -> bool {
    matches!(error.cluster(), Some(Error::QuotaExceeded { quota: QuotaLimit::Requests(1..), .. }))
}
