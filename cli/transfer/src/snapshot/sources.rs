//! The choice of the nodes from which a snapshot is read.
//!
//! A node that is cut off from its peers still answers, with old namespaces, settings and records. So a node counts as
//! *current* only once it has read the catalog with a quorum during this command.

use std::collections::{BTreeMap, BTreeSet};

use duet_client::{Client, ClientError};
use duet_command::output::say;
use duet_proto::{
    Admin, Mode, NamespaceInfo, NodeId, Phase, Token, WayInBug,
    snapshot::{Capture, Header, SavedNamespace, SnapshotAnswer, SnapshotRequest, Supplement},
};
use duet_report::past::nodes;
use duet_routing::Routed;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};

use super::{Source, ask, unexpected};
use crate::{completeness::may_lack_writes, switches::missing_late_writes};

/// After so many failures, a node gets no questions that only help to choose.
const FAILURES: u32 = 3;

/// Returns the first node that proves to be current.
pub(crate) async fn current_node(client: &Client) -> Result<NodeId, ClientError> {
    let topology = client.topology().await?;
    current_among(client, &Vec::from_iter(topology.nodes.iter().map(|node| node.id))).await
}

/// Returns the first of these nodes that proves to be current.
pub(crate) async fn current_among(client: &Client, nodes: &[NodeId]) -> Result<NodeId, ClientError> {
    first_answer(nodes.iter().map(|node| confirm(client, *node))).await
}

/// Sends requests at the same time, and returns the first answer that is no error.
pub(crate) async fn first_answer<T>(
    requests: impl IntoIterator<Item = impl Future<Output = Result<T, ClientError>>>,
) -> Result<T, ClientError> {
    let mut answers = FuturesUnordered::from_iter(requests);
    let mut errors = Vec::new();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => return Ok(answer),
            Err(error) => errors.push(error),
        }
    }
    Err(most_telling(errors))
}

async fn confirm(client: &Client, node: NodeId) -> Result<NodeId, ClientError> {
    client.admin().routing().run_repeatable(Some(node), Admin::ListNamespaces).await.map(|_| node)
}

/// Returns one of several errors. The answer of a node says more than the silence of another one, and a lack of
/// permission says more than a lack of quorum.
pub(super) fn most_telling(errors: Vec<ClientError>) -> ClientError {
    errors.into_iter().max_by_key(|error| (error.cluster().is_some(), error.is_denied())).unwrap_or_else(unexpected)
}

/// Names the members whose acknowledged writes a saved namespace may lack.
pub(super) fn missing_writes(saved: &SavedNamespace, copies: u32) -> Option<String> {
    // A strong capture without a quorum covers only its source, and the user has accepted that.
    let is_local = saved.mode == Mode::Strong && saved.covers.iter().all(|node| *node == saved.source);
    let lacks_writes = !is_local && may_lack_writes(saved.may_lack.len(), copies);
    lacks_writes.then(|| format!("{} may lack writes of {}", saved.name, nodes(&saved.may_lack)))
}

/// The choice among members. It remembers failures, so a dead node does not delay each namespace.
pub struct Sources<'a> {
    client: &'a Client,
    history: bool,
    local: bool,
    current: BTreeSet<NodeId>,
    /// Whether no node could read the catalog with a quorum.
    pub(super) lacks_catalog: bool,
    failures: BTreeMap<NodeId, u32>,
    /// How often each node has failed to prove that it is current.
    doubts: BTreeMap<NodeId, u32>,
}

impl<'a> Sources<'a> {
    /// Returns sources that include the `history`. With `local`, they need no quorum.
    pub fn new(client: &'a Client, history: bool, local: bool) -> Sources<'a> {
        Sources {
            client,
            history,
            local,
            current: BTreeSet::new(),
            lacks_catalog: false,
            failures: BTreeMap::new(),
            doubts: BTreeMap::new(),
        }
    }

    /// Returns the header and the namespaces, as a current node knows them. Without one, the newest catalog has to do.
    pub(super) async fn describe(&mut self) -> Result<(Header, Supplement, Vec<NamespaceInfo>), ClientError> {
        let asked = match current_node(self.client).await {
            _ if WayInBug::SavesFromAnyNode.is_planted() => vec![NodeId(1)],
            Ok(node) => {
                self.current.insert(node);
                vec![node]
            }
            Err(error) => {
                if !error.is_denied() {
                    say("no node reaches a majority; looking for the newest catalog");
                }
                self.lacks_catalog = true;
                self.client.topology().await?.nodes.iter().map(|node| node.id).collect()
            }
        };
        let admin = self.client.admin();
        let answers = join_all(asked.iter().map(|node| ask(&admin, Some(*node), SnapshotRequest::Describe))).await;
        let mut descriptions = Vec::new();
        let mut errors = Vec::new();
        for (node, answer) in asked.into_iter().zip(answers) {
            match answer {
                Ok(SnapshotAnswer::Description(header, all)) => descriptions.push((node, header, all)),
                other => {
                    self.avoid(node);
                    errors.extend(other.err());
                }
            }
        }
        let newest = descriptions.into_iter().max_by_key(|(_, header, _)| header.last_timestamp);
        let (node, header, all) = newest.ok_or_else(|| most_telling(errors))?;
        match ask(&admin, Some(node), SnapshotRequest::Supplement).await {
            Ok(SnapshotAnswer::Supplement(supplement)) => Ok((header, supplement, all)),
            other => Err(other.err().unwrap_or_else(unexpected)),
        }
    }

    /// Lets members capture a namespace until one has all of it. Otherwise returns the best capture.
    pub async fn open(&mut self, info: &NamespaceInfo) -> Result<Source, ClientError> {
        let frontiers = if info.mode == Mode::Eventual { self.frontiers(info).await } else { Vec::new() };
        let is_silent = |node: &NodeId| frontiers.iter().all(|(of, _)| of != node);
        let mut members = info.members.clone();
        members.sort_by_key(|node| {
            // A leader has other work, but knows the most.
            let is_second_choice = (info.leader == Some(*node)) != self.local;
            (self.doubts.get(node).copied(), self.failures.get(node).copied(), is_silent(node), is_second_choice)
        });

        let mut captures: Vec<Capture> = Vec::new();
        let mut errors = Vec::new();
        for node in members {
            if !captures.is_empty() && is_silent(&node) && self.failures.contains_key(&node) {
                continue;
            }
            match self.capture(node, info, &frontiers).await {
                Ok(capture) if self.doubt(&capture.saved, info).is_none() => {
                    return Ok(Source::open(self.client, capture));
                }
                Ok(capture) => captures.push(capture),
                Err(error) => {
                    self.avoid(node);
                    errors.push(error);
                }
            }
        }
        let best = captures.into_iter().max_by_key(|Capture { saved, .. }| {
            (saved.epoch >= info.epoch, self.current.contains(&saved.source), saved.covers.len(), saved.coverage.last)
        });
        best.map(|capture| Source::open(self.client, capture)).ok_or_else(|| most_telling(errors))
    }

    /// Returns the reason why a capture may lack acknowledged changes.
    pub(super) fn doubt(&self, saved: &SavedNamespace, info: &NamespaceInfo) -> Option<String> {
        if WayInBug::SavesFromAnyNode.is_planted() {
            return None;
        }
        let name = &saved.name;
        let is_current = self.lacks_catalog || self.current.contains(&saved.source);
        if !is_current || saved.epoch < info.epoch {
            return Some(format!("{name} comes from node {}, which is behind the others", saved.source));
        }
        if saved.mode == Mode::Strong && !self.local {
            // The capture has the whole log, so these members have late writes. The caller has asked for those of earlier switches.
            let has_gap = saved.epoch > info.epoch && may_lack_writes(saved.may_lack.len(), info.copies);
            return missing_late_writes(name, &saved.may_lack).filter(|_| has_gap);
        }
        // During a move, earlier writes may have fewer copies.
        missing_writes(saved, if info.phase == Phase::Moving { 1 } else { info.copies })
    }

    pub(super) fn avoid(&mut self, node: NodeId) {
        *self.failures.entry(node).or_default() += 1;
    }

    /// Returns whether a node has repeatedly failed, or has not proved to be current.
    pub(super) fn is_suspect(&self, node: NodeId) -> bool {
        self.failures.get(&node).max(self.doubts.get(&node)) >= Some(&FAILURES)
    }

    async fn capture(
        &mut self,
        node: NodeId,
        info: &NamespaceInfo,
        frontiers: &[(NodeId, Token)],
    ) -> Result<Capture, ClientError> {
        if !self.lacks_catalog && !self.current.contains(&node) && self.doubts.get(&node) < Some(&FAILURES) {
            match confirm(self.client, node).await {
                Ok(node) => {
                    self.current.insert(node);
                    self.doubts.remove(&node);
                }
                Err(ClientError::Cluster(_)) => *self.doubts.entry(node).or_default() += 1,
                Err(error) => return Err(error),
            }
        }
        let request = SnapshotRequest::Open {
            name: info.name.clone(),
            history: self.history,
            local: self.local,
            frontiers: frontiers.to_vec(),
        };
        match ask(&self.client.admin(), Some(node), request).await? {
            SnapshotAnswer::Opened(capture) => Ok(*capture),
            _ => Err(unexpected()),
        }
    }

    async fn frontiers(&mut self, info: &NamespaceInfo) -> Vec<(NodeId, Token)> {
        let asked =
            Vec::from_iter(info.members.iter().copied().filter(|node| self.failures.get(node) < Some(&FAILURES)));
        // A slow member makes the snapshot incomplete, so its last chance has the full time.
        let is_last_chance = asked.iter().any(|node| self.failures.get(node) == Some(&(FAILURES - 1)));
        let options = self.client.options();
        let admin =
            self.client.admin().timeout(if is_last_chance { options.timeout } else { options.status_patience });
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
