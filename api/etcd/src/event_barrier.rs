//! Holds back the events of an eventual namespace until all members have their writes.
//!
//! Programs such as Traefik read all their keys again when a watch reports a change. A client with several addresses sends
//! that read to another member, and has no session that would make this member wait:
//!
//! ```text
//!   without:  put on A ─► event from A ─► read on B: the old value ─► B gets the write, and no event follows
//! ```
//!
//! All watches of a node share one request to each member. A member that does not answer is left out until it has caught up, so
//! that a partition delays few events. A new member refuses the request. It fetches the latest writes itself, before its first read.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_proto::{Epoch, Error, Hlc, NodeId, Stamp, Token, WayInBug};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::namespace::EtcdNamespace;

/// A member that has not answered is left out for this time at most. Then an event waits for it again.
const SILENCE: Duration = Duration::from_secs(10);
/// The pause between two requests to such a member.
const RETRY: Duration = Duration::from_millis(100);

/// The latest write of each node.
type Latest = BTreeMap<NodeId, (Epoch, Hlc)>;

/// The writes that the watches of a namespace have seen on this node.
#[derive(Debug, Default)]
pub(crate) struct EventBarrier {
    wanted: Mutex<Latest>,
    /// The writes that the members have confirmed. Locked while they are asked.
    confirmed: tokio::sync::Mutex<Latest>,
    /// The members that are left out.
    silent: Mutex<BTreeSet<NodeId>>,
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
        let mut confirmed = barrier.confirmed.lock().await;
        if stamps.iter().all(|stamp| confirmed.get(&stamp.node) >= Some(&(epoch, stamp.hlc))) {
            return;
        }
        let wanted = barrier.wanted.lock().clone();
        let token = token(epoch, wanted.iter().filter(|(node, at)| confirmed.get(node) != Some(at)));

        // This node is asked, too, because another member may serve its watches.
        let mut asked = BTreeSet::new();
        if WayInBug::OwnReplicaUnasked.is_planted() {
            asked.insert(self.node());
        }
        // A member may join or return while the others answer.
        loop {
            let mut members = self.members();
            members.retain(|member| !barrier.silent.lock().contains(member) && asked.insert(*member));
            if members.is_empty() {
                break;
            }
            join_all(members.into_iter().map(|member| self.await_member(member, token.clone()))).await;
        }
        *confirmed = wanted;
    }

    /// Waits until a member has some writes. Leaves it out if that takes too long.
    async fn await_member(&self, member: NodeId, token: Token) {
        let epoch = token.epoch;
        if let Err(error) = self.confirm(member, token).await {
            tracing::debug!(namespace = %self.name(), %member, %error, "events no longer wait for a member");
            self.eventual().barrier.silent.lock().insert(member);
            tokio::spawn(self.as_monitor().await_return(member, epoch));
        }
    }

    /// Asks a member that is left out until it answers in time, and lets events wait for it again.
    async fn await_return(self, member: NodeId, epoch: Epoch) {
        let barrier = &self.eventual().barrier;
        let returned = async {
            loop {
                let token = token(epoch, barrier.wanted.lock().iter());
                if self.confirm(member, token).await.is_ok() && !WayInBug::SilenceLasts.is_planted() {
                    return;
                }
                sleep(RETRY).await;
            }
        };
        drop(timeout(SILENCE, returned).await);
        barrier.silent.lock().remove(&member);
    }

    /// Waits until a member has some writes, or says that it serves no reads. It may begin to serve them at any moment, so the
    /// next event must ask it again.
    async fn confirm(&self, member: NodeId, token: Token) -> Result<(), Error> {
        match self.token_of(member, vec![token]).await {
            Err(error) if WayInBug::RefusalsAsSilence.is_planted() => Err(error),
            Ok(_) | Err(Error::NotHere { .. }) => Ok(()),
            // A failed connection has this error, too.
            Err(Error::Unavailable { .. }) if member == self.node() || self.hears(member) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Returns the token for those writes that belong to an epoch.
fn token<'a>(epoch: Epoch, writes: impl Iterator<Item = (&'a NodeId, &'a (Epoch, Hlc))>) -> Token {
    let seen = writes.filter(|(_, (of, _))| *of == epoch).map(|(node, (_, hlc))| (*node, *hlc));
    Token { epoch, seen: seen.collect() }
}
