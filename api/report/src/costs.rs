//! What a switch to eventual costs the clients of a namespace.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Client, ClientError, EachNode};
use duet_proto::{
    NamespaceName, Op, Outcome, RecentClient, Retention,
    readable::{counted, quoted, span},
};
use duet_routing::Routed;

use crate::past::nodes;

/// The time for each question. A switch must not wait long for a warning.
const PATIENCE: Duration = Duration::from_secs(2);
/// The number of clients that are named.
const NAMED: usize = 5;

/// Returns a sentence for each thing that a strong namespace loses in a switch to eventual, or may lose.
pub async fn costs(client: &Client, name: &NamespaceName) -> Vec<String> {
    let admin = client.admin().timeout(PATIENCE);
    let (history, leases, clients) =
        tokio::join!(admin.history(name.as_str()), leases(client, name), admin.comparing(name.as_str()));
    judge(history, leases, clients)
}

async fn leases(client: &Client, name: &NamespaceName) -> Result<usize, ClientError> {
    let namespace = client.namespace(name.as_str())?.timeout(PATIENCE);
    match namespace.routing().run(Op::Leases { id: None }).await?.outcome {
        Outcome::Leases { leases, .. } => Ok(leases.len()),
        _ => Err(ClientError::Unexpected { from: format!("namespace {name}"), what: "no list of leases".into() }),
    }
}

/// Returns the known costs, and a warning for each question without an answer.
fn judge(
    history: Result<Option<Retention>, ClientError>,
    leases: Result<usize, ClientError>,
    clients: Result<EachNode<Vec<RecentClient>>, ClientError>,
) -> Vec<String> {
    let known_clients = clients.iter().flat_map(|nodes| nodes.values()).flatten().flatten().cloned().collect();
    let mut costs = describe(history.clone().unwrap_or_default(), leases.clone().unwrap_or_default(), &known_clients);

    for (error, question) in [(history.err(), "a history is lost"), (leases.err(), "leases and locks end")] {
        if let Some(error) = error {
            costs.push(format!("it is not known whether {question}: {error}"));
        }
    }
    match clients {
        Err(error) => costs.push(format!("it is not known whether clients use comparisons: {error}")),
        Ok(answers) => {
            let silent = Vec::from_iter(answers.iter().filter(|(_, answer)| answer.is_err()).map(|(node, _)| *node));
            if !silent.is_empty() {
                costs.push(format!("it is not known whether the clients of {} use comparisons", nodes(&silent)));
            }
        }
    }
    costs
}

fn describe(history: Option<Retention>, leases: usize, clients: &BTreeSet<RecentClient>) -> Vec<String> {
    let mut costs = Vec::new();
    if let Some(history) = history {
        let length = match history {
            Retention::Millis(ms) => span(ms),
            Retention::Revisions(count) => counted(count, "revision"),
        };
        costs.push(format!(
            "the history of up to {length} is lost: earlier values cannot be read again, also after a switch back"
        ));
    }
    if leases > 0 {
        let leases = counted(leases as u64, "lease");
        costs.push(format!("clients hold {leases}: their locks and elections end unless a client of etcd holds them, and duet lock stops its command"));
    }
    if !clients.is_empty() {
        let name = |RecentClient { user, host }: &RecentClient| {
            let user = user.as_ref().map_or("a client".into(), |user| quoted(user.as_bytes()));
            host.map_or(user.clone(), |host| format!("{user} at {host}"))
        };
        let mut names = Vec::from_iter(clients.iter().take(NAMED).map(name)).join(", ");
        if clients.len() > NAMED {
            names += &format!(" and {} more", clients.len() - NAMED);
        }
        costs.push(format!(
            "comparisons will be refused, and these clients have used them in the last ten minutes: {names}"
        ));
    }
    costs
}

#[cfg(test)]
mod tests {
    use duet_proto::NodeId;

    use super::*;

    #[test]
    fn a_missing_answer_is_a_warning() {
        assert_eq!(judge(Ok(None), Ok(0), Ok([(NodeId(2), Ok(Vec::new()))].into())), [""; 0]);

        let silence = || ClientError::Unreachable { tried: Vec::new() };
        let costs = judge(Err(silence()), Err(silence()), Ok([(NodeId(2), Err(silence()))].into()));
        assert!(costs[0].starts_with("it is not known whether a history is lost"), "{costs:?}");
        assert!(costs[1].starts_with("it is not known whether leases and locks end"), "{costs:?}");
        assert_eq!(costs[2], "it is not known whether the clients of node 2 use comparisons");
    }
}
