//! The choice of the replicas and the moment from which an export reads.
//!
//! | namespace | reads | is incomplete if |
//! | --- | --- | --- |
//! | strong | a state that one member holds | only nodes of 0.4.0 answer, it has no history, and it changes meanwhile |
//! | eventual | with a quorum | too many replicas are missing |

use duet_client::{Client, ClientError, Error, KeyRange, Namespace, ScanLimit};
use duet_command::{
    connection::open,
    failure::{Exit, Failure},
};
use duet_proto::{Freshness, Mode, NamespaceInfo, NodeId, Op, Outcome};
use duet_routing::Routed;

use crate::snapshot::current_among;

/// A namespace, and the facts that decide how it is read.
pub(crate) struct Origin<'a> {
    pub(crate) client: &'a Client,
    /// Its entry in the catalog.
    pub(crate) info: &'a NamespaceInfo,
    /// A node that has reached a majority, if there is one.
    pub(crate) current: Option<NodeId>,
    /// Whether the copy of any replica suffices.
    pub(crate) local: bool,
}

/// The handle for the pages of one attempt.
pub(super) struct Source {
    pub(super) namespace: Namespace,
    /// Whether all pages must be of one moment, so that no later attempt can continue them.
    pub(super) is_one_moment: bool,
    /// The reason why the pages may lack writes.
    pub(super) gap: Option<String>,
    /// The revision that must still be the latest one after the last page.
    unchanged_since: Option<u64>,
}

impl Origin<'_> {
    /// Prepares the reads of a range.
    pub(super) async fn open(&self, range: &KeyRange) -> Result<Source, Failure> {
        let mut namespace = open(self.client, &self.info.name, self.local)?;
        if self.local {
            namespace = self.best_replica(namespace, range).await;
        } else {
            // A member that is cut off may still serve an eventual epoch that has ended.
            namespace.routing().learn(self.info);
        }

        // The mode may have changed since the catalog has answered.
        if self.info.mode == Mode::Strong {
            match Source::of_one_moment(&namespace, range).await {
                Err(ClientError::Cluster(Error::Unsupported { mode: Mode::Eventual, .. })) => {}
                source => return Ok(source?),
            }
        }
        let source =
            if self.local { Source::of(namespace.clone()) } else { self.open_eventual(&namespace, range).await? };
        if namespace.routing().mode() == Some(Mode::Strong) {
            // To its clients, the copy of a site is strong in either mode.
            match Source::of_one_moment(&namespace, range).await {
                Err(ClientError::Cluster(Error::Unsupported { mode: Mode::Eventual, .. })) => {}
                source => return Ok(source?),
            }
        }
        Ok(source)
    }

    async fn open_eventual(&self, namespace: &Namespace, range: &KeyRange) -> Result<Source, Failure> {
        // Such reads see all acknowledged writes.
        let fresh = namespace.freshness(Freshness::Quorum);
        let failure = match probe(&fresh, range).await {
            Ok(()) => return Ok(Source::of(fresh)),
            Err(error) => Failure::from(error),
        };
        let lacks_replicas = matches!(failure.exit, Exit::Unhealthy | Exit::Unknown | Exit::Unreachable);
        if !lacks_replicas && failure.code != "token_not_covered" {
            return Err(failure);
        }
        let gap = format!("{} may lack writes, because too few replicas answer ({failure})", self.info.name);
        Ok(Source { gap: Some(gap), ..Source::of(self.best_replica(namespace.session(false), range).await) })
    }

    /// Returns a handle for one replica, if possible on the side of the majority.
    async fn best_replica(&self, namespace: Namespace, range: &KeyRange) -> Namespace {
        let members = &self.info.members;
        let member = match self.current {
            Some(node) if !members.contains(&node) => current_among(self.client, members).await.ok(),
            node => node,
        };
        match member.map(|member| namespace.on(member)) {
            Some(replica) if probe(&replica, range).await.is_ok() => replica,
            _ => namespace,
        }
    }
}

impl Source {
    pub(super) fn of(namespace: Namespace) -> Source {
        Source { namespace, is_one_moment: false, gap: None, unchanged_since: None }
    }

    async fn of_one_moment(namespace: &Namespace, range: &KeyRange) -> Result<Source, ClientError> {
        let of = |namespace| Source { is_one_moment: true, ..Source::of(namespace) };
        match namespace.routing().hold_state(first_key(range)).await {
            Err(error) if error.needs_upgrade() => {}
            held => return held.map(|handle| of(handle.into())),
        }

        // Nodes of 0.4.0 know an earlier moment only from the history.
        let revision = revision(namespace).await?;
        if let Some(past) = revision.map(|revision| namespace.at(revision))
            && probe(&past, range).await.is_ok()
        {
            return Ok(of(past));
        }
        Ok(Source { unchanged_since: revision, ..of(namespace.clone()) })
    }

    /// Returns the reason why the pages that were read are not complete.
    pub(super) async fn end(self) -> Result<Option<String>, ClientError> {
        if self.unchanged_since.is_some() && revision(&self.namespace).await? != self.unchanged_since {
            return Ok(Some(format!(
                "{} has changed while it was read, so it may have a part of a transaction (upgrade the nodes)",
                self.namespace.name()
            )));
        }
        Ok(self.gap)
    }
}

/// Returns a small read that needs no other permission than the export.
fn first_key(range: &KeyRange) -> Op {
    Op::Scan { range: range.clone(), limit: ScanLimit { entries: 1, bytes: 1, keys_only: true }, cursor: None }
}

async fn probe(namespace: &Namespace, range: &KeyRange) -> Result<(), ClientError> {
    namespace.routing().run(first_key(range)).await.map(drop)
}

/// Returns the latest revision, if the namespace counts them.
async fn revision(namespace: &Namespace) -> Result<Option<u64>, ClientError> {
    match namespace.routing().run(Op::Batch { actions: Vec::new() }).await?.outcome {
        Outcome::Batch(result) => Ok(Some(result.revision)),
        _ => Ok(None),
    }
}
