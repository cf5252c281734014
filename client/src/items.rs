//! The elements of counters, sets and maps as a stream.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use duet_proto::{
    Element, IntoBytes, Item, ItemPage, ItemScan, KeyRange, Meta, NamespaceId, Op, Outcome, next_key, row,
};
use duet_routing::{Precondition, Routed};
use futures::{FutureExt, Stream, future::BoxFuture};

use crate::{ClientError, Namespace, scan::first_page};

/// The elements of typed values, ordered by key, type and name. It fetches a page when the one before is used up.
///
/// Like a [`Scan`](crate::Scan), it is a snapshot only with [`Namespace::at`]. It continues through a switch of the mode.
#[must_use = "nothing is fetched until `next` is called"]
pub struct Items {
    namespace: Namespace,
    /// The namespace that has answered first.
    id: Option<NamespaceId>,
    /// The request for the next page, or `None` after the last one.
    scan: Option<ItemScan>,
    fetching: Option<BoxFuture<'static, Fetched>>,
    ready: VecDeque<Item>,
    /// The description of the page that has these.
    meta: Meta,
}

type Fetched = (Result<(ItemPage, Meta), ClientError>, Option<NamespaceId>);

impl Namespace {
    /// Returns the elements of all counters, sets and maps in a range of keys.
    pub fn items(&self, range: KeyRange) -> Items {
        Items::new(self.clone(), ItemScan::new(range))
    }

    /// Returns the number of elements in one value.
    pub(crate) async fn count_items(&self, scan: ItemScan) -> Result<u64, ClientError> {
        let count_page = async |id, from| {
            let op = Op::Items(Box::new(ItemScan { from, count_only: true, ..scan.clone() }));
            match self.handle.run_if(Precondition::id(id), op).await?.outcome {
                Outcome::Listed(page) => Ok((page.count, page.rest.map(|rest| rest.start))),
                Outcome::Items(page) => Ok((page.items.len() as u64, page.next)),
                other => Err(self.unexpected(&other)),
            }
        };
        let (first, id) = first_page(self, |id| count_page(id, Bytes::new())).await;
        let (mut total, mut next) = first?;
        while let Some(from) = next {
            let count;
            (count, next) = count_page(id, from).await?;
            total += count;
        }
        Ok(total)
    }

    async fn item_page(&self, id: Option<NamespaceId>, scan: ItemScan) -> Result<(ItemPage, Meta), ClientError> {
        let answer = self.handle.run_if(Precondition::id(id), Op::Items(Box::new(scan))).await?;
        match answer.outcome {
            Outcome::Items(page) => Ok((page, answer.meta)),
            other => Err(self.unexpected(&other)),
        }
    }
}

impl Items {
    pub(crate) fn new(namespace: Namespace, scan: ItemScan) -> Items {
        Items { namespace, id: None, scan: Some(scan), fetching: None, ready: VecDeque::new(), meta: Meta::default() }
    }

    /// Limits the number of elements in each answer. Default and maximum: [`limits::SCAN_ENTRIES`](crate::limits).
    pub fn page(self, elements: u32) -> Items {
        self.with(|scan| scan.limit.entries = elements)
    }

    /// Returns only the first element of each value. This lists the keys and their types.
    pub fn first_of_each(self) -> Items {
        self.with(|scan| scan.limit.keys_only = true)
    }

    /// Begins after an element, such as the last one of an earlier list.
    pub fn after(self, element: &Element) -> Items {
        let next = Element { name: next_key(&element.name), ..element.clone() };
        self.with(|scan| scan.from = row::element_prefix(&next))
    }

    /// Begins after a member of the set or a field of the map whose elements these are.
    pub fn after_name(self, name: impl IntoBytes) -> Items {
        match self.scan.as_ref().and_then(|scan| scan.range.only_key().cloned().zip(scan.kind)) {
            Some((key, kind)) => self.after(&Element { key, kind, name: name.into_bytes() }),
            None => self,
        }
    }

    fn with(mut self, change: impl FnOnce(&mut ItemScan)) -> Items {
        self.scan.as_mut().map(change);
        self
    }

    /// Returns the next element. After an error, there is none.
    pub async fn next(&mut self) -> Option<Result<Item, ClientError>> {
        poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Item, ClientError>>> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(item)));
            }
            let Some(scan) = &self.scan else { return Poll::Ready(None) };
            let fetching =
                self.fetching.get_or_insert_with(|| fetch(self.namespace.clone(), self.id, scan.clone()).boxed());
            let (page, id) = ready!(fetching.as_mut().poll(cx));
            let scan = self.scan.take();
            self.fetching = None;
            self.id = id;
            let (ItemPage { items, next }, meta) = page?;
            self.meta = meta;
            self.ready = items.into();
            self.scan = scan.zip(next).map(|(scan, from)| ItemScan { from, ..scan });
        }
    }
}

async fn fetch(namespace: Namespace, id: Option<NamespaceId>, scan: ItemScan) -> Fetched {
    match id {
        None => first_page(&namespace, |id| namespace.item_page(id, scan.clone())).await,
        Some(_) => (namespace.item_page(id, scan).await, id),
    }
}

impl Routed for Items {
    type Handle = Meta;

    fn routing(&self) -> &Meta {
        &self.meta
    }
}

impl Stream for Items {
    type Item = Result<Item, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(cx)
    }
}

impl std::fmt::Debug for Items {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Items").field("scan", &self.scan).finish_non_exhaustive()
    }
}
