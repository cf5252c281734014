//! Calls of a node's service by each route, as QUIC, the console and etcd's API make them. The route must never change a
//! verdict of the gate, and a forwarded write must run once, also in a switch and while a member is down.

use std::{cell::Cell, sync::Arc, time::Duration};

use duet_client::{Admin, Grant, Grantee, NewNamespace, Right};
use duet_front::{Call, Origin, Route};
use duet_gate::{Charge, ClientContext};
use duet_node::Node;
use duet_proto::{
    Action, ActionResult, Answer, Class, DataRequest, Element, Error, KeyRange, Kind, Level, Lifetime, Mode,
    Mutation, NamespaceName, NodeId, Op, Outcome, Query, Request, Requester, Response, Role, TypedAction, Watch,
    WatchStart, Who,
};
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate, text, until};

const NAMESPACE: &str = "orders";
/// The node that has no replica.
const OUTSIDER: u32 = 4;
/// The acknowledged additions of each phase.
const ADDITIONS: i64 = 20;

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run_routes(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan { nodes: 4, ..Plan::scripted(seed) }, planted).await?;
        let members = NewNamespace { members: [1, 2, 3].map(NodeId).into(), ..NewNamespace::strong() };
        let admin = world.client(1, Role::Admin).await?.admin().timeout(RECOVERY);
        // The catalog needs a moment to learn which nodes have started.
        until(async || admin.create_namespace(NAMESPACE, members.clone()).await.map_err(text)).await?;
        let grant = Grant::new(NAMESPACE, [Right::Read, Right::Write]).map_err(text)?.of(KeyRange::prefix("team/"));
        until(async || admin.grant(Grantee::User("team".into()), grant.clone()).await.map_err(text)).await?;
        admin.set_closed(None, true).await.map_err(text)?;
        let node = |id: u32| world.machines[&id].node.clone().ok_or(format!("node {id} is down"));
        let (member, outsider) = (node(1)?, node(OUTSIDER)?);
        for node in [&member, &outsider] {
            let is_ready =
                || node.router().gate().policy().is_closed(&name()) && node.router().upgrade().level == Level::NEWEST;
            until(async || is_ready().then_some(()).ok_or("the cluster is not closed, or not at its level".into()))
                .await?;
        }
        for (node, route) in [
            (&member, Route::Local),
            (&member, Route::Member(None)),
            (&outsider, Route::Node(NodeId(2))),
            (&outsider, Route::Member(None)),
            (&outsider, Route::Member(Some(NodeId(3)))),
        ] {
            verdicts(node, route)
                .await
                .map_err(|why| format!("by {route:?} on node {}: {why}", node.config().node))?;
        }
        drop(member);
        a_member_without_its_leader_forwards_reads(&world, &outsider).await?;
        forwarded_writes_run_once(&mut world, &outsider, &admin, seed).await?;
        world.stop();
        Ok(())
    })
}

/// Checks the calls of a user with rights, of a stranger and of a monitor.
async fn verdicts(node: &Node, route: Route) -> Result<(), String> {
    let (team, stranger) = (user(node, "team"), user(node, "stranger"));
    let as_team = Origin::Client(&team, Charge::Request);
    let put = |key: &'static str| Op::Write { mutation: Mutation::put(key, "value") };
    let get = |key: &'static str| Op::Get { key: key.into() };
    let watch =
        |start| Op::Watch(Box::new(Watch { range: KeyRange::all(), start, previous: false, bytes: 100, hold_ms: 0 }));
    until(async || call(node, as_team, route, put("team/1")).await.map_err(text)).await?;

    let Outcome::Watched(position) =
        call(node, Origin::Monitor, route, watch(WatchStart::Now)).await.map_err(text)?
    else {
        return Err("a monitor gets no position".into());
    };
    let changes = || watch(WatchStart::After(position.next.clone()));
    let charges = [Charge::Request, Charge::Part, Charge::OpenWatch];
    for origin in charges.map(|charge| Origin::Client(&stranger, charge)).into_iter().chain([Origin::Monitor]) {
        for op in [get("team/1"), put("team/1"), changes()] {
            match call(node, origin, route, op.clone()).await {
                Err(Error::Denied(_) | Error::Unauthorized { .. }) => {}
                other => return Err(format!("a call without a right is not refused: {op:?} has {other:?}")),
            }
        }
    }
    let outside = call(node, as_team, route, put("other/1")).await;
    if !matches!(outside, Err(Error::Denied(_))) {
        return Err(format!("a call without a right is not refused: a put has {outside:?}"));
    }
    let topology = Call { request: Request::Query(Query::Topology), route, timeout: RECOVERY };
    match node.service().call(Origin::Client(&stranger, Charge::Request), &topology).await {
        Ok(Response::Topology(seen)) if seen.namespaces.iter().all(|info| info.name != name()) => {}
        other => return Err(format!("a stranger sees the namespace: {other:?}")),
    }

    let undone = Action::Put { key: "team/undone".into(), value: "value".into(), lifetime: Lifetime::Unlimited };
    let aborted = call(node, as_team, route, Op::Batch { actions: vec![undone, Action::Abort { reason: 7 }] }).await;
    match (aborted, call(node, as_team, route, get("team/undone")).await) {
        (Err(Error::Aborted { reason: 7 }), Ok(Outcome::Value(None))) => Ok(()),
        other => Err(format!("an abort does not undo its batch: {other:?}")),
    }
}

/// Reads through a member that reaches the third member, but not the leader. Its own replica lacks the value.
async fn a_member_without_its_leader_forwards_reads(world: &World, outsider: &Node) -> Result<(), String> {
    let mut replicas = world.statuses().await.into_values().flatten().filter(|replica| replica.name == name());
    let NodeId(leader) = replicas.find_map(|replica| replica.leader).ok_or("no member knows a leader")?;
    let follower = leader % 3 + 1;
    let node = world.machines[&follower].node.clone().ok_or("a member is down")?;
    world.cut_link(leader, follower, true);
    let put = Op::Write { mutation: Mutation::put("team/new", "value") };
    let (writer, reader) = (user(outsider, "team"), user(&node, "team"));
    call(outsider, Origin::Client(&writer, Charge::Request), Route::Member(None), put).await.map_err(text)?;
    let get = Op::Batch { actions: vec![Action::get(bytes::Bytes::from("team/new"))] };
    let read = call(&node, Origin::Client(&reader, Charge::Request), Route::Member(None), get).await;
    world.cut_link(leader, follower, false);
    let has_value = |read: &ActionResult| matches!(read, ActionResult::Read { entries, .. } if entries.len() == 1);
    match read {
        Ok(Outcome::Batch(batch)) if batch.results.iter().any(has_value) => Ok(()),
        other => Err(format!("a member without its leader reads {other:?}")),
    }
}

/// Adds to a counter through a node without a replica: while a member crashes, and in a switch there and back.
async fn forwarded_writes_run_once(world: &mut World, node: &Node, admin: &Admin, seed: u64) -> Result<(), String> {
    let team = user(node, "team");
    let (acknowledged, unknown) = (Cell::new(0), Cell::new(0));
    let add_some = async || {
        let counter = Element { key: "team/count".into(), kind: Kind::Counter, name: Default::default() };
        let add = Op::Batch { actions: vec![Action::Typed(TypedAction::Add(counter, 1))] };
        let (enough, deadline) = (acknowledged.get() + ADDITIONS, Instant::now() + RECOVERY);
        while acknowledged.get() < enough {
            match call(node, Origin::Client(&team, Charge::Request), Route::Member(None), add.clone()).await {
                Ok(_) => acknowledged.update(|count| count + 1),
                // An election can take longer than a request waits for a quorum.
                Err(error) if error.class() == Class::Unknown => unknown.update(|count| count + 1),
                Err(error) if error.class() == Class::Retry => {}
                Err(error) => return Err(format!("an addition: {error}")),
            }
            if Instant::now() > deadline {
                return Err("forwarded additions do not continue".to_owned());
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    let leader = world.look().await?.last().map_or(1, |(_, leader)| *leader).min(OUTSIDER - 1);
    let crash = async {
        sleep(Duration::from_millis(20 + seed % 100)).await;
        world.crash(leader);
    };
    tokio::join!(add_some(), crash).0?;
    world.boot(leader).await?;
    for mode in [Mode::Eventual, Mode::Strong] {
        let switch = async {
            until(async || admin.switch_mode(NAMESPACE, mode, Vec::new()).await.map_err(text)).await?;
            let is_over = async || admin.switch(NAMESPACE).await.is_ok_and(|switch| switch.progress.is_none());
            until(async || is_over().await.then_some(()).ok_or(format!("the switch to {mode} does not end"))).await
        };
        tokio::try_join!(add_some(), switch)?;
    }
    let sum = world
        .client(2, Role::Admin)
        .await?
        .namespace(NAMESPACE)
        .map_err(text)?
        .counter("team/count")
        .get()
        .await
        .map_err(text)?;
    let possible = acknowledged.get()..=acknowledged.get() + unknown.get();
    match sum.is_some_and(|sum| possible.contains(&sum)) {
        true => Ok(()),
        false => Err(format!("the forwarded additions have the sum {sum:?} instead of {possible:?}")),
    }
}

fn name() -> NamespaceName {
    NamespaceName::new(NAMESPACE).expect("a valid name")
}

fn user(node: &Node, name: &str) -> Arc<ClientContext> {
    node.router()
        .gate()
        .context(Requester { who: Who::Client { name: name.into(), role: Role::Client }, address: None })
}

async fn call(node: &Node, origin: Origin<'_>, route: Route, op: Op) -> Result<Outcome, Error> {
    let request = Request::Data(DataRequest::new(name(), op));
    match node.service().call(origin, &Call { request, route, timeout: RECOVERY }).await? {
        Response::Data(Answer { outcome, .. }) => Ok(outcome),
        other => Err(Error::InvalidRequest { why: format!("the answer is {other:?}") }),
    }
}
