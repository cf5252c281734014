//! Lists in pages. A cursor is a place in the order of keys, so it holds on every node and through a switch.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use duet_client::{KeyRange, Kind, ScanLimit, limits};
use duet_proto::{ItemPage, ItemScan, Op, Outcome};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    answer::{Answer, Row, document},
    call::Call,
    problem::Problem,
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

impl Page {
    fn new(entries: impl Iterator<Item = Row>, next: Option<Bytes>) -> Page {
        Page { entries: entries.collect(), next: next.map(|place| URL_SAFE_NO_PAD.encode(place)) }
    }
}

pub(crate) async fn keys(call: &Call) -> Answer {
    let range = call.range()?;
    let (limit, last) = asked(call)?;
    let rest = last.filter(|last| *last >= range.start).map_or(Some(range.clone()), |last| range.after(&last));
    let Some(rest) = rest else { return document(Page::default()) };
    let (found, next) = call.namespace()?.scan_page(rest, limit, None).await?;
    let rows =
        found.into_iter().map(|entry| Row::plain(entry.key, (!limit.keys_only).then_some(entry.value), entry.stamp));
    document(Page::new(rows, next.map(|next| next.last)))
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
    Ok(Page::new(items.into_iter().map(Row::item).map(shorten), next))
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
    let place = call.bytes("cursor").map(|text| URL_SAFE_NO_PAD.decode(text)).transpose();
    let place = place.map_err(|_| Problem::invalid("the cursor must be the field next of an earlier page"))?;
    let limit =
        ScanLimit { entries: limit(call, ENTRIES)?, keys_only: call.flag("keys_only")?, ..ScanLimit::default() };
    Ok((limit, place.map(Bytes::from)))
}
