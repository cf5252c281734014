//! Compares the numbers by which quotas are enforced. Replicas with the same digest must have the same ones.

use std::{collections::BTreeMap, time::Duration};

use duet_client::Client;
use duet_command::{failure::Failure, output::count};
use duet_proto::{Amount, NamespaceInfo, NodeId};
use futures::future::join_all;

/// The time for a member to read all its records.
const RECOUNT: Duration = Duration::from_secs(600);

/// The counts of the members.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// The size of keys and values, for each member that knows it.
    pub(super) bytes: BTreeMap<NodeId, u64>,
    /// A contradiction.
    pub(super) wrong: Option<String>,
}

/// Asks the members that answer for their counts. With `deep`, each also counts its records again.
pub(super) async fn compare(client: &Client, info: &NamespaceInfo, deep: bool) -> Result<Counts, Failure> {
    let told = client.usage(Some(info.name.as_str())).await?.into_iter();
    let told: Vec<_> = told.filter_map(|(node, usage)| Some((node, usage.ok()?.pop()?.amount?))).collect();
    let mut samples: Vec<_> =
        told.iter().map(|(node, amount)| (format!("node {node} has counted"), *amount)).collect();
    let admin = client.admin().timeout(RECOUNT);
    let recounts =
        told.iter().filter(|_| deep).map(async |(node, _)| (*node, admin.recount(info.name.as_str(), *node).await));
    for (node, recounted) in join_all(recounts).await {
        match recounted {
            Ok([records, stored]) => samples.extend([
                (format!("the records of node {node} have"), records),
                (format!("node {node} has stored"), stored),
            ]),
            // The comparison of the records reports a member that cannot be read.
            Err(error) if !error.is_denied() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Counts {
        bytes: told.iter().filter_map(|(node, amount)| Some((*node, amount.bytes?))).collect(),
        wrong: contradiction(&samples),
    })
}

fn contradiction(samples: &[(String, Amount)]) -> Option<String> {
    let mut known = samples.iter().filter_map(|(who, amount)| Some((who, amount.digest, amount.keys, amount.bytes?)));
    let text = |who: &str, keys, bytes| format!("{who} {} keys with {} bytes", count(keys), count(bytes));
    while let Some((who, digest, keys, bytes)) = known.next() {
        if let Some(other) = known.clone().find(|other| other.1 == digest && (other.2, other.3) != (keys, bytes)) {
            return Some(format!(
                "for the same data, {}, but {}",
                text(who, keys, bytes),
                text(other.0, other.2, other.3)
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use duet_proto::Digest;

    use super::*;

    #[test]
    fn only_counts_of_the_same_data_are_compared() {
        let sample = |who: &str, digest, bytes| (who.to_owned(), Amount { digest: Digest(digest), keys: 2, bytes });
        let mut samples = vec![sample("a has", 1, Some(10)), sample("b has", 2, Some(11)), sample("c has", 1, None)];
        assert_eq!(contradiction(&samples), None);
        samples.push(sample("d has", 2, Some(12)));
        assert_eq!(
            contradiction(&samples).unwrap(),
            "for the same data, b has 2 keys with 11 bytes, but d has 2 keys with 12 bytes"
        );
    }
}
