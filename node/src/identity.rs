//! One identity is one machine. These tasks end a node that has lost the right to its id.
//!
//! | the machine has | which shows when |
//! | --- | --- |
//! | a copy of the disk of a running node | a peer has both processes, or the original answers at the node's address |
//! | an earlier state of its own disk | a peer knows a later one |
//! | the disk of a removed or lost node | a peer refuses its greeting |
//!
//! A node with peers learns all this in its first greeting, before it learns the time that a write needs. A node that is its own
//! majority needs no greeting, so [`check_at_start`] lets its clients wait.

use std::time::Duration;

use duet_router::Planted;
use futures::FutureExt;
use tokio::time::sleep;

use crate::{Node, clocks};

/// A peer that tries to reach a node calls it at least once in this time.
const CALL_TIME: Duration = Duration::from_secs(1);
/// The pause between two calls of a lone node to its own address.
const OWN_CALL_PAUSE: Duration = Duration::from_secs(10);

/// Waits until a node without peers has had the chance to be refused. Returns the reason if it is a copy.
///
/// `registered_at` is its address before this start. A new node has none, and need not wait.
pub(crate) async fn check_at_start(node: &Node, registered_at: Option<String>) -> Option<String> {
    let config = node.config();
    let registered = &registered_at?;
    if !is_alone(node) || node.router().has_planted(Planted::LoneNodeServesAtOnce) {
        return None;
    }

    // A clone may have got an address of its own. The original then has the registered one.
    let moved = async { if *registered == config.advertise { None } else { refuse_if_copy(node, registered).await } };
    // Nodes may have joined after the time of this disk. They know this node, and call it.
    let (moved, unmoved, ()) = tokio::join!(moved, check_own_address(node), sleep(CALL_TIME));
    moved.or(unmoved)
}

/// Ends if another process with the identity of this node runs, and has the better right.
pub(crate) async fn stop_if_copied(node: Node) -> String {
    let by_peer = async {
        node.endpoint().peers().copied().await;
        match refusal_as_copy(&node) {
            Some(why) => why,
            None => std::future::pending().await,
        }
    };
    // The original may have been off while its clone started.
    let by_address = async {
        loop {
            sleep(OWN_CALL_PAUSE).await;
            if is_alone(&node)
                && let Some(why) = check_own_address(&node).await
            {
                return why;
            }
        }
    };
    tokio::select! { biased; why = by_peer => why, why = by_address => why }
}

/// Returns the reason why this process must end, if a peer knows another one with the identity of this node.
pub(crate) fn refusal_as_copy(node: &Node) -> Option<String> {
    node.endpoint().peers().copied().now_or_never()?;
    // A peer that has just started may refuse the registered process by mistake, so the catalog decides.
    node.router().must_yield().then(|| {
        let advice = node.router().advice_to_add();
        format!("another process with the identity of this node is running, so one has a copy of its disk. {advice}")
    })
}

/// Tells the peers when the catalog contains this start. Ends if the node's disk has gone back in time, or the cluster has
/// continued without the node.
pub(crate) async fn refuse_old_disk(node: Node) -> String {
    let peers = node.endpoint().peers().clone();
    let registered = async {
        node.router().registered().await;
        peers.set_registered();
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = peers.behind() => node.router().refuse_disk().await.to_string(),
        () = peers.lost() => node.router().refuse_lost().await.to_string(),
        () = peers.outvoted() => node.router().refuse_outvoted().await.to_string(),
        never = registered => never,
    }
}

fn is_alone(node: &Node) -> bool {
    clocks::others(node.config(), &node.router().view()).is_empty()
}

async fn check_own_address(node: &Node) -> Option<String> {
    let address = &node.config().advertise;
    if node.endpoint().peers().is_on_this_machine(address).await { None } else { refuse_if_copy(node, address).await }
}

async fn refuse_if_copy(node: &Node, address: &str) -> Option<String> {
    if !node.endpoint().peers().finds_other_process(address).await {
        return None;
    }
    Some(node.router().refuse_copy(address).await.to_string())
}
