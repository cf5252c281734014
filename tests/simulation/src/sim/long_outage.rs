//! An outage that lasts so long that the node counts as dead, and both sides drift far apart.

use std::time::Duration;

use duet_client::{KeyRange, Namespace, NewNamespace};
use duet_proto::NodeId;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{
    Bug, Finding,
    placement::{DEAD_AFTER, Run, at_rest, check},
    simulate, text, until,
};

/// More than a namespace lists.
const CONFLICTS: usize = 1100;

/// Cuts off node 3 until another node has taken its place.
///
/// # Errors
/// If it does not get its replica back, an ended member of a set returns, or the list of conflicts seems complete.
pub fn run_long_outage(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("stock", NewNamespace::strong()).await?;
        let members = [1, 2, 3].map(NodeId).into();
        run.create("carts", NewNamespace { members, ..NewNamespace::eventual() }).await?;
        let carts = run.client.namespace("carts").map_err(text)?.session(false);
        let [shop, warehouse] = [1, 3].map(|node| carts.on(NodeId(node)));

        run.world.cut(&[3], false, true);
        add_token(&warehouse, "old", Duration::from_secs(2)).await?;
        sleep(2 * DEAD_AFTER).await;
        add_token(&shop, "new", Duration::from_secs(3600)).await?;
        for (side, value) in [(&shop, "shop"), (&warehouse, "warehouse")] {
            try_join_all((0..CONFLICTS).map(|key| side.put(key.to_string(), value))).await.map_err(text)?;
        }
        run.grow(4).await?;
        until(async || check(run.members("stock").await? == [1, 2, 4], "the dead node keeps its replica")).await?;

        run.world.heal().await?;
        until(async || check(run.members("stock").await? == [1, 2, 3], "the node lacks its replica")).await?;
        at_rest(&run.admin, |_| true).await?;
        for side in [&shop, &warehouse] {
            let has = async |token: &'static str| side.set("tokens").contains(token).await.map_err(text);
            check(has("new").await? && !has("old").await?, "the set has other members than the new one")?;
        }

        let mut conflicts = shop.conflicts(KeyRange::all());
        while conflicts.next().await.transpose().map_err(text)?.is_some() {}
        check(conflicts.is_full(), "the list of conflicts does not say that it is full")?;
        run.finish().await
    })
}

async fn add_token(side: &Namespace, token: &'static str, lifetime: Duration) -> Result<(), String> {
    side.batch().add_member("tokens", token).expire("tokens", lifetime).run().await.map(drop).map_err(text)
}
