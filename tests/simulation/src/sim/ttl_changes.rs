//! Scripts in which a TTL changes, or a value expires, on one side of a partition, while the other side writes.

use std::time::Duration;

use duet_client::{Freshness, KeyRange, Mode, Namespace, NewNamespace};
use duet_proto::NodeId;
use tokio::time::sleep;

use super::{
    Bug, Finding, Plan,
    modes::{NAME, Shop, expect},
    simulate, text, until,
};

const HOUR: Duration = Duration::from_secs(3600);
const SOON: Duration = Duration::from_secs(2);

/// Changes TTLs after the other side has written the keys. By seed, the changes come from a member that is cut off, from one that
/// has also restarted alone, from one that a switch leaves out, or from the strong epoch after that switch.
///
/// # Errors
/// If a change of a TTL undoes a write or a delete, is lost, or is listed as a conflict.
pub fn run_ttl_changes(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut shop = Shop::open(&Plan::scripted(seed), planted, NewNamespace::eventual()).await?;
        let [here, _, away] = shop.members.clone();
        for key in ["deleted", "replaced", "replaced, and ends", "prolonged", "shortened", "kept for ever"] {
            here.copies(3).batch().put_for(key, "old", Duration::from_secs(100)).run().await.map_err(text)?;
        }

        shop.world.cut(&[3], false, true);
        let (writer, changer) = if seed % 4 == 3 { (&away, &here) } else { (&here, &away) };
        let writes = writer.batch().delete("deleted").put("replaced", "new").put("replaced, and ends", "new");
        writes.run().await.map_err(text)?;
        match seed % 4 {
            1 => {
                shop.world.crash(3);
                shop.world.boot(3).await?;
            }
            2 | 3 => shop.switch(Mode::Strong, &[NodeId(3)]).await?,
            _ => {}
        }
        sleep(Duration::from_secs(1)).await;
        for (key, ttl, exists) in [
            ("deleted", Some(HOUR), true),
            ("replaced", Some(HOUR), true),
            ("replaced, and ends", Some(SOON), true),
            ("prolonged", Some(HOUR), true),
            ("shortened", Some(SOON), true),
            ("kept for ever", None, true),
            ("absent", Some(HOUR), false),
        ] {
            until(async || expect(key, changer.expire(key, ttl).await, Ok(exists))).await?;
        }

        // The sides meet after the short TTLs, and the check follows the first one.
        sleep(2 * SOON).await;
        shop.world.cut(&[3], false, false);
        sleep(Duration::from_secs(100)).await;
        for member in &shop.members {
            let member = member.freshness(Freshness::Quorum);
            for (key, right) in [
                ("deleted", None),
                ("replaced", Some("new")),
                ("replaced, and ends", Some("new")),
                ("prolonged", Some("old")),
                ("shortened", None),
                ("kept for ever", Some("old")),
                ("absent", None),
            ] {
                let found = member.get(key).await.map(|found| found.map(|found| found.value));
                expect(&format!("after a change of its TTL, {key:?}"), found, Ok(right.map(Into::into)))?;
            }
        }
        expect("the conflicts", here.conflicts(KeyRange::all()).all().await, Ok(Vec::new()))?;
        shop.world.stop();
        Ok(())
    })
}

/// Sets a field on both sides, and adds to counters whose TTL the adding member does not know. With odd seeds, a switch leaves
/// that member out.
///
/// # Errors
/// If the losing value is not listed, an expired addition returns, or a prolonged one is lost.
pub fn run_typed_merges(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut shop = Shop::open(&Plan::scripted(seed), planted, NewNamespace::eventual()).await?;
        let [here, _, away] = shop.members.clone();
        let first = away.copies(3).batch().add("expired", 5).add("prolonged", 5).expire("prolonged", 3 * SOON);
        first.set_field("customer", "name", "Ada").run().await.map_err(text)?;

        shop.world.cut(&[3], false, true);
        away.batch()
            .expire("prolonged", HOUR)
            .set_field("customer", "address", "Mill Lane")
            .run()
            .await
            .map_err(text)?;
        let later = here.batch().set_field("customer", "address", "High Street").set_field("customer", "name", "Eve");
        later.expire("expired", SOON).run().await.map_err(text)?;
        sleep(4 * SOON).await;
        expect("the counter after its TTL", here.counter("expired").get().await, Ok(None))?;
        away.batch().add("expired", 1).add("prolonged", 1).expire("prolonged", HOUR).run().await.map_err(text)?;
        if !seed.is_multiple_of(2) {
            shop.switch(Mode::Strong, &[NodeId(3)]).await?;
        }
        if seed % 4 == 3 {
            shop.switch(Mode::Eventual, &[]).await?;
        }

        shop.world.cut(&[3], false, false);
        sleep(Duration::from_secs(30)).await;
        expect("the owed members", shop.client.admin().switch(NAME).await.map(|info| info.owed), Ok(vec![]))?;
        for member in &shop.members {
            let member = member.freshness(Freshness::Quorum);
            expect("the expired counter", member.counter("expired").get().await, Ok(Some(1)))?;
            expect("the prolonged counter", member.counter("prolonged").get().await, Ok(Some(6)))?;
        }
        let conflicts = here.conflicts(KeyRange::all()).all().await.map_err(text)?;
        let losers = Vec::from_iter(conflicts.iter().map(|conflict| conflict.loser.value.clone()));
        expect("the losers among fields", Ok(losers), Ok(vec![Some("Mill Lane".into())]))?;
        if seed.is_multiple_of(2) {
            here.put_back(&conflicts[0], None).await.map_err(text)?;
            expect("the field that was put back", address(&here).await, Ok(Some("Mill Lane".into())))?;
            expect("a second put back", here.put_back(&conflicts[0], None).await, Err("compare_failed"))?;
        }
        shop.world.stop();
        Ok(())
    })
}

async fn address(member: &Namespace) -> Result<Option<bytes::Bytes>, duet_client::ClientError> {
    Ok(member.map("customer").get("address").await?.map(|found| found.value))
}
