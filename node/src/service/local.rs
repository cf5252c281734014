//! The last part of a call: it runs on this node. The service has checked it, and its way is chosen.

use std::pin::pin;

use duet_proto::{Error, Query, Request, Response, Stage, Who};
use duet_store::stages;
use tokio::time::{Duration, timeout_at};

use super::{
    deadline::{Deadline, late},
    queries,
};
use crate::{Node, metrics::CountedRequest};

/// This node, for requests that have passed the gate.
#[derive(Clone, Copy)]
pub(super) struct Local<'a> {
    pub(super) node: &'a Node,
}

impl<'a> Local<'a> {
    /// Returns the deadline of a request. This node may allow less time than the client.
    pub(super) fn deadline(self, timeout: Duration) -> Deadline {
        Deadline::after(timeout.min(self.node.config().timing.request))
    }

    /// Counts a request that runs on this node, and refuses it if the node is stopping or sick.
    pub(super) fn admit(self, request: &Request, deadline: Deadline) -> Result<CountedRequest<'a>, Error> {
        let counted = self.node.count_request(request, deadline.began());
        match self.node.admit(request) {
            Ok(()) => Ok(counted),
            Err(refusal) => {
                counted.end(Some(&refusal));
                Err(refusal)
            }
        }
    }

    /// Runs a request for which the forwarder has chosen this node.
    pub(super) async fn run_forwarded(self, request: &Request, timeout: Duration) -> Result<Response, Error> {
        let deadline = self.deadline(timeout);
        let counted = self.admit(request, deadline)?;
        let _stage = stages::enter_at(Stage::Other, deadline.began());
        let result = self.run(request, deadline).await;
        counted.end(result.as_ref().err());
        result
    }

    pub(super) async fn run(self, request: &Request, deadline: Deadline) -> Result<Response, Error> {
        // Pinned here, so that the timeout does not copy it.
        let running = pin!(async {
            match request {
                Request::Data(data) => self.node.router().call(data, deadline.at).await.map(Response::Data),
                _ => Box::pin(self.answer(request, deadline)).await,
            }
        });
        timeout_at(deadline.end(request), running).await.unwrap_or_else(|_| Err(late(request, deadline)))
    }

    /// Runs a write that allows a deferral. Only the node that knows the client defers, because the replay needs the user.
    pub(super) async fn run_or_defer(
        self,
        client: &duet_gate::ClientContext,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, Error> {
        let Some(data) = request.data().filter(|_| !matches!(client.requester().who, Who::Node(_))) else {
            return self.run(request, deadline).await;
        };
        let answer =
            timeout_at(deadline.end(request), self.node.router().call_or_defer(client, data, deadline.at)).await;
        answer.map_err(|_| late(request, deadline))?.map(Response::Data)
    }

    /// Answers a request that needs neither a namespace's data nor the client's name.
    async fn answer(self, request: &Request, deadline: Deadline) -> Result<Response, Error> {
        match request {
            Request::Timestamps(count) => {
                let first = self.node.router().timestamps(*count, deadline.at).await?;
                Ok(Response::Timestamps { first })
            }
            Request::Query(Query::Site(request)) => {
                let until = deadline.at + Duration::from_millis(request.hold_ms().into());
                Ok(Response::Site(self.node.router().serve_site(request, until).await?.into()))
            }
            Request::Query(query) => queries::answer(self.node, query).await,
            Request::Admin(..) | Request::Data(..) => Err(internal(self.node, "the request has no client")),
        }
    }
}

pub(super) fn internal(node: &Node, why: &str) -> Error {
    Error::Internal { node: node.config().node, why: why.into() }
}
