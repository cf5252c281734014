//! A site learns which of its refusals an operator has dismissed at the centre. Otherwise a second operator would run them again.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{
    Error, NodeId, Query, Request, Response, planted_bug,
    sites::{Dismissals, SiteAnswer, SiteRequest},
};
use duet_store::{Batch, StoreError};
use tokio::time::Instant;

use super::{Outbox, rows::Departure};
use crate::cluster::{Cluster, copies::SiteCopy, engines};

/// The time for an answer, and the least time between two questions.
const PATIENCE: Duration = Duration::from_secs(2);

impl Outbox {
    /// Asks the centre, if there is a link and a refusal.
    pub(super) async fn learn_dismissals(&self, cluster: &Cluster) {
        let Some(copy) = cluster.copy(&self.rows.name).filter(|copy| copy.uplink.is_up()) else { return };
        let mut asked = self.asked_for_dismissals.lock().await;
        if self.totals().refused == 0 || asked.is_some_and(|asked| asked.elapsed() < PATIENCE) {
            return;
        }
        // The caller may not wait for the answer.
        *asked = Some(Instant::now());
        if let Err(error) = self.ask_for_dismissals(cluster, &copy).await {
            tracing::debug!(namespace = %copy.name, %error, "the centre has not told its dismissals");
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
        match copy.uplink.call(Request::Query(Query::Site(asked.into())), PATIENCE).await {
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
