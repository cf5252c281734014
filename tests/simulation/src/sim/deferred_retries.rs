//! Writes are sent again during an outage, a till loses its key meanwhile, and the replay then finds no quorum for a while.

use std::time::Duration;

use duet_client::{Fate, Namespace, NewNamespace, SettingsChange, Submitted};
use duet_proto::{
    Action, Element, Epoch, NodeId, Op, Outcome, RequestOptions, Role, SessionId, TypedAction, WriteId,
    deferred::{Defer, Refusal, Ticket},
    enrolment::{EnrolmentAdmin, Invitee},
    limits,
};
use duet_routing::Routed;
use duet_transport::{PrivateKey, enrolment::Presented};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{
    Bug, Finding,
    deferred::{WAREHOUSE, drained},
    enrolment::{ask, decided, invite},
    placement::{Run, check},
    simulate, text, until,
    world::client_address,
};

/// The numbers of the clients at the warehouse. The last two are tills with one name.
const CLIENTS: [u32; 3] = [2, 3, 4];
const OFFICE: [u32; 3] = [1, 2, 4];

/// Runs one seed. With an odd one, the namespace forgets its answers during the outage.
///
/// # Errors
/// If a retry runs twice or has no ticket, a revoked key still writes, or no report names a replay that is stuck.
pub fn run_deferred_retries(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 4, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create("stock", NewNamespace { members: (1..=4).map(NodeId).collect(), ..NewNamespace::strong() })
            .await?;
        run.admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
        let office = run.client.namespace("stock").map_err(text)?.on(NodeId(1));
        let seller = run.world.client(CLIENTS[0], Role::Client).await?;
        let warehouse = seller.namespace("stock").map_err(text)?.on(NodeId(WAREHOUSE));
        let (tills, stolen_key) = enrol_tills(&mut run).await?;

        // The answer to the first sale is lost. After the link has dropped, its retry gets that answer.
        sleep(Duration::from_secs(2)).await;
        warehouse.batch().run().await.map_err(text)?;
        let seen = warehouse.routing().position().ok_or("the client knows no position")?.index;
        let answer = sell(&warehouse, 1, seen, Defer::Allowed).await?;
        set_link(&mut run, false);
        sleep(Duration::from_secs(8)).await;
        check(sell(&warehouse, 1, seen, Defer::Allowed).await? == answer, "a retry has another answer")?;

        // The second sale has reached the office, and the third one no node.
        until(async || sell(&office, 2, seen, Defer::Never).await).await?;
        let mut retries = Vec::new();
        for sale in [2, 3] {
            match sell(&warehouse, sale, seen, Defer::Repeated).await? {
                Outcome::Deferred(ticket) => retries.push(ticket),
                other => return Err(format!("a retry has no ticket: {other:?}")),
            }
        }
        let mut of_tills = Vec::new();
        for till in &tills {
            match till.batch().add("tips", 1).run_or_defer().await.map_err(text)? {
                Submitted::Deferred(ticket) => of_tills.push(ticket),
                other => return Err(format!("a till has no ticket: {other:?}")),
            }
        }

        ask(&run.client, EnrolmentAdmin::RevokeClient { name: "till".into(), key: Some(stolen_key) }).await?;
        let forgets = seed % 2 == 1;
        if forgets {
            displace_answers(&office).await?;
        }
        return_without_quorum(&mut run).await?;

        let stock = run.client.namespace("stock").map_err(text)?;
        drained(&stock).await?;
        let sold = stock.counter("sold").get().await.map_err(text)?;
        check(sold == Some(if forgets { 2 } else { 3 }), &format!("three sales with retries count as {sold:?}"))?;
        for ticket in retries {
            expect_fate(&stock, ticket, forgets.then_some(Refusal::MayHaveRun)).await?;
        }
        expect_fate(&stock, of_tills[0], Some(Refusal::Denied)).await?;
        expect_fate(&stock, of_tills[1], None).await?;
        run.world.stop();
        Ok(())
    })
}

/// Returns two tills with one name, and the id of the first one's key.
async fn enrol_tills(run: &mut Run) -> Result<(Vec<Namespace>, String), String> {
    let invitee = Invitee::Client { name: "till".into(), role: Role::Client };
    let token = invite(run, 1, invitee, 2, Duration::from_hours(1)).await?;
    let mut tills = Vec::new();
    let mut keys = Vec::new();
    for number in &CLIENTS[1..] {
        let key = PrivateKey::generate(Some((*number).into())).map_err(text)?;
        let tls = decided(&run.world.dialer(client_address(*number)), &token, &key, None).await??;
        keys.push(Presented::of(&tls).key().id());
        let client = run.world.client_with(*number, tls).await?;
        tills.push(client.namespace("stock").map_err(text)?.on(NodeId(WAREHOUSE)));
    }
    Ok((tills, keys.remove(0)))
}

fn set_link(run: &mut Run, is_up: bool) {
    run.world.cut(&[WAREHOUSE], false, !is_up);
    CLIENTS.into_iter().for_each(|client| run.world.cut_client(client, &OFFICE, !is_up));
}

async fn sell(namespace: &Namespace, session: u128, seen: u64, defer: Defer) -> Result<Outcome, String> {
    add(namespace, "sold", attempt(session, seen), defer).await
}

fn attempt(session: u128, seen: u64) -> WriteId {
    WriteId { session: SessionId(session), sequence: 1, answered_below: 0, seen, epoch: Epoch::FIRST }
}

async fn add(namespace: &Namespace, key: &'static str, attempt: WriteId, defer: Defer) -> Result<Outcome, String> {
    let op = Op::Batch { actions: vec![Action::Typed(TypedAction::Add(Element::counter(key), 1))] };
    let options = RequestOptions { defer, ..RequestOptions::default() };
    Ok(namespace.routing().run_numbered(op, attempt, Some(&options)).await.map_err(text)?.outcome)
}

/// Fills the exactly-once table with the answers of other sessions.
async fn displace_answers(office: &Namespace) -> Result<(), String> {
    for first in (100..300 + limits::SESSIONS as u128).step_by(100) {
        let visit = |session| add(office, "visits", attempt(session, u64::MAX), Defer::Never);
        try_join_all((first..first + 100).map(visit)).await?;
    }
    Ok(())
}

/// Connects the warehouse while half of the members are down, until it reports its replay.
async fn return_without_quorum(run: &mut Run) -> Result<(), String> {
    OFFICE[1..].iter().for_each(|node| _ = run.world.crash(*node));
    set_link(run, true);
    sleep(Duration::from_secs(40)).await;
    let report = until(async || run.client.routing().report(NodeId(WAREHOUSE)).await.map_err(text)).await?;
    let is_named = report.problems.iter().any(|problem| problem.message.contains("has made no progress"));
    check(is_named, &format!("a replay is stuck, and the problems are {:?}", report.problems))?;

    for node in &OFFICE[1..] {
        run.world.boot(*node).await?;
    }
    Ok(())
}

async fn expect_fate(stock: &Namespace, ticket: Ticket, refusal: Option<Refusal>) -> Result<(), String> {
    let fate = stock.fate(ticket).await.map_err(text)?;
    let is_right = match &fate {
        Some(Fate::Refused(write)) => write.refusal == refusal,
        other => refusal.is_none() && *other == Some(Fate::Booked),
    };
    check(is_right, &format!("{ticket} should have the refusal {refusal:?}, and is {fate:?}"))
}
