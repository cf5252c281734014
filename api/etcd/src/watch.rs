//! Watches. Each stream has any number of them, and each watch is a task that asks the cluster for changes and sends
//! them to the client.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_gate::Permit;
use duet_proto::{
    Class, Consistency, Epoch, Error, KeyChange, KeyRange, Mode, Watch, WatchCursor, WatchEvent, WatchPage,
    WatchPosition, WatchStart, limits,
};
use futures::{Stream, StreamExt, future::join_all};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, watch},
    task::{AbortHandle, JoinHandle},
    time::{Instant, sleep},
};
use tonic::{Code, Status};

use crate::{
    TIMEOUT, error,
    eventual::is_time,
    header::number,
    namespace::{EtcdNamespace, ReadPoint, key_range},
    service::Api,
    stream_budget::{Gone, Outbox, Share},
    wire::{
        etcdserverpb::{
            ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType,
            watch_request::RequestUnion,
        },
        mvccpb::{Event, KeyValue, event::EventType},
    },
};

/// The size of an event without its key and values, in bytes.
const EVENT: usize = 64;
/// Watches of a stream that may have ended before they are forgotten.
const ENDED: usize = 64;
/// The id in answers that concern no single watch.
const NO_WATCH: i64 = -1;
/// The size of an answer from which it is sent in parts, if the client allows that.
const PART_BYTES: usize = 1 << 20;
/// The streams of clients that require a leader end when so many looks in a row find none, as in etcd.
const LEADER_LOOKS: u32 = 3;
const LEADER_LOOK: Duration = Duration::from_secs(1);
/// A node without a replica cannot see the leader. Its watches that require one end after this time without an answer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long such a watch waits for each answer, in milliseconds.
const LEADER_HOLD_MS: u32 = 10_000;
/// The pause between two looks for the first revision of a watch.
const PROGRESS_LOOK: Duration = Duration::from_millis(200);
/// The number of revisions by which a watch may begin in the future of a strong epoch whose revisions are times.
const FUTURE: u64 = 1 << 20;
/// The shortest and the longest pause before another attempt to reach the cluster.
const FIRST_RETRY: Duration = Duration::from_millis(1);
const RETRY: Duration = Duration::from_millis(500);

type Sender = Outbox<WatchResponse>;

/// The watches of a stream.
struct Watches {
    api: Api,
    namespace: EtcdNamespace,
    sender: Sender,
    requires_leader: bool,
    running: BTreeMap<i64, Running>,
    /// The report of progress that is being made.
    report: Option<Report>,
    /// Whether the client has asked for another one since.
    asked_again: bool,
    next_id: i64,
    /// The number of watches from which on those that have ended are forgotten.
    most: usize,
}

struct Report {
    task: JoinHandle<()>,
    /// Whether it waits for the first revision of a watch.
    waits: bool,
}

impl Drop for Report {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Running {
    task: AbortOnDrop,
    /// Tells the task to report at once up to where the client knows all changes.
    report: Arc<Notify>,
    known: watch::Receiver<u64>,
    /// The first revision that the client wants.
    first: u64,
}

/// Serves a stream until the client leaves. It may have sent its last request long before. If the client may not use a
/// namespace, `space` has the reason.
pub(crate) async fn serve(
    api: Api,
    namespace: Result<EtcdNamespace, Status>,
    mut requests: impl Stream<Item = Result<WatchRequest, Status>> + Unpin,
    sender: Sender,
    requires_leader: bool,
) {
    let namespace = match namespace {
        Ok(namespace) => namespace.exempt_from_rate_limit(),
        Err(why) => return refuse_all(requests, sender, &why).await,
    };
    let leader_lost = leader_lost(namespace.clone(), requires_leader);
    tokio::pin!(leader_lost);
    let mut watches = Watches {
        api,
        namespace,
        sender: sender.clone(),
        requires_leader,
        running: BTreeMap::new(),
        report: None,
        asked_again: false,
        next_id: 0,
        most: ENDED,
    };
    let mut more = true;
    loop {
        let request = tokio::select! {
            biased;
            () = sender.closed() => return,
            () = &mut leader_lost => {
                sender.send(Err(error::no_leader())).await.ok();
                return;
            }
            () = watches.reported() => {
                if std::mem::take(&mut watches.asked_again) {
                    watches.progress().await;
                }
                continue;
            }
            request = requests.next(), if more => request,
        };
        let served = match request {
            Some(Ok(WatchRequest { request_union: Some(request) })) => watches.request(request).await,
            Some(Ok(_)) => Ok(()),
            Some(Err(_)) => return,
            None => {
                more = false;
                Ok(())
            }
        };
        if served.is_err() {
            return;
        }
    }
}

/// Cancels each watch. Clients that see etcd's text for an invalid token log in again; they would take an error of the
/// whole stream as final.
async fn refuse_all(
    mut requests: impl Stream<Item = Result<WatchRequest, Status>> + Unpin,
    sender: Sender,
    why: &Status,
) {
    let cancel_reason = error::cancel_reason(why);
    while let Some(Ok(WatchRequest { request_union })) = requests.next().await {
        if !matches!(request_union, Some(RequestUnion::CreateRequest(_))) {
            continue;
        }
        // Without a namespace, there is no revision. Some clients fail without a header.
        let header = Some(ResponseHeader::default());
        let refusal =
            WatchResponse { created: true, cancel_reason: cancel_reason.clone(), ..canceled(header, NO_WATCH) };
        if sender.send(Ok(refusal)).await.is_err() {
            return;
        }
    }
    sender.closed().await;
}

/// Returns when this node has lost the contact with a leader, if that matters.
async fn leader_lost(namespace: EtcdNamespace, matters: bool) {
    if !matters {
        return std::future::pending().await;
    }
    let mut missed = 0;
    while missed < LEADER_LOOKS {
        sleep(LEADER_LOOK).await;
        missed = if namespace.in_contact() { 0 } else { missed + 1 };
    }
}

impl Watches {
    /// Waits until the report of progress is sent.
    async fn reported(&mut self) {
        match &mut self.report {
            Some(report) => drop((&mut report.task).await),
            None => std::future::pending().await,
        }
        self.report = None;
    }

    async fn request(&mut self, request: RequestUnion) -> Result<(), Gone> {
        match request {
            RequestUnion::CreateRequest(create) => self.create(create).await,
            RequestUnion::CancelRequest(cancel) => {
                if self.running.remove(&cancel.watch_id).is_none() {
                    return Ok(());
                }
                let header = self.namespace.header_at(self.namespace.now(Consistency::Local).await.ok());
                let watch_id = cancel.watch_id;
                self.send(WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() }).await
            }
            RequestUnion::ProgressRequest(_) => {
                self.progress().await;
                Ok(())
            }
        }
    }

    async fn send(&self, response: WatchResponse) -> Result<(), Gone> {
        self.sender.send(Ok(response)).await
    }

    /// Refuses a watch. It gets no id, as in etcd.
    async fn refuse(&self, why: impl Into<String>) -> Result<(), Gone> {
        let header = self.namespace.header_at(self.namespace.now(Consistency::Local).await.ok());
        self.send(WatchResponse { created: true, cancel_reason: why.into(), ..canceled(header, NO_WATCH) }).await
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Gone> {
        if request.start_revision < 0 {
            return self.refuse(error::compacted().message()).await;
        }
        let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
        let range = key_range(&key, &request.range_end);
        if range.end.as_ref().is_some_and(|end| *end <= key) {
            return self.refuse("mvcc: watcher range is empty").await;
        }
        if self.running.len() >= self.most {
            self.running.retain(|_, running| !running.task.0.is_finished());
            self.most = ENDED.max(2 * self.running.len());
        }
        let id = match request.watch_id {
            0 => {
                while self.running.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.running.get(&id).is_some_and(|running| !running.task.0.is_finished()) => {
                return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
            }
            id => id,
        };
        let Some(memory) = self.sender.budget.watch(request.key.len() + request.range_end.len()) else {
            return self.refuse("the connection has too many watches").await;
        };
        let permit = match self.open(&range).await {
            Ok(permit) => permit,
            Err(status) if status.code() == Code::FailedPrecondition => return self.refuse(status.message()).await,
            Err(status) => return self.refuse(error::cancel_reason(&status)).await,
        };
        let begun = async {
            self.namespace = self.api.current(&self.namespace);
            self.namespace.remember().await;
            self.namespace.position().await
        };
        let position = match begun.await {
            Ok(position) => position,
            Err(status) => return self.refuse(status.message()).await,
        };
        let now = self.namespace.read_point_of(&position);
        let first = u64::try_from(request.start_revision).unwrap_or_default();
        // Clients with several addresses read from one member and watch on the next. They would do so for ever if each
        // watch ended as compacted. After an error of the stream, they ask another member for the same revision.
        if now.mode == Mode::Eventual && self.running.is_empty() && self.namespace.is_told_elsewhere(first) {
            let why = "another member has told this revision of an eventual namespace";
            self.sender.send(Err(Status::unavailable(why))).await.ok();
            return Err(Gone);
        }
        let header = self.namespace.header(now);
        self.send(WatchResponse { header, watch_id: id, created: true, ..WatchResponse::default() }).await?;
        let Some((cursor, compacted)) = self.start(first, now, position).await else {
            return self.send(compacted(&self.namespace, id, None).await).await;
        };
        let (tell, known) = watch::channel(if first == 0 { now.revision } else { first - 1 });
        let report = Arc::new(Notify::new());
        let follower = Follower {
            id,
            range,
            namespace: self.namespace.clone(),
            _permit: permit,
            sender: self.sender.clone(),
            requires_leader: self.requires_leader,
            first,
            compacted,
            mode: now.mode,
            epoch: now.epoch,
            cursor,
            known: tell,
            report: report.clone(),
            request,
            _memory: memory,
        };
        let task = AbortOnDrop(tokio::spawn(follower.run()).abort_handle());
        self.running.insert(id, Running { task, report, known, first });
        Ok(())
    }

    /// Admits a new watch. It counts as open as long as it has the permit.
    async fn open(&self, range: &KeyRange) -> Result<Permit, Status> {
        let opened =
            self.namespace.context()?.open_watch(self.namespace.name(), range.clone(), Instant::now() + TIMEOUT);
        opened.await.map_err(|error| error::status(&error))
    }

    /// Returns the position after which a watch from the revision `first` on begins, and the compacted revision; 0 stands
    /// for now. `None` if the changes since then are no longer there.
    async fn start(&self, first: u64, now: ReadPoint, position: WatchCursor) -> Option<(WatchCursor, u64)> {
        match now.mode {
            _ if first == 0 => Some((position, 0)),
            Mode::Eventual => self.namespace.position_before(first).map(|cursor| (cursor, 0)),
            // The revision is from a member for which the namespace was still eventual.
            Mode::Strong if is_time(first) && first > now.revision + FUTURE => None,
            Mode::Strong if first > now.revision => Some((position, 0)),
            // The members know whether they have all changes since then. They may have some that a client has compacted.
            Mode::Strong => {
                let known = self.namespace.now(Consistency::Local).await.ok()?;
                if known.epoch == now.epoch && first < known.compacted {
                    return None;
                }
                let place = WatchPosition::Revision { epoch: now.epoch, revision: first - 1 };
                Some((WatchCursor { place, local: None, ..position }, known.compacted))
            }
        }
    }

    /// Tells the client up to which revision it knows all changes, as soon as every watch has reached the present one, and
    /// its first one: the client would go back otherwise.
    async fn progress(&mut self) {
        // One report answers all requests until then. Otherwise a client that reads none would have any number of them.
        if self.report.as_ref().is_some_and(|report| !report.waits) {
            self.asked_again = true;
            return;
        }
        let Ok(now) = self.namespace.now(Consistency::Local).await else { return };
        let first = self.running.values().map(|running| running.first).max().unwrap_or_default();
        let watches = self.running.values().map(|running| (running.report.clone(), running.known.clone()));
        let report = report(self.namespace.clone(), self.sender.clone(), watches.collect(), now, first);
        self.report = Some(Report { task: tokio::spawn(report), waits: first > now.revision });
    }
}

/// Sends a report of progress when all watches have reached the present revision, and `first`.
async fn report(
    namespace: EtcdNamespace,
    sender: Sender,
    mut watches: Vec<(Arc<Notify>, watch::Receiver<u64>)>,
    mut now: ReadPoint,
    first: u64,
) {
    let reached = async {
        while now.revision < first {
            sleep(PROGRESS_LOOK).await;
            now = namespace.now(Consistency::Local).await.unwrap_or(now);
        }
        watches.iter().for_each(|(report, _)| report.notify_one());
        // A watch that has ended knows everything that it will.
        let goal = now.revision;
        let known =
            watches.iter_mut().map(|(_, known)| async move { known.wait_for(|known| *known >= goal).await.is_ok() });
        join_all(known).await;
    };
    tokio::select! {
        () = reached => {}
        () = sender.closed() => return,
    }
    let header = namespace.header(now);
    sender.send(Ok(WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() })).await.ok();
}

/// Returns the end of a watch whose changes are no longer there. The client then reads the present state. `first` is the
/// first revision from which a watch can begin, if it is known.
async fn compacted(namespace: &EtcdNamespace, watch_id: i64, first: Option<u64>) -> WatchResponse {
    let now = namespace.now(Consistency::Local).await.ok();
    // Some clients continue from this revision without reading, so it must not be later than necessary.
    let oldest = now.map(|now| match now.mode {
        Mode::Strong if now.compacted > 0 => now.compacted,
        Mode::Strong => now.revision,
        Mode::Eventual => now.revision + 1,
    });
    let compact_revision = number(first.or(oldest).unwrap_or(1).max(1));
    WatchResponse { compact_revision, ..canceled(namespace.header_at(now), watch_id) }
}

fn canceled(header: Option<ResponseHeader>, watch_id: i64) -> WatchResponse {
    WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() }
}

/// The task of a watch.
struct Follower {
    id: i64,
    request: WatchCreateRequest,
    range: KeyRange,
    namespace: EtcdNamespace,
    _permit: Permit,
    sender: Sender,
    requires_leader: bool,
    /// The first revision that the client wants.
    first: u64,
    /// The revision up to which the history was compacted when the watch began.
    compacted: u64,
    mode: Mode,
    epoch: Epoch,
    cursor: WatchCursor,
    known: watch::Sender<u64>,
    report: Arc<Notify>,
    _memory: OwnedSemaphorePermit,
}

impl Follower {
    async fn run(mut self) {
        let usual = if self.requires_leader { LEADER_HOLD_MS } else { limits::WATCH_HOLD_MS };
        let mut hold_ms = usual;
        let mut answered = Instant::now();
        let mut share = None;
        loop {
            let page = tokio::select! {
                biased;
                () = self.report.notified() => {
                    hold_ms = 0;
                    continue;
                }
                page = self.fetch(hold_ms) => page,
            };
            let sent = match page {
                Ok(page) => {
                    answered = Instant::now();
                    let size = size(&page);
                    let budget = share.take().map(|share: Share| share.shrink(size));
                    let budget = budget.or_else(|| self.sender.budget.try_take(size));
                    if budget.is_none() && !page.events.is_empty() {
                        // The client does not read its answers. The members have the changes, so forget them here.
                        drop(page);
                        share = Some(self.sender.budget.take().await);
                        answered = Instant::now();
                        continue;
                    }
                    let asked = std::mem::replace(&mut hold_ms, usual) == 0;
                    self.take(page, budget, asked).await
                }
                Err(Error::Compacted { first, .. }) => self.compacted(first).await,
                Err(cause) if matches!(cause.class(), Class::Retry | Class::Unknown) => {
                    if self.requires_leader && answered.elapsed() > LEADER_TIMEOUT {
                        self.sender.send(Err(error::no_leader())).await.ok();
                        return;
                    }
                    sleep(answered.elapsed().clamp(FIRST_RETRY, RETRY)).await;
                    Ok(())
                }
                Err(cause) => {
                    let status = error::status(&cause);
                    let cancel_reason = match status.code() {
                        Code::PermissionDenied => error::cancel_reason(&status),
                        _ => status.message().to_owned(),
                    };
                    let header = self.namespace.header_at(self.namespace.now(Consistency::Local).await.ok());
                    self.send(WatchResponse { cancel_reason, ..canceled(header, self.id) }).await.ok();
                    return;
                }
            };
            if sent.is_err() {
                return;
            }
        }
    }

    async fn fetch(&self, hold_ms: u32) -> Result<WatchPage, Error> {
        let watch = Watch {
            range: self.range.clone(),
            start: WatchStart::After(self.cursor.clone()),
            previous: self.request.prev_kv,
            bytes: limits::SCAN_BYTES,
            hold_ms,
        };
        self.namespace.changes(watch).await
    }

    async fn send(&self, response: WatchResponse) -> Result<(), Gone> {
        self.sender.send(Ok(response)).await
    }

    /// Ends the watch, because some changes are no longer there.
    async fn compacted(&self, first: Option<u64>) -> Result<(), Gone> {
        self.send(compacted(&self.namespace, self.id, first).await).await?;
        Err(Gone)
    }

    /// Sends the changes of an answer. `asked` says that the client wants to know its progress.
    async fn take(&mut self, page: WatchPage, budget: Option<Share>, asked: bool) -> Result<(), Gone> {
        let now = self.namespace.read_point_of(&page.next);
        if (now.mode, now.epoch) != (self.mode, self.epoch) {
            // The revisions of two epochs cannot be compared, and changes between them have none.
            return self.compacted(None).await;
        }
        if let WatchPosition::Revision { epoch, revision } = self.cursor.place
            && (revision + 1..=now.revision).contains(&self.first.saturating_sub(1))
            && !duet_proto::WayInBug::FutureRevisionsUnchecked.is_planted()
        {
            // The client was ahead of this member. The members must confirm that no recovery or restore has skipped its revision.
            self.cursor.place = WatchPosition::Revision { epoch, revision: self.first - 1 };
            self.cursor.local = None;
            self.report.notify_one();
            return Ok(());
        }
        self.cursor = page.next;
        let mut events = Vec::with_capacity(page.events.len());
        let mut stamps = Vec::new();
        for event in page.events {
            let WatchEvent::Changed(change) = event else { continue };
            let kind = if change.value.is_some() { FilterType::Noput } else { FilterType::Nodelete };
            let wanted = self.mode == Mode::Eventual || change.revision >= self.first;
            if wanted && !self.request.filters.contains(&kind.into()) {
                stamps.extend((self.mode == Mode::Eventual).then_some(change.stamp));
                // Right after a switch, the namespace has no history yet. An event without its value would be wrong.
                let Some(event) = self.event(change, now) else { return self.compacted(None).await };
                events.push(event);
            }
        }
        if !stamps.is_empty() && !duet_proto::WayInBug::EventBeforeCopies.is_planted() {
            Box::pin(self.namespace.barrier(self.epoch, stamps)).await;
        }
        let header = self.namespace.header(now);
        let response = |events, fragment| WatchResponse {
            header,
            watch_id: self.id,
            events,
            fragment,
            ..WatchResponse::default()
        };
        if !events.is_empty() {
            if self.request.fragment {
                while let Some(at) = part(&events) {
                    let rest = events.split_off(at);
                    self.send(response(std::mem::replace(&mut events, rest), true)).await?;
                }
            }
            self.sender.send_large(response(events, false), budget).await?;
        } else if self.request.progress_notify && !asked && now.revision >= self.first {
            self.send(response(events, false)).await?;
        }
        self.known.send_replace(now.revision);
        Ok(())
    }

    /// Translates a change. Returns `None` if its value has no revisions.
    fn event(&self, change: KeyChange, now: ReadPoint) -> Option<Event> {
        let KeyChange { key, stamp, value, attributes, previous, previous_attributes, revision, .. } = change;
        // In an eventual namespace, the client continues after the time at which this node has sent the change.
        let revision = if self.mode == Mode::Strong { revision } else { now.revision };
        let translate = |value, known| self.namespace.key_value(key.clone(), value, stamp, known, self.mode).ok();
        // The members may still have values from before the compacted revision. Kubernetes expects that none is told.
        let previous = previous.filter(|_| self.mode == Mode::Eventual || revision > self.compacted);
        let prev_kv = previous.and_then(|previous| translate(previous, previous_attributes));
        let (kind, kv) = match value {
            Some(value) => (EventType::Put, translate(value, attributes)?),
            None => (EventType::Delete, KeyValue { key: key.clone(), ..KeyValue::default() }),
        };
        Some(Event { r#type: kind.into(), kv: Some(KeyValue { mod_revision: number(revision), ..kv }), prev_kv })
    }
}

/// Returns the size of the changes in an answer, in bytes.
fn size(page: &WatchPage) -> usize {
    let size = |event: &WatchEvent| match event {
        WatchEvent::Changed(change) => {
            let values = [&change.value, &change.previous].into_iter().flatten();
            change.key.len() + values.map(Bytes::len).sum::<usize>() + EVENT
        }
        _ => 0,
    };
    page.events.iter().map(size).sum()
}

/// Returns the number of events in the first part of a large answer, or `None` if all fit one.
fn part(events: &[Event]) -> Option<usize> {
    let size = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len() + 32);
    let mut total = 0;
    let at = events.iter().position(|event| {
        total += size(&event.kv) + size(&event.prev_kv);
        total > PART_BYTES
    })?;
    Some(at.max(1)).filter(|at| *at < events.len())
}
