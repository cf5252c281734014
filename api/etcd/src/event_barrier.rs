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
//! partition delays few events.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{Epoch, Hlc, NodeId, Stamp, Token};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::namespace::EtcdNamespace;

/// The time for which a member is left out after it has not answered.
const SILENCE: Duration = Duration::from_secs(10);
/// A request that fails within this time was refused.
const REFUSAL: Duration = Duration::from_millis(100);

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
        let mut members = self.members();
        members.retain(|member| *member != self.node() && !asked.silent.contains_key(member));
        // A refusal delays no event, and may pass at any moment: a new member refuses until it has its first copy.
        let is_silent = async |member: &NodeId| {
            let began = Instant::now();
            self.token_of(*member, vec![token.clone()]).await.is_none() && began.elapsed() >= REFUSAL
        };
        let answers = join_all(members.iter().map(is_silent)).await;
        let silent = members.into_iter().zip(answers).filter(|(_, is_silent)| *is_silent);
        asked.silent.extend(silent.map(|(member, _)| (member, Instant::now() + SILENCE)));
        asked.writes = wanted;
    }
}
