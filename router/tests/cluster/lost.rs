//! The steps of an operator after the loss of a disk, as `specs/catalog.md` describes them.

use duet_proto::{Admin, Consistency, DataRequest, Epoch, Error, Hlc, Mode, NodeId, Op, Outcome, Response, Token};

use super::{
    harness::{Cluster, name, request},
    switch::{ask, show, switched},
};

fn forget(namespace: &str, node: u32) -> Admin {
    Admin::Forget { name: name(namespace), node: NodeId(node) }
}

fn remove(node: u32) -> Admin {
    Admin::RemoveNode { node: NodeId(node) }
}

/// Each refusal names the command that helps.
async fn refused(cluster: &Cluster, admin: Admin, way: &str) {
    let error = cluster.admin(1, admin).await.unwrap_err().to_string();
    assert!(error.contains(way), "{error}");
}

/// The catalog no longer contains the node, and its group continues without it.
async fn is_out(cluster: &Cluster, node: u32) {
    assert_eq!(cluster.admin(1, remove(node)).await, Ok(Response::Done));
    let voters = |cluster: &Cluster| {
        let group = cluster.nodes[&1].engine.group(duet_proto::NamespaceId::SYSTEM, duet_proto::Epoch::FIRST);
        group.unwrap().voters
    };
    cluster.until(|cluster| !voters(cluster).contains(&NodeId(node))).await;
}

#[tokio::test(start_paused = true)]
async fn another_node_takes_the_place_of_a_lost_one() {
    let mut cluster = Cluster::start(4).await;
    cluster.create(1, "orders", &[1, 2, 3]).await.unwrap();
    cluster.create_eventual(1, "carts", &[1, 2, 3], 1).await;
    for namespace in ["orders", "carts"] {
        cluster.put(1, namespace, "k", "v").await;
    }
    cluster.reads(2, "carts", "k", "v").await;
    cluster.crash(3);
    refused(&cluster, remove(3), "duet ns replicas carts").await;
    for namespace in ["orders", "carts"] {
        cluster.set_members(1, namespace, &[1, 2, 4]).await.unwrap();
        cluster.reads(4, namespace, "k", "v").await;
    }
    refused(&cluster, remove(3), "duet ns forget carts 3").await;
    cluster.info(1, forget("carts", 3)).await.unwrap();
    let stable = |cluster: &Cluster| {
        let view = cluster.nodes[&1].router.view();
        view.namespaces.values().all(|entry| !entry.record.involved().contains(&NodeId(3)) || entry.record.id.0 == 0)
    };
    cluster.until(stable).await;
    // A session has seen writes that only the lost node had.
    let seen = vec![(NodeId(3), Hlc::from_millis(2_000_000_000_000))];
    let token = Token { epoch: Epoch::FIRST, seen };
    let read = DataRequest { tokens: vec![token], ..request("carts", Op::Get { key: "k".into() }) };
    cluster.ask(2, read).await.unwrap();
    is_out(&cluster, 3).await;
    for namespace in ["orders", "carts"] {
        cluster.put(2, namespace, "k", "w").await;
        cluster.reads(4, namespace, "k", "w").await;
    }
}

/// One namespace had its only replica on the lost node. Another one lost its majority during a
/// change of its members.
#[tokio::test(start_paused = true)]
async fn a_namespace_without_a_majority_can_be_read_and_deleted() {
    let mut cluster = Cluster::start(5).await;
    cluster.create(1, "alone", &[5]).await.unwrap();
    cluster.create(1, "orders", &[1, 4, 5]).await.unwrap();
    cluster.put(1, "orders", "k", "v").await;
    let local = DataRequest { consistency: Consistency::Local, ..request("orders", Op::Get { key: "k".into() }) };
    while !matches!(cluster.ask(1, local.clone()).await.unwrap().outcome, Outcome::Value(Some(_))) {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    cluster.crash(4);
    cluster.crash(5);
    cluster.set_members(1, "orders", &[1, 2, 3]).await.unwrap();
    refused(&cluster, remove(4), "duet ns delete orders").await;
    let read = cluster.ask(1, local).await.unwrap();
    assert!(
        matches!(read.outcome, Outcome::Value(Some((_, value))) if value == "v"),
        "what a member has can be read"
    );
    for namespace in ["alone", "orders"] {
        let unfinished = cluster.admin(1, Admin::DeleteNamespace { name: name(namespace) }).await;
        assert!(unfinished.is_err(), "it waits for nodes that may return: {unfinished:?}");
    }
    is_out(&cluster, 4).await;
    is_out(&cluster, 5).await;
    assert_eq!(cluster.names(1).await, ["_system"]);
    cluster.create(1, "orders", &[]).await.unwrap();
    cluster.put(1, "orders", "k", "again").await;
}

/// The node was outside the base set of a switch and does not return.
#[tokio::test(start_paused = true)]
async fn a_lost_member_with_late_writes_can_be_given_up() {
    let mut cluster = Cluster::start(3).await;
    cluster.create_eventual(1, "n", &[], 1).await;
    cluster.put(1, "n", "k", "v").await;
    cluster.crash(3);
    ask(&cluster, 1, Mode::Strong, &[3]).await;
    switched(&cluster, &[1, 2], Mode::Strong).await;
    let members = Admin::SetMembers { name: name("n"), members: vec![NodeId(1), NodeId(2)] };
    refused(&cluster, members.clone(), "duet ns forget n 3").await;
    cluster.info(1, forget("n", 3)).await.unwrap();
    cluster.info(1, members).await.unwrap();
    let moved = |cluster: &Cluster| {
        let view = cluster.nodes[&1].router.view();
        view.namespace(&name("n")).is_some_and(|entry| entry.record.members.len() == 2)
    };
    cluster.until(moved).await;
    is_out(&cluster, 3).await;
    assert_eq!(show(&cluster, 1).await.history[0].forgotten, [NodeId(3)]);
    let error = cluster.admin(1, Admin::AddNode { address: "node2:7000".into() }).await.unwrap_err();
    assert!(matches!(&error, Error::InvalidRequest { why } if why.contains("duet node replace 2")), "{error}");
}
