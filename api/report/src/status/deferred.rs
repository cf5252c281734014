//! The nodes that are cut off, and the deferred writes in the report.

use std::collections::BTreeMap;

use duet_proto::{
    Mode, NamespaceId, NodeReport,
    readable::{counted, moment, span},
};
use serde::Serialize;

use super::Report;
use crate::{Reports, text::some_of};

/// The deferred writes of a namespace, on the nodes that have answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DeferredCounts {
    pub waiting: u64,
    pub refused: u64,
}

impl Report {
    /// Adds the outboxes of the nodes. Refused writes need a decision, so their note comes first.
    pub(super) fn add_outboxes(&mut self, reports: &Reports) {
        for outbox in reports.values().flatten().flat_map(|report| &report.outboxes) {
            let counts = self.deferred.entry(outbox.namespace.to_string()).or_default();
            counts.waiting += outbox.waiting;
            counts.refused += outbox.refused;
        }
        let refused = self.deferred_note("refused", " --refused", |counts| counts.refused);
        let waiting = self.deferred_note("waiting", "", |counts| counts.waiting);
        self.notes.splice(..0, refused.into_iter().chain(waiting));

        // Several nodes may have heard of a site, and the latest contact counts.
        let mut contacts = Vec::from_iter(reports.values().flatten().flat_map(|report| &report.sites));
        contacts.sort_by_key(|contact| contact.last_ms);
        let of_sites = BTreeMap::from_iter(contacts.iter().map(|contact| (&contact.site, contact.report.refused)));
        self.refused_at_sites = of_sites.values().sum();
        if self.refused_at_sites > 0 {
            let all = counted(self.refused_at_sites, "write");
            self.notes
                .insert(0, format!("{all} of sites refused; see `duet site list`, and `duet deferred NAMESPACE`"));
        }
    }

    fn deferred_note(&self, state: &str, option: &str, number: fn(&DeferredCounts) -> u64) -> Option<String> {
        let names = self.deferred.iter().filter(|(_, counts)| number(counts) > 0).map(|(name, _)| name);
        let names = Vec::from_iter(names);
        let first = names.first()?;
        let all = counted(self.deferred.values().map(number).sum(), "deferred write");
        Some(format!("{all} {state} in {}; to list them, run `duet deferred {first}{option}`", some_of(&names)))
    }

    /// Adds a problem for each node that is cut off. It explains most other problems, so it comes first.
    pub(super) fn add_cut_off(&mut self, reports: &Reports, now_ms: u64) {
        let mut problems = Vec::new();
        for row in &mut self.nodes {
            let Some(Ok(report)) = reports.get(&row.id) else { continue };
            row.cut_off_since_ms = report.cut_off_since_ms;
            if let Some(since_ms) = report.cut_off_since_ms {
                problems.push(format!(
                    "node {} is cut off from the majority since {} UTC ({}){}",
                    row.id,
                    moment(since_ms),
                    span(now_ms.saturating_sub(since_ms)),
                    what_works(report)
                ));
            }
        }
        self.problems.splice(..0, problems);
        self.healthy = self.problems.is_empty();
    }
}

/// Returns clauses about the requests that a cut-off node serves, and the writes that wait there.
fn what_works(report: &NodeReport) -> String {
    let replicas = || report.status.namespaces.iter().filter(|replica| replica.id != NamespaceId::SYSTEM);
    let mut text = String::new();
    if replicas().any(|replica| replica.mode == Mode::Eventual) {
        text += "; its eventual namespaces serve reads, and writes that need one copy";
    }
    if replicas().any(|replica| replica.mode == Mode::Strong) {
        text += "; its strong namespaces serve local reads";
    }
    let accepting = report.outboxes.iter().filter(|outbox| outbox.accepts);
    let accepting = Vec::from_iter(accepting.map(|outbox| &outbox.namespace));
    if !accepting.is_empty() {
        text += &format!("; it accepts deferred writes to {}", some_of(&accepting));
    }
    let waiting: u64 = report.outboxes.iter().map(|outbox| outbox.waiting).sum();
    if waiting > 0 || !accepting.is_empty() {
        text += &format!("; it has {}", counted(waiting, "waiting write"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use duet_proto::{NodeId, deferred::OutboxStatus};

    use super::*;
    use crate::{samples, status::assemble};

    #[test]
    fn a_cut_off_node_says_since_when_and_what_waits() {
        let (topology, answers) = samples::answers();
        let mut reports = samples::reports(&answers);
        let third = reports.get_mut(&NodeId(3)).unwrap().as_mut().unwrap();
        let namespace = "orders".parse().unwrap();
        third.cut_off_since_ms = Some(60_000);
        third.outboxes =
            vec![OutboxStatus { namespace, accepts: true, waiting: 2, refused: 1, bytes: 90, oldest_ms: None }];

        let report = assemble(&topology, &reports, Duration::from_secs(90));
        let problem = &report.problems[0];
        assert!(problem.starts_with("node 3 is cut off from the majority since 1970-01-01 00:01:00"), "{problem}");
        assert!(problem.ends_with("it accepts deferred writes to orders; it has 2 waiting writes"), "{problem}");
        assert!(
            !report.healthy
                && report.summary(super::super::Extent::Screen).contains("`duet deferred orders --refused`")
        );
        assert_eq!(report.nodes[2].cut_off_since_ms, Some(60_000));
        assert_eq!(report.deferred["orders"], DeferredCounts { waiting: 2, refused: 1 });
    }
}
