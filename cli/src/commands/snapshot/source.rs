//! The members from which namespaces are read, each as of one moment.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_client::{Admin, Client, ClientError};
use duet_proto::{
    Mode, NamespaceInfo, NodeId, Token,
    snapshot::{Capture, SnapshotAnswer, SnapshotRequest},
};
use futures::future::join_all;
use tokio::task::JoinSet;

use super::{ask, patient, unexpected};

/// The choice among members. It remembers failures, so a dead node does not delay each namespace.
pub(in crate::commands) struct Sources<'a> {
    client: &'a Client,
    history: bool,
    local: bool,
    failures: BTreeMap<NodeId, u32>,
}

impl<'a> Sources<'a> {
    pub(in crate::commands) fn new(client: &'a Client, history: bool, local: bool) -> Sources<'a> {
        Sources { client, history, local, failures: BTreeMap::new() }
    }

    /// Lets the best member capture a namespace. A leader has other work, but knows the most.
    pub(in crate::commands) async fn open(&mut self, info: &NamespaceInfo) -> Result<Source, ClientError> {
        let frontiers = if info.mode == Mode::Eventual { self.frontiers(info).await } else { Vec::new() };
        let rank = |node: &NodeId| {
            (
                self.failures.get(node).copied(),
                frontiers.iter().all(|(of, _)| of != node),
                (info.leader == Some(*node)) != self.local,
            )
        };
        let node = info.members.iter().copied().min_by_key(rank).ok_or_else(unexpected)?;
        let request =
            SnapshotRequest::Open { name: info.name.clone(), history: self.history, local: self.local, frontiers };
        let SnapshotAnswer::Opened(capture) =
            ask(&self.client.admin(), Some(node), request).await.inspect_err(|_| self.avoid(node))?
        else {
            return Err(unexpected());
        };
        let mut source = Source { capture: *capture, admin: patient(self.client), reading: JoinSet::new() };
        source.read_ahead(source.capture.cursor.clone());
        Ok(source)
    }

    pub(super) fn avoid(&mut self, node: NodeId) {
        *self.failures.entry(node).or_default() += 1;
    }

    async fn frontiers(&mut self, info: &NamespaceInfo) -> Vec<(NodeId, Token)> {
        let admin = self.client.admin().timeout(self.client.options().status_patience);
        let asked = Vec::from_iter(info.members.iter().copied().filter(|node| self.failures.get(node) < Some(&3)));
        let answers =
            join_all(asked.iter().map(|node| ask(&admin, Some(*node), SnapshotRequest::Frontier(info.name.clone()))))
                .await;
        let mut frontiers = Vec::new();
        for (node, answer) in asked.into_iter().zip(answers) {
            match answer {
                Ok(SnapshotAnswer::Frontier(frontier)) => frontiers.push((node, frontier)),
                Err(ClientError::Cluster(_)) => {}
                _ => self.avoid(node),
            }
        }
        frontiers
    }
}

/// A captured replica. Its node prepares the next block while the caller works on the present one.
pub(in crate::commands) struct Source {
    pub(in crate::commands) capture: Capture,
    admin: Admin,
    reading: JoinSet<Result<SnapshotAnswer, ClientError>>,
}

impl Source {
    pub(in crate::commands) async fn next_block(&mut self) -> Result<Option<Bytes>, ClientError> {
        let Some(answer) = self.reading.join_next().await else { return Ok(None) };
        let SnapshotAnswer::Block(block, next) = answer.map_err(|_| unexpected())?? else { return Err(unexpected()) };
        next.into_iter().for_each(|cursor| self.read_ahead(cursor));
        Ok(Some(block))
    }

    fn read_ahead(&mut self, cursor: Bytes) {
        let (admin, node) = (self.admin.clone(), self.capture.saved.source);
        self.reading.spawn(async move { ask(&admin, Some(node), SnapshotRequest::Read(cursor)).await });
    }
}
