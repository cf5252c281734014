//! Certificates that expire soon, and certificate files that a node cannot use.

use std::collections::BTreeMap;

use duet_proto::{Certificate, CertificateEnd, CertificateStatus, NodeId, NodeStatus, readable};

use super::Report;

impl Report {
    /// Adds the signers, and the nodes that cannot renew certificates.
    pub(super) fn add_renewals(&mut self, reports: &crate::Reports) {
        for report in reports.values().flatten() {
            let node = report.status.node;
            self.signers.extend(report.signs.then_some(node));
            self.add_problems(
                report.renewal_fault.iter().map(|why| format!("node {node}: certificates are not renewed: {why}")),
            );
        }
        if let [only] = self.signers[..]
            && self.nodes.len() > 1
        {
            self.notes.push(format!("node {only} is the only running signer; without it, no certificate is renewed"));
        } else if self.signers.len() > 1 && self.signers.len() < self.nodes.len() {
            self.notes.push(format!("the running signers are nodes {}", crate::text::some_of(&self.signers)));
        }
    }

    /// Adds what nodes say of their certificates, at a time in seconds since 1970. `ends` lacks the
    /// nodes of earlier versions.
    pub fn add_certificates(
        &mut self,
        answers: &BTreeMap<NodeId, Result<NodeStatus, String>>,
        ends: &BTreeMap<NodeId, Vec<CertificateEnd>>,
        now_s: i64,
    ) {
        for (node, status) in answers.iter().filter_map(|(node, answer)| Some((node, answer.as_ref().ok()?))) {
            let certificates = &status.certificates;
            let ends = match ends.get(node) {
                Some(ends) => ends.iter().map(|end| with_lifetime(end, now_s)).collect(),
                None => without_lifetimes(certificates, now_s),
            };
            for (what, left, near) in ends {
                match left {
                    ..=0 => self.problems.push(format!("node {node}: {what} has expired")),
                    _ if near => self.notes.push(format!("node {node}: {what} expires in {}", readable::left(left))),
                    _ => {}
                }
            }
            if let Some(why) = &certificates.fault {
                self.problems.push(format!(
                    "node {node}: the certificates in its files cannot be used: {why}; \
                                            it still uses the previous ones"
                ));
            }
        }
        self.healthy = self.problems.is_empty();
    }
}

/// Returns the words for a certificate: that of the intermediate authority with this name, if there
/// is one.
fn name(certificate: Certificate, intermediate: Option<&str>) -> String {
    match (certificate, intermediate) {
        (Certificate::Node, Some(name)) => format!("the intermediate authority {name:?} in its certificate file"),
        (Certificate::Node, None) => "its certificate".to_owned(),
        (Certificate::Authority, _) => "the certificate of its authority".to_owned(),
    }
}

/// Returns what expires, in how many seconds, and whether that is soon.
fn with_lifetime(end: &CertificateEnd, now_s: i64) -> (String, i64, bool) {
    let intermediate = end.intermediate.then_some(&*end.name);
    (name(end.certificate, intermediate), end.until.saturating_sub(now_s), end.is_near(now_s))
}

/// Returns the same by the ends alone.
fn without_lifetimes(status: &CertificateStatus, now_s: i64) -> Vec<(String, i64, bool)> {
    status.ends(now_s).map(|(which, left)| (name(which, None), left, left < CertificateStatus::SOON_S)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::answers;

    const DAY_S: i64 = 24 * 3600;
    const NOW_S: i64 = 1_000 * DAY_S;

    #[test]
    fn an_end_is_told_of_thirty_days_before_and_a_fault_at_once() {
        let (topology, mut answers) = answers();
        let mut told = |certificates: CertificateStatus| {
            answers.values_mut().flatten().for_each(|status| status.certificates = certificates.clone());
            let mut report = Report::new(&topology, &answers);
            report.add_certificates(&answers, &BTreeMap::new(), NOW_S);
            (report.problems.len(), report.notes.len(), report.healthy)
        };
        let until = |days: i64| CertificateStatus {
            expires: (1_000 + days) * DAY_S,
            authority_expires: 3_000 * DAY_S,
            ..CertificateStatus::default()
        };
        assert_eq!(told(CertificateStatus::default()), (0, 0, true), "nothing is said");
        assert_eq!(told(until(31)), (0, 0, true));
        assert_eq!(told(until(29)), (0, 3, true), "of each node");
        assert_eq!(told(until(0)), (3, 0, false));
        assert_eq!(told(CertificateStatus { fault: Some("no".into()), ..until(31) }), (3, 0, false));
    }

    #[test]
    fn a_short_lifetime_is_warned_of_late_and_an_intermediate_authority_by_name() {
        let (topology, answers) = answers();
        let told = |lifetime_s, left_s| {
            let mut report = Report::new(&topology, &answers);
            let until = NOW_S + left_s;
            let end = CertificateEnd {
                certificate: Certificate::Node,
                name: "Issuing CA".into(),
                intermediate: true,
                from: until - lifetime_s,
                until,
            };
            report.add_certificates(&answers, &BTreeMap::from([(NodeId(1), vec![end])]), NOW_S);
            [report.problems, report.notes].concat()
        };
        assert_eq!(told(DAY_S, DAY_S / 3), [""; 0], "a day, as step-ca issues it");
        assert_eq!(
            told(DAY_S, DAY_S / 5),
            ["node 1: the intermediate authority \"Issuing CA\" in its certificate file expires in 4 hours"]
        );
        assert_eq!(told(30 * DAY_S, 10 * DAY_S), [""; 0], "a month, as Vault issues it");
        assert_eq!(told(3650 * DAY_S, 31 * DAY_S), [""; 0]);
        assert_eq!(told(3650 * DAY_S, 29 * DAY_S).len(), 1);
        assert!(told(DAY_S, -1)[0].ends_with("has expired"));
    }
}
