//! The TTLs of a shop without a link.

use std::time::Duration;

use duet_client::{Changes, Event, KeyRange, Namespace};
use duet_proto::{Action, Op, RequestOptions};
use duet_routing::Routed;
use tokio::time::sleep;

use super::{
    Office, Shop,
    scripts::{NOTICE, has_count},
};
use crate::sim::{
    placement::{check, switch},
    text, until,
};

const TTL: Duration = Duration::from_secs(40);

/// The shop changes values with a TTL, and returns after that. The office has renewed one counter, and removed the TTL of another.
pub(super) async fn outlive(office: &Office, shop: &mut Shop, seed: u64) -> Result<(), String> {
    let [ended, renewed, lasting] = ["shop-1/ended", "shop-1/renewed", "shop-1/lasting"];
    if seed % 2 == 1 {
        switch(&office.run.client, "carts").await?;
    }
    for key in [ended, renewed, lasting] {
        office.carts.batch().add(key, 5).expire(key, TTL).run().await.map_err(text)?;
    }
    office.carts.batch().put_for("shop-1/visit", "first", TTL).run().await.map_err(text)?;
    office.await_equal(shop).await?;
    shop.machine.set_link(false);
    let carts = shop.namespace("carts")?;
    if seed % 4 >= 2 {
        shop.machine.crash()?;
        shop.machine.boot().await?;
        until(async || carts.get("shop-1/first").await.map_err(text)).await?;
    }
    for _ in 0..2 {
        carts.batch().add(ended, 1).add(renewed, 1).add(lasting, 1).run().await.map_err(text)?;
    }

    let keep_ttl = Action::Update { key: "shop-1/visit".into(), value: Some("second".into()), lifetime: None };
    let locally = RequestOptions { compares_locally: true, ..RequestOptions::default() };
    carts.routing().run_with(Op::Batch { actions: vec![keep_ttl] }, &locally).await.map_err(text)?;

    office.carts.expire(renewed, Some(100 * TTL)).await.map_err(text)?;
    office.carts.expire(lasting, None).await.map_err(text)?;
    sleep(2 * TTL).await;
    let has_ended = async |carts: &Namespace, place: &str| {
        let count = carts.counter(ended).get().await.map_err(text)?;
        check(count.is_none(), &format!("an addition has outlived its TTL at the {place}, and left {count:?}"))
    };
    has_ended(&carts, "site").await?;
    if seed.is_multiple_of(3) {
        switch(&office.run.client, "carts").await?;
    }
    shop.machine.set_link(true);
    office.await_equal(shop).await?;
    sleep(NOTICE).await;
    has_ended(&office.carts, "centre").await?;
    let visit = office.carts.get("shop-1/visit").await.map_err(text)?;
    check(visit.is_none(), "a write that keeps a TTL has brought an expired value back")?;
    has_count(&office.carts, renewed, Some(7)).await?;
    has_count(&office.carts, lasting, Some(7)).await
}

/// A rate limiter at the shop tells the end of its window, and a watcher there hears that a value has expired.
pub(super) async fn limit_a_rate(office: &Office, shop: &Shop) -> Result<(), String> {
    let carts = shop.namespace("carts")?;
    let mut watch = carts.watch(KeyRange::key("shop-1/offer")).start().await.map_err(text)?;
    office.carts.put_for("shop-1/offer", "tea", NOTICE).await.map_err(text)?;

    let limiter = carts.counter("shop-1/calls");
    let first = limiter.add_in_window(1, TTL).await.map_err(text)?;
    let second = limiter.add_in_window(1, TTL).await.map_err(text)?;
    let now_ms = office.carts.written_ms(office.carts.put("shop-1/now", "").await.map_err(text)?);
    let is_right = |end_ms: u64| end_ms.abs_diff(now_ms + TTL.as_millis() as u64) < 2000;
    let both = [first, second].map(|window| (window.count, is_right(window.ends_ms)));
    check(both == [(1, true), (2, true)], &format!("at {now_ms}, a site has the windows {first:?} and {second:?}"))?;

    await_expiry(&mut watch).await
}

/// A cart begins and ends at a shop without a link. Its watcher never sees it again.
pub(super) async fn abandon_a_cart(office: &Office, shop: &Shop) -> Result<(), String> {
    let key = "abandoned";
    let stock = shop.namespace("stock")?;
    let mut watch =
        stock.with_deferred().watch(KeyRange::key(key)).with_types().restarting().start().await.map_err(text)?;
    shop.machine.set_link(false);
    drop(stock.batch().add_member(key, "tea").expire(key, NOTICE).run_or_defer().await.map_err(text)?);
    let mut next_has_tea = async || loop {
        match watch.next().await.ok_or("a watch has ended")?.map_err(text)? {
            Event::ElementChanged(change) => return Ok::<_, String>(change.value.is_some()),
            Event::PresentItem(_) => return Ok(true),
            _ => {}
        }
    };
    while !next_has_tea().await? {}
    while next_has_tea().await? {}

    shop.machine.set_link(true);
    let returns = async {
        while !next_has_tea().await? {}
        Err("a watcher sees a cart that has ended before".into())
    };
    let settles = async {
        office.await_equal(shop).await?;
        sleep(2 * NOTICE).await;
        Ok(())
    };
    tokio::select! {
        biased;
        returned = returns => returned,
        settled = settles => settled,
    }
}

async fn await_expiry(watch: &mut Changes) -> Result<(), String> {
    loop {
        if let Event::Changed(change) = watch.next().await.ok_or("a watch has ended")?.map_err(text)?
            && change.value.is_none()
        {
            return check(change.expired, "a site reports an expiry as a delete");
        }
    }
}

/// The shop has no power for longer than a TTL, and starts without a link. So its time is behind, and it still shows a counter that
/// has ended. Each of its writes lives as long as it has said, before and after the link returns.
pub(super) async fn miss_a_night(office: &Office, shop: &mut Shop, seed: u64) -> Result<(), String> {
    let [old, short, long, fresh] =
        ["shop-1/night/old", "shop-1/night/short", "shop-1/night/long", "shop-1/night/fresh"];
    office.carts.batch().add(old, 5).expire(old, 3 * TTL).run().await.map_err(text)?;
    office.await_equal(shop).await?;
    shop.machine.set_link(false);
    shop.machine.crash()?;
    sleep(4 * TTL).await;
    shop.machine.boot().await?;

    let carts = shop.namespace("carts")?;
    let mirror = until(async || carts.mirror(short).await.map_err(text)).await?;
    let mut watch = carts.watch(KeyRange::key(short)).start().await.map_err(text)?;
    has_count(&carts, old, Some(5)).await?;
    let batch = carts.batch().put_for(short, "login", NOTICE).put_for(long, "login", 3 * TTL);
    batch.add(fresh, 7).expire(fresh, NOTICE).run().await.map_err(text)?;
    carts.batch().add(old, 1).run().await.map_err(text)?;
    until(async || check(mirror.get(short).is_some(), "a mirror lacks a waiting value")).await?;
    sleep(2 * NOTICE).await;
    let is_gone = carts.get(short).await.map_err(text)?.is_none() && mirror.get(short).is_none();
    check(is_gone, "a TTL does not end at a site that has started without a link")?;
    await_expiry(&mut watch).await?;
    drop((mirror, watch));

    // Both begin a new value, which the next power failure must not join with the old one.
    carts.batch().put(short, "again").add(fresh, 1).run().await.map_err(text)?;
    if seed % 2 == 1 {
        shop.machine.crash()?;
        shop.machine.boot().await?;
    }
    shop.machine.set_link(true);
    office.await_equal(shop).await?;
    sleep(2 * NOTICE).await;
    let left = async || {
        let values = [office.carts.get(short).await.map_err(text)?, office.carts.get(long).await.map_err(text)?];
        let count = async |key| office.carts.counter(key).get().await.map_err(text);
        Ok::<_, String>((values.map(|value| value.is_some()), [count(old).await?, count(fresh).await?]))
    };
    let early = left().await?;
    check(early == ([true, true], [Some(1), Some(1)]), &format!("a write of a site has ended early: {early:?}"))?;
    sleep(3 * TTL).await;
    let late = left().await?;
    check(late == ([true, false], [None, Some(1)]), &format!("a write of a site has outlived its TTL: {late:?}"))
}
