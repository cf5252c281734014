//! The permissions for the lists of deferred writes. The node that knows the client checks them; the outbox may be on another one.

use duet_front::Route;
use duet_gate::ClientContext;
use duet_proto::{
    Action, DataRequest, Error, KeyRange, Level, NamespaceName, NodeId, Op, Query, Request, Response, Role, Who,
    audit::AuditEvent,
    deferred::{DeferredWrite, OutboxPage, OutboxRequest, Refusal, check_present},
};

use super::{Deadline, Service};

/// A client's request for the tickets of a node.
pub(super) struct OutboxCall<'a> {
    pub(super) service: Service<'a>,
    pub(super) client: &'a ClientContext,
    pub(super) name: &'a NamespaceName,
    pub(super) of: NodeId,
    pub(super) route: Route,
    pub(super) deadline: Deadline,
}

impl OutboxCall<'_> {
    /// Checks and runs the request.
    pub(super) async fn run(self, request: OutboxRequest) -> Result<OutboxPage, Error> {
        let OutboxCall { client, name, .. } = self;
        if matches!(client.requester().who, Who::Node(_)) {
            return self.ask(request).await;
        }
        let rules = client.requester().rules_cluster();
        if !rules {
            client.see(name)?;
        }
        let visible = |write: &DeferredWrite| if rules { Ok(()) } else { check_visible(client, name, write) };

        let (from, to) = match request {
            OutboxRequest::List { .. } | OutboxRequest::Owners => {
                let mut page = self.ask(request).await?;
                page.writes.retain(|write| visible(write).is_ok());
                return Ok(page);
            }
            OutboxRequest::Find(_) => {
                let page = self.ask(request).await?;
                page.writes.iter().try_for_each(visible)?;
                return Ok(page);
            }
            OutboxRequest::Dismiss(number) | OutboxRequest::DismissAsRun(number, _) => {
                let mut found = self.ask(OutboxRequest::Find(number)).await?;
                let Some(write) = found.writes.pop() else {
                    // A restore may have undone both the run and the copy of the refusal.
                    if let (OutboxRequest::DismissAsRun(_, named), Some(present)) = (request, found.summary.namespace)
                        && !self.service.node.router().has_planted(duet_router::Planted::UndoneRunsSucceed)
                    {
                        check_present(named, present)?;
                    }
                    return Ok(OutboxPage::default());
                };
                self.check_dismissible(&write)?;
                return self.dismiss(&[write], request).await;
            }
            OutboxRequest::DismissRange { from, to } => (from, to),
        };

        // One page at a time. Each series of writes that the client may dismiss needs one request.
        let mut page = self.ask(OutboxRequest::List { from, limit: u32::MAX, only_refused: true }).await?;
        let writes = std::mem::take(&mut page.writes);
        let is_chosen = |write: &DeferredWrite| write.ticket.number <= to && self.check_dismissible(write).is_ok();
        for series in writes.split(|write| !is_chosen(write)) {
            let Some((first, last)) = series.first().zip(series.last()) else { continue };
            let request = OutboxRequest::DismissRange { from: first.ticket.number, to: last.ticket.number };
            page.summary.dismissed += self.dismiss(series, request).await?.summary.dismissed;
        }
        page.next.take_if(|next| *next > to);
        Ok(page)
    }

    /// Runs the request that runs a refused write again. That also dismisses it.
    pub(super) async fn run_again(
        self,
        number: u64,
        request: &Request,
        data: &DataRequest,
    ) -> Result<Response, Error> {
        let OutboxCall { service, client, route, deadline, .. } = self;
        let run = async {
            match route == Route::Local && service.may_defer(data) {
                true => service.local().run_or_defer(client, request, deadline).await,
                false => service.run(request, route, deadline).await,
            }
        };
        if matches!(client.requester().who, Who::Node(_)) {
            return run.await;
        }

        let found = OutboxCall { route: self.route_to_list(), ..self }.ask(OutboxRequest::Find(number)).await?;
        let (named, present) = (data.options.namespace_id, found.summary.namespace);
        named.zip(present).map_or(Ok(()), |(named, present)| check_present(named, present))?;
        let gone = || Error::InvalidRequest { why: "the write has run, or was dismissed".into() };
        self.check_dismissible(found.writes.first().ok_or_else(gone)?)?;
        self.audited("run deferred again", &found.writes, run).await
    }

    /// Returns the way to the node of the tickets, or else to a member with their copies.
    fn route_to_list(&self) -> Route {
        let node = self.service.node;
        let me = node.config().node;
        let view = node.router().view();
        let members = view.namespace(self.name).map_or(&[][..], |entry| &entry.record.members);
        let is_reached = |other: &&NodeId| **other == me || node.endpoint().peers().hears(**other);
        let own = members.iter().filter(|member| **member == me);
        let first = [&self.of].into_iter().chain(own).chain(members).find(is_reached);
        first.filter(|first| **first != me).map_or(Route::Local, |other| Route::Node(*other))
    }

    /// Checks that a write is refused, and that the client may see and make it.
    fn check_dismissible(&self, write: &DeferredWrite) -> Result<(), Error> {
        let OutboxCall { client, name, .. } = *self;
        if !client.requester().rules_cluster() {
            check_visible(client, name, write)?;
            client.check(name, &write.intent.to_op())?;
        }
        write.check_refused()
    }

    async fn dismiss(&self, writes: &[DeferredWrite], request: OutboxRequest) -> Result<OutboxPage, Error> {
        let is_run = matches!(request, OutboxRequest::DismissAsRun(..));
        self.audited(if is_run { "book deferred" } else { "dismiss deferred" }, writes, self.ask(request)).await
    }

    /// Takes a series of writes off the list. The entry in the audit log comes first, so that no write vanishes without one.
    async fn audited<T>(
        &self,
        action: &str,
        writes: &[DeferredWrite],
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let detail = match writes {
            [first, .., last] => format!("{} writes, {} to {}", writes.len(), first.ticket, last.ticket),
            _ => writes.iter().map(|write| write.ticket.to_string()).collect(),
        };
        let router = self.service.node.router();
        let event = router.gate().event(self.client.requester(), Some(self.name), action);
        let event = AuditEvent { detail: Some(detail), ..event };
        router.audit(event.clone(), self.deadline.at).await?;

        let result = work.await;
        if let Err(error) = &result {
            // The client gets the error of the work in any case.
            router.audit(AuditEvent { outcome: error.code().into(), ..event }, self.deadline.at).await.ok();
        }
        result
    }

    async fn ask(&self, request: OutboxRequest) -> Result<OutboxPage, Error> {
        let OutboxCall { service, name, of, route, deadline, .. } = *self;
        // The other node may still run the last release.
        let is_plain =
            route == Route::Node(of) && service.node.router().view().cluster_level().level == Level::OLDEST_SERVED;
        let query = match is_plain {
            true => Query::Outbox(name.clone(), request),
            false => Query::Tickets(name.clone(), of, request),
        };
        match service.run(&Request::Query(query), route, deadline).await? {
            Response::Outbox(page) => Ok(page),
            Response::Tickets(page) => Ok((*page).into()),
            _ => Err(super::local::internal(service.node, "an outbox has another answer")),
        }
    }
}

/// Checks that a client has made a write, or may read its keys.
fn check_visible(client: &ClientContext, name: &NamespaceName, write: &DeferredWrite) -> Result<(), Error> {
    if write.user.is_some() && write.user.as_deref() == client.requester().user() {
        return Ok(());
    }
    // The permissions of this name may belong to another team by now.
    if write.refusal == Some(Refusal::Replaced) {
        return Err(Error::Unauthorized { needed: Role::Admin, has: Role::Client });
    }
    // The error for its keys would name one of them.
    let all = Action::Read { range: KeyRange::all(), limit: 1, keys_only: false };
    let reads = write.intent.to_op().keys().cloned().map(Action::get).collect();
    client
        .check(name, &Op::Batch { actions: reads })
        .or_else(|_| client.check(name, &Op::Batch { actions: vec![all] }))
}
