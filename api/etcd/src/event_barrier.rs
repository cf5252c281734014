//! Holds back the events of an eventual namespace until the other members have their writes.
//!
//! Programs such as Traefik read all their keys again when a watch reports a change. A client with several addresses sends
//! that read to another member, and has no session that would make this member wait:
//!
//! ```text
//!   without:  put on A ─► event from A ─► read on B: the old value ─► B gets the write, and no event follows
//! ```
//!
//! All watches of a node share one request to each member. A member that does not answer is left out for a while, so that a
//! partition delays few events. A new member refuses the request. It fetches the latest writes itself, before its first read.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_proto::{Epoch, Error, Hlc, NodeId, Stamp, Token, WayInBug};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::namespace::EtcdNamespace;

/// The time for which a member is left out after it has not answered.
const SILENCE: Duration = Duration::from_secs(10);

/// The latest write of each node.
type Latest = BTreeMap<NodeId, (Epoch, Hlc)>;

/// The writes that the watches of a namespace have seen on this node.
#[derive(Debug, Default)]
pub(crate) struct EventBarrier {
    wanted: Mutex<Latest>,
    /// Locked while the members are asked.
    asked: tokio::sync::Mutex<Confirmations>,
}

#[derive(Debug, Default)]
struct Confirmations {
    writes: Latest,
    /// The members that are left out, with the end of that time.
    silent: BTreeMap<NodeId, Instant>,
}

impl EventBarrier {
    fn want(&self, stamps: &[Stamp]) {
        let mut wanted = self.wanted.lock();
        for stamp in stamps {
            let latest = wanted.entry(stamp.node).or_default();
            *latest = (stamp.epoch, stamp.hlc).max(*latest);
        }
    }
}

impl EtcdNamespace {
    /// Waits until all members that answer have these writes of an epoch.
    pub(crate) async fn barrier(&self, epoch: Epoch, mut stamps: Vec<Stamp>) {
        let barrier = &self.eventual().barrier;
        // All members have begun the epoch with the writes of earlier ones.
        stamps.retain(|stamp| stamp.epoch == epoch);
        barrier.want(&stamps);
        let mut asked = barrier.asked.lock().await;
        if stamps.iter().all(|stamp| asked.writes.get(&stamp.node) >= Some(&(epoch, stamp.hlc))) {
            return;
        }
        let wanted = barrier.wanted.lock().clone();
        let is_new = |(node, at): &(&NodeId, &(Epoch, Hlc))| at.0 == epoch && asked.writes.get(node) != Some(at);
        let token =
            Token { epoch, seen: wanted.iter().filter(is_new).map(|(node, (_, hlc))| (*node, *hlc)).collect() };
        asked.silent.retain(|_, until| *until > Instant::now());

        // A member may join while the others answer.
        let mut done = BTreeSet::from_iter(asked.silent.keys().copied().chain([self.node()]));
        loop {
            let members = Vec::from_iter(self.members().into_iter().filter(|member| done.insert(*member)));
            if members.is_empty() {
                break;
            }
            let answers = join_all(members.iter().map(|member| self.token_of(*member, vec![token.clone()]))).await;
            for (member, answer) in members.into_iter().zip(answers) {
                if answer.is_err_and(|error| !is_refusal(&error)) {
                    asked.silent.insert(member, Instant::now() + SILENCE);
                }
            }
        }
        asked.writes = wanted;
    }
}

/// Returns whether a member serves no reads now. It may begin at any moment, so the next event must ask it again.
fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::NotHere { .. } | Error::Unavailable { .. }) && !WayInBug::RefusalsAsSilence.is_planted()
}
