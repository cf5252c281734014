//! The faults of sites that need several steps in the right order.

use std::time::Duration;

use duet_client::{Check, DeferredWrite, Element, Fate, KeyRange, Namespace, Refusal, Submitted, Ticket};
use duet_proto::{Grant, Grantee, NodeId, Right, portion::Shrunk, sites::Series};
use tokio::time::{sleep, timeout};

use super::{Office, Shop, contents, restores, shop::DISTANCE, ttls};
use crate::sim::{
    Bug, Finding, Plan, duet,
    placement::{check, switch},
    replacements::Saved,
    simulate, text, until,
};

const NOTES: usize = 6;
/// The time in which a site notices a drop.
pub(super) const NOTICE: Duration = Duration::from_secs(3);

/// Lets two eventual members run the same writes of a shop, and then lets the shop send them once more.
///
/// # Errors
/// If a write runs twice, or undoes a delete of the office.
pub fn run_site_marks(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut office = Office::start(&Plan::scripted(seed), planted).await?;
        until(async || office.carts.put("shop-1/login", "old").await.map_err(text)).await?;
        let mut shop = office.open_shop(1).await?;
        meet_two_members(&mut office, &mut shop).await?;
        let carts = shop.namespace("carts")?;
        shop.machine.set_link(false);
        for note in 0..NOTES {
            let batch = carts.batch().put(format!("shop-1/note/{note}"), "v").add("shop-1/notes", 1);
            batch.put("shop-1/last", note.to_string()).run().await.map_err(text)?;
        }
        let backup = shop.machine.disk.copy();

        // Node 1 runs all writes. Node 2 does not hear of that, and loses its power after the first one.
        office.run.world.cut(&[1], false, true);
        sleep(2 * NOTICE).await;
        shop.machine.reach(&[1]);
        until(async || check(shop.waiting() == 0, "a member that is cut off takes no writes of a site")).await?;
        shop.machine.reach(&[2]);
        office.run.world.set_sync(2, Some(Duration::from_millis(300)));
        shop.machine.roll_back(&backup).await?;
        let third = office.carts.on(NodeId(3)).session(false);
        until(async || {
            check(third.get("shop-1/note/0").await.map_err(text)?.is_some(), "no second member runs a write")
        })
        .await?;
        shop.machine.crash()?;
        office.run.world.crash(2);
        office.run.world.heal().await?;
        for node in 1..=3 {
            let (member, last) = (office.carts.on(NodeId(node)).session(false), format!("shop-1/note/{}", NOTES - 1));
            until(async || check(member.get(last.clone()).await.map_err(text)?.is_some(), "a member lacks a note"))
                .await?;
        }
        sleep(NOTICE).await;
        let amid_repetition = Saved::take(&office.run.client).await?;

        // The office works the notes off.
        let notes = KeyRange::prefix("shop-1/note/");
        until(async || office.carts.delete_range(notes.clone()).await.map_err(text)).await?;
        until(async || office.carts.delete("shop-1/login").await.map_err(text)).await?;
        sleep(NOTICE).await;
        if seed % 2 == 1 {
            switch(&office.run.client, "carts").await?;
        }
        shop.machine.set_link(false);
        shop.machine.roll_back(&backup).await?;
        until(async || carts.put("shop-1/login", "renewed").await.map_err(text)).await?;
        shop.machine.set_link(true);
        office.await_equal(&shop).await?;

        let mut left = contents(&carts.with_deferred(), &KeyRange::prefix("shop-1/")).await?;
        check(left.remove("shop-1/login").is_none(), "the put of a site has undone a delete")?;
        let last = left.remove("shop-1/last");
        check(last == Some((NOTES - 1).to_string()), &format!("a repetition has left the put {last:?} of a site"))?;
        let count = left.remove("shop-1/notes");
        check(count == Some(NOTES.to_string()), &format!("{NOTES} additions of a site have added {count:?}"))?;
        check(left.is_empty(), &format!("puts of a site have run twice: {left:?}"))?;
        let refused =
            Vec::from_iter(carts.deferred().all().await.map_err(text)?.into_iter().map(|write| write.refusal));
        check(refused == [Some(Refusal::Changed)], &format!("the site lists the refusals {refused:?}"))?;
        ttls::outlive(&office, &mut shop, seed).await?;
        if !seed.is_multiple_of(3) {
            ttls::limit_a_rate(&office, &shop).await?;
            ttls::abandon_a_cart(&office, &shop).await?;
            ttls::miss_a_night(&office, &mut shop, seed).await?;
            fill_a_batch(&office, &shop).await?;
        } else {
            until(async || amid_repetition.replace(&office.run.client).await).await?;
            restores::await_review(&office, &shop, 0).await?;
            let listed = carts.deferred().all().await.map_err(text)?;
            let is_note = |write: &DeferredWrite| write.intent.to_op().keys().any(|key| key == "shop-1/notes");
            check(!listed.iter().any(is_note), "a restore lists a write that its snapshot has")?;
            let last = contents(&office.carts, &KeyRange::key("shop-1/last")).await?.remove("shop-1/last");
            check(last == Some((NOTES - 1).to_string()), &format!("a restore has left the put {last:?} of a site"))?;
        }
        shop.machine.crash()?;
        office.run.finish().await
    })
}

/// The largest batch that a shop acknowledges must run at the office.
async fn fill_a_batch(office: &Office, shop: &Shop) -> Result<(), String> {
    shop.machine.set_link(false);
    for name in ["carts", "stock"] {
        let namespace = shop.namespace(name)?;
        let puts = (0..1024).fold(namespace.batch(), |batch, at| batch.put(format!("shop-1/many/{at}"), "v"));
        drop(puts.run_or_defer().await.map_err(text)?);
    }
    shop.machine.set_link(true);
    office.await_equal(shop).await?;
    for central in [&office.carts, &office.stock] {
        let last = central.get("shop-1/many/1023").await.map_err(text)?;
        check(last.is_some(), "the office has refused a batch for its size")?;
    }
    Ok(())
}

/// Node 1 runs a write. The shop forgets that, and sends it to node 2, which has a newer value for its put.
async fn meet_two_members(office: &mut Office, shop: &mut Shop) -> Result<(), String> {
    let carts = shop.namespace("carts")?;
    shop.machine.set_link(false);
    carts.batch().put("shop-1/sign", "shop").add("shop-1/signs", 1).run().await.map_err(text)?;
    let backup = shop.machine.disk.copy();

    office.run.world.cut(&[1], false, true);
    sleep(2 * NOTICE).await;
    shop.machine.reach(&[1]);
    until(async || check(shop.waiting() == 0, "a member that is cut off takes no writes of a site")).await?;
    let second = office.carts.on(NodeId(2)).session(false);
    until(async || second.put("shop-1/sign", "office").await.map_err(text)).await?;
    shop.machine.reach(&[2]);
    shop.machine.roll_back(&backup).await?;
    sleep(5 * NOTICE).await;

    office.run.world.heal().await?;
    shop.machine.set_link(true);
    office.await_equal(shop).await?;
    has_count(&carts, "shop-1/signs", Some(1)).await?;
    check(carts.deferred().all().await.map_err(text)?.is_empty(), "a write of a site is both booked and refused")?;
    for key in ["shop-1/sign", "shop-1/signs"] {
        carts.delete(key).await.map_err(text)?;
    }
    office.await_equal(shop).await
}

/// Clones a shop, restores and recovers its office, and takes a grant back.
///
/// # Errors
/// If a write runs twice or vanishes without a refusal, or a copy keeps what the office has not.
pub fn run_site_disasters(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut office = Office::start(&Plan::scripted(seed), planted).await?;
        let mut shop = office.open_shop(1).await?;
        clone(&mut office, &shop).await?;
        forget_a_refusal(&office, &mut shop).await?;
        dismiss_far_away(&office, &shop).await?;
        resume_an_image(&office, &mut shop).await?;
        miss_changes(&mut office, &shop).await?;
        restore(&office, &shop).await?;
        lose_a_grant(&office, &mut shop).await?;
        recover(&mut office, &mut shop, seed).await?;
        shop.machine.crash()?;
        office.run.world.stop();
        Ok(())
    })
}

async fn defer(stock: &Namespace, key: &'static str) -> Result<Ticket, String> {
    match stock.batch().add(key, 1).run_or_defer().await.map_err(text)? {
        Submitted::Deferred(ticket) => Ok(ticket),
        other => Err(format!("a site without a link answers {other:?}")),
    }
}

pub(super) async fn has_count(stock: &Namespace, key: &'static str, expected: Option<i64>) -> Result<(), String> {
    let count = until(async || stock.counter(key).get().await.map_err(text)).await?;
    check(count == expected, &format!("{key} is {count:?}, and not {expected:?}: a write is not in the books once"))
}

async fn is_refused(stock: &Namespace, ticket: Ticket, expected: Refusal) -> Result<(), String> {
    match stock.await_fate(ticket, Duration::from_secs(60)).await.map_err(text)? {
        Some(Fate::Refused(write)) if write.refusal == Some(expected) => Ok(()),
        other => Err(format!("the fate of {ticket} is {other:?}, and not the refusal {expected:?}")),
    }
}

/// Both machines have the same waiting write, and each makes one more.
async fn clone(office: &mut Office, shop: &Shop) -> Result<(), String> {
    shop.machine.set_link(false);
    let stock = shop.namespace("stock")?;
    defer(&stock, "cloned").await?;
    // A clone that reaches its original refuses to run.
    office.run.world.net.partition(&[[10, 0, 2, 1].into()], &[[10, 0, 2, 101].into()]);
    let mut twin = Shop::clone_of(&mut office.run.world, 1, shop.machine.disk.copy()).await?;
    defer(&stock, "cloned").await?;
    let of_twin = twin.namespace("stock")?;
    until(async || of_twin.with_deferred().get("first").await.map_err(text)).await?;
    drop(of_twin.batch().add("cloned", 1).run_or_defer().await.map_err(text)?);

    shop.machine.set_link(true);
    office.await_equal(&twin).await?;
    office.await_equal(shop).await?;
    twin.machine.crash()?;
    has_count(&office.stock, "cloned", Some(3)).await
}

/// The disk goes back to a time at which a write still waited. The office has refused it since, and has run a later one.
async fn forget_a_refusal(office: &Office, shop: &mut Shop) -> Result<(), String> {
    until(async || office.stock.counter("tart").set(1).await.map_err(text)).await?;
    office.await_equal(shop).await?;
    shop.machine.set_link(false);
    let stock = shop.namespace("stock")?;
    let in_stock = [(Element::counter("tart"), Check::AtLeast(1))];
    let sale = stock.batch().when_elements(in_stock, |then| then.add("tart", -1), |otherwise| otherwise);
    let Ok(Submitted::Deferred(ticket)) = sale.run_or_defer().await else {
        return Err("a sale gets no ticket".into());
    };
    let backup = shop.machine.disk.copy();

    office.stock.counter("tart").set(0).await.map_err(text)?;
    shop.machine.set_link(true);
    is_refused(&stock, ticket, Refusal::Condition).await?;
    drop(stock.batch().add("later", 1).run_or_defer().await.map_err(text)?);
    office.await_equal(shop).await?;

    shop.machine.roll_back(&backup).await?;
    office.await_equal(shop).await?;
    is_refused(&stock, ticket, Refusal::Condition).await?;
    let central = until(async || office.stock.deferred().all().await.map_err(text)).await?;
    let users = Vec::from_iter(central.iter().map(|write| write.user.as_deref()));
    check(users == [Some("shop-1/till")], &format!("the office lists refusals of {users:?}"))?;

    // The office runs the sale again, so the shop must not.
    office.stock.counter("tart").set(5).await.map_err(text)?;
    let listed = stock.deferred_write(ticket).await.map_err(text)?.ok_or("the shop lists no refusal")?;
    office.stock.run_again(&central[0]).await.map_err(text)?;
    drop(stock.run_again(&listed).await);
    sleep(NOTICE).await;
    has_count(&office.stock, "tart", Some(4)).await?;
    check(matches!(stock.fate(ticket).await, Ok(Some(Fate::Booked))), "a site lists a write that the office has run")
}

/// The office dismisses two sales. Its answers take longer than a list of the shop waits for them.
async fn dismiss_far_away(office: &Office, shop: &Shop) -> Result<(), String> {
    let stock = shop.namespace("stock")?;
    for runs_again in [true, false] {
        shop.machine.set_link(false);
        let is_missing = [(Element::counter("pie"), Check::Absent)];
        let sale = stock.batch().when_elements(is_missing, |then| then.add("pies", 1), |otherwise| otherwise);
        let Ok(Submitted::Deferred(ticket)) = sale.run_or_defer().await else {
            return Err("a sale gets no ticket".into());
        };
        office.stock.counter("pie").set(1).await.map_err(text)?;
        shop.machine.set_link(true);
        is_refused(&stock, ticket, Refusal::Condition).await?;
        let listed = stock.deferred_write(ticket).await.map_err(text)?.ok_or("the shop lists no refusal")?;
        let central = until(async || office.stock.deferred().all().await.map_err(text)).await?;
        office.stock.dismiss_deferred(central.first().ok_or("no refusal")?.ticket).await.map_err(text)?;
        office.stock.delete("pie").await.map_err(text)?;

        shop.machine.set_distance(Duration::from_millis(400));
        sleep(NOTICE).await;
        if runs_again {
            drop(stock.run_again(&listed).await);
        }
        until(async || {
            check(
                matches!(stock.fate(ticket).await, Ok(Some(Fate::Dismissed | Fate::Booked))),
                "a distant site lists what the office has dismissed",
            )
        })
        .await?;
        shop.machine.set_distance(DISTANCE);
        office.await_equal(shop).await?;
    }
    let sold = office.stock.counter("pies").get().await.map_err(text)?;
    check(sold.is_none(), "a site has run a write that the office has dismissed")
}

/// Two starts with the same disk and the same random numbers are like one process that resumes from an image of its memory.
async fn resume_an_image(office: &Office, shop: &mut Shop) -> Result<(), String> {
    shop.machine.crash()?;
    let image = shop.machine.clone();
    let disk = shop.machine.disk.copy();
    let stock = shop.namespace("stock")?;
    for is_resumed in [false, true] {
        shop.machine.crash()?;
        shop.machine = image.clone();
        shop.machine.set_link(false);
        shop.machine.roll_back(&disk).await?;
        until(async || stock.with_deferred().get("first").await.map_err(text)).await?;
        let ticket = defer(&stock, "resumed").await?;
        shop.machine.set_link(true);
        if is_resumed {
            is_refused(&stock, ticket, Refusal::MayHaveRun).await?;
        }
        office.await_equal(shop).await?;
    }
    drop(stock.batch().add("resumed", 10).run_or_defer().await.map_err(text)?);
    office.await_equal(shop).await?;
    has_count(&office.stock, "resumed", Some(11)).await
}

/// All nodes lose their feeds while the shop is offline. A value ends meanwhile, and the clock of the shop is far ahead.
async fn miss_changes(office: &mut Office, shop: &Shop) -> Result<(), String> {
    for namespace in [&office.stock, &office.carts] {
        let batch =
            namespace.batch().put("shop-1/gone", "v").add_member("shop-1/set", "a").add_member("shop-1/set", "b");
        let batch =
            batch.put_for("shop-1/brief", "v", 2 * NOTICE).put_for("shop-1/lasting", "v", Duration::from_secs(3600));
        batch.run().await.map_err(text)?;
    }
    office.await_equal(shop).await?;
    shop.machine.set_link(false);
    shop.machine.set_clock_ahead(400);
    sleep(2 * NOTICE).await;
    for name in ["stock", "carts"] {
        let shown = contents(&shop.namespace(name)?.with_deferred(), &KeyRange::prefix("shop-1/")).await?;
        let ends = ["shop-1/brief", "shop-1/lasting"].map(|key| shown.contains_key(key));
        check(ends == [false, true], &format!("the TTLs of {name} at a site do not follow the time of its centre"))?;
    }

    for namespace in [&office.stock, &office.carts] {
        namespace.batch().delete("shop-1/gone").remove_member("shop-1/set", "a").run().await.map_err(text)?;
    }
    sleep(NOTICE).await;
    (1..=3).for_each(|node| _ = office.run.world.crash(node));
    office.run.world.heal().await?;
    office.await_equal(shop).await
}

/// The restore may be meant to undo the writes of the shop, so neither a waiting one must run, nor one that it has undone.
async fn restore(office: &Office, shop: &Shop) -> Result<(), String> {
    let stock = shop.namespace("stock")?;
    let book = async |key| {
        shop.machine.set_link(false);
        let ticket = defer(&stock, key).await?;
        shop.machine.set_link(true);
        office.await_equal(shop).await.map(|()| ticket)
    };
    let kept = book("saved").await?;
    let saved = Saved::take(&office.run.client).await?;
    let undone = book("restored").await?;
    shop.machine.set_link(false);
    let ticket = defer(&stock, "restored").await?;
    until(async || saved.replace(&office.run.client).await).await?;

    shop.machine.set_link(true);
    is_refused(&stock, ticket, Refusal::Replaced).await?;
    is_refused(&stock, undone, Refusal::Replaced).await?;
    check(matches!(stock.fate(kept).await, Ok(Some(Fate::Booked))), "a write that a restore has kept is refused")?;
    office.await_equal(shop).await?;
    drop(stock.batch().add("restored", 10).run_or_defer().await.map_err(text)?);
    office.await_equal(shop).await?;
    has_count(&office.stock, "restored", Some(10)).await?;

    // The copies of the refusals would hide a wrong mark, but the office keeps only so many.
    let [old, new] = [undone, book("later").await?].map(|ticket| Series::of(ticket.number));
    check(old < new, "a later write raises the mark above a replaced one")
}

async fn lose_a_grant(office: &Office, shop: &mut Shop) -> Result<(), String> {
    shop.machine.set_link(false);
    let stock = shop.namespace("stock")?;
    let ticket = defer(&stock, "denied").await?;
    let rights = [Right::Read, Right::Write].into();
    let grant = Grant { namespaces: "stock".parse().map_err(text)?, range: KeyRange::all(), rights };
    let site = || Grantee::User(shop.name.clone());
    office.run.admin.revoke(site(), grant.clone()).await.map_err(text)?;

    shop.machine.set_link(true);
    until(async || {
        let topology = shop.client.topology().await.map_err(text)?;
        check(
            topology.namespaces.iter().all(|info| info.name.as_str() != "stock"),
            "a site keeps a copy without a grant",
        )
    })
    .await?;
    office.run.admin.grant(site(), grant).await.map_err(text)?;

    // The power and the link fail as soon as the shop serves the new copy.
    let shown = stock.with_deferred();
    let is_served = async {
        while !matches!(timeout(Duration::from_millis(10), shown.get("first")).await, Ok(Ok(_))) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(20 * NOTICE, is_served).await.map_err(|_| "a site does not serve a new grant")?;
    shop.machine.set_link(false);
    shop.machine.crash()?;
    shop.machine.boot().await?;
    let read = async || shown.get("first").await.map_err(text);
    until(read).await.map_err(|why| format!("a site has lost its new copy: {why}"))?;

    shop.machine.set_link(true);
    office.await_equal(shop).await?;
    is_refused(&stock, ticket, Refusal::Denied).await?;
    has_count(&office.stock, "denied", None).await
}

/// Two nodes are lost with a write that the shop has seen, and with writes of the shop. Another one waits meanwhile.
async fn recover(office: &mut Office, shop: &mut Shop, seed: u64) -> Result<(), String> {
    office.run.world.cut(&[1], false, true);
    shop.machine.reach(&[2, 3]);
    office.stock = office.stock.on(NodeId(2));
    until(async || office.stock.put("lost", "v").await.map_err(text)).await?;
    let stock = shop.namespace("stock")?;
    let has_it = async || Ok::<_, String>(stock.with_deferred().get("lost").await.map_err(text)?.is_some());
    until(async || check(has_it().await?, "a site stays with a node that is cut off")).await?;
    let carts = shop.namespace("carts")?;
    renew_a_cart(shop).await?;
    let overtaken = write_in_vain(office, shop).await?;
    // The mark of the survivor will cover writes that it has never had. That needs them all in one series.
    let leaves_gap = seed.is_multiple_of(3);
    let fails_after_sale = seed % 2 == 1 && !leaves_gap;
    if fails_after_sale {
        drop(stock.batch().add("recovered", 10).run_or_defer().await.map_err(text)?);
        shop.machine.crash()?;
        shop.machine.boot().await?;
        until(async || has_it().await).await?;
    }
    shop.machine.reach(&[1]);
    sleep(15 * NOTICE).await;
    check(has_it().await?, "a site has gone back to the state of a node that is cut off")?;
    if leaves_gap {
        carts.batch().add_member("shop-1/later", "v").run().await.map_err(text)?;
        until(async || check(shop.waiting() == 0, "a member that is behind takes no writes of a site")).await?;
    }
    shop.machine.set_link(false);
    if seed % 2 == 1 {
        shop.machine.crash()?;
        shop.machine.boot().await?;
        until(async || has_it().await).await?;
    }
    defer(&stock, "recovered").await?;
    drop(stock.batch().put("sign", "last").run_or_defer().await.map_err(text)?);

    [2, 3].iter().for_each(|node| office.run.world.remove(*node));
    let operator = office.run.world.client(3, duet_proto::Role::Admin).await?;
    until(async || duet(&operator, &["recover", "--yes", "--lost"], "2,3", None).await).await?;
    let [prices, central, of_office] =
        ["prices", "stock", "carts"].map(|name| operator.namespace(name).map_err(text));
    (office.prices, office.stock, office.carts) = (prices?, central?, of_office?);
    until(async || office.stock.put("overtaken", "office").await.map_err(text)).await?;

    shop.machine.set_link(true);
    office.await_equal(shop).await?;
    check(!has_it().await?, "a site keeps a write that a recovery has lost")?;
    has_count(&office.stock, "recovered", Some(if fails_after_sale { 14 } else { 4 })).await?;
    is_refused(&stock, overtaken, Refusal::Changed).await?;
    let shown = contents(&stock.with_deferred(), &KeyRange::all()).await?;
    let shown = ["sign", "overtaken", "declined", "sold"].map(|key| shown.get(key).map(String::as_str));
    check(shown == [Some("last"), Some("office"), Some("1"), None], &format!("second runs have left {shown:?}"))?;
    if leaves_gap {
        let listed = carts.deferred().all().await.map_err(text)?;
        let unsure = listed.iter().filter(|write| write.refusal == Some(Refusal::MayHaveRun)).count();
        return check(unsure == 6, &format!("writes of a site vanish in a recovery: it lists {unsure} of 6"));
    }
    has_count(&carts, "shop-1/items", Some(3)).await?;
    let cart = contents(&carts, &KeyRange::key("shop-1/cart")).await?.remove("shop-1/cart");
    check(cart.as_deref() == Some("abc"), &format!("second runs have left {cart:?} of a renewed cart"))?;
    let note = carts.get("shop-1/note").await.map_err(text)?.map(|note| note.value);
    check(note.as_deref() == Some(b"2"), &format!("second runs have left the note {note:?}"))
}

/// Fills a cart. Each of its first TTLs is over before the recovery, but was renewed in time.
async fn renew_a_cart(shop: &Shop) -> Result<(), String> {
    let carts = shop.namespace("carts")?;
    for (item, seconds) in [("a", 30), ("b", 30), ("c", 3600)] {
        let batch = carts.batch().add_member("shop-1/cart", item);
        batch.expire("shop-1/cart", Duration::from_secs(seconds)).run().await.map_err(text)?;
        until(async || check(shop.waiting() == 0, "two of three nodes take no writes of a site")).await?;
    }
    Ok(())
}

/// Writes with and without a link, to nodes that will be lost. Returns the ticket of a put that the office will overtake.
async fn write_in_vain(office: &Office, shop: &Shop) -> Result<Ticket, String> {
    let (stock, carts) = (shop.namespace("stock")?, shop.namespace("carts")?);
    for round in 0..3 {
        let sale = stock.batch().add("recovered", 1).put("sign", round.to_string());
        drop(sale.run_or_defer().await.map_err(text)?);
        carts.batch().add("shop-1/items", 1).put("shop-1/note", round.to_string()).run().await.map_err(text)?;
        until(async || check(shop.waiting() == 0, "two of three nodes take no writes of a site")).await?;
    }

    // After the recovery, this condition holds.
    office.stock.counter("closed").set(1).await.map_err(text)?;
    let is_open = [(Element::counter("closed"), Check::Absent)];
    let sale = stock.batch().when_elements(is_open, |then| then.add("sold", 1), |other| other.add("declined", 1));
    drop(sale.run_or_defer().await.map_err(text)?);

    shop.machine.set_link(false);
    let Ok(Submitted::Deferred(ticket)) = stock.batch().put("overtaken", "shop").run_or_defer().await else {
        return Err("a put gets no ticket".into());
    };
    shop.machine.reach(&[2, 3]);
    until(async || check(shop.waiting() == 0, "two of three nodes take no writes of a site")).await?;
    Ok(ticket)
}
