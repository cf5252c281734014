//! The cluster to which a client talks. Old machines can wake up under its name: nodes that a recovery has declared lost, and those
//! of the cluster whose snapshot it has restored. A client that has seen the present cluster refuses both.

use duet_proto::{
    NodeId,
    founding::{Founding, GreetingFields},
    recovery::Generation,
};

use crate::Refusal;

/// A node, by its greeting.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) node: NodeId,
    pub(crate) fields: GreetingFields,
}

/// The facts that a client has learned from all greetings.
#[derive(Debug, Default)]
pub(crate) struct KnownCluster {
    pub(crate) founding: Option<Founding>,
    founded_ms: u64,
    /// Whether the client runs in a node, which never changes its cluster.
    is_fixed: bool,
    generation: Generation,
    /// How often the client has gone on to a later cluster.
    pub(crate) successions: u64,
}

impl KnownCluster {
    /// Lets the client stay with one cluster.
    pub(crate) fn fix(&mut self, founding: &Founding) {
        self.founding = Some(founding.clone());
        self.is_fixed = true;
    }

    /// Learns of a recovery. Returns whether that is news.
    pub(crate) fn advance(&mut self, generation: &Generation) -> bool {
        self.generation.advance(generation)
    }

    /// Learns from a greeting, unless it comes from an earlier cluster.
    pub(crate) fn learn(&mut self, server: &Server, generation: &Generation) {
        let fields = &server.fields;
        if let Some(founding) = &fields.founding {
            if self.is_foreign(server) {
                if self.is_fixed || fields.founded_ms <= self.founded_ms {
                    return;
                }
                *self = KnownCluster { successions: self.successions + 1, ..KnownCluster::default() };
            }
            self.founding.get_or_insert_with(|| founding.clone());
            self.founded_ms = self.founded_ms.max(fields.founded_ms);
        }
        if !self.is_foreign(server) {
            self.advance(generation);
        }
    }

    /// Returns the reason why the client must not talk to a node, if there is one.
    pub(crate) fn refusal(&self, server: &Server) -> Option<Refusal> {
        if self.is_foreign(server) {
            return Some(Refusal::OtherFounding);
        }
        self.generation.is_lost(server.node).then_some(Refusal::Lost)
    }

    fn is_foreign(&self, server: &Server) -> bool {
        self.founding
            .as_ref()
            .zip(server.fields.founding.as_ref())
            .is_some_and(|(ours, theirs)| !ours.is_same(theirs))
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::DiskId;

    use super::*;

    fn founded_at(founded_ms: u64) -> Server {
        let founding = Some(Founding([(NodeId(1), Some(DiskId(founded_ms)))].into()));
        let fields = GreetingFields { founding, founded_ms, ..GreetingFields::default() };
        Server { node: NodeId(1), fields }
    }

    #[test]
    fn a_client_chooses_the_later_cluster_in_any_order() {
        for order in [[5, 9], [9, 5]] {
            let mut known = KnownCluster::default();
            order.iter().for_each(|time| known.learn(&founded_at(*time), &Generation::default()));

            assert_eq!(known.refusal(&founded_at(9)), None);
            assert_eq!(known.refusal(&founded_at(5)), Some(Refusal::OtherFounding));
        }
    }

    #[test]
    fn a_node_stays_with_its_cluster() {
        let mut known = KnownCluster::default();
        known.fix(&founded_at(5).fields.founding.unwrap());
        known.learn(&founded_at(9), &Generation::default());
        assert_eq!(known.refusal(&founded_at(9)), Some(Refusal::OtherFounding));
    }
}
