//! The one request that the centre holds for a site. Its answer names the copies that are behind.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duet_proto::{
    Error, Query, Request, Response,
    sites::{CopyCursor, Grants, Heard, Listen, SiteAnswer, SiteReport, SiteRequest},
};
use duet_store::{Batch, StoreError};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{Following, rows};
use crate::{
    cluster::copies::{Held, SiteCopy},
    serve::outbox,
};

/// The time for which the centre holds a request.
const HOLD: Duration = Duration::from_secs(55);
/// The time for its answer afterwards.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The least time between two requests. If each of 500 sites changes a shared key, all others would hear of each change.
const PAUSE: Duration = Duration::from_secs(1);
/// The least time after which a site asks again only to tell its backlog.
const REPORT_PAUSE: Duration = Duration::from_secs(2);

/// Listens until the store fails.
pub(super) async fn run(site: &Following) -> Error {
    let cluster = &*site.serving.cluster;
    // The first answer on a connection brings the time, and tells the centre of the site's backlog.
    let mut hold = Duration::ZERO;
    loop {
        if !site.uplink.is_up() {
            hold = Duration::ZERO;
            site.uplink.up().await;
        }
        let began = Instant::now();
        let settled = settled(site);
        let told = report(site);
        let listen = Listen {
            report: told.clone(),
            grants: site.saved.lock().grants.digest(),
            cursors: settled.iter().map(|(copy, held)| (copy.name.clone(), held.cursor.clone())).collect(),
            hold_ms: hold.as_millis() as u32,
            ..Listen::default()
        };
        let request = Request::Query(Query::Site(SiteRequest::Listen(listen).into()));

        let answer = tokio::select! {
            biased;
            answer = site.uplink.call(request, TIMEOUT) => Some(answer),
            () = another_settles(site, &settled) => None,
            () = report_changes(site, &told) => None,
        };
        hold = HOLD;
        match answer {
            Some(Ok(Response::Site(ref answer))) if let SiteAnswer::Heard(heard) = &**answer => {
                if let Err(error) = note(site, &settled, began, heard).await {
                    return error.at(cluster.config.me);
                }
            }
            Some(answer) => {
                tracing::debug!(?answer, "the centre has not told its news");
                hold = Duration::ZERO;
            }
            None => {}
        }

        // A copy that catches up within the pause needs no request of its own.
        let all_settle = async {
            while !cluster.copies.all().iter().all(|copy| copy.known().is_settled) {
                site.has_settled.notified().await;
            }
        };
        let _ = timeout_at(Instant::now() + PAUSE, all_settle).await;
        sleep_until(began + PAUSE).await;
    }
}

/// Returns the copies that miss no known change.
fn settled(site: &Following) -> Vec<(Arc<SiteCopy>, Arc<Held>)> {
    let with_state = |copy: Arc<SiteCopy>| {
        let known = copy.known();
        let held = known.held.clone().filter(|_| known.is_settled)?;
        drop(known);
        Some((copy, held))
    };
    site.serving.cluster.copies.all().into_iter().filter_map(with_state).collect()
}

async fn another_settles(site: &Following, asked: &[(Arc<SiteCopy>, Arc<Held>)]) {
    while settled(site).iter().all(|(copy, _)| asked.iter().any(|(known, _)| Arc::ptr_eq(known, copy))) {
        site.has_settled.notified().await;
    }
}

async fn report_changes(site: &Following, told: &SiteReport) {
    loop {
        sleep(REPORT_PAUSE).await;
        if report(site) != *told {
            return;
        }
    }
}

fn report(site: &Following) -> SiteReport {
    let outboxes = outbox::statuses(&site.serving);
    SiteReport {
        version: site.serving.cluster.config.build.version.chars().take(64).collect(),
        waiting: outboxes.iter().map(|outbox| outbox.waiting).sum(),
        refused: outboxes.iter().map(|outbox| outbox.refused).sum(),
        oldest_ms: outboxes.iter().filter_map(|outbox| outbox.oldest_ms).min(),
        start: site.serving.cluster.config.process.word,
        ..SiteReport::default()
    }
}

async fn note(
    site: &Following,
    asked: &[(Arc<SiteCopy>, Arc<Held>)],
    began: Instant,
    heard: &Heard,
) -> Result<(), StoreError> {
    if let Some(now_ms) = heard.now_ms {
        site.serving.cluster.clock.follow_centre(now_ms);
    }
    let confirmed = Instant::now().min(began + Duration::from_millis(heard.held_ms).min(HOLD));
    for ((copy, held), cursor) in asked.iter().zip(&heard.cursors) {
        note_cursor(copy, held, cursor.as_ref(), confirmed);
    }
    match &heard.grants {
        Some(grants) => adopt(site, grants.clone()).await,
        None if site.taken.lock().is_empty() => Ok(()),
        // The namespace that was in the way may have been deleted.
        None => {
            let grants = site.saved.lock().grants.clone();
            adopt(site, grants).await
        }
    }
}

fn note_cursor(copy: &SiteCopy, asked: &Arc<Held>, cursor: Option<&CopyCursor>, confirmed: Instant) {
    let mut known = copy.known();
    match cursor {
        // A write of the site has brought a later page meanwhile.
        _ if !known.held.as_ref().is_some_and(|held| Arc::ptr_eq(held, asked)) => {}
        Some(cursor) => {
            known.held = Some(Held { cursor: cursor.clone(), ..Held::clone(asked) }.into());
            known.confirmed = known.confirmed.max(Some(confirmed));
            known.position = known.position.max((cursor.era.epoch, cursor.log_index));
        }
        None => {
            known.is_settled = false;
            copy.wanted.notify_one();
        }
    }
}

/// Stores the grants, and hands them to the copies.
async fn adopt(site: &Following, grants: Grants) -> Result<(), StoreError> {
    let cluster = &*site.serving.cluster;
    let view = cluster.view();
    let is_own = |name: &_| view.namespace(name).is_some() && cluster.copies.get(name).is_none();
    let (taken, mut copies): (BTreeSet<_>, BTreeSet<_>) =
        grants.namespaces.iter().map(|(name, _)| name.clone()).partition(is_own);
    *site.taken.lock() = taken;
    copies.extend(cluster.copies.all().iter().map(|copy| copy.name.clone()));

    // A site that reaches the centre through other addresses would look for these ones in its own network.
    let is_direct = grants.nodes.iter().any(|address| site.uplink.dials(address));
    let nodes = if is_direct { grants.nodes.clone() } else { site.saved.lock().nodes.clone() };
    site.uplink.learn(&nodes);

    let saved = rows::Saved { grants, copies, nodes };
    let mut batch = Batch::new();
    rows::save(&mut batch, &saved);
    cluster.committer.submit(batch).await?;

    for name in &saved.copies {
        let granted = saved.grants.namespaces.iter().find(|(of, _)| of == name).map(|(_, keys)| keys.clone());
        let copy = cluster.copies.get(name).unwrap_or_else(|| {
            let copy = cluster.copies.add(name, site.uplink.clone(), cluster.config.me);
            site.new.lock().push(copy.clone());
            site.has_new.notify_one();
            copy
        });
        let mut known = copy.known();
        if std::mem::replace(&mut known.granted, granted) != known.granted {
            known.is_settled = false;
            copy.wanted.notify_one();
        }
    }
    cluster.clock.set_steps(saved.grants.steps.clone());
    *site.saved.lock() = saved;
    Ok(())
}
