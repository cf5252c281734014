//! The way of a request for administration.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_proto::{
    Admin, Class, Error, Freshness, NamespaceName, NodeId, Request, RequestOptions, recovery::RecoveryRequest,
    snapshot::SnapshotRequest,
};

use crate::{ClientError, Cluster, NodeAnswer, deadline, run::RequestPolicy};

/// A cluster, with the timeout for its administration.
#[derive(Clone, Debug)]
pub struct AdminHandle {
    /// The cluster.
    pub cluster: Arc<Cluster>,
    /// The time for each request.
    pub timeout: Duration,
    /// If reads may use the view of a node without a quorum: whether one has.
    pub was_local: Option<Arc<AtomicBool>>,
}

impl AdminHandle {
    /// Returns a handle with the usual timeout.
    #[must_use]
    pub fn new(cluster: &Arc<Cluster>) -> AdminHandle {
        AdminHandle { cluster: cluster.clone(), timeout: cluster.options.timeout, was_local: None }
    }

    /// Runs a request, if possible on the leader of the catalog. A change is repeated only if it cannot have run.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn run(&self, request: Admin) -> Result<NodeAnswer, ClientError> {
        let write = request.is_write();
        // Operators learn at once of another change that blocks a switch.
        let is_switch =
            matches!(request, Admin::SwitchMode { .. } | Admin::AbortSwitch { .. } | Admin::Forget { .. });
        let catalog = self.cluster.namespace(&NamespaceName::system());
        let policy = RequestPolicy {
            namespace: Some(&catalog),
            prefers_leader: true,
            write,
            safe: !write,
            waits_for_change: !is_switch,
            ..self.policy()
        };

        let answer = match request.namespace() {
            Some(name) if write && !matches!(request, Admin::CreateNamespace { .. }) => {
                self.change(policy, name, &request).await?
            }
            _ if let Some(was_local) = self.was_local.as_ref().filter(|_| !write) => {
                Box::pin(self.read_or_local(policy, request, was_local)).await?
            }
            _ => self.cluster.run(policy, request.into()).await?,
        };
        if write {
            self.cluster.refresh_from(Some(answer.from.node), policy.deadline).await;
        }
        Ok(answer)
    }

    /// Runs a request that is safe to repeat, on one node or on any. If it has an effect, silence ends it with `OutcomeUnknown`.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn run_repeatable(&self, only_node: Option<NodeId>, request: Admin) -> Result<NodeAnswer, ClientError> {
        let policy = RequestPolicy { only_node, write: has_effect(&request), ..self.policy() };
        let gives_a_name = matches!(&request, Admin::Snapshot(step) if matches!(**step, SnapshotRequest::Publish(_)));
        let answer = self.cluster.run(policy, request.into()).await?;
        if gives_a_name {
            self.cluster.refresh_from(Some(answer.from.node), policy.deadline).await;
        }
        Ok(answer)
    }

    /// Reads the catalog, or without a quorum the view of one node. After one such read, the next ones do not wait for a quorum.
    async fn read_or_local(
        &self,
        policy: RequestPolicy<'_>,
        request: Admin,
        was_local: &AtomicBool,
    ) -> Result<NodeAnswer, ClientError> {
        let mut refusal = None;
        if !was_local.load(Relaxed) {
            match self.cluster.run(policy, request.clone().into()).await {
                Err(error) if error.cluster().is_some() && error.class() == Class::Retry => refusal = Some(error),
                answer => return answer,
            }
        }

        let options = RequestOptions { freshness: Freshness::IfPossible, ..RequestOptions::default() };
        let only_node = policy.namespace.and_then(|catalog| catalog.with(|state| state.without_quorum));
        match self.cluster.run(RequestPolicy { only_node, ..self.policy() }, Request::Admin(request, options)).await {
            Ok(answer) => {
                was_local.store(true, Relaxed);
                Ok(answer)
            }
            Err(error) => Err(refusal.filter(|_| error.class() != Class::Caller).unwrap_or(error)),
        }
    }

    /// Sends a change with the id of its namespace. It can arrive long after its timeout, and must not reach a later
    /// namespace of the same name then.
    async fn change(
        &self,
        mut policy: RequestPolicy<'_>,
        name: &NamespaceName,
        request: &Admin,
    ) -> Result<NodeAnswer, ClientError> {
        if self.cluster.namespace_id(name).is_none() {
            self.cluster.refresh(policy.deadline).await;
        }
        loop {
            policy.precondition.id = self.cluster.namespace_id(name);
            let answer = self.cluster.run(policy, request.clone().into()).await;
            // A request that does not find its namespace fetches the topology. A node that is cut off may have answered last.
            let refused =
                matches!(answer, Err(ClientError::Cluster(Error::NamespaceNotFound { .. } | Error::NoQuorum { .. })));
            if !refused || self.cluster.namespace_id(name).is_none_or(|id| Some(id) == policy.precondition.id) {
                return answer;
            }
        }
    }

    fn policy(&self) -> RequestPolicy<'static> {
        self.cluster.policy(deadline(self.timeout), self.timeout)
    }
}

/// Returns whether a request changes something that users can see. The data of a restore stays hidden until it is published.
fn has_effect(request: &Admin) -> bool {
    use SnapshotRequest::{NoteSaved, Publish, RestoreSettings};
    match request {
        Admin::Snapshot(step) => matches!(**step, NoteSaved(_) | Publish(_) | RestoreSettings { .. }),
        Admin::Recovery(step) => !matches!(**step, RecoveryRequest::Survey),
        _ => request.is_write(),
    }
}
