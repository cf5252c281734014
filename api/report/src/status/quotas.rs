//! Namespaces that have reached a quota, and nodes that cannot record requests.

use std::collections::BTreeMap;

use duet_client::EachNode;
use duet_proto::{
    NamespaceName, NodeId, Quota, Storage, Usage,
    readable::{count, counted, size},
};
use serde::Serialize;

use super::Report;

/// From this part of a quota on, in percent, the report mentions it.
const NEAR_PERCENT: u128 = 90;

/// The highest use of a namespace on any node. `None` if no node has told it.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Used {
    pub bytes: Option<u64>,
    pub keys: Option<u64>,
    pub watches: Option<u64>,
    pub disk: Option<u64>,
}

/// All quotas of a namespace.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Quotas {
    #[serde(flatten)]
    pub quota: Quota,
    pub disk: Option<u64>,
}

/// Returns the quotas and the use of each namespace of which the nodes have told.
pub fn used<'a>(
    answers: &'a EachNode<Vec<Usage>>,
    storage: &'a EachNode<Vec<Storage>>,
) -> BTreeMap<&'a NamespaceName, (Quotas, Used)> {
    let (mut all, mut hidden) = (BTreeMap::<_, (Quotas, Used)>::new(), BTreeMap::new());
    for (node, storage) in each(storage) {
        let (quotas, used) = all.entry(&storage.namespace).or_default();
        quotas.disk = quotas.disk.or(storage.quota);
        used.disk = used.disk.max(storage.disk);
        hidden.insert((node, &storage.namespace), storage.hidden);
    }
    for (node, Usage { namespace, terms, amount, watches, .. }) in each(answers) {
        let (quotas, used) = all.entry(namespace).or_default();
        let amount = amount.map(|amount| amount.without(hidden.get(&(node, namespace)).copied().unwrap_or_default()));
        quotas.quota = terms.quota;
        used.bytes = used.bytes.max(amount.and_then(|amount| amount.bytes));
        used.keys = used.keys.max(amount.map(|amount| amount.keys));
        used.watches = used.watches.max(Some(*watches));
    }
    all
}

/// Returns the items of all answers, each with its node.
fn each<T>(answers: &EachNode<Vec<T>>) -> impl Iterator<Item = (NodeId, &T)> {
    answers.iter().flat_map(|(node, answer)| answer.iter().flatten().map(|item| (*node, item)))
}

impl Report {
    /// Adds what the nodes say of quotas and recorded requests. A full namespace is a matter of its team, and no problem of the
    /// cluster.
    pub fn add_usage(&mut self, answers: &EachNode<Vec<Usage>>, storage: &EachNode<Vec<Storage>>) {
        for (name, (Quotas { quota, disk }, used)) in used(answers, storage) {
            self.quotas.insert(name.to_string(), (Quotas { quota, disk }, used));
            let quotas = [
                ("bytes", used.bytes.zip(quota.bytes), size as fn(u64) -> String),
                ("keys", used.keys.zip(quota.keys), count),
                ("disk", used.disk.zip(disk), size),
            ];
            for (what, both, text) in quotas {
                let Some((used, limit)) =
                    both.filter(|(used, limit)| u128::from(*used) * 100 >= u128::from(*limit) * NEAR_PERCENT)
                else {
                    continue;
                };
                let limit = match what {
                    "keys" => counted(limit, "key"),
                    "disk" => format!("{} on disk", size(limit)),
                    _ => size(limit),
                };
                let used = text(used);
                let history = if what == "disk" { " and compact any history" } else { "" };
                self.notes.push(format!(
                    "{name} has a quota of {limit} and uses {used}; delete some data{history}, or raise the quota: \
                     duet ns quota {name} --{what} …"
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
