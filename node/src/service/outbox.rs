//! The permissions for the lists of deferred writes. The node that knows the client checks them; the outbox may be on another one.

use duet_front::Route;
use duet_gate::ClientContext;
use duet_proto::{
    Action, Error, NamespaceName, Op, Query, Request, Response, Role,
    deferred::{DeferredWrite, OutboxPage, OutboxRequest, Refusal},
};

use super::{Deadline, Service};

impl Service<'_> {
    /// Checks and runs a client's request for an outbox.
    pub(super) async fn call_outbox(
        self,
        client: &ClientContext,
        name: &NamespaceName,
        request: OutboxRequest,
        route: Route,
        deadline: Deadline,
    ) -> Result<OutboxPage, Error> {
        let run = async |request| match self
            .run(&Request::Query(Query::Outbox(name.clone(), request)), route, deadline)
            .await?
        {
            Response::Outbox(page) => Ok(page),
            _ => Err(super::local::internal(self.node, "an outbox has another answer")),
        };
        if client.requester().rules_cluster() {
            return run(request).await;
        }

        client.see(name)?;
        match request {
            OutboxRequest::List { .. } => {
                let mut page = run(request).await?;
                page.writes.retain(|write| check_visible(client, name, write).is_ok());
                Ok(page)
            }
            OutboxRequest::Find(_) => {
                let page = run(request).await?;
                page.writes.iter().try_for_each(|write| check_visible(client, name, write))?;
                Ok(page)
            }
            OutboxRequest::Dismiss(number) => {
                let Some(write) = run(OutboxRequest::Find(number)).await?.writes.pop() else {
                    return Ok(OutboxPage::default());
                };
                check_visible(client, name, &write)?;
                client.check(name, &write.intent.to_op())?;
                run(request).await
            }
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
    client.check(name, &Op::Batch { actions: write.intent.to_op().keys().cloned().map(Action::get).collect() })
}
