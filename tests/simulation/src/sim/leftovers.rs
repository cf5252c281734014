//! The majority changes its namespaces in every way, while deferred writes wait for them at the warehouse.

use std::time::Duration;

use duet_client::{
    Batch, Check, Client, ClientError, Consistency, Element, Fate, Grant, Grantee, KeyRange, Namespace, NewNamespace,
    Right, ScanLimit, SettingsChange, Submitted,
};
use duet_proto::{
    Mode, NodeId, Phase, Role,
    deferred::{Refusal, Ticket},
    portion::Shrunk,
};
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding, World,
    deferred::{WAREHOUSE, drained},
    placement::{Run, check},
    replacements::Saved,
    simulate, text, until,
};

/// The numbers of the clients.
const SELLER: u32 = 2;
const OPERATOR: u32 = 3;
const BEAT: Duration = Duration::from_secs(2);
/// The namespaces with one waiting write each, and the fate of that write.
const FATES: [(&str, Option<Refusal>); 6] = [
    ("replaced", Some(Refusal::Replaced)),
    ("deleted", Some(Refusal::Replaced)),
    ("switched", Some(Refusal::Switched)),
    ("revoked", Some(Refusal::Denied)),
    ("limited", Some(Refusal::Quota)),
    ("moved", None),
];

/// Runs one seed.
///
/// # Errors
/// If a write is deferred without the setting, is lost, runs against a newer rule, or cannot be run again and dismissed.
pub fn run_deferred_leftovers(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut run = Run::start(seed, 4, "", planted).await?;
        let saved = prepare(&mut run).await?;
        let seller = run.world.client(SELLER, Role::Client).await?;
        let operator = run.world.client(OPERATOR, Role::Admin).await?;
        let shop = operator.namespace("stock").map_err(text)?;
        let warehouse = seller.namespace("stock").map_err(text)?;

        // With a quorum, the call is an ordinary write.
        let submitted = warehouse.batch().set_counter("tea", 1).run_or_defer().await;
        check(matches!(submitted, Ok(Submitted::Committed(_))), &format!("with a quorum: {submitted:?}"))?;
        let brief =
            warehouse.batch().put_for("pass", "v", 3 * BEAT).add("guests", 1).expire("guests", Some(3 * BEAT));
        brief.run().await.map_err(text)?;
        sleep(Duration::from_secs(2)).await;
        set_link(&mut run, false);
        sleep(Duration::from_secs(8)).await;
        expect_ended(&warehouse.consistency(Consistency::Local)).await?;

        // The nodes behind the broken link are soon given up.
        let began = Instant::now();
        let fate = warehouse.fate(Ticket { node: NodeId(1), number: 1 }).await;
        check(fate.is_err() && began.elapsed() <= BEAT, &format!("after {:?}, a fate is {fate:?}", began.elapsed()))?;

        // Both the namespace and the request must opt in.
        let plain = seller.namespace("plain").map_err(text)?;
        expect_code("a write without the setting", plain.batch().add("sold", 1).run_or_defer().await, "no_quorum")?;
        expect_code("a write without the option", warehouse.batch().add("sold", 1).run().await, "no_quorum")?;

        let mut tickets = Vec::new();
        for (name, _) in FATES {
            tickets.push(defer(seller.namespace(name).map_err(text)?.batch().add("sold", 1)).await?);
        }
        let rivals = write_on_both_sides(&shop, &warehouse).await?;
        change_namespaces(&operator, &saved).await?;
        set_link(&mut run, true);

        for ((name, refusal), ticket) in FATES.into_iter().zip(tickets.clone()) {
            let namespace = operator.namespace(name).map_err(text)?;
            expect_refused(&namespace, &Vec::from_iter(refusal.map(|refusal| (ticket, refusal)))).await?;
            if name != "deleted" {
                let sold = until(async || namespace.counter("sold").get().await.map_err(text)).await?;
                check(sold == refusal.is_none().then_some(1), &format!("{name} has sold {sold:?}"))?;
            }
        }
        expect_refused(&shop, &rivals).await?;
        expect_value(&shop, "shelf", "second").await?;
        expect_value(&shop, "beat", "last").await?;
        expect_value(&shop, "price", "shop").await?;

        // Refusals outlast a power failure, also without their namespace.
        run.world.crash(WAREHOUSE);
        for ((name, refusal), ticket) in FATES.into_iter().zip(tickets) {
            // Meanwhile, the other replicas know them.
            if refusal.is_some() && name != "deleted" {
                let namespace = operator.namespace(name).map_err(text)?;
                let fate = until(async || namespace.fate(ticket).await.map_err(text)).await?;
                check(
                    fate.and_then(Fate::into_write).and_then(|write| write.refusal) == refusal,
                    "a refusal has no copy",
                )?;
            }
        }
        run.world.boot(WAREHOUSE).await?;
        let deleted = operator.namespace("deleted").map_err(text)?;
        let orphans = drained(&deleted).await?;
        let orphan = orphans.first().ok_or("a restart has lost the refusal of a deleted namespace")?;
        deleted.dismiss_deferred(orphan.ticket).await.map_err(text)?;
        expect_refused(&deleted, &[]).await?;

        resolve(&mut run.world, &shop).await?;
        let switched = operator.namespace("switched").map_err(text)?;
        run_again_twice(&switched).await?;
        sleep(BEAT).await;
        run.world.crash(WAREHOUSE);
        check(switched.deferred().all().await.map_err(text)?.is_empty(), "a dismissed refusal keeps its copy")?;
        run.world.stop();
        Ok(())
    })
}

/// Creates the namespaces. Returns a snapshot of the first one.
async fn prepare(run: &mut Run) -> Result<Saved, String> {
    let new = NewNamespace { members: [1, 2, WAREHOUSE].map(NodeId).into(), ..NewNamespace::strong() };
    run.admin.hold_balance(true).await.map_err(text)?;
    run.create("replaced", new.clone()).await?;
    let saved = Saved::take(&run.client).await?;

    run.create("plain", new.clone()).await?;
    for name in FATES.map(|(name, _)| name).into_iter().chain(["stock"]) {
        if name != "replaced" {
            run.create(name, new.clone()).await?;
        }
        run.admin.change_settings(name, SettingsChange::default().deferred(true)).await.map_err(text)?;
    }
    let (user, grant) = permission()?;
    run.admin.grant(user, grant).await.map_err(text)?;
    run.admin.set_closed(Some("revoked"), true).await.map_err(text)?;
    Ok(saved)
}

fn permission() -> Result<(Grantee, Grant), String> {
    let grant = Grant::new("revoked", [Right::Read, Right::Write]).map_err(text)?;
    Ok((Grantee::User(format!("client-{SELLER}")), grant))
}

fn set_link(run: &mut Run, is_up: bool) {
    run.world.cut(&[WAREHOUSE], false, !is_up);
    run.world.cut_client(SELLER, &[1, 2, 4], !is_up);
    run.world.cut_client(OPERATOR, &[WAREHOUSE], !is_up);
}

/// Lets both sites set the price and sell the last tea. Returns the refusals that must follow.
async fn write_on_both_sides(shop: &Namespace, warehouse: &Namespace) -> Result<[(Ticket, Refusal); 2], String> {
    let sale = || {
        let in_stock = [(Element::counter("tea"), Check::AtLeast(1))];
        warehouse.batch().when_elements(in_stock, |then| then.add("tea", -1), |none| none)
    };
    let price = defer(warehouse.batch().put("price", "warehouse")).await?;
    let sold = defer(sale()).await?;
    expect_code("a second sale of the last tea", sale().run_or_defer().await, "compare_failed")?;
    expect_code("the dismissal of a waiting write", warehouse.dismiss_deferred(sold).await, "invalid_request")?;

    // A node's second put does not conflict with its first.
    defer(warehouse.batch().put("shelf", "first")).await?;
    defer(warehouse.batch().put("shelf", "second")).await?;
    expect_value(&warehouse.with_deferred(), "shelf", "second").await?;

    // A heartbeat continues after its value has ended.
    for beat in ["first", "second", "third"] {
        defer(warehouse.batch().put_for("beat", beat, BEAT)).await?;
        expect_value(&warehouse.with_deferred(), "beat", beat).await?;
        sleep(if beat == "first" { BEAT / 2 } else { 2 * BEAT }).await;
    }
    let ended = warehouse.with_deferred().get("beat").await.map_err(text)?;
    check(ended.is_none(), "a waiting value outlasts its TTL")?;
    defer(warehouse.batch().put("beat", "last")).await?;

    let_typed_values_end(warehouse).await?;

    until(async || shop.batch().put("price", "shop").set_counter("tea", 0).run().await.map_err(text)).await?;
    Ok([(price, Refusal::Changed), (sold, Refusal::Condition)])
}

/// Lets a cart and a counter end at the warehouse, and begins both again.
async fn let_typed_values_end(warehouse: &Namespace) -> Result<(), String> {
    let batch = || warehouse.batch();
    defer(batch().add_member("cart", "tea").add_member("cart", "milk").expire("cart", 4 * BEAT)).await?;
    defer(batch().add("calls", 5).expire_once("calls", 4 * BEAT)).await?;
    defer(batch().remove_member("cart", "milk")).await?;
    defer(batch().add_member("cart", "toast")).await?;
    defer(batch().add("calls", 2).expire_once("calls", 400 * BEAT)).await?;
    let shown = warehouse.with_deferred();
    expect_typed(&shown, &["tea", "toast"], Some(7)).await?;

    sleep(5 * BEAT).await;
    expect_typed(&shown, &[], None).await?;
    defer(batch().add_member("cart", "cake").expire("cart", 4000 * BEAT)).await?;
    defer(batch().add("calls", 1).expire_once("calls", 4000 * BEAT)).await?;
    expect_typed(&shown, &["cake"], Some(1)).await
}

async fn expect_typed(namespace: &Namespace, cart: &[&str], calls: Option<i64>) -> Result<(), String> {
    let mut members = namespace.items(KeyRange::key("cart"));
    let mut found = Vec::new();
    while let Some(member) = members.next().await.transpose().map_err(text)? {
        found.push(member.element.name);
    }
    let sum = namespace.counter("calls").get().await.map_err(text)?;
    check(
        found == cart && sum == calls,
        &format!("around their ends, the cart is {found:?}, and the counter {sum:?}"),
    )
}

async fn change_namespaces(operator: &Client, saved: &Saved) -> Result<(), String> {
    let admin = operator.admin();
    until(async || saved.replace(operator).await).await?;
    admin.delete_namespace("deleted").await.map_err(text)?;
    let (user, grant) = permission()?;
    admin.revoke(user, grant).await.map_err(text)?;
    admin.change_settings("limited", SettingsChange::default().max_keys(Some(1))).await.map_err(text)?;
    admin.set_members("moved", [1, 2, 4].map(NodeId).into()).await.map_err(text)?;

    // The majority cannot know what waits, so the operator must give it up.
    let switch = async || admin.switch_mode("switched", Mode::Eventual, Vec::new()).await.map_err(text);
    check(switch().await.is_err(), "a switch ignores the outbox of a silent node")?;
    admin.change_settings("switched", SettingsChange::default().deferred(false)).await.map_err(text)?;
    until(switch).await?;

    until(async || {
        let switched = admin.namespace("switched").await.map_err(text)?;
        check(switched.mode == Mode::Eventual, "the switch does not end")?;
        let moved = admin.namespace("moved").await.map_err(text)?;
        check(moved.phase == Phase::Stable && !moved.members.contains(&NodeId(WAREHOUSE)), "the move does not end")
    })
    .await
}

/// Runs the refused price again, and dismisses the refused sale.
async fn resolve(world: &mut World, stock: &Namespace) -> Result<(), String> {
    let refused = drained(stock).await?;
    let [price, sale] = &refused[..] else { return Err(format!("after a restart, the list is {refused:?}")) };

    expect_typed(stock, &["cake"], Some(1)).await?;

    // The warehouse loses its power while it dismisses the write.
    world.set_sync(WAREHOUSE, Some(Duration::from_secs(1)));
    let has_left = async {
        while !matches!(stock.deferred_write(price.ticket).await, Ok(None)) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! { biased; ran = stock.run_again(price) => drop(ran.map_err(text)?), () = has_left => {} }
    world.crash(WAREHOUSE);
    world.set_sync(WAREHOUSE, None);
    world.boot(WAREHOUSE).await?;
    expect_value(stock, "price", "warehouse").await?;
    until(async || stock.put("price", "newer").await.map_err(text)).await?;
    until(async || match stock.deferred_write(price.ticket).await.map_err(text)? {
        Some(_) => stock.run_again(price).await.map(drop).map_err(text),
        None => Ok(()),
    })
    .await?;
    expect_value(stock, "price", "newer").await.map_err(|why| format!("a put has run again twice: {why}"))?;
    expect_code("a write that runs again twice", stock.run_again(price).await, "invalid_request")?;

    expect_code("a sale that runs again without tea", stock.run_again(sale).await, "compare_failed")?;
    expect_refused(stock, &[(sale.ticket, Refusal::Condition)]).await?;
    stock.dismiss_deferred(sale.ticket).await.map_err(text)?;
    for (write, expected) in [(price, Fate::Booked), (sale, Fate::Dismissed)] {
        check(stock.fate(write.ticket).await.map_err(text)? == Some(expected), "a write has another fate")?;
    }
    expect_refused(stock, &[]).await
}

/// Lets two operators run a refused addition at the same time.
async fn run_again_twice(namespace: &Namespace) -> Result<(), String> {
    let refused = drained(namespace).await?.pop().ok_or("a refusal is missing")?;
    let (one, other) = tokio::join!(biased; namespace.run_again(&refused), namespace.run_again(&refused));
    one.or(other).map_err(text)?;
    let sold = namespace.counter("sold").get().await.map_err(text)?;
    check(sold == Some(1), &format!("a write that ran again has sold {sold:?}"))
}

/// Checks that no read shows the values whose TTL has ended during the outage.
async fn expect_ended(copy: &Namespace) -> Result<(), String> {
    let pass = copy.get("pass").await.map_err(text)?;
    let guests = copy.counter("guests").get().await.map_err(text)?;
    let (scanned, _) = copy.scan_page(KeyRange::prefix("pass"), ScanLimit::default(), None).await.map_err(text)?;
    let listed = copy.list(KeyRange::prefix("guests")).with_types().total().await.map_err(text)?;
    let shown = (pass, guests, scanned.len(), listed);
    check(shown == (None, None, 0, 0), &format!("a copy shows values whose TTL is over: {shown:?}"))
}

async fn defer(batch: Batch) -> Result<Ticket, String> {
    match batch.run_or_defer().await {
        Ok(Submitted::Deferred(ticket)) if ticket.node == NodeId(WAREHOUSE) => Ok(ticket),
        other => Err(format!("the warehouse does not defer a write: {other:?}")),
    }
}

async fn expect_refused(namespace: &Namespace, expected: &[(Ticket, Refusal)]) -> Result<(), String> {
    let listed = drained(namespace).await?;
    let listed = Vec::from_iter(listed.iter().filter_map(|write| Some((write.ticket, write.refusal?))));
    check(listed == expected, &format!("{} lists {listed:?} instead of {expected:?}", namespace.name()))
}

async fn expect_value(namespace: &Namespace, key: &'static str, expected: &'static str) -> Result<(), String> {
    let found = until(async || namespace.get(key).await.map_err(text)).await?.map(|found| found.value);
    check(found == Some(expected.into()), &format!("{key} is {found:?} instead of {expected}"))
}

fn expect_code<T: std::fmt::Debug>(what: &str, result: Result<T, ClientError>, code: &str) -> Result<(), String> {
    check(result.as_ref().is_err_and(|error| error.code() == code), &format!("{what} ends with {result:?}"))
}
