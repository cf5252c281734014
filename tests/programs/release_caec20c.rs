//! A program that follows the manual of the release caec20c, `docs/client.md`. It must run until the next release replaces it.

use std::{error::Error, time::Duration};

use duet_client::{
    ActionResult, Check, Class, Client, ClientError, Element, Event, Expect, Freshness, KeyRange, Mode, Namespace,
    NewNamespace, Retention, SettingsChange, Submitted,
};

const HOUR: Duration = Duration::from_secs(3600);

type Outcome = Result<(), Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let client = Client::from_env()?;
    let admin = client.admin();
    admin.create_namespace("orders", NewNamespace::strong()).await?;
    admin.create_namespace("carts", NewNamespace::eventual()).await?;
    let change = SettingsChange::default().history(Some(Retention::Revisions(1000))).deferred(true);
    admin.change_settings("orders", change).await?;

    let orders = client.namespace("orders")?;
    let carts = client.namespace("carts")?;
    for namespace in [&orders, &carts] {
        values(namespace).await?;
        watches(namespace).await?;
    }
    transactions(&orders).await?;
    coordination(&orders).await?;
    deferred_writes(&orders).await?;
    sessions(&carts).await?;

    let first = client.timestamps(10).await?;
    assert!(client.timestamps(1).await?.start >= first.end);
    admin.switch_mode("carts", Mode::Strong, Vec::new()).await?;
    assert!(carts.get("cart/7").await?.is_some());
    admin.delete_namespace("orders").await?;
    Ok(())
}

async fn values(logins: &Namespace) -> Outcome {
    logins.put("ada/laptop", "old").await?;
    logins.delete_range(KeyRange::prefix("ada/")).await?;
    logins.put_for("ada/phone", "", HOUR).await?;
    logins.put("ada/tablets/1", "").await?;

    let mut backwards = logins.scan(KeyRange::all()).reverse().after("ada/tablets/1").limit(20);
    assert_eq!(backwards.next().await.transpose()?.ok_or("no entry")?.key, "ada/phone");
    assert_eq!(logins.folder("ada/").total().await?, 2);

    logins.batch().add("visits", 2).run().await?;
    assert_eq!(logins.counter("visits").get().await?, Some(2));
    assert_eq!(logins.count(KeyRange::all()).await?, 2);
    assert_eq!(logins.list(KeyRange::all()).with_types().total().await?, 3);

    let (found, _age) = logins.freshness(Freshness::Quorum).get_with_age("ada/phone").await?;
    assert!(found.is_some());
    logins.freshness(Freshness::Within(HOUR)).get("ada/phone").await?;
    Ok(())
}

async fn watches(config: &Namespace) -> Outcome {
    config.put("flags/dark", "off").await?;
    let mut changes = config.watch(KeyRange::prefix("flags/")).with_present().restarting().start().await?;
    assert!(matches!(changes.next().await.transpose()?, Some(Event::Present(entry)) if entry.value == "off"));
    assert!(matches!(changes.next().await.transpose()?, Some(Event::Complete)));
    let cursor = changes.cursor().ok_or("no cursor")?.to_string();

    let mut flags = config.mirror("flags/").await?;
    config.put("flags/dark", "on").await?;
    while flags.get("flags/dark").is_none_or(|flag| flag.value != "on") {
        flags.changed().await?;
    }

    // Another process continues the watch.
    let mut resumed = config.watch(KeyRange::prefix("flags/")).after(cursor.parse()?).start().await?;
    assert!(matches!(resumed.next().await.transpose()?, Some(Event::Changed(change)) if change.key == "flags/dark"));
    Ok(())
}

async fn transactions(accounts: &Namespace) -> Outcome {
    let stamp = accounts.put("alice", "100").await?;
    let revision = accounts.revision().await?;
    let transfer =
        || accounts.txn().when("alice", Expect::Stamp(stamp)).put("alice", "90").otherwise_put("failed", "1");
    assert!(transfer().commit().await?.held);
    assert!(!transfer().commit().await?.held);
    assert!(accounts.get("failed").await?.is_some());
    assert_eq!(accounts.at(revision).get("alice").await?.ok_or("no earlier value")?.value, "100");

    let refusal: ClientError = accounts.counter("alice").add(1).await.err().ok_or("a value became a counter")?;
    assert_eq!(refusal.class(), Class::Caller);
    Ok(())
}

async fn coordination(jobs: &Namespace) -> Outcome {
    let lock = jobs.lock("report").acquire().await?;
    assert!(jobs.txn().when_held(&lock).put("latest", "42 pages").commit().await?.held);
    assert!(jobs.lock_holder("report").await?.is_some());
    let token = lock.token();
    lock.release().await?;
    assert!(jobs.lock("report").acquire().await?.token() > token);

    let lease = jobs.lease(HOUR).await?;
    lease.put("search/host-7", "10.0.0.7:8080").await?;
    assert!(jobs.get("search/host-7").await?.is_some());
    Ok(())
}

async fn deferred_writes(stock: &Namespace) -> Outcome {
    stock.counter("tea").add(3).await?;
    let in_stock = [(Element::counter("tea"), Check::AtLeast(2))];
    let sale = stock.batch().when_elements(in_stock, |then| then.add("tea", -2), |none| none);
    match sale.run_or_defer().await? {
        Submitted::Committed(result) => assert_eq!(result.results[0], ActionResult::If { held: true }),
        Submitted::Deferred(ticket) => return Err(format!("the sale {ticket} waits despite a quorum").into()),
    }
    assert_eq!(stock.with_deferred().counter("tea").get().await?, Some(1));
    assert!(stock.deferred().only_refused().all().await?.is_empty());
    Ok(())
}

async fn sessions(carts: &Namespace) -> Outcome {
    let visitor = carts.new_session();
    visitor.put("cart/7", "an apple").await?;
    let cookie = visitor.session_token().to_string();

    carts.resume_session(&cookie.parse()?);
    assert!(carts.get("cart/7").await?.is_some());
    Ok(())
}
