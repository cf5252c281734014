//! The committer: one fsync for all waiting batches.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    thread,
    time::Duration,
};

use duet_proto::{Activity, NamespaceId};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot,
    },
    time::Instant,
};

use crate::{Batch, Edit, Family, Store, StoreError};

/// The size at which a group is closed, in bytes. Further batches wait for the next sync. A group
/// without a limit would keep its first batch waiting.
const GROUP_BYTES: usize = 8 << 20;

/// The last sync predicts the next one for this many times its own duration. That outlasts an election.
const LATENCY_MEMORY: u32 = 15;

type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// A function that adds rows to the batch of a sync.
pub type Rider = dyn Fn(&mut Batch) + Send + Sync;

enum Job {
    Commit(Submission),
    Stop(oneshot::Sender<()>),
}

/// The queue through which all durable writes reach the store.
///
/// The committer takes all queued batches, writes them as one, syncs once, and then completes them
/// in the order of submission. The log is ordered, so a completion also means that everything
/// written to the store *before the submission* is durable, in any way it was written. Submit an
/// empty batch to wait only for that.
///
/// After a failure, the state of the disk is unknown: the page cache may differ from the disk after
/// a failed fsync (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020). So
/// all waiting and later batches fail, and [`Committer::failed`] tells the node to stop.
#[derive(Clone)]
pub struct Committer {
    queue: UnboundedSender<Job>,
    shared: Arc<Shared>,
    /// Only the worker keeps the store open.
    store: Weak<dyn Store>,
    submitters_write: bool,
}

/// The counters of a committer since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// Batches that are submitted but not completed yet.
    pub queued: u64,
    /// Batches completed.
    pub batches: u64,
    /// Writes with a sync. `batches / groups` is the average number of batches per sync.
    pub groups: u64,
    /// Bytes committed.
    pub bytes: u64,
    /// Time spent writing and syncing, in microseconds.
    pub busy_us: u64,
    /// The number of groups by duration: up to 1, 2, 4, … 2^14 milliseconds, and longer.
    pub took_ms: [u64; 16],
    /// The number of groups by size: up to 1, 2, 4, … 2^14 batches, and more.
    pub held: [u64; 16],
}

#[derive(Default)]
struct Shared {
    failure: OnceLock<StoreError>,
    watchers: Mutex<Vec<oneshot::Sender<StoreError>>>,
    queued: AtomicU64,
    batches: AtomicU64,
    groups: AtomicU64,
    bytes: AtomicU64,
    busy_us: AtomicU64,
    took_ms: [AtomicU64; 16],
    held: [AtomicU64; 16],
    /// The beginning of the sync in progress.
    sync_began: Mutex<Option<Instant>>,
    /// The beginning and the duration of the last sync.
    last_sync: Mutex<Option<(Instant, Duration)>>,
    activity: Arc<Activity>,
    rider: OnceLock<Weak<Rider>>,
}

impl Shared {
    fn write(&self, store: &dyn Store, batch: Batch) -> Result<(), StoreError> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.poison());
        }
        if batch.is_empty() { Ok(()) } else { store.write(batch) }
    }

    fn write_group(&self, store: &dyn Store, mut batch: Batch) -> Result<(), StoreError> {
        if let Some(rider) = self.rider.get().and_then(Weak::upgrade) {
            rider(&mut batch);
        }
        self.write(store, batch)
    }

    /// Records the first failure and notifies those who watch for it.
    fn fail(&self, error: &StoreError) {
        let mut watchers = self.watchers.lock();
        if self.failure.set(error.clone()).is_ok() {
            for watcher in watchers.drain(..) {
                let _ = watcher.send(error.clone());
            }
        }
    }

    fn sync_began(&self) -> MutexGuard<'_, Option<Instant>> {
        self.sync_began.lock()
    }
}

impl fmt::Debug for Committer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Committer")
            .field("stats", &self.stats())
            .field("failure", &self.shared.failure.get())
            .finish()
    }
}

impl Committer {
    /// Starts a committer on a thread of its own, as the daemon does, so that an fsync never delays
    /// a task. The thread ends and releases the store after [`Committer::stop`], or when the last
    /// clone is dropped.
    ///
    /// # Errors
    /// If the system cannot create a thread.
    pub fn start_thread(store: Arc<dyn Store>) -> Result<Committer, StoreError> {
        let (committer, mut worker) = Committer::new(store);
        let run = move || {
            while let Some(job) = worker.jobs.blocking_recv() {
                let (group, stop) = worker.gather(job);
                worker.commit(group);
                if let Some(stopped) = stop {
                    drop(worker);
                    let _ = stopped.send(());
                    return;
                }
            }
        };
        thread::Builder::new()
            .name("committer".into())
            .spawn(run)
            .map_err(|e| StoreError::Io { what: format!("cannot start the committer's thread: {e}") })?;
        Ok(committer)
    }

    /// Starts a committer on a task of the current runtime, as the simulation does. Each sync takes
    /// the time that `latency` returns. During this time, its batches are written but not durable.
    #[must_use]
    pub fn start_task(store: Arc<dyn Store>, latency: impl Fn() -> Duration + Send + 'static) -> Committer {
        let (committer, mut worker) = Committer::new(store);
        tokio::spawn(async move {
            while let Some(job) = worker.jobs.recv().await {
                let (group, stop) = worker.gather(job);
                if !group.completions.is_empty() {
                    let started = Instant::now();
                    let written = worker.shared.write_group(&*worker.store, group.batch);
                    worker.note_sync();
                    tokio::time::sleep(latency()).await;
                    let result = written.and_then(|()| worker.store.sync());
                    worker.complete(result, group.completions, group.bytes, started);
                }
                if let Some(stopped) = stop {
                    drop(worker);
                    let _ = stopped.send(());
                    return;
                }
            }
        });
        committer
    }

    fn new(store: Arc<dyn Store>) -> (Committer, Worker) {
        let (queue, jobs) = unbounded_channel();
        let shared = Arc::new(Shared::default());
        (
            Committer { queue, shared: shared.clone(), store: Arc::downgrade(&store), submitters_write: false },
            Worker { store, jobs, shared },
        )
    }

    /// Sets whether each submitter writes its batch itself, so that the committer only syncs. Several threads then
    /// insert into the memtables side by side, also during a sync. With a single thread for all submitters, the
    /// committer's thread is better used for that. Call this before the committer is cloned.
    #[must_use]
    pub fn submitters_write(self, submitters_write: bool) -> Committer {
        Committer { submitters_write, ..self }
    }

    /// Lets a function add rows to each sync, for as long as the caller keeps it. A committer takes only one such function.
    pub fn carry(&self, rider: &Arc<Rider>) {
        self.shared.rider.get_or_init(|| Arc::downgrade(rider));
    }

    /// Queues a batch immediately. The returned future completes when the batch is durable. If the
    /// future is dropped, the batch is written nevertheless.
    pub fn submit(&self, batch: Batch) -> Committed {
        let (done_tx, result) = oneshot::channel();
        self.submit_with(batch, move |outcome| {
            let _ = done_tx.send(outcome);
        });
        Committed { result }
    }

    /// Queues a batch immediately. `done` is called when the batch is durable or has failed, after
    /// the functions of all earlier batches. It runs on the committer's thread, so it must be quick
    /// and must not block.
    pub fn submit_with(&self, batch: Batch, done: impl FnOnce(Result<(), StoreError>) + Send + 'static) {
        self.submit_all(self.prepare(batch, done));
    }

    /// Does the submitter's part of [`Committer::submit_with`], but does not queue the batch yet.
    pub fn prepare(
        &self,
        mut batch: Batch,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) -> Submission {
        for edit in batch.edits() {
            if let Edit::Put(Family::RaftLog | Family::Data, key, _) = edit
                && let Some(id) = key.first_chunk()
            {
                self.shared.activity.note(NamespaceId(u64::from_be_bytes(*id)));
            }
        }

        let bytes = batch.bytes();
        let mut written = Ok(());
        if self.submitters_write
            && !self.queue.is_closed()
            && let Some(store) = self.store.upgrade()
        {
            written =
                self.shared.write(&*store, std::mem::take(&mut batch)).inspect_err(|error| self.shared.fail(error));
        }
        Submission { batch, bytes, completions: vec![Box::new(move |synced| done(written.and(synced)))] }
    }

    /// Queues prepared batches together. One by one, the first would begin a sync without the others.
    pub fn submit_all(&self, submission: Submission) {
        let count = submission.completions.len() as u64;
        if count == 0 {
            return;
        }
        self.shared.queued.fetch_add(count, Ordering::Relaxed);
        if let Err(refused) = self.queue.send(Job::Commit(submission))
            && let Job::Commit(submission) = refused.0
        {
            self.shared.queued.fetch_sub(count, Ordering::Relaxed);
            for done in submission.completions {
                done(Err(self.failure().unwrap_or(StoreError::Closed)));
            }
        }
    }

    /// Returns the failure after which the committer has stopped writing, if there was one.
    #[must_use]
    pub fn failure(&self) -> Option<StoreError> {
        self.shared.failure.get().cloned()
    }

    /// Waits for a failure and returns the original error. Without a failure, it never completes.
    pub async fn failed(&self) -> StoreError {
        let notified = {
            let mut watchers = self.shared.watchers.lock();
            if let Some(failure) = self.failure() {
                return failure;
            }
            let (notify, notified) = oneshot::channel();
            watchers.retain(|w| !w.is_closed());
            watchers.push(notify);
            notified
        };
        match notified.await {
            Ok(failure) => failure,
            // The sender is dropped only after it was used, so this does not happen.
            Err(_) => std::future::pending().await,
        }
    }

    /// Commits all submitted batches and releases the store. Later submissions fail with
    /// [`StoreError::Closed`].
    pub async fn stop(&self) {
        let (stopped, wait) = oneshot::channel();
        if self.queue.send(Job::Stop(stopped)).is_ok() {
            let _ = wait.await;
        }
    }

    /// Returns how long the sync in progress has taken so far, or zero if there is none. A disk
    /// that has stopped responding returns no error, so it can only be detected in this way.
    #[must_use]
    pub fn under_way(&self) -> Duration {
        self.shared.sync_began().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Returns the expected duration of a sync: that of the last one, or of the one in progress if that is longer.
    #[must_use]
    pub fn latency(&self) -> Duration {
        let last = self.shared.last_sync.lock().filter(|(began, took)| began.elapsed() < *took * LATENCY_MEMORY);
        self.under_way().max(last.map_or(Duration::ZERO, |(_, took)| took))
    }

    /// Returns the activity of the namespaces, in which the committer notes their writes.
    #[must_use]
    pub fn activity(&self) -> Arc<Activity> {
        self.shared.activity.clone()
    }

    /// Returns the counters for metrics.
    #[must_use]
    pub fn stats(&self) -> CommitStats {
        let shared = &self.shared;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        CommitStats {
            queued: read(&shared.queued),
            batches: read(&shared.batches),
            groups: read(&shared.groups),
            bytes: read(&shared.bytes),
            busy_us: read(&shared.busy_us),
            took_ms: std::array::from_fn(|i| read(&shared.took_ms[i])),
            held: std::array::from_fn(|i| read(&shared.held[i])),
        }
    }
}

/// A future that completes when a batch is durable. If that is uncertain, it returns the error.
#[derive(Debug)]
pub struct Committed {
    result: oneshot::Receiver<Result<(), StoreError>>,
}

impl Future for Committed {
    type Output = Result<(), StoreError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.result).poll(cx).map(|result| result.unwrap_or(Err(StoreError::Closed)))
    }
}

/// Batches that share one sync.
#[derive(Default)]
#[must_use = "the batches become durable only if they are submitted"]
pub struct Submission {
    batch: Batch,
    bytes: usize,
    completions: Vec<Done>,
}

impl Submission {
    /// Appends the batches of `later`.
    pub fn append(&mut self, mut later: Submission) {
        self.batch.append(later.batch);
        self.bytes += later.bytes;
        self.completions.append(&mut later.completions);
    }
}

struct Worker {
    store: Arc<dyn Store>,
    jobs: UnboundedReceiver<Job>,
    shared: Arc<Shared>,
}

impl Drop for Worker {
    /// If the committer panics, it will commit nothing more, so those who watch for a failure are
    /// notified.
    fn drop(&mut self) {
        if thread::panicking() {
            // The queue is closed first, so that no batch is accepted after the notification.
            self.jobs.close();
            self.shared.fail(&StoreError::Io { what: "the committer panicked".into() });
        }
    }
}

impl Worker {
    /// Collects all queued batches, up to a stop or the size limit.
    fn gather(&mut self, first: Job) -> (Submission, Option<oneshot::Sender<()>>) {
        let mut group = Submission::default();
        let mut next = Some(first);
        while let Some(job) = next {
            match job {
                Job::Stop(stopped) => return (group, Some(stopped)),
                Job::Commit(submission) => group.append(submission),
            }
            next = if group.bytes < GROUP_BYTES { self.jobs.try_recv().ok() } else { None };
        }
        (group, None)
    }

    /// Notes the beginning of the sync. The write before it may be delayed by compaction, which
    /// says nothing about the disk.
    fn note_sync(&self) {
        *self.shared.sync_began() = Some(Instant::now());
    }

    fn commit(&self, group: Submission) {
        if !group.completions.is_empty() {
            let started = Instant::now();
            let result = self.shared.write_group(&*self.store, group.batch).and_then(|()| {
                self.note_sync();
                self.store.sync()
            });
            self.complete(result, group.completions, group.bytes, started);
        }
    }

    fn complete(&self, result: Result<(), StoreError>, completions: Vec<Done>, bytes: usize, started: Instant) {
        if let Err(error) = &result {
            self.shared.fail(error);
        }
        let duration = started.elapsed();
        let sync = self.shared.sync_began().take().map(|began| (began, began.elapsed()));
        *self.shared.last_sync.lock() = sync;
        let count = completions.len() as u64;
        let bucket = |figure: u64| (figure.max(1).next_power_of_two().ilog2() as usize).min(15);
        let ms = bucket((duration.as_micros() as u64).div_ceil(1000));
        let size = bucket(count);
        self.shared.groups.fetch_add(1, Ordering::Relaxed);
        self.shared.batches.fetch_add(count, Ordering::Relaxed);
        self.shared.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.shared.busy_us.fetch_add(duration.as_micros() as u64, Ordering::Relaxed);
        self.shared.took_ms[ms].fetch_add(1, Ordering::Relaxed);
        self.shared.held[size].fetch_add(1, Ordering::Relaxed);
        self.shared.queued.fetch_sub(count, Ordering::Relaxed);
        for done in completions {
            done(result.clone());
        }
    }
}
