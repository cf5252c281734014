//! Namespaces that have reached a quota, and nodes that cannot record requests.

use duet_client::EachNode;
use duet_proto::Usage;

use super::Report;
use crate::{
    commands::terms::used,
    output::{count, size},
};

/// From this part of a quota on, in percent, the report mentions it.
const NEAR_PERCENT: u128 = 90;

impl Report {
    /// Adds what the nodes say of quotas and recorded requests. A full namespace is a matter of its team, and no problem of the
    /// cluster.
    pub(crate) fn tell_of_usage(&mut self, answers: &EachNode<Vec<Usage>>) {
        for (name, (quota, used)) in used(answers) {
            let quotas = [
                ("bytes", used.bytes.zip(quota.bytes), size as fn(u64) -> String),
                ("keys", used.keys.zip(quota.keys), count),
            ];
            for (what, both, text) in quotas {
                let Some((used, limit)) =
                    both.filter(|(used, limit)| u128::from(*used) * 100 >= u128::from(*limit) * NEAR_PERCENT)
                else {
                    continue;
                };
                let (used, limit) = (text(used), text(limit));
                self.notes.push(format!(
                    "{name} uses {used} of its quota of {what}, {limit}; delete some data, or raise it: duet ns quota {name} --{what} …"
                ));
            }
        }
        for (node, usage) in answers {
            for Usage { namespace, .. } in usage.iter().flatten().filter(|usage| usage.unrecorded) {
                self.problems.push(format!("node {node} cannot record the requests of {namespace}; see its log, and free space in its `audit.dir`"));
            }
        }
        self.healthy = self.problems.is_empty();
    }
}
