//! A site sells without its link and through a power failure, and the office books each sale once.

use duet_client::{Client, Fate, NewNamespace, Submitted};
use duet_command::failure::Failure;

use super::{
    PATIENCE, create, detail, step,
    stock::{KEY, sale, until},
};
use crate::playground::{Playground, connect};

const NAMESPACE: &str = "shelf";
const TEA: i64 = 10;
const SALES: i64 = 4;
const SOLD_BY_OFFICE: i64 = 7;

pub(super) async fn show(client: &Client, nodes: &mut Playground) -> Result<(), Failure> {
    step(10, "A shop sells without its link, and through a power failure");
    create(client, NAMESPACE, NewNamespace::strong()).await?;
    let office = client.namespace(NAMESPACE)?;
    office.counter(KEY).set(TEA).await?;

    nodes.start_sites(NAMESPACE).await?;
    let Some(&site) = nodes.sites().first() else { return Ok(()) };
    let shelf = connect(nodes.site_context(site)).await?.namespace(NAMESPACE)?.timeout(PATIENCE);
    let shown = async || shelf.with_deferred().counter(KEY).get().await.ok().flatten();
    until("the site has no copy", async || Ok(shown().await == Some(TEA))).await?;
    detail(&format!("shop-1 is a site: it dials out, has no vote, and holds a copy of {NAMESPACE} with {TEA} {KEY}"));

    // Only Linux tells the relays which packets come from the site.
    if !cfg!(target_os = "linux") {
        return nodes.kill(site).await;
    }
    nodes.links().inspect(|links| links.cut([site]));
    let mut tickets = Vec::new();
    for _ in 0..SALES {
        let Submitted::Deferred(ticket) = sale(&shelf, 1).await? else {
            return Err(Failure::failed("a sale was committed without a link"));
        };
        tickets.push(ticket);
    }
    detail(&format!(
        "its link fails, and it sells 1 {KEY} {SALES} times; the office sells {SOLD_BY_OFFICE} meanwhile"
    ));
    drop(sale(&office, SOLD_BY_OFFICE).await?);

    nodes.kill(site).await?;
    nodes.start_sites(NAMESPACE).await?;
    until("the site has lost its sales", async || Ok(shown().await == Some(TEA - SALES))).await?;
    detail(&format!("its power fails, too; after the start it still shows {} {KEY}", TEA - SALES));

    nodes.links().inspect(|links| links.heal());
    let mut booked = 0;
    for ticket in tickets {
        match shelf.await_fate(ticket, PATIENCE).await? {
            Some(Fate::Booked) => booked += 1,
            Some(Fate::Refused(_)) => shelf.dismiss_deferred(ticket).await?,
            other => return Err(Failure::failed(format!("the fate of the sale {ticket} is {other:?}"))),
        }
    }
    let left = office.counter(KEY).get().await?.unwrap_or_default();
    if (booked, left) != (TEA - SOLD_BY_OFFICE, 0) {
        return Err(Failure::failed(format!("{booked} sales of the shop are booked, and {left} {KEY} is left")));
    }
    detail(&format!(
        "the link returns: {booked} of its sales are booked, {} is refused, and {left} {KEY} is left",
        SALES - booked
    ));
    nodes.kill(site).await
}
