//! The task that keeps one copy current.

use std::{sync::Arc, time::Duration};

use duet_proto::{
    Admin, DataRequest, EpochId, Error, KeyRange, Mode, NodeId, Op, Query, Request, Requester, Response, planted_bug,
    sites::{Fetch, Page, Series, SiteAnswer, SiteRequest},
};
use duet_store::Batch;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Following,
    compare::Comparison,
    rows,
    stage::{self, Stage},
};
use crate::{
    cluster::{
        LATER, PLAN_TIMEOUT, SOON, administration,
        copies::{Held, SiteCopy},
    },
    serve::outbox,
};

/// The time for a page. It may have megabytes, and the link may be narrow.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The longest pause after a failure.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Follows the centre until the site has lost the namespace.
pub(super) async fn run(site: &Following, copy: Arc<SiteCopy>) {
    let mut follower = Follower { site, copy: &copy, has_read_log: false };
    let mut pause = SOON;
    loop {
        match Box::pin(follower.step()).await {
            Ok(Step::Dropped) => return,
            Ok(Step::Settled) => {
                pause = SOON;
                copy.known().is_settled = true;
                site.has_settled.notify_one();
                copy.wanted.notified().await;
            }
            Ok(Step::Unfinished) => drop(timeout(LATER, copy.wanted.notified()).await),
            Err(error) => {
                match error {
                    Error::Corrupt { .. } | Error::Internal { .. } => {
                        tracing::error!(namespace = %copy.name, %error, "cannot update the copy");
                    }
                    _ => tracing::debug!(namespace = %copy.name, %error, "the copy must wait"),
                }
                copy.known().is_settled = false;
                sleep(pause).await;
                pause = if copy.uplink.is_up() { LONGEST_PAUSE.min(2 * pause) } else { SOON };
            }
        }
    }
}

enum Step {
    Settled,
    Unfinished,
    Dropped,
}

struct Follower<'a> {
    site: &'a Following,
    copy: &'a SiteCopy,
    has_read_log: bool,
}

impl Follower<'_> {
    async fn step(&mut self) -> Result<Step, Error> {
        let Follower { site, copy, .. } = *self;
        let cluster = &*site.serving.cluster;
        let granted = copy.known().granted.clone();
        let local = cluster.view().namespace(&copy.name).map(|entry| entry.record.clone());
        let id = local.map(|record| EpochId { namespace: record.id, epoch: record.epoch });
        if let Some(id) = id {
            if !self.has_read_log {
                self.read_log(id).await?;
                self.has_read_log = true;
            }
            Stage::resume(cluster, copy, id).await?;
        }

        match (granted, id) {
            (Some(granted), Some(id)) => self.catch_up(id, granted.read).await.map(|()| Step::Settled),
            (Some(_), None) => {
                let name = copy.name.clone();
                let create = Admin::CreateNamespace {
                    name,
                    mode: Mode::Strong,
                    replicas: None,
                    members: Vec::new(),
                    copies: 1,
                };
                self.administer(&create).await?;
                copy.wanted.notify_one();
                Ok(Step::Unfinished)
            }
            (None, Some(id)) => self.give_up(id).await.map(|()| Step::Unfinished),
            (None, None) => {
                cluster.copies.remove(&copy.name);
                let mut saved = site.saved.lock();
                saved.copies.remove(&copy.name);
                let mut batch = Batch::new();
                rows::save(&mut batch, &saved);
                cluster.committer.submit_with(batch, drop);
                Ok(Step::Dropped)
            }
        }
    }

    /// Serves the last state in the local log. After a crash, the store gets that state only when the log is applied again.
    async fn read_log(&self, id: EpochId) -> Result<(), Error> {
        let Follower { site, copy, .. } = *self;
        let cluster = &*site.serving.cluster;
        planted_bug!(cluster, SitesForgetTheirLog, return Ok(()));
        let read = DataRequest::new(copy.name.clone(), Op::Batch { actions: Vec::new() });
        cluster.strong.call(id.namespace, id.epoch, read, Instant::now() + PLAN_TIMEOUT).await?;
        stage::show_stored(&**cluster.strong.store(), copy, id.namespace)
            .map_err(|error| error.at(cluster.config.me))?;
        outbox::check_history(&site.serving, &copy.name);
        Ok(())
    }

    /// Installs the present state of some keys.
    async fn catch_up(&self, id: EpochId, ranges: Vec<KeyRange>) -> Result<(), Error> {
        let Follower { site, copy, .. } = *self;
        let cluster = &*site.serving.cluster;
        let fault = |error: duet_store::StoreError| error.at(cluster.config.me);
        let before = copy.known().held.clone();
        let mut since = before.as_ref().map(|held| held.cursor.clone());
        let mut stage = Stage::new(cluster, copy, id).map_err(fault)?;
        let mut comparison = Comparison::default();
        if before.as_ref().is_none_or(|held| held.ranges != ranges) {
            stage.keep_only(&ranges).map_err(fault)?;
            comparison = Comparison::of(&ranges);
        }

        loop {
            copy.uplink.up().await;
            let spans = if since.is_some() { comparison.ask(cluster, id).await? } else { Vec::new() };
            let request = copy.begin_request();
            let began = Instant::now();
            let (last, series) = outbox::open_series(&site.serving, &copy.name).map_err(fault)?;
            let fetch = Fetch {
                namespace: copy.name.clone(),
                ranges: ranges.clone(),
                since: since.clone(),
                spans,
                site: NodeId(0),
                series,
            };
            let Page { cursor, version, changes, verdicts, mark } = match self.fetch(fetch).await {
                Ok(page) => page,
                // A long comparison need not begin again.
                Err(error) if !copy.uplink.is_up() => {
                    tracing::debug!(namespace = %copy.name, %error, "the link has failed");
                    comparison.note(Vec::new(), &mut stage).map_err(fault)?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let known = since.replace(cursor.clone());

            let Some(changes) = changes else {
                if let Some(known) = known {
                    let [node, earlier_node] = [cursor.local.node, known.local.node];
                    tracing::info!(
                        namespace = %copy.name, %node, %earlier_node,
                        "the centre lacks the changes, so the site compares its copy"
                    );
                }
                stage = Stage::new(cluster, copy, id).map_err(fault)?;
                stage.keep_only(&ranges).map_err(fault)?;
                comparison = Comparison::of(&ranges);
                continue;
            };
            comparison.note(verdicts, &mut stage).map_err(fault)?;
            stage.add_changes(changes).map_err(fault)?;

            let is_replaced = before.as_ref().is_some_and(|held| held.cursor.namespace != cursor.namespace);
            // The series may have got further writes since the request.
            let mut replaced_up_to = Series::of(last).end() - 1;
            planted_bug!(cluster, SeriesSpanRestores, replaced_up_to = last);
            let held = Held {
                cursor,
                ranges: ranges.clone(),
                mark: before.as_ref().map_or(mark, |held| held.mark.max(mark)),
                replaced_up_to: if is_replaced {
                    replaced_up_to
                } else {
                    before.as_ref().map_or(0, |held| held.replaced_up_to)
                },
            };
            if !comparison.is_complete() {
                planted_bug!(cluster, SitesShowPages, {
                    let page = std::mem::replace(&mut stage, Stage::new(cluster, copy, id).map_err(fault)?);
                    page.install(held, version).await?;
                });
                continue;
            }

            stage.install(held, version).await?;
            copy.known().confirmed = Some(began);
            copy.note_installed(request);
            outbox::check_history(&site.serving, &copy.name);
            return Ok(());
        }
    }

    async fn fetch(&self, fetch: Fetch) -> Result<Page, Error> {
        let request = Request::Query(Query::Site(SiteRequest::Fetch(fetch).into()));
        match self.copy.uplink.call(request, TIMEOUT).await {
            Ok(Response::Site(answer)) => match *answer {
                SiteAnswer::Fetched(page) => Ok(page),
                _ => Err(self.copy.without_link()),
            },
            Ok(Response::Error(error)) => Err(error),
            _ => Err(self.copy.without_link()),
        }
    }

    /// Drops the data at once. The namespace stays until the centre has told the fates of its waiting writes.
    async fn give_up(&self, id: EpochId) -> Result<(), Error> {
        let Follower { site, copy, .. } = *self;
        let cluster = &*site.serving.cluster;
        let held = copy.known().held.clone();
        if site.serving.deferred_writes(&copy.name) == 0 || held.is_none() {
            self.administer(&Admin::DeleteNamespace { name: copy.name.clone() }).await?;
            copy.known().held = None;
        } else if let Some(held) = held.filter(|held| !held.ranges.is_empty()) {
            let fault = |error: duet_store::StoreError| error.at(cluster.config.me);
            let mut stage = Stage::new(cluster, copy, id).map_err(fault)?;
            stage.keep_only(&[]).map_err(fault)?;
            stage.install(Held { ranges: Vec::new(), ..Held::clone(&held) }, Default::default()).await?;
        }
        Ok(())
    }

    async fn administer(&self, admin: &Admin) -> Result<(), Error> {
        let cluster = &*self.site.serving.cluster;
        let deadline = Instant::now() + PLAN_TIMEOUT;
        let goal =
            administration::change(cluster, &Requester::node(cluster.config.me), admin, None, deadline).await?;
        administration::await_goal(cluster, goal, deadline).await.map(drop)
    }
}
