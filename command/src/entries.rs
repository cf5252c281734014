//! Keys and values of a namespace, as commands select and print them.

use std::ffi::OsString;

use bytes::Bytes;
use duet_client::{Client, Items, Namespace, Scan};
use duet_proto::{Element, Item, KeyRange, Kind, Listed, NamespaceName, Stamp};
use duet_report::text::{Text, escape};
use serde::Serialize;

use crate::{args::Range, connection::open, failure::Failure};

/// A key in a JSON document, with its value and version if they are known. An element of a typed value has no `value`, so
/// a reader that does not know it cannot take it for a plain one.
#[derive(Debug, Default, Serialize)]
pub struct Row {
    /// The key.
    pub key: Text,
    /// A plain value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// The kind of a typed value.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<Kind>,
    /// The value of a counter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counter: Option<Text>,
    /// A member of a set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<Text>,
    /// A field of a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<Text>,
    /// The value of that field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field_value: Option<Text>,
    /// The stamp, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The expiry, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// In an export: whether a node may have given that expiry without the time of the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_expire_early: bool,
}

impl Row {
    /// Returns the row of a plain value.
    pub fn new(key: Bytes, value: Option<Bytes>, stamp: Option<Stamp>) -> Row {
        Row { key: Text(key), value: value.map(Text), version: stamp.map(|s| s.to_string()), ..Row::default() }
    }

    /// Returns the row of an element.
    pub fn element(Element { key, kind, name }: Element, value: Option<Bytes>, stamp: Option<Stamp>) -> Row {
        let row = Row { kind: Some(kind), ..Row::new(key, None, stamp) };
        let name = Some(Text(name));
        let value = value.map(Text);
        match kind {
            Kind::Counter => Row { counter: value, ..row },
            Kind::Set => Row { member: name, ..row },
            _ => Row { field: name, field_value: value, ..row },
        }
    }

    /// Returns the row of an element of a typed value.
    pub fn item(Item { element, value, stamp, deadline_ms, .. }: Item) -> Row {
        Row { expires_ms: deadline_ms, ..Row::element(element, Some(value), Some(stamp)) }
    }

    /// Returns the row for a line of a list. Sets and maps have no elements in it.
    pub fn listed(line: Listed, with_value: bool) -> Row {
        match line {
            Listed::Entry(entry) => Row::new(entry.key, with_value.then_some(entry.value), Some(entry.stamp)),
            Listed::Typed(item) if with_value && item.element.kind == Kind::Counter => Row::item(item),
            Listed::Typed(Item { element, .. }) => {
                Row { kind: Some(element.kind), ..Row::new(element.key, None, None) }
            }
            other => Row::new(other.key().clone(), None, None),
        }
    }

    /// Returns the member or the field, and the value, as far as the row has them.
    pub fn cells(&self) -> impl Iterator<Item = String> {
        let cells = [&self.member, &self.field, &self.value, &self.counter, &self.field_value];
        cells.into_iter().flatten().map(|cell| escape(&cell.0))
    }
}

/// The keys of a range in order, whether their values are plain or typed.
pub struct Listing {
    /// The scan of the plain values.
    pub plain: Scan,
    typed: Items,
    /// The next row of each.
    next: [Option<Row>; 2],
    keys_only: bool,
}

impl Listing {
    /// Begins to list. Sets and maps are listed without their elements.
    pub fn new(namespace: &Namespace, range: KeyRange, page: u32, keys_only: bool) -> Listing {
        let plain = namespace.scan(range.clone()).page(page);
        let typed = namespace.items(range).page(page).first_of_each();
        Listing { plain: if keys_only { plain.keys_only() } else { plain }, typed, next: [None, None], keys_only }
    }

    /// Returns the next row, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Row>, Failure> {
        let [plain, typed] = &mut self.next;
        let values = !self.keys_only;
        if plain.is_none() {
            let entry = self.plain.next().await.transpose()?;
            *plain = entry.map(|entry| Row::listed(Listed::Entry(entry), values));
        }
        if typed.is_none() {
            *typed = self.typed.next().await.transpose()?.map(|item| Row::listed(Listed::Typed(item), values));
        }
        let rows = [plain, typed].into_iter().filter(|row| row.is_some());
        Ok(rows.min_by_key(|row| row.as_ref().map(|row| row.key.0.clone())).and_then(Option::take))
    }
}

impl Range {
    /// The range in bytes.
    pub fn resolve(&self) -> Result<KeyRange, Failure> {
        if let Some(prefix) = &self.prefix {
            return Ok(KeyRange::prefix(self.escapes.bytes(prefix)?));
        }
        let bytes = |text: &Option<OsString>| text.as_ref().map(|t| self.escapes.bytes(t)).transpose();
        Ok(KeyRange { start: bytes(&self.from)?.unwrap_or_default(), end: bytes(&self.to)? })
    }
}

/// Returns the first key of a namespace, or `None` if the namespace is empty.
pub async fn first_key(client: &Client, name: &NamespaceName) -> Result<Option<Bytes>, Failure> {
    Ok(Listing::new(&open(client, name, true)?, KeyRange::all(), 1, true).next().await?.map(|row| row.key.0))
}

/// Says that a namespace changed its mode while its keys were listed.
pub fn crossing(namespace: &NamespaceName, crossed: &duet_client::Crossed) -> String {
    let key = escape(&crossed.last);
    let epoch = crossed.epoch;
    let mode = crossed.mode;
    format!("{namespace} was switched during the scan: the keys after {key} are from epoch {epoch} ({mode})")
}
