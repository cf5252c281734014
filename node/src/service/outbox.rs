//! The permissions for the lists of deferred writes. The node that knows the client checks them; the outbox may be on another one.

use duet_front::Route;
use duet_gate::ClientContext;
use duet_proto::{
    Action, Error, KeyRange, Level, NamespaceName, NodeId, Op, Query, Request, Response, Role, Who,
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
        let dismissible = |write: &DeferredWrite| {
            visible(write).and_then(|()| if rules { Ok(()) } else { client.check(name, &write.intent.to_op()) })
        };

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
                dismissible(&write)?;
                write.check_refused()?;
                return self.dismiss(&[write], request).await;
            }
            OutboxRequest::DismissRange { from, to } => (from, to),
        };

        // One page at a time. Each series of writes that the client may dismiss needs one request.
        let mut page = self.ask(OutboxRequest::List { from, limit: u32::MAX, only_refused: true }).await?;
        let writes = std::mem::take(&mut page.writes);
        let is_chosen = |write: &DeferredWrite| write.ticket.number <= to && dismissible(write).is_ok();
        for series in writes.split(|write| !is_chosen(write)) {
            let Some((first, last)) = series.first().zip(series.last()) else { continue };
            let request = OutboxRequest::DismissRange { from: first.ticket.number, to: last.ticket.number };
            page.summary.dismissed += self.dismiss(series, request).await?.summary.dismissed;
        }
        page.next.take_if(|next| *next > to);
        Ok(page)
    }

    /// Dismisses a series of writes. The entry in the audit log comes first, so that no write vanishes without one.
    async fn dismiss(&self, writes: &[DeferredWrite], request: OutboxRequest) -> Result<OutboxPage, Error> {
        let action =
            if let OutboxRequest::DismissAsRun(..) = request { "run deferred again" } else { "dismiss deferred" };
        let detail = match writes {
            [first, .., last] => format!("{} writes, {} to {}", writes.len(), first.ticket, last.ticket),
            _ => writes.iter().map(|write| write.ticket.to_string()).collect(),
        };
        let router = self.service.node.router();
        let event = router.gate().event(self.client.requester(), Some(self.name), action);
        let event = AuditEvent { detail: Some(detail), ..event };
        router.audit(event.clone(), self.deadline.at).await?;

        let dismissed = self.ask(request).await;
        if let Err(error) = &dismissed {
            // The client gets the error of the dismissal in any case.
            router.audit(AuditEvent { outcome: error.code().into(), ..event }, self.deadline.at).await.ok();
        }
        dismissed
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
