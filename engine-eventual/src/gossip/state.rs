//! The format of the gossiped state: one key per namespace, `ns.ID`. Its value has the epoch, mode,
//! hash of the frontier, digest and lag, separated by spaces. The key `machine` has free space, load and zone.

use std::collections::BTreeMap;

use chitchat::NodeState;
use duet_proto::{Digest, Epoch, Mode, NamespaceId};

use super::{MachineGossip, ReplicaGossip};
use crate::Frontier;

/// The largest number of namespaces in a node's state; the others are left out. Each takes about
/// 100 bytes on every node.
const MAX_NAMESPACES: usize = 2048;
/// The largest number of namespaces that are updated in one round. chitchat transfers only changes.
const PER_ROUND: usize = 256;

const PREFIX: &str = "ns.";
const MACHINE: &str = "machine";

/// Returns a hash of a frontier that is the same on all nodes.
pub(crate) fn hash(frontier: &Frontier) -> u64 {
    let entries = frontier.iter().flat_map(|(node, hlc)| {
        let mut entry = [0; 12];
        entry[..4].copy_from_slice(&node.0.to_be_bytes());
        entry[4..].copy_from_slice(&hlc.0.to_be_bytes());
        entry
    });
    xxhash_rust::xxh3::xxh3_64(&entries.collect::<Vec<u8>>())
}

impl ReplicaGossip {
    fn to_text(self) -> String {
        let mode = if self.mode == Mode::Strong { "strong" } else { "eventual" };
        format!("{} {mode} {:016x} {:032x} {}", self.epoch, self.frontier, self.digest.0, self.lag_ms)
    }

    fn parse(value: &str) -> Option<ReplicaGossip> {
        let mut parts = value.split(' ');
        let replica = ReplicaGossip {
            epoch: Epoch(parts.next()?.parse().ok()?),
            mode: match parts.next()? {
                "strong" => Mode::Strong,
                "eventual" => Mode::Eventual,
                _ => return None,
            },
            frontier: u64::from_str_radix(parts.next()?, 16).ok()?,
            digest: Digest(u128::from_str_radix(parts.next()?, 16).ok()?),
            lag_ms: parts.next()?.parse().ok()?,
        };
        parts.next().is_none().then_some(replica)
    }
}

impl MachineGossip {
    pub(super) fn publish(&self, state: &mut NodeState) {
        state.set(
            MACHINE,
            format!("{} {} {}", self.free, self.load, self.zone.as_ref().map_or("", |zone| zone.as_str())),
        );
    }

    pub(super) fn parse(state: &NodeState) -> Option<MachineGossip> {
        let mut parts = state.get(MACHINE)?.split(' ');
        let free = parts.next()?.parse().ok()?;
        let load = parts.next()?.parse().ok()?;
        Some(MachineGossip { free, load, zone: parts.next()?.parse().ok() })
    }
}

/// The state that this node has published in the current run of the gossip task.
#[derive(Default)]
pub(super) struct Published {
    replicas: BTreeMap<NamespaceId, ReplicaGossip>,
    /// The namespace at which the last round ended, so that all get their turn.
    after: Option<NamespaceId>,
}

impl Published {
    /// Publishes the changes.
    pub(super) fn publish(&mut self, state: &mut NodeState, replicas: &BTreeMap<NamespaceId, ReplicaGossip>) {
        let kept: BTreeMap<_, _> =
            replicas.iter().take(MAX_NAMESPACES).map(|(id, replica)| (*id, *replica)).collect();
        let removed = self.replicas.extract_if(.., |id, _| !kept.contains_key(id));
        removed.for_each(|(id, _)| state.delete(&key(id)));
        let changed = |(id, replica): &(&NamespaceId, &ReplicaGossip)| self.replicas.get(*id) != Some(*replica);
        let from = self.after.map_or(NamespaceId(0), |id| NamespaceId(id.0.saturating_add(1)));
        let turn: Vec<_> = (kept.range(from..).chain(kept.range(..from)).filter(changed).take(PER_ROUND))
            .map(|(id, replica)| (*id, *replica))
            .collect();
        for (id, replica) in turn {
            state.set(key(id), replica.to_text());
            self.replicas.insert(id, replica);
            self.after = Some(id);
        }
    }
}

fn key(id: NamespaceId) -> String {
    format!("{PREFIX}{id}")
}

/// Returns the namespaces in the state of a node. Entries that cannot be parsed are left out.
pub(super) fn parse_state(state: &NodeState) -> BTreeMap<NamespaceId, ReplicaGossip> {
    let replicas = state.iter_prefix(PREFIX).take(MAX_NAMESPACES).filter_map(|(key, value)| {
        let id = key.strip_prefix(PREFIX)?.parse().ok()?;
        Some((NamespaceId(id), ReplicaGossip::parse(&value.value)?))
    });
    replicas.collect()
}

#[cfg(test)]
mod tests {
    use duet_proto::{Hlc, NodeId};
    use proptest::prelude::*;

    use super::*;

    const REPLICA: ReplicaGossip = ReplicaGossip {
        epoch: Epoch(3),
        mode: Mode::Eventual,
        frontier: 0xfeed,
        digest: Digest(u128::MAX),
        lag_ms: 1200,
    };

    #[test]
    fn a_published_state_can_be_parsed() {
        assert_eq!(REPLICA.to_text(), "3 eventual 000000000000feed ffffffffffffffffffffffffffffffff 1200");
        assert_eq!(ReplicaGossip::parse(&REPLICA.to_text()), Some(REPLICA));
        assert_eq!(ReplicaGossip::parse(&(REPLICA.to_text() + " more")), None);
    }

    #[test]
    fn equal_frontiers_have_equal_hashes() {
        let frontier = |entries: &[(u32, u64)]| entries.iter().map(|(n, h)| (NodeId(*n), Hlc(*h))).collect();
        assert_eq!(hash(&frontier(&[(1, 5), (2, 7)])), hash(&frontier(&[(2, 7), (1, 5), (3, 0)])));
        assert_ne!(hash(&frontier(&[(1, 5)])), hash(&frontier(&[(1, 6)])));
    }

    proptest! {
        #[test]
        fn no_text_panics(text in ".{0,80}") {
            let _ = ReplicaGossip::parse(&text);
        }
    }
}
