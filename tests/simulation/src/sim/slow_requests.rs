//! Runs that delay one stage of a request at a time. The node that knows the client must name that stage.

use std::time::Duration;

use duet_client::NewNamespace;
use duet_front::{Call, Origin, Route};
use duet_gate::Charge;
use duet_proto::{DataRequest, Mode, Mutation, NodeId, Op, Request, Requester, Role, Stage, Who};
use duet_routing::Routed;
use duet_transport::sim::Link;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{
    Bug, Finding, Plan, RECOVERY,
    placement::{Run, check},
    simulate, text,
};

const NAME: &str = "orders";
const TRACE: &str = "00-000000000000000000000000000000aa-00000000000000bb-01";
/// The node without a replica.
const OUTSIDER: u32 = 4;
/// This is above the default threshold, and below an election timeout.
const DELAY: Duration = Duration::from_millis(250);

/// Runs one seed. Even seeds have a strong namespace, and odd seeds an eventual one.
///
/// # Errors
/// If a delay does not appear in its stage.
pub fn run_slow_requests(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let quick = Duration::from_millis(1);
    let plan = Plan {
        nodes: 4,
        sync: quick,
        delay: (quick, 2 * quick),
        reorder_permille: 0,
        bottleneck: None,
        ..Plan::scripted(seed)
    };
    simulate(seed, async {
        let mut run = Run::of(&plan, planted).await?;
        let new = if seed.is_multiple_of(2) {
            NewNamespace::strong()
        } else {
            NewNamespace { copies: 2, ..NewNamespace::eventual() }
        };
        let mode = new.mode;
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create(NAME, NewNamespace { members: [1, 2, 3].map(NodeId).into(), ..new }).await?;
        sleep(Duration::from_secs(1)).await;
        let statuses = run.world.statuses().await.into_values().flatten();
        let leader = statuses.filter(|status| status.name.as_str() == NAME).find_map(|status| status.leader);
        let member = leader.map_or(1, |leader| leader.0);
        let others = Vec::from_iter((1..=3).filter(|node| *node != member));

        // The disk of the member is slow. The node that has forwarded the write learns that.
        run.world.set_sync(member, Some(DELAY));
        put(&run, OUTSIDER, member, 1).await?;
        expect(&run, OUTSIDER, Stage::Disk).await?;

        // So many bytes exceed the namespace's window of writes.
        try_join_all([(); 6].map(|()| put(&run, member, member, 300_000))).await?;
        expect(&run, member, Stage::Gate).await?;
        run.world.set_sync(member, None);
        sleep(4 * DELAY).await;

        // The disks of the other members are slow.
        others.iter().for_each(|node| run.world.set_sync(*node, Some(DELAY)));
        put(&run, member, member, 1).await?;
        expect(&run, member, Stage::Replicas).await?;
        others.iter().for_each(|node| run.world.set_sync(*node, None));
        sleep(4 * DELAY).await;

        // The answer of the member is late.
        run.world.set_links_to(OUTSIDER, Some(&Link::distant(2 * DELAY, 0.0, 100)));
        put(&run, OUTSIDER, member, 1).await?;
        expect(&run, OUTSIDER, Stage::Forwarder).await?;
        run.world.set_links_to(OUTSIDER, None);

        if mode == Mode::Strong {
            // A follower that has not heard its leader for a while holds writes until the election.
            run.world.crash(member);
            sleep(Duration::from_millis(320)).await;
            put(&run, others[0], others[0], 1).await?;
            expect(&run, others[0], Stage::Log).await?;
            run.world.boot(member).await?;
        }
        run.finish().await
    })
}

/// Writes a value as a client of one node, on a member.
async fn put(run: &Run, through: u32, member: u32, bytes: usize) -> Result<(), String> {
    let node = run.world.machines[&through].node.as_ref().ok_or("the node is down")?;
    let who = Who::Client { name: "shop".into(), role: Role::Client };
    let client = node.router().gate().context(Requester { who, address: None });
    let mut put =
        DataRequest::new(NAME.parse().map_err(text)?, Op::Write { mutation: Mutation::put("k", vec![0; bytes]) });
    put.options.traceparent = Some(Box::new(TRACE.parse().map_err(text)?));
    let call = Call { request: Request::Data(put), route: Route::Member(Some(NodeId(member))), timeout: RECOVERY };
    node.service().call(Origin::Client(&client, Charge::Request), &call).await.map(drop).map_err(text)
}

async fn expect(run: &Run, node: u32, stage: Stage) -> Result<(), String> {
    let slow = run.client.routing().report(NodeId(node)).await.map_err(text)?.slow_requests;
    let mut traced = slow.iter().filter(|request| request.traceparent == TRACE.parse().ok());
    let is_named = traced.any(|request| request.stages.longest() == stage && request.stages.of(stage) > DELAY / 2);
    check(is_named, &format!("node {node} has no slow request in the stage {}: {slow:?}", stage.name()))
}
