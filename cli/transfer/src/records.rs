//! The records of a namespace with their ends, page by page, for an export.
//!
//! One request returns a page of records together with their ends. With a request for each, a value
//! that is replaced between the two would lose its end.
//!
//! The elements of counters, sets and maps follow the plain values.

use std::collections::VecDeque;

use bytes::Bytes;
use duet_client::{ActionResult, Crossed, Element, Epoch, Item, Items, KeyRange, Namespace, limits};
use duet_command::{
    entries::{Row, crossing},
    failure::Failure,
};
use duet_proto::{Action, Answer, LeaseId, Meta, Op, Outcome};
use duet_routing::Routed;
use serde::{Deserialize, Serialize};

/// A plain value, or an element of a typed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) name: Name,
    pub(crate) value: Bytes,
    /// The end of the value, in milliseconds since 1970.
    pub(crate) expires_ms: Option<u64>,
    /// Whether that time may be too early, because a node gave it without the time of the cluster.
    pub(crate) may_expire_early: bool,
    /// The lease of a value from etcd, and its time in milliseconds.
    pub(crate) lease: Option<(LeaseId, u64)>,
}

/// The place of a record in a namespace, in the order of an export.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Name {
    /// A key with a plain value.
    Key(Bytes),
    /// An element of a typed value.
    Element(Element),
}

impl Name {
    /// Returns the key.
    pub fn key(&self) -> &Bytes {
        let (Name::Key(key) | Name::Element(Element { key, .. })) = self;
        key
    }
}

impl Record {
    /// Returns a plain value without an end.
    pub(crate) fn plain(key: Bytes, value: Bytes) -> Record {
        Record::new(Name::Key(key), value)
    }

    /// Returns a record without an end.
    pub(crate) fn new(name: Name, value: Bytes) -> Record {
        Record { name, value, expires_ms: None, may_expire_early: false, lease: None }
    }

    /// Returns the bytes of its name and its value.
    pub(crate) fn bytes(&self) -> usize {
        let element = if let Name::Element(element) = &self.name { element.name.len() } else { 0 };
        self.name.key().len() + element + self.value.len()
    }

    /// Adds the expiry time from an answer.
    fn expiring(self, expires_ms: Option<u64>, answer: &Meta) -> Record {
        Record { expires_ms, may_expire_early: expires_ms.is_some() && answer.has_provisional, ..self }
    }

    /// Returns the record in JSON lines.
    pub(crate) fn json_line(self) -> String {
        let row = match self.name {
            Name::Key(key) => Row::new(key, Some(self.value), None),
            Name::Element(element) => Row::element(element, Some(self.value), None),
        };
        let row = Row { expires_ms: self.expires_ms, may_expire_early: self.may_expire_early, ..row };
        serde_json::to_string(&row).unwrap_or_default() + "\n"
    }
}

/// Reads the records of a range.
pub(super) struct Records {
    namespace: Namespace,
    /// Whether plain values are left empty.
    pub(super) keys_only: bool,
    /// The keys after the last page. `None` if there are none.
    rest: Option<KeyRange>,
    page: VecDeque<Record>,
    /// The keys of the typed values, and the element after which they begin.
    range: KeyRange,
    element: Option<Element>,
    items: Option<Items>,
    /// The epoch and the last key of the last page.
    before: Option<(Epoch, Bytes)>,
    /// What the user must know of the records that follow.
    notice: Option<String>,
    /// The number of values that were left out because they have a lease.
    pub(super) leased: u64,
}

impl Records {
    /// Reads the records after `after`.
    pub(super) fn new(namespace: Namespace, range: KeyRange, after: Option<Name>) -> Records {
        let (rest, element) = match after {
            None => (Some(range.clone()), None),
            Some(Name::Key(key)) => (range.after(&key), None),
            Some(Name::Element(element)) => (None, Some(element)),
        };
        Records {
            keys_only: false,
            rest,
            range,
            element,
            items: None,
            namespace,
            page: VecDeque::new(),
            before: None,
            notice: None,
            leased: 0,
        }
    }

    /// Returns the next record, or `None` after the last one. Values with a lease are left out: no process would delete them
    /// in another namespace.
    pub(super) async fn next(&mut self) -> Result<Option<Record>, Failure> {
        loop {
            if let Some(record) = self.page.pop_front() {
                return Ok(Some(record));
            }
            let Some(range) = self.rest.clone() else { return self.next_element().await };
            self.fetch(range).await?;
        }
    }

    async fn next_element(&mut self) -> Result<Option<Record>, Failure> {
        let all = || self.element.iter().fold(self.namespace.items(self.range.clone()), Items::after);
        let items = self.items.get_or_insert_with(all);
        let Some(Item { element, value, deadline_ms, .. }) = items.next().await.transpose()? else { return Ok(None) };
        Ok(Some(Record::new(Name::Element(element), value).expiring(deadline_ms, items.routing())))
    }

    /// Returns what the user must know of the records since the last call.
    pub(super) fn notice(&mut self) -> Option<String> {
        self.notice.take()
    }

    /// Fetches a page.
    async fn fetch(&mut self, range: KeyRange) -> Result<(), Failure> {
        let read = Action::Read { range: range.clone(), limit: limits::SCAN_ENTRIES, keys_only: self.keys_only };
        let Answer { outcome, meta } = self.namespace.routing().run(Op::Batch { actions: vec![read] }).await?;
        let (entries, attributes, more) = match outcome {
            Outcome::Batch(result) => match result.results.into_iter().next() {
                Some(ActionResult::Read { entries, attributes, more, .. }) => {
                    let last = entries.last().filter(|_| more).map(|entry| entry.key.clone());
                    (entries, attributes, last)
                }
                _ => Default::default(),
            },
            _ => Default::default(),
        };
        let last = more.clone().or_else(|| entries.last().map(|entry| entry.key.clone()));
        let mut page: Vec<_> = entries.into_iter().map(|entry| Some(Record::plain(entry.key, entry.value))).collect();
        for (at, known) in attributes {
            if let (Some(place), Some(expiry)) = (page.get_mut(at as usize), known.expiry) {
                *place = place.take().zip(expiry.deadline()).map(|(record, at)| record.expiring(Some(at), &meta));
            }
        }
        if let Some((_, last)) = self.before.take().filter(|(epoch, _)| *epoch != meta.epoch) {
            self.notice =
                Some(crossing(self.namespace.name(), &Crossed { last, epoch: meta.epoch, mode: meta.mode }));
        }
        self.before = last.map(|last| (meta.epoch, last));
        self.rest = more.and_then(|last| range.after(&last));
        self.leased += page.iter().filter(|record| record.is_none()).count() as u64;
        self.page = page.into_iter().flatten().collect();
        Ok(())
    }
}
