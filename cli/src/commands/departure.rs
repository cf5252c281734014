//! Tells an operator what would leave the cluster with a node.

use std::collections::BTreeMap;

use duet_client::{Client, NodeId};
use duet_command::{
    failure::Failure,
    output::{count, say},
    prompt::{accept, agree},
};
use duet_proto::{NodeReport, deferred::OutboxStatus};
use duet_report::{collect, text::some_of};

/// How often a node that may have deferred writes is asked again, before it counts as silent.
const REPEATS: usize = 4;

/// A node that is about to be removed or replaced.
pub(super) struct Departure {
    node: NodeId,
    /// The reports of all nodes that answer. There is none if the node has never started.
    reports: BTreeMap<NodeId, NodeReport>,
}

impl Departure {
    pub(super) async fn of(client: &Client, node: NodeId) -> Result<Departure, Failure> {
        let topology = client.topology().await.or_else(|error| client.last_topology().ok_or(error))?;
        let started = Vec::from_iter(topology.nodes.iter().filter(|known| known.boot.0 > 0).map(|known| known.id));
        let asked = if started.contains(&node) { &started[..] } else { &[] };
        let mut reports = collect::reports_of(client, asked).await;

        // A busy node can miss the short deadline of a report. Only its own report says what would be lost with it.
        for _ in 0..REPEATS {
            if !reports.contains_key(&node) && !collect::deferring(&reports).is_empty() {
                reports.extend(collect::reports_of(client, &[node]).await);
            }
        }
        Ok(Departure { node, reports })
    }

    pub(super) fn answers(&self) -> bool {
        self.reports.contains_key(&self.node)
    }

    /// Asks about each loss, unless `yes` has confirmed all.
    pub(super) fn confirm(&self, yes: bool) -> Result<(), Failure> {
        self.confirm_deferred(yes).and_then(|()| self.confirm_signer(yes))
    }

    pub(super) fn confirm_deferred(&self, yes: bool) -> Result<(), Failure> {
        let node = self.node;
        let Some(own) = self.reports.get(&node) else {
            let names = collect::deferring(&self.reports);
            let loss = (!names.is_empty()).then(|| {
                format!("node {node} does not answer, and deferred writes to {} may be lost with it", some_of(&names))
            });
            return accept(loss.as_slice(), yes, "Continue?");
        };

        let listed = Vec::from_iter(own.outboxes.iter().filter(|outbox| outbox.waiting + outbox.refused > 0));
        for OutboxStatus { namespace, waiting, refused, .. } in &listed {
            say(format!(
                "node {node} has deferred writes to {namespace}: {} waiting, {} refused; to save them, run: \
                 duet deferred {namespace} --json",
                count(*waiting),
                count(*refused)
            ));
        }
        if listed.is_empty() || yes { Ok(()) } else { agree("These writes are lost with the node. Continue?") }
    }

    pub(super) fn confirm_signer(&self, yes: bool) -> Result<(), Failure> {
        let node = self.node;
        let signers = Vec::from_iter(self.reports.iter().filter(|(_, report)| report.signs).map(|(id, _)| *id));
        if signers == [node] {
            say(format!(
                "node {node} is the only running signer; first give its pki/ca.key to another node, as `tls.ca_key`"
            ));
            return if yes { Ok(()) } else { agree("Without a signer, all certificates expire. Continue?") };
        }
        if signers.contains(&node) {
            say(format!(
                "node {node} is a signer: it erases its pki/ca.key when it leaves, and the context on its machine ends"
            ));
        }
        Ok(())
    }
}
