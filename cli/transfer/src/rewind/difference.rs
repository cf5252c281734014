//! Compares two revisions of a range, with one page of each in memory.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use duet_client::{ActionResult, Items, KeyRange, Namespace, limits};
use duet_command::failure::Failure;

use super::change::{Change, Version};
use crate::records::Name;

/// The changes that lead from one revision to another, in the order of their names.
pub(super) struct Difference {
    from: Versions,
    to: Versions,
    /// The keys with typed values in `from`, and the last one that was read.
    typed: Items,
    last_typed: Option<Bytes>,
    /// Further readers of `to`, which look up the keys of removals. Each moves only forwards, and the keys begin again with
    /// the elements.
    typed_beside_plain: Versions,
    typed_beside_elements: Versions,
    plain_beside_elements: Versions,
}

impl Difference {
    pub(super) fn new(from: Namespace, to: Namespace, range: &KeyRange) -> Difference {
        Difference {
            typed: from.items(range.clone()).first_of_each(),
            last_typed: Some(Bytes::new()),
            typed_beside_plain: Versions::first_elements(to.clone(), range),
            typed_beside_elements: Versions::first_elements(to.clone(), range),
            plain_beside_elements: Versions::new(to.clone(), range),
            from: Versions::new(from, range),
            to: Versions::new(to, range),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Change>, Failure> {
        loop {
            let names = [self.from.peek().await?, self.to.peek().await?];
            let Some(name) = names.into_iter().flatten().min().cloned() else { return Ok(None) };
            let change = Change { from: self.from.take(&name), to: self.to.take(&name), name };
            if change.is_needed() {
                return Ok(Some(change));
            }
        }
    }

    /// Returns the earlier values of the key from which the last change removes something: its plain value, and one element
    /// of its typed value. All elements of a key share one expiry.
    pub(super) async fn earlier_values(&mut self, change: &Change) -> Result<Vec<Version>, Failure> {
        let key = change.name.key();
        let found = match change.name {
            _ if change.to.is_some() => [None, None],
            Name::Key(_) => [self.typed_beside_plain.typed_value(key).await?, None],
            Name::Element(_) => [
                self.typed_beside_elements.typed_value(key).await?,
                self.plain_beside_elements.plain_value(key).await?,
            ],
        };
        Ok(found.into_iter().flatten().collect())
    }

    /// Returns whether the last change deletes a key that also has a typed value. A partition can leave a key with both.
    pub(super) async fn deletes_more(&mut self, change: &Change) -> Result<bool, Failure> {
        let (Name::Key(key), None) = (&change.name, &change.to) else { return Ok(false) };
        while self.last_typed.as_ref().is_some_and(|typed| typed < key) {
            self.last_typed = self.typed.next().await.transpose()?.map(|item| item.element.key);
        }
        Ok(self.last_typed.as_ref() == Some(key))
    }
}

/// The plain values of one revision, and then its elements.
struct Versions {
    namespace: Namespace,
    /// The plain keys after the last page.
    rest: Option<KeyRange>,
    items: Items,
    page: VecDeque<(Name, Version)>,
}

impl Versions {
    fn new(namespace: Namespace, range: &KeyRange) -> Versions {
        Versions {
            items: namespace.items(range.clone()),
            rest: Some(range.clone()),
            page: VecDeque::new(),
            namespace,
        }
    }

    /// Returns a reader of the first element of each typed value.
    fn first_elements(namespace: Namespace, range: &KeyRange) -> Versions {
        let items = namespace.items(range.clone()).first_of_each();
        Versions { items, rest: None, page: VecDeque::new(), namespace }
    }

    /// Moves forwards to a key, and returns its plain value.
    async fn plain_value(&mut self, key: &Bytes) -> Result<Option<Version>, Failure> {
        let wanted = Name::Key(key.clone());
        while self.peek().await?.is_some_and(|name| *name < wanted) {
            self.page.pop_front();
        }
        Ok(self.page.front().filter(|(name, _)| *name == wanted).map(|(_, version)| version.clone()))
    }

    /// Moves forwards to a key, and returns its first element.
    async fn typed_value(&mut self, key: &Bytes) -> Result<Option<Version>, Failure> {
        while self.peek().await?.is_some_and(|name| name.key() < key) {
            self.page.pop_front();
        }
        Ok(self.page.front().filter(|(name, _)| name.key() == key).map(|(_, version)| version.clone()))
    }

    async fn peek(&mut self) -> Result<Option<&Name>, Failure> {
        if self.page.is_empty()
            && let Some(range) = self.rest.take()
        {
            self.fetch(range).await?;
        }
        if self.page.is_empty()
            && let Some(item) = self.items.next().await.transpose()?
        {
            let version = Version { value: item.value, expires_ms: item.deadline_ms, ..Version::default() };
            self.page.push_back((Name::Element(item.element), version));
        }
        Ok(self.page.front().map(|(name, _)| name))
    }

    fn take(&mut self, name: &Name) -> Option<Version> {
        self.page.pop_front_if(|(next, _)| next == name).map(|(_, version)| version)
    }

    async fn fetch(&mut self, range: KeyRange) -> Result<(), Failure> {
        let mut answer = self.namespace.batch().read(range.clone(), limits::SCAN_ENTRIES).run().await?;
        let Some(ActionResult::Read { entries, attributes, more, .. }) = answer.results.pop() else {
            return Err(Failure::failed("a node has answered a read without entries"));
        };
        self.rest = entries.last().filter(|_| more).and_then(|last| range.after(&last.key));

        let attributes = BTreeMap::from_iter(attributes);
        for (position, entry) in (0..).zip(entries) {
            let expiry = attributes.get(&position).and_then(|known| known.expiry);
            let version = Version {
                value: entry.value,
                stamp: Some(entry.stamp),
                expires_ms: expiry.and_then(|expiry| expiry.deadline()),
                is_leased: expiry.is_some_and(|expiry| expiry.lease().is_some()),
            };
            self.page.push_back((Name::Key(entry.key), version));
        }
        Ok(())
    }
}
