//! A site learns which of its refusals an operator has dismissed at the centre, or has run again.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{
    Error, NodeId, Query, Request, Response, planted_bug,
    sites::{Dismissals, SiteAnswer, SiteRequest},
};
use duet_store::{Batch, StoreError};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{
    Outbox,
    replay::{SITE_MARGIN, TIMEOUT},
    rows::Departure,
};
use crate::cluster::{Cluster, copies::SiteCopy, engines};

/// The time for which an answer counts as current, and the longest time between two questions.
const CURRENT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(60);

/// The questions for dismissals. One task asks them, so a client that gives up ends none.
#[derive(Default)]
pub(super) struct Questions {
    wanted: Notify,
    /// The end of the last one.
    ended: watch::Sender<Option<Instant>>,
}

impl Outbox {
    /// At a site, asks the centre regularly, and whenever a client needs it.
    pub(super) async fn follow_dismissals(&self, cluster: &Cluster) {
        while cluster.config.uplink.is_some() {
            let _ = timeout(INTERVAL, self.questions.wanted.notified()).await;
            if let Some(copy) = cluster.copy(&self.rows.name)
                && let Err(error) = self.ask_for_dismissals(cluster, &copy).await
            {
                tracing::debug!(namespace = %copy.name, %error, "the centre has not told its dismissals");
            }
            self.questions.ended.send_replace(Some(Instant::now()));
        }
    }

    /// At a site with a link and a refusal, waits until the list lacks what the centre has dismissed.
    pub(super) async fn await_dismissals(&self, cluster: &Cluster) {
        let mut ended = self.questions.ended.subscribe();
        let is_linked = cluster.copy(&self.rows.name).is_some_and(|copy| copy.uplink.is_up());
        if is_linked && self.totals().refused > 0 && ended.borrow().is_none_or(|at| at.elapsed() >= CURRENT) {
            self.questions.wanted.notify_waiters();
            let _ = ended.changed().await;
        }
    }

    pub(super) async fn ask_for_dismissals(&self, cluster: &Cluster, copy: &SiteCopy) -> Result<(), Error> {
        if self.totals().refused == 0 {
            return Ok(());
        }
        let fault = |error: StoreError| error.at(cluster.config.me);
        let first = self.rows.entries(&**cluster.strong.store(), 0).and_then(|mut all| all.next().transpose());
        let Some(first) = first.map_err(fault)? else { return Ok(()) };
        let history = copy.history();
        let dismissed = dismissed(copy, first.number).await?;

        let _turn = self.turn.lock().await;
        // The next history may lack these dismissals, and its review may be over.
        if copy.history() != history {
            return Err(engines::changing(&copy.name, "its history has just changed"));
        }
        self.delete_refused(cluster, dismissed).map_err(fault)
    }

    /// Lists the writes that a client has run again, if the centre lacks their dismissals. Should it have such a run, the ids
    /// of its additions make the next one harmless.
    pub(super) async fn undo_lost_dismissals(&self, cluster: &Cluster, copy: &SiteCopy) -> Result<(), Error> {
        let fault = |error: StoreError| error.at(cluster.config.me);
        let store = &**cluster.strong.store();
        let first = self.rows.run_again(store, 0).and_then(|mut all| all.next().transpose());
        let Some(first) = first.map_err(fault)? else { return Ok(()) };
        planted_bug!(cluster, SitesForgetWritesRunAgain, return Ok(()));
        let dismissed = dismissed(copy, first.number).await?;

        let _turn = self.turn.lock().await;
        let mut batch = Batch::new();
        let mut totals = self.totals();
        for entry in self.rows.run_again(store, first.number).map_err(fault)? {
            let entry = entry.map_err(fault)?;
            if !dismissed.contains_key(&entry.number) {
                self.rows.undo_run_again(&mut batch, &entry, &mut totals);
            }
        }
        self.write(cluster, batch, totals).map_err(fault)
    }

    fn delete_refused(&self, cluster: &Cluster, dismissed: BTreeMap<u64, bool>) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        let mut totals = self.totals();
        for (number, has_run) in dismissed {
            if let Some(entry) = self.rows.entry(&**cluster.strong.store(), number)?.filter(|it| it.refusal.is_some())
            {
                let departure = Departure::new(&entry.intent, entry.deferred_ms, entry.namespace, has_run);
                let kept_ms = has_run.then(|| cluster.clock.latest_ms());
                self.rows.dismiss(&mut batch, &entry, &departure, kept_ms, &mut totals);
            }
        }
        if batch.is_empty() { Ok(()) } else { self.write(cluster, batch, totals) }
    }
}

/// Returns the dismissals from a number on, each with whether its write was run again.
async fn dismissed(copy: &SiteCopy, from: u64) -> Result<BTreeMap<u64, bool>, Error> {
    let mut all = BTreeMap::new();
    let mut next = Some(from);
    while let Some(from) = next {
        let asked = SiteRequest::Dismissals(Dismissals { namespace: copy.name.clone(), site: NodeId(0), from });
        match copy.uplink.call(Request::Query(Query::Site(asked.into())), TIMEOUT + SITE_MARGIN).await {
            Ok(Response::Site(ref answer)) if let SiteAnswer::Dismissed(dismissed) = &**answer => {
                next = dismissed.last().and_then(|(last, _)| last.checked_add(1));
                all.extend(dismissed.iter().copied());
            }
            Ok(Response::Error(error)) => return Err(error),
            _ => return Err(copy.without_link()),
        }
    }
    Ok(all)
}
