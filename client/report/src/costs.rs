//! What a switch to eventual costs the clients of a namespace.

use std::{collections::BTreeSet, time::Duration};

use duet_client::Client;
use duet_proto::{
    NamespaceName, Op, Outcome, RecentClient, Retention,
    readable::{counted, quoted, span},
};
use duet_routing::Routed;

/// The time for each question. A switch must not wait long for a warning.
const PATIENCE: Duration = Duration::from_secs(2);
/// The number of clients that are named.
const NAMED: usize = 5;

/// Returns a sentence for each thing that a strong namespace loses in a switch to eventual.
pub async fn costs(client: &Client, name: &NamespaceName) -> Vec<String> {
    let admin = client.admin().timeout(PATIENCE);
    let (history, leases, nodes) =
        tokio::join!(admin.history(name.as_str()), leases(client, name), admin.comparing(name.as_str()));
    let clients = nodes.into_iter().flat_map(|nodes| nodes.into_values()).flatten().flatten().collect();
    describe(history.unwrap_or_default(), leases.unwrap_or_default(), &clients)
}

async fn leases(client: &Client, name: &NamespaceName) -> Option<usize> {
    let namespace = client.namespace(name.as_str()).ok()?.timeout(PATIENCE);
    match namespace.routing().run(Op::Leases { id: None }).await.ok()?.outcome {
        Outcome::Leases { leases, .. } => Some(leases.len()),
        _ => None,
    }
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
        costs.push(format!("clients hold {leases}: their locks and elections end, and duet lock stops its command"));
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
