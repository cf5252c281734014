//! The one request that a node holds for each of its sites.

use std::{sync::Arc, time::Duration};

use duet_proto::{
    Error, NamespaceName, Query, Request, Response, limits,
    sites::{Check, CopyCursor, Grants, Heard, Listen, SiteAnswer, SiteRequest},
};
use duet_router::{NamespaceState, View};
use futures::{
    StreamExt,
    future::{join_all, pending},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, sleep_until};

use super::{Deadline, SiteCall};

/// The time for which a member holds one check. Its cursor must move on before a busy feed has lost it.
const CHECK_HOLD: Duration = Duration::from_secs(10);

impl SiteCall<'_> {
    /// Answers when a copy or the grants of the site are outdated, or at the end of the hold.
    pub(super) async fn listen(self, listen: &Listen) -> Result<Response, Error> {
        listen.validate()?;
        let node = self.service.node;
        let began = Instant::now();
        let until = began + Duration::from_millis(listen.hold_ms.min(limits::WATCH_HOLD_MS).into());
        let mut replaced = node.contacts().begin(self.site, listen.report.clone(), node.clock().date_ms());

        let view = node.router().view();
        let grants = self.grants(&view);
        let check = |(namespace, since): &(NamespaceName, CopyCursor)| {
            let (_, keys) = grants.namespaces.iter().find(|(name, _)| name == namespace)?;
            Some(Check { namespace: namespace.clone(), ranges: keys.read.clone(), since: since.clone(), hold_ms: 0 })
        };
        let mut checks = Vec::from_iter(listen.cursors.iter().map(check));

        if grants.digest() == listen.grants && until > began {
            let mut changes =
                FuturesUnordered::from_iter(checks.iter_mut().map(|check| self.until_change(check, until)));
            tokio::select! {
                biased;
                _ = &mut replaced => return Err(Error::TimedOut { after_ms: 0, why: "the site has asked again".into() }),
                Some(()) = changes.next() => {}
                () = self.until_other_grants(view, listen.grants, until) => {}
                () = sleep_until(until) => {}
            }
        }

        // A member that has waited may have lost its leader a moment ago. These checks confirm its replica.
        let held_ms = began.elapsed().as_millis() as u64;
        let cursors = join_all(checks.iter().map(async |check| self.check(check.clone()?).await)).await;
        let grants = self.new_grants(listen.grants).await;
        node.contacts().end(self.site, listen.report.start);
        let heard = Heard { grants, cursors, held_ms, now_ms: node.clock().confirmed_ms(), ..Heard::default() };
        Ok(Response::Site(SiteAnswer::Heard(heard).into()))
    }

    /// Moves a cursor on, and removes it when its copy is outdated.
    async fn until_change(self, check: &mut Option<Check>, until: Instant) {
        while let Some(asked) = check {
            let hold_ms = CHECK_HOLD.min(until.saturating_duration_since(Instant::now())).as_millis() as u32;
            if hold_ms == 0 {
                return pending().await;
            }
            match self.check(Check { hold_ms, ..asked.clone() }).await {
                Some(later) => asked.since = later,
                None => *check = None,
            }
        }
    }

    /// Returns a later cursor if a member says that a copy is current. After a failure, the site finds out for itself.
    async fn check(self, check: Check) -> Option<CopyCursor> {
        let call = SiteCall { deadline: Deadline::after(self.deadline.timeout / 2), ..self };
        let name = check.namespace.clone();
        let since = check.since.clone();
        let request = Request::Query(Query::Site(SiteRequest::Check(check).into()));
        let Ok(Response::Site(answer)) = call.at_member(&name, Some(&since), &request).await else { return None };
        if let SiteAnswer::Checked(cursor) = *answer { cursor } else { None }
    }

    async fn until_other_grants(self, mut view: Arc<View>, known: u64, until: Instant) {
        let router = self.service.node.router();
        while Instant::now() < until && self.grants(&view).digest() == known {
            router.await_view(until, |later| !std::ptr::eq(later, &*view)).await;
            view = router.view();
        }
    }

    /// Returns the grants if the site has others. A node whose catalog is behind would make the site drop its copies.
    async fn new_grants(self, known: u64) -> Option<Grants> {
        let router = self.service.node.router();
        let other = || Some(self.grants(&router.view())).filter(|grants| grants.digest() != known);
        other()?;
        router.refresh_view(Instant::now() + self.deadline.timeout / 4).await.ok()?;
        other().filter(|_| !self.is_removed())
    }

    fn grants(self, view: &View) -> Grants {
        let names = view.namespaces.iter().filter(|(name, entry)| {
            !name.is_system() && !matches!(entry.record.state, NamespaceState::Deleting { .. })
        });
        let granted = names.map(|(name, _)| (name.clone(), self.client.granted_keys(name)));
        let started = view.node_infos().into_iter().filter(|node| node.boot.0 > 0);
        Grants {
            namespaces: granted.filter(|(_, keys)| !keys.read.is_empty()).take(limits::SITE_NAMESPACES).collect(),
            steps: view.clock_steps(),
            nodes: started.map(|node| node.address).collect(),
        }
    }
}
