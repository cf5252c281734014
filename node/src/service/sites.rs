//! The requests of a site at its centre. The node that it has dialled checks them, and passes them to a member.
//!
//! A site may be stolen. It gets nothing but its own keys: no topology, no report, and no administration.

mod listen;
mod replay;
mod turns;

use duet_front::Route;
use duet_gate::{Charge, ClientContext, Permit};
use duet_proto::{
    DataRequest, Error, KeyRange, Mode, NamespaceName, NodeId, Op, Query, Request, Response, Role, ScanLimit,
    deferred::Defer,
    sites::{self, CopyCursor, Dismissals, Fetch, SiteRequest},
};
use futures::future::BoxFuture;

pub(crate) use self::turns::Turns;
use super::{Deadline, Service, key_owner};

/// One request of a site.
#[derive(Clone, Copy)]
pub(super) struct SiteCall<'a> {
    pub(super) service: Service<'a>,
    pub(super) client: &'a ClientContext,
    pub(super) site: &'a str,
    pub(super) deadline: Deadline,
}

impl SiteCall<'_> {
    /// Checks and runs the request.
    pub(super) async fn run(self, request: &Request) -> Result<Response, Error> {
        let refused = Err(Error::Unauthorized { needed: Role::Client, has: Role::Site });
        match request {
            Request::Query(Query::Site(request)) => match &**request {
                SiteRequest::Listen(listen) => self.listen(listen).await,
                SiteRequest::Fetch(fetch) => self.fetch(fetch).await,
                SiteRequest::Dismissals(asked) => self.dismissals(asked).await,
                SiteRequest::Check(_) => refused,
            },
            Request::Data(data) => match &data.op {
                Op::Replay(replay) => self.replay(data, replay).await,
                Op::Watch(_) | Op::WatchAll(_) | Op::Compact { .. } => refused,
                op if duet_gate::names_lease(op) => refused,
                _ => self.relay(data).await,
            },
            _ => refused,
        }
    }

    async fn fetch(self, fetch: &Fetch) -> Result<Response, Error> {
        let name = &fetch.namespace;
        let scan = |range: &KeyRange| Op::Scan { range: range.clone(), limit: ScanLimit::default(), cursor: None };
        let is_sorted = fetch.ranges.is_sorted_by(|one, next| one.end.as_ref().is_some_and(|end| *end < next.start));
        if !is_sorted {
            return Err(Error::InvalidRequest { why: "the ranges of a copy must be sorted and apart".into() });
        }
        let first = fetch.ranges.first().map_or(Op::Batch { actions: Vec::new() }, scan);
        let permit = self.enter(name, &first).await?;

        let request = SiteRequest::Fetch(Fetch { site: sites::id_of(self.site), ..fetch.clone() });
        let result = match fetch.ranges.iter().try_for_each(|range| self.client.check(name, &scan(range))) {
            Ok(()) => self.at_member(name, fetch.since.as_ref(), &Request::Query(Query::Site(request.into()))).await,
            Err(refusal) => Err(refusal),
        };
        permit.end(result.as_ref().err());
        result
    }

    async fn dismissals(self, asked: &Dismissals) -> Result<Response, Error> {
        let permit = self.enter(&asked.namespace, &Op::Batch { actions: Vec::new() }).await?;
        let request = SiteRequest::Dismissals(Dismissals { site: sites::id_of(self.site), ..asked.clone() });
        let result = self.at_member(&asked.namespace, None, &Request::Query(Query::Site(request.into()))).await;
        permit.end(result.as_ref().err());
        result
    }

    /// Runs an ordinary request of one of the site's clients.
    async fn relay(self, data: &DataRequest) -> Result<Response, Error> {
        let mut data = data.clone();
        data.options.defer = Defer::Never;
        data.options.with_deferred = false;
        if let Some(ticket) = &mut data.options.runs_again
            && !self.service.node.router().has_planted(duet_router::Planted::SitesNameTheirTickets)
        {
            ticket.node = sites::id_of(self.site);
        }
        let with_owner = key_owner::add(self.client.requester(), &data)?;
        let permit = self.enter(&data.namespace, &data.op).await?;

        let name = data.namespace.clone();
        let result = self.at_member(&name, None, &with_owner.map_or(Request::Data(data), |request| *request)).await;
        permit.end(result.as_ref().err());
        result
    }

    /// Returns whether the site was removed, and its connection is about to end. It must not take that for the loss of a grant.
    fn is_removed(self) -> bool {
        self.service.node.router().view().is_withdrawn(&self.client.requester().who)
    }

    /// Checks the permissions and quotas for an operation.
    async fn enter(self, name: &NamespaceName, op: &Op) -> Result<Permit, Error> {
        let no_leases = |_| -> BoxFuture<'_, _> { Box::pin(async { Ok(Vec::new()) }) };
        self.client.enter(name, op, Charge::Request, &no_leases, self.deadline.at).await
    }

    /// Runs a checked request on the first member that takes it.
    async fn at_member(
        self,
        name: &NamespaceName,
        since: Option<&CopyCursor>,
        request: &Request,
    ) -> Result<Response, Error> {
        let me = self.service.node.config().node;
        let mut result = Err(Error::Unavailable { node: me, why: format!("it reaches no replica of {name}") });
        for member in self.members(name, since)? {
            let route = if member == me { Route::Local } else { Route::Node(member) };
            result = self.service.run(request, route, self.deadline).await;
            if !matches!(result, Err(Error::NotHere { .. } | Error::Unavailable { .. })) {
                break;
            }
        }
        result.map_err(|error| match error {
            // The clients of the site would look for the members among its own nodes.
            Error::NotHere { .. } => {
                Error::Changing { namespace: name.clone(), why: "its replicas are moving".into() }
            }
            error => error,
        })
    }

    /// Returns the members that this node reaches, the best one first. Only one eventual member knows the changes since a cursor.
    fn members(self, name: &NamespaceName, since: Option<&CopyCursor>) -> Result<Vec<NodeId>, Error> {
        let node = self.service.node;
        let me = node.config().node;
        let view = node.router().view();
        let record = &view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?.record;
        let last = since.filter(|since| since.mode() == Mode::Eventual).map(|since| since.local.node);

        let mut members = record.members.clone();
        members.retain(|member| *member == me || node.endpoint().peers().hears(*member));
        members.sort_by_key(|member| {
            (Some(*member) != last, view.placement_of(*member).site.tie_breaker, *member != me)
        });
        Ok(members)
    }
}
