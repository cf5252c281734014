//! Lists in pages. A cursor is a place in the order of keys, so it holds on every node and through a switch.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use duet_client::{KeyRange, Kind, ScanLimit, limits};
use duet_proto::{ItemPage, ItemScan, KeyPage, KeyScan, Listed, Op, Outcome};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::{
    answer::{Answer, Row, document},
    call::Call,
    problem::Problem,
    values::Text,
};

/// The entries of a page, unless the request has a `limit`.
pub(super) const ENTRIES: u32 = 1000;

/// A part of a list. It can be short or empty although more follows.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Page {
    entries: Vec<Row>,
    /// The cursor of the next page, or null at the end.
    next: Option<String>,
}

/// The number of keys. If counting takes long, it is only that of a part.
#[derive(Serialize, ToSchema)]
pub(crate) struct Count {
    count: u64,
    /// The cursor of the next part, or null at the end.
    next: Option<String>,
}

impl Page {
    fn new(entries: impl Iterator<Item = Row>, next: Option<Bytes>) -> Page {
        Page { entries: entries.collect(), next: next.map(|place| URL_SAFE_NO_PAD.encode(place)) }
    }
}

pub(crate) async fn keys(call: &Call) -> Answer {
    let (limit, cursor) = asked(call)?;
    let scan = KeyScan {
        range: call.range()?,
        reverse: call.flag("reverse")?,
        folders_after: folders(call)?,
        with_types: call.flag("typed")?,
        limit,
        ..KeyScan::default()
    };
    let rest = call
        .bytes("after")
        .filter(|key| !key.is_empty())
        .map_or(Some(scan.range.clone()), |key| scan.after_line(&key));
    if scan.reverse || scan.folders_after.is_some() || scan.with_types {
        return listed(call, &scan, from_bound(&scan, rest, cursor)).await;
    }

    // Every release has this list, and its cursor is the last key.
    let rest = rest.and_then(|rest| cursor.map_or(Some(rest.clone()), |last| rest.after(&last)));
    let Some(rest) = rest else { return document(Page::default()) };
    let namespace = call.namespace()?;
    let (found, next) = namespace.scan_page(rest, limit, None).await?;
    let rows = found
        .into_iter()
        .map(|entry| Row::plain(namespace, entry.key, (!limit.keys_only).then_some(entry.value), entry.stamp));
    document(Page::new(rows, next.map(|next| next.last)))
}

async fn listed(call: &Call, scan: &KeyScan, range: Option<KeyRange>) -> Answer {
    let KeyPage { lines, rest, .. } = key_page(call, scan, range).await?;
    let namespace = call.namespace()?;
    let row = |line| match line {
        Listed::Entry(entry) => {
            Row::plain(namespace, entry.key, (!scan.limit.keys_only).then_some(entry.value), entry.stamp)
        }
        Listed::Typed(item) if scan.limit.keys_only => Row { value: None, ..Row::item(namespace, item) },
        Listed::Typed(item) => Row::item(namespace, item),
        folder => Row { key: Text(folder.key().clone()), kind: Some("folder"), ..Row::default() },
    };
    let bound = rest.and_then(|rest| if scan.reverse { rest.end } else { Some(rest.start) });
    document(Page::new(lines.into_iter().map(row), bound))
}

pub(crate) async fn count(call: &Call) -> Answer {
    let scan = KeyScan { count_only: true, with_types: call.flag("typed")?, ..KeyScan::default() };
    let mut rest = from_bound(&scan, Some(call.range()?), asked(call)?.1);
    let until = Instant::now() + call.timeout()? / 5;
    let mut count = 0;
    loop {
        let page = key_page(call, &scan, rest).await?;
        count += page.count;
        rest = page.rest;
        if rest.is_none() || Instant::now() >= until {
            return document(Count { count, next: rest.map(|rest| URL_SAFE_NO_PAD.encode(rest.start)) });
        }
    }
}

/// Returns the rest of a range from a cursor that is its bound.
fn from_bound(scan: &KeyScan, range: Option<KeyRange>, cursor: Option<Bytes>) -> Option<KeyRange> {
    match cursor {
        Some(end) if scan.reverse => range?.before(&end),
        Some(start) => range?.starting_at(start),
        None => range,
    }
}

async fn key_page(call: &Call, scan: &KeyScan, range: Option<KeyRange>) -> Result<KeyPage, Problem> {
    let Some(range) = range else { return Ok(KeyPage::default()) };
    match call.run(Op::List(Box::new(KeyScan { range, ..*scan }))).await? {
        Outcome::Listed(page) => Ok(*page),
        _ => Err(Problem::unexpected()),
    }
}

/// Returns the length of the prefix, if the request asks for folders.
fn folders(call: &Call) -> Result<Option<u32>, Problem> {
    if !call.flag("folders")? {
        return Ok(None);
    }
    if call.bytes("from").or(call.bytes("to")).is_some() {
        return Err(Problem::invalid("the parameter folders takes a prefix and after, but neither from nor to"));
    }
    Ok(Some(call.bytes("prefix").map_or(0, |prefix| prefix.len() as u32)))
}

pub(crate) async fn elements(call: &Call) -> Answer {
    document(page_of_elements(call, call.range()?, None).await?)
}

pub(super) async fn page_of_elements(call: &Call, range: KeyRange, kind: Option<Kind>) -> Result<Page, Problem> {
    let (limit, from) = asked(call)?;
    let ItemPage { items, next } =
        items(call, ItemScan { kind, from: from.unwrap_or_default(), limit, ..ItemScan::new(range) }).await?;
    let shorten = |row: Row| match limit.keys_only {
        true => Row { key: row.key, kind: row.kind, expires_ms: row.expires_ms, ..Row::default() },
        false => row,
    };
    let namespace = call.namespace()?;
    Ok(Page::new(items.into_iter().map(|item| Row::item(namespace, item)).map(shorten), next))
}

pub(super) async fn items(call: &Call, scan: ItemScan) -> Result<ItemPage, Problem> {
    match call.run(Op::Items(Box::new(scan))).await? {
        Outcome::Items(page) => Ok(page),
        _ => Err(Problem::unexpected()),
    }
}

/// Returns the most entries of a page.
pub(super) fn limit(call: &Call, default: u32) -> Result<u32, Problem> {
    match call.parsed("limit")?.unwrap_or(default) {
        limit @ 1..=limits::SCAN_ENTRIES => Ok(limit),
        _ => Err(Problem::invalid(format!("the parameter limit must be from 1 to {}", limits::SCAN_ENTRIES))),
    }
}

/// Returns the limits of a page, and the place in its cursor.
fn asked(call: &Call) -> Result<(ScanLimit, Option<Bytes>), Problem> {
    // This refuses wrong options of the read, even if the range is empty.
    call.namespace()?;
    let place = call.bytes("cursor").map(|text| URL_SAFE_NO_PAD.decode(text)).transpose();
    let place = place.map_err(|_| Problem::invalid("the cursor must be the field next of an earlier page"))?;
    let limit =
        ScanLimit { entries: limit(call, ENTRIES)?, keys_only: call.flag("keys_only")?, ..ScanLimit::default() };
    Ok((limit, place.map(Bytes::from)))
}
