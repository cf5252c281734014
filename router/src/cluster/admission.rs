//! The admission of nodes whose disk contains no catalog.
//!
//! Such a disk is new. The node may be a founder of a new cluster, it may join a cluster, or it may
//! have lost its previous disk. In the last case it has forgotten its promises and must not take
//! part again under its id:
//!
//! ```text
//!   {1,2,3}: 1 and 3 commit a change, 2 is behind ─ 3 loses its disk, 1 its power
//!   3 starts with an empty disk, as a founder, and votes for 2: the change is lost
//! ```
//!
//! An empty disk does not tell these cases apart. So the node asks all connected nodes and takes
//! part in nothing until it has an answer. `specs/catalog.md` has the rules, each with a
//! counterexample.
//!
//! ```text
//!   blank ── May? ──► blank founders:  each lists the blank founders that it knows; if all list all: found the cluster
//!                 ──► a founder:       knows the disks of all founders: Found for the same disk, otherwise Never
//!                 ──► another node:    registers the disk in the catalog: Join, or Never if the id has another disk
//! ```
//!
//! A node that was removed while it was away no longer receives the catalog. The transport refuses its next connection. A node
//! whose connections have lasted asks in the same way whether it still belongs to the cluster, while it hears no leader.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_proto::{DiskId, Epoch, Error, NamespaceId, NodeId, founding::Founding, frame};
use duet_store::{Batch, Founders, founders_batch};
use futures::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout_at},
};

use super::{Cluster, LATER, SOON, audit, calls, identity, system_group::refuse};
use crate::{
    catalog::plan::{self, Plan, Registration, Started},
    replicas::direct_reports::{DirectReport, DirectReports},
};

/// A sole founder waits this long before it founds the cluster. If it has done so before with
/// another disk, nodes that have joined since will contact it.
const SOLE_FOUNDER_WAIT: Duration = Duration::from_millis(1500);

/// The connection to the routers of the other nodes.
#[derive(Debug)]
pub struct PeerLink {
    /// Messages to one node, or to all connected nodes.
    pub out: mpsc::Sender<(Option<NodeId>, Bytes)>,
    /// Messages from other nodes.
    pub incoming: mpsc::Receiver<(NodeId, Bytes)>,
}

/// A message between routers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Message {
    /// From a node without a catalog: may it take part? Lists the founders that it knows to be
    /// blank.
    May { start: Started, blank: Founders },
    /// The receiver may found the cluster, together with these nodes.
    Found(Founders),
    /// Follows `Join` if the sender runs 0.4.0, and is ignored.
    BareJoin(Started),
    /// The node with this start may never take part, for this reason.
    Never(Started, String),
    /// From a node that has a replica of the catalog and hears no leader: does it still belong to
    /// the cluster?
    Still(Started),
    /// The node with this start no longer belongs to the cluster. This is not `Never`, because a
    /// delayed `Never` may date from the time when a founder was blank.
    Gone(Started, String),
    /// Not sent any more. It keeps the numbers of the later variants.
    Retired,
    /// The sender's state in a short attempt to switch.
    Report(Box<DirectReport>),
    /// A call, or its answer.
    Call(calls::Message),
    /// The node with this start may join the cluster with this founding.
    Join(Started, Founding),
}

/// The knowledge of a founder without a catalog about the other founders.
struct Roll {
    founders: Vec<NodeId>,
    /// The founders without a catalog, including this node.
    blank: Founders,
    /// The latest list of blank founders from each of the others.
    reports: BTreeMap<NodeId, Founders>,
}

impl Roll {
    fn new(founders: Vec<NodeId>, me: NodeId, disk: DiskId) -> Roll {
        let blank = founders.iter().filter(|node| **node == me).map(|node| (*node, disk)).collect();
        Roll { founders, blank, reports: BTreeMap::new() }
    }

    /// Records the message of another founder. Returns whether its disk was not known before.
    fn hear(&mut self, from: NodeId, disk: DiskId, blank: Founders) -> bool {
        if !self.founders.contains(&from) {
            return false;
        }
        if self.reports.get(&from) != Some(&blank) && blank.keys().any(|node| !self.founders.contains(node)) {
            let theirs = blank.keys();
            let ours = &self.founders;
            tracing::warn!(
                %from, ?theirs, ?ours,
                "another founder has a different list of founders; set the same `founders` on all nodes"
            );
        }
        self.reports.insert(from, blank);
        self.blank.insert(from, disk) != Some(disk)
    }

    /// Returns whether all founders were blank at the same moment. That is certain when each of
    /// them has reported the complete list.
    fn is_complete(&self, me: NodeId) -> bool {
        let agrees = |node: &NodeId| *node == me || self.reports.get(node) == Some(&self.blank);
        self.founders.contains(&me) && self.founders.iter().all(|node| self.blank.contains_key(node) && agrees(node))
    }
}

/// Waits until this node may have a replica of the catalog, and returns at once if it has one. If
/// this node has founded the cluster, returns the founders.
pub(crate) async fn wait(cluster: &Cluster, link: &mut PeerLink) -> Result<Option<Founders>, Error> {
    let me = cluster.config.me;
    let start = cluster.config.started();
    let before = cluster.config.start.founders.clone();
    if before.is_some() || cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST).is_some() {
        return Ok(before);
    }
    let mut roll = Roll::new(cluster.config.founder_ids(), me, start.disk);
    let waits_for =
        if roll.founders.contains(&me) { "all founders to start" } else { "an admin to run `duet node add`" };
    tracing::info!(
        node = %me, founders = ?roll.founders, waits_for,
        "the data directory contains no catalog yet; waiting"
    );
    let alone = roll.founders == [me];
    let began = Instant::now();
    let mut due = Instant::now();
    loop {
        if due <= Instant::now() {
            let message = Message::May { start: start.clone(), blank: roll.blank.clone() };
            let _ = link.out.send((None, frame::encode(&message))).await;
            due = Instant::now() + SOON;
        }
        if roll.is_complete(me) && (!alone || began.elapsed() >= SOLE_FOUNDER_WAIT) {
            return store_founders(cluster, roll.blank).await;
        }
        let Ok(received) = timeout_at(due, link.incoming.recv()).await else { continue };
        let Some((from, message)) = received else { return Err(disconnected(cluster)) };
        match frame::decode(&message) {
            Ok(Message::May { start, blank }) => {
                if roll.hear(from, start.disk, blank) {
                    tracing::info!(there = ?roll.blank.keys(), "found another founder with an empty data directory");
                    due = Instant::now();
                }
            }
            Ok(Message::Found(founders)) if founders.get(&me) == Some(&start.disk) => {
                return store_founders(cluster, founders).await;
            }
            Ok(Message::Join(to, founding)) if to == start => {
                identity::bind(cluster, founding, Batch::new()).await.map_err(|error| cluster.fatal(&error))?;
                return Ok(None);
            }
            Ok(Message::Never(to, why)) if to == start => return Err(refuse(cluster, why).await),
            Ok(_) => {}
            Err(error) => tracing::debug!(%from, %error, "cannot read a message from a peer"),
        }
    }
}

/// Stores the list of founders before this node founds the cluster.
async fn store_founders(cluster: &Cluster, founders: Founders) -> Result<Option<Founders>, Error> {
    let kept = async { identity::bind(cluster, Founding::from(&founders), founders_batch(&founders)?).await };
    kept.await.map_err(|error| cluster.fatal(&error))?;
    tracing::info!(?founders, "all founders have started; creating the cluster");
    Ok(Some(founders))
}

/// Answers the questions of other nodes, and asks whether this node still belongs to the cluster.
/// Runs until the router ends.
pub(crate) async fn answer(
    cluster: &Cluster,
    founders: &Founders,
    reports: &DirectReports,
    mut link: PeerLink,
) -> Error {
    let start = cluster.config.started();
    let mut due = Instant::now();
    // One registration at a time. Other nodes repeat their question.
    let mut registering = FuturesUnordered::new();
    loop {
        let (from, message) = tokio::select! {
            biased;
            Some(_) = registering.next() => continue,
            message = link.incoming.recv() => match message {
                Some(message) => message,
                None => return disconnected(cluster),
            },
            () = sleep_until(due) => {
                due = Instant::now() + LATER;
                if has_no_leader(cluster) {
                    let _ = link.out.try_send((None, frame::encode(&Message::Still(start.clone()))));
                }
                continue;
            }
        };
        let answer = match frame::decode(&message) {
            Ok(Message::May { start, .. }) => match admit(cluster, founders, from, start) {
                Ok(answer) => answer,
                Err(Some(plan)) if registering.is_empty() => {
                    registering.push(async move { audit::try_once(cluster, &plan).await });
                    continue;
                }
                Err(_) => continue,
            },
            Ok(Message::Still(start)) => match plan::register(&cluster.view(), from, &start, &[]) {
                Registration::Refused(why) => Message::Gone(start, why),
                _ => continue,
            },
            Ok(Message::Gone(to, why)) if to == start => return refuse(cluster, why).await,
            // Closed replicas would look like missing ones.
            Ok(Message::Call(_)) if !cluster.barrier.is_open() => continue,
            Ok(Message::Call(message)) => {
                cluster.calls.receive(from, message);
                continue;
            }
            Ok(Message::Report(report)) => {
                reports.note(from, *report);
                continue;
            }

            _ => continue,
        };
        // Waiting for room in the channel would delay all other messages. The node asks again.
        let _ = link.out.try_send((Some(from), frame::encode(&answer)));
    }
}

/// Returns the message with a report for another member.
pub(crate) fn encode_report(report: DirectReport) -> Bytes {
    frame::encode(&Message::Report(Box::new(report)))
}

/// Returns the bytes of a call, or of its answer.
pub(super) fn encode_call(message: calls::Message) -> Bytes {
    frame::encode(&Message::Call(message))
}

/// Returns the answer to a blank node. If the node must be registered first, returns that plan as
/// the error.
fn admit(cluster: &Cluster, founders: &Founders, from: NodeId, start: Started) -> Result<Message, Option<Plan>> {
    let view = cluster.view();
    match (plan::register(&view, from, &start, &[]), founders.get(&from)) {
        (Registration::Refused(why), _) => Ok(Message::Never(start, why)),
        // A founder registers itself once it has the catalog. If it is registered and blank, its
        // disk is an old copy.
        (Registration::Unknown, Some(disk)) if *disk == start.disk => Ok(Message::Found(founders.clone())),
        (_, Some(_)) => Ok(Message::Never(start, plan::another_disk(&view, from))),
        (Registration::Done, None) => {
            identity::current(cluster).founding.map(|founding| Message::Join(start, founding)).ok_or(None)
        }
        (Registration::Due(plan), None) => Err(Some(plan)),
        (Registration::Unknown, None) => Err(None),
    }
}

/// Returns whether this node knows no leader of the catalog's group, or is not a member of it.
fn has_no_leader(cluster: &Cluster) -> bool {
    let group = cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST);
    let me = cluster.config.me;
    group.is_none_or(|group| group.leader.is_none() || !(group.voters.contains(&me) || group.learners.contains(&me)))
}

fn disconnected(cluster: &Cluster) -> Error {
    Error::Unavailable { node: cluster.config.me, why: "the connections to the other nodes have ended".into() }
}
