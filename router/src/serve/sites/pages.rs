//! The pages of a site's copy. The feed only names the changed keys; all values of a page come from one view of the store.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_proto::{
    DataRequest, Error, KeyRange, LocalPlace, NamespaceName, WatchPosition,
    deferred::MarkId,
    limits, planted_bug,
    portion::{PAGE_BYTES, Portion},
    sites::{Check, CopyCursor, Fetch, Page},
};
use duet_store::Feed;
use duet_typed::{
    Fault, Stored,
    copy::{self, Budget},
};
use futures::future::select_all;
use tokio::time::{Instant, timeout_at};

use super::{Moment, barrier, marks, pass};
use crate::{
    catalog::NamespaceRecord,
    cluster::{Cluster, engines},
    serve::{Serving, locate, storage, watch::has_contact},
};

/// The size of the changes in one page. Beyond that, the site compares its copy.
const CHANGED_BYTES: usize = 4 << 20;
/// The bytes that one page may read for its comparisons.
const COMPARED_BYTES: Portion = Portion::new("compared bytes", 16 << 20, 2 << 10);
/// While a check waits, the node looks this often whether it still gets all changes.
const LOOK: Duration = Duration::from_secs(3);

/// Answers a request for a page. The node that knows the site has checked its ranges.
pub(crate) async fn fetch(serving: &Serving, request: &Fetch, deadline: Instant) -> Result<Page, Error> {
    let cluster = &*serving.cluster;
    let places = Vec::from_iter(copy::places_of(&request.ranges));
    if !request.spans.iter().all(|span| places.iter().any(|places| places.includes(&span.places))) {
        return Err(Error::InvalidRequest { why: "a span lies outside of the ranges of the copy".into() });
    }

    let since = request.since.as_ref();
    let barrier = barrier_after(cluster, &request.namespace, since, deadline).await?;
    let Moment { record, meta, view, version, place, sequence, is_clean } =
        Moment::after(serving, &barrier, deadline).await?;
    // Such a member may have a site's addition without its mark, or the reverse.
    if !is_clean && !request.series.is_empty() {
        return Err(engines::changing(&request.namespace, "this member is receiving earlier writes"));
    }

    let feed = cluster.strong.feed(record.id);
    let mut known = since.and_then(|since| resume(cluster, &record, &feed, since));
    planted_bug!(
        cluster,
        SitesGoBack,
        known = known.filter(|_| since.is_some_and(|it| it.log_index <= meta.position))
    );
    let mut skips_gap = false;
    planted_bug!(cluster, SitesSkipGaps, skips_gap = since.is_some() && known.is_none());
    let cursor = cursor(cluster, &record, place, sequence.unwrap_or(LocalPlace::BOUND), meta.position);
    let id = record.id;
    let request = request.clone();
    let is_long = !request.spans.is_empty();

    let read = move || -> Result<Page, Fault> {
        let rows = Stored::new(&*view, id);
        let changes = match known.and_then(|known| named(&feed, known, &request.ranges)) {
            Some((named, _)) => copy::changes(&rows, &named, CHANGED_BYTES)?,
            None => skips_gap.then(Default::default),
        };

        let mut budget = Budget { read: COMPARED_BYTES.get(), returned: PAGE_BYTES.get() };
        let mut verdicts = Vec::new();
        for span in request.spans.iter().filter(|_| changes.is_some()) {
            if budget.is_spent() {
                break;
            }
            verdicts.push(copy::compare(&rows, span, &mut budget)?);
        }

        let mut mark = 0;
        for series in request.series {
            mark =
                mark.max(marks::read(&rows, MarkId::of_series(request.site, series), request.site)?.highest.number);
        }
        Ok(Page { cursor, version, changes, verdicts, mark })
    };
    match is_long {
        true => storage::long_read(serving, id, move |_| Ok(read()?)).await,
        false => engines::off_thread(cluster, move |_| Ok(read()?)).await,
    }
}

/// Returns a later cursor if a copy is current, and stays so for the time of the request.
pub(crate) async fn check(
    serving: &Serving,
    request: &Check,
    deadline: Instant,
) -> Result<Option<CopyCursor>, Error> {
    let cluster = &*serving.cluster;
    let Check { namespace, ranges, since, hold_ms } = request;
    let until = Instant::now() + Duration::from_millis((*hold_ms).min(limits::WATCH_HOLD_MS).into());
    let mut log_index = since.log_index;
    if *hold_ms == 0 {
        log_index = pass(serving, &barrier(namespace), deadline).await?.1.position;
    }

    let mut since = since.clone();
    loop {
        let record = locate::namespace(cluster, &barrier(namespace), deadline).await?.record;
        if !has_contact(cluster, &record) {
            return Err(Error::Unavailable {
                node: cluster.config.me,
                why: "it has no contact with a leader".into(),
            });
        }
        let feed = cluster.strong.feed(record.id);
        let found = resume(cluster, &record, &feed, &since).and_then(|known| named(&feed, known, ranges));
        let Some((_, (end, place))) = found.filter(|(named, _)| named.is_empty()) else { return Ok(None) };
        since = cursor(cluster, &record, place, end, log_index);
        if Instant::now() >= until {
            return Ok(Some(since));
        }

        let Some(mut waits) = ranges.iter().map(|range| feed.wait(end, range)).collect::<Option<Vec<_>>>() else {
            tokio::task::yield_now().await;
            continue;
        };
        let woken = select_all(waits.iter_mut().map(|wait| Box::pin(wait.woken())));
        if timeout_at(until.min(Instant::now() + LOOK), woken).await.is_ok() {
            return Ok(None);
        }
    }
}

/// Returns a read after which this member has all that a site has seen. No page may be older than an earlier one.
async fn barrier_after(
    cluster: &Cluster,
    name: &NamespaceName,
    since: Option<&CopyCursor>,
    deadline: Instant,
) -> Result<DataRequest, Error> {
    let mut barrier = barrier(name);
    planted_bug!(cluster, SitesGoBack, {
        barrier.consistency = duet_proto::Consistency::Local;
        return Ok(barrier);
    });
    let Some(since) = since else { return Ok(barrier) };
    let present = || cluster.view().namespace(name).map(|entry| (entry.record.id, entry.record.era()));
    if present() < Some((since.namespace, since.era)) {
        cluster.catalog.refresh(deadline).await?;
    }
    if let WatchPosition::Frontier(token) = &since.place
        && present() == Some((since.namespace, since.era))
    {
        barrier.tokens.push(token.clone());
    }
    Ok(barrier)
}

/// Returns the last commit of the feed that a site knows.
fn resume(cluster: &Cluster, record: &NamespaceRecord, feed: &Feed, since: &CopyCursor) -> Option<u64> {
    let config = &cluster.config;
    match since.place {
        _ if (since.namespace, since.era) != (record.id, record.era()) => None,
        WatchPosition::Revision { .. } => feed.find(&since.place),
        WatchPosition::Frontier(_) => {
            ((since.local.node, since.local.boot) == (config.me, config.start.boot)).then_some(since.local.sequence)
        }
    }
}

/// Returns the keys that the feed names after a commit, and a position up to which these are all.
fn named(feed: &Arc<Feed>, known: u64, ranges: &[KeyRange]) -> Option<(BTreeSet<Bytes>, (u64, WatchPosition))> {
    let end = feed.end()?;
    let mut named = BTreeSet::new();
    let mut room = CHANGED_BYTES;
    for range in ranges {
        let mut known = known;
        loop {
            let part = feed.read(known, range, limits::SCAN_BYTES as usize).ok()?;
            for key in part.commits.into_iter().flat_map(|commit| commit.updates).map(|update| update.key) {
                let size = key.len();
                room = room.checked_sub(if named.insert(key) { size } else { 0 })?;
            }
            known = part.next;
            if part.end {
                break;
            }
        }
    }
    Some((named, end))
}

fn cursor(
    cluster: &Cluster,
    record: &NamespaceRecord,
    place: WatchPosition,
    sequence: u64,
    log_index: u64,
) -> CopyCursor {
    let local = LocalPlace { node: cluster.config.me, boot: cluster.config.start.boot, sequence };
    CopyCursor { namespace: record.id, era: record.era(), place, local, log_index }
}
