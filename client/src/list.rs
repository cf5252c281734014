//! Lists of keys: in either direction, by folder, or only counted.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use duet_proto::{Epoch, IntoBytes, KeyPage, KeyRange, KeyScan, Listed, NamespaceId, Op, Outcome, WayInBug};
use duet_routing::Precondition;
use futures::{FutureExt, Stream, future::BoxFuture};

use crate::{ClientError, Crossed, Namespace, scan::first_page};

/// The keys of a range in order. The list fetches a page when the one before is used up.
///
/// Like a [`Scan`](crate::Scan), it is a snapshot only with [`Namespace::at`], and it continues through a switch of the mode.
///
/// ```no_run
/// # async fn example(files: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// use duet_client::Listed;
///
/// let mut newest = files.folder("reports/").reverse().limit(10);
/// while let Some(line) = newest.next().await {
///     match line? {
///         Listed::Folder(prefix) => println!("the folder {prefix:?}"),
///         other => println!("the key {:?}", other.key()),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "nothing is fetched until `next` is called"]
pub struct List {
    namespace: Namespace,
    /// The namespace that has answered first.
    id: Option<NamespaceId>,
    /// The request for the next page.
    scan: KeyScan,
    /// The key after which the list begins. Its meaning depends on the direction, which may be set later.
    after: Option<Bytes>,
    left: u64,
    has_ended: bool,
    fetching: Option<BoxFuture<'static, Fetched>>,
    ready: VecDeque<Listed>,
    /// The last key that was fetched, and its epoch.
    last: Option<(Bytes, Epoch)>,
    crossed: Option<Crossed>,
}

type Fetched = (Result<KeyPage, ClientError>, Option<NamespaceId>);

impl Namespace {
    /// Lists the plain values of a range.
    pub fn list(&self, range: KeyRange) -> List {
        List::new(self.clone(), KeyScan { range, ..KeyScan::default() })
    }

    /// Lists the plain values with a prefix. The keys with a further `/` appear as their [folder](Listed::Folder), which the
    /// node skips without reading it.
    pub fn folder(&self, prefix: impl IntoBytes) -> List {
        let prefix = prefix.into_bytes();
        let length = prefix.len();
        self.list(KeyRange::prefix(prefix)).folders_after(length)
    }

    /// Returns the number of plain values in a range. The node reads them, but sends none.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn count(&self, range: KeyRange) -> Result<u64, ClientError> {
        self.list(range).total().await
    }
}

impl List {
    pub(crate) fn new(namespace: Namespace, scan: KeyScan) -> List {
        List {
            namespace,
            id: None,
            scan,
            after: None,
            left: u64::MAX,
            has_ended: false,
            fetching: None,
            ready: VecDeque::new(),
            last: None,
            crossed: None,
        }
    }

    /// Begins with the last key.
    pub fn reverse(mut self) -> List {
        self.scan.reverse = true;
        self
    }

    /// Begins after a key or a folder, in the direction of the list.
    pub fn after(mut self, key: impl IntoBytes) -> List {
        self.after = Some(key.into_bytes());
        self
    }

    /// Limits the number of lines.
    pub fn limit(mut self, lines: u64) -> List {
        self.left = lines;
        self
    }

    /// Limits the number of lines in one page. Default and maximum: [`limits::SCAN_ENTRIES`](crate::limits::SCAN_ENTRIES).
    pub fn page(mut self, lines: u32) -> List {
        self.scan.limit.entries = lines;
        self
    }

    /// Fetches plain keys and their versions without values.
    pub fn keys_only(mut self) -> List {
        self.scan.limit.keys_only = true;
        self
    }

    /// Also lists counters, sets and maps.
    pub fn with_types(mut self) -> List {
        self.scan.with_types = true;
        self
    }

    /// Lists the keys with a `/` after this many bytes as their folder.
    pub fn folders_after(mut self, bytes: usize) -> List {
        self.scan.folders_after = Some(u32::try_from(bytes).unwrap_or(u32::MAX));
        self
    }

    /// Returns the next line, or `None` at the end. After an error, the list ends.
    pub async fn next(&mut self) -> Option<Result<Listed, ClientError>> {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Returns the number of the remaining lines, without fetching them.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn total(mut self) -> Result<u64, ClientError> {
        self.scan.count_only = true;
        let mut total = self.ready.len() as u64;
        while total < self.left
            && let Some(page) = poll_fn(|cx| self.poll_page(cx)).await
        {
            total += page?.count;
        }
        Ok(total.min(self.left))
    }

    /// Returns the change of epoch since the last call, if there was one.
    pub fn crossed(&mut self) -> Option<Crossed> {
        self.crossed.take()
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Listed, ClientError>>> {
        while self.left > 0 {
            if let Some(line) = self.ready.pop_front() {
                self.left -= 1;
                return Poll::Ready(Some(Ok(line)));
            }
            let Some(page) = ready!(self.poll_page(cx)) else { break };
            self.ready = page?.lines.into();
            self.note_epoch();
        }
        Poll::Ready(None)
    }

    fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<KeyPage, ClientError>>> {
        if let Some(key) = self.after.take() {
            self.continue_with(self.scan.after_line(&key));
        }
        if self.has_ended {
            return Poll::Ready(None);
        }

        let fetch = || fetch(self.namespace.clone(), self.id, self.scan.clone(), self.left).boxed();
        let (page, id) = ready!(self.fetching.get_or_insert_with(fetch).as_mut().poll(cx));
        self.fetching = None;
        self.id = id;
        let rest = page.as_ref().ok().and_then(|page| page.rest.clone());
        self.continue_with(rest.filter(|_| !WayInBug::ListsHaveOnePage.is_planted()));
        Poll::Ready(Some(page))
    }

    fn continue_with(&mut self, rest: Option<KeyRange>) {
        self.has_ended |= rest.is_none();
        self.scan.range = rest.unwrap_or_default();
    }

    fn note_epoch(&mut self) {
        let Some((line, now)) = self.ready.back().zip(self.namespace.handle.position()) else { return };
        if let Some((last, epoch)) = self.last.replace((line.key().clone(), now.epoch))
            && epoch != now.epoch
        {
            self.crossed = Some(Crossed { last, epoch: now.epoch, mode: now.mode });
        }
    }
}

/// Fetches a page, of which the caller wants no more than `left` lines.
async fn fetch(namespace: Namespace, id: Option<NamespaceId>, mut scan: KeyScan, left: u64) -> Fetched {
    scan.limit.entries = scan.limit.entries.min(u32::try_from(left).unwrap_or(u32::MAX));
    let page = |id| page(&namespace, id, &scan);
    match id {
        None => first_page(&namespace, page).await,
        Some(_) => (page(id).await, id),
    }
}

async fn page(namespace: &Namespace, id: Option<NamespaceId>, scan: &KeyScan) -> Result<KeyPage, ClientError> {
    match namespace.handle.run_if(Precondition::id(id), Op::List(Box::new(scan.clone()))).await?.outcome {
        Outcome::Listed(page) => Ok(*page),
        other => Err(namespace.unexpected(&other)),
    }
}

impl Stream for List {
    type Item = Result<Listed, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(cx)
    }
}

impl std::fmt::Debug for List {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("List").field("scan", &self.scan).field("left", &self.left).finish_non_exhaustive()
    }
}
