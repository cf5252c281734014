//! A till sells through many drops of its link, and its site writes the same keys as the office.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_client::{
    ActionResult, Check, Element, Failed, Fate, KeyRange, Mirror, Namespace, NewNamespace, SettingsChange, Submitted,
    Ticket,
};
use duet_proto::{Action, Listed, NodeId, Quota, Role, portion::Shrunk};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{
    Bug, Finding,
    deferred::{WAREHOUSE, drained},
    placement::{Run, check},
    replacements::Saved,
    simulate, text, until,
};

/// The numbers of the clients.
const TILL: u32 = 2;
const OFFICE: u32 = 3;
const DROPS: u32 = 6;
const HOUR: Duration = Duration::from_secs(3600);
/// The time in which the nodes notice a drop.
const NOTICE: Duration = Duration::from_secs(6);

/// A cluster whose third node stands at a site, and a client on each side.
struct Sites {
    run: Run,
    till: Namespace,
    office: Namespace,
}

impl Sites {
    async fn start(seed: u64, planted: Option<Bug>) -> Result<Sites, String> {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("stock", NewNamespace::strong()).await?;
        run.admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
        let till =
            run.world.client(TILL, Role::Client).await?.namespace("stock").map_err(text)?.on(NodeId(WAREHOUSE));
        run.world.cut_client(OFFICE, &[WAREHOUSE], true);
        let office = run.world.client(OFFICE, Role::Admin).await?.namespace("stock").map_err(text)?;
        until(async || till.put("first", "v").await.map_err(text)).await?;
        sleep(Duration::from_secs(2)).await;
        Ok(Sites { run, till, office })
    }

    fn set_link(&mut self, is_up: bool) {
        self.run.world.cut(&[WAREHOUSE], false, !is_up);
    }

    async fn drop_link(&mut self) {
        // The site gets the latest writes first.
        sleep(Duration::from_secs(2)).await;
        self.set_link(false);
        sleep(NOTICE).await;
    }
}

/// Lets a till sell without a pause. Returns the numbers of its events.
///
/// # Errors
/// If a sale takes long, ends unknown, is not booked exactly once, or has another fate than the till was told.
pub fn run_till(seed: u64, planted: Option<Bug>) -> Result<[(&'static str, usize); 2], Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut sites = Sites::start(seed, planted).await?;
        let till = sites.till.clone();
        let office = sites.office.clone();
        let shown = till.with_deferred();
        let mirror = shown.mirror("").await.map_err(text)?;
        let is_closed = Cell::new(false);
        let is_paused = Cell::new(false);
        let sales = RefCell::new(Vec::new());

        let faults = async {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            for _ in 0..DROPS {
                until(async || office.counter("cake").set(6).await.map_err(text)).await?;
                sleep(Duration::from_millis(rng.random_range(200..1500))).await;
                // With slow disks, the drop probably meets a sale that is under way.
                [1, 2].iter().for_each(|node| sites.run.world.set_sync(*node, Some(Duration::from_millis(150))));
                sleep(Duration::from_millis(rng.random_range(200..600))).await;
                sites.set_link(false);
                [1, 2].iter().for_each(|node| sites.run.world.set_sync(*node, None));
                until(async || office.counter("cake").set(1).await.map_err(text)).await?;
                sleep(Duration::from_millis(rng.random_range(0..8000))).await;

                if rng.random() {
                    is_paused.set(true);
                    sleep(NOTICE).await;
                    let count = sales.borrow().len();
                    check_views(&shown, &mirror, count).await?;
                    is_paused.set(false);
                }
                sites.set_link(true);
                sleep(Duration::from_millis(rng.random_range(0..5000))).await;
            }
            is_closed.set(true);
            Ok::<_, String>(())
        };
        let selling = async {
            while !is_closed.get() {
                if !is_paused.get() {
                    let number = sales.borrow().len();
                    let sale = sell(&till, number).await?;
                    sales.borrow_mut().push(sale);
                }
                sleep(Duration::from_millis(150)).await;
            }
            Ok(())
        };
        futures::try_join!(faults, selling)?;

        let sales = sales.take();
        let refused = BTreeSet::from_iter(
            drained(&sites.run.client.namespace("stock").map_err(text)?).await?.into_iter().map(|write| write.ticket),
        );
        check_books(&till, &sales).await?;
        until(async || check_views(&shown, &mirror, sales.len()).await).await?;
        let mut followed = till.refusals();
        for ticket in &refused {
            check(
                followed.next().await.map_err(text)?.ticket == *ticket,
                "the stream of refusals differs from the list",
            )?;
        }

        // The refusals outlive the disk of their node.
        sites.run.world.remove(WAREHOUSE);
        until(async || {
            let copies = office.deferred().all().await.map_err(text)?;
            check(copies.iter().map(|write| &write.ticket).eq(&refused), "the refusals are lost with their node")
        })
        .await?;
        sites.run.world.stop();
        let tickets = sales.iter().filter(|sale| matches!(sale, Sale::Deferred(_))).count();
        Ok([("tickets of a till", tickets), ("refused writes", refused.len())])
    })
}

#[derive(Clone, Copy, Debug)]
enum Sale {
    Ordered,
    Oversold,
    Deferred(Ticket),
}

async fn sell(till: &Namespace, number: usize) -> Result<Sale, String> {
    let in_stock = [(Element::counter("cake"), Check::AtLeast(1))];
    let sale = till.batch().when_elements(
        in_stock,
        |then| then.add("cake", -1).add(format!("order/{number}"), 1),
        |otherwise| otherwise.add(format!("oversold/{number}"), 1),
    );
    let began = Instant::now();
    let submitted = sale.run_or_defer().await.map_err(|error| format!("sale {number} ends with {error}"))?;
    check(began.elapsed() < Duration::from_secs(2), &format!("sale {number} takes {:?}", began.elapsed()))?;
    Ok(match submitted {
        Submitted::Deferred(ticket) => Sale::Deferred(ticket),
        Submitted::Committed(result) if result.results.first() == Some(&ActionResult::If { held: true }) => {
            Sale::Ordered
        }
        Submitted::Committed(_) => Sale::Oversold,
    })
}

/// Checks that each sale is in the books once, where the till was told that it is.
async fn check_books(till: &Namespace, sales: &[Sale]) -> Result<(), String> {
    let books = until(async || counters(till).await).await?;
    for (number, sale) in sales.iter().enumerate() {
        let is_ordered = match sale {
            Sale::Deferred(ticket) => match till.fate(*ticket).await.map_err(text)? {
                Some(Fate::Booked) => true,
                Some(Fate::Refused(write))
                    if write.cause.otherwise_ran && write.cause.failed == Some(Failed::Condition(0)) =>
                {
                    false
                }
                other => return Err(format!("the fate of {ticket} is {other:?}")),
            },
            answered => matches!(answered, Sale::Ordered),
        };
        let found = ["order", "oversold"].map(|folder| books.get(&format!("{folder}/{number}")).map(String::as_str));
        let expected = if is_ordered { [Some("1"), None] } else { [None, Some("1")] };
        check(found == expected, &format!("sale {number} ({sale:?}) is not in the books once: {found:?}"))?;
    }
    Ok(())
}

/// Checks that lists in both directions and a mirror show each sale once, whether it waits or has run.
async fn check_views(shown: &Namespace, mirror: &Mirror, sales: usize) -> Result<(), String> {
    let listed = counters(shown).await?;
    let count = listed.keys().filter(|key| key.starts_with('o')).count();
    check(count == sales, &format!("a list with the waiting writes has {count} of {sales} sales"))?;
    let backwards = shown.list(KeyRange::prefix("o")).with_types().reverse().total().await.map_err(text)?;
    check(backwards == sales as u64, &format!("a count with the waiting writes has {backwards} of {sales} sales"))?;

    for key in
        (0..sales).flat_map(|number| [format!("order/{number}"), format!("oversold/{number}")]).chain(["cake".into()])
    {
        let mirrored = mirror.items(&key).pop().map(|item| String::from_utf8_lossy(&item.value).into_owned());
        check(
            mirrored.as_ref() == listed.get(&key),
            &format!("the mirror has {mirrored:?} for {key}, and the list {:?}", listed.get(&key)),
        )?;
    }
    Ok(())
}

async fn counters(namespace: &Namespace) -> Result<BTreeMap<String, String>, String> {
    let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut list = namespace.list(KeyRange::all()).with_types();
    let mut lines = Vec::new();
    while let Some(line) = list.next().await {
        lines.push(line.map_err(text)?);
    }
    let counter = |line| {
        if let Listed::Typed(item) = line { Some((lossy(&item.element.key), lossy(&item.value))) } else { None }
    };
    Ok(lines.into_iter().filter_map(counter).collect())
}

/// Lets both sides write a few keys with equal values and TTLs. Then the office turns the setting off, or restores the snapshot of
/// another cluster.
///
/// # Errors
/// If a deferred write destroys what its node has never seen, is overtaken, or vanishes.
pub fn run_rivals(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut other = Sites::start(!seed, planted).await?;
        for _ in 0..500 {
            drop(other.till.batch().add("old", 1).run_or_defer().await.map_err(text)?);
        }
        let foreign = Saved::take(&other.run.client).await?;
        other.run.world.stop();
        drop(other);

        let mut sites = Sites::start(seed, planted).await?;
        for round in 0..3 {
            write_on_both_sides(&mut sites, round, &mut rng).await?;
        }
        outlive_ttls(&mut sites).await?;
        refuse_near_a_quota(&mut sites).await?;
        turn_the_setting_off(&mut sites).await?;

        sites.run.admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
        sites.drop_link().await;
        let Ok(Submitted::Deferred(ticket)) = sites.till.batch().add("new", 1).run_or_defer().await else {
            return Err("the site does not defer a write".into());
        };
        let operator = sites.run.world.client(OFFICE, Role::Admin).await?;
        until(async || foreign.replace(&operator).await).await?;
        sites.set_link(true);
        let refused = drained(&sites.run.client.namespace("stock").map_err(text)?).await?;
        check(
            refused.iter().any(|write| write.ticket == ticket),
            "a ticket has vanished under the mark of another cluster",
        )?;
        restore_a_refusal(&mut sites).await?;
        sites.run.world.stop();
        Ok(())
    })
}

/// The office writes each key at most once in the outage, after the site. Its state must be the last one.
async fn write_on_both_sides(sites: &mut Sites, round: u32, rng: &mut ChaCha8Rng) -> Result<(), String> {
    let keys = Vec::from_iter((0..8).map(|key| format!("seat/{round}/{key}")));
    let cart = format!("cart/{round}");
    let mut has_begun = BTreeSet::new();
    for key in keys.iter().filter(|_| rng.random()) {
        until(async || sites.office.put_for(key.clone(), "a", HOUR).await.map_err(text)).await?;
        has_begun.insert(key);
    }

    let offer = format!("offer/{round}");
    until(async || sites.office.put_for(offer.clone(), "a", NOTICE).await.map_err(text)).await?;
    let mirror = sites.till.with_deferred().mirror(offer.clone()).await.map_err(text)?;

    sites.drop_link().await;
    drop(
        sites
            .till
            .batch()
            .put_for(format!("{offer}/own"), "a", Duration::from_secs(1))
            .run_or_defer()
            .await
            .map_err(text)?,
    );
    sleep(Duration::from_millis(300)).await;
    check(mirror.entries().len() == 1, "a mirror lacks a waiting value, or keeps one whose TTL is over")?;
    for _ in 0..24 {
        let key = keys[rng.random_range(0..keys.len())].clone();
        let value = ["a", "b"][rng.random_range(0..2)];
        let batch = match rng.random_range(0..3) {
            0 => sites.till.batch().put(key, value),
            1 => sites.till.batch().put_for(key, value, HOUR),
            _ => sites.till.batch().delete(key),
        };
        drop(batch.run_or_defer().await.map_err(text)?);
    }
    let brief = sites.till.batch().add(cart.clone(), 1).expire(cart.clone(), Duration::from_secs(1));
    drop(brief.run_or_defer().await.map_err(text)?);
    sleep(Duration::from_secs(2)).await;

    check(mirror.entries().is_empty(), "a mirror keeps a waiting value whose TTL is over")?;

    let mut states = BTreeMap::new();
    for key in &keys {
        if has_begun.contains(key) && rng.random() {
            until(async || sites.office.delete(key.clone()).await.map_err(text)).await?;
            states.insert(key, None);
        } else if rng.random_bool(0.7) {
            let value = ["a", "b"][rng.random_range(0..2)];
            states.insert(key, Some(until(async || sites.office.put(key.clone(), value).await.map_err(text)).await?));
        }
    }
    until(async || sites.office.counter(cart.clone()).set(100).await.map_err(text)).await?;

    sites.set_link(true);
    let refused = drained(&sites.run.client.namespace("stock").map_err(text)?).await?;
    sleep(Duration::from_secs(2)).await;
    for (key, state) in states {
        let found = until(async || sites.office.get(key.clone()).await.map_err(text)).await?.map(|found| found.stamp);
        // After a refused delete of its own, the site expects no value, and so it replaces none.
        let deletes = |changes: &[Action]| matches!(changes, [Action::Delete { range, .. }] if range.start == key);
        let has_deleted = refused.iter().any(|write| deletes(&write.intent.changes));
        let fault = if state.is_some() {
            "has replaced a value that its node had not seen"
        } else {
            "has brought back a deleted value"
        };
        check(found == state || state.is_none() && has_deleted, &format!("a deferred write {fault}: {key}"))?;
    }
    let sum = until(async || sites.office.counter(cart.clone()).get().await.map_err(text)).await?;
    check(sum >= Some(100), "an old TTL has ended a value that its node had not seen")
}

/// Lets two typed values end at the site, although the log keeps them: the office renews one, and refuses the TTL of the other.
async fn outlive_ttls(sites: &mut Sites) -> Result<(), String> {
    let Sites { till, office, .. } = &*sites;
    let [till, office] = [till.clone(), office.clone()];
    until(async || {
        office.batch().add_member("kept/cart", "tea").expire("kept/cart", 2 * NOTICE).run().await.map_err(text)
    })
    .await?;
    let mirror = till.with_deferred().mirror("kept/").await.map_err(text)?;
    sites.drop_link().await;
    until(async || office.batch().expire("kept/cart", HOUR).put("price", "office").run().await.map_err(text)).await?;

    let refused = till.batch().put("price", "site").add("kept/calls", 1).expire("kept/calls", NOTICE / 2);
    drop(refused.run_or_defer().await.map_err(text)?);
    // The last additions run in a later replay than the TTL.
    for _ in 0..5 {
        let addition = till.batch().add("kept/calls", 1).put("large", "x".repeat(300_000));
        drop(addition.run_or_defer().await.map_err(text)?);
    }
    sleep(NOTICE).await;
    let sizes = || ["kept/cart", "kept/calls"].map(|key| mirror.items(key).len());
    check(sizes() == [0, 0], "a mirror keeps a typed value whose TTL is over")?;

    sites.set_link(true);
    drained(&sites.run.client.namespace("stock").map_err(text)?).await?;
    sleep(NOTICE).await;
    let calls = until(async || office.counter("kept/calls").get().await.map_err(text)).await?;
    check(calls == Some(5), &format!("a refused TTL has ended booked additions: {calls:?}"))?;
    check(sizes() == [1, 1], "a mirror lacks a typed value that has not ended")
}

/// Restores the namespace as it was before a refused write ran again. The write must be refused once more.
async fn restore_a_refusal(sites: &mut Sites) -> Result<(), String> {
    let stock = sites.run.client.namespace("stock").map_err(text)?;
    let write = drained(&stock).await?.pop().ok_or("no write was refused")?;
    let saved = Saved::take(&sites.run.client).await?;
    let has_fate = async |expected| {
        let fate = stock.fate(write.ticket).await.map_err(text)?;
        check(fate.as_ref().map(Fate::code) == Some(expected), &format!("a write is {fate:?}, and not {expected}"))
    };

    stock.run_again(&write).await.map_err(text)?;
    has_fate("booked").await?;
    until(async || saved.replace(&sites.run.client).await).await?;
    until(async || has_fate("refused").await).await?;
    until(async || stock.dismiss_deferred(write.ticket).await.map_err(text)).await?;
    has_fate("dismissed").await
}

/// Refusals take no part of a quota, and their dismissal frees none.
async fn refuse_near_a_quota(sites: &mut Sites) -> Result<(), String> {
    sites.run.create("small", NewNamespace::strong()).await?;
    sites.run.admin.change_settings("small", SettingsChange::default().deferred(true)).await.map_err(text)?;
    let quota = Quota { keys: Some(3), bytes: Some(20), ..Quota::default() };
    sites.run.admin.set_quota("small", quota).await.map_err(text)?;
    let till = sites.run.world.client(TILL, Role::Client).await?.namespace("small").map_err(text)?;
    let till = till.on(NodeId(WAREHOUSE));
    let office = sites.run.world.client(OFFICE, Role::Admin).await?.namespace("small").map_err(text)?;
    until(async || till.put("a", "1").await.map_err(text)).await?;

    sites.drop_link().await;
    for _ in 0..3 {
        drop(till.batch().put("a", "2").run_or_defer().await.map_err(text)?);
    }
    until(async || office.put("a", "3").await.map_err(text)).await?;
    sites.set_link(true);
    let refused = drained(&till).await?;
    check(refused.len() == 3, "the site has replaced a value that it has not seen")?;

    until(async || till.put("b", "1").await.map_err(|error| format!("refusals fill a quota: {error}"))).await?;
    for write in refused {
        check(till.put("c", "1").await.is_err(), "a write has passed a full quota")?;
        till.dismiss_deferred(write.ticket).await.map_err(text)?;
    }
    Ok(())
}

/// The first committed sum after the outage must include all tickets.
async fn turn_the_setting_off(sites: &mut Sites) -> Result<(), String> {
    sites.drop_link().await;
    let large = "x".repeat(300_000);
    let mut tickets = 0;
    for _ in 0..8 {
        drop(sites.till.batch().add("n", 1).put("large", large.clone()).run_or_defer().await.map_err(text)?);
        tickets += 1;
    }
    let admin = sites.run.world.client(OFFICE, Role::Admin).await?.admin();
    until(async || admin.change_settings("stock", SettingsChange::default().deferred(false)).await.map_err(text))
        .await?;

    [1, 2].iter().for_each(|node| sites.run.world.set_sync(*node, Some(Duration::from_millis(200))));
    sites.set_link(true);
    let mut unknown = 0;
    let sum = loop {
        match sites.till.batch().add("n", 1).run_or_defer().await {
            Ok(Submitted::Deferred(_)) => tickets += 1,
            Ok(Submitted::Committed(result)) => break result.results,
            // Without the setting, it is an ordinary write. Its time can end just after the outbox has let it pass.
            Err(error) if error.class() == duet_client::Class::Unknown => unknown += 1,
            Err(error) => {
                check(error.class() == duet_client::Class::Retry, &format!("an addition ends with {error}"))?
            }
        }
        sleep(Duration::from_millis(100)).await;
    };
    [1, 2].iter().for_each(|node| sites.run.world.set_sync(*node, None));
    let is_sum =
        |n: i32| matches!(&sum[..], [ActionResult::Read { entries, .. }] if entries[0].value == n.to_string());
    let is_last = (tickets + 1..=tickets + 1 + unknown).any(is_sum);
    check(is_last, "a write has overtaken the outbox")?;
    drained(&sites.run.client.namespace("stock").map_err(text)?).await.map(drop)
}
