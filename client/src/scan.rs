//! Scans: the entries of a range as a stream.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use duet_proto::{Cursor, Entry, Epoch, Error, IntoBytes, KeyRange, KeyScan, Listed, Mode, NamespaceId, ScanLimit};
use futures::{FutureExt, Stream, future::BoxFuture};

use crate::{ClientError, List, Namespace};

type Page = Result<(Vec<Entry>, Option<Cursor>), ClientError>;

/// A page, and the namespace from which it comes, if that is known.
type PageOf = (Page, Option<NamespaceId>);

/// The entries of a range, ordered by key. The scan fetches one page at a time, when the previous
/// one is used up. Each page shows its own moment, so a scan of several pages is not a snapshot. If
/// the namespace changes its mode between two pages, the scan continues after the last key, and
/// [`Scan::crossed`] reports it. If the namespace is deleted between two pages, and another one gets its
/// name, the scan ends with `Compacted`. After an error, the scan ends.
///
/// ```no_run
/// # async fn example(orders: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// use duet_client::KeyRange;
///
/// let mut scan = orders.scan(KeyRange::prefix("o/")).page(500).limit(10_000);
/// while let Some(entry) = scan.next().await {
///     let entry = entry?;
///     println!("{:?} = {:?}", entry.key, entry.value);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a scan fetches nothing until `next` is called"]
pub struct Scan {
    namespace: Namespace,
    /// The namespace from which the first page came. Its name may belong to another one by now.
    id: Option<NamespaceId>,
    range: KeyRange,
    /// The key after which the scan continues. Its meaning depends on the direction, which may be set later.
    after: Option<Bytes>,
    reverse: bool,
    page: ScanLimit,
    left: u64,
    ready: VecDeque<Entry>,
    next: Next,
    crossed: Option<Crossed>,
}

/// A change of epoch during a scan. The entries up to a key belong to the earlier epoch, and the
/// following ones to the later epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crossed {
    /// The last key of the earlier epoch.
    pub last: Bytes,
    /// The later epoch.
    pub epoch: Epoch,
    /// The mode of the namespace in the later epoch.
    pub mode: Mode,
}

enum Next {
    Fetch(Option<Cursor>),
    Fetching(Option<Cursor>, BoxFuture<'static, PageOf>),
    Reversed(Box<List>),
    Done,
}

impl Scan {
    pub(crate) fn new(namespace: Namespace, range: KeyRange) -> Scan {
        let page = ScanLimit::default();
        let next = Next::Fetch(None);
        Scan {
            namespace,
            id: None,
            range,
            after: None,
            reverse: false,
            page,
            left: u64::MAX,
            ready: VecDeque::new(),
            next,
            crossed: None,
        }
    }

    /// Limits the number of entries.
    pub fn limit(mut self, entries: u64) -> Scan {
        self.left = entries;
        self
    }

    /// Limits the number of entries in one page. Default and maximum: [`limits::SCAN_ENTRIES`](crate::limits::SCAN_ENTRIES).
    pub fn page(mut self, entries: u32) -> Scan {
        self.page.entries = entries;
        self
    }

    /// Fetches only keys and versions, without values.
    pub fn keys_only(mut self) -> Scan {
        self.page.keys_only = true;
        self
    }

    /// Begins with the last key.
    pub fn reverse(mut self) -> Scan {
        self.reverse = true;
        self
    }

    /// Starts after this key, in the direction of the scan.
    pub fn after(mut self, key: impl IntoBytes) -> Scan {
        if let Some(earlier) = self.after.replace(key.into_bytes()) {
            self.skip_to_after(&earlier);
        }
        self
    }

    /// Continues after `key`.
    fn skip_to_after(&mut self, key: &Bytes) {
        match if self.reverse { self.range.before(key) } else { self.range.after(key) } {
            Some(rest) => self.range = rest,
            None => self.next = Next::Done,
        }
    }

    /// Returns the next entry, or `None` at the end.
    pub async fn next(&mut self) -> Option<Result<Entry, ClientError>> {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Returns the change of epoch since the last call, if there was one. To read all entries in
    /// one epoch, start the scan again.
    pub fn crossed(&mut self) -> Option<Crossed> {
        if let Next::Reversed(list) = &mut self.next { list.crossed() } else { self.crossed.take() }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Entry, ClientError>>> {
        if let Some(key) = self.after.take() {
            self.skip_to_after(&key);
        }
        loop {
            if self.left == 0 {
                self.next = Next::Done;
                return Poll::Ready(None);
            }
            if let Some(entry) = self.ready.pop_front() {
                self.left -= 1;
                return Poll::Ready(Some(Ok(entry)));
            }
            match &mut self.next {
                Next::Done => return Poll::Ready(None),
                Next::Fetch(_) if self.reverse => {
                    let range = self.range.clone();
                    let scan = KeyScan { range, reverse: true, limit: self.page, ..KeyScan::default() };
                    self.next = Next::Reversed(List::new(self.namespace.clone(), scan).limit(self.left).into());
                }
                Next::Reversed(list) => match ready!(list.poll(cx)?) {
                    Some(Listed::Entry(entry)) => self.ready.push_back(entry),
                    _ => return Poll::Ready(None),
                },
                Next::Fetch(cursor) => {
                    let cursor = cursor.take();
                    self.next = Next::Fetching(cursor.clone(), self.fetch(cursor));
                }
                Next::Fetching(cursor, page) => match ready!(page.as_mut().poll(cx)) {
                    (Ok((entries, next)), id) => {
                        self.id = id;
                        self.ready = entries.into();
                        self.next = next.map_or(Next::Done, |cursor| Next::Fetch(Some(cursor)));
                    }
                    // The epoch of the cursor has ended, but the scan can continue after its last
                    // key.
                    (Err(error), _) => match (&error, cursor.take()) {
                        (
                            &ClientError::Cluster(Error::EpochChanged { epoch, mode, .. }),
                            Some(Cursor { last, .. }),
                        ) => {
                            self.next = Next::Fetch(None);
                            self.skip_to_after(&last);
                            self.crossed = Some(Crossed { last, epoch, mode });
                        }
                        _ => {
                            self.next = Next::Done;
                            return Poll::Ready(Some(Err(error)));
                        }
                    },
                },
            }
        }
    }

    fn fetch(&self, cursor: Option<Cursor>) -> BoxFuture<'static, PageOf> {
        let namespace = self.namespace.clone();
        let range = self.range.clone();
        let mut limit = self.page;
        limit.entries = limit.entries.min(u32::try_from(self.left).unwrap_or(u32::MAX));
        let id = self.id;
        if id.is_none() && cursor.is_none() {
            return async move {
                first_page(&namespace, |id| namespace.scan_page_of(id, range.clone(), limit, None)).await
            }
            .boxed();
        }
        async move { (namespace.scan_page_of(id, range, limit, cursor).await, id) }.boxed()
    }
}

/// Fetches a first page from the namespace that has the name now. Returns it with the id of that namespace.
pub(crate) async fn first_page<T, F: Future<Output = Result<T, ClientError>>>(
    namespace: &Namespace,
    fetch: impl Fn(Option<NamespaceId>) -> F,
) -> (Result<T, ClientError>, Option<NamespaceId>) {
    let mut outdated = None;
    loop {
        let id = match namespace.handle.identify(outdated).await {
            Ok(id) => id,
            Err(error) => return (Err(error), None),
        };
        match fetch(id).await {
            // The client knew only a deleted namespace.
            Err(ClientError::Cluster(Error::Compacted { .. })) if id != outdated => outdated = id,
            page => return (page, id),
        }
    }
}

impl Stream for Scan {
    type Item = Result<Entry, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(cx)
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan").field("range", &self.range).field("left", &self.left).finish_non_exhaustive()
    }
}
