//! Watches: the changes of a range as a stream.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    future::poll_fn,
    pin::Pin,
    str::FromStr,
    task::{Context, Poll, ready},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use duet_proto::{
    Age, Class, Cleared, ElementChange, Entry, Epoch, Error, Hlc, Item, KeyChange, KeyRange, NodeId, Op, Outcome,
    Token, Watch, WatchEvent, WatchPage, WatchPosition, WatchStart, frame, limits,
};
use futures::{FutureExt, Stream, future::BoxFuture};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use tokio::time::{Instant, sleep};

use crate::{ClientError, Namespace};

/// How long a node holds a request if there is no change, in milliseconds.
const HOLD_MS: u32 = 20_000;

/// A watch that has not begun yet. [`Namespace::watch`] returns it.
///
/// ```no_run
/// # async fn example(orders: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// use duet_client::{Event, KeyRange};
///
/// let mut changes = orders.watch(KeyRange::prefix("order/")).with_present().start().await?;
/// while let Some(event) = changes.next().await {
///     match event? {
///         Event::Present(entry) => println!("{:?} is {:?}", entry.key, entry.value),
///         Event::Changed(change) => println!("{:?} is now {:?}", change.key, change.value),
///         Event::Complete => println!("these are all"),
///         Event::Restarted => println!("some changes were missed, so all entries follow again"),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a watch begins with `start`"]
pub struct NewWatch {
    namespace: Namespace,
    watch: Watch,
    types: bool,
    restarts: bool,
    progress: bool,
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// An entry that existed when the watch began.
    Present(Entry),
    /// All entries that existed were returned. From now on, there are only changes.
    Complete,
    /// A key was changed.
    Changed(KeyChange),
    /// The cluster no longer had all changes. The present entries follow again, up to
    /// [`Event::Complete`]. Keys that are not among them were deleted.
    Restarted,
    /// There was no change, and [`Changes::cursor`] has moved on. Only after
    /// [`NewWatch::with_progress`].
    Progress,
    /// An element of a counter, set or map that existed when the watch began. This event and the next two come only
    /// after [`NewWatch::with_types`].
    PresentItem(Item),
    /// An element was added, changed or removed.
    ElementChanged(ElementChange),
    /// All elements of a key have ended at once: the lifetime of the value is over, or a large value was deleted.
    Cleared(Cleared),
}

/// A position in the changes of a namespace, to continue a watch later. Its text can be kept in a
/// file or a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor(duet_proto::WatchCursor);

/// A text that is not the cursor of a watch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not the cursor of a watch: expected the text of Changes::cursor")]
pub struct InvalidWatchCursor;

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(frame::encode(&self.0)))
    }
}

impl FromStr for WatchCursor {
    type Err = InvalidWatchCursor;

    fn from_str(text: &str) -> Result<WatchCursor, InvalidWatchCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_| InvalidWatchCursor)?;
        frame::decode(&bytes).map(WatchCursor).map_err(|_| InvalidWatchCursor)
    }
}

/// A cursor is a text in every format.
impl Serialize for WatchCursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for WatchCursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WatchCursor, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl NewWatch {
    pub(crate) fn new(namespace: Namespace, range: KeyRange) -> NewWatch {
        let watch = Watch { range, start: WatchStart::Now, previous: false, bytes: limits::SCAN_BYTES, hold_ms: 0 };
        NewWatch { namespace, watch, types: false, restarts: false, progress: false }
    }

    /// Begins with the entries that exist.
    pub fn with_present(mut self) -> NewWatch {
        self.watch.start = WatchStart::Snapshot;
        self
    }

    /// Begins after the events that an earlier watch of the same range has returned.
    pub fn after(mut self, cursor: WatchCursor) -> NewWatch {
        self.watch.start = WatchStart::After(cursor.0);
        self
    }

    /// Also returns the changes of counters, sets and maps. Their present elements follow the plain entries.
    pub fn with_types(mut self) -> NewWatch {
        self.types = true;
        self
    }

    /// Also returns the values that were replaced or deleted.
    pub fn with_previous(mut self) -> NewWatch {
        self.watch.previous = true;
        self
    }

    /// Also returns [`Event::Progress`] when the cluster confirms that there was no change, at least
    /// every 20 seconds. A program that saves the cursor then never falls behind.
    pub fn with_progress(mut self) -> NewWatch {
        self.progress = true;
        self
    }

    /// Limits the size of each answer, in bytes. Default and maximum: [`limits::SCAN_BYTES`]. Changes
    /// that belong together may exceed it.
    pub fn page(mut self, bytes: u32) -> NewWatch {
        self.watch.bytes = bytes;
        self
    }

    /// Begins again with the present entries if the cluster no longer has all changes, instead of
    /// ending with `Compacted`. [`Event::Restarted`] says so.
    pub fn restarting(mut self) -> NewWatch {
        self.restarts = true;
        self
    }

    /// Begins the watch. It returns every change that is made after this call.
    ///
    /// # Errors
    /// [`ClientError`]; `Compacted` if the cluster no longer has the changes after the cursor. With the present entries, it is a
    /// read of its session, and can get `SessionRewound`.
    pub async fn start(self) -> Result<Changes, ClientError> {
        let NewWatch { namespace, watch, types, restarts, progress } = self;
        let answer = fetch(&namespace, request(watch.clone(), types)).await;
        let mut changes = Changes {
            namespace,
            watch: Watch { hold_ms: HOLD_MS, ..watch },
            types,
            restarts,
            progress,
            ready: VecDeque::new(),
            passed: None,
            confirmed: Instant::now(),
            age: Age::Current,
            next: Next::Fetch,
        };
        changes.take(answer)?;
        Ok(changes)
    }
}

/// The changes of a range. [`NewWatch::start`] returns it.
///
/// Each change of a strong namespace is returned once, in order. In an eventual namespace, a later
/// change of a key can replace an earlier one, and after a failure some changes may be repeated. No
/// key goes back to an earlier version, and the last change of each key always arrives. The watch
/// continues when a node fails and when the namespace changes its mode. While it cannot reach the
/// cluster, it tries again; [`Changes::confirmed`] tells since when. After an error, it ends.
#[must_use = "changes arrive only while `next` is called"]
pub struct Changes {
    namespace: Namespace,
    watch: Watch,
    types: bool,
    restarts: bool,
    progress: bool,
    ready: VecDeque<Event>,
    /// The position after all events that were returned.
    passed: Option<duet_proto::WatchCursor>,
    confirmed: Instant,
    age: Age,
    next: Next,
}

enum Next {
    Fetch,
    Fetching(BoxFuture<'static, Result<(WatchPage, Age), ClientError>>),
    Done,
}

impl Changes {
    /// Returns the next event. Waits until there is one.
    pub async fn next(&mut self) -> Option<Result<Event, ClientError>> {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Returns a position for [`NewWatch::after`]. A watch from there misses no event after those that
    /// this one has returned. Events that belong together or have arrived together share a position,
    /// so it may repeat some. Save it after the events before it were handled.
    #[must_use]
    pub fn cursor(&self) -> Option<WatchCursor> {
        match &self.watch.start {
            WatchStart::After(cursor) if self.ready.is_empty() => Some(cursor.clone()),
            _ => self.passed.clone(),
        }
        .map(WatchCursor)
    }

    /// Returns when the cluster has last confirmed that this watch knows all changes. It does so at
    /// least every 20 seconds, even without a change.
    #[must_use]
    pub fn confirmed(&self) -> std::time::Instant {
        self.confirmed.into_std()
    }

    /// Returns the age that the member's copy had at that time. It is [`Age::Current`] unless a local watch uses a member that is
    /// cut off.
    #[must_use]
    pub fn age(&self) -> Age {
        self.age
    }

    /// Waits for the next events, and returns all that have arrived together.
    pub(crate) async fn next_group(&mut self) -> Result<VecDeque<Event>, ClientError> {
        if let Some(first) = self.next().await.transpose()? {
            self.ready.push_front(first);
        }
        Ok(std::mem::take(&mut self.ready))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Event, ClientError>>> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(event)));
            }
            match &mut self.next {
                Next::Done => return Poll::Ready(None),
                Next::Fetch => {
                    // Everything before this position was returned.
                    if let WatchStart::After(cursor) = &self.watch.start {
                        self.passed = Some(cursor.clone());
                    }
                    let namespace = self.namespace.clone();
                    let watch = request(self.watch.clone(), self.types);
                    self.next = Next::Fetching(async move { follow(&namespace, watch).await }.boxed());
                }
                Next::Fetching(page) => {
                    let page = ready!(page.as_mut().poll(cx));
                    self.next = Next::Fetch;
                    if let Err(error) = self.take(page) {
                        self.next = Next::Done;
                        return Poll::Ready(Some(Err(error)));
                    }
                }
            }
        }
    }

    /// Takes an answer of the cluster.
    fn take(&mut self, page: Result<(WatchPage, Age), ClientError>) -> Result<(), ClientError> {
        let (page, age) = match page {
            Err(ClientError::Cluster(Error::Compacted { .. })) if self.restarts => {
                self.ready.push_back(Event::Restarted);
                self.watch.start = WatchStart::Snapshot;
                return Ok(());
            }
            page => page?,
        };
        self.confirmed = Instant::now();
        self.age = age;
        let begins = matches!(&self.watch.start, WatchStart::Snapshot)
            || matches!(&self.watch.start, WatchStart::After(cursor) if cursor.scanned.is_some());
        if let WatchPosition::Frontier(Token { epoch, .. }) = &page.next.place
            && self.namespace.handle.options.session
        {
            // A read after an event must not return what was there before it.
            self.namespace.handle.resume(&seen(*epoch, &page.events));
        }
        self.ready.extend(page.events.into_iter().map(|event| match event {
            WatchEvent::Present(entry) => Event::Present(entry),
            WatchEvent::Changed(change) => Event::Changed(change),
            WatchEvent::PresentItem(item) => Event::PresentItem(item),
            WatchEvent::ElementChanged(change) => Event::ElementChanged(change),
            WatchEvent::Cleared(cleared) => Event::Cleared(cleared),
        }));
        if begins && page.next.scanned.is_none() {
            self.ready.push_back(Event::Complete);
        }
        if self.progress && self.ready.is_empty() {
            self.ready.push_back(Event::Progress);
        }
        self.watch.start = WatchStart::After(page.next);
        Ok(())
    }
}

impl Stream for Changes {
    type Item = Result<Event, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(cx)
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("range", &self.watch.range).finish_non_exhaustive()
    }
}

/// Returns a token for the writes of some events.
fn seen(epoch: Epoch, events: &[WatchEvent]) -> Token {
    let mut latest = BTreeMap::<NodeId, Hlc>::new();
    for stamp in events.iter().filter_map(WatchEvent::stamp).filter(|stamp| stamp.epoch == epoch) {
        let known = latest.entry(stamp.node).or_default();
        *known = stamp.hlc.max(*known);
    }
    Token { epoch, seen: latest.into_iter().collect() }
}

fn request(watch: Watch, types: bool) -> Op {
    if types { Op::WatchAll(Box::new(watch)) } else { Op::Watch(Box::new(watch)) }
}

async fn fetch(namespace: &Namespace, watch: Op) -> Result<(WatchPage, Age), ClientError> {
    let answer = namespace.handle.run(watch).await?;
    match answer.outcome {
        Outcome::Watched(page) => Ok((*page, answer.meta.age)),
        other => Err(namespace.unexpected(&other)),
    }
}

/// Asks until the cluster answers, as a watch outlives every outage.
async fn follow(namespace: &Namespace, watch: Op) -> Result<(WatchPage, Age), ClientError> {
    let mut round = 0;
    loop {
        match fetch(namespace, watch.clone()).await {
            Err(error) if error.class() == Class::Retry => {
                tracing::debug!(namespace = %namespace.name(), %error, "cannot get changes; trying again");
                sleep(namespace.handle.cluster.backoff(round)).await;
                round += 1;
            }
            page => return page,
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::NamespaceId;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_text_of_a_cursor_reads_back_and_no_text_panics(id in any::<u64>(), text in ".{0,40}") {
            let place = WatchPosition::Revision { epoch: Epoch(1), revision: id };
            let namespace = NamespaceId(id);
            let cursor = WatchCursor(duet_proto::WatchCursor { namespace, place, local: None, seen: vec![], scanned: None });
            prop_assert_eq!(cursor.to_string().parse(), Ok(cursor.clone()));
            prop_assert_eq!(frame::decode(&frame::encode(&cursor)), Ok(cursor));
            let _ = text.parse::<WatchCursor>();
        }
    }
}
